"""Snapshot transfer over real gRPC: the sender of a leader, and the receiver of a follower."""

import errno
import os
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from queue import SimpleQueue
from types import SimpleNamespace
from typing import Any

import google_crc32c
import grpc
import pytest

from raftkv.common.rpc import frames, headers
from raftkv.common.rpc.stream import Stream
from raftkv.common.system.threads import failures_to
from raftkv.core.raft.messages import InstallSnapshot, InstallSnapshotReply
from raftkv.core.raft.types import HardState, LogPosition, SnapshotMeta
from raftkv.core.replica.inputs import SnapshotReceived
from raftkv.core.state.machine import StateMachine
from raftkv.core.storage.interface import SnapshotReader, StorageError
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.snapshot import sender as snapshot_sender
from raftkv.server.peers.snapshot.protocol import CHUNK_BYTES
from raftkv.server.peers.snapshot.sender import MAX_TRANSFERS, SnapshotSenders
from raftkv.wire import raft_pb2 as wire
from tests.support.bare_rpc import Bare, bare_server, ignore_all_packets, message
from tests.support.compiled import plain_only
from tests.support.fake_host import FakeNode, fake_node
from tests.support.long_tests import slow_test
from tests.support.machines import digest_of
from tests.support.memory_storage import MemoryStorage
from tests.support.processes import free_port, wait_until
from tests.support.snapshots import encoded, file_with, machine_after

