"""Snapshot transfer between the two ends, without threads or a network."""

from collections import deque
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import google_crc32c
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.core.raft.configuration import encode_configuration
from raftkv.core.raft.messages import InstallSnapshot, InstallSnapshotReply
from raftkv.core.raft.types import Configuration, HardState, SnapshotMeta
from raftkv.core.storage.interface import SnapshotReader, SnapshotWriter, StorageError
from raftkv.core.storage.snapshot_file import checksum_of
from raftkv.server.peers.snapshot.protocol import (
    IncomingSnapshot,
    Offer,
    OutgoingSnapshot,
    TransferAborted,
    arrived_to_wire,
    install_reply_to_wire,
    offer_from_wire,
)
from raftkv.server.peers.transport.conversion import MalformedMessage
from raftkv.wire import raft_pb2 as wire
from tests.support.lone_member import at
from tests.support.long_tests import quick_test
from tests.support.memory_storage import MemoryStorage

pytestmark = quick_test

CHUNK = 10
MEMBERS = encode_configuration(Configuration(frozenset({1, 2, 3})))
MESSAGE = InstallSnapshot(1, 2, term=4, snapshot=SnapshotMeta(at(9, 3), 1_000, MEMBERS))


def file_of(data: bytes, storage: MemoryStorage | None = None) -> SnapshotWriter:
    writer = (storage or MemoryStorage()).begin_snapshot()
    writer.write(data)
    return writer


def reader_of(data: bytes) -> SnapshotReader:
    storage = MemoryStorage()
    writer = file_of(data, storage)
    writer.finish()
    storage.persist(HardState(term=4), [], 0)
    storage.install_snapshot(MESSAGE.snapshot, writer)
    return storage.open_snapshot()


def content(file: Any) -> bytes:
    return bytes(file.read(0, file.size))


class Ends:
    """The leader's end, the follower's end, and the chunks between them."""

    def __init__(self, data: bytes, storage: MemoryStorage | None = None, message: InstallSnapshot = MESSAGE) -> None:
        self.message = message
        self.storage = storage or MemoryStorage(2)
        self.files: list[SnapshotWriter] = []
        self.incoming = IncomingSnapshot(self.begin)
        self.under_way: deque[wire.InstallSnapshotRequest] = deque()
        self.load(data)

    def begin(self) -> SnapshotWriter:
        self.files.append(self.storage.begin_snapshot())
        return self.files[-1]

    def load(self, data: bytes) -> None:
        self.data, self.reader = data, reader_of(data)

    def connect(self) -> int:
        """Begin a new stream: the offset from which the snapshot is needed."""
        self.under_way.clear()
        self.outgoing = OutgoingSnapshot(
            self.message, self.reader, checksum_of(self.reader), wire.Identity(), chunk_bytes=CHUNK, window=3
        )
        self.stream, arrived = self.incoming.open(self.offer())
        self.respond(arrived)
        return arrived

    def offer(self) -> Offer:
        first = wire.InstallSnapshotRequest.FromString(self.outgoing.first().SerializeToString())
        return offer_from_wire(first, me=2, call=7)

    def respond(self, arrived: int) -> None:
        self.under_way.extend(self.outgoing.on_reply(arrived_to_wire(4, arrived)))

    def step(self) -> None:
        self.respond(self.incoming.take(self.stream, self.under_way.popleft()))

    def run(self) -> bytes:
        """Deliver every chunk: the bytes that the follower has then."""
        while not self.incoming.is_complete(self.stream):
            self.step()
        return content(self.incoming.finish(self.stream))


# ---- a complete transfer ---------------------------------------------------------------------------------------------


@given(st.binary(min_size=1, max_size=100))
def test_complete_snapshot_arrives(data: bytes) -> None:
    ends = Ends(data)
    assert ends.connect() == 0
    assert ends.run() == data


def test_first_request_describes_the_snapshot() -> None:
    ends = Ends(b"x" * 25)
    ends.connect()
    assert ends.offer() == Offer(replace(MESSAGE, call=7), 25, google_crc32c.value(b"x" * 25))


