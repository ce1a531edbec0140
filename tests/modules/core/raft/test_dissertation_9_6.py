"""Raft dissertation, section 9.6: PreVote. Each test quotes its rule."""

from collections.abc import Sequence

import pytest

from raftkv.core.raft.messages import RequestVote, RequestVoteReply
from raftkv.core.raft.types import HardState
from tests.support.lone_member import DEFAULTS, LoneMember, at, only
from tests.support.raft_cluster import Cluster

ELECTION_TIMEOUT = DEFAULTS.election_timeout


def test_candidate_requests_pre_votes_before_it_increments_its_term() -> None:
    """'In the Pre-Vote algorithm, a candidate only increments its term if it first learns from a majority of the
    cluster that they would be willing to grant the candidate their votes.'"""
    lone = LoneMember([1, 1], term=4, size=5)

    sent = lone.time_out()

    assert (lone.role, lone.term, lone.storage.hard_state) == ("pre-candidate", 4, HardState(4))
    assert sent == [RequestVote(1, peer, 5, at(2, 1), pre_vote=True) for peer in (2, 3, 4, 5)]


@pytest.mark.parametrize(
    ("size", "willing", "role"),
    [
        (1, [], "leader"),
        (2, [], "pre-candidate"),
        (2, [2], "candidate"),
        (3, [2], "candidate"),
        (4, [2], "pre-candidate"),
        (5, [2], "pre-candidate"),
        (5, [2, 2, 2], "pre-candidate"),
        (5, [2, 4], "candidate"),
        (7, [2, 3], "pre-candidate"),
        (7, [2, 3, 4], "candidate"),
    ],
)
def test_election_starts_once_a_majority_grants_pre_votes(size: int, willing: list[int], role: str) -> None:
    """'[...] if it first learns from a majority of the cluster that they would be willing.'"""
    lone = LoneMember(size=size)
    lone.time_out()

    lone.step(*(lone.pre_vote(peer) for peer in willing))

    assert lone.role == role
    assert lone.term == (0 if role == "pre-candidate" else 1)


@pytest.mark.parametrize(
    ("last", "granted"), [(at(2, 1), True), (at(1, 2), True), (at(1, 1), False), (at(9, 0), False)]
)
def test_pre_vote_needs_an_up_to_date_log(last: tuple[int, int], granted: bool) -> None:
    """'[...] (if the candidate's log is sufficiently up-to-date [...]).'"""
    lone = LoneMember([1, 1], term=2)

    [reply] = lone.step(lone.vote_request(2, term=3, last=last, pre_vote=True))  # type: ignore[arg-type]

    assert isinstance(reply, RequestVoteReply)
    assert reply.granted is granted


@pytest.mark.parametrize(("since_heard", "granted"), [(ELECTION_TIMEOUT - 0.001, False), (ELECTION_TIMEOUT, True)])
def test_pre_vote_is_refused_while_the_voter_hears_a_leader(since_heard: float, granted: bool) -> None:
    """'[...] and the voters have not received heartbeats from a valid leader for at least a baseline election
    timeout.'"""
    lone = LoneMember(term=2)
    lone.step(lone.append(2))
    lone.oversleep(since_heard)

    [reply] = lone.step(lone.vote_request(3, term=3, pre_vote=True))

    assert isinstance(reply, RequestVoteReply)
    assert reply.granted is granted


def test_leader_with_a_majority_refuses_pre_votes() -> None:
    """'[...] the voters have not received heartbeats from a valid leader': this voter is the leader."""
    lone = LoneMember()
    lone.serve()

    [reply] = lone.step(lone.vote_request(3, term=2, last=at(9, 9), pre_vote=True))
    lone.oversleep(ELECTION_TIMEOUT)
    [later] = lone.step(lone.vote_request(3, term=2, last=at(9, 9), pre_vote=True))

    assert isinstance(reply, RequestVoteReply)
    assert isinstance(later, RequestVoteReply)
    assert (reply.granted, later.granted) == (False, True)
    assert lone.role == "leader", "a question changes nothing"


@pytest.mark.parametrize(("term", "granted"), [(4, False), (5, False), (6, True), (9, True)])
def test_pre_vote_is_granted_only_for_a_later_term(term: int, granted: bool) -> None:
    lone = LoneMember(term=5)

    [reply] = lone.step(lone.vote_request(2, term=term, pre_vote=True))

    assert isinstance(reply, RequestVoteReply)
    assert (reply.granted, reply.term) == (granted, term if granted else 5)


