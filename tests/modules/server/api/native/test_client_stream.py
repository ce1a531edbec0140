"""The RPC ServeClientStream, with a fake replica."""

import threading
from collections.abc import Iterator
from dataclasses import replace
from queue import Empty, SimpleQueue
from typing import Any
from unittest.mock import Mock

import grpc
import pytest

from raftkv.common.protocol.operations import (
    ASK_AGAIN,
    FOUND,
    MISSING,
    REFUSED,
    Batch,
    Code,
    Operation,
    Status,
    decode_batch,
    encode_batch,
)
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.replica.inputs import Applied, Input, NotLeader, Query, Served, Unknown, Write
from raftkv.core.state import store
from raftkv.core.state.auth.auth import Auth
from raftkv.core.state.term_settings import encode_settings
from raftkv.server.api.native.client_stream import MAX_PENDING_REQUESTS
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.fake_host import LIMITS, FakeNode, fake_node
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until
from tests.support.request_machine import SETTINGS

INVALID, EXHAUSTED, NOT_LEADER, UNAVAILABLE = 3, 8, 9, 14
"""gRPC's codes, as `ClientReply.code` has them."""
LARGE_BUDGET = replace(LIMITS, max_waiting_bytes=1 << 20)


class Client:
    """The client of a stream."""

    def __init__(self, node: FakeNode, reads: bool = True) -> None:
        """Without `reads` the client does not read its responses."""
        self.responses: SimpleQueue[wire.ClientReply] = SimpleQueue()
        self.error: grpc.RpcError | None = None
        self._requests: SimpleQueue[bytes | None] = SimpleQueue()
        begin: Any = node.channel.stream_stream("/RaftNode/ServeClientStream")
        self.call = begin(iter(self._requests.get, None))
        self._thread = threading.Thread(target=self._read, daemon=True)
        if reads:
            self.read()

    def read(self) -> None:
        self._thread.start()

    def _read(self) -> None:
        try:
            for data in self.call:
                self.responses.put(wire.ClientReply.FromString(data))
        except grpc.RpcError as error:
            self.error = error

    def send(self, id: int, **fields: Any) -> None:
        self.send_bytes(wire.ClientRequest(id=id, **fields).SerializeToString())

    def send_bytes(self, data: bytes | None) -> None:
        """None: the client sends no more requests."""
        self._requests.put(data)

    def set(self, id: int, key: bytes = b"k", value: bytes = b"v") -> None:
        self.send(id, batch=batch(Operation(Code.SET, key, value)))

    def next(self) -> wire.ClientReply:
        try:
            return self.responses.get(timeout=10)
        except Empty:
            raise AssertionError(f"no response came; the call: {self.error}") from None

    def ask(self, id: int, **fields: Any) -> wire.ClientReply:
        self.send(id, **fields)
        reply = self.next()
        assert reply.id == id
        return reply

    def end(self) -> None:
        """Send no more requests, and wait for the end of the stream."""
        self.send_bytes(None)
        self.await_end()

    def await_end(self) -> None:
        self._thread.join(10)
        assert not self._thread.is_alive()


class Held:
    """Keeps the inputs of the replica until the test carries them out."""

    def __init__(self, node: FakeNode) -> None:
        self.items: list[Write | Query] = []
        self._node = node
        node.host.submit_instead = self._keep

    def _keep(self, item: Input) -> None:
        assert isinstance(item, Write | Query)
        self.items.append(item)

    def wait_for(self, count: int) -> None:
        wait_until(lambda: len(self.items) == count, f"{count} items", seconds=10)

    def carry_out(self, position: int) -> None:
        item = self.items[position]
        if isinstance(item, Query):
            item.caller.respond(Served(item.read(self._node.host.machine)))
        elif item.caller.is_waiting():
            item.caller.respond(Applied(self._node.host.apply(item)))
        else:
            item.caller.respond(NotLeader(1))


def batch(*operations: Operation, session: int = 0) -> bytes:
    return encode_batch(Batch(operations, session))


