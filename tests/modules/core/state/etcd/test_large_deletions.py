"""Very many keys are deleted in one revision, with pauses for heartbeats."""

import random
from itertools import pairwise

import pytest

from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.core.state.etcd.leases import LeaseRecord
from raftkv.core.state.etcd.ranges import keys_in
from raftkv.core.state.etcd.responses import LargeResponse
from raftkv.core.state.key_index import sorted_in_pieces
from raftkv.core.state.record import version_of
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.request_machine import Machine

KEYS = [b"k%04d" % number for number in range(4500)]
RANGE = {"key": b"k", "range_end": b"l"}
DELETIONS = {
    "range": request_operation(RequestKind.DELETE_RANGE, rpc.DeleteRangeRequest(**RANGE)),
    "transaction": request_operation(
        RequestKind.TXN,
        rpc.TxnRequest(compare=[{**RANGE, "version": 1}], success=[{"request_delete_range": RANGE}]),
    ),
    "lease": request_operation(RequestKind.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=7)),
}


@pytest.fixture
def machine():
    machine = Machine()
    machine.leases[7] = LeaseRecord(60)
    machine.revision += 1
    for key in random.Random(1).sample(KEYS, len(KEYS)):
        machine.put(key, key * 10, 7, machine.revision)
    machine.write(b"other")
    return machine


@pytest.mark.parametrize("is_saving", [False, True])
@pytest.mark.parametrize("operation", DELETIONS.values(), ids=DELETIONS)
def test_deletion_pauses_and_has_one_revision(machine, operation, is_saving):
    only_other = Machine()
    only_other.write(b"other")
    frozen = machine.freeze() if is_saving else None
    before, counts = machine.revision, [len(machine)]
    machine.pause = lambda: counts.append(len(machine))
    machine.run(operation)
    assert counts[-1] == 1
    assert max(earlier - later for earlier, later in pairwise(counts)) <= 1000
    assert (machine.revision, machine.state_bytes) == (before + 1, only_other.state_bytes)
    assert keys_in(machine, b"\0", b"\0") == [b"other"]
    changes = list(machine.history.changes(machine.history.position_of(before + 1)))
    assert [(change.key, version_of(change.record)) for change in changes] == [(key, 0) for key in KEYS]
    assert not any(lease.keys for lease in machine.leases.values())
    if frozen:
        assert (len(frozen.records), len(frozen.leases[7].keys)) == (len(KEYS) + 1, len(KEYS))


@pytest.mark.parametrize("is_being_sorted", [False, True])
@pytest.mark.parametrize(("begin", "end"), [(0, 3000), (700, 3900), (2000, 4500), (0, 4500)])
def test_sorted_index_lacks_exactly_the_deleted_range(machine, begin, end, is_being_sorted):
    index = machine.index
    index.merge(len(index.changed))
    before = index.frozen(b"", None)
    copy = machine.all_keys()
    if is_being_sorted:
        index.begin_copy()
    request = rpc.DeleteRangeRequest(key=KEYS[begin], range_end=KEYS[end - 1] + b"\0")
    machine.run(request_operation(RequestKind.DELETE_RANGE, request))
    if is_being_sorted:
        index.replace([sorted_in_pieces(copy, machine.pause)], 0)
    machine.write(KEYS[2500])
    expected = [*KEYS[:begin], KEYS[2500], *KEYS[end:], b"other"]
    assert (list(index.keys(b"", None)), index.count(b"", None)) == (expected, len(expected))
    assert list(before.keys(b"", None)) == [*KEYS, b"other"]


def message_of(large, kind):
    assert isinstance(large, LargeResponse)
    list(large.measure())
    whole = b"".join(large.pieces())
    assert (large.encode(), large.encoded_size()) == (whole, len(whole))
    return kind.FromString(whole)


def test_previous_values_are_encoded_later(machine):
    [result] = machine.run(request_operation(RequestKind.DELETE_RANGE, rpc.DeleteRangeRequest(**RANGE, prev_kv=True)))
    response = message_of(result.response, rpc.DeleteRangeResponse)
    assert response.deleted == len(KEYS)
    assert [(kv.key, kv.value, kv.lease) for kv in response.prev_kvs] == [(key, key * 10, 7) for key in KEYS]


def test_previous_values_have_their_place_in_a_transaction(machine):
    nested = {"success": [{"request_delete_range": {**RANGE, "prev_kv": True}}]}
    operations = [
        {"request_delete_range": {"key": KEYS[0]}},
        {"request_txn": nested},
        {"request_range": {"key": b"other"}},
    ]
    [result] = machine.run(request_operation(RequestKind.TXN, rpc.TxnRequest(success=operations)))
    one, many, read = message_of(result.response, rpc.TxnResponse).responses
    assert (one.response_delete_range.deleted, list(one.response_delete_range.prev_kvs)) == (1, [])
    assert [kv.key for kv in many.response_txn.responses[0].response_delete_range.prev_kvs] == KEYS[1:]
    assert [kv.key for kv in read.response_range.kvs] == [b"other"]
