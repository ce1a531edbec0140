"""Leadership transfer to another voter (dissertation, 3.10).

The leader stops accepting proposals and waits until everything is committed and applied, and the target has the whole
log. Then it sends TimeoutNow, and the target starts an election at once, without pre-votes. If the target has not taken
over within an election timeout, or a call to it fails, the leader accepts proposals again.

Before it sends TimeoutNow, the leader gives up its lease, so that the new leader need not wait for its end (see
tracker/lease.py). It does so for the rest of its term, because the message may arrive at any time, or twice. TimeoutNow
and the vote requests that follow from it name the old leader and its term, so that voters know which lease has been
given up.

A leader that still waits for the end of an earlier leader's lease refuses to transfer.

A target with a backlog (tracker/backlog.py) would serve nothing until it has applied its log. Only a leader that can't
stay chooses such a voter, and only for lack of a better one.
"""

from contextlib import suppress
from typing import Final

from raftkv.core.raft.durability import NO_MAJORITY, can_store, with_directories
from raftkv.core.raft.elections import start_election
from raftkv.core.raft.member import Follower, Leader, Member, Transfer
from raftkv.core.raft.messages import TimeoutNow, TimeoutNowReply
from raftkv.core.raft.replication import begin_round
from raftkv.core.raft.tracker.progress import Progress
from raftkv.core.raft.tracker.quorum import is_quorum
from raftkv.core.raft.types import Leadership

_MUCH_FASTER: Final = 4
"""A leader hands over to members whose own delays are this many times shorter than its own."""
_NOTICEABLE_SYNC: Final = 0.01
"""Syncs of fewer seconds are no reason for a handover, however fast the others are."""
_RESIGNATION_INTERVAL: Final = 120
"""A member that has resigned as too slow, and is handed the leadership again, keeps it until this many configured
election timeouts have passed. Perhaps the load makes every leader slow, and no transfer helps. So its priority must not
bring the leadership back in this time."""


class TransferRefused(Exception):
    """The leader can't transfer its leadership, or not to this member. Nothing has been done."""


class TargetBehind(TransferRefused):
    """The target is still catching up, so a later attempt may succeed."""


# ---- the leader ------------------------------------------------------------------------------------------------------


def begin_transfer(
    member: Member, leader: Leader, target: int, by_operator: bool = False, is_forced: bool = False
) -> int:
    if leader.transfer is not None:
        raise TransferRefused(f"leadership is being handed over to node {leader.transfer.target} already")
    if not member.is_serving:
        is_waiting = member.now < leader.serve_from
        why = "still waits for an earlier leader's lease to run out" if is_waiting else "has only just been elected"
        raise TransferRefused(f"the leader {why}")
    if not can_store(member, leader):
        raise TransferRefused(f"{NO_MAJORITY}, and an election would stop the members without one")
    targets = choose_targets(member, leader, target)
    target = targets[0]
    if (backlog := leader.progress[target].backlog) and not is_forced:
        raise TargetBehind(f"node {target} needs about {backlog:.1f} s more to apply its log")
    timeout = member.election_timeout + member.allowance_for(target)
    leader.transfer = transfer = Transfer(target, deadline=member.now + timeout, by_operator=by_operator)
    transfer.is_forced = is_forced
    leader.quorum_first.send_to_all()
    # The first target may have stopped since its last reply, so begin a round to see which targets respond.
    if len(targets) > 1:
        begin_round(member, leader)
        transfer.alternatives = tuple(targets)
        transfer.round = leader.rounds.current
        transfer.prefers_until = leader.heartbeat_due
    member.note(f"hands leadership of term {member.current_term} over to node {target}")
    member.report("transfer", target)
    return target


def require_log(member: Member, target: int) -> None:
    """Raise TargetBehind if the target lacks more of the log than the leader can send at once. During a transfer,
    writes would have to wait until all the missing entries are sent."""
    leader = member.role
    log = member.log
    if isinstance(leader, Leader) and member.is_serving:
        target = choose_targets(member, leader, target)[0]
        match = leader.progress[target].match_index
        if match < log.previous.index or (
            log.bytes_after(match) - log.bytes_after(log.committed_index) > member.config.max_bytes_in_flight
        ):
            raise TargetBehind(f"node {target} still lacks {log.last_index - match} entries of the log")


