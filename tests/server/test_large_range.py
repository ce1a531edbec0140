"""Large answers to ranges are encoded in pieces."""

import tracemalloc

import pytest

from raftkv.server import large_range
from raftkv.server.large_range import LargeRange, read_any_range
from raftkv.state.etcd.ranges import read_range
from raftkv.testing import RaftCluster
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.compiled import plain_only
from tests.support.etcd_calls import Calls
from tests.support.request_machine import Machine

EVERYTHING = {"key": b"\0", "range_end": b"\0"}


@plain_only
@pytest.mark.parametrize(
    "options",
    [{}, {"limit": 150}, {"keys_only": True}, {"revision": 100}, {"sort_target": "VALUE", "sort_order": "DESCEND"}],
)
def test_pieces_are_the_answer_as_it_was_at_the_read(monkeypatch, options):
    monkeypatch.setattr(large_range, "PIECE_BYTES", 200)
    machine, request = Machine(), rpc.RangeRequest(**EVERYTHING, **options)
    for number in range(200):
        machine.write(b"%03d" % number, b"v" * (number % 50))
    expected, large = read_range(machine, request), read_any_range(machine, request)
    expected.header.revision = large.header.revision = 7
    machine.write(b"100", b"later")
    large.measure()
    pieces = [*large.pieces()]
    assert rpc.RangeResponse.FromString(b"".join(pieces)) == expected
    assert large.size == sum(map(len, pieces))
    assert max(map(len, pieces)) < 400


def test_answer_that_is_not_read_takes_little_memory():
    machine = Machine()
    for number in range(200):
        machine.put(b"%03d" % number, bytes(200_000), 0, 1)
    tracemalloc.start()
    try:
        large = read_any_range(machine, rpc.RangeRequest(**EVERYTHING))
        assert isinstance(large, LargeRange)
        large.measure()
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < large.size / 5


@pytest.mark.parametrize("transport", ["builtin", "grpcio"])
def test_large_answer_arrives_whole_through_both_apis(transport):
    values = {b"large/%02d" % number: bytes([number]) * 150_000 for number in range(20)}
    with RaftCluster(1, {"TRANSPORT": transport}) as cluster:
        client = cluster.client(timeout=30)
        with Calls(cluster.addresses[0]) as calls:
            for key, value in values.items():
                client.set(key, value)
            response = calls.KV.Range(key=b"large/", range_end=b"large0")
            assert ({kv.key: kv.value for kv in response.kvs}, response.count) == (values, 20)
            assert response.header.revision > 20
            assert {entry.key: entry.value for entry in client.range(prefix="large/")} == values
