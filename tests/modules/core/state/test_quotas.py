"""Quotas refuse or evict, in bounded steps, and alike on all members."""

import random

import pytest

from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import DONE, Code, Operation, Result, Status
from raftkv.common.protocol.requests import RequestKind, put_operation, request_operation
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.quotas import table
from raftkv.core.state.record import size_of
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.long_tests import slow_test
from tests.support.machines import digest_of
from tests.support.workers import Workplace, operation

REFUSED = Result(Status.NO_SPACE, errors.QUOTA_EXCEEDED.number)
KIB = 1 << 10


def sized(key, size=1000):
    """A SET after which the key counts so many bytes."""
    return Operation(Code.SET, key, bytes(size - 160 - len(key)))


def transaction(*sets, reserve=0):
    puts = [{"request_put": {"key": each.key, "value": each.value}} for each in sets]
    return request_operation(RequestKind.TXN, rpc.TxnRequest(success=puts, reserve=reserve))


def quota(max_bytes, evicts=0, prefix=b"q/", by_user=0):
    return operation(Code.SET_QUOTA, name=prefix, max_bytes=max_bytes, evicts=evicts, by_user=by_user)


def limited(max_bytes, evicts=0, **settings):
    machine = Workplace(9, **settings)
    assert machine.run(quota(max_bytes, evicts)) == [DONE]
    return machine


def keys(machine):
    return b" ".join(sorted(machine.all_keys())).decode()


@pytest.mark.parametrize(
    "write",
    [
        sized(b"q/b"),
        sized(b"q/a", 1001),
        Operation(Code.SET_IF_ABSENT, b"q/b"),
        operation(Code.INCREMENT_WITH_TTL, b"1", name=b"q/b", ttl=5),
        operation(Code.SET_WITH_TTL, name=b"q/b", ttl=5),
        operation(Code.COUNT_IN_WINDOW, b"1", name=b"q/b", ttl=5, now_ms=1),
        operation(Code.PUT_JOB, tail=b"id"),
        put_operation(rpc.PutRequest(key=b"q/b")),
        transaction(sized(b"other"), sized(b"q/b")),
    ],
    ids=lambda write: write.code.name,
)
def test_full_prefix_is_named_in_the_refusal_and_other_writes_succeed(write):
    machine = limited(1000)
    _, result = machine.run(sized(b"q/a"), write)
    assert (result, keys(machine)) == (REFUSED, "q/a")
    assert b"'q/'" in result.response
    assert machine.run(sized(b"q"), sized(b"q0"), sized(b"q/a", 999)) == [DONE] * 3


def test_workers_empty_a_queue_and_take_locks_above_a_lowered_quota():
    machine = limited(10_000)
    machine.put_jobs(b"1", b"2")
    machine.run(quota(1))
    assert machine.do(Code.LOCK, lease=8).status is Status.DONE
    while taken := machine.take(7):
        assert machine.do(Code.ACK_JOB, tail=taken[0].id, lease=7, revision=taken[1]) == DONE
    assert keys(machine) == "q/8"


def test_keys_are_evicted_in_the_order_of_their_last_writes_and_then_of_their_names():
    machine = limited(4000, evicts=1)
    machine.run(sized(b"old"), sized(b"q/a"), transaction(sized(b"q/c"), sized(b"q/b")), sized(b"q/d"), sized(b"q/a"))
    for member in machine.restored(), machine:
        member.run(sized(b"q/e"))
        assert keys(member) == "old q/a q/c q/d q/e"
        member.run(sized(b"q/f", 1001))
        assert keys(member) == "old q/a q/e q/f"


def test_write_that_can_never_fit_evicts_nothing():
    machine = limited(2000, evicts=1)
    machine.run(sized(b"q/a"))
    too_large = sized(b"q/b", 2001), sized(b"q/a", 2001), transaction(sized(b"q/a"), sized(b"q/b", 1001))
    assert (machine.run(*too_large), keys(machine)) == ([REFUSED] * 3, "q/a")
    machine.run(transaction(sized(b"q/b"), sized(b"q/c")))
    assert keys(machine) == "q/b q/c"


def test_eviction_spares_locks_jobs_markers_and_leased_keys_but_not_keys_with_a_ttl():
    machine = Workplace(8)
    machine.do(Code.SET_WITH_TTL, name=b"q/ttl-of-an-earlier-release", ttl=60)
    machine.cluster_version = 9
    machine.put_jobs(b"taken", b"free")
    machine.put_jobs(b"delayed", delay=60)
    machine.take(7)
    held = machine.do(Code.LOCK, lease=7).value
    machine.do(Code.MARK, b"", b"done", lease=7, revision=held)
    machine.do(Code.MARK, b"0f" * 16, b"tick", lease=7, revision=held, ttl=60)
    machine.write(b"q/service", lease=7)
    machine.write(b"q/.failed/job")
    kept = keys(machine).removesuffix(" q/ttl-of-an-earlier-release")
    machine.do(Code.SET_WITH_TTL, name=b"q/ttl", ttl=60)
    machine.write(b"q/page/done", b"<html>")
    machine.run(quota(1, evicts=1))
    assert (keys(machine), machine.quotas.has_work) == (kept, False)
    assert machine.run(sized(b"q/new")) == [REFUSED]


