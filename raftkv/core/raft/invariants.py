"""Checks the invariants of one member's state, and those between two successive states, at each `Raft.advance`.

This happens in production, too: a member that violates an invariant stops before it can lose data. So the checks are
cheap, and build a message only if one fails. Tests check the invariants *between* members (Raft paper, figure 3).
"""

from raftkv.core.raft.log import InvariantBroken
from raftkv.core.raft.member import Candidate, Leader, Member, Observed
from raftkv.core.raft.tracker.lease import LeaderLease


def check_state(member: Member) -> None:
    """Raise InvariantBroken if the state is impossible."""
    log = member.log
    role = member.role
    applying = member.applying_index
    committed = log.committed_index
    durable = log.durable_index
    last = log.last_index
    if not log.previous.index <= applying <= committed <= last:
        indexes = f"applying {applying} <= committed {committed} <= last {last}"
        raise InvariantBroken(f"compacted up to {log.previous.index} <= {indexes}")
    if not durable <= last:
        raise InvariantBroken(f"durable {durable} <= last {last}")
    if not committed <= durable:
        raise InvariantBroken(f"committed {committed} <= durable {durable}")
    if not log.configurations.latest_index <= last:
        raise InvariantBroken("the latest configuration must be in the log")
    if isinstance(role, (Candidate, Leader)) and not member.hard_state.voted_for == member.id:
        raise InvariantBroken(f"a {type(role).__name__} must have voted for itself, not for {member.voted_for}")
    if isinstance(role, Leader):
        _check_leader(member, role, last)
    if member.lease is not None:
        _check_lease(member, member.lease)
    if member.hard_state is not member.observed.hard_state:
        _check_promises(member)


def _check_leader(member: Member, leader: Leader, last: int) -> None:
    configurations = member.log.configurations
    configuration = member.log.configurations.latest
    known = configuration.members.union(leader.removed) if leader.removed else configuration.members
    if not _tracks_all_others(leader, known, member.id):
        raise InvariantBroken(f"a leader must track {sorted(known - {member.id})}, not {sorted(leader.progress)}")
    if member.id not in configuration.voters and member.applying_index >= configurations.latest_index:
        raise InvariantBroken("a leader must step down once its removal is applied")
    if configurations.latest_index > member.log.committed_index >= leader.term_start_index:
        uncommitted = configurations.count_after(member.log.committed_index)
        if not uncommitted <= 1:
            raise InvariantBroken(f"at most one change of the configuration may be uncommitted, not {uncommitted}")
    for peer, progress in leader.progress.items():
        if not progress.match_index < progress.next_index <= last + 1:
            indexes = f"match {progress.match_index} < next {progress.next_index} <= {last + 1}"
            raise InvariantBroken(f"member {peer}: {indexes}")


def _tracks_all_others(leader: Leader, members: frozenset[int], me: int) -> bool:
    """Whether the leader tracks exactly these members, except itself. Comparing sets takes several times as long."""
    for peer in leader.progress:
        if peer == me or peer not in members:
            return False
    return len(leader.progress) == len(members) - (1 if me in members else 0)


def _check_lease(member: Member, lease: LeaderLease) -> None:
    role = member.role
    if not isinstance(role, Leader):
        raise InvariantBroken("only a leader may hold a lease")
    if not lease.term == member.hard_state.term:
        raise InvariantBroken(f"the lease is of term {lease.term}, not the current one")
    if role.has_released_lease:
        raise InvariantBroken("a leader that has sent TimeoutNow must hold no lease in its term")
    if not member.log.committed_index >= role.term_start_index:
        raise InvariantBroken("a lease needs a committed entry of the leader's own term")


def _check_promises(member: Member) -> None:
    longest_ms = member.hard_state.longest_promise_ms
    if not member.promises.are_covered_by(longest_ms, member.now):
        raise InvariantBroken(f"the longest lease promise is stored as {longest_ms} ms, but another one lasts longer")


def check_transition(before: Observed, after: Observed) -> None:
    """Raise InvariantBroken if the second state can't follow the first."""
    old, new = before.hard_state, after.hard_state
    if not new.term >= old.term:
        raise InvariantBroken(f"the term decreased from {old.term} to {new.term}")
    if new.term == old.term:
        if old.voted_for not in (0, new.voted_for):
            raise InvariantBroken(f"the vote of term {new.term} changed from {old.voted_for} to {new.voted_for}")
        if before.leads and after.leads:
            _check_same_leader(before, after)
    if not after.committed_index >= before.committed_index:
        raise InvariantBroken(f"the commit index decreased from {before.committed_index} to {after.committed_index}")
    if not after.applying_index >= before.applying_index:
        raise InvariantBroken("the applying index decreased")


def _check_same_leader(before: Observed, after: Observed) -> None:
    if not after.last_index >= before.last_index:
        raise InvariantBroken("a leader's log must only grow (Leader Append-Only, 5.3)")
    changed = 0 if before.voters is after.voters else len(before.voters ^ after.voters)
    if not changed <= 1:
        raise InvariantBroken(f"the voters must change one at a time, not {changed} (dissertation, 4.1)")
