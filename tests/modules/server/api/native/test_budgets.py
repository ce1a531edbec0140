"""The budget for unsent responses, alone, with a stream, and with real clients."""

import socket
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import grpc
import pytest

from raftkv.common.protocol.operations import ASK_AGAIN, FOUND, Code, Operation, decode_batch
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import Call
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.messages import HEAD_BYTES
from raftkv.common.rpc.sockets.accounts import MEMBERS, Account
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.replica.groups import grouped
from raftkv.core.replica.inputs import Applied, NotLeader, Query, Served, Write
from raftkv.server.api.native.client_calls import UnaryCall
from raftkv.server.api.native.client_stream import MAX_PENDING_REQUESTS
from raftkv.server.api.native.context import ClientContext
from raftkv.server.api.native.stream_requests import StreamRequests
from raftkv.server.services.admission import budgets as bounds
from raftkv.server.services.admission.budgets import SMALL_RESPONSE_BYTES, RequestBudget, ResponseBudget
from raftkv.server.services.host import RunInBackground
from raftkv.server.services.server import Server
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd.rpc_pb2 import LeaseGrantResponse
from tests.modules.server.api.native.test_client_stream import LARGE, Client, batch
from tests.support.compiled import plain_only
from tests.support.fake_host import LIMITS, FakeCall, FakeHost, FakeNode, fake_node
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until
from tests.support.workers import Workplace, operation

MIB = 1 << 20
EXHAUSTED = grpc.StatusCode.RESOURCE_EXHAUSTED
BIG = b"big"
"""A key whose value has a mebibyte."""
EIGHT = [BIG] * 8
"""As many values as one response holds."""


NUMBERS = [b"%010d" % number for number in range(8000)]


def give(host: FakeHost, *keys: bytes, size: int = 0) -> None:
    """Write these keys, each with a value of this size."""
    write = batch(*(Operation(Code.SET, key, bytes(size)) for key in keys))
    host.machine.apply(Entry(host.machine.applied_index + 1, 1, EntryKind.BATCH, write))


@contextmanager
def node_with(max_unsent_bytes: int, call_timeout: float = 30.0, has_lease: bool = True) -> Iterator[FakeNode]:
    """A node with BIG and a small key k."""
    limits = replace(LARGE, max_unsent_bytes=max_unsent_bytes, call_timeout=call_timeout)
    with fake_node(limits, max_message_bytes=32 << 20) as node:
        give(node.host, BIG, size=MIB)
        give(node.host, b"k", size=1)
        node.host.has_lease = has_lease
        yield node
        assert not node.bugs


def used(budget: ResponseBudget) -> int:
    return sum(budget._used)


def is_released(budget: ResponseBudget) -> bool:
    return budget._used == [0, 0] and not budget._holders


def wait_until_released(node: FakeNode) -> None:
    wait_until(lambda: is_released(node.clients.response_budget), "all memory is released", seconds=20)


# ---- the budget ------------------------------------------------------------------------------------------------------


