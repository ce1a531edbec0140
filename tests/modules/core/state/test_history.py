"""Reads of old revisions, and the changes since: compared with copies of the keys."""

import random
from dataclasses import replace

import pytest

from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import Code, Operation
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.common.rpc.errors import RpcError
from raftkv.core.state import history as history_module
from raftkv.core.state.etcd.ranges import copy_ranges, read_range, takes_long
from raftkv.core.state.history import CHANGE_BYTES, History
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.record import mod_revision_of, pack_head
from raftkv.core.state.snapshot_format import decode
from raftkv.wire.etcd.rpc_pb2 import CompactionRequest, DeleteRangeRequest, RangeRequest
from tests.support.long_tests import slow_variants
from tests.support.request_machine import SETTINGS, Machine
from tests.support.snapshots import BytesSource, encoded

KEYS = [b"a", b"b", b"c", b"d"]


def keys_at(machine, revision):
    """As etcd counts revisions."""
    found = read_range(machine, RangeRequest(key=b"a", range_end=b"z", revision=revision))
    one_by_one = [read_range(machine, RangeRequest(key=key, revision=revision)) for key in KEYS]
    assert [kv for each in one_by_one for kv in each.kvs] == [*found.kvs]
    assert found.count == len(found.kvs)
    page = RangeRequest(key=b"b", range_end=b"d", revision=revision, limit=1)
    expected = [kv for kv in found.kvs if b"b" <= kv.key < b"d"]
    for store in (machine, copy_ranges(machine, page)):
        response = read_range(store, page)
        assert ([*response.kvs], response.count, response.more) == (expected[:1], len(expected), len(expected) > 1)
    page = RangeRequest(key=b"a", range_end=b"z", revision=revision, limit=3, sort_order="DESCEND")
    for store in (machine, copy_ranges(machine, page)):
        response = read_range(store, page)
        assert ([*response.kvs], response.count, response.more) == (found.kvs[::-1][:3], found.count, found.count > 3)
    return {kv.key: (kv.value, kv.mod_revision, kv.version) for kv in found.kvs}


@pytest.mark.parametrize("seed", range(10))
@slow_variants
def test_each_revision_since_the_compaction_can_be_read(seed, monkeypatch):
    monkeypatch.setattr(history_module, "_CHUNK_CHANGES", [1, 3, 7, 20, 4096][seed % 5])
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
        with pytest.raises(RpcError) as failed:
            keys_at(each, oldest - 1)
        assert failed.value.kind is errors.COMPACTED


def test_history_begins_in_the_same_way_after_a_restart_from_an_early_snapshot():
    """The snapshot is of a state without settings for the history and without a write."""
    early = StateMachine()
    restored = StateMachine()
    restored.restore(decode(BytesSource(encoded(early)[1]))[1])
    assert restored.history.compacted == early.history.compacted
    assert [*restored.history.changes(0)] == [*early.history.changes(0)]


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


def trimmed(changes, max_changes, max_size):
    """The revision at which earlier versions compact these changes, each a revision and the size that it counts."""
    end = max(len(changes) - max_changes, 0)
    while end < len(changes) - 1 and sum(size for _, size in changes[end:]) > max_size:
        end += 1
    return changes[end][0]


@pytest.mark.parametrize("seed", range(12))
def test_limits_drop_the_same_changes_however_the_history_is_divided(seed, monkeypatch):
    """Members divide it differently after a restart, and those of earlier versions not at all."""
    monkeypatch.setattr(history_module, "_CHUNK_CHANGES", [1, 5, 16, 4096][seed % 4])
    rng, history, plain = random.Random(seed), History(), []
    for revision in range(1, 200):
        for _ in range(rng.choice([0, 1, 1, 1, 2, 12])):
            previous = rng.choice([None, bytes(24), bytes(rng.randrange(24, 900))])
            history.add(b"k", pack_head(1, revision, 1), previous)
            plain.append((revision, CHANGE_BYTES + len(previous or b"")))
        before, copy, copied = history.compacted, history.copy(), [*history.changes(0)]
        history.trim(40, 9000, lambda: None)
        if history.compacted != before:
            oldest = trimmed(plain, 40, 9000)
            assert history.compacted == oldest
            plain = [(each, size if each > oldest else CHANGE_BYTES) for each, size in plain if each >= oldest]
        found = [(mod_revision_of(record), CHANGE_BYTES + len(old or b"")) for _, record, old in history.changes(0)]
        assert (found, history.size) == (plain, sum(size for _, size in plain))
        assert [*copy.changes(0)] == copied
    assert history.compacted > 150


def long_history(count):
    machine = Machine(replace(SETTINGS, max_history_changes=10**9, max_history_bytes=1 << 29))
    for begin in range(0, count, 1000):
        machine.run(*(Operation(Code.SET, b"%03d" % (number % 700), b"v") for number in range(begin, begin + 1000)))
    return machine


def test_another_thread_reads_a_page_if_much_has_changed_since_its_revision():
    machine = long_history(10_000)
    old, recent = (RangeRequest(key=b"0", range_end=b"9", limit=5, revision=each) for each in (701, 9900))
    assert (takes_long(machine, old), takes_long(machine, recent)) == (True, False)
    page = read_range(copy_ranges(machine, old), old)
    assert (page.count, [kv.mod_revision for kv in page.kvs]) == (700, [2, 3, 4, 5, 6])


def test_dropped_changes_are_freed_in_steps_also_if_a_copy_was_their_last_owner():
    history = long_history(30_000).history
    copy = history.copy()
    history.compact(30_000)
    steps = sum(1 for _ in iter(history.free_a_chunk, False))
    assert steps > 4
    del copy
    assert sum(1 for _ in iter(history.free_a_chunk, False)) == steps
