"""Log replication (Raft paper, 5.3 and 5.4.2), and snapshots for followers that need compacted entries (7)."""

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from raftkv.core.raft import catch_up, durability, stalls
from raftkv.core.raft.log import Diverged, InvariantBroken
from raftkv.core.raft.member import Follower, Leader, Member, PreCandidate
from raftkv.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Durability,
    InstallSnapshot,
    InstallSnapshotReply,
    Stall,
    TimeoutNow,
)
from raftkv.core.raft.reads import renew_lease
from raftkv.core.raft.tracker.progress import Progress, ProgressState
from raftkv.core.raft.tracker.quorum import reached_by_quorum
from raftkv.core.raft.tracker.quorum_first import ENTRY_BYTES
from raftkv.core.raft.types import NO_INCARNATION, NOT_CAUGHT_UP, ORIGIN, Entry, payload_bytes

MAX_APPEND_ENTRIES: Final = 4096
"""The most entries in one AppendEntries. Small entries take much longer to read and to encode than their bytes suggest,
and the leader sends no heartbeats meanwhile. Without this limit, it could be deposed while a follower catches up."""
_LASTING_TIMEOUTS: Final = 120
"""After this many configured election timeouts, a leadership counts as lasting, which ends the back-off of
priority.py."""
_NO_STALL: Final = Stall.NONE  # a constant, because reading a member of an Enum calls a function
_UNREACHABLE: Final = Stall.UNREACHABLE
_REDUCED: Final = Durability.REDUCED
_LOST: Final = Durability.LOST

# ---- the follower ----------------------------------------------------------------------------------------------------


def handle_append_entries(member: Member, request: AppendEntries) -> None:
    follower = _follow(member, request)
    _promise_lease(member, request)
    member.rank = request.rank
    if request.stall is not follower.stall and request.round > follower.stall_round:
        stalls.learn_of_stall(member, follower, request)
    if request.durability is not follower.durability:
        durability.learn_of_durability(member, follower, request)
    if not member.log.holds(request.prev):
        if request.prev.index <= member.log.committed_index:
            raise Diverged(member.log.committed_index)
        member.report("rejection", request.sender, index=request.prev.index)
        member.send(request.rejected(member.current_term, *member.log.conflict(request.prev.index)))
        return
    member.log.merge(request.entries)
    # Entries of this log after `verified` may conflict with the leader's, so they are neither acknowledged nor
    # committed.
    verified = request.prev.index + len(request.entries)
    _commit(member, min(request.leader_commit, verified))
    if member.caught_up_at == NOT_CAUGHT_UP:
        catch_up.note_commit(member, request.leader_commit)
    delay_ms = member.own_delays.longest_ms(member.now)
    has_resigned = member.now < member.resigned_until or member.now < member.disk_speed.declines_until
    earlier_stalls = 0
    if member.now < member.stall_resignation.until:
        has_resigned = True
        earlier_stalls = stalls.earlier_stalls(member)
    priority = member.config.priority
    backlog_ms = member.backlog.ms
    sync_us = math.ceil(member.disk_speed.sync_time * 1e6)
    term = member.current_term
    member.accepted_term = term
    reply = request.accepted(term, verified, delay_ms, priority, has_resigned, backlog_ms, sync_us, earlier_stalls)
    if follower.new_connections.have_failed:
        reply = replace(reply, cannot_connect=True, reached=follower.new_connections.reached)
    if member.has_lost_directory:
        reply = replace(reply, has_lost_directory=True, has_resigned=True)
    member.send(reply)


