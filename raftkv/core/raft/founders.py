"""Gives the founding members their votes before the first write, so that a new cluster survives its first leader.

A founder's vote is vacant until the log names its incarnation (incarnations.py). The first entry names those that have
granted a vote or a pre-vote, and the leader binds the others as they respond. Meanwhile the driver holds writes back.
So in the log, the writes come after the entry that binds the votes, and every majority that has a write also has that
entry.
"""

from dataclasses import replace
from typing import Final

from raftkv.core.raft.configuration import encode_configuration
from raftkv.core.raft.member import Leader, Member
from raftkv.core.raft.messages import RequestVoteReply
from raftkv.core.raft.types import NO_INCARNATION, Entry, EntryKind

_HEARTBEATS_IF_SILENT: Final = 10
"""Writes wait for a silent founder for an election timeout, but for no more than this many heartbeat intervals."""
_TIMEOUTS_IF_RESPONDING: Final = 8
"""For how many election timeouts writes wait for a founder that has responded. Without a limit, one that responds but
receives no entries would stop the cluster."""


def note_reply(member: Member, reply: RequestVoteReply) -> None:
    member.first_heard_at.setdefault(reply.sender, member.now)
    if reply.granted and not member.log.last_index:
        member.supporters[reply.sender] = reply.incarnation


def append_first_entry(member: Member, electors: dict[int, bytes]) -> None:
    """Begin the log with a configuration that names incarnations. So nothing is ever committed with the help of an
    incarnation that the log does not name."""
    known = {**member.supporters, **electors, member.id: member.incarnation}
    incarnations = {
        voter: incarnation for voter in member.configuration.voters if (incarnation := known.get(voter, NO_INCARNATION))
    }
    payload = encode_configuration(replace(member.configuration, incarnations=incarnations))
    member.log.append([Entry(1, member.current_term, EntryKind.CONFIGURATION, payload)])


def are_awaited(member: Member) -> bool:
    """Whether this member leads, and the cluster's first write has to wait for a founder's vote."""
    leader = member.role
    if not isinstance(leader, Leader):
        return False
    return any(
        not member.is_serving or member.now < _awaited_until(member, leader, founder)
        for founder, named in member.configuration.incarnations.items()
        if named == NO_INCARNATION
    )


def _awaited_until(member: Member, leader: Leader, founder: int) -> float:
    began_at = max(leader.elected_at, leader.serve_from)
    heard_at = member.first_heard_at.get(founder)
    if heard_at is None or leader.progress[founder].failed_at > heard_at:
        seconds = min(member.election_timeout, _HEARTBEATS_IF_SILENT * member.config.heartbeat_interval)
    else:
        seconds = _TIMEOUTS_IF_RESPONDING * member.election_timeout
    return max(began_at, heard_at or began_at) + seconds + member.allowance_for(founder)