@pytest.fixture
def node() -> Iterator[FakeNode]:
    with fake_node(LARGE_BUDGET) as node:
        yield node
        assert not node.bugs
        assert node.clients.server.leader_only.budget.used == 0


@pytest.fixture
def client(node: FakeNode) -> Iterator[Client]:
    client = Client(node)
    yield client
    client.call.cancel()


# ---- responses -------------------------------------------------------------------------------------------------------


def test_response_to_a_batch_has_a_status_for_each_operation(node: FakeNode, client: Client) -> None:
    data = batch(
        Operation(Code.SET, b"a", b"1"), Operation(Code.DELETE, b"x"), Operation(Code.COMPARE_AND_SET, b"a", b"2", b"1")
    )
    reply = client.ask(7, batch=data)
    assert (reply.code, reply.statuses) == (0, bytes([Status.DONE, Status.NOT_DONE, Status.DONE]))
    (write,) = node.host.writes
    assert write.proposal.payload == data, "the bytes are proposed unchanged"


def test_opening_a_session_returns_its_id(client: Client) -> None:
    assert client.ask(1, batch=batch(Operation(Code.OPEN_SESSION))).session > 0


def test_write_that_came_before_authentication_was_enabled_is_sent_again(node: FakeNode, client: Client) -> None:
    """Clients of earlier versions take FAILED for the success of a plain write."""
    node.host.machine.apply(Entry(1, 1, EntryKind.SETTINGS, encode_settings(SETTINGS)))
    session = client.ask(1, batch=batch(Operation(Code.OPEN_SESSION))).session
    before, after = Operation(Code.SET, b"a", sequence=1), Operation(Code.SET, b"b", sequence=2)
    client.ask(2, batch=batch(before, session=session))
    node.host.machine.auth = Auth(enabled=True)
    reply = client.ask(3, batch=batch(before, after, session=session))
    assert reply.statuses == bytes([Status.DONE, Status.SESSION_UNKNOWN])
    node.host.machine.auth = Auth()
    later = Operation(Code.SET, b"b", sequence=3)
    assert client.ask(4, batch=batch(later, session=session)).code == NOT_LEADER, "no write overtakes it"
    assert node.host.machine.find(b"b") is None


@pytest.mark.parametrize("has_lease", [True, False])
def test_get_returns_a_result_for_each_key(node: FakeNode, client: Client, has_lease: bool) -> None:
    client.ask(1, batch=batch(Operation(Code.SET, b"a", b"1"), Operation(Code.SET, b"b")))
    node.host.has_lease = has_lease
    submitted = len(node.host.submitted)
    reply = client.ask(2, get=[b"b", b"x", b"a", b"a"])
    assert (reply.code, reply.found) == (0, bytes([FOUND, MISSING, FOUND, FOUND]))
    assert reply.values == [b"", b"1", b"1"]
    assert (len(node.host.submitted) == submitted) == has_lease, "reads under the lease need no replica"


def test_keys_are_listed_in_order(client: Client) -> None:
    client.ask(1, batch=batch(*(Operation(Code.SET, key) for key in (b"kb", b"ka", b"x"))))
    assert client.ask(2, keys=b"k").values == [b"ka", b"kb"]
    assert client.ask(3, keys=b"").values == [b"ka", b"kb", b"x"]


def test_requests_get_their_responses_in_any_order(node: FakeNode, client: Client) -> None:
    held = Held(node)
    client.set(1)
    client.send(2, get=[b"k"])
    client.set(3)
    held.wait_for(3)
    for position in (2, 0, 1):
        held.carry_out(position)
    assert [client.next().id for _ in range(3)] == [3, 1, 2]


# ---- refusals --------------------------------------------------------------------------------------------------------


def test_client_is_told_about_new_members(node: FakeNode, client: Client) -> None:
    client.ask(1, get=[b"k"])
    node.native.announce([wire.Member(id=4, address="10.0.0.4:50051")])

    told = client.next()

    assert (told.id, [(m.id, m.address) for m in told.members]) == (0, [(4, "10.0.0.4:50051")])
    client.ask(2, get=[b"k"])
    client.end()
    node.native.announce([])  # without a client


