"""An unexpected exception in any thread of a node stops that node, and no other."""

import threading
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue

import grpc
import pytest

from raftkv import RaftNode, embedded
from raftkv.common.rpc import StatusCode
from raftkv.server.peers.bootstrap.types import Misplaced
from raftkv.server.peers.transport.probe import seems_stopped
from raftkv.server.services.member_calls import call_member
from raftkv.wire.raft_pb2 import StatusRequest
from tests.support.compiled import plain_only
from tests.support.processes import free_addresses, wait_until

BUG = ZeroDivisionError("a bug")


def raise_bug(*_):
    raise BUG


def report_another_member():
    raise Misplaced("is not the member that the cluster has at its address")


def break_watches(node):
    node.server.watches.run_round = raise_bug
    node.server.watches._wake.set()


def call_itself(node):
    call_member(node.host, node.host.membership.address_of(1), "Status", StatusRequest(), raise_bug)


FAULTS = {
    "leases": lambda node: setattr(node.server.leases.lessor, "_read_leases", raise_bug),
    "watches": break_watches,
    "history": lambda node: setattr(node.server.retention, "tick", raise_bug),
    "ticks": lambda node: setattr(node._disk, "tick", raise_bug),
    "budget": lambda node: setattr(node._sizer.monitor, "measure", raise_bug),
    "deadline-reaper": lambda node: setattr(node.server.response_budget, "disconnect_stuck", raise_bug),
    "timer": lambda node: setattr(node.lock, "_sleep", raise_bug),
    "checks": lambda node: setattr(node._checks, "_needs_tick", raise_bug),
    "snapshot": lambda node: node._snapshot_thread._jobs.put(raise_bug),
    "clients": lambda node: node.listener.client_loop.submit(raise_bug),
    "acceptor": lambda node: node.listener._rpc._acceptor_loop.submit(raise_bug),
    "pool": lambda node: node.listener.run_in_background(raise_bug),
    "stream of a loop": lambda node: node.listener.client_loop.submit(lambda: call_itself(node)),
    "stream of a pool": lambda node: node.listener.run_in_background(lambda: call_itself(node)),
}


def assert_stops(node):
    wait_until(lambda: node.error, "the node has an error", 10)
    assert node.error is BUG
    wait_until(lambda: seems_stopped(node.address), "the node closes its port", 10)
    assert node.status().role == "unreachable"
    with pytest.raises(OSError, match="node 1 has stopped by itself: a bug"):
        node.close()


@plain_only
@pytest.mark.parametrize("thread", FAULTS)
def test_exception_in_a_thread_stops_the_node(tmp_path, thread):
    node = RaftNode(1, free_addresses(1), tmp_path)
    FAULTS[thread](node._node)
    assert_stops(node)


def test_other_nodes_of_the_process_go_on(tmp_path):
    first, second, third = free_addresses(3)
    with RaftNode(1, first, tmp_path / "earlier") as earlier:
        node = RaftNode(1, second, tmp_path / "failing")
        with RaftNode(1, third, tmp_path / "later") as later:
            FAULTS["stream of a loop"](node._node)
            assert_stops(node)
            earlier.client().set("k", "v")
            later.client().set("k", "v")


def test_node_stops_even_if_the_system_refuses_further_threads(tmp_path, monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    node = RaftNode(1, free_addresses(1), tmp_path)
    monkeypatch.setattr(threading.Thread, "start", refuse)
    FAULTS["ticks"](node._node)
    assert_stops(node)


def test_exception_during_a_restart_stops_the_node(tmp_path, monkeypatch):
    node = RaftNode(1, free_addresses(1), tmp_path)
    monkeypatch.setattr(embedded, "locate", raise_bug)
    node._node.listener.run_in_background(report_another_member)
    assert_stops(node)


def test_threads_of_a_restarted_node_stop_it_too(tmp_path):
    node = RaftNode(1, free_addresses(1), tmp_path)
    first = node._node
    first.listener.run_in_background(report_another_member)
    wait_until(lambda: node._node is not first and node.is_leader, "the node has restarted")
    node.client().set("k", "v")
    FAULTS["stream of a pool"](node._node)
    assert_stops(node)


@pytest.mark.parametrize("thread", ["clients", "stream of a loop"])
def test_node_on_grpcio_stops_too(tmp_path, thread):
    node = RaftNode(1, free_addresses(1), tmp_path, {"TRANSPORT": "grpcio"})
    FAULTS[thread](node._node)
    assert_stops(node)


class OtherProgram(grpc.GenericRpcHandler):
    """Responds to every call with bytes that are no message."""

    def service(self, details):
        return grpc.stream_stream_rpc_method_handler(lambda requests, context: iter([b"\xff"]))


@pytest.mark.parametrize("transport", ["builtin", "grpcio"])
def test_other_program_at_a_members_address_does_not_stop_the_node(tmp_path, transport):
    own, other = free_addresses(2)
    server = grpc.server(ThreadPoolExecutor(4), [OtherProgram()])
    server.add_insecure_port(other)
    server.start()
    try:
        with RaftNode(1, [own, other], tmp_path, {"TRANSPORT": transport}) as node:
            ends = SimpleQueue()
            call_member(node._node.host, other, "Status", StatusRequest(), lambda *end: ends.put(end))
            message, status = ends.get(timeout=10)
            assert (message, status.code) == (b"", StatusCode.UNAVAILABLE)
    finally:
        server.stop(0).wait()