def test_pending_chunks_are_limited() -> None:
    ends = Ends(b"x" * 1000)
    ends.connect()
    assert [chunk.offset for chunk in ends.under_way] == [0, 10, 20]
    ends.step()
    assert [chunk.offset for chunk in ends.under_way] == [10, 20, 30]


def test_file_is_durable_before_it_is_handed_over() -> None:
    ends = Ends(b"x" * 25)
    ends.connect()
    while ends.under_way:
        ends.step()
    ends.storage.failure = "no space"
    with pytest.raises(StorageError, match="no space"):
        ends.incoming.finish(ends.stream)
    with pytest.raises(TransferAborted):
        ends.incoming.finish(ends.stream)


def test_last_response_is_the_reply_of_the_algorithm() -> None:
    ends = Ends(b"x")
    ends.connect()
    response = InstallSnapshotReply(2, 1, term=4, success=True, match_index=9)
    assert ends.outgoing.on_reply(install_reply_to_wire(response)) == []
    assert ends.outgoing.final_reply == response


def test_algorithm_may_reply_before_any_chunk() -> None:
    ends = Ends(b"x" * 100)
    ends.outgoing = OutgoingSnapshot(MESSAGE, ends.reader, 0, wire.Identity())
    refusal = InstallSnapshotReply(2, 1, term=5, success=False)
    assert ends.outgoing.on_reply(install_reply_to_wire(refusal)) == []
    assert ends.outgoing.final_reply == refusal


# ---- interrupted transfers -------------------------------------------------------------------------------------------


@given(st.binary(min_size=1, max_size=100), st.lists(st.integers(0, 12), max_size=5))
def test_next_stream_continues_where_the_last_one_ended(data: bytes, cuts: list[int]) -> None:
    ends = Ends(data)
    arrived = 0
    for chunks in cuts:
        assert ends.connect() == arrived
        assert not ends.under_way or ends.under_way[0].offset == arrived, "no byte is sent twice"
        for _ in range(min(chunks, len(ends.under_way))):
            ends.step()
        arrived = ends.outgoing.acknowledged
    ends.connect()
    assert ends.run() == data
    assert len(ends.files) == 1


def test_another_leader_continues_the_same_snapshot() -> None:
    ends = Ends(b"x" * 50)
    ends.connect()
    ends.step()
    ends.message = replace(MESSAGE, sender=3, term=5)
    assert ends.connect() == 10
    assert ends.offer().message.term == 5


@pytest.mark.parametrize("other", [b"x" * 51, b"x" * 49 + b"y"], ids=["another size", "other bytes"])
def test_another_snapshot_begins_a_new_file(other: bytes) -> None:
    ends = Ends(b"x" * 50)
    ends.connect()
    ends.step()
    ends.load(other)
    assert ends.connect() == 0
    assert ends.run() == other
    assert len(ends.files) == 2


def test_snapshot_of_another_entry_begins_a_new_file() -> None:
    ends = Ends(b"x" * 50)
    ends.connect()
    ends.step()
    ends.message = replace(MESSAGE, snapshot=SnapshotMeta(at(10, 3)))
    assert ends.connect() == 0


def test_chunks_of_an_older_stream_are_refused() -> None:
    ends = Ends(b"x" * 50)
    ends.connect()
    old_stream, [chunk, *_] = ends.stream, list(ends.under_way)
    ends.connect()
    with pytest.raises(TransferAborted, match="newer stream"):
        ends.incoming.take(old_stream, chunk)
    with pytest.raises(TransferAborted, match="newer stream"):
        ends.incoming.is_complete(old_stream)
    with pytest.raises(TransferAborted, match="newer stream"):
        ends.incoming.finish(old_stream)
    assert ends.run() == ends.data


def test_repeated_chunk_is_written_once() -> None:
    ends = Ends(b"abcdefghij" * 3)
    ends.connect()
    chunk = ends.under_way[0]
    ends.step()
    assert ends.incoming.take(ends.stream, chunk) == 10
    assert ends.run() == ends.data


def test_chunk_out_of_order_ends_the_stream() -> None:
    ends = Ends(b"x" * 50)
    ends.connect()
    with pytest.raises(TransferAborted, match="instead of"):
        ends.incoming.take(ends.stream, ends.under_way[1])
    assert ends.connect() == 0
    assert ends.run() == ends.data