def test_full_store_admits_a_write_that_evicts_its_own_size_and_the_other_writes_of_its_entry():
    machine = limited(1000, evicts=1, max_state_bytes=2000)
    results = machine.run(*map(sized, [b"q/a", b"q/b", b"q/c", b"other", b"q/d", b"too much"]))
    assert (results, keys(machine)) == ([*[DONE] * 5, Result(Status.NO_SPACE)], "other q/d")
    assert machine.has_space_for(sized(b"q/e"))


@pytest.mark.parametrize("change", [quota(0), quota(1000), quota(9000, evicts=1)], ids=["none", "refusing", "larger"])
def test_writes_evict_although_their_entry_then_changes_the_quota(change):
    machine = limited(1000, evicts=1, max_state_bytes=1000)
    assert machine.run(sized(b"q/a"), sized(b"q/b"), sized(b"q/c"), change) == [DONE] * 4
    assert keys(machine) == "q/c"


def test_prefix_below_its_quota_evicts_on_a_full_store_but_only_for_its_own_writes():
    machine = limited(9000, evicts=1, max_state_bytes=3500)
    assert machine.run(*map(sized, [b"other", b"q/a", b"q/b", b"q/c", b"q/d"])) == [DONE] * 5
    for write in sized(b"more"), sized(b"q/e", 2501), sized(b"q/c", 2501), transaction(sized(b"q/e"), sized(b"more")):
        assert machine.run(write)[0].status is not Status.DONE
        assert keys(machine) == "other q/c q/d"
    assert (machine.run(sized(b"q/e", 2500)), keys(machine)) == ([DONE], "other q/e")
    machine.run(Operation(Code.DELETE, b"other"), sized(b"q/f"))
    assert keys(machine) == "q/e q/f"


def test_counting_and_eviction_take_bounded_steps_that_a_snapshot_continues():
    machine = Workplace(9)
    machine.run(*(sized(b"q/%05d" % number, 200) for number in range(9000)))
    assert machine.run(quota(6000 * 200, evicts=1)) == [Result(Status.NOT_DONE)]
    machine, counts = machine.restored(), [len(machine)]
    while machine.quotas.has_work:
        machine.enter(EntryKind.RENEWALS, b"")
        counts.append(len(machine))
    assert counts == [*range(9000, 5999, -500)]
    assert min(machine.all_keys()) == b"q/03000"