def test_pre_vote_request_changes_nothing_at_the_voter() -> None:
    """Otherwise it would disrupt the cluster as an election does."""
    lone = LoneMember(term=5)
    deadline = lone.raft.deadline()

    lone.step(lone.vote_request(2, term=6, pre_vote=True), lone.vote_request(3, term=9, pre_vote=True))

    assert (lone.role, lone.term, lone.raft.voted_for, lone.raft.deadline()) == ("follower", 5, 0, deadline)
    assert lone.storage.hard_state == HardState(5)


def test_pre_vote_is_not_a_vote() -> None:
    lone = LoneMember()
    lone.time_out()

    lone.step(lone.vote(2, term=0), lone.vote(3, term=0))
    before = lone.role
    lone.step(lone.pre_vote(2))
    lone.step(lone.pre_vote(3, term=1), lone.pre_vote(2, term=1), lone.pre_vote(2, term=2))

    assert before == "pre-candidate"
    assert (lone.role, lone.term, lone.candidate.granted_by) == ("candidate", 1, {1})


def test_pre_vote_for_an_earlier_term_does_not_count() -> None:
    lone = LoneMember(size=5)
    lone.time_out()
    lone.step(lone.append(4, term=3))
    lone.time_out()

    lone.step(lone.pre_vote(2, term=1), lone.pre_vote(3, term=1), lone.pre_vote(5, term=3))

    assert (lone.role, lone.pre_candidate.granted_by) == ("pre-candidate", {1})


def test_refused_pre_vote_updates_the_term() -> None:
    """Paper, 5.1: 'if one server's current term is smaller than the other's, then it updates its current term to the
    larger value.' Otherwise two members with different terms could refuse each other forever."""
    lone = LoneMember(term=2)
    lone.time_out()

    lone.step(lone.pre_vote(2, granted=False, term=7))

    assert (lone.role, lone.term, lone.storage.hard_state.term) == ("follower", 7, 7)


def test_refused_pre_vote_of_the_same_term_changes_nothing() -> None:
    lone = LoneMember(size=5, term=2)
    lone.time_out()

    lone.step(lone.pre_vote(2, granted=False), lone.pre_vote(3))

    assert (lone.role, lone.term, lone.pre_candidate.granted_by) == ("pre-candidate", 2, {1, 3})


def test_pre_candidate_retries_after_another_timeout() -> None:
    """Paper, 5.2: 'each candidate will time out and start a new election'."""
    lone = LoneMember(term=2)
    lone.time_out()
    asked_at = lone.now

    sent = lone.time_out()

    assert ELECTION_TIMEOUT <= lone.now - asked_at <= 2 * ELECTION_TIMEOUT
    assert [request.term for request in only(RequestVote, sent)] == [3, 3]
    assert len([note for note in lone.notes if "asks for pre-votes" in note]) == 1, "said once"


def test_pre_candidate_recognizes_a_leader() -> None:
    """Paper, 5.2: 'the candidate recognizes the leader as legitimate and returns to follower state.'"""
    lone = LoneMember(term=2)
    lone.time_out()

    lone.step(lone.append(3))
    lone.step(lone.pre_vote(2), lone.pre_vote(3))

    assert (lone.role, lone.term, lone.raft.leader_id) == ("follower", 2, 3)


def test_partitioned_member_does_not_increment_its_term() -> None:
    """9.6: 'It solves the issue of a partitioned server disrupting the cluster when it rejoins. While a server is
    partitioned, it won't be able to increment its term, since it can't receive permission from a majority of the
    cluster.'"""
    cluster = Cluster(5)
    leader = cluster.run_until_serving()
    away = next(i for i in cluster.members if i != leader.id)

    cluster.isolate(away)
    cluster.run(30.0)

    assert cluster.members[away].raft.current_term == leader.raft.current_term
    assert cluster.serving() is leader


# ---- two pre-candidates (docs/maintaining/divergences.md) ------------------------------------------------------------