def test_large_responses_can_use_half_of_the_budget_and_small_ones_all_of_it() -> None:
    budget = ResponseBudget(4 * MIB)
    budget.reserve(MIB)
    budget.reserve(MIB)
    with pytest.raises(RpcError) as large:
        budget.reserve(SMALL_RESPONSE_BYTES + 1)
    for _ in range(2 * MIB // SMALL_RESPONSE_BYTES):
        budget.reserve(SMALL_RESPONSE_BYTES)
    with pytest.raises(RpcError) as small:
        budget.reserve(1)
    for refusal in (large.value, small.value):
        assert refusal.code is StatusCode.RESOURCE_EXHAUSTED
        assert "(MAX_UNSENT_BYTES); nothing has been done: take the responses" in refusal.details
    budget.release(3 * MIB)
    budget.reserve(MIB)


def test_one_response_may_exceed_the_whole_budget() -> None:
    budget = ResponseBudget(4 * MIB)
    budget.reserve(9 * MIB)
    with pytest.raises(RpcError):
        budget.reserve(9 * MIB)
    budget.release(9 * MIB)
    budget.reserve(9 * MIB)


def test_one_huge_response_leaves_half_of_the_budget_to_small_ones() -> None:
    budget = ResponseBudget(4 * MIB)
    budget.reserve(9 * MIB)
    for _ in range(2 * MIB // SMALL_RESPONSE_BYTES):
        budget.reserve(SMALL_RESPONSE_BYTES)
    with pytest.raises(RpcError):
        budget.reserve(1)
    budget.release(SMALL_RESPONSE_BYTES)
    budget.reserve(1)


def test_response_without_values_is_never_refused() -> None:
    budget = ResponseBudget(4 * MIB)
    for _ in range(5 * MIB // SMALL_RESPONSE_BYTES):
        budget.charge(SMALL_RESPONSE_BYTES)
    with pytest.raises(RpcError):
        budget.reserve(1)
    budget.reserve(0)


def test_response_is_charged_with_its_real_size() -> None:
    budget = ResponseBudget(4 * MIB)
    budget.reserve(SMALL_RESPONSE_BYTES)
    budget.charge(SMALL_RESPONSE_BYTES + 1, reserved=SMALL_RESPONSE_BYTES)
    assert used(budget) == SMALL_RESPONSE_BYTES + 1
    budget.release(SMALL_RESPONSE_BYTES + 1)
    assert is_released(budget)


def test_response_without_a_reservation_is_charged_too() -> None:
    budget = ResponseBudget(4 * MIB)
    budget.charge(2 * MIB)
    with pytest.raises(RpcError):
        budget.reserve(MIB)


def holder(size: int, stalled_since: float, account: Account = MEMBERS) -> Mock:
    return Mock(account=account, **{"unsent.return_value": (size, stalled_since)})


def test_stuck_client_is_disconnected_only_while_the_budget_is_short() -> None:
    budget = ResponseBudget(4 * MIB)
    stuck, reads = holder(MIB, 1.0), holder(MIB, 3.0)
    budget.watch(stuck)
    budget.watch(reads)
    budget.reserve(MIB)
    budget.disconnect_stuck(6.0)
    assert not stuck.disconnect.called
    budget.reserve(MIB)
    budget.disconnect_stuck(6.0)
    assert (stuck.disconnect.call_count, reads.disconnect.call_count) == (1, 0)
    budget.forget(reads)
    budget.disconnect_stuck(8.0)
    assert not reads.disconnect.called


def test_client_on_a_slow_link_or_with_little_unsent_is_not_disconnected() -> None:
    budget = ResponseBudget(4 * MIB)
    budget.reserve(9 * MIB)
    small, large = holder(SMALL_RESPONSE_BYTES, 0.0), holder(8 * MIB, 0.0)
    budget.watch(small)
    budget.watch(large)
    budget.disconnect_stuck(32.0)
    assert not large.disconnect.called, "all but the last bytes may have been read"
    budget.disconnect_stuck(32.5)
    assert (small.disconnect.call_count, large.disconnect.call_count) == (0, 1)


def test_only_as_many_clients_are_disconnected_as_needed() -> None:
    budget = ResponseBudget(4 * MIB)
    stuck = [holder(MIB, 0.0) for _ in range(3)]
    for one in stuck:
        budget.charge(MIB)
        budget.watch(one)
        one.disconnect.side_effect = lambda: budget.release(MIB)
    budget.disconnect_stuck(60.0)
    assert sum(one.disconnect.call_count for one in stuck) == 2


# ---- one address -----------------------------------------------------------------------------------------------------


def test_waiting_requests_of_one_address_leave_capacity_for_others() -> None:
    budget, one, other = RequestBudget(10_000, share=9000), Account("10.0.0.1"), Account("10.0.0.2")
    for _ in range(9):
        budget.reserve(1000, one)
    with pytest.raises(
        RpcError, match=r"too many waiting requests from 10.0.0.1, which has used up the share of one address"
    ):
        budget.reserve(1000, one)
    budget.reserve(1000, other)
    with pytest.raises(RpcError, match="MAX_WAITING_BYTES"):
        budget.reserve(1000, other)
    budget.release(1000, one)
    budget.reserve(1000, MEMBERS)
    assert (one.waiting, other.waiting) == (8000, 1000)


def test_unsent_responses_of_one_address_leave_capacity_for_others() -> None:
    budget, one, other = ResponseBudget(20 * MIB, share=0.5), Account("10.0.0.1"), Account("10.0.0.2")
    budget.reserve(5 * MIB, one)
    assert (budget.is_short_for(one), budget.is_short_for(other), budget.is_short_for(MEMBERS)) == (True, False, False)
    with pytest.raises(
        RpcError, match=r"too many responses wait for clients from 10.0.0.1, which has used up the share of one address"
    ):
        budget.reserve(MIB, one)
    budget.reserve(SMALL_RESPONSE_BYTES, one)
    budget.reserve(MIB, other)
    budget.charge(2 * MIB, 5 * MIB, one)
    budget.reserve(MIB, one)
    assert one.unsent == 3 * MIB + SMALL_RESPONSE_BYTES


def test_client_that_uses_up_the_share_of_its_address_and_reads_nothing_is_disconnected() -> None:
    budget, one, other = ResponseBudget(20 * MIB, share=0.5), Account("10.0.0.1"), Account("10.0.0.2")
    budget.reserve(5 * MIB, one)
    budget.reserve(MIB, other)
    stuck, slow = holder(5 * MIB, 0.0, one), holder(MIB, 0.0, other)
    budget.watch(stuck)
    budget.watch(slow)
    budget.disconnect_stuck(60.0)
    assert (stuck.disconnect.call_count, slow.disconnect.call_count) == (1, 0)


def test_disconnected_client_holds_no_capacity(host: FakeHost) -> None:
    stream = Wire(host)
    stream.get(BIG)
    assert stream.unsent
    stream.stream.disconnect()
    assert stream.call.is_over
    assert is_released(stream.budget)
    stream, call = Wire(host, 4 * MIB), FakeCall()
    stream.stream.disconnect()
    clients = stream.clients
    call.respond = lambda data: None  # the client does not read
    budget = clients.response_budget
    UnaryCall(clients, cast(Call, call), clients.server.callers.unchecked, wire.ServeClientRequest(get=BIG)).serve()
    budget.reserve(MIB)  # by another client
    budget.disconnect_stuck(time.monotonic() + 60)
    budget.release(MIB)
    assert call.is_over
    assert is_released(budget)


# ---- a stream without a network --------------------------------------------------------------------------------------


class Wire:
    """A stream whose responses are sent when the test says so."""

    def __init__(
        self, host: FakeHost, max_unsent_bytes: int = 64 * MIB, background: RunInBackground = lambda work: work()
    ) -> None:
        self.clients = ClientContext(
            Server(host, replace(LARGE, max_unsent_bytes=max_unsent_bytes), 1.0, background), background, background
        )
        self.budget = self.clients.response_budget
        self.call = FakeCall(Account("a client"))
        caller = self.clients.server.callers.unchecked
        self.stream = StreamRequests(self.clients, cast(Call, self.call), caller, wire.StatusReply).stream

    @property
    def unsent(self) -> list[bytes]:
        return self.call.unsent

    @property
    def waiting(self) -> int:
        """How many requests have arrived and are not taken."""
        waiting = self.stream._waiting
        assert sum(len(data) + HEAD_BYTES for data in waiting) == self.call.held, (
            "the client gets no capacity for others"
        )
        return len(waiting)

    def receive(self, **fields: Any) -> None:
        """As a connection does with a request."""
        self.stream.received(wire.ClientRequest(**fields).SerializeToString())

    def get(self, *keys: bytes) -> None:
        self.receive(id=1, get=keys)

    def set(self, key: bytes) -> None:
        self.receive(id=2, batch=batch(Operation(Code.SET, key)))

    def send_one(self) -> wire.ClientReply:
        return wire.ClientReply.FromString(self.call.send_one())

    def end(self) -> None:
        self.stream.closed()
        assert self.call.has_ended_well
        assert is_released(self.budget)


@pytest.fixture
def host() -> FakeHost:
    host = FakeHost()
    host.has_lease = True
    give(host, BIG, size=MIB)
    give(host, b"k", size=1)
    return host


def test_stream_takes_no_request_while_8_mib_of_its_responses_are_unsent(host: FakeHost) -> None:
    stream = Wire(host)
    for _ in range(10):
        stream.get(*EIGHT[:4])
    assert (len(stream.unsent), stream.waiting) == (2, 8)
    assert used(stream.budget) == sum(map(len, stream.unsent)), "the real size is charged"
    stream.send_one()
    assert (len(stream.unsent), stream.waiting) == (2, 7)
    for _ in range(9):
        assert stream.send_one().found == bytes([FOUND] * 4)
    assert stream.waiting == 0
    stream.end()


def test_stream_takes_one_request_after_the_other_while_the_budget_is_short(host: FakeHost) -> None:
    stream = Wire(host, max_unsent_bytes=4 * MIB)
    stream.budget.reserve(MIB)  # by another client
    for _ in range(3):
        stream.get(BIG)
    assert (len(stream.unsent), stream.waiting) == (1, 2)
    stream.send_one()
    assert (len(stream.unsent), stream.waiting) == (1, 1)
    stream.budget.release(MIB)
    for _ in range(2):
        assert stream.send_one().found == bytes([FOUND])
    stream.end()


def test_stream_that_is_refused_carries_out_none_of_the_requests_that_wait(host: FakeHost) -> None:
    """The status comes after the unsent responses, so the call ends only when the client has read them."""
    stream = Wire(host)
    for _ in range(MAX_PENDING_REQUESTS):
        stream.get(b"k")
    stream.set(b"x")
    stream.call.is_ending = True
    stream.send_one()
    assert stream.waiting == 1
    assert host.machine.find(b"x") is None


def test_small_responses_are_sent_while_the_budget_for_large_ones_is_exhausted(host: FakeHost) -> None:
    stream = Wire(host, max_unsent_bytes=4 * MIB)
    stream.budget.reserve(2 * MIB)
    for _ in range(50):
        stream.get(*[b"k"] * 100)
    assert len(stream.unsent) == 50, "all get a response"
    for _ in range(50):
        assert stream.send_one().found == bytes([FOUND] * 100)
    stream.budget.release(2 * MIB)
    stream.end()


@plain_only
def test_read_without_capacity_is_refused_before_a_value_is_copied(
    host: FakeHost,
) -> None:
    find_each, copied = host.machine.find_each, []

    def find(keys: Sequence[bytes]) -> Any:
        found = find_each(keys)
        return Mock(size=found.size, values=lambda: copied.append(keys) or found.values())  # type: ignore[func-returns-value]

    host.machine.find_each = find  # type: ignore[method-assign, assignment]
    for host.has_lease in (True, False):
        stream = Wire(host, max_unsent_bytes=4 * MIB)
        stream.budget.reserve(2 * MIB)
        stream.get(BIG)
        reply = stream.send_one()
        assert (reply.code, reply.details.count("MAX_UNSENT_BYTES")) == (EXHAUSTED.value[0], 1)
        assert not copied
        stream.set(b"x")
        assert stream.send_one().code == 0, "writes get a response"
        stream.budget.release(2 * MIB)
        stream.get(BIG)
        assert stream.send_one().found == bytes([FOUND])
        assert copied.pop() == [BIG]
        stream.end()


def test_list_of_keys_needs_capacity(host: FakeHost) -> None:
    give(host, *NUMBERS)
    stream = Wire(host, max_unsent_bytes=4 * MIB)
    stream.budget.reserve(2 * MIB)
    stream.receive(id=1, keys=b"0")
    assert stream.send_one().code == EXHAUSTED.value[0]
    stream.budget.release(2 * MIB)
    stream.receive(id=1, keys=b"0")
    (data,) = stream.unsent
    assert used(stream.budget) == len(data) > SMALL_RESPONSE_BYTES
    assert len(stream.send_one().values) == 8000
    stream.end()


@pytest.mark.parametrize(("method", "code"), [("RenewLeases", 0), ("LeaseKeepAlive", 0), ("Range", EXHAUSTED.value[0])])
def test_only_methods_that_change_nothing_are_refused_for_lack_of_capacity(
    host: FakeHost, method: str, code: int
) -> None:
    """The refusal says that nothing has been done, but the method has been carried out by then."""
    stream = Wire(host, max_unsent_bytes=4 * MIB)
    methods = dict.fromkeys(
        ("encoded_range", "renew_many", "keep_alive"), lambda *given, **_: given[2](LeaseGrantResponse(ID=1))
    )
    stream.clients.server.kv = stream.clients.server.leases = SimpleNamespace(**methods)
    for _ in range(4 * MIB // SMALL_RESPONSE_BYTES):
        stream.budget.charge(SMALL_RESPONSE_BYTES)
    stream.receive(id=1, call=method)
    assert stream.send_one().code == code


def test_reads_that_wait_together_must_be_repeated_beyond_the_limit(host: FakeHost) -> None:
    """Their sizes are known only when they get a response, and the responding thread can't wait."""
    host.has_lease = False
    held: list[Query] = []
    host.submit_instead = held.append  # type: ignore[assignment]
    stream = Wire(host)
    for _ in range(20):
        stream.get(*EIGHT)
    assert len(held) == 20, "all reads wait"
    for query in held:
        query.caller.respond(Served(query.read(host.machine)))
    assert sum(map(len, stream.unsent)) < 9 * MIB
    assert [stream.send_one().found for _ in range(20)] == [bytes([FOUND] * 8)] + [bytes([ASK_AGAIN] * 8)] * 19
    stream.end()


def test_disconnected_client_holds_no_capacity_even_for_later_responses(host: FakeHost) -> None:
    host.has_lease = False
    held: list[Query | Write] = []
    stream = Wire(host)
    stream.get(BIG)
    stream.get(b"k")
    assert len(stream.unsent) == 2, "a large response and a small one"
    host.submit_instead = held.append  # type: ignore[assignment]
    stream.get(BIG)
    assert len(held) == 1, "a read waits"
    assert used(stream.budget) > MIB
    stream.call.cancel()
    assert is_released(stream.budget)
    held[0].caller.respond(Served(host.machine.find_each([BIG])))
    assert is_released(stream.budget)
    assert stream.clients.server.leader_only.budget.used == 0


def test_empty_requests_take_capacity_too(host: FakeHost) -> None:
    stream = Wire(host)
    stream.get(*EIGHT)
    for _ in range(100):
        stream.stream.received(b"")
    assert (stream.waiting, stream.call.held) == (100, 500)
    stream.call.cancel()


def test_waiting_request_goes_first_when_capacity_is_released(host: FakeHost) -> None:
    """No write may overtake another."""
    stream = Wire(host, max_unsent_bytes=4 * MIB)
    stream.budget.reserve(MIB)  # by another client
    stream.get(BIG)
    stream.set(b"1")
    assert stream.waiting == 1
    stream.budget.release(MIB)
    stream.set(b"2")
    assert not host.writes
    stream.send_one()
    assert keys_written(host) == [b"1", b"2"]
    for _ in range(2):
        assert stream.send_one().code == 0
    stream.end()


def test_no_request_overtakes_one_that_another_thread_is_taking(host: FakeHost) -> None:
    background: list[Callable[[], None]] = []
    stream = Wire(host, 4 * MIB, background.append)
    stream.budget.reserve(MIB)
    stream.get(BIG)
    stream.set(b"1")
    stream.budget.release(MIB)
    stream.send_one()
    take = stream.stream._take

    def take_slowly(data: bytes) -> None:
        """The next request arrives between the end of the wait and the hand-over to the replica."""
        stream.stream._take = take  # type: ignore[method-assign]
        stream.set(b"2")
        take(data)

    stream.stream._take = take_slowly  # type: ignore[method-assign]
    assert len(background) == 1, "the waiting request is taken in the background"
    assert not host.writes
    background.pop()()
    assert (keys_written(host), stream.waiting) == ([b"1", b"2"], 0)
    for _ in range(2):
        assert stream.send_one().code == 0
    stream.end()


def keys_written(host: FakeHost) -> list[bytes]:
    return [decode_batch(write.proposal.payload).operations[0].key for write in host.writes]


def test_waiting_requests_get_a_response_after_the_client_has_finished(host: FakeHost) -> None:
    stream = Wire(host)
    for _ in range(4):
        stream.get(*EIGHT)
    stream.stream.closed()
    for _ in range(4):
        assert not stream.call.is_over
        assert stream.send_one().found == bytes([FOUND] * 8)
    assert stream.call.has_ended_well


def test_closed_stream_drops_waiting_requests_and_sends_its_responses(host: FakeHost) -> None:
    stream = Wire(host)
    for _ in range(4):
        stream.get(*EIGHT)
    stream.stream.close()
    stream.set(b"x")
    assert (len(stream.unsent), stream.call.is_over) == (1, False)
    assert stream.send_one().found == bytes([FOUND] * 8)
    assert stream.call.is_over
    assert not stream.call.has_ended_well, "the client must see that requests were dropped"
    assert not host.writes


def test_capacity_is_released_once_if_a_client_disconnects_with_the_last_byte(host: FakeHost) -> None:
    stream = Wire(host)
    stream.get(BIG)
    ((_, sent),) = stream.call._unsent
    stream.call.cancel()
    sent()
    assert is_released(stream.budget)


def test_stream_knows_its_unsent_bytes_and_when_the_last_response_was_read(host: FakeHost) -> None:
    stream = Wire(host)
    assert stream.stream.unsent()[0] == 0
    begun = time.monotonic()
    stream.get(BIG)
    stream.get(BIG)
    made = time.monotonic()
    size, since = stream.stream.unsent()
    assert size == sum(map(len, stream.unsent))
    assert begun <= since <= made
    stream.send_one()
    size, since = stream.stream.unsent()
    assert size == len(stream.unsent[0])
    assert made <= since <= time.monotonic(), "a response was read since"
    stream.send_one()
    stream.end()


# ---- streams over a network ------------------------------------------------------------------------------------------


def fill(node: FakeNode, requests: int = 5) -> Client:
    """A client that does not read its responses."""
    client = Client(node, reads=False)
    for id in range(requests):
        client.send(id, get=EIGHT)
    wait_until(lambda: used(node.clients.response_budget) > 8 * MIB, "a response is unsent")
    return client


@pytest.mark.parametrize("has_lease", [True, False])
def test_cancelled_stream_releases_all_capacity(has_lease: bool) -> None:
    with node_with(64 * MIB, has_lease=has_lease) as node:
        client = fill(node)
        assert used(node.clients.response_budget) < 17 * MIB
        client.call.cancel()
        wait_until_released(node)
        wait_until(lambda: not node.native.streams, "the stream has ended")


def test_closed_connection_releases_all_capacity() -> None:
    with node_with(64 * MIB) as node:
        fill(node)
        node.channel.close()
        wait_until_released(node)


@slow_test
def test_killed_client_releases_all_capacity() -> None:
    program = f"""
import grpc, queue, sys, time
from raftkv.wire import raft_pb2 as wire
calls = []
for _ in range(4):
    channel = grpc.insecure_channel(sys.argv[1], options=[("grpc.use_local_subchannel_pool", 1)])
    requests = queue.SimpleQueue()
    for id in range(20):
        requests.put(wire.ClientRequest(id=id, get=[{BIG!r}] * 8).SerializeToString())
    calls.append((channel, channel.stream_stream("/RaftNode/ServeClientStream")(iter(requests.get, None))))
time.sleep(60)
"""
    with node_with(64 * MIB) as node:
        with subprocess.Popen([sys.executable, "-c", program, node.address]) as process:
            wait_until(
                lambda: used(node.clients.response_budget) > 16 * MIB,
                "the responses of several streams are unsent",
                seconds=20,
            )
            process.kill()
        wait_until_released(node)
        assert node.serve(get=b"k").success


def test_node_stops_while_a_client_does_not_read() -> None:
    with node_with(64 * MIB) as node:
        fill(node)
    wait_until_released(node)


def test_stuck_stream_is_disconnected_for_other_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "SLOWEST_BYTES_PER_S", 1)
    with node_with(16 * MIB, call_timeout=0.3) as node:
        fill(node)
        monkeypatch.setattr(bounds, "SLOWEST_BYTES_PER_S", 1 << 30)
        wait_until(lambda: not node.native.streams, "the stream has ended")
        wait_until_released(node)
        other = Client(node)
        assert other.ask(1, get=[BIG]).found == bytes([FOUND])
        other.end()


def test_client_that_reads_is_never_refused_for_its_own_responses() -> None:
    with node_with(4 * MIB) as node:
        client = Client(node)
        for id in range(40):
            client.send(id, get=[BIG])
        responses = [client.next() for _ in range(40)]
        assert {(reply.code, reply.found) for reply in responses} == {(0, bytes([FOUND]))}
        client.end()
        wait_until_released(node)


def test_clients_that_repeat_refused_reads_get_all_values() -> None:
    with node_with(2 * MIB) as node:
        clients = [Client(node) for _ in range(4)]
        for client in clients:
            for id in range(8):
                client.send(id, get=[BIG] * 3)
        for _ in range(8):
            assert node.serve(get=b"k").values == [b"\0"]
        for client in clients:
            responded = 0
            while responded < 8:
                reply = client.next()
                assert (reply.code, reply.found) in [(0, bytes([FOUND] * 3)), (EXHAUSTED.value[0], b"")]
                responded += not reply.code
                if reply.code:
                    client.send(reply.id, get=[BIG] * 3)
            client.end()
        wait_until_released(node)


# ---- single calls ----------------------------------------------------------------------------------------------------


class Shut:
    """A connection with calls whose responses can't be sent: its HTTP/2 window is 0."""

    def __init__(self, node: FakeNode, calls: int, key: bytes = BIG) -> None:
        host, _, port = node.address.rpartition(":")
        self._socket = socket.create_connection((host, int(port)))
        message = wire.ServeClientRequest(get=key).SerializeToString()
        body = b"\0" + struct.pack(">I", len(message)) + message
        data = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + _frame(4, 0, 0, struct.pack(">HI", 4, 0))
        for id in range(1, 2 * calls, 2):
            data += _frame(1, 4, id, _HEADERS) + _frame(0, 1, id, body)
        self._socket.sendall(data)

    def cancel(self, calls: int) -> None:
        self._socket.sendall(b"".join(_frame(3, 0, id, struct.pack(">I", 8)) for id in range(1, 2 * calls, 2)))

    def close(self) -> None:
        self._socket.close()


def _frame(kind: int, flags: int, id: int, payload: bytes) -> bytes:
    return struct.pack(">I", len(payload))[1:] + bytes([kind, flags]) + struct.pack(">I", id) + payload


def _text(text: bytes) -> bytes:
    return bytes([len(text)]) + text


_HEADERS = b"\x83\x86\x44" + _text(b"/RaftNode/ServeClient") + b"\x41" + _text(b"x")
for _name, _value in ((b"content-type", b"application/grpc"), (b"te", b"trailers")):
    _HEADERS += b"\x40" + _text(_name) + _text(_value)


@pytest.mark.parametrize("has_lease", [True, False])
@pytest.mark.parametrize("end", [lambda shut: shut.close(), lambda shut: shut.cancel(20)], ids=["closed", "cancelled"])
def test_calls_are_refused_while_unread_responses_take_the_budget(has_lease: bool, end: Callable[[Shut], None]) -> None:
    with node_with(8 * MIB, has_lease=has_lease) as node:
        shut = Shut(node, calls=20)
        wait_until(lambda: used(node.clients.response_budget) == 4 * MIB, "half of the budget")
        code, details = node.refusal(get=BIG)
        assert code is EXHAUSTED
        assert "(MAX_UNSENT_BYTES); nothing has been done: take the responses that have come" in details
        code, _ = node.refusal(request="GET big")
        assert code is EXHAUSTED
        assert node.serve(get=b"k").values == [b"\0"], "small responses fit the budget"
        assert node.serve(batch=batch(Operation(Code.SET, b"x", b"1"))).success
        end(shut)
        wait_until_released(node)
        wait_until(lambda: node.server.calls.count == 0, "all calls are over")
        assert len(node.serve(get=BIG).values[0]) == MIB
        shut.close()


def test_call_that_lists_keys_needs_capacity() -> None:
    with node_with(4 * MIB) as node:
        give(node.host, *NUMBERS)
        node.clients.response_budget.reserve(2 * MIB)
        assert node.refusal(keys=b"0")[0] is EXHAUSTED
        assert node.refusal(request="KEYS 0")[0] is EXHAUSTED
        node.clients.response_budget.release(2 * MIB)
        assert len(node.serve(keys=b"0").values) == 8000
        wait_until_released(node)


def test_stuck_call_is_disconnected_for_other_clients(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(bounds, "SLOWEST_BYTES_PER_S", 1)
    with node_with(8 * MIB, call_timeout=0.3) as node:
        shut = Shut(node, calls=4)
        wait_until(lambda: used(node.clients.response_budget) == 4 * MIB, "half of the budget")
        monkeypatch.setattr(bounds, "SLOWEST_BYTES_PER_S", 1 << 30)
        wait_until(lambda: not node.clients.response_budget.is_short, "some calls have ended")
        assert len(node.serve(get=BIG).values[0]) == MIB
        shut.close()
        wait_until_released(node)


def test_response_to_a_cancelled_call_takes_no_capacity() -> None:
    """The replica may respond long after the client has gone."""
    with node_with(8 * MIB, has_lease=False) as node:
        held: list[Query] = []
        node.host.submit_instead = held.append  # type: ignore[assignment]
        call = node.begin("ServeClient", wire.ServeClientRequest(get=BIG), wire.ServeClientReply)
        wait_until(lambda: held, "the read waits")
        call.cancel()
        wait_until(lambda: node.server.calls.count == 0, "the call is over")
        held[0].caller.respond(Served(held[0].read(node.host.machine)))
        assert is_released(node.clients.response_budget)


def test_memory_is_released_after_a_value_that_is_not_utf8() -> None:
    with fake_node(LIMITS) as node:
        node.serve(batch=batch(Operation(Code.SET, b"b", b"\xff")))
        assert node.refusal(request="GET b")[0] is grpc.StatusCode.FAILED_PRECONDITION
        wait_until_released(node)


def test_take_of_a_large_job_is_proposed_only_within_the_budget(host: FakeHost) -> None:
    host.machine, host.submit_instead = Workplace(9), lambda _: None
    host.machine.run(*[operation(Code.PUT_JOB, bytes(MIB), b"%d" % id) for id in range(3)])
    stream = Wire(host, 4 * MIB)
    for lease, name in enumerate([b"q", b"q", b"small", b"q"], 1):
        stream.receive(id=lease, batch=batch(operation(Code.TAKE_JOB, name=name, lease=lease, ttl=5)))
    [refusal] = map(wire.ClientReply.FromString, stream.unsent)
    assert (refusal.id, "MAX_UNSENT_BYTES" in refusal.details, len(host.writes)) == (4, True, 3)
    for write in host.writes:
        write.caller.respond(NotLeader(2))
    stream.stream.disconnect()
    assert is_released(stream.budget)


@pytest.mark.parametrize(("size", "entries"), [(100, 1), (MIB, 2)])
def test_takes_of_large_jobs_join_no_group(host: FakeHost, size: int, entries: int) -> None:
    host.machine, host.submit_instead = Workplace(9), lambda _: None
    host.machine.run(*[operation(Code.PUT_JOB, bytes(size), id) for id in (b"a", b"b")])
    stream = Wire(host)
    for lease in 1, 2:
        stream.receive(id=lease, batch=batch(operation(Code.TAKE_JOB, lease=lease, ttl=5)))
    assert len([*grouped(host.writes)]) == entries


def test_takes_of_large_jobs_are_proposed_in_waves_and_keep_their_order(host: FakeHost) -> None:
    host.machine, host.submit_instead = Workplace(9), lambda _: None
    host.machine.run(*[operation(Code.PUT_JOB, bytes(MIB), b"%d" % id) for id in range(20)])
    stream, takes = Wire(host), [operation(Code.TAKE_JOB, lease=lease, ttl=5) for lease in range(1, 21)]
    sent = [*map(batch, [*takes[:8], Operation(Code.SET, b"passes"), *takes[8:], Operation(Code.SET, b"waits")])]
    for id, each in enumerate(sent, 1):
        stream.receive(id=id, batch=each)
    for first, end in [(0, 9), (9, 17), (17, 22)]:
        assert (len(host.writes), stream.waiting) == (end, 22 - end)
        for write in host.writes[first:]:
            write.caller.respond(Applied([]))
    assert all(write.proposal.payload.endswith(each) for write, each in zip(host.writes, sent, strict=True))
