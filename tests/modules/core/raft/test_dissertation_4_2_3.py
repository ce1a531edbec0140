"""Raft dissertation, section 4.2.3, and the end of the paper's section 6: servers that disrupt a working leader.

Each test quotes its rule.
"""

import pytest

from raftkv.core.raft.messages import RequestVoteReply
from tests.support.lone_member import DEFAULTS, LoneMember, at
from tests.support.raft_cluster import Cluster

ELECTION_TIMEOUT = DEFAULTS.election_timeout


@pytest.mark.parametrize("since_heard", [0.0, ELECTION_TIMEOUT - 0.001])
def test_follower_of_a_working_leader_neither_votes_nor_updates_its_term(since_heard: float) -> None:
    """'If a server receives a RequestVote request within the minimum election timeout of hearing from a current leader,
    it does not update its term or grant its vote.'"""
    lone = LoneMember(term=1)
    lone.step(lone.append(2))
    lone.oversleep(since_heard)

    [reply] = lone.step(lone.vote_request(3, term=9, last=at(5, 5)))

    assert isinstance(reply, RequestVoteReply)
    assert (reply.granted, reply.term) == (False, 1)
    assert (lone.term, lone.raft.voted_for, lone.raft.leader_id) == (1, 0, 2)


def test_follower_votes_once_its_leader_is_silent_for_the_minimum_timeout() -> None:
    """'[...] within the minimum election timeout of hearing from a current leader.'"""
    lone = LoneMember(term=1)
    lone.step(lone.append(2))
    lone.oversleep(ELECTION_TIMEOUT)

    [reply] = lone.step(lone.vote_request(3, term=9, last=at(5, 5)))

    assert isinstance(reply, RequestVoteReply)
    assert (reply.granted, reply.term) == (True, 9)


def test_leader_with_a_majority_is_not_deposed_by_a_vote_request() -> None:
    """'[...] a leader that is able to get heartbeats to its cluster should not be deposed by larger term numbers.'"""
    lone = LoneMember()
    lone.serve()

    [reply] = lone.step(lone.vote_request(3, term=9, last=at(5, 5)))

    assert isinstance(reply, RequestVoteReply)
    assert (reply.granted, reply.term) == (False, 1)
    assert (lone.role, lone.term) == ("leader", 1)


def test_repeated_vote_request_does_not_change_the_followed_leader() -> None:
    """The rule is about later terms. A vote request of the current term may arrive again after its sender has won."""
    lone = LoneMember()
    request = lone.vote_request(2, term=1)
    lone.step(request)
    lone.step(lone.append(2))

    lone.step(request)
    [disturbing] = lone.step(lone.vote_request(3, term=2))

    assert lone.raft.leader_id == 2
    assert isinstance(disturbing, RequestVoteReply)
    assert not disturbing.granted


def test_member_that_knows_no_leader_votes() -> None:
    """'[...] hearing from a current leader': there is none after a start, or in a new term."""
    lone = LoneMember([1], term=4)

    [reply] = lone.step(lone.vote_request(3, term=5, last=at(5, 5)))

    assert isinstance(reply, RequestVoteReply)
    assert reply.granted


def test_partitioned_member_returns_without_an_election() -> None:
    cluster = Cluster(5)
    leader = cluster.run_until_serving()
    term = leader.raft.current_term
    away = next(i for i in cluster.members if i != leader.id)

    cluster.isolate(away)
    cluster.run(10.0)
    cluster.heal()
    cluster.run(10.0)

    assert cluster.serving() is leader
    assert {m.raft.current_term for m in cluster.members.values()} == {term}
    assert cluster.members[away].raft.leader_id == leader.id
