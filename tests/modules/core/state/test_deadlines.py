"""Keys with deadlines in the state machine."""

import random
import tracemalloc

import pytest

from raftkv.common.protocol import errors
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.operations import DONE, Operation, Result, Status, encode_arguments
from raftkv.common.protocol.requests import ENDS_WITH_KEYS, RequestKind, request_operation
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.deadlines.clock import ClockEntry
from raftkv.core.state.deadlines.expiry import KEYS_PER_ENTRY
from raftkv.core.state.deadlines.index import DeadlineIndex, deadline_of
from raftkv.core.state.etcd.leases import encode_renewals
from raftkv.core.state.store import DEADLINE_BYTES, NOT_DONE
from raftkv.core.state.term_settings import encode_version
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.long_tests import slow_test
from tests.support.machines import digest_of, record_of
from tests.support.workers import Workplace


def run(machine, *arguments):
    return machine.run(*[Operation(*encode_arguments(each)) for each in arguments])


def advance(machine, time_ms):
    machine.enter(EntryKind.SETTINGS, ClockEntry(None).encode(), time_ms)


def transact(machine, *success, compare=()):
    return machine.run(request_operation(RequestKind.TXN, rpc.TxnRequest(compare=compare, success=success)))[0]


@pytest.fixture
def machine():
    """The key `k` ends at 10 s, behind others."""
    machine = Workplace(9)
    run(machine, *[ops.SetWithTtl(b"%d" % n, b"", 9) for n in range(9)], ops.SetWithTtl(b"k", b"7", 10))
    return machine


@pytest.mark.parametrize(
    ("operation", "before", "after"),
    [
        (ops.Delete(b"k"), DONE, NOT_DONE),
        (ops.SetIfAbsent(b"k", b""), NOT_DONE, DONE),
        (ops.CompareAndSet(b"k", b"", expected=b"7"), DONE, NOT_DONE),
        (ops.Expire(b"k", 5), DONE, NOT_DONE),
        (ops.IncrementWithTtl(b"k", b"1", 5), Result(Status.DONE, 8), Result(Status.DONE, 1)),
        (ops.IncrementExisting(b"k", b"1"), Result(Status.DONE, 8), NOT_DONE),
    ],
)
def test_write_finds_no_key_from_its_deadline_on(machine, operation, before, after):
    later = machine.restored()
    machine.time_ms, later.time_ms = 9_999, 10_000
    assert run(machine, operation) + run(later, operation) == [before, after]


def test_transaction_finds_no_overdue_key_and_the_history_has_its_deletion(machine):
    machine.time_ms = 10_000
    result = transact(machine, {"request_put": {"key": b"k"}}, compare=[{"key": b"k", "version": 0}])
    assert (result.status, record_of(machine, b"k").version) == (Status.DONE, 1)
    assert [change.key for change in machine.history.changes(0)].count(b"k") == 3


def test_clock_entry_deletes_a_bounded_number_of_keys():
    machine = Workplace(9)
    run(machine, *[ops.SetWithTtl(b"%d" % n, b"", 1) for n in range(KEYS_PER_ENTRY + 5)])
    for time_ms, left in [(999, KEYS_PER_ENTRY + 5), (1000, 5), (1000, 0)]:
        advance(machine, time_ms)
        assert len(machine) == left
    assert machine.state_bytes == 0


def test_full_store_takes_a_write_once_a_key_is_overdue(machine):
    machine.max_state_bytes = machine.state_bytes
    assert run(machine, ops.SetWithTtl(b"x", b"", 5), ops.SetWithTtl(b"k", b"8", 50)) == [Result(Status.NO_SPACE), DONE]
    machine.time_ms = 9000
    assert run(machine, ops.SetWithTtl(b"x", b"", 5)) == [DONE]


def test_upgrade_changes_neither_the_keys_nor_their_size():
    machine = Workplace(8)
    run(machine, ops.SetWithTtl(b"k", b"1", 1))
    size, lease = machine.state_bytes, record_of(machine, b"k").lease
    machine.enter(EntryKind.SETTINGS, encode_version(9))
    advance(machine, 5000)
    run(machine, ops.IncrementWithTtl(b"k", b"1", 1))
    assert (machine.get(b"k"), machine.restored().state_bytes, machine.leases[lease].keys) == (b"2", size, {b"k"})