def choose_targets(member: Member, leader: Leader, target: int) -> list[int]:
    """Return `target`, or if it is 0, the other voters that respond, the most up-to-date first. Raises TransferRefused,
    for example if the target has not responded within the last election timeout: the transfer would probably fail, and
    the leader accepts no proposals meanwhile."""
    if target == member.id:
        raise TransferRefused(f"node {target} leads already")
    others = sorted(member.configuration.voters & leader.progress.keys())
    if target and target not in others:
        raise TransferRefused(f"node {target} is not a voting member")
    others = with_directories(member, leader, others)
    if target and target not in others:
        raise TransferRefused(f"node {target} has lost its data directory")
    since = member.now - member.election_timeout
    responding = [voter for voter in others if leader.rounds.has_responded_since(voter, since)]
    if target and target not in responding:
        raise TransferRefused(f"node {target} does not respond")
    if not responding:
        raise TransferRefused("no other voter responds" if others else "there is no other voter")
    if target:
        return [target]
    reliable = [voter for voter in responding if leader.progress[voter].failed_at < since]
    if all(leader.progress[voter].backlog for voter in reliable):
        reliable = []
    by_priority = sorted(reliable or responding, key=lambda voter: -priority_of(leader, voter))
    return sorted(by_priority, key=lambda voter: (leader.progress[voter].backlog, -leader.progress[voter].match_index))


def priority_of(leader: Leader, voter: int) -> int:
    """Return the voter's priority as a target of a transfer. One that has resigned as too slow gets the lowest."""
    if voter in leader.priorities and voter in leader.progress and not leader.progress[voter].has_resigned:
        return leader.priorities[voter]
    return min(leader.priorities.values(), default=0)


def lose_target(member: Member, leader: Leader, transfer: Transfer) -> None:
    """A call to the target has failed. Choose another one if that is still possible, or end the transfer."""
    transfer.alternatives = tuple(voter for voter in transfer.alternatives if voter != transfer.target)
    if transfer.alternatives:
        _change_target(member, transfer, transfer.alternatives[0])
    else:
        end_transfer(member, leader, transfer)


def _change_target(member: Member, transfer: Transfer, target: int) -> None:
    member.note(f"hands leadership over to node {target} in place of node {transfer.target}")
    member.report("transfer", target)
    transfer.target = target


def time_out(member: Member, leader: Leader, transfer: Transfer) -> None:
    """End a transfer that has timed out. But a leader that is stopping tries the voters next that it had passed over
    because of their backlogs."""
    backlogs = _backlogs(leader, transfer)
    least = min(backlogs.values(), default=0.0)
    passed_over = tuple(voter for voter, backlog in backlogs.items() if backlog > least)
    if transfer.is_forced and passed_over:
        transfer.alternatives = passed_over
        transfer.deadline = member.now + member.election_timeout
        _change_target(member, transfer, passed_over[0])
    else:
        end_transfer(member, leader, transfer)


def _backlogs(leader: Leader, transfer: Transfer) -> dict[int, float]:
    """Possible target -> its backlog."""
    voters = transfer.alternatives or (transfer.target,)
    return {voter: leader.progress[voter].backlog for voter in voters if voter in leader.progress}


def end_transfer(member: Member, leader: Leader, transfer: Transfer) -> None:
    member.note(f"goes on leading: node {transfer.target} has not taken over")
    leader.transfer = None


def continue_transfer(member: Member, leader: Leader, transfer: Transfer, applied_index: int) -> None:
    """Send TimeoutNow once the target has the whole log. All of it has to be committed and applied, too, so that every
    write gets a response before the leader steps down. `applied_index`: the last entry that is applied once the next
    Ready has been carried out."""
    if transfer.is_started or member.log.last_index != applied_index:
        return
    backlogs = _backlogs(leader, transfer)
    least = min(backlogs.values(), default=0.0)
    if least and not transfer.is_forced:
        if member.now + least - member.config.election_timeout > transfer.deadline:  # writes would wait in vain
            end_transfer(member, leader, transfer)
        return
    best = [voter for voter, backlog in backlogs.items() if backlog == least]
    ready = [
        voter
        for voter in best
        if leader.progress[voter].match_index == member.log.last_index
        and leader.rounds.has_acknowledged(voter, transfer.round)
    ]
    rivals = best if member.now < transfer.prefers_until else []
    highest = max((priority_of(leader, voter) for voter in rivals or ready), default=0)
    ready = [voter for voter in ready if priority_of(leader, voter) == highest]
    if ready:
        if transfer.target not in ready:
            _change_target(member, transfer, ready[0])
        transfer.alternatives = ()
        member.lease = None
        leader.has_released_lease = transfer.is_started = True
        member.send(TimeoutNow(member.id, transfer.target, member.current_term, transfer.by_operator))


def transfer_before_leaving(member: Member, leader: Leader) -> None:
    """Before a removed leader steps down: send TimeoutNow to the most up-to-date voter if it has the whole log, so
    that the others need not wait for an election timeout."""
    with suppress(TransferRefused):
        target = choose_targets(member, leader, 0)[0]
        if leader.progress[target].match_index == member.log.last_index:
            member.lease = None
            member.send(TimeoutNow(member.id, target, member.current_term))


