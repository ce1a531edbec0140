"""A cluster of three nodes for all tests of a module that do not harm it, and its clients."""

from unittest import mock

import grpc
import pytest

from raftkv import Client
from raftkv.client.pipeline.blocking import BlockingDriver
from raftkv.client.pipeline.calls import PENDING
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.processes import Cluster


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), 3, is_forked=True) as nodes:
        nodes.start()
        nodes.leader()
        yield nodes


@pytest.fixture
def addresses(nodes):
    """A timed `acquire` and `close` give the cluster a second to respond, which an election on a busy machine exceeds.
    Not by `monkeypatch`, which some tests undo."""
    with (
        mock.patch("raftkv.client.coordination.holds.waiting._RESPONSE_S", 10.0),
        mock.patch("raftkv.client.coordination.holds.leases._CLOSE_S", 10.0),
    ):
        yield nodes.addresses


@pytest.fixture
def client(addresses):
    with Client(addresses) as client:
        yield client


@pytest.fixture
def no_exchanges():
    """The connection always seems busy, so each call passes through `RemoteStore.finish`, where a test can fail it."""
    with mock.patch.object(BlockingDriver, "exchange", return_value=PENDING):
        yield


def call_lease(client, method, **fields):
    """Call a method of etcd's service Lease, as another program would."""
    with grpc.insecure_channel(client.members()[0].address) as channel:
        request = getattr(rpc, f"{method}Request")(**fields).SerializeToString()
        response = channel.unary_unary(f"/etcdserverpb.Lease/{method}")(request, timeout=30)
    return getattr(rpc, f"{method}Response").FromString(response)


def leases(client):
    return {lease.ID for lease in call_lease(client, "LeaseLeases").leases}
