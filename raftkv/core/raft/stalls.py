"""Notices that a leader's entries do not arrive although its heartbeats do, and lets another member lead.

The usual cause is a wrong MTU, which drops only large packets. The followers then see no reason for an election, and
CheckQuorum sees none to step down, but one large entry blocks all later ones. The paper does not have this rule.

Slowness is no stall. Time counts only while the follower responds and is not busy. It does not respond while it waits
for its disk. The count begins anew when the follower acknowledges an entry, or receives bytes of the pending ones
(`Raft.measured_delivery`). A busy moment only suspends the count, or frequent long reads would hide a stall.

A leader whose entries reach no quorum steps down, if the other voters that respond can elect a leader without it.
Otherwise only it could win again, and could then serve no reads either. So it keeps leading, and reports the stall.
A member that has the stalled entries would probably fare no better, so it lets the others stand first (elections.py).
"""

from typing import Final

from raftkv.core.raft.member import Follower, Leader, Member, StallResignation
from raftkv.core.raft.messages import AppendEntries, Stall
from raftkv.core.raft.tracker.quorum import is_quorum

_STALL_TIMEOUTS: Final = 10
"""A stall lasts at least this many election timeouts."""
_MAX_DOUBLINGS: Final = 5
"""Each leader in a series of stalls waits twice as long as its predecessor: by default, for up to five minutes. The
purpose is to serve reads meanwhile, so this does not apply to a leader that has committed no entry."""
_EARLY_REPORT: Final = 0.3
"""In a series of stalls, a leader reports after this part of the timeout, so that the report has only short gaps."""
_SERIES_TIMEOUTS: Final = 6
"""A stall continues a series if it begins within this many stall timeouts after the last leader has stepped down."""
_RESIGNATION_TIMEOUTS: Final = 360
"""For how many stall timeouts a member avoids the leadership after a stall: an hour by default. Only by leading could
it learn that the fault has ended."""

LIKELY_CAUSE: Final = "a likely cause is a wrong MTU, which drops large packets"
PROBLEMS: Final = {
    Stall.FOLLOWER: f"the leader's entries do not arrive at this member, although its heartbeats do; {LIKELY_CAUSE}",
    Stall.QUORUM: (
        f"no write can be committed: the leader's entries do not arrive at a majority, although its heartbeats do; "
        f"{LIKELY_CAUSE}"
    ),
    Stall.UNREACHABLE: (
        "the members cannot open new connections to the leader, although its heartbeats arrive, and no other member "
        "can take over; check the firewalls, and whether the members' host names resolve"
    ),
}
"""What a member says about a stall that affects it."""


class WarningNote(str):
    """A note that the node logs as a warning."""

    __slots__ = ()


def stall_timeout(member: Member) -> float:
    """For how many seconds a fault has to last before a leader gives way."""
    return max(member.config.stall_timeout, _STALL_TIMEOUTS * member.election_timeout)


# ---- the leader ------------------------------------------------------------------------------------------------------


def review_stalls(member: Member, leader: Leader) -> None:
    """Find the followers at which replication is stalled, and step down if that helps. Call this once in each
    configured election timeout."""
    _review_commit(member, leader)
    timeout = stall_timeout(member)
    report_after = timeout * (_EARLY_REPORT if leader.earlier_stalls else 1.0)
    _review_followers(member, leader, timeout, report_after)
    leader.stalls_reviewed_at = member.now
    is_stalled = _is_quorum_stalled(member, leader, report_after)
    doublings = min(leader.earlier_stalls, _MAX_DOUBLINGS) if member.is_serving else 0
    # The leader steps down only after it has reported the stall, so that the followers know of it in the election.
    if is_stalled != leader.is_stalled:
        leader.is_stalled = is_stalled
        note_change(member, Stall.QUORUM, has_begun=is_stalled)
    elif is_stalled and _is_quorum_stalled(member, leader, timeout * 2**doublings) and _has_successor(member, leader):
        _resign(member, leader)


def _review_commit(member: Member, leader: Leader) -> None:
    log = member.log
    awaited_index = log.committed_index + 1 if log.committed_index < log.last_index else 0
    if not awaited_index or awaited_index != leader.uncommitted_index:
        leader.uncommitted_index = awaited_index
        leader.uncommitted_since = member.now
        leader.earlier_stalls = 0
    else:
        reported = [progress.delivery.earlier_stalls for progress in leader.progress.values()]
        leader.earlier_stalls = max([leader.earlier_stalls, earlier_stalls(member), *reported])


