"""Binds each vote to a data directory, and repairs members that have lost theirs.

Raft assumes that a server never forgets a vote or an entry. So here a *server* of the paper is a member together with
one data directory, whose random id is its *incarnation*. The configuration names each voter's incarnation. Votes and
acknowledgements from any other incarnation do not count. A member that has found damage starts again with a new
incarnation.

The leader repairs a voter in three steps. It makes the vote *vacant*, replicates its log to the new incarnation, and
binds the vote to that incarnation. A vacant vote still counts for the size of a quorum, but nobody has it. The other
voters commit the first step without the member, so a leader that is out of date can't form a quorum with a member that
has forgotten a newer leader.

Any number of votes may change in one entry: the voters stay the same, and no vote passes directly from one incarnation
to another. So quorums of consecutive configurations share a server (dissertation, 4.1).

A vote is *unbound* if the configuration names no incarnation for it, as in a cluster that was founded by one member.
The leader binds such a vote once there are several members, and it has heard from the voter. In a log from before
0.1.0, the votes of all founding members begin unbound.
"""

from contextlib import suppress
from typing import Final

from raftkv.core.raft.configuration import Bind, ChangeRefused
from raftkv.core.raft.configuration_change import change_configuration
from raftkv.core.raft.member import Leader, Member
from raftkv.core.raft.tracker.quorum import is_quorum
from raftkv.core.raft.types import LOST_INCARNATION, NO_INCARNATION

_NOBODY: Final[frozenset[int]] = frozenset()


def review_incarnations(member: Member, leader: Leader) -> None:
    """Append the next steps of all repairs, as far as they are possible now."""
    configuration = member.configuration
    # A voter whose log reaches this index has all entries that it can have acknowledged before its vote became vacant.
    up_to_date = max(member.log.configurations.latest_index, leader.term_start_index)
    is_unbound = member.id in configuration.voters and not configuration.incarnation_of(member.id)
    changes = {member.id: member.incarnation} if is_unbound else {}
    is_unsettled = bool(changes)
    for voter in configuration.voters - {member.id}:
        progress = leader.progress[voter]
        named = configuration.incarnation_of(voter)
        if progress.is_trusted and named and not progress.is_replaced:
            continue
        is_unsettled = True
        if configuration.is_vacant(voter) or (progress.is_trusted and not progress.is_replaced):
            if progress.incarnation and progress.match_index >= up_to_date:
                changes[voter] = progress.incarnation
        elif (member.config.repairs or not named) and _others_can_commit(member, leader):
            changes[voter] = LOST_INCARNATION
    leader.has_unsettled_votes = is_unsettled
    if changes:
        with suppress(ChangeRefused):  # the next tick tries again
            change_configuration(member, leader, Bind(changes))


def _others_can_commit(member: Member, leader: Leader) -> bool:
    """Whether the members that still have their data form a quorum and respond. If not, the leader makes no vote
    vacant, since the data directory that has the vote may still come back."""
    since = member.now - member.election_timeout
    intact = [
        peer
        for peer, progress in leader.progress.items()
        if progress.is_trusted and not progress.is_replaced and leader.rounds.has_responded_since(peer, since)
    ]
    return is_quorum(member.configuration.voters, [member.id, *intact])


def wiped(member: Member) -> frozenset[int]:
    """The voters that this member knows to have lost their data. Safe from any thread."""
    role = member.role
    configuration = member.configuration
    is_repairing = isinstance(role, Leader) and role.has_unsettled_votes
    if not (is_repairing or member.voteless or LOST_INCARNATION in configuration.incarnations.values()):
        return _NOBODY
    found = {voter for voter, named in configuration.incarnations.items() if named == LOST_INCARNATION}
    found |= set(member.voteless)
    if isinstance(role, Leader):
        for peer, progress in list(role.progress.items()):
            is_suspect = progress.is_replaced or not progress.is_trusted
            if is_suspect and configuration.incarnation_of(peer) != NO_INCARNATION:
                found.add(peer)
    return frozenset(found)