def test_pre_candidate_with_the_lower_id_gives_way() -> None:
    """Beyond the dissertation: if two members ask for pre-votes at the same time, one of them stops. This avoids a
    split vote."""
    lone = LoneMember()
    lone.time_out()

    [reply] = lone.step(lone.vote_request(2, term=1, pre_vote=True))
    lone.step(lone.pre_vote(2), lone.pre_vote(3))

    assert isinstance(reply, RequestVoteReply)
    assert reply.granted
    assert (lone.role, lone.term) == ("follower", 0)


def test_pre_candidate_with_the_higher_id_continues() -> None:
    lone = LoneMember(me=3)
    lone.time_out()

    lone.step(lone.vote_request(2, term=1, pre_vote=True))
    lone.step(lone.pre_vote(2))

    assert lone.role == "candidate"


def test_pre_candidate_with_the_newer_log_continues() -> None:
    lone, rival = LoneMember([1, 2]), at(9, 1)
    lone.time_out()

    lone.step(lone.vote_request(3, term=3, last=rival, pre_vote=True))
    lone.step(lone.pre_vote(2))

    assert lone.role == "candidate"


def test_pre_candidate_that_gives_way_waits_for_an_election_timeout() -> None:
    lone = LoneMember()
    lone.time_out()

    lone.step(lone.vote_request(2, term=1, pre_vote=True))

    assert lone.now + DEFAULTS.election_timeout <= lone.follower.election_deadline
    lone.time_out()
    assert lone.role == "pre-candidate"


# ---- early elections (docs/maintaining/divergences.md) ---------------------------------------------------------------


def following(terms: Sequence[int], me: int = 1, size: int = 3) -> LoneMember:
    """A follower that has just heard its leader, and has all these entries."""
    lone = LoneMember(terms, me=me, size=size, term=1, seed=3)
    lone.step(lone.append(2, at(len(terms), terms[-1])))
    assert lone.follower.election_deadline > lone.now + ELECTION_TIMEOUT + DEFAULTS.heartbeat_interval
    return lone


def test_voter_with_more_entries_than_the_pre_candidate_starts_an_election_early() -> None:
    """Beyond the dissertation: the pre-candidate can't win, so waiting for the usual timeout would only lose time."""
    lone = following([1, 1])
    lone.oversleep(ELECTION_TIMEOUT)

    lone.step(lone.vote_request(3, term=2, last=at(1, 1), pre_vote=True))

    assert lone.follower.election_deadline == lone.now + DEFAULTS.heartbeat_interval


def test_early_election_waits_until_the_leader_is_silent() -> None:
    """A member that hears nobody, and asks for pre-votes again and again, must not depose a working leader."""
    lone = following([1, 1])
    heard_at = lone.now

    lone.step(lone.vote_request(3, term=2, last=at(1, 1), pre_vote=True))

    assert lone.follower.election_deadline == heard_at + ELECTION_TIMEOUT + DEFAULTS.heartbeat_interval


def test_no_early_election_in_a_term_without_a_known_leader() -> None:
    """Somebody may have just won the election of this term."""
    lone = following([1, 1])
    lone.oversleep(ELECTION_TIMEOUT)
    lone.step(lone.vote_request(3, term=2, last=at(1, 1)))
    before = lone.follower.election_deadline

    lone.step(lone.vote_request(3, term=3, last=at(1, 1), pre_vote=True))

    assert lone.follower.election_deadline == before


def test_no_early_election_by_a_member_without_a_configuration() -> None:
    lone = following([1, 1], size=0)
    before = lone.follower.election_deadline

    lone.step(lone.vote_request(3, term=2, last=at(1, 1), pre_vote=True))

    assert lone.follower.election_deadline == before


def test_early_elections_of_several_members_are_spread_out() -> None:
    """Elections at the same time could split the votes."""
    deadlines = []
    for me in (5, 4, 3, 1):
        lone = following([1, 1], me, size=5)
        lone.step(lone.vote_request(2, term=2, last=at(1, 1), pre_vote=True))
        deadlines.append(lone.follower.election_deadline - lone.now - ELECTION_TIMEOUT)

    assert deadlines == pytest.approx([place * DEFAULTS.heartbeat_interval / 5 for place in (1, 2, 3, 5)])


def test_no_early_election_if_the_pre_candidate_is_up_to_date() -> None:
    lone = following([1, 1])
    before = lone.follower.election_deadline

    lone.step(lone.vote_request(3, term=2, last=at(2, 1), pre_vote=True))

    assert lone.follower.election_deadline == before
