"""Reads of old revisions, and the changes since: compared with copies of the keys."""

import random

import pytest

from raftkv.protocol.errors import RequestError, RequestFailed
from raftkv.protocol.operations import Code, Operation
from raftkv.protocol.requests import RequestKind, request_operation
from raftkv.state.etcd.ranges import read_range
from raftkv.state.history import History
from raftkv.state.machine import StateMachine
from raftkv.state.snapshot_format import decode
from raftkv.wire.etcd.rpc_pb2 import CompactionRequest, DeleteRangeRequest, RangeRequest
from tests.support.request_machine import Machine
from tests.support.snapshots import BytesSource, encoded

KEYS = [b"a", b"b", b"c", b"d"]


def keys_at(machine, revision):
    """As etcd counts revisions."""
    found = read_range(machine, RangeRequest(key=b"a", range_end=b"z", revision=revision))
    one_by_one = [read_range(machine, RangeRequest(key=key, revision=revision)) for key in KEYS]
    assert [kv for each in one_by_one for kv in each.kvs] == [*found.kvs]
    return {kv.key: (kv.value, kv.mod_revision, kv.version) for kv in found.kvs}


@pytest.mark.parametrize("seed", range(10))
def test_each_revision_since_the_compaction_can_be_read(seed):
    rng, machine, copies = random.Random(seed), Machine(), {}
    for number in range(80):
        key = rng.choice(KEYS)
        if rng.random() < 0.7:
            machine.write(key, b"%d" % number)
        elif rng.random() < 0.5:
            machine.run(Operation(Code.DELETE, key))
        else:
            several = DeleteRangeRequest(key=b"a", range_end=rng.choice(KEYS) + b"x")
            machine.run(request_operation(RequestKind.DELETE_RANGE, several))
        copies[machine.revision + 1] = keys_at(machine, 0)
    oldest = rng.choice([revision for revision in copies if revision > 5])
    machine.run(request_operation(RequestKind.COMPACT, CompactionRequest(revision=oldest)))
    restored = StateMachine()
    restored.restore(decode(BytesSource(encoded(machine)[1]))[1])
    for each in (machine, restored):
        for revision, keys in copies.items():
            if revision >= oldest:
                assert keys_at(each, revision) == keys, revision
        with pytest.raises(RequestFailed) as failed:
            keys_at(each, oldest - 1)
        assert failed.value.error is RequestError.COMPACTED


def test_history_begins_in_the_same_way_after_a_restart_from_an_early_snapshot():
    """The snapshot is of a state without settings for the history and without a write."""
    early = StateMachine()
    restored = StateMachine()
    restored.restore(decode(BytesSource(encoded(early)[1]))[1])
    assert restored.history == early.history


def test_revision_that_exceeds_the_limits_is_compacted_once(monkeypatch):
    """Compacting it again at each entry would slow down all writes."""
    compact, compacted = History.compact, []

    def noted(history, revision):
        compacted.append(revision)
        compact(history, revision)

    monkeypatch.setattr(History, "compact", noted)
    machine = Machine()
    for number in range(300):
        machine.write(b"%d" % number)
    compacted.clear()
    machine.run(request_operation(RequestKind.DELETE_RANGE, DeleteRangeRequest(key=b"\0", range_end=b"\0")))
    large = machine.revision
    for number in range(99):
        machine.write(b"%d" % number)
    assert (compacted, len(machine.history)) == ([large], 300 + 99)
    machine.write(b"last")
    assert (compacted, len(machine.history)) == ([large, large + 1], 100)