@pytest.mark.parametrize("write", [ops.SetWithTtl(b"k", b"2", 50), ops.Expire(b"k", 50)])
def test_full_store_gives_a_new_ttl_to_a_key_from_before_the_upgrade(write):
    machine = Workplace(8)
    run(machine, ops.SetWithTtl(b"k", b"1", 1))
    machine.enter(EntryKind.SETTINGS, encode_version(9))
    size = machine.max_state_bytes = machine.state_bytes
    assert run(machine, write, ops.SetWithTtl(b"k", b"22", 5)) == [DONE, Result(Status.NO_SPACE)]
    lease = machine.leases[record_of(machine, b"k").lease]
    assert (machine.state_bytes, lease.ttl, len(machine.leases)) == (size, 50, 1)
    machine.max_state_bytes += 32
    assert run(machine, write) == [DONE]
    assert machine.has_deadline(machine.find(b"k"))


def test_keys_with_one_deadline_and_revision_find_ids_in_a_few_tries():
    class Tried(list):
        __contains__ = list.append

    index, tried = DeadlineIndex(), Tried()
    assert {deadline_of(index.add_new(b"%d" % n, 7, 1, tried)) for n in range(2000)} == {7}
    assert len(tried) < 5 * 2000


def test_transaction_gives_deadlines_by_a_lease_that_ends_with_its_keys():
    machine = Workplace(9)
    machine.enter(EntryKind.RENEWALS, b"")
    machine.run(request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=5, TTL=2), ENDS_WITH_KEYS))
    transact(machine, *[{"request_put": {"key": key, "lease": 5}} for key in (b"a", b"b")])
    transact(machine, {"request_put": {"key": b"a", "ignore_lease": True}})
    assert (len(machine), len(machine.leases)) == (2, 0)
    advance(machine, 2000)
    assert len(machine) == 0


def test_deadline_becomes_a_lease_when_another_key_takes_it_over(machine):
    id = record_of(machine, b"k").lease
    transact(machine, {"request_delete_range": {"key": b"k"}}, {"request_put": {"key": b"new", "lease": id}})
    assert (machine.leases[id].ttl, machine.leases[id].keys) == (10, {b"new"})


@pytest.mark.parametrize(("time_ms", "value"), [(9_999, b"7"), (10_000, None)])
def test_renewal_saves_a_key_only_before_its_deadline(machine, time_ms, value):
    machine.enter(EntryKind.RENEWALS, encode_renewals([record_of(machine, b"k").lease]), time_ms)
    advance(machine := machine.restored(), 15_000)
    assert machine.get(b"k") == value


def test_id_of_a_deadline_can_be_revoked_but_not_granted(machine):
    id = record_of(machine, b"k").lease
    grant = request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=id, TTL=5))
    results = machine.run(grant) + run(machine, ops.Lock(b"lock", b"", id, ttl=5))
    assert results == [Result(Status.FAILED, errors.LEASE_EXISTS.number)] * 2
    machine.revoke(id)
    assert (machine.get(b"k"), len(machine)) == (None, 9)


@slow_test
def test_deadline_takes_no_more_memory_than_it_counts_even_on_a_long_key_that_exists():
    def memory(ttl):
        tracemalloc.start()
        machine = Workplace(9, max_history_changes=1)
        for write in (lambda key: ops.Set(key, b""), lambda key: ops.Expire(key, ttl)):
            for first in range(0, 3000, 100):
                run(machine, *[write(b"%0200d" % n) for n in range(first, first + 100)])
        machine.history.clear(machine.revision)
        size = tracemalloc.get_traced_memory()[0]
        tracemalloc.stop()
        return size / 3000

    assert memory(60) - memory(0) <= 1.25 * DEADLINE_BYTES


@slow_test
@pytest.mark.parametrize("seed", range(3))
def test_batch_of_sets_has_the_outcome_of_their_effects(seed):
    draw = random.Random(seed)
    looped, single = Workplace(8, max_state_bytes=1000), Workplace(8, max_state_bytes=1000)
    for step in range(100):
        keys = draw.choices([b"a", b"b", b"c", b"x/tick", b"q/.jobs/a", b"q/.taken/a"], k=4)
        sets = [draw.choice([ops.Set(key, b""), ops.SetWithTtl(key, b"value", draw.randrange(3))]) for key in keys]
        assert run(looped, *sets) == run(single, *sets, ops.Delete(b"none"))[:-1]
        for each in (looped, single):
            each.enter(EntryKind.SETTINGS, encode_version(8 + (step > 3)))
            advance(each, 300 * step)
        assert digest_of(looped) == digest_of(single) == digest_of(looped.restored())
        assert (looped.jobs.free(b"q"), looped.tickets.count) == (single.jobs.free(b"q"), single.tickets.count)


