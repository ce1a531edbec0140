"""Packed queues, and the memory of the indexes of queues and locks."""

import gc
import random
import tracemalloc

import pytest

from raftkv.common.protocol.operations import Code, Operation, encode_operations
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.coordination import queue_table
from raftkv.server.services.coordination.queues import count_jobs
from raftkv.server.services.requests.large_takes import bytes_to_take
from tests.support.long_tests import slow_variants
from tests.support.workers import Workplace, operation

LEASE = 1 << 60
NAMES = [b"a", b"b", b"c"]


def put(name, id=b"1", value=b"update", **options):
    return operation(Code.PUT_JOB_WITH_OPTIONS, value, id, name, **options)


KINDS = {
    "waiting": lambda name: [put(name)],
    "two": lambda name: [put(name), put(name, b"2")],
    "delayed": lambda name: [put(name, delay=600)],
    "urgent": lambda name: [put(name, priority=1)],
    "running": lambda name: [put(name), operation(Code.TAKE_JOB, name=name, lease=LEASE)],
    "failed": lambda name: [Operation(Code.SET, name + b"/.failed/1", b"update")],
    "lock": lambda name: [operation(Code.LOCK, name=name, lease=LEASE)],
}


@slow_variants
@pytest.mark.parametrize("kind", KINDS)
def test_many_queues_or_locks_with_few_keys_take_no_more_memory_than_the_manual_allows(kind, monkeypatch):
    monkeypatch.setattr(queue_table, "MAX_OPEN", 5)
    machine = Workplace(version=10)
    machine.do(Code.LOCK, lease=LEASE)
    tracemalloc.start()
    try:
        for first in range(0, 4000, 100):
            machine.run(*[each for n in range(first, first + 100) for each in KINDS[kind](b"devices/%d" % n)])
        gc.collect()
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert used < 2.2 * (machine.state_bytes + machine.history.size)


def random_operation(draw):
    name, id, lease = draw.choice(NAMES), b"%d" % draw.randrange(4), draw.randrange(1, 4)
    return draw.choice(
        [
            put(name, id, priority=draw.randrange(-1, 2), delay=draw.choice([0, 0, 5])),
            operation(Code.TAKE_JOB, b"", b"worker %d" % lease, name, lease=lease, max_attempts=draw.choice([0, 3])),
            operation(Code.TAKE_ANY_JOB, name=b"/.jobs/".join(NAMES), lease=lease, turn=draw.randrange(3)),
            Operation(Code.DELETE, name + b"/.taken/" + id),
            Operation(Code.DELETE, name + draw.choice([b"/.jobs/", b"/.taken/", b"/.failed/"]) + id),
        ]
    )


def transcript(seed):
    """The results of random operations, and what the server reports of the queues after each."""
    machine, draw = Workplace(version=10), random.Random(seed)
    for lease in 1, 2, 3:
        machine.do(Code.LOCK, name=b"lock", tail=b"worker %d" % lease, lease=lease, waits=1)
    for time_ms in range(1000, 400_000, 1000):
        yield machine.enter(EntryKind.BATCH, encode_operations([random_operation(draw)], 0, 0), time_ms)
        yield [count_jobs(machine, name, time_ms, holds=5) for name in NAMES]
        yield [repr(machine.jobs.queues.get(name)) for name in NAMES]


@slow_variants
@pytest.mark.parametrize("seed", range(3))
def test_packing_changes_no_result_and_no_report(seed, monkeypatch):
    unpacked = [*transcript(seed)]
    monkeypatch.setattr(queue_table, "MAX_OPEN", 1)
    assert [*transcript(seed)] == unpacked


def test_large_jobs_of_an_idle_queue_count_towards_the_budget_of_responses(monkeypatch):
    monkeypatch.setattr(queue_table, "MAX_OPEN", 1)
    machine = Workplace(version=10)
    machine.run(put(b"a", value=bytes(100_000)), put(b"b"), put(b"c"))
    take = encode_operations([operation(Code.TAKE_JOB, name=b"a", lease=1)], 0, 0)
    assert bytes_to_take(machine.jobs, take) >= 100_000