def _review_followers(member: Member, leader: Leader, timeout: float, report_after: float) -> None:
    # A longer time between two reviews is this leader's own delay.
    elapsed = min(member.now - leader.stalls_reviewed_at, 2 * member.config.election_timeout)
    for peer, progress in leader.progress.items():
        delivery = progress.delivery
        is_present = member.now - delivery.replied_at < timeout and peer not in leader.removed
        lacks_entries = progress.match_index < member.log.last_index
        seconds = elapsed if delivery.replied_at > leader.stalls_reviewed_at else 0.0
        delivery.review(progress.match_index + 1 if is_present and lacks_entries else 0, seconds)
        is_stalled = delivery.waited > 0 and (delivery.is_stalled or delivery.exceeds(report_after))
        if is_stalled and not delivery.is_stalled:
            problem = f"its entries do not arrive at node {peer}, although its heartbeats do"
            member.note(WarningNote(f"{problem}; {LIKELY_CAUSE}"))
        elif delivery.is_stalled and not is_stalled and is_present:
            member.note(f"its entries arrive at node {peer} again")
        delivery.is_stalled = is_stalled


def _responding(member: Member, leader: Leader) -> set[int]:
    """The other members whose responses count, and that have responded within the last election timeout."""
    since = member.now - member.election_timeout
    return {peer for peer in leader.progress if leader.rounds.has_responded_since(peer, since)}


def _is_quorum_stalled(member: Member, leader: Leader, timeout: float) -> bool:
    """Whether no entry has been committed for `timeout` seconds, because every quorum that responds has a follower at
    which replication has been stalled for that long."""
    if member.now - leader.uncommitted_since < timeout:
        return False
    responding = _responding(member, leader) & member.configuration.voters
    stalled = {voter for voter in responding if leader.progress[voter].delivery.exceeds(timeout)}
    return bool(stalled) and not is_quorum(member.configuration.voters, (responding - stalled) | {member.id})


def _has_successor(member: Member, leader: Leader) -> bool:
    """Whether a member that responds can be elected by the others that do. It needs a quorum of the configuration in
    its own log, which may lack this leader's latest change, and only members that are not ahead of it vote for it."""
    log = member.log
    able_to_vote = [peer for peer in _responding(member, leader) if not leader.progress[peer].has_lost_directory]
    matches = {peer: leader.progress[peer].match_index for peer in able_to_vote}
    for candidate, match in matches.items():
        voters = log.configurations.at(max(match, log.committed_index)).voters
        if candidate in voters and is_quorum(voters, [peer for peer in matches if matches[peer] <= match]):
            return True
    return False


def resignation(member: Member, cause: Stall, stalls: int) -> StallResignation:
    timeout = max(member.config.stall_timeout, _STALL_TIMEOUTS * member.config.election_timeout)
    return StallResignation(
        term=member.current_term,
        cause=cause,
        stalls=stalls,
        series_ends_at=member.now + _SERIES_TIMEOUTS * timeout,
        until=member.now + _RESIGNATION_TIMEOUTS * timeout,
    )


def _resign(member: Member, leader: Leader) -> None:
    leader.resignation = resignation(member, Stall.QUORUM, leader.earlier_stalls + 1)
    waited = member.now - leader.uncommitted_since
    reason = f"for {waited:.0f} s, its entries have not arrived at a majority, although its heartbeats have"
    member.become_follower(member.current_term, f"{reason}; {LIKELY_CAUSE}")


# ---- every role ------------------------------------------------------------------------------------------------------


def earlier_stalls(member: Member) -> int:
    """How many leaders in a row have stepped down because of a stall, if this member was the last of them a short time
    ago; otherwise 0."""
    last = member.stall_resignation
    return last.stalls if member.now < last.series_ends_at else 0


def learn_of_stall(member: Member, follower: Follower, request: AppendEntries) -> None:
    """Record that the leader's requests have begun or ceased to report a stall."""
    note_change(member, request.stall or follower.stall, has_begun=bool(request.stall))
    follower.stall = request.stall
    follower.stall_round = request.round
    has_stalled_entries = request.stall is Stall.QUORUM and member.log.last_index > request.leader_commit
    member.stalled_index = request.leader_commit + 1 if has_stalled_entries else 0


def note_change(member: Member, stall: Stall, has_begun: bool) -> None:
    """Log that a stall has begun or ended."""
    if has_begun:
        member.note(WarningNote(PROBLEMS[stall]))
    elif stall is Stall.UNREACHABLE:
        member.note("the members can open new connections to the leader again")
    else:
        member.note("replication is no longer stalled")


def known_stall(member: Member) -> Stall:
    """The stall of entries that affects this member's clients now. Safe from any thread."""
    role = member.role  # read once
    if isinstance(role, Leader):
        return Stall.QUORUM if role.is_stalled else Stall.NONE
    stall = role.stall if isinstance(role, Follower) else Stall.NONE
    return Stall.NONE if stall is Stall.UNREACHABLE else stall