def handle_install_snapshot(member: Member, request: InstallSnapshot) -> None:
    """Handle a leader's snapshot.

    The driver has already stored the whole snapshot, unless this member does not need it, because it has committed the
    snapshot's last entry. `Ready.snapshot` tells the driver whether to install it.
    """
    _follow(member, request)
    snapshot = request.snapshot
    log = member.log
    if log.holds(snapshot.last):
        # Figure 13: "If existing log entry has same index and term as snapshot's last included entry, retain log
        # entries following it". The snapshot only shows that the entries up to there are committed.
        _commit(member, snapshot.last.index)
    else:
        member.note(
            f"replaces its log, which ended at {log.last_index}, by a snapshot up to entry {snapshot.last.index}"
        )
        log.begin_install(snapshot)
        member.report("snapshot installed", request.sender, index=snapshot.last.index)
        member.applying_index = snapshot.last.index
    # The leader has every entry that is committed here (Leader Completeness, 5.4.3).
    member.send(request.accepted(member.current_term, max(snapshot.last.index, log.committed_index)))


def _follow(member: Member, request: AppendEntries | InstallSnapshot) -> Follower:
    """Recognize the sender as the leader of this term."""
    if isinstance(member.role, Leader):
        raise InvariantBroken(f"member {request.sender} leads term {request.term} too: a voter has forgotten its vote")
    if isinstance(member.role, PreCandidate):  # it has timed out, though the leader works
        member.timeout.observe(member.now - member.election_timeout, member.now)
    follower = member.role if isinstance(member.role, Follower) else member.become_follower(member.current_term)
    if follower.leader_id == request.sender:
        member.timeout.observe(follower.leader_heard_at + member.config.heartbeat_interval, member.now)
        if member.now - follower.follows_since >= _LASTING_TIMEOUTS * member.config.election_timeout:
            member.priority_attempts.pop(request.sender, 0)
    else:
        follower.leader_id = request.sender
        follower.awaits_winner = False
        follower.follows_since = member.now
        member.found_leader()
        member.note(f"follows {request.sender}, the leader of term {member.current_term}")
    if not member.hard_state.voted_for and not member.may_vote():
        # This member belongs to no configuration yet. Perhaps it was a voter, voted for this leader, lost its disk, and
        # was added again. Record that vote, so that the member can't vote for another candidate of this term later.
        member.vote_for(request.sender)
    follower.postponed_until = math.inf
    follower.leader_heard_at = member.now
    follower.leader_seems_stopped = False
    follower.election_deadline = member.draw_election_deadline()
    return follower


def _promise_lease(member: Member, request: AppendEntries) -> None:
    duration_ms = request.lease_duration_ms
    if duration_ms:
        member.promises.promise(request.sender, request.term, duration_ms, member.now)
    if duration_ms > member.hard_state.longest_promise_ms:
        member.hard_state = replace(member.hard_state, longest_promise_ms=duration_ms)
    else:
        _forget_longer_promise(member, duration_ms)


def _forget_longer_promise(member: Member, duration_ms: int) -> None:
    """Lower `longest_promise_ms` to this duration, unless a promise still holds for longer. After a restart, this
    member assumes that it has just promised a lease of `longest_promise_ms`. So a needlessly high value could delay a
    new leader."""
    if duration_ms < member.hard_state.longest_promise_ms and member.promises.are_covered_by(duration_ms, member.now):
        member.hard_state = replace(member.hard_state, longest_promise_ms=duration_ms)


# ---- the leader sends ------------------------------------------------------------------------------------------------


def begin_round(member: Member, leader: Leader, may_send_entries: bool = True) -> None:
    """Begin a round: send a request to every follower, with entries if it needs some. Its reply acknowledges the round
    (tracker/lease.py)."""
    leader.rounds.begin(member.now, member.wall_time)
    leader.heartbeat_due = member.now + member.config.heartbeat_interval
    if member.now >= leader.quorum_first.choose_at and leader.transfer is None and not leader.durability:
        voters = member.configuration.voters
        last_index = member.log.last_index
        leader.quorum_first.choose(member.id, voters, leader.progress, last_index, member.now)
        leader.quorum_first.choose_at = leader.heartbeat_due
    leader.forget_removed(member.now)
    _forget_longer_promise(member, member.config.lease_duration_ms)  # a follower does this at each AppendEntries
    for peer, progress in leader.progress.items():
        if progress.is_overdue(member.now, member.config.append_timeout):
            _check_arrival(member, leader, peer, progress)
        if not (may_send_entries and _send_entries(member, leader, peer, progress)):
            is_replicating = progress.state is ProgressState.REPLICATE
            prev = progress.match_index if is_replicating else progress.next_index - 1
            # If the entry at `prev` was compacted, its term may be unknown. Then use index 0, which matches every log.
            is_known = progress.state is not ProgressState.SNAPSHOT and prev >= member.log.previous.index
            _send_append(member, leader, peer, prev if is_known else ORIGIN.index, [])
    if leader.transfer is not None and leader.transfer.is_started:  # the first TimeoutNow may be lost
        member.send(TimeoutNow(member.id, leader.transfer.target, member.current_term, leader.transfer.by_operator))
    renew_lease(member, leader)


