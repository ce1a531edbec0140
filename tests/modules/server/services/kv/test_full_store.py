"""A request for a few keys does no more work in a full store than in an empty one. benchmarks/full_store has the times.

The tests count the lines of Python that run, and the memory that is allocated, which reveals a copy made in C."""

import sys
import threading
import tracemalloc
from dataclasses import replace
from functools import partial

import pytest

from raftkv.client.keys.views import _FIRST_KEYS
from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.common.protocol.operations import encode_operations
from raftkv.common.protocol.requests import RequestKind, put_operation, request_operation
from raftkv.core.replica.inputs import LocalQuery, Served
from raftkv.core.state.auth.rights import PermissionType, Rights
from raftkv.server.api.native.context import ClientContext
from raftkv.server.api.native.stream_requests import StreamRequests
from raftkv.server.config import NodeConfig
from raftkv.server.node.settings import service_limits
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.auth.permissions import permissions_of
from raftkv.server.services.server import Server
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.fake_host import FakeCall, FakeHost
from tests.support.processes import wait_until
from tests.support.request_machine import SETTINGS, Machine

MANY = 25_000
LEASE = 7
EVENTS = {"key": b"events/", "range_end": b"events0"}
NEWEST = {**EVENTS, "limit": 10, "sort_order": "DESCEND"}


class Host(FakeHost):
    lock = threading.RLock()

    def submit(self, item):
        if isinstance(item, LocalQuery):
            with self.lock:
                item.caller.respond(Served(item.read(self.machine)))
        else:
            super().submit(item)


class Node:
    """Has three flags and so many events, all with one lease, and a stream of a user who may use the `prefixes`."""

    def __init__(self, events, prefixes=(b"events/", b"flags/")):
        host = Host()
        self.machine = host.machine = machine = Machine(
            replace(SETTINGS, max_history_changes=10 * MANY, max_history_bytes=1 << 30)
        )
        machine.grant(LEASE, 600)
        for key in [b"flags/a", b"flags/b", b"flags/c", *(b"events/%06d" % n for n in range(events))]:
            machine.revision += 1
            machine.put(key, b"1", LEASE, machine.revision)
        self.background = []
        self.server = Server(host, service_limits(NodeConfig()), 1.0, self.background.append)
        rights = Rights(False, [(prefix_range(prefix), PermissionType.READWRITE) for prefix in prefixes])
        self.caller = Caller("shop", rights, machine.auth, machine)
        self.call = FakeCall()
        context = ClientContext(self.server, self.background.append, self.background.append)
        self.stream = StreamRequests(context, self.call, self.caller, wire.StatusReply).stream

    def sorted(self):
        self.server.sorter.hurry()
        self.server.sort()
        return self

    def send(self, **fields):
        self.stream.received(wire.ClientRequest(id=1, **fields).SerializeToString())

    def reply(self):
        assert self.call.unsent, "the request waits for another thread"
        reply = wire.ClientReply.FromString(self.call.send_one())
        assert not any([reply.code, reply.details, *reply.refused, *reply.statuses]), reply
        return reply

    def ask(self, **fields):
        self.send(**fields)
        return self.reply()

    def usage_reply(self):
        wait_until(lambda: self.call.unsent, "the scan has ended")
        return wire.UsageResponse.FromString(self.reply().results[0].response)


def call(method, request):
    return {"call": method, "message": request.SerializeToString()}


def write(operation):
    return {"batch": encode_operations([operation], 0, 0)}


def work_of(function):
    """Return the lines that a repeated call runs, and the most bytes that it allocates."""
    lines = 0

    def count(*_):
        nonlocal lines
        lines += 1
        return count

    function()
    former = sys.gettrace()
    tracemalloc.start()
    sys.settrace(count)
    try:
        function()
        return lines, tracemalloc.get_traced_memory()[1]
    finally:
        sys.settrace(former)
        tracemalloc.stop()


def assert_same_work(nodes, request):
    def after_a_write(node):
        node.machine.write(b"other")  # so that no cached response serves
        request(node)

    (lines, size), (full_lines, full_size) = [work_of(partial(after_a_write, node)) for node in nodes]
    assert full_lines <= 2 * lines
    assert full_size <= size + 2 * MANY, "a reference to each key takes 8 bytes"


@pytest.fixture(scope="module")
def nodes():
    return Node(10).sorted(), Node(MANY).sorted()


TRANSACTION = rpc.TxnRequest(
    success=[{"request_range": NEWEST}, {"request_delete_range": {"key": b"flags/x", "range_end": b"flags/y"}}]
)
REQUESTS = {
    "keys": {"keys": b"flags/"},
    "usage": call("Usage", wire.UsageRequest(prefix=b"flags/")),
    "count": call("Range", rpc.RangeRequest(**EVENTS, count_only=True)),
    "oldest": call("Range", rpc.RangeRequest(**EVENTS, limit=10)),
    "newest": call("Range", rpc.RangeRequest(**NEWEST)),
    "transaction": write(request_operation(RequestKind.TXN, TRANSACTION)),
    "put with a lease": write(put_operation(rpc.PutRequest(key=b"flags/a", lease=LEASE))),
}


@pytest.mark.parametrize("name", REQUESTS)
def test_small_request_does_not_grow_with_the_store(nodes, name):
    assert_same_work(nodes, lambda node: node.ask(**REQUESTS[name]))