def test_operation_beyond_a_limit_is_refused_alone(node: FakeNode, client: Client) -> None:
    reply = client.ask(
        1,
        batch=batch(
            Operation(Code.SET, b"k" * 11),
            Operation(Code.SET, b"a", b"1"),
            Operation(Code.SET, b"b", b"v" * 21),
            Operation(Code.SET, b""),
            Operation(Code.DELETE, b"x"),
        ),
    )
    assert reply.code == 0
    assert reply.statuses == bytes([REFUSED, Status.DONE, REFUSED, REFUSED, Status.NOT_DONE])
    assert ["11 bytes" in reply.refused[0], "21 bytes" in reply.refused[1], "empty" in reply.refused[2]] == [True] * 3
    (write,) = node.host.writes
    assert [operation.key for operation in decode_batch(write.proposal.payload).operations] == [b"a", b"x"]
    assert client.ask(2, batch=batch(Operation(Code.DELETE, b"a"))).code == 0, "the stream continues"


def test_transaction_that_would_fail_half_way_is_refused(node: FakeNode, client: Client) -> None:
    node.host.machine.apply(Entry(1, 1, EntryKind.SETTINGS, encode_settings(SETTINGS)))
    put = rpc.RequestOp(request_put=rpc.PutRequest(key=b"k"))
    invalid = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"k", sort_target=99))  # type: ignore[arg-type]
    good, bad = (
        request_operation(RequestKind.TXN, rpc.TxnRequest(success=operations)) for operations in ([put], [put, invalid])
    )
    unknown = Operation(Code.REQUEST, b"\xff")
    assert client.ask(1, batch=batch(bad)).statuses == bytes([REFUSED])
    assert node.host.machine.find(b"k") is None
    reply = client.ask(2, batch=batch(Operation(Code.SET, b""), bad, good, unknown, Operation(Code.SET, b"")))
    assert reply.statuses == bytes([REFUSED, REFUSED, Status.DONE, Status.FAILED, REFUSED])
    assert [*reply.refused] == ["a key must not be empty", "invalid sort option", "a key must not be empty"]
    assert reply.refusal_codes == [3] * 3  # INVALID_ARGUMENT


def test_batch_without_a_valid_operation_is_not_proposed(node: FakeNode, client: Client) -> None:
    reply = client.ask(1, batch=batch(Operation(Code.SET, b""), Operation(Code.DELETE, b"")))
    assert (reply.code, reply.statuses, len(reply.refused)) == (0, bytes([REFUSED] * 2), 2)
    assert not node.host.submitted


@pytest.mark.parametrize("has_lease", [True, False])
def test_invalid_key_is_refused_alone(node: FakeNode, client: Client, has_lease: bool) -> None:
    client.ask(1, batch=batch(Operation(Code.SET, b"a", b"1")))
    node.host.has_lease = has_lease
    reply = client.ask(2, get=[b"k" * 201, b"a", b"", b"x"])
    assert (reply.code, reply.found) == (0, bytes([REFUSED, FOUND, REFUSED, MISSING]))
    assert reply.values == [b"1"]
    assert len(reply.refused) == 2


def test_number_of_keys_is_limited(node: FakeNode, client: Client) -> None:
    """They would hold the replica's lock for too long."""
    reply = client.ask(1, get=[b"k"] * 7)
    assert (reply.code, reply.number) == (INVALID, 6)
    assert "7 keys; at most 6" in reply.details
    assert client.ask(2, get=[b"k"] * 6).code == 0