def _check_arrival(member: Member, leader: Leader, peer: int, progress: Progress) -> None:
    """Send an empty request behind the pending entries. The follower rejects it if they are lost. On a slow link
    they are only late, and a second copy would delay all later entries."""
    progress.checked_at = member.now
    if progress.next_index <= member.log.previous.index:
        progress.probe(progress.match_index + 1)
    else:
        _send_append(member, leader, peer, progress.next_index - 1, [], is_notice=True)


def send_new_entries(member: Member, leader: Leader) -> None:
    """Send the followers the entries that they lack, up to the limit of what is in flight. The newest entries go
    first to as many of the fastest followers as a quorum needs, and to those whose own clients wait for commits
    (`Progress.is_waiting`). The others get them later (tracker/quorum_first.py).

    If reads wait for a new round, begin it once a quorum has acknowledged the current one. So all reads that arrive in
    the meantime share a round.
    """
    rounds = leader.rounds
    voters = member.log.configurations.latest.voters
    if leader.needed_round > rounds.current and rounds.acknowledged_by_quorum(voters) >= rounds.current:
        begin_round(member, leader)
    last_index = member.log.last_index
    quorum_first = leader.quorum_first
    for peer, progress in leader.progress.items():
        is_delayed = peer in quorum_first.delayed and not progress.is_waiting
        if is_delayed and progress.next_index > quorum_first.delayed_after:
            continue
        requests = 0
        while progress.next_index <= last_index and _send_entries(member, leader, peer, progress):
            requests += 1
            if requests > member.config.max_appends_in_flight:  # no heartbeat is sent while entries are read
                member.has_unsent = True
                break


def _send_entries(member: Member, leader: Leader, peer: int, progress: Progress) -> bool:
    """Send the next entries, or a snapshot if they have been compacted, unless there are none or too much is in
    flight. Returns whether entries were sent."""
    log = member.log
    if (
        not progress.incarnation
        and progress.next_index <= log.previous.index
        and _is_unbound_and_silent(member, leader, peer)
    ):
        # Probe at the end of the log first, because the follower's first reply has to show whether the follower has any
        # entries. A reply to a snapshot, or to a request for index 0, would not show that.
        progress.probe(log.last_index + 1)
    if progress.next_index > log.last_index or not progress.can_send(member.config):
        return False
    if progress.next_index <= log.previous.index:
        if peer not in leader.removed:  # a snapshot is too much work just to tell a member of its removal
            _send_snapshot(member, leader, peer, progress)
        return False
    last = min(log.last_index, progress.next_index + MAX_APPEND_ENTRIES - 1)
    entries = log.entries_unless_damaged(progress.next_index, last, member.config.max_append_bytes)
    if not entries:
        progress.call_failed()  # the follower will get the snapshot that replaces the damaged entries
        progress.delivery.restart()  # the link is not to blame
        return False
    _send_append(member, leader, peer, progress.next_index - 1, entries)
    progress.entries_sent(entries[-1].index, payload_bytes(entries) + ENTRY_BYTES * len(entries), member.now)
    return True


def _is_unbound_and_silent(member: Member, leader: Leader, peer: int) -> bool:
    is_unbound = (
        bool(member.incarnation)
        and peer in member.configuration.voters
        and not member.configuration.incarnation_of(peer)
    )
    return is_unbound and not leader.rounds.has_acknowledged(peer, 1)