def test_newest_keys_of_the_previous_revision_do_not_grow_with_the_store(nodes):
    assert_same_work(
        nodes, lambda node: node.ask(**call("Range", rpc.RangeRequest(**NEWEST, revision=node.machine.revision)))
    )


def test_check_of_a_renewal_does_not_grow_with_the_lease(nodes):
    assert_same_work(nodes, lambda node: node.caller.require(permissions_of(rpc.LeaseKeepAliveRequest(ID=LEASE))))


def test_revocation_is_checked_against_a_key_that_is_just_being_attached():
    node = Node(300)
    node.caller.require(permissions_of(rpc.LeaseKeepAliveRequest(ID=LEASE)))
    node.machine.leases[LEASE].keys.add(b"foreign")
    assert node.caller.denial(permissions_of(rpc.LeaseRevokeRequest(ID=LEASE)))


@pytest.mark.parametrize("events", [3000, MANY], ids=["sorted by the read", "too many to sort"])
def test_long_list_has_one_revision_and_delays_no_short_one(events):
    node = Node(events)
    node.send(keys=b"events/")
    node.machine.write(b"events/later")
    assert node.ask(keys=b"flags/").values == [b"flags/a", b"flags/b", b"flags/c"]
    assert node.ask(keys=b"events/l").values == [b"events/later"]
    node.background.pop()()
    assert node.reply().values == [b"events/%06d" % n for n in range(events)]


@pytest.mark.parametrize("fields", [{"keys": b"events/"}, REQUESTS["count"]], ids=["keys", "count"])
def test_only_repeated_scans_start_the_sorter(fields):
    node = Node(MANY)
    for _ in range(3):
        node.send(**fields)
    node.server.sort()
    assert len(node.machine.index.changed) >= MANY
    for _ in range(10):
        node.send(**fields)
    node.machine.write(b"other")  # an idle node sorts anyway
    node.server.sort()
    assert not node.machine.index.changed


@pytest.mark.parametrize(
    "fields",
    [
        {**EVENTS, "count_only": True},
        {**EVENTS, "limit": _FIRST_KEYS, "keys_only": True},
        {**NEWEST, "keys_only": True},
    ],
    ids=["count", "oldest", "newest"],
)
def test_count_and_first_keys_have_one_revision_and_do_not_wait_for_the_sorter(nodes, fields):
    def response_in(reply):
        response = rpc.RangeResponse.FromString(reply.results[0].response)
        response.ClearField("header")
        return response

    request = call("Range", rpc.RangeRequest(**fields))
    node = Node(MANY)
    node.send(**request)
    node.machine.write(b"events/")
    node.machine.write(b"events/later")
    node.background.pop()()
    assert response_in(node.reply()) == response_in(nodes[1].ask(**request))


def test_only_a_count_scans_once_the_sorter_has_started():
    node = Node(MANY)
    node.server.sorter.hurry()
    node.send(**call("Range", rpc.RangeRequest(**NEWEST, keys_only=True)))
    assert not node.background
    node.send(**REQUESTS["count"])
    node.background.pop()()
    assert rpc.RangeResponse.FromString(node.reply().results[0].response).count == MANY
    node.server.sort()
    assert len(rpc.RangeResponse.FromString(node.reply().results[0].response).kvs) == 10


def test_usage_does_not_wait_for_the_sorter():
    node = Node(MANY)
    node.send(**call("Usage", wire.UsageRequest()))
    assert [(part.name, part.keys) for part in node.usage_reply().parts] == [(b"events/", MANY), (b"flags/", 3)]


def test_usage_that_turns_from_the_index_to_a_scan_counts_each_readable_key_once():
    node = Node(MANY, [b"events/00000", b"events/01", b"flags/b"])
    node.send(**call("Usage", wire.UsageRequest()))
    assert node.usage_reply().keys == 10 + 10_000 + 1


def test_usage_continues_with_a_new_copy_of_the_index(nodes, monkeypatch):
    monkeypatch.setattr("raftkv.server.services.kv.space._KEYS_PER_COPY", 300)
    nodes[1].send(**call("Usage", wire.UsageRequest(prefix=b"events/001")))
    assert nodes[1].usage_reply().keys == 1000


def test_usage_counts_keys_that_have_replaced_others_while_it_waited():
    node = Node(300)
    with Host.lock:
        node.send(**call("Usage", wire.UsageRequest(prefix=b"events/")))
        node.machine.run(request_operation(RequestKind.DELETE_RANGE, rpc.DeleteRangeRequest(**EVENTS)))
        for number in range(250):
            node.machine.write(b"events/new-%d" % number)
    assert node.usage_reply().keys == 250


@pytest.mark.parametrize("events", [30, 3000])
@pytest.mark.parametrize(("prefix", "count"), [(b"", 12), (b"events/", 11), (b"events/000011", 1), (b"\xff", 0)])
def test_usage_counts_only_the_keys_that_the_user_may_read(events, prefix, count):
    node = Node(events, [b"events/00001", b"events/000025", b"flags/b", b"\xff"])
    node.send(**call("Usage", wire.UsageRequest(prefix=prefix)))
    assert node.usage_reply().keys == count