@pytest.mark.parametrize(
    "fields",
    [
        {"batch": b"garbage"},
        {"batch": batch()},
        {"batch": batch(Operation(Code.DELETE, b"k")) + b"x"},
        {"batch": batch(Operation(Code.DELETE, b"k")), "get": [b"k"], "read_index": True},
        {},
    ],
)
def test_malformed_request_is_refused(node: FakeNode, client: Client, fields: dict[str, Any]) -> None:
    assert client.ask(1, **fields).code == INVALID
    after = client.ask(2, batch=batch(Operation(Code.DELETE, b"k")))
    assert after.code == (NOT_LEADER if "batch" in fields else 0), "no write follows one that was refused"
    assert len(node.host.writes) == (0 if "batch" in fields else 1)
    assert client.ask(3, get=[b"k"]).code == 0, "reads get a response"


def test_no_write_is_accepted_after_an_undecodable_request(node: FakeNode, client: Client) -> None:
    client.send_bytes(b"\xff\xff")
    reply = client.next()
    assert (reply.id, reply.code) == (0, INVALID)
    assert client.ask(1, batch=batch(Operation(Code.DELETE, b"k"))).code == NOT_LEADER
    assert not node.host.submitted


@pytest.mark.parametrize(
    ("outcome", "code"), [(NotLeader(2), NOT_LEADER), (NotLeader(0), NOT_LEADER), (Unknown("lost"), UNAVAILABLE)]
)
def test_no_write_is_accepted_after_one_that_failed(
    node: FakeNode, client: Client, outcome: NotLeader | Unknown, code: int
) -> None:
    """Not even one that the replica already has: it asks `is_waiting` just before it proposes the write."""
    held = Held(node)
    client.set(1)
    client.set(2)
    held.wait_for(2)
    held.items[0].caller.respond(outcome)
    held.carry_out(1)
    node.host.submit_instead = None
    client.set(3)
    assert [(reply.id, reply.code) for reply in (client.next() for _ in range(3))] == [
        (1, code),
        (2, NOT_LEADER),
        (3, NOT_LEADER),
    ]
    assert node.host.machine.revision == 0
    assert client.ask(4, get=[b"k"]).found == bytes([MISSING]), "reads get a response"
    other = Client(node)
    assert other.ask(1, batch=batch(Operation(Code.SET, b"k"))).code == 0, "writes on another stream get a response"
    other.end()


def test_writes_are_accepted_after_a_read_that_failed(node: FakeNode, client: Client) -> None:
    held = Held(node)
    client.send(1, get=[b"k"])
    held.wait_for(1)
    held.items[0].caller.respond(NotLeader(2))
    assert client.next().code == NOT_LEADER
    node.host.submit_instead = None
    assert client.ask(2, batch=batch(Operation(Code.SET, b"k"))).code == 0


def test_waiting_bytes_are_limited_and_no_write_follows_a_refused_one() -> None:
    with fake_node(LIMITS) as node:
        held, client = Held(node), Client(node)
        for id in (1, 2, 3):
            client.set(id)
        reply = client.next()
        assert (reply.id, reply.code) == (3, EXHAUSTED)
        assert "MAX_WAITING_BYTES" in reply.details
        assert client.ask(4, get=[b"k"]).code == EXHAUSTED
        for position in (0, 1):
            held.carry_out(position)
        assert [client.next().code for _ in range(2)] == [NOT_LEADER] * 2, "the first writes were not proposed yet"
        assert node.clients.server.leader_only.budget.used == 0
        node.host.submit_instead = None
        assert client.ask(5, batch=batch(Operation(Code.SET, b"k"))).code == NOT_LEADER
        assert client.ask(6, get=[b"k"]).code == 0
        client.end()


# ---- limits ----------------------------------------------------------------------------------------------------------

LARGE = replace(
    LIMITS,
    max_value_bytes=5 << 20,
    max_batch_bytes=16 << 20,
    max_batch_operations=100,
    max_waiting_bytes=64 << 20,
    max_unsent_bytes=256 << 20,
)


