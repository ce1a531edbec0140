"""Configuration changes on the leader: adds and removes one member at a time (dissertation, 4).

A configuration takes effect as soon as it is in the log. Only quorums of consecutive configurations are sure to share a
voter, so two changes must not overlap. The leader refuses a change until the previous one is committed, and until it
has committed an entry of its own term: before that, a change by an earlier leader, unknown to this one, could still be
committed. A new member is first a learner, and gets its vote when it has caught up; a held learner only on request.
A leader that is removed continues until the removal is committed, without counting itself.
"""

from contextlib import suppress
from typing import Final

from raftkv.core.raft.configuration import Bind, Change, ChangeRefused, Promote, Remove, changed, encode_configuration
from raftkv.core.raft.durability import with_directories
from raftkv.core.raft.member import Leader, Member
from raftkv.core.raft.replication import begin_round, use_configuration
from raftkv.core.raft.tracker.quorum import is_quorum
from raftkv.core.raft.transfer import transfer_before_leaving
from raftkv.core.raft.types import Entry, EntryKind, LogPosition

_BACKLOG_TIMEOUTS: Final = 20
"""For how many configured election timeouts a backlog delays a promotion. Under full load, the backlog may never
end."""


def change_configuration(member: Member, leader: Leader, change: Change) -> LogPosition:
    index = member.log.last_index + 1
    if leader.transfer is not None:
        raise ChangeRefused("leadership is being handed over", try_again=True)
    if member.is_changing_configuration:
        raise ChangeRefused("another change is not committed yet", try_again=True)
    if not member.is_serving:
        raise ChangeRefused("this leader has not committed an entry in its term yet", try_again=True)
    if isinstance(change, Promote) and change.is_requested:
        change = _requested_promotion(member, leader, change.member)
    # Call `changed` only after the checks above. Clients do not try again after its refusal, so the refusal must not
    # rest on a configuration that may still be replaced.
    new = changed(member.configuration, change, index)
    if new.voters != member.configuration.voters and not is_quorum(new.voters, _reachable(member, leader)):
        raise ChangeRefused("too few voters of the new configuration can be reached", try_again=True)
    if member.id not in new.voters and all(
        leader.progress[voter].backlog for voter in new.voters.intersection(_reachable(member, leader))
    ):
        raise ChangeRefused("no other voter could serve yet: they still apply their logs", try_again=True)
    if isinstance(change, Remove):
        _require_replacement(member, leader, change.member)
    time_ms = leader.log_time(member.now)
    entry = Entry(index, member.current_term, EntryKind.CONFIGURATION, encode_configuration(new), time_ms)
    member.log.append([entry])
    member.note(f"changes the configuration with entry {index}: {change}")
    if isinstance(change, Bind):
        for voter in change.incarnations.keys() - {member.id}:
            leader.progress[voter].is_trusted |= not new.is_vacant(voter)
    use_configuration(member, leader)
    return entry.position


def _reachable(member: Member, leader: Leader) -> list[int]:
    """The leader, and the members that have responded lately and since their last failed call. Unlike CheckQuorum, this
    gives a member no credit at the start of a term. Members without their directories are left out."""
    since = member.now - member.election_timeout
    responding = [
        peer
        for peer, progress in leader.progress.items()
        if leader.rounds.has_responded_since(peer, max(since, progress.failed_at)) and not progress.is_replaced
    ]
    return with_directories(member, leader, [member.id, *responding])


def _require_replacement(member: Member, leader: Leader, removed: int) -> None:
    """Refuse to remove a live voter while a newer voter, which may be its replacement, has a backlog and so can serve
    no client."""
    joined = member.configuration.joined
    live = member.configuration.voters.intersection(_reachable(member, leader))
    if removed not in live:
        return
    for voter in sorted(live - {member.id}):
        if joined.get(voter, 0) > joined.get(removed, 0) and leader.progress[voter].backlog:
            text = f"the new member {voter} still applies its log: wait, reduce the load, or stop node {removed} first"
            raise ChangeRefused(text, try_again=True)


def _requested_promotion(member: Member, leader: Leader, learner: int) -> Promote:
    """Return the promotion that an operator has asked for, or raise ChangeRefused if the learner is not ready.

    As in etcd, the learner needs nine tenths of the log. It must also respond, have no backlog, and have the entry that
    added it, without which it would not vote (`Member.may_vote`).
    """
    if learner not in member.configuration.held:
        raise ChangeRefused(f"member {learner} is no learner that waits for its promotion")
    progress = leader.progress[learner]
    needed = max(member.configuration.joined.get(learner, 0), member.log.last_index * 9 // 10)
    responds = leader.rounds.has_responded_since(learner, member.now - member.election_timeout)
    if progress.match_index < needed or not responds or progress.backlog:
        raise ChangeRefused(f"learner {learner} has not caught up")
    return Promote(learner, progress.incarnation)


def promote_if_caught_up(member: Member, leader: Leader, learner: int) -> None:
    """Give a learner its vote once it has caught up, so that its vote does not delay commits (dissertation, 4.2.1). A
    backlog of unapplied entries delays the promotion only for a while, since a member needs only its log to help commit
    entries and elect leaders."""
    catching_up = leader.catching_up.get(learner)
    progress = leader.progress[learner]
    # Under sustained writes, no round is shorter than the learner's round trip.
    timeout = member.election_timeout + member.allowance_for(learner)
    if not (catching_up and catching_up.is_done(progress.match_index, member.log.last_index, member.now, timeout)):
        return
    catching_up.first_done_at = min(catching_up.first_done_at, member.now)
    has_waited = member.now >= catching_up.first_done_at + _BACKLOG_TIMEOUTS * member.config.election_timeout
    if has_waited or not progress.backlog:
        with suppress(ChangeRefused):  # the learner's next reply tries again
            change_configuration(member, leader, Promote(learner, progress.incarnation))


def finish_removal(member: Member, leader: Leader) -> None:
    """Once a removal is committed and being applied: stop sending to the removed members after a while, and step down
    if the leader itself is removed (dissertation, 4.2.2)."""
    configurations = member.log.configurations
    if not leader.removed and member.id in configurations.latest.voters:
        return
    if member.applying_index < configurations.latest_index:
        return
    at = member.now + 4 * member.election_timeout  # until then, removed members can learn of their removal
    leader.removed = {peer: min(until, at) for peer, until in leader.removed.items()}
    if member.id not in configurations.latest.voters:
        begin_round(member, leader)  # tells the followers that the removal is committed
        transfer_before_leaving(member, leader)
        member.become_follower(member.current_term, f"removed by entry {configurations.latest_index}")
