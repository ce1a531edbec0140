"""Computes how many voters form a quorum, and which log index or round of requests a quorum has reached.

In each round, the leader sends a request to every follower.

Any two quorums share a voter. So what one quorum has acknowledged or promised is known to a member of every other
quorum (Raft paper, 5.2 and 5.4.3).
"""

from collections.abc import Collection


def quorum_size(voters: Collection[int]) -> int:
    """How many of the voters form a quorum: a majority."""
    return len(voters) // 2 + 1


def is_quorum(voters: Collection[int], members: Collection[int]) -> bool:
    """Whether `members` contain a quorum of the voters. A member that is listed twice counts once."""
    return len(set(voters) & set(members)) >= quorum_size(voters)


def reached_by_quorum(voters: Collection[int], values: dict[int, int]) -> int:
    """The greatest number that a quorum of the voters has reached. A voter without a value has reached 0.

    For match indexes this is the index that could be committed (5.3); for rounds, the last round that a quorum has
    acknowledged.
    """
    reached = [values.get(voter, 0) for voter in voters]
    reached.sort()
    return reached[-quorum_size(reached)]
