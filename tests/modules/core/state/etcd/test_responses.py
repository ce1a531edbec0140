"""Large responses of ranges and transactions are encoded later, in pieces."""

import random
import tracemalloc

import pytest

from raftkv.core.state.etcd import key_values, responses
from raftkv.core.state.etcd.leases import LeaseRecord
from raftkv.core.state.etcd.ranges import read_range
from raftkv.core.state.etcd.responses import LargeResponse, range_response
from raftkv.core.state.etcd.transactions import transact
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.compiled import plain_only
from tests.support.long_tests import slow_variants
from tests.support.request_machine import Machine

EVERYTHING = {"key": b"\0", "range_end": b"\0"}


def filled(keys, largest=2000):
    machine, rng = Machine(), random.Random(1)
    machine.leases[-7] = LeaseRecord(10)
    for number in range(keys):
        machine.revision += 1
        value = rng.choice([b"", b"v" * rng.randrange(200), b"v" * largest + rng.randbytes(rng.randrange(2))])
        machine.put(b"%04d" % number, value, rng.choice([0, -7]), machine.revision)
    return machine


def encoded(large):
    """Both ways of encoding agree."""
    assert isinstance(large, LargeResponse)
    if large.has_copies:
        large.read_copies()
    list(large.measure())
    whole = b"".join(large.pieces())
    assert (large.encode(), large.encoded_size()) == (whole, len(whole))
    return whole


def get(**fields):
    return rpc.RequestOp(request_range=rpc.RangeRequest(**fields))


@pytest.mark.parametrize(
    "options",
    [{}, {"limit": 150}, {"keys_only": True}, {"revision": 2400}, {"sort_target": "VALUE", "sort_order": "DESCEND"}],
)
def test_pieces_are_the_response_as_it_was_at_the_read(options):
    machine, request = filled(2500), rpc.RangeRequest(**EVERYTHING, **options)
    expected, large = read_range(machine, request), range_response(machine, request)
    expected.header.revision = large.header.revision = 7
    machine.write(b"0100", b"later")
    assert encoded(large) == expected.SerializeToString()
    assert max(map(len, large.pieces())) < key_values.PIECE_BYTES + 5000


@slow_variants
@pytest.mark.parametrize("descends", [False, True])
@pytest.mark.parametrize("limit", [0, 900, 2000])
def test_many_long_values_are_sorted_whole_and_stably(descends, limit):
    machine = filled(2500)
    order = "DESCEND" if descends else "ASCEND"
    found = read_range(machine, rpc.RangeRequest(**EVERYTHING, sort_target="VALUE", sort_order=order, limit=limit))
    by_key = read_range(machine, rpc.RangeRequest(**EVERYTHING)).kvs
    expected = sorted(by_key, key=lambda item: item.value, reverse=descends)[: limit or None]
    assert [item.key for item in found.kvs] == [item.key for item in expected]


@plain_only
def test_large_response_of_a_transaction_has_the_bytes_of_the_message(monkeypatch):
    put = rpc.RequestOp(request_put=rpc.PutRequest(key=b"0005", value=b"new", prev_kv=True))
    delete = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"0100", range_end=b"0200"))
    inner = [get(**EVERYTHING), delete, get(key=b"none"), get(**EVERYTHING, revision=1400, limit=1100)]
    nested = rpc.RequestOp(request_txn=rpc.TxnRequest(success=inner))
    last = [get(**EVERYTHING, limit=500), get(**EVERYTHING, min_mod_revision=9999), get(**EVERYTHING), get(key=b"0005")]
    request = rpc.TxnRequest(success=[get(key=b"0005"), get(**EVERYTHING), put, nested, *last])
    machine = filled(1500)
    large = transact(machine, request)
    machine.write(b"0300", b"later")
    monkeypatch.setattr(responses, "SMALL_BYTES", 1 << 30)
    monkeypatch.setattr(responses, "takes_long", lambda *_: False)
    assert encoded(large) == transact(filled(1500), request).SerializeToString()


@plain_only
def test_transaction_with_too_many_keys_to_read_still_writes(monkeypatch):
    monkeypatch.setattr(responses, "MAX_KEYS_OF_TRANSACTION", 150)
    machine, put = filled(100), rpc.RequestOp(request_put=rpc.PutRequest(key=b"k", value=b"v"))
    assert transact(machine, rpc.TxnRequest(success=[*[get(**EVERYTHING)] * 3, put])).has_too_many_keys
    assert machine.get(b"k") == b"v"


@plain_only
@pytest.mark.parametrize("fields", [{"min_mod_revision": 10**6}, {"sort_target": "VALUE", "limit": 1}])
def test_keys_that_a_range_visits_count_even_if_it_returns_few(monkeypatch, fields):
    monkeypatch.setattr(responses, "MAX_KEYS_OF_TRANSACTION", 150)
    assert transact(filled(100), rpc.TxnRequest(success=[get(**EVERYTHING, **fields)] * 3)).has_too_many_keys


@plain_only
def test_only_the_keys_of_its_ranges_count_towards_the_limit_of_a_transaction(monkeypatch):
    monkeypatch.setattr(responses, "MAX_KEYS_OF_TRANSACTION", 4000)
    put = rpc.RequestOp(request_put=rpc.PutRequest(key=b"k", value=b"v"))
    large = transact(filled(5000, 10), rpc.TxnRequest(success=[put, *[get(key=b"0000", range_end=b"1100")] * 3]))
    _, *ranges = rpc.TxnResponse.FromString(encoded(large)).responses
    assert [len(each.response_range.kvs) for each in ranges] == [1100] * 3


@pytest.mark.parametrize("target", ["KEY", "VALUE"])
def test_response_that_is_not_read_takes_little_memory(target):
    machine = Machine()
    for number in range(200):
        machine.put(b"%03d" % number, bytes(200_000), 0, 1)
    tracemalloc.start()
    try:
        large = transact(machine, rpc.TxnRequest(success=[get(**EVERYTHING, sort_target=target)]))
        list(large.measure())
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < large.encoded_size() / 20