@pytest.mark.parametrize("has_lease", [True, False])
def test_client_has_to_ask_again_for_values_beyond_the_size_of_a_response(has_lease: bool) -> None:
    with fake_node(LARGE, max_message_bytes=32 << 20) as node:
        for key in (b"a", b"b", b"c"):
            node.serve(batch=batch(Operation(Code.SET, key, key * (3 << 20))))
        node.serve(batch=batch(Operation(Code.SET, b"d")))
        node.host.has_lease = has_lease
        options = [("grpc.max_receive_message_length", -1)]
        node.channel.close()
        node.channel = grpc.insecure_channel(node.address, options=options)
        client = Client(node)
        reply = client.ask(1, get=[b"a", b"x", b"b", b"c", b"d", b""])
        assert reply.found == bytes([FOUND, MISSING, FOUND, ASK_AGAIN, ASK_AGAIN, REFUSED])
        assert [len(value) for value in reply.values] == [3 << 20] * 2
        again = client.ask(2, get=[b"c", b"d"])
        assert again.found == bytes([FOUND, FOUND])
        client.end()


def test_first_value_may_exceed_the_size_of_a_response(monkeypatch: pytest.MonkeyPatch) -> None:
    """Or a large value could never be read."""
    monkeypatch.setattr(store, "MAX_READ_BYTES", 4)
    with fake_node(LARGE_BUDGET) as node:
        client = Client(node)
        client.set(1, b"a", b"v" * 10)
        assert client.next().code == 0
        assert client.ask(2, get=[b"a", b"a"]).found == bytes([FOUND, ASK_AGAIN])
        client.end()


def test_small_machine_with_free_memory_returns_all_values_in_one_response() -> None:
    with fake_node(replace(LARGE_BUDGET, max_read_bytes=4)) as node:
        client = Client(node)
        client.set(1, b"a", b"v" * 10)
        assert client.next().code == 0
        assert client.ask(2, get=[b"a", b"a"]).found == bytes([FOUND, FOUND])
        client.end()


def test_client_that_does_not_read_delays_only_its_own_stream() -> None:
    with fake_node(LARGE, max_message_bytes=32 << 20) as node:
        node.serve(batch=batch(Operation(Code.SET, b"k", bytes(100_000))))
        node.host.has_lease = True
        client = Client(node, reads=False)
        for id in range(200):
            client.send(id, get=[b"k"])
        (stream,) = wait_until(lambda: list(node.native.streams), "the stream")
        wait_until(lambda: stream._unsent >= MAX_PENDING_REQUESTS, "the limit of pending requests")
        assert node.serve(get=b"k").success, "other clients are served"
        wait_until(lambda: stream._unsent == MAX_PENDING_REQUESTS, "it stays there")
        client.read()
        assert sorted(client.next().id for _ in range(200)) == list(range(200))
        client.end()


@pytest.mark.parametrize("has_lease", [True, False])
def test_existing_key_beyond_the_limit_is_read_and_deleted(node: FakeNode, client: Client, has_lease: bool) -> None:
    """A client of etcd's API has written it, or MAX_KEY_BYTES has been lowered since."""
    written = batch(Operation(Code.SET, b"a", b"1"), Operation(Code.SET, b"k" * 11, b"2"))
    node.host.machine.apply(Entry(1, 1, EntryKind.BATCH, written))
    node.host.has_lease = has_lease
    reply = client.ask(1, get=[b"k" * 11, b"a"])
    assert (reply.code, reply.found, list(reply.values)) == (0, bytes([FOUND, FOUND]), [b"2", b"1"])
    assert client.ask(2, batch=batch(Operation(Code.DELETE, b"k" * 11))).statuses == bytes([Status.DONE])


def test_number_of_streams_is_limited(node: FakeNode) -> None:
    clients = [Client(node) for _ in range(10)]
    for client in clients:
        client.ask(1, get=[b"k"])
    for _ in range(5):
        refused = Client(node)
        refused.await_end()
        assert refused.error is not None
        assert refused.error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "10 clients are connected already (MAX_CLIENT_STREAMS)" in str(refused.error.details())
        assert dict(refused.error.trailing_metadata())["call-effect"] == "none"
        assert "; nothing has been done" in refused.error.details(), "earlier clients look for this text"
    status = node.call("Status", wire.StatusRequest(), wire.StatusReply, timeout=5)
    assert status.role == "leader"
    clients[0].end()
    wait_until(lambda: node.server.streams.count == 9, "there is capacity again")
    assert Client(node).ask(1, get=[b"k"]).code == 0
    for client in clients:
        client.call.cancel()


