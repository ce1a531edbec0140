"""Keeps members whose data directories were deleted from counting as copies of an entry. The paper has no such members.

Such a member still writes to its open files, but no restart will find them. It tells the leader, which then commits
only what a quorum of the other voters has. If too few of those respond, the driver has to refuse clients' writes.

The members' memory may then be the last copy of the data, so reads must go on. A member without a directory cannot
store a new term, and would stop. So it takes no part in elections, and the leader stays. The leader also counts all
members again, because a read of an expired key waits for an entry. The driver must acknowledge no write that is
committed in this way: a leader knows them by `Member.unstored_index`, and a follower by `refuses_writes`.
"""

from collections.abc import Iterable
from typing import Final

from raftkv.core.raft.member import Follower, Leader, Member
from raftkv.core.raft.messages import AppendEntries, AppendEntriesReply, Durability
from raftkv.core.raft.stalls import WarningNote
from raftkv.core.raft.tracker.quorum import is_quorum

NO_MAJORITY: Final = "no majority of the members can store writes, since a data directory was deleted or moved"
_LOST: Final = Durability.LOST  # a constant, because reading a member of an Enum calls a function
_MOST_UNANSWERED_ROUNDS: Final = 600
"""After this many rounds without a quorum, even a leader that nobody can replace steps down, since its reads would pile
up. Unlike seconds, rounds do not pass while the leader itself is paused."""

# ---- the leader ------------------------------------------------------------------------------------------------------


def with_directories(member: Member, leader: Leader, ids: Iterable[int]) -> list[int]:
    """Return those of the members that are not known to have lost their directories."""
    return [
        id
        for id in ids
        if not (member.has_lost_directory if id == member.id else leader.progress[id].has_lost_directory)
    ]


def can_store(member: Member, leader: Leader) -> bool:
    """Whether a quorum of voters respond, have their directories, and have stored the writes that were committed
    without them. True if no directory is lost."""
    if not leader.durability:
        return True
    since = member.now - member.election_timeout
    able = [
        peer
        for peer, progress in leader.progress.items()
        if leader.rounds.has_responded_since(peer, since) and progress.match_index >= leader.refused_after
    ]
    return is_quorum(member.configuration.voters, with_directories(member, leader, [member.id, *able]))


def stays_without_quorum(member: Member, leader: Leader) -> bool:
    """Whether the leader stays although no quorum responds, because too few voters have directories to elect any."""
    voters = member.configuration.voters
    return (
        not is_quorum(voters, with_directories(member, leader, [member.id, *leader.progress]))
        and leader.rounds.current - leader.rounds.acknowledged_by_quorum(voters) < _MOST_UNANSWERED_ROUNDS
    )


def review_durability(member: Member, leader: Leader) -> None:
    """Update `Leader.durability`. Call this when a directory is lost, and at each tick while one is."""
    before = leader.durability
    is_any_lost = member.has_lost_directory or any(each.has_lost_directory for each in leader.progress.values())
    leader.durability = Durability.REDUCED if is_any_lost else Durability.FULL
    if not can_store(member, leader):
        leader.durability = Durability.LOST
        if before is not Durability.LOST:
            leader.refused_after = member.log.last_index
    if is_any_lost:
        leader.quorum_first.send_to_all()  # the fastest followers may no longer be enough
    _note_change(member, before, leader.durability)


def record_report(member: Member, leader: Leader, reply: AppendEntriesReply) -> None:
    """Handle a successful reply that differs from the last one in `has_lost_directory`."""
    progress = leader.progress[reply.sender]
    # A member that has restarted with a copy of its directory may lack entries that it has acknowledged.
    if reply.has_lost_directory or reply.match_index >= progress.match_index:
        progress.has_lost_directory = reply.has_lost_directory
        review_durability(member, leader)


# ---- the follower ----------------------------------------------------------------------------------------------------


def learn_of_durability(member: Member, follower: Follower, request: AppendEntries) -> None:
    """Record what the leader reports. Requests may arrive out of order, so within a round, the worst report counts."""
    if (request.round, request.durability) > (follower.durability_round, follower.durability):
        _note_change(member, follower.durability, request.durability)
        follower.durability = request.durability
        follower.durability_round = request.round


# ---- every role ------------------------------------------------------------------------------------------------------


def refuses_writes(member: Member) -> bool:
    """Whether the leader has found that no quorum can store an entry. Safe from any thread."""
    role = member.role  # read once
    return isinstance(role, (Leader, Follower)) and role.durability is _LOST


def _note_change(member: Member, before: Durability, now: Durability) -> None:
    if now is Durability.LOST and before is not Durability.LOST:
        member.note(WarningNote(f"{NO_MAJORITY}, so the cluster refuses writes"))
    elif before is Durability.LOST and now is not Durability.LOST:
        member.note("the cluster no longer refuses writes")
