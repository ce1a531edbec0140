"""Members compare their states only within one cluster and one version of the hash."""

from queue import SimpleQueue

import pytest

from raftkv.core.replica.comparison import NO_REPLY, HashRequest
from raftkv.core.state.state_hash import HASH_VERSION
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.transport.hash_exchange import HashSender, hash_request_from_wire
from raftkv.wire import raft_pb2 as wire
from tests.support.processes import free_addresses

CLUSTER = b"c" * 16
ADDRESSES = {1: "127.0.0.1:1", 2: "127.0.0.1:2"}


def received(cluster=CLUSTER, own_cluster=CLUSTER, recipient=1, version=HASH_VERSION):
    identity = Membership(2, ADDRESSES, cluster).identity_for(recipient)
    request = wire.CompareStateRequest(identity=identity, hash_version=version, index=7, invites=True, announces=True)
    return hash_request_from_wire(request, Membership(1, ADDRESSES, own_cluster))


def test_request_of_a_peer_is_decoded():
    assert received() == HashRequest(7, invites=True, announces=True)


@pytest.mark.parametrize(
    "odd",
    [{"cluster": b"d" * 16}, {"cluster": b"", "own_cluster": b""}, {"recipient": 3}, {"version": HASH_VERSION + 1}],
)
def test_request_whose_hash_is_not_comparable_gets_none(odd):
    assert received(**odd) is None


def test_peer_that_is_down_counts_as_one_without_a_hash():
    replies = SimpleQueue()
    membership = Membership(1, dict(enumerate(free_addresses(2), 1)), CLUSTER)
    HashSender(5.0, lambda *reply: replies.put(reply)).ask(membership, 2, HashRequest(7))
    assert replies.get(timeout=30) == (2, NO_REPLY)
