"""Decides from which entry on a member with a new data directory may show its state machine.

While such a member replays the log, its state machine lacks writes that were acknowledged long ago. It has caught up
once it has applied all that a leader has committed, including an entry of that leader's term: before that, the leader's
own commit index may be old (Raft paper, section 8).

The log usually shows this after a restart, since it binds the member's vote to its incarnation. Where it does not, as
for a learner, the driver stores the index.
"""

from raftkv.core.raft.member import Member
from raftkv.core.raft.types import NOT_CAUGHT_UP


def note_commit(member: Member, leader_commit: int) -> None:
    """Record that the member has caught up, if it has committed `leader_commit` and an entry of the current term.

    `leader_commit` is the commit index of the current term's leader, which may be the member itself.
    """
    log = member.log
    if log.committed_index >= max(leader_commit, 1) and log.term(log.committed_index) == member.current_term:
        member.caught_up_at = min(member.caught_up_at, log.committed_index)


def recover(member: Member, stored: int) -> None:
    """Restore `Member.caught_up_at` when the member starts. `stored` is the last result of `to_store`."""
    member.caught_up_at = stored or (member.committed_index if _log_looks_complete(member) else NOT_CAUGHT_UP)


def to_store(member: Member, stored: int) -> int:
    """Return the value of `caught_up_at` that the driver has to store before the commit index; 0 if the log
    suffices."""
    index = member.committed_index
    is_named = member.is_serving or member.log.configurations.at(index).incarnation_of(member.id) == member.incarnation
    # It is not enough that the configuration names this member's incarnation. The log's first entry names all
    # incarnations that have elected the first leader, even those that receive the entry much later.
    is_implied = is_named and member.caught_up_at != NOT_CAUGHT_UP
    return member.caught_up_at if stored or (index and not is_implied) else 0


def _log_looks_complete(member: Member) -> bool:
    """Whether the committed entries reach the one that added the member, and name no other incarnation for it. This
    decides whether the member has caught up if its directory stores no index (`to_store`)."""
    index = member.committed_index
    if index < max(member.joined, 1):
        return False
    return member.log.configurations.at(index).allows_incarnation(member.id, member.incarnation)