# ---- the end of a stream ---------------------------------------------------------------------------------------------


def test_client_that_sends_no_more_still_gets_its_responses(node: FakeNode, client: Client) -> None:
    held = Held(node)
    client.set(1)
    client.set(2)
    held.wait_for(2)
    client.send_bytes(None)
    (stream,) = node.native.streams
    wait_until(lambda: stream._has_client_finished, "the end of the requests")
    held.carry_out(0)
    held.carry_out(1)
    client.await_end()
    assert [client.next().code for _ in range(2)] == [0, 0]
    assert client.error is None
    wait_until(lambda: not node.native.streams, "the stream has ended")


@pytest.mark.parametrize("is_full", [False, True])
def test_waiting_stream_ends_when_its_client_disconnects(node: FakeNode, is_full: bool) -> None:
    """The stream waits for responses, or for capacity."""
    held, client = Held(node), Client(node)
    count = MAX_PENDING_REQUESTS if is_full else 1
    for id in range(count):
        client.set(id)
    held.wait_for(count)
    (stream,) = node.native.streams
    if is_full:
        client.set(count)
        wait_until(lambda: stream._waiting, "a request waits for capacity")
    else:
        client.send_bytes(None)
        wait_until(lambda: stream._has_client_finished, "the end of the requests")
    client.call.cancel()
    wait_until(lambda: not node.native.streams, "the end of the stream")
    for position in range(count):
        held.carry_out(position)
    assert len(held.items) == count, "waiting requests are dropped"


def test_disconnected_client_counts_in_the_budget_only_for_what_the_replica_has(node: FakeNode) -> None:
    held, client = Held(node), Client(node)
    client.set(1)
    client.send(2, get=[b"k"])
    held.wait_for(2)
    client.call.cancel()
    wait_until(lambda: not node.native.streams and node.server.streams.count == 0, "the stream has ended")
    assert node.clients.server.leader_only.budget.used == 1024, "the replica still has both requests"
    assert not held.items[0].caller.is_waiting(), "the write need not be proposed any more"
    held.carry_out(0)
    held.carry_out(1)


def test_stream_without_capacity_for_waiting_requests_ends_and_others_are_served(node: FakeNode) -> None:
    node.server._rpc.limits.arriving._limit_of_clients = 1000
    held, client = Held(node), Client(node)
    for id in range(MAX_PENDING_REQUESTS):
        client.set(id)
    held.wait_for(MAX_PENDING_REQUESTS)
    for id in range(100):
        client.set(id)
    client.await_end()
    assert client.error is not None
    assert client.error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    for position in range(MAX_PENDING_REQUESTS):
        held.carry_out(position)
    node.host.submit_instead = None
    assert node.serve(request="SET k v").success
    assert node.server._rpc.limits.arriving._bytes == 0


def test_stopping_node_responds_to_its_requests_and_ends_the_stream(node: FakeNode, client: Client) -> None:
    held = Held(node)
    client.set(1)
    held.wait_for(1)
    draining = threading.Thread(target=node.server.drain, args=(5.0, node.native.close_streams))
    draining.start()
    (stream,) = node.native.streams
    wait_until(lambda: stream._is_closed, "the stream takes no more requests")
    held.carry_out(0)
    assert client.next().code == 0
    draining.join(5)
    assert not draining.is_alive()
    client.await_end()


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
@slow_test
def test_exception_while_a_request_is_handled_stops_the_node() -> None:
    bug = ZeroDivisionError("in the reading thread")

    def fail(_: Input) -> None:
        raise bug

    with fake_node(LARGE_BUDGET) as node:
        node.host.submit_instead = fail
        Client(node).set(1)
        wait_until(lambda: node.bugs == [bug], "the exception is reported")


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
@slow_test
def test_exception_while_a_response_is_made_stops_the_node() -> None:
    """The thread that responds must not log it and continue."""

    def respond(item: Input) -> None:
        assert isinstance(item, Write)
        item.caller.respond(Applied(["no result"]))  # type: ignore[list-item]

    with fake_node(LARGE_BUDGET) as node:
        node.host.submit_instead = respond
        Client(node).set(1)
        wait_until(lambda: node.bugs, "the exception is reported")
        assert isinstance(node.bugs[0], AttributeError)


