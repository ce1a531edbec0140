"""Raft paper, section 5.1: Raft basics. Each test quotes its rule."""

import pytest

from raftkv.core.raft.messages import AppendEntries, AppendEntriesReply, Message, RequestVote, RequestVoteReply
from raftkv.core.raft.types import ORIGIN, HardState
from tests.support.lone_member import LoneMember, Persisted, at, only

ROLES = ["follower", "pre-candidate", "candidate", "leader"]


def in_role(role: str) -> LoneMember:
    """A member in this role in term 2, whose log has one entry of term 1."""
    lone = LoneMember([1], term=2 if role in ("follower", "pre-candidate") else 1)
    if role == "pre-candidate":
        lone.time_out()
    elif role == "candidate":
        lone.stand()
    elif role == "leader":
        lone.lead()
    assert (lone.role, lone.term) == (role, 2)
    return lone


def of_term(lone: LoneMember, kind: type[Message], term: int) -> Message:
    """A message of this kind and term from member 3."""
    if kind is AppendEntries:
        return lone.append(3, term=term, round=7)
    if kind is AppendEntriesReply:
        return AppendEntriesReply(3, lone.me, term, success=False, round=0)
    if kind is RequestVote:
        return lone.vote_request(3, term=term)
    return lone.vote(3, granted=False, term=term)


KINDS = [AppendEntries, AppendEntriesReply, RequestVote, RequestVoteReply]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("role", ["follower", "pre-candidate", "candidate"])
def test_smaller_term_is_updated_from_any_message(role: str, kind: type[Message]) -> None:
    """'Current terms are exchanged whenever servers communicate; if one server's current term is smaller than the
    other's, then it updates its current term to the larger value.'"""
    lone = in_role(role)

    lone.step(of_term(lone, kind, term=5))

    assert lone.term == 5
    assert lone.storage.hard_state.term == 5


@pytest.mark.parametrize("kind", [AppendEntries, AppendEntriesReply, RequestVoteReply])
@pytest.mark.parametrize("role", ["pre-candidate", "candidate", "leader"])
def test_candidate_or_leader_of_a_stale_term_reverts_to_follower(role: str, kind: type[Message]) -> None:
    """'If a candidate or leader discovers that its term is out of date, it immediately reverts to follower state.'"""
    lone = in_role(role)

    lone.step(of_term(lone, kind, term=5))

    assert lone.role == "follower"
    assert lone.term == 5


def test_leader_without_a_majority_steps_down_for_a_vote_request() -> None:
    """'If a candidate or leader discovers that its term is out of date, it immediately reverts to follower state.'
    While it has a majority, it ignores the request (test_dissertation_4_2_3.py)."""
    lone = in_role("leader")
    lone.oversleep(lone.config.election_timeout)

    lone.step(lone.vote_request(3, term=5, last=at(9, 4)))

    assert lone.role == "follower"
    assert lone.raft.voted_for == 3


@pytest.mark.parametrize("role", ROLES)
def test_request_with_a_stale_term_is_rejected(role: str) -> None:
    """'If a server receives a request with a stale term number, it rejects the request.'"""
    lone = in_role(role)
    log_before = lone.log_terms

    sent = lone.step(lone.append(3, at(1, 1), [1, 1], term=1, commit=1), lone.vote_request(3, term=1, last=at(9, 9)))

    appended, voted = sent
    assert isinstance(appended, AppendEntriesReply)
    assert isinstance(voted, RequestVoteReply)
    assert not appended.success
    assert not voted.granted
    assert appended.term == voted.term == 2, "the sender learns from it that its term is out of date"
    assert (lone.role, lone.log_terms, lone.raft.committed_index) == (role, log_before, 0)


@pytest.mark.parametrize("role", ROLES)
def test_reply_to_a_request_of_an_earlier_term_is_ignored(role: str) -> None:
    """'Each server stores a current term number, which increases monotonically over time.'"""
    lone = in_role(role)

    sent = lone.step(
        AppendEntriesReply(2, lone.me, 1, success=True, round=1, match_index=1),
        AppendEntriesReply(3, lone.me, 1, success=True, round=1, match_index=1),
        lone.vote(2, term=1),
        lone.vote(3, term=1),
    )

    assert sent == []
    assert (lone.role, lone.term, lone.raft.committed_index) == (role, 2, 0)


def test_term_and_vote_survive_a_restart() -> None:
    """Figure 2, 'persistent state on all servers: updated on stable storage before responding to RPCs'."""
    lone = LoneMember()
    lone.step(lone.vote_request(2, term=5))

    lone.restart()

    assert (lone.term, lone.raft.voted_for, lone.role) == (5, 2, "follower")


@pytest.mark.parametrize("kind", [AppendEntries, RequestVote])
def test_new_term_is_durable_before_the_reply_is_sent(kind: type[Message]) -> None:
    """Figure 2, 'persistent state on all servers: updated on stable storage before responding to RPCs'."""
    lone = LoneMember()

    lone.step(of_term(lone, kind, term=5))

    persisted, reply = lone.events
    assert isinstance(persisted, Persisted)
    assert persisted.hard_state == HardState(term=5, voted_for=3 if kind is RequestVote else 0)
    assert isinstance(reply, AppendEntriesReply | RequestVoteReply)


def test_followers_are_passive() -> None:
    """'Followers are passive: they issue no requests on their own but simply respond to requests from leaders and
    candidates.'"""
    lone = LoneMember([1])

    sent = lone.wait(lone.raft.deadline() - lone.now - 0.001)
    responses = lone.step(lone.append(2, term=1), lone.vote_request(3, term=1))

    assert sent == []
    assert [type(message) for message in responses] == [AppendEntriesReply, RequestVoteReply]


def test_request_gets_one_reply_with_its_call() -> None:
    """'Servers retry RPCs if they do not receive a response in a timely manner.'"""
    lone = in_role("candidate")

    sent = lone.step(
        lone.append(3, term=1, call=11),
        lone.vote_request(3, term=2, call=12),
        lone.vote_request(3, term=3, pre_vote=True, call=13),
        lone.append(3, term=3, call=14),
        lone.append(3, at(7, 3), term=3, call=15),
        lone.vote_request(2, term=4, call=16),
    )

    responses = [m for m in sent if isinstance(m, AppendEntriesReply | RequestVoteReply)]
    assert [response.call for response in responses] == [11, 12, 13, 14, 15, 16]
    assert {response.recipient for response in responses[:5]} == {3}


def test_requests_are_idempotent() -> None:
    """5.5: 'Raft RPCs are idempotent [...] if a follower receives an AppendEntries request that includes log entries
    already present in its log, it ignores those entries in the new request.'"""
    lone = LoneMember([1])
    request = lone.append(2, at(1, 1), [1, 2], term=2, commit=2)
    first = lone.step(request)
    state = (lone.log_terms, lone.raft.committed_index, lone.storage.hard_state)

    again = lone.step(request)

    assert again == first
    assert (lone.log_terms, lone.raft.committed_index, lone.storage.hard_state) == state
    assert len([event for event in lone.events if isinstance(event, Persisted)]) == 1


def test_terms_are_consecutive_integers() -> None:
    lone = LoneMember(term=6)

    sent = lone.stand()

    assert [request.term for request in only(RequestVote, sent)] == [7, 7]
    assert sent[0] == RequestVote(1, 2, 7, ORIGIN)