def test_partial_file_is_discarded_when_the_node_stops() -> None:
    ends = Ends(b"x" * 50)
    ends.connect()
    ends.step()
    ends.incoming.close()
    assert content(ends.files[0]) == b""
    with pytest.raises(TransferAborted):
        ends.step()


@pytest.mark.parametrize(("committed", "is_kept"), [(8, True), (9, False), (12, False)])
def test_partial_snapshot_is_discarded_once_its_entries_are_committed_here(committed: int, is_kept: bool) -> None:
    ends = Ends(b"x" * 50)
    assert ends.incoming.last_index == 0
    ends.connect()
    ends.step()
    assert ends.incoming.last_index == 9

    ends.incoming.discard_up_to(committed)

    assert ends.incoming.last_index == (9 if is_kept else 0)
    assert content(ends.files[0]) == (b"x" * 10 if is_kept else b"")
    if not is_kept:
        with pytest.raises(TransferAborted):
            ends.step()


# ---- errors ----------------------------------------------------------------------------------------------------------


def damage_data(chunk: wire.InstallSnapshotRequest) -> None:
    chunk.data = b"?" + chunk.data[1:]


def damage_checksum(chunk: wire.InstallSnapshotRequest) -> None:
    chunk.data_checksum ^= 1


def go_beyond_the_end(chunk: wire.InstallSnapshotRequest) -> None:
    chunk.data = b"x" * 51
    chunk.data_checksum = google_crc32c.value(chunk.data)


@pytest.mark.parametrize("damage", [damage_data, damage_checksum, go_beyond_the_end])
def test_damaged_chunk_is_refused(damage: Callable[[wire.InstallSnapshotRequest], None]) -> None:
    ends = Ends(b"x" * 50)
    ends.connect()
    damage(ends.under_way[0])
    with pytest.raises(MalformedMessage, match="the chunk at 0 is damaged"):
        ends.step()
    ends.connect()
    assert ends.run() == ends.data


def test_wrong_checksum_of_the_whole_snapshot_is_refused() -> None:
    ends = Ends(b"x" * 20)
    ends.connect()
    ends.under_way[1].data = b"y" * 10
    ends.under_way[1].data_checksum = google_crc32c.value(b"y" * 10)
    with pytest.raises(MalformedMessage, match="not the snapshot that was offered"):
        ends.run()
    assert ends.connect() == 0, "the file was discarded"


def test_full_disk_discards_only_the_partial_file() -> None:
    ends = Ends(b"x" * 50)
    ends.connect()
    ends.step()
    ends.storage.failure = "no space"
    with pytest.raises(StorageError, match="no space"):
        ends.step()
    assert content(ends.files[0]) == b""
    ends.storage.failure = ""
    assert ends.connect() == 0
    assert ends.run() == ends.data


@pytest.mark.parametrize(
    "change",
    [
        {"term": 0},
        {"term": 2},
        {"last_index": 0},
        {"last_term": 0},
        {"size": 0},
        {"last_index": 1 << 63},
        {"size": 1 << 63},
        {"configuration": b"nobody"},
    ],
)
def test_impossible_first_request_is_malformed(change: dict[str, Any]) -> None:
    request = OutgoingSnapshot(MESSAGE, reader_of(b"x"), 1, wire.Identity()).first()
    for field, value in change.items():
        setattr(request, field, value)
    with pytest.raises(MalformedMessage):
        offer_from_wire(request, me=2, call=7)


@pytest.mark.parametrize(
    "replies",
    [
        [arrived_to_wire(4, 51)],
        [arrived_to_wire(4, 0), arrived_to_wire(4, 31)],
        [wire.InstallSnapshotReply(term=1 << 63, done=True)],
    ],
    ids=["more than there is", "more than was sent", "an impossible term"],
)
def test_impossible_response_is_malformed(replies: list[wire.InstallSnapshotReply]) -> None:
    outgoing = OutgoingSnapshot(MESSAGE, reader_of(b"x" * 50), 1, wire.Identity(), chunk_bytes=CHUNK, window=3)
    *possible, impossible = replies
    for reply in possible:
        outgoing.on_reply(reply)
    with pytest.raises(MalformedMessage):
        outgoing.on_reply(impossible)
