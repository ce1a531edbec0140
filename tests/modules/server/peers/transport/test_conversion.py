"""Messages between members are converted to protobuf and back, and malformed ones are refused."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
    TimeoutNowReply,
)
from raftkv.core.raft.tracker.lease import Promises
from raftkv.core.raft.types import ORIGIN, Entry, EntryKind, Leadership, LogPosition
from raftkv.server.config import NodeConfig
from raftkv.server.peers.transport.conversion import (
    MAX_LEASE_MS,
    MAX_REMAINING_LEASE_MS,
    MalformedMessage,
    Reply,
    reply_from_wire,
    reply_to_wire,
    request_from_wire,
    request_to_wire,
)
from raftkv.wire import raft_pb2 as wire

u64 = st.integers(0, 2**64 - 1)
a_count = st.integers(0, 2**62)
"""A term, an index or a round."""
a_lease = st.integers(0, MAX_LEASE_MS)
a_remaining_lease = st.integers(0, MAX_REMAINING_LEASE_MS)


@st.composite
def append_entries(draw: st.DrawFn) -> AppendEntries:
    terms = sorted(draw(st.lists(st.integers(1, 2**40), min_size=2, max_size=6)))
    prev = draw(st.sampled_from([ORIGIN, LogPosition(terms[0], draw(st.integers(1, 2**50)))]))
    entries = tuple(_entry(draw, prev.index + 1 + i, term) for i, term in enumerate(terms[1:]))
    term = draw(st.integers(terms[-1], 2**41))
    return AppendEntries(2, 1, term, prev, entries, draw(a_count), draw(a_lease), draw(a_count), call=7)


def _entry(draw: st.DrawFn, index: int, term: int) -> Entry:
    kind = draw(st.sampled_from(EntryKind))
    if kind is EntryKind.TEXT:
        words = st.text(st.characters(exclude_categories=["Cs"]), max_size=20)
        payload = ("SET k " + draw(words)).encode()
    else:
        payload = draw(st.binary(max_size=20))
    return Entry(index, term, kind, payload, draw(u64))


@given(append_entries())
def test_append_entries_survives_the_wire(message: AppendEntries) -> None:
    data = request_to_wire(message, wire.Identity()).SerializeToString()
    assert request_from_wire(wire.AppendEntriesRequest.FromString(data), 1, call=7) == message


@given(st.integers(1, 2**62), a_count, st.booleans())
def test_request_vote_survives_the_wire(term: int, index: int, pre_vote: bool) -> None:
    message = RequestVote(3, 1, term, LogPosition(term, index) if index else ORIGIN, pre_vote, call=9)
    data = request_to_wire(message, wire.Identity()).SerializeToString()
    assert request_from_wire(wire.RequestVoteRequest.FromString(data), 1, call=9) == message


@given(st.integers(2, 2**62), st.integers(1, 2**40), st.integers(1, 2**62))
def test_released_leader_survives_the_wire(term: int, leader: int, released_term: int) -> None:
    released = Leadership(leader, min(released_term, term - 1))
    message = RequestVote(3, 1, term, ORIGIN, call=9, released=released)
    data = request_to_wire(message, wire.Identity()).SerializeToString()
    assert request_from_wire(wire.RequestVoteRequest.FromString(data), 1, call=9) == message


@given(st.integers(1, 2**62))
def test_timeout_now_survives_the_wire(term: int) -> None:
    message = TimeoutNow(3, 1, term, call=9)
    data = request_to_wire(message, wire.Identity()).SerializeToString()
    assert request_from_wire(wire.TimeoutNowRequest.FromString(data), 1, call=9) == message


@given(st.builds(TimeoutNowReply, st.just(2), st.just(1), a_count, st.booleans()))
def test_timeout_now_reply_survives_the_wire(message: TimeoutNowReply) -> None:
    assert _through_the_wire(message) == message


@pytest.mark.parametrize(("term", "released_term"), [(5, 0), (5, 5), (5, 6)])
def test_released_leader_must_have_an_earlier_term(term: int, released_term: int) -> None:
    request = wire.RequestVoteRequest(term=term, candidate_id=2, released_leader=3, released_term=released_term)
    with pytest.raises(
        MalformedMessage, match=f"a leader of term {released_term} can't transfer its leadership to term 5"
    ):
        request_from_wire(request, 1, call=9)


def test_pre_vote_can_not_release_a_leader() -> None:
    request = wire.RequestVoteRequest(term=5, candidate_id=2, released_leader=3, released_term=4, pre_vote=True)
    with pytest.raises(MalformedMessage, match="a pre-vote must not name a leader that has transferred its leadership"):
        request_from_wire(request, 1, call=9)


@pytest.mark.parametrize("term", [0, 2**63])
def test_timeout_now_with_an_impossible_term_is_malformed(term: int) -> None:
    with pytest.raises(MalformedMessage):
        request_from_wire(wire.TimeoutNowRequest(term=term, leader_id=2), 1, call=9)


@given(st.builds(AppendEntriesReply, st.just(2), st.just(1), a_count, st.booleans(), u64, u64, u64, u64, u64))
def test_append_entries_reply_survives_the_wire(message: AppendEntriesReply) -> None:
    assert _through_the_wire(message) == message


def test_append_entries_reply_has_the_version_of_its_sender_and_its_wish_for_commits() -> None:
    reply = reply_to_wire(AppendEntriesReply(2, 1, 3, True, 4, 5), wants_commits=True)
    assert reply.state_version == STATE_VERSION
    assert reply_from_wire(reply, sender=2, me=1).wants_commits


@given(st.builds(RequestVoteReply, st.just(2), st.just(1), a_count, st.booleans(), st.booleans(), a_remaining_lease))
def test_request_vote_reply_survives_the_wire(message: RequestVoteReply) -> None:
    assert _through_the_wire(message) == message


def _through_the_wire(message: Reply) -> Reply:
    reply = reply_to_wire(message)
    return reply_from_wire(type(reply).FromString(reply.SerializeToString()), sender=2, me=1)


@pytest.mark.parametrize(
    "reply", [AppendEntriesReply(2, 1, 3, True, 4, 5), RequestVoteReply(2, 1, 3, granted=True, remaining_lease_ms=7)]
)
def test_reply_names_the_incarnation_of_its_sender(reply: AppendEntriesReply | RequestVoteReply) -> None:
    received = reply_from_wire(reply_to_wire(reply, b"n" * 16, 57), sender=2, me=1)
    assert received == replace(reply, incarnation=b"n" * 16, joined=57)


def test_text_and_no_op_entries_are_readable_on_the_wire() -> None:
    entries = (Entry(1, 3, EntryKind.NO_OP, b"settings"), Entry(2, 3, EntryKind.TEXT, "SET k wört".encode()))
    request = request_to_wire(AppendEntries(2, 1, 3, ORIGIN, entries, 0, 0, 1), wire.Identity())
    assert isinstance(request, wire.AppendEntriesRequest)
    assert [(entry.term, entry.operation) for entry in request.entries] == [(3, "NO-OP"), (3, "SET k wört")]


# ---- malformed messages ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("prev", "terms", "term"),
    [
        pytest.param((0, 0), [], 0, id="term 0"),
        pytest.param((0, 0), [0], 1, id="an entry of term 0"),
        pytest.param((0, 0), [2], 1, id="an entry of a later term than the leader's"),
        pytest.param((0, 0), [2, 1], 2, id="terms that go back"),
        pytest.param((2, 5), [1], 2, id="an entry of an earlier term than the one before"),
        pytest.param((3, 5), [], 2, id="a position of a later term than the leader's"),
        pytest.param((0, 5), [], 2, id="an index without a term"),
        pytest.param((1, 0), [], 2, id="a term without an index"),
    ],
)
def test_impossible_terms_and_positions_are_malformed(prev: tuple[int, int], terms: list[int], term: int) -> None:
    entries = [wire.LogEntry(term=t, operation="SET k v") for t in terms]
    request = wire.AppendEntriesRequest(
        term=term, leader_id=2, prev_log_term=prev[0], prev_log_index=prev[1], entries=entries
    )
    with pytest.raises(MalformedMessage):
        request_from_wire(request, 1, 1)


@pytest.mark.parametrize(("term", "last"), [(0, (0, 0)), (2, (3, 1)), (2, (0, 1)), (2, (1, 0))])
def test_impossible_vote_request_is_malformed(term: int, last: tuple[int, int]) -> None:
    request = wire.RequestVoteRequest(term=term, candidate_id=2, last_log_term=last[0], last_log_index=last[1])
    with pytest.raises(MalformedMessage):
        request_from_wire(request, 1, 1)


@pytest.mark.parametrize("field", ["term", "prev_log_index", "leader_commit", "round", "lease_duration"])
def test_number_that_no_cluster_can_have_reached_is_malformed(field: str) -> None:
    """There would be no space to count further, or a promise that never ends."""
    request = wire.AppendEntriesRequest(term=1, leader_id=2, prev_log_term=1, prev_log_index=1)
    request_from_wire(request, 1, 1)
    setattr(request, field, 2**63)
    with pytest.raises(MalformedMessage):
        request_from_wire(request, 1, 1)


def test_reply_with_an_impossible_term_is_malformed() -> None:
    with pytest.raises(MalformedMessage):
        reply_from_wire(wire.RequestVoteReply(term=2**63), sender=2, me=1)


@pytest.mark.parametrize("remaining_ms", [MAX_REMAINING_LEASE_MS + 1, 2**64 - 1])
def test_vote_with_an_endless_lease_is_malformed(remaining_ms: int) -> None:
    reply = wire.RequestVoteReply(term=2, vote_granted=True, remaining_lease=remaining_ms)
    with pytest.raises(MalformedMessage, match=f"{remaining_ms} ms left"):
        reply_from_wire(reply, sender=2, me=1)


@given(st.floats(0, 1e9))
def test_longest_lease_of_the_settings_is_accepted(now: float) -> None:
    """The longest lease and the worst clock that config.ini allows."""
    highest = {
        name: NodeConfig.__dataclass_fields__[name].metadata["high"] for name in ("lease_duration", "clock_drift")
    }
    assert highest["lease_duration"] * 1000 == MAX_LEASE_MS
    promises = Promises(highest["clock_drift"])
    promises.promise(1, 1, MAX_LEASE_MS, now)
    assert MAX_REMAINING_LEASE_MS - 1 <= promises.remaining_ms(now) <= MAX_REMAINING_LEASE_MS
