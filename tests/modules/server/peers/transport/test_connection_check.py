"""What counts as a response on a new connection, and what the algorithm is told of it."""

import queue
import socket
from dataclasses import replace

import pytest

from raftkv.common.rpc.transports import TRANSPORTS
from raftkv.core.raft.messages import AppendEntriesReply
from raftkv.core.raft.types import Config
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.transport.connection_check import ConnectionCheck
from raftkv.server.peers.transport.conversion import reply_from_wire, reply_to_wire
from raftkv.server.peers.transport.probe import identify
from raftkv.wire import raft_pb2 as wire
from tests.support.compiled import plain_only
from tests.support.fake_host import fake_node
from tests.support.processes import free_port, wait_until

PROCESS = b"p" * 16


@pytest.fixture
def node():
    with fake_node() as node:
        node.host.membership = replace(node.host.membership, process=PROCESS)
        yield node


def process_at(address, transport, timeout=30.0):
    results = queue.SimpleQueue()
    identify(None, transport, address, timeout, results.put)
    return results.get(timeout=60)


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_error_is_a_response_without_a_process(node, transport):
    assert process_at(node.address, transport) == PROCESS
    node.peer_calls.needs_proof = lambda: True
    assert process_at(node.address, transport) == b""


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_refused_or_silent_connection_is_no_response(transport):
    assert process_at(f"127.0.0.1:{free_port()}", transport) is None
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert process_at(f"127.0.0.1:{silent.getsockname()[1]}", transport, timeout=0.2) is None


def test_reply_has_the_results_of_new_connections():
    reply = AppendEntriesReply(2, 1, 1, True, 1, cannot_connect=True, reached=(3, 5))
    data = reply_to_wire(reply).SerializeToString()
    assert reply_from_wire(wire.AppendEntriesReply.FromString(data), 2, 1) == reply


class FakeRaft:
    """Asks once for a connection to member 1."""

    def __init__(self):
        self.now, self.config, self.election_timeout = 0.0, Config(), 6.0
        self.wanted, self.responses = [1], []

    def connections_to_open(self):
        wanted, self.wanted = self.wanted, []
        return wanted

    def responded_on_new_connection(self, peer, could_be_elected):
        self.responses.append((peer, could_be_elected))


def responses(membership, pings, seconds_since_pings=0.0):
    raft = FakeRaft()
    check = ConnectionCheck(raft)
    for process in pings:
        check.pinged(1, process)
    check.tick(membership)
    wait_until(lambda: check._responses, "the response")
    raft.now += seconds_since_pings
    check.tick(membership)
    check.close()
    return raft.responses


@plain_only
@pytest.mark.parametrize(
    ("pings", "seconds", "expected"),
    [
        pytest.param([PROCESS], 1, [(1, True)], id="the peer"),
        pytest.param([PROCESS, b"copy"], 1, [(1, True)], id="the peer, while a copy pings too"),
        pytest.param([PROCESS], 6, [(1, False)], id="a peer whose own connection has failed"),
        pytest.param([b"another"], 1, [], id="a stranger at the peer's address"),
    ],
)
def test_pings_show_who_has_responded(node, pings, seconds, expected):
    assert responses(Membership(2, {1: node.address, 2: "127.0.0.1:1"}), pings, seconds) == expected


@plain_only
def test_member_that_moves_is_called_at_its_former_address_too(node):
    addresses = {1: f"127.0.0.1:{free_port()}", 2: "127.0.0.1:1"}
    assert responses(Membership(2, addresses, former_addresses={1: (node.address,)}), [PROCESS]) == [(1, True)]