def _send_snapshot(member: Member, leader: Leader, peer: int, progress: Progress) -> None:
    snapshot = member.log.snapshot
    if snapshot is None:
        raise InvariantBroken(f"entry {progress.next_index} has been compacted, but there is no snapshot")
    progress.snapshot_sent(snapshot.last.index)
    member.report("snapshot sent", peer, index=snapshot.last.index)
    member.send(InstallSnapshot(member.id, peer, member.current_term, snapshot, sent_in_round=leader.rounds.current))


def _send_append(
    member: Member, leader: Leader, peer: int, prev_index: int, entries: Sequence[Entry], is_notice: bool = False
) -> None:
    progress = leader.progress[peer]
    progress.commit_sent = min(prev_index + len(entries), member.log.committed_index)
    stall = _UNREACHABLE if leader.is_unreachable else _NO_STALL
    if leader.is_stalled or progress.delivery.is_stalled:
        stall = Stall.QUORUM if leader.is_stalled else Stall.FOLLOWER
    member.send(
        AppendEntries(
            member.id,
            peer,
            member.hard_state.term,
            member.log.position(prev_index),
            tuple(entries),
            member.log.committed_index,
            member.config.lease_duration_ms,
            leader.rounds.current,
            is_notice,
            leader.ranks.get(peer, 0),
            stall,
            leader.durability,
        )
    )


# ---- the leader receives ---------------------------------------------------------------------------------------------


def handle_append_reply(member: Member, reply: AppendEntriesReply) -> bool:
    """Process a reply. Returns whether it is valid and successful, even if it acknowledges no new entry."""
    leader = member.role
    if not isinstance(leader, Leader) or reply.sender not in leader.progress:
        return False
    progress = leader.progress[reply.sender]
    if reply.round < progress.first_round or not _comes_from_known_incarnation(member, leader, reply):
        return False
    progress.wants_commits = reply.wants_commits
    if not reply.is_busy:
        progress.delivery.replied_at = member.now
    if progress.is_trusted and leader.rounds.acknowledge(reply.sender, reply.round, member.now):
        _observe_round(member, leader)
        renew_lease(member, leader)
    if reply.success:
        progress.own_delay = reply.own_delay_ms / 1000
        progress.sync_time = reply.sync_us / 1e6
        progress.has_resigned = reply.has_resigned
        progress.delivery.earlier_stalls = reply.earlier_stalls
        progress.cannot_connect = reply.cannot_connect
        progress.reached = reply.reached
        backlog = reply.backlog_ms / 1000
        progress.backlog = backlog if backlog > member.config.election_timeout else 0.0
        leader.priorities[reply.sender] = reply.priority
        if reply.has_lost_directory != progress.has_lost_directory:
            durability.record_report(member, leader, reply)
        _record_match(member, leader, reply.sender, reply.match_index)
    elif progress.has_lost_entries(reply.rejected_index, reply.round):
        _reset_progress(member, leader, reply.sender)
    elif reply.round >= progress.rewound_in_round and not progress.is_stale_rejection(reply.rejected_index):
        progress.rewound_in_round = leader.rounds.current
        conflict = reply.conflicting_term, reply.conflicting_index
        progress.probe(member.log.next_index_after(reply.rejected_index, *conflict))
        if progress.next_index > progress.match_index + 1:
            progress.delivery.restart()  # a step in the search for where the logs agree, and no sign of lost entries
        # If `next_index` has not decreased, another probe at once would get the same reply, in an endless loop. So the
        # next heartbeat is the next probe.
        progress.probe_sent = progress.next_index > reply.rejected_index
    return reply.success


def _observe_round(member: Member, leader: Leader) -> None:
    """If a quorum has just acknowledged a new round, adapt the election timeout to the time that this took."""
    voters = member.configuration.voters
    before = leader.rounds.oldest_began_at
    if leader.rounds.quorum_round_began_at(voters) > before:
        member.timeout.observe(before + member.config.heartbeat_interval, member.now)