def test_exception_in_a_request_that_has_waited_ends_only_its_connection(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    held, client = Held(node), Client(node)
    for id in range(MAX_PENDING_REQUESTS + 1):
        client.set(id)
    held.wait_for(MAX_PENDING_REQUESTS)
    (stream,) = node.native.streams
    wait_until(lambda: stream._waiting, "a request waits for capacity")
    monkeypatch.setattr(stream, "_take", Mock(side_effect=ZeroDivisionError))
    for position in range(MAX_PENDING_REQUESTS):
        held.carry_out(position)
    client.await_end()
    assert client.error is not None
    assert node.server.pools.bugs == 1


def test_only_members_forward_writes_if_they_have_certificates(node: FakeNode) -> None:
    """Their requests of etcd's API are not checked again."""
    node.clients.server.callers.needs_proof = lambda: True
    client = Client(node)
    client.send(1, batch=batch(Operation(Code.SET, b"k", b"v")), statuses_only=True)
    assert client.next().code == grpc.StatusCode.PERMISSION_DENIED.value[0]
    assert not node.host.submitted


def test_replies_to_small_forwarded_batches_wait_for_the_next_tick(node: FakeNode, client: Client) -> None:
    count = 2 * MAX_PENDING_REQUESTS
    for id in range(1, count + 1):
        client.send(id, batch=batch(Operation(Code.SET, b"k", b"%d" % id)), statuses_only=True)
    assert list(client.ask(count + 1, get=[b"k"]).values) == [b"%d" % count]
    node.native.tick()
    assert [client.next().id for _ in range(count)] == list(range(1, count + 1))
    node.native.tick()
    client.end()
    assert client.responses.empty()


def test_large_forwarded_batch_gets_its_reply_at_once() -> None:
    """The follower sends no more while too many bytes have no reply."""
    with fake_node(replace(LARGE_BUDGET, max_value_bytes=5000, max_batch_bytes=10_000)) as node:
        client, large = Client(node), batch(Operation(Code.SET, b"k", bytes(5000)))
        assert list(client.ask(1, batch=large, statuses_only=True).statuses) == [Status.DONE]
        client.end()


def test_forwarded_batch_with_a_refusal_gets_its_reply_at_once(client: Client) -> None:
    mixed = batch(Operation(Code.SET, b"k", b"v"), Operation(Code.SET, b"", b"v"))
    assert list(client.ask(2, batch=mixed, statuses_only=True).statuses) == [Status.DONE, REFUSED]


def test_request_with_very_many_fields_is_refused_undecoded(node: FakeNode) -> None:
    client = Client(node)
    message = b"\x1a\x00" * 200_000  # empty reports
    assert "more than 131072 fields" in client.ask(1, call="RenewLeases", message=message).details
    reply = client.ask(2, get=[b""] * 200_000)
    assert (reply.code, reply.details) == (INVALID, "the request has more than 131072 fields: split it")


def test_transaction_with_very_many_fields_is_refused_alone() -> None:
    limits = replace(LIMITS, max_value_bytes=1 << 20, max_batch_bytes=1 << 20)
    comparisons = Operation(Code.REQUEST, bytes([RequestKind.TXN]), b"\x0a\x00" * 200_000)
    with fake_node(limits) as node:
        reply = Client(node).ask(1, batch=batch(comparisons, Operation(Code.SET, b"k", b"v")))
    assert reply.statuses == bytes([REFUSED, Status.DONE])
    assert reply.refused == ["the request has more than 131072 fields: split it"]