@pytest.mark.parametrize("is_quota", [False, True])
def test_each_level_of_the_reserve_is_bounded_and_leaves_room_for_the_next(is_quota):
    limit = 16 << 20
    machine = limited(limit) if is_quota else Workplace(9, max_state_bytes=limit)
    for level, size in enumerate([limit, limit // 8, 256 * KIB]):
        writes = sized(b"q/%d" % level, size), sized(b"q/more")
        results = machine.run(*(transaction(each, reserve=level) for each in writes))
        assert [each.status is Status.DONE for each in results] == [True, False]
    assert machine.run(transaction(sized(b"q/more"), reserve=99))[0].status is not Status.DONE
    assert machine.do(Code.LOCK, bytes(500 * KIB), lease=7).status is Status.DONE


def test_reserve_has_no_effect_while_a_member_may_not_know_it():
    machine = Workplace(8, max_state_bytes=500)
    assert machine.run(transaction(sized(b"a"), reserve=1)) == [Result(Status.FAILED, errors.NO_SPACE.number)]


def test_wrong_quota_changes_nothing(monkeypatch):
    monkeypatch.setattr(table, "MAX_QUOTAS", 1)
    machine = limited(1000)
    before = machine.quotas.records()
    for wrong, error in [
        (quota(5, prefix=b"q"), errors.QUOTA_OVERLAPS),
        (quota(5, prefix=b"q/a"), errors.QUOTA_OVERLAPS),
        (quota(5, prefix=b"r"), errors.TOO_MANY_QUOTAS),
        (quota(0, by_user=1), errors.QUOTA_OF_ROOT),
        (quota(1000, evicts=1, by_user=1), errors.QUOTA_OF_ROOT),
    ]:
        assert machine.run(wrong) == [Result(Status.FAILED, error.number)]
    assert machine.run(quota(-1), quota(5, 1, prefix=b"")) == [Result(Status.MALFORMED)] * 2
    assert machine.run(quota(1000, by_user=1)) == [DONE]
    assert machine.quotas.records() == before


def draw_operation(draw):
    prefix = draw.choice([b"p/", b"q/", b"q/", b"r/"])
    key, other = (prefix + b"%d" % number for number in draw.sample(range(40), 2))
    if draw.random() < 0.04:
        return quota(draw.choice([0, 2000, 6000, 20_000]), draw.random() < 0.8, draw.choice([b"p/", b"q/"]))
    return draw.choice(
        [
            *[sized(key, draw.randrange(200, 900))] * 8,
            Operation(Code.DELETE, key),
            transaction(sized(key, 300), sized(other, 300)),
            operation(Code.SET_WITH_TTL, name=key, ttl=1),
            operation(Code.EXPIRE, name=key, ttl=2),
            operation(Code.PUT_JOB, tail=key[-1:]),
            operation(Code.TAKE_JOB, lease=7, ttl=5),
            put_operation(rpc.PutRequest(key=key, lease=7)),
            request_operation(RequestKind.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=7)),
            request_operation(RequestKind.DELETE_RANGE, rpc.DeleteRangeRequest(key=key, range_end=key + b"3")),
        ]
    )


@slow_test
@pytest.mark.parametrize("seed", range(4))
def test_members_agree_whenever_they_have_loaded_a_snapshot_and_usage_is_that_of_the_keys(seed, monkeypatch):
    monkeypatch.setattr(table, "_COUNTED_KEYS", 15)
    monkeypatch.setattr(table, "_EVICTED_KEYS", 2)
    draw, evicted = random.Random(seed), 0
    machine, other = (Workplace(9, max_state_bytes=seed % 2 * 25_000) for _ in range(2))
    for step in range(600):
        batch = [draw_operation(draw) for _ in range(draw.choice([1, 2, 6]))]
        assert machine.run(*batch) == other.run(*batch), f"seed {seed}"
        for member in (machine, other) if step % 10 == 0 else ():
            member.enter(EntryKind.RENEWALS, b"", 50 * step)
        for each in machine.quotas.all:
            sizes = [size_of(key, machine.find(key)) for key in machine.all_keys() if key.startswith(each.prefix)]
            assert each.uncounted_parts or (each.keys, each.size) == (len(sizes), sum(sizes)), f"seed {seed}"
            assert machine.quotas.has_work or each.size <= max(each.max_bytes, each.kept_bytes), f"seed {seed}"
            evicted = max(evicted, each.evicted)
        if draw.random() < 0.05:
            other = other.restored()
            assert digest_of(other) == digest_of(machine), f"seed {seed}"
    assert evicted > 10, f"seed {seed}"


@pytest.mark.parametrize("is_saving", [False, True])
def test_large_batches_evict_exactly_the_oldest_keys(is_saving):
    draw, machine, sizes = random.Random(1), limited(limit := 400_000, evicts=1), {}
    for step in range(24):
        names = [b"q/%d" % number for number in draw.sample(range(5000), draw.choice([5, 300, 700]))]
        names += [[], [], names[:1], [b"other"], [], [b"q/.failed/job"]][step % 6]
        batch = [sized(name, draw.randrange(200, 400)) for name in names]
        if step == 8 and is_saving:
            machine.freeze()
        assert machine.run(*batch) == [DONE] * len(batch)
        for each in batch:
            sizes.pop(each.key, None)
            sizes[each.key] = (160 + len(each.key + each.value)) * (each.key != b"other")
        size, oldest = sum(sizes.values()), iter([key for key in sizes if key[2:].isdigit()])
        while size > limit:
            size -= sizes.pop(next(oldest))
        assert (sorted(machine.all_keys()), machine.quotas.all[0].size) == (sorted(sizes), size), step


def test_lock_of_an_etcd_client_stays_although_its_lease_was_a_deadline():
    machine = Workplace(9)
    machine.do(Code.SET_WITH_TTL, name=b"q/ttl", ttl=60)
    [lease] = machine.leases.deadlines
    machine.write(b"q/%x" % lease, lease=lease)
    machine.run(quota(1, evicts=1))
    assert keys(machine) == f"q/{lease:x}"


def test_eviction_spares_the_data_of_tasks_outside_their_queues():
    machine = Workplace(9)
    machine.write(b"django/tasks/results/waiting")
    for key in b"django/tasks/results/finished", b"celery/pieces/queue/id/0", b"celery/results/id":
        machine.do(Code.SET_WITH_TTL, name=key, ttl=60)
    for prefix in b"django/", b"celery/":
        machine.run(quota(1, evicts=1, prefix=prefix))
    assert keys(machine) == "celery/pieces/queue/id/0 django/tasks/results/waiting"