def handle_install_reply(member: Member, reply: InstallSnapshotReply) -> None:
    leader = member.role
    if not isinstance(leader, Leader) or reply.sender not in leader.progress or not reply.success:
        return  # a reply without success belongs to a request of an earlier term
    progress = leader.progress[reply.sender]
    if reply.sent_in_round < progress.first_round:
        # The snapshot went to a removed member with the same id, or to the learner's old incarnation.
        progress.call_failed()
    elif _comes_from_known_incarnation(member, leader, reply):
        _record_match(member, leader, reply.sender, reply.match_index)


def _comes_from_known_incarnation(
    member: Member, leader: Leader, reply: AppendEntriesReply | InstallSnapshotReply
) -> bool:
    """Whether the reply comes from the incarnation that the leader replicates to. If not, it has to be ignored."""
    peer = reply.sender
    progress = leader.progress[reply.sender]
    if reply.incarnation == progress.incarnation:
        progress.is_replaced = False
        return True
    configuration = member.configuration
    log = member.log
    if configuration.is_vacant(peer):
        member.first_heard_at.setdefault(peer, member.now)
        # If the vote was once unbound (incarnations.py), the log's first entries name no incarnation for it, so a new
        # incarnation that received them could vote. That must not happen while a member that does not know of the
        # vacancy can still be elected. So ignore the new incarnation until the vacancy is committed.
        has_had_vote = configuration.incarnation_of(peer) != NO_INCARNATION
        if has_had_vote and not log.configurations.at(log.committed_index).is_vacant(peer):
            return False
        if progress.incarnation:
            leader.distrust(peer, reply.incarnation, log.last_index)
            return False
    elif peer in configuration.voters:
        if progress.incarnation or not _shows_entries(reply):
            if not progress.is_replaced:
                member.note(f"node {peer} has come back without its disk, so its responses do not count")
            progress.is_replaced = leader.has_unsettled_votes = True
            return False
        progress.is_replaced = False
    elif progress.incarnation:
        if peer in configuration.learners:
            member.note(f"learner {peer} responds from another data directory than before, and begins anew")
            leader.restart_learner(peer, reply.incarnation, log.last_index, member.now)
        return False
    progress.incarnation = reply.incarnation
    return True


def _shows_entries(reply: AppendEntriesReply | InstallSnapshotReply) -> bool:
    """Whether a follower's first reply shows that its log was not empty."""
    if not isinstance(reply, AppendEntriesReply):
        return False
    return bool(reply.match_index or reply.conflicting_term or reply.conflicting_index > 1)


def _reset_progress(member: Member, leader: Leader, peer: int) -> None:
    """Treat a follower that has lost entries as damaged: it may have forgotten votes, too."""
    progress = leader.progress[peer]
    last_index = member.log.last_index
    member.note(
        f"node {peer} has lost entries: it had acknowledged entry {progress.match_index}, and lacks it now; its data "
        "directory was damaged or put back to an older copy, so its responses do not count until it is repaired"
    )
    if peer in member.configuration.learners:
        leader.restart_learner(peer, progress.incarnation, last_index, member.now)
    else:
        leader.distrust(peer, progress.incarnation, last_index)
        use_configuration(member, leader)


def _record_match(member: Member, leader: Leader, peer: int, match_index: int) -> None:
    """Record that the follower's durable log equals the leader's up to this index, and commit what a quorum has now."""
    if match_index > member.log.last_index:
        raise InvariantBroken(f"{peer} acknowledges entry {match_index}, which was never sent")
    progress = leader.progress[peer]
    was_probing = progress.state is ProgressState.PROBE
    if progress.acknowledged(match_index, member.now):
        progress.matched_in_round = leader.rounds.current
        if match_index > member.log.committed_index:
            commit_by_quorum(member, leader)
    if was_probing and progress.in_flight:
        _check_arrival(member, leader, peer, progress)  # the reply is to a heartbeat, so the probe is late or lost
    _send_commit(member, leader, peer)


# ---- committing ------------------------------------------------------------------------------------------------------