def test_index_agrees_with_a_sorted_dict():
    draw, index, model = random.Random(1), DeadlineIndex(), {}
    for n in range(4000):
        model[index.add_new(b"%d" % n, draw.randrange(50), n % 20, ())] = b"%d" % n
    assert len(model) == 4000
    for n, id in enumerate(sorted(model)[1000:3000] + draw.sample(sorted(model), 4000)):
        if not n % 200:
            assert index.between(id, index.last, 1500) == sorted(item for item in model.items() if item[0] > id)[:1500]
        assert index.key_of(id) == index.remove(id) == model.pop(id, None)
    assert (index.count, [*index]) == (0, [])


def test_index_removes_neighbouring_scattered_and_unknown_ids_together():
    index = DeadlineIndex()
    model = {index.add_new(b"%d" % n, n, 0, ()): b"%d" % n for n in range(4000)}
    ids = sorted(model)
    for some in ids[:10], ids[300:2000], [1, *ids[::3], ids[-1] + 1], ids[2000:], ids:
        index.remove_all(some)
        for id in some:
            model.pop(id, None)
        assert (index.count, index.between(0, ids[-1], 4000)) == (len(model), sorted(model.items()))


def grant_for_keys(machine, id, ttl):
    machine.run(request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=id, TTL=ttl), ENDS_WITH_KEYS))


def test_mark_of_a_schedule_keeps_a_lease(machine):
    [held] = run(machine, ops.Lock(b"daily", b"", 5, ttl=60))
    assert run(machine, ops.Mark(b"daily", b"", 5, held.value, 2, b"tick")) == [DONE]
    advance(machine, 5000)
    assert [lease.keys for lease in machine.leases.values() if lease.ttl == 2] == [{b"daily/tick"}]


def test_lock_keeps_a_lease_that_ends_with_its_keys(machine):
    grant_for_keys(machine, 5, 2)
    assert run(machine, ops.Lock(b"lock", b"", 5))[0].status is Status.DONE
    assert machine.leases[5].keys == {b"lock/5"}


def test_lock_replaces_a_key_that_is_named_after_its_own_deadline(machine):
    run(other := machine.restored(), ops.SetWithTtl(b"any", b"", 5))
    id = record_of(other, b"any").lease
    run(machine, ops.SetWithTtl(b"lock/%x" % id, b"", 5))
    machine.enter(EntryKind.RENEWALS, encode_renewals([id]))
    results = run(machine, ops.Lock(b"lock", b"", id), ops.Lock(b"lock", b"", 5, ttl=5))
    assert [result.status for result in results] == [Status.DONE, Status.NOT_DONE]


def test_window_does_not_overwrite_a_counter(machine):
    [result] = run(machine, ops.CountInWindow(b"k", b"1", 5, 60_000))
    assert (result.status, result.response, machine.get(b"k")) == (Status.FAILED, errors.NOT_A_WINDOW.encode(), b"7")


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_large_range_loses_its_deadlines_in_one_pass(has_snapshot, monkeypatch):
    machine = Workplace(9)
    keys = [b"%04d" % number for number in range(5000)]
    random.Random(1).shuffle(keys)
    run(machine, *[ops.SetWithTtl(key, b"", 5 if key < b"3" else 6) for key in keys])
    machine.enter(EntryKind.RENEWALS, encode_renewals([record_of(machine, key).lease for key in (b"0500", b"4500")]))
    if has_snapshot:
        machine.freeze()
    removed_by_id = []
    monkeypatch.setattr(machine.leases.deadlines, "remove", removed_by_id.append)
    transact(machine, {"request_delete_range": {"key": b"0001", "range_end": b"4000"}})
    leases = machine.leases
    assert removed_by_id == []
    assert (len(leases), leases.deadlines.count) == (1, 1000)
    assert {key for id in (*leases, *leases.deadlines) for key in leases.keys_of(id)} == {*machine.all_keys()}


def test_index_of_delays_has_only_the_deadlines_that_delay_a_job(machine):
    ids = b"waits", b"leased", b"deleted", b"overwritten"
    run(machine, *[ops.PutJobWithOptions(b"q", b"", 5, 1, 50, id) for id in ids])
    machine.enter(EntryKind.RENEWALS, encode_renewals([record_of(machine, b"q/.taken/leased").lease]))
    transact(machine, {"request_delete_range": {"key": b"q/.taken/d", "range_end": b"q/.taken/e"}})
    run(machine, *[ops.SetWithTtl(b"q/.taken/overwritten", b"", ttl) for ttl in (6, 7)])
    expected = [record_of(machine, b"q/.taken/" + id).lease for id in (b"waits", b"overwritten")]
    assert [*machine.delays] == expected
    assert [*machine.restored().delays] == expected
    advance(machine, 7000)
    assert machine.delays.count == 0
