"""AppendEntries has the same bytes as from protobuf's library, and is decoded as it would, whether hand-written
code or the library does the work."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.compiling import IS_COMPILED
from raftkv.core.raft.messages import AppendEntries
from raftkv.core.raft.types import Entry, EntryKind, LogPosition
from raftkv.server.peers.transport import append_format
from raftkv.server.peers.transport.append_format import (
    KnownLeader,
    decode_request,
    encode_request,
)
from raftkv.wire import raft_pb2 as wire

IDENTITY = wire.Identity(cluster_id=b"c" * 16, sender=2, recipient=1, incarnation=b"d" * 16, protocol=2, joined=70)
FIELD = wire.AppendEntriesRequest(identity=IDENTITY).SerializeToString()

OPERATIONS = {EntryKind.BATCH: "", EntryKind.CHECKED: "CHECKED"}
LEADER = KnownLeader(2, FIELD, b"d" * 16, 70, membership=None)

a_count = st.one_of(st.integers(0, 300), st.integers(0, 2**62))
u64 = st.one_of(a_count, st.integers(0, 2**64 - 1))
batches = st.builds(Entry, st.just(0), a_count, st.sampled_from([*OPERATIONS]), st.binary(max_size=300), a_count)


@pytest.fixture(scope="module", autouse=True, params=["by hand"] if IS_COMPILED else ["by hand", "by the library"])
def codec(request):
    with pytest.MonkeyPatch.context() as patches:
        patches.setattr(append_format, "IS_COMPILED", request.param == "by hand")
        yield


def requests(entries: st.SearchStrategy[Entry] = batches) -> st.SearchStrategy[AppendEntries]:
    def number(request: AppendEntries) -> AppendEntries:
        first = request.prev.index + 1
        return replace(request, entries=tuple(replace(e, index=first + i) for i, e in enumerate(request.entries)))

    position = st.builds(LogPosition, a_count, a_count)
    several = st.lists(entries, max_size=3).map(tuple)
    return st.builds(
        AppendEntries, st.just(2), st.just(1), a_count, position, several, a_count, a_count, a_count, call=st.just(5)
    ).map(number)


def by_library(request: AppendEntries) -> bytes:
    return wire.AppendEntriesRequest(
        term=request.term,
        leader_id=request.sender,
        prev_log_index=request.prev.index,
        prev_log_term=request.prev.term,
        entries=[
            wire.LogEntry(term=e.term, operation=OPERATIONS[e.kind], payload=e.payload, time_ms=e.time_ms)
            for e in request.entries
        ],
        leader_commit=request.leader_commit,
        lease_duration=request.lease_duration_ms,
        round=request.round,
        identity=IDENTITY,
    ).SerializeToString()


@given(requests(), st.integers(1, 300))
def test_rank_is_encoded_before_the_identity(request: AppendEntries, rank: int) -> None:
    data = encode_request(replace(request, rank=rank), FIELD)
    assert wire.AppendEntriesRequest.FromString(data).rank == rank
    assert decode_request(data, 1, 5, LEADER) == replace(request, rank=rank, incarnation=b"d" * 16, joined=70)


@given(requests())
def test_request_has_the_bytes_of_the_library_and_is_decoded_to_itself(request: AppendEntries) -> None:
    data = encode_request(request, FIELD)
    assert data == by_library(request)
    assert decode_request(data, 1, 5, LEADER) == replace(request, incarnation=b"d" * 16, joined=70)


@given(requests(), st.data())
def test_request_that_is_cut_or_changed_is_never_misread(request: AppendEntries, data: st.DataObject) -> None:
    """Whatever `decode_request` does not leave to the library, the library decodes to the same."""
    encoded = bytearray(by_library(request))
    body = len(encoded) - len(FIELD)
    for _ in range(data.draw(st.integers(1, 3))):
        at = data.draw(st.integers(0, max(body - 1, 0)))
        encoded[at : at + data.draw(st.integers(0, 2))] = data.draw(st.binary(max_size=2))
    decoded = decode_request(bytes(encoded), 1, 5, LEADER)
    if decoded is not None:
        expected = wire.AppendEntriesRequest.FromString(bytes(encoded))
        assert expected.identity == IDENTITY
        assert decoded == append_format.append_request_from_wire(expected, 1, 5, b"d" * 16, 70)


def test_entry_of_another_kind_names_it() -> None:
    entry = Entry(1, 1, EntryKind.TEXT, "SET kä 1".encode(), 9)
    kinds = {EntryKind.TEXT: "SET kä 1", EntryKind.NO_OP: "NO-OP", EntryKind.SETTINGS: "SETTINGS"}
    for kind, operation in kinds.items():
        request = AppendEntries(2, 1, 1, LogPosition(0, 0), (replace(entry, kind=kind),), 0, 0, 0)
        data = encode_request(request, FIELD)
        (sent,) = wire.AppendEntriesRequest.FromString(data).entries
        payload = b"" if kind is EntryKind.TEXT else entry.payload
        assert (sent.term, sent.operation, sent.payload, sent.time_ms) == (1, operation, payload, 9)
        assert decode_request(data, 1, 5, LEADER) in (None, replace(request, call=5, incarnation=b"d" * 16, joined=70))


def test_requests_of_another_sender_are_not_taken_for_those_of_the_known_leader() -> None:
    request = AppendEntries(3, 1, 1, LogPosition(0, 0), (), 0, 0, 0)
    assert decode_request(encode_request(request, FIELD), 1, 5, LEADER) is None, "node 3 has node 2's identity"
    other = wire.AppendEntriesRequest(identity=wire.Identity(sender=3)).SerializeToString()
    assert decode_request(encode_request(request, other), 1, 5, LEADER) is None
    both = other + FIELD
    assert decode_request(encode_request(replace(request, sender=2), both), 1, 5, LEADER) is None