def transfer_after_stall(member: Member, leader: Leader) -> None:
    """Hand over because this leader could not send heartbeats for an election timeout. If other voters report similar
    delays, hand over only if the voters without such delays form a quorum without this leader."""
    voters = member.configuration.voters
    stall = member.now - leader.heartbeat_due
    limit = max(stall / _MUCH_FASTER, member.config.election_timeout / 2)
    slow = {peer for peer, progress in leader.progress.items() if peer in voters and progress.own_delay > limit}
    if leader.transfer is None and (not slow or is_quorum(voters, voters - slow - {member.id})):
        cause = "its disk is slow, or its process was paused or is short of CPU time"
        member.note(f"could not send a heartbeat for {member.election_timeout:.3g} s: {cause}")
        with suppress(TransferRefused):
            begin_transfer(member, leader, 0)


def transfer_if_slow(member: Member, leader: Leader) -> None:
    """Hand over if this leader has been slow for a while, and a quorum without it is much faster. A follower counts
    only if it has the entries from the time of the leader's delays. Otherwise its report may predate a delay that has
    hit all members."""
    seconds, index = member.own_delays.lasting(leader.slow_check_since, member.now)
    if not seconds or leader.transfer is not None:
        return
    faster = {
        peer: progress.own_delay
        for peer, progress in voters_with_entry(member, leader, index).items()
        if _MUCH_FASTER * progress.own_delay <= seconds
    }
    if is_quorum(member.configuration.voters, faster):
        with suppress(TransferRefused):
            begin_transfer(member, leader, min(faster, key=lambda peer: (leader.progress[peer].backlog, faster[peer])))
            member.note(f"is much slower than a majority: three of its syncs or pauses took {seconds:.3g} s or more")
            leader.slow_check_since = member.now  # if the transfer fails, writes go on for a while
            member.resigned_until = member.now + _RESIGNATION_INTERVAL * member.config.election_timeout


def transfer_if_disk_lags(member: Member, leader: Leader) -> None:
    """Hand over if this leader's disk has long been much slower than those of a quorum without it. Such a disk causes
    no timeout, but every write waits for it. Call this once in each election timeout."""
    disk = member.disk_speed
    if not disk.has_new_sync:
        return
    seconds = disk.sync_time
    voters = voters_with_entry(member, leader, leader.reviewed_index)
    sync_times = {peer: progress.sync_time or progress.own_delay for peer, progress in voters.items()}
    faster = {
        peer: sync_time
        for peer, sync_time in sync_times.items()
        if _MUCH_FASTER * sync_time <= seconds
        and member.round_trips.get(peer, 0.0) < seconds  # otherwise writes wait for the network anyway
    }
    lags = seconds >= _NOTICEABLE_SYNC and is_quorum(member.configuration.voters, faster)
    stall = member.config.election_timeout / 2
    willing = [peer for peer in faster if voters[peer].can_lead(stall) and not voters[peer].backlog]
    if disk.compared(lags, member.current_term, member.now) and willing:
        with suppress(TransferRefused):
            begin_transfer(member, leader, min(willing, key=lambda peer: (-priority_of(leader, peer), faster[peer])))
            member.note(
                f"its disk has been much slower than those of a majority for {disk.tolerated_lag:.0f} s: "
                f"a sync takes {seconds * 1000:.0f} ms"
            )
            disk.resigned(member.now)


def voters_with_entry(member: Member, leader: Leader, index: int) -> dict[int, Progress]:
    """The progress of the other voters that respond, and have stored the entry at `index`."""
    return {
        peer: progress
        for peer, progress in leader.progress.items()
        if peer in member.configuration.voters
        and progress.match_index >= index
        and not progress.has_lost_directory
        and leader.rounds.has_responded_since(peer, max(progress.failed_at, member.now - member.election_timeout))
    }


# ---- the target ------------------------------------------------------------------------------------------------------


def handle_timeout_now(member: Member, request: TimeoutNow) -> None:
    follows = isinstance(member.role, Follower) and member.role.leader_id == request.sender
    accepted = follows and member.has_vote and not member.has_lost_directory
    if accepted:
        member.note(f"is to take over from node {request.sender}, the leader of term {request.term}")
        start_election(member, released=Leadership(request.sender, request.term), by_operator=request.by_operator)
    respond_to_timeout_now(member, request, accepted)


def respond_to_timeout_now(member: Member, request: TimeoutNow, accepted: bool) -> None:
    member.send(TimeoutNowReply(member.id, request.sender, member.current_term, accepted, call=request.call))


def handle_timeout_now_reply(member: Member, reply: TimeoutNowReply) -> None:
    """Nothing to do. If the target has accepted, its new term has deposed this leader; if not, the leader sends
    TimeoutNow again with the next heartbeat."""
