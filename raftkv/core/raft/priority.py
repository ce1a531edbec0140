"""Moves the leadership to the voter with the highest priority, by a transfer (dissertation, 3.10).

Priority never decides a vote. So it can't affect safety, and a member of low priority leads whenever no other can.
Followers report their priorities in their replies. Once in each election timeout, the leader reviews them: it ranks the
voters for the election that would follow its own failure, and hands over to a voter of higher priority that has been
healthy for a while.

The leader can't see whether that voter would win, or could bear the load. So each attempt doubles the wait before the
next one, until this member has seen the voter lead for some time (`_follow` in replication.py).

When the leader's process exits, the voter with the highest priority stands for election first, but a voter that is
still applying its log stands last. SIGTERM and a transfer without a target choose the highest priority among the
up-to-date voters that respond within one heartbeat interval. If a member has resigned because its syncs were slow, only
new writes can show that its disk has recovered.
"""

from typing import Final

from raftkv.core.raft.durability import can_store
from raftkv.core.raft.member import Leader, Member
from raftkv.core.raft.transfer import begin_transfer

_HEALTHY_TIMEOUTS: Final = 10
"""For how many configured election timeouts a voter has to be healthy before the first attempt."""
_MAX_DOUBLINGS: Final = 8
"""With the default election timeout, the longest wait between two attempts is 21 minutes."""


def review_priorities(member: Member, leader: Leader) -> None:
    priorities = dict.fromkeys(member.configuration.voters, member.config.priority)
    priorities |= {peer: reported for peer, reported in leader.priorities.items() if peer in priorities}
    order = sorted(priorities, key=lambda voter: (priorities[voter], voter), reverse=True)
    are_equal = len(set(priorities.values())) == 1
    leader.ranks = {} if are_equal else {voter: rank for rank, voter in enumerate(order, 1)}
    leader.healthy_since = {
        voter: leader.healthy_since.get(voter, member.now)
        for voter in order
        if priorities[voter] > member.config.priority and _is_healthy(member, leader, voter)
    }
    leader.review_due = member.now + member.election_timeout
    leader.reviewed_index = member.log.committed_index
    if leader.healthy_since and member.is_serving and leader.transfer is None and member.now >= leader.held_until:
        _transfer_to_preferred(member, leader)


def _is_healthy(member: Member, leader: Leader, voter: int) -> bool:
    """Whether the voter responds, keeps up with the log, and is not so slow that it would hand over again."""
    progress = leader.progress[voter]
    since = member.now - member.election_timeout
    too_slow = max(member.config.election_timeout / 2, 2 * member.own_delays.longest_ms(member.now) / 1000)
    return (
        leader.rounds.has_responded_since(voter, since)
        and progress.failed_at < leader.healthy_since.get(voter, since)
        and progress.match_index >= leader.reviewed_index
        and progress.can_lead(too_slow)
    )


def _transfer_to_preferred(member: Member, leader: Leader) -> None:
    """Hand over to a voter of a higher priority once it has been healthy for long enough.

    The leader waits for the voter with the highest priority, so that one transfer suffices, unless transfers to that
    voter have failed more often than to another. Only a voter's present backlog counts: under full load, a backlog
    comes and goes, and must not restart the wait each time.
    """
    up_to_date = [voter for voter in leader.healthy_since if not leader.progress[voter].backlog]
    if not up_to_date or not can_store(member, leader):
        return
    voter = min(up_to_date, key=lambda voter: member.priority_attempts.get(voter, 0))
    attempts = member.priority_attempts.get(voter, 0)
    healthy_for = member.now - leader.healthy_since[voter]
    if healthy_for >= _HEALTHY_TIMEOUTS * member.config.election_timeout * 2 ** min(attempts, _MAX_DOUBLINGS):
        member.note(f"node {voter} has a higher priority, and has been healthy for {healthy_for:.0f} s")
        begin_transfer(member, leader, voter)
        member.priority_attempts[voter] = attempts + 1
        leader.healthy_since[voter] = member.now