def commit_by_quorum(member: Member, leader: Leader) -> None:
    """Commit what a quorum has made durable. Only entries of the current term are committed by counting replicas
    (5.4.2, figure 8)."""
    log = member.log
    if member.now < leader.serve_from or log.committed_index == log.last_index:
        return
    matches = {peer: progress.match_index for peer, progress in leader.progress.items() if progress.is_trusted}
    matches[member.id] = log.durable_index
    copies = matches
    if leader.durability is _REDUCED:
        copies = {id: matches[id] for id in durability.with_directories(member, leader, matches)}
    index = reached_by_quorum(log.configurations.latest.voters, copies)
    # The dissertation does not require the leader's own copy (10.2.1). But recovery, backups and the detection of
    # damage rely on a member having every entry that it has committed.
    index = min(index, matches[member.id])
    if index > log.committed_index and log.term(index) == member.hard_state.term:
        begins_to_serve = not member.is_serving
        if leader.durability is _LOST:
            member.unstored_index = index
        _commit(member, index)
        for peer in leader.progress:
            _send_commit(member, leader, peer)
        if begins_to_serve:
            catch_up.note_commit(member, index)
            member.report("serving", index=index)
            renew_lease(member, leader)


def follower_waits(member: Member, leader: Leader, peer: int) -> None:
    if peer in leader.progress:
        leader.progress[peer].awaited_index = member.log.last_index
        leader.quorum_first.prefer(peer, leader.progress, member.configuration.voters, member.now)
        _send_commit(member, leader, peer)


def _send_commit(member: Member, leader: Leader, peer: int) -> None:
    """Send the new commit index to a follower that wants to know it at once. Nothing is sent if the follower is about
    to get entries, because they bring the index along. Nor is anything sent to a nearby follower that has yet to
    respond to requests with entries: the last reply to them calls this function again."""
    progress = leader.progress[peer]
    log = member.log
    if (
        progress.is_waiting
        and progress.commit_sent < min(log.committed_index, progress.match_index)
        and progress.next_index > log.last_index
        and (not progress.in_flight or progress.is_distant)
        and progress.match_index >= log.previous.index  # the term of a compacted entry is not known
    ):
        _send_append(member, leader, peer, progress.match_index, [], is_notice=True)


def _commit(member: Member, index: int) -> None:
    log = member.log
    if index <= log.committed_index:
        return
    configuration_index = log.configurations.latest_index
    is_new_configuration = log.committed_index < configuration_index <= index
    log.committed_index = index
    if is_new_configuration and member.is_removed:
        member.note(f"is no member of the cluster any more: removed by entry {configuration_index}")


# ---- leading ---------------------------------------------------------------------------------------------------------


def has_lost_quorum(member: Member, leader: Leader) -> bool:
    """Whether no quorum has responded for an election timeout (CheckQuorum; dissertation, 6.2). The time that the
    leader spent in its latest sync is added to the timeout. Earlier syncs are not added, or a leader whose clients keep
    its disk busy would never step down."""
    responded_at = leader.rounds.quorum_responded_at(member.configuration.voters, member.now)
    synced_at, sync_seconds = leader.last_sync
    leader.has_quorum_until = (
        responded_at + member.election_timeout + (sync_seconds if synced_at > responded_at else 0.0)
    )
    return member.now >= leader.has_quorum_until and not durability.stays_without_quorum(member, leader)


def use_configuration(member: Member, leader: Leader) -> None:
    """Lead with the configuration that has just become the latest one."""
    leader.track_members(member.configuration, member.id, member.log.last_index, member.now)
    leader.quorum_first.send_to_all()
    leader.has_quorum_until = -math.inf
    leader.has_unsettled_votes = bool(member.incarnation) and len(member.configuration.members) > 1
    # End the lease that the previous voters granted, and compute it anew for the current ones. Otherwise it could still
    # be valid after one more change, when a quorum can elect another leader without any voter that granted the lease.
    member.lease = None
    renew_lease(member, leader)
    if any(progress.first_round > leader.rounds.current for progress in leader.progress.values()):
        begin_round(member, leader)