STATE = machine_after([1] * 9, value_bytes=10 * CHUNK_BYTES // 9)
SNAPSHOT, DATA = encoded(STATE)
CHUNKS = -(-len(DATA) // CHUNK_BYTES)
"""Some ten of them."""


class Leader:
    """Node 2, the leader, with a snapshot for node 1."""

    def __init__(self, address: str, data: bytes = DATA) -> None:
        self.membership = Membership(2, {1: address, 2: "two:2", 3: "three:3"}, b"c" * 16)
        self.submitted: list[InstallSnapshotReply] = []
        self.lost: list[int] = []
        self.notes: list[str] = []
        self.bugs: list[BaseException] = []
        self.gates: list[Gate] = []
        self.term = 1
        self.time = 0.0
        self.storage = MemoryStorage()
        self.storage.persist(HardState(1), [], 0)
        self.storage.install_snapshot(SNAPSHOT, file_with(self.storage, data))
        self.senders = SnapshotSenders(self, 5.0, self.notes.append)

    def open_snapshot(self, meta: SnapshotMeta) -> SnapshotReader | None:
        return self.storage.open_snapshot() if meta == self.storage.snapshot else None

    def leads(self, term: int) -> bool:
        return term == self.term

    def submit(self, item: InstallSnapshotReply) -> None:
        self.submitted.append(item)

    def unreachable(self, peer: int) -> None:
        self.lost.append(peer)

    def now(self) -> float:
        return self.time

    def send_part(self, node: FakeNode, chunks: int) -> Gate:
        """Begin a transfer, and stop it at a gate before the follower's disk, which opens at the end of the test."""
        self.gates.append(gate := Gate(node.storage))
        self.send()
        gate.open(chunks)
        wait_until(lambda: gate.written == chunks, "a part of the snapshot is written")
        return gate

    def send(self, peer: int = 1) -> None:
        with failures_to(self.bugs.append):
            self.senders.send(InstallSnapshot(2, peer, self.term, SNAPSHOT), self.membership.addresses[peer])

    def wait(self) -> None:
        """Until a transfer has ended."""
        wait_until(lambda: self.submitted or self.lost, f"the transfer has ended: {self.notes}")

    def send_and_wait(self) -> None:
        self.submitted.clear()
        self.lost.clear()
        self.send()
        self.wait()


@contextmanager
def two_nodes(data: bytes = DATA) -> Iterator[tuple[Leader, FakeNode]]:
    with fake_node() as node:
        leader = Leader(node.address, data)
        yield leader, node
        for gate in leader.gates:
            gate.open(CHUNKS)  # or a thread that waits there would never end
        leader.senders.close()
        wait_until(lambda: not leader.senders._in_progress, "all transfers have ended")
        assert leader.bugs == node.bugs == []


class Gate:
    """Lets the disk write only as many chunks as the test has allowed."""

    def __init__(self, storage: MemoryStorage) -> None:
        self.let_through = threading.Semaphore(0)
        self.written = 0
        begin = storage.begin_snapshot

        def begin_behind_gate(at_disks_pace: bool = False) -> Any:
            writer = begin(at_disks_pace)
            write = writer.write

            def gated(data: bytes) -> None:
                assert self.let_through.acquire(timeout=20)
                write(data)
                self.written += 1

            writer.write = gated  # type: ignore[method-assign]
            return writer

        storage.begin_snapshot = begin_behind_gate  # type: ignore[method-assign]

    def open(self, chunks: int) -> None:
        for _ in range(chunks):
            self.let_through.release()


def received(node: FakeNode) -> list[SnapshotReceived]:
    return [item for item in node.host.submitted if isinstance(item, SnapshotReceived)]


# ---- a complete transfer ---------------------------------------------------------------------------------------------


def test_follower_gets_the_message_the_file_and_the_state() -> None:
    with two_nodes() as (leader, node):
        leader.send_and_wait()

        [item] = received(node)
        assert replace(item.message, call=0) == InstallSnapshot(2, 1, 1, SNAPSHOT)
        machine = StateMachine()
        machine.restore(item.state)
        assert digest_of(machine) == digest_of(STATE)
        assert bytes(item.writer.read(0, len(DATA) + 1)) == DATA
        assert leader.submitted == [InstallSnapshotReply(1, 2, 1, True, 9)]


@plain_only
def test_long_installation_does_not_lengthen_the_next_transfers_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Else a follower that falls silent would hold its next transfer for minutes."""
    clock = SimpleNamespace(now=0.0)

    class Events(SimpleQueue):
        def get(self, timeout):
            event = super().get(timeout=timeout)
            clock.now += 100.0 * wire.InstallSnapshotReply.FromString(event).done
            return event

    monkeypatch.setattr(snapshot_sender, "time", SimpleNamespace(monotonic=lambda: clock.now))
    monkeypatch.setattr(snapshot_sender, "SimpleQueue", Events)
    with two_nodes() as (leader, _):
        leader.send_and_wait()
        assert (len(leader.submitted), leader.senders._timeouts[1].seconds) == (1, 10.0)


def test_thread_of_a_transfer_ends_with_it() -> None:
    with two_nodes() as (leader, _):
        leader.send_and_wait()
        wait_until(
            lambda: not [thread for thread in threading.enumerate() if thread.name.startswith("transfer")],
            "the thread has ended",
        )


@pytest.mark.parametrize("why", ["it has it already", "it knows a later term"])
def test_follower_refuses_a_snapshot_that_it_does_not_need(why: str) -> None:
    with two_nodes() as (leader, node):
        if why == "it has it already":
            status = replace(node.host.status(), commit_index=9)
            node.host.status = lambda: status  # type: ignore[method-assign]
        else:
            node.host.term = 2
        leader.send_and_wait()

        assert received(node) == []
        assert [item for item in node.host.submitted if isinstance(item, InstallSnapshot)] != []
        assert [reply.success for reply in leader.submitted] == [why == "it has it already"]
        text = "has the log up to entry 9" if why == "it has it already" else "refused the snapshot: term 2 has begun"
        assert text in leader.notes[-1]


def test_follower_gets_one_transfer_at_a_time() -> None:
    with two_nodes() as (leader, node):
        gate = leader.send_part(node, chunks=1)
        leader.send()
        gate.open(20)
        leader.wait()

        assert len(received(node)) == 1
        assert (len(leader.submitted), leader.lost) == (1, [])


def test_transfer_requested_in_a_later_term_fails_with_the_current_one() -> None:
    """The response names the earlier term, so the leader of the later one would wait for ever."""
    with two_nodes() as (leader, node):
        gate = leader.send_part(node, chunks=1)
        leader.term += 1
        leader.send()
        gate.open(20)
        leader.wait()

        wait_until(lambda: leader.lost == [1], "the second request has failed")


def test_transfer_to_a_replaced_member_is_cancelled_when_its_successor_needs_one() -> None:
    with two_nodes() as (leader, node), socket.create_server(("127.0.0.1", 0)) as silent:
        leader.membership = replace(leader.membership, addresses={1: f"127.0.0.1:{silent.getsockname()[1]}"})
        leader.send()
        leader.membership = replace(leader.membership, addresses={1: node.address})
        leader.send()
        wait_until(lambda: leader.lost == [1], "the first transfer has ended")
        assert f"now reached at {node.address}" in leader.notes[-1]

        leader.send_and_wait()

        assert len(received(node)) == 1


def test_number_of_transfers_is_limited() -> None:
    with two_nodes() as (leader, _), socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"  # accepts connections and never responds
        leader.membership = Membership(2, {**dict.fromkeys((1, 3, 4, 5), address), 2: "two:2"}, b"c" * 16)
        for peer in [1, 3, 4][:MAX_TRANSFERS]:
            leader.send(peer)
        assert leader.lost == []

        leader.send(5)

        assert leader.lost == [5]


# ---- failures --------------------------------------------------------------------------------------------------------


def test_next_transfer_continues_an_interrupted_one() -> None:
    with two_nodes() as (leader, node):
        gate = leader.send_part(node, chunks=6)
        leader.term = 2  # the node leads no more, and cancels the transfer at the next response
        gate.open(1)
        leader.wait()
        assert received(node) == []
        assert (leader.submitted, leader.lost) == ([], [1])
        assert "term 1 is over" in leader.notes[-1]

        wait_until(lambda: not node.count_calls(), "the follower knows, and won't write the remaining chunks")
        gate.open(20)
        node.host.term = 2
        leader.send_and_wait()

        assert len(received(node)) == 1
        assert gate.written == CHUNKS, "no chunk was written twice"


def test_partial_snapshot_is_discarded_once_its_entries_are_committed_here() -> None:
    with fake_node() as node:
        requests = SimpleQueue()
        call = install(node, iter(requests.get, None))
        requests.put(first())
        requests.put(wire.InstallSnapshotRequest(data=b"abc", data_checksum=google_crc32c.value(b"abc")))
        assert [next(call).next_offset for _ in range(2)] == [0, 3]
        jobs: list[Callable[[], None]] = []

        node.receiver.committed(8, jobs.append)
        assert jobs == []
        node.receiver.committed(9, jobs.append)
        [discard] = jobs
        discard()
        requests.put(wire.InstallSnapshotRequest(offset=3, data=b"de", data_checksum=google_crc32c.value(b"de")))
        requests.put(None)

        assert call.code() is grpc.StatusCode.ABORTED
        assert received(node) == []
        jobs.clear()
        node.receiver.committed(10, jobs.append)
        assert jobs == []


def test_unreachable_follower_is_reported() -> None:
    leader = Leader(f"127.0.0.1:{free_port()}")
    leader.send_and_wait()
    assert leader.lost == [1]
    assert leader.bugs == []


def test_transfer_without_a_thread_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    with two_nodes() as (leader, _):
        reader = leader.storage.open_snapshot()
        leader.open_snapshot = lambda meta: reader  # type: ignore[method-assign]
        is_closed = threading.Event()
        monkeypatch.setattr(reader, "close", is_closed.set)

        def start(thread: threading.Thread) -> None:
            raise RuntimeError("can't start new thread")

        with monkeypatch.context() as patches:
            patches.setattr(threading.Thread, "start", start)
            leader.send()

        assert leader.lost == [1]
        assert "can't start new thread" in leader.notes[-1]
        assert is_closed.is_set()
        leader.send_and_wait()
        assert len(leader.submitted) == 1


def test_follower_that_stops_during_a_transfer_is_reported() -> None:
    with two_nodes() as (leader, node):
        gate = leader.send_part(node, chunks=2)
        node.server.drain(0)
        gate.open(1)
        node.server.stop()
        leader.wait()
        assert leader.lost == [1]


@pytest.mark.skipif(sys.platform != "linux", reason="needs a filter for a socket's packets")
@slow_test
def test_follower_whose_machine_dies_while_it_installs_the_snapshot_is_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Stream, "_listen_s", 0.05)
    monkeypatch.setattr("raftkv.common.rpc.stream._CUT_S", 0.5)
    is_over = threading.Event()

    def talk(follower: Bare) -> None:
        follower.hear_until(frames.DATA, 1)
        begin = frames.frame(frames.HEADERS, frames.END_HEADERS, 1, headers.BEGIN_RESPONSE)
        has_all = wire.InstallSnapshotReply(term=1, next_offset=len(DATA))
        ping = frames.frame(frames.PING, 0, 0, b"got it ?")
        follower.say(frames.settings(), begin, message(1, has_all.SerializeToString()), ping)
        follower.hear_until(frames.PING)  # or TCP would repeat what the leader has not confirmed
        ignore_all_packets(follower.socket)
        is_over.wait(20)

    with bare_server(talk) as address:
        leader = Leader(address)
        try:
            leader.send_and_wait()
        finally:
            is_over.set()
    assert leader.lost == [1]
    assert os.strerror(errno.ETIMEDOUT) in leader.notes[-1]


def test_stopping_leader_cancels_its_transfers() -> None:
    with two_nodes() as (leader, node):
        gate = leader.send_part(node, chunks=1)

        leader.senders.close()
        leader.wait()
        wait_until(lambda: not node.count_calls(), "the follower knows, and won't write the remaining chunks")
        gate.open(20)
        leader.lost.clear()
        leader.send()

        assert leader.lost == [1], "no transfer begins any more"
        assert received(node) == []


def test_no_transfer_begins_for_a_while_after_a_refusal() -> None:
    with two_nodes() as (leader, node):
        node.storage.failure = "no space left"
        leader.send_and_wait()
        assert leader.lost == [1]
        assert "no space left" in leader.notes[-1]
        assert "no space left" in node.notes[-1]

        node.storage.failure = ""
        leader.send_and_wait()
        assert leader.lost == [1]
        leader.time = 60.0
        leader.send_and_wait()

        assert len(leader.submitted) == 1


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (DATA[:-1], "can't be read"),
        (b"newer format", "this is not a snapshot"),
        (encoded(machine_after([1] * 10))[1], "holds the state after LogPosition(term=1, index=10)"),
    ],
)
def test_unreadable_snapshot_is_refused(data: bytes, why: str) -> None:
    with two_nodes(data) as (leader, node):
        leader.send_and_wait()
        assert leader.lost == [1]
        assert why in leader.notes[-1]
        assert received(node) == []


def test_read_error_of_the_leader_fails_only_the_transfer() -> None:
    with two_nodes() as (leader, _):
        reader = leader.storage.open_snapshot()
        leader.open_snapshot = lambda meta: reader  # type: ignore[method-assign]

        def fail(offset: int, length: int) -> bytes:
            raise StorageError("I/O error")

        reader.read = fail  # type: ignore[method-assign]
        leader.send_and_wait()
        assert leader.lost == [1]
        assert "I/O error" in leader.notes[-1]


def test_transfer_fails_if_the_snapshot_was_just_replaced() -> None:
    with two_nodes() as (leader, _):
        leader.senders.send(InstallSnapshot(2, 1, 1, SnapshotMeta(LogPosition(1, 2))), leader.membership.addresses[1])
        assert leader.lost == [1]
        assert leader.notes == []


def test_unexpected_exception_in_a_transfer_stops_the_node() -> None:
    with fake_node() as node:
        leader = Leader(node.address)

        def submit(item: InstallSnapshotReply) -> None:
            raise RuntimeError("bug")

        leader.submit = submit  # type: ignore[method-assign]
        leader.send()
        [bug] = wait_until(lambda: leader.bugs, "the exception is reported")
        assert str(bug) == "bug"


# ---- invalid requests ------------------------------------------------------------------------------------------------


def install(node: FakeNode, requests: Iterator[wire.InstallSnapshotRequest]) -> Any:
    codecs = wire.InstallSnapshotRequest.SerializeToString, wire.InstallSnapshotReply.FromString
    return node.channel.stream_stream("/RaftNode/InstallSnapshot", *codecs)(requests, timeout=60)


def status_of(node: FakeNode, requests: list[wire.InstallSnapshotRequest]) -> grpc.StatusCode:
    """The status with which a stream of these requests ends."""
    call = install(node, iter(requests))
    with suppress(grpc.RpcError):
        for _ in call:
            pass
    code: grpc.StatusCode = call.code()
    return code


def first(**changes: Any) -> wire.InstallSnapshotRequest:
    fields = {"term": 1, "leader_id": 2, "last_index": 9, "last_term": 1, "size": 5}
    return wire.InstallSnapshotRequest(**{**fields, **changes})


@pytest.mark.parametrize(
    ("request_", "code"),
    [
        (first(leader_id=7), grpc.StatusCode.FAILED_PRECONDITION),
        (first(identity=wire.Identity(cluster_id=b"x" * 16)), grpc.StatusCode.FAILED_PRECONDITION),
        (first(identity=wire.Identity(sender=3)), grpc.StatusCode.INVALID_ARGUMENT),
        (first(last_term=2), grpc.StatusCode.INVALID_ARGUMENT),
        (first(size=0), grpc.StatusCode.INVALID_ARGUMENT),
    ],
)
def test_invalid_first_request_is_refused(request_: wire.InstallSnapshotRequest, code: grpc.StatusCode) -> None:
    with fake_node() as node:
        assert status_of(node, [request_]) is code
        assert node.bugs == []


@pytest.mark.parametrize(
    ("requests", "code"),
    [
        ([], grpc.StatusCode.FAILED_PRECONDITION),
        ([first()], grpc.StatusCode.CANCELLED),
        ([first(), wire.InstallSnapshotRequest(offset=3, data=b"x")], grpc.StatusCode.ABORTED),
        ([first(), wire.InstallSnapshotRequest(data=b"xy", data_checksum=1)], grpc.StatusCode.DATA_LOSS),
    ],
    ids=["nothing", "no chunks", "a gap", "damage"],
)
def test_invalid_stream_ends_with_a_status(requests: list[wire.InstallSnapshotRequest], code: grpc.StatusCode) -> None:
    with fake_node() as node:
        assert status_of(node, requests) is code
        assert node.bugs == []


def test_newer_stream_of_a_leader_ends_the_older_one() -> None:
    with fake_node() as node:
        waiting = threading.Event()

        def requests() -> Iterator[wire.InstallSnapshotRequest]:
            yield first()
            waiting.wait(20)

        older = install(node, requests())
        assert next(older).next_offset == 0
        newer = install(node, requests())
        assert next(newer).next_offset == 0
        assert older.code() is grpc.StatusCode.CANCELLED
        waiting.set()
        newer.cancel()
