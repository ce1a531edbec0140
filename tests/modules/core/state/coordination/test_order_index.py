"""Who gets a job depends only on the keys, whichever writes have made them, and whenever the index was built."""

import random

import pytest

from raftkv.client.keys.transactions import Delete, Put, PutJob, transaction_request
from raftkv.common.protocol.operations import Code, Operation
from raftkv.common.protocol.queue_keys import (
    FAILED,
    FAILED_ORDER,
    JOBS,
    ORDER,
    PAUSE,
    PAUSED,
    PRIORITY,
    TAKEN,
    Order,
    decode_order,
)
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.common.protocol.versions import ORDER_VERSION
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.record import create_revision_of, mod_revision_of, value_of
from raftkv.core.state.term_settings import encode_version
from tests.support.long_tests import slow_test
from tests.support.machines import digest_of
from tests.support.workers import NAME, Workplace, operation

IDS = [b"1", b"2", b"3", b"4", b"5"]
ORDERS = [Order(b"anna"), Order(b"anna", 1), Order(b"ben")]


def random_write(draw):
    part = draw.choice([JOBS, JOBS, FAILED, TAKEN, PRIORITY, ORDER, ORDER, FAILED_ORDER, PAUSE])
    if part == PAUSE:
        return NAME + PAUSE, draw.choice([PAUSED, b"", b""])
    is_order = part in (ORDER, FAILED_ORDER) and draw.random() < 0.8
    return NAME + part + draw.choice(IDS), draw.choice(ORDERS).encode() if is_order else b"3"


def transaction(*operations):
    return request_operation(RequestKind.TXN, transaction_request((), operations, ())[0])


def random_entry(draw, lease):
    writes = dict(random_write(draw) for _ in range(5))
    key, value = random_write(draw)
    id = draw.choice(IDS)
    old, new = draw.sample([JOBS, FAILED], 2)
    jobs = [PutJob(NAME, each.decode(), b"", None, order=draw.choice(ORDERS)) for each in draw.sample(IDS, 3)]
    operations = [
        operation(Code.TAKE_JOB, lease=lease, ttl=10, max_attempts=1),
        operation(Code.SET_WITH_TTL, value, name=key, ttl=2),
        Operation(Code.DELETE, key),
        Operation(Code.DELETE, NAME + TAKEN + id),
        transaction(*jobs),
        transaction(Delete(NAME + old + id), Put(NAME + new + id, "")),
        transaction(Delete(prefix=NAME + draw.choice([b"/", JOBS, FAILED, TAKEN]))),
        transaction(*[draw.choice([Put(*write), Delete(write[0])]) for write in writes.items()]),
    ]
    if draw.random() < 0.1:  # a batch of SETs updates the index only at its end
        return [Operation(Code.SET, *write) for write in writes.items()]
    return draw.sample(operations, 2)


def free_by_the_keys(machine):
    lines = {}
    for id in IDS:
        if job := machine.find(NAME + JOBS + id):
            record = machine.find(NAME + ORDER + id) if machine.cluster_version >= ORDER_VERSION else None
            order = record and mod_revision_of(record) >= create_revision_of(job) and decode_order(value_of(record))
            key, position = order or Order(id)
            lines.setdefault(key, []).append((create_revision_of(job), position, id))
    return {id for *_, id in map(min, lines.values()) if machine.find(NAME + TAKEN + id) is None}


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=slow_test) for seed in range(1, 20))])
def test_members_agree_on_the_free_jobs_after_any_writes(seed):
    draw = random.Random(seed)
    first, second = Workplace(ORDER_VERSION - 1), Workplace(ORDER_VERSION - 1)
    for step in range(1, 200):
        for machine in first, second:
            machine.time_ms += 200
            if step == 40:
                machine.enter(EntryKind.SETTINGS, encode_version(ORDER_VERSION))
        entry = random_entry(draw, lease=step)
        ours, theirs = ([(each, each.response) for each in machine.run(*entry)] for machine in (first, second))
        assert ours == theirs
        if draw.random() < 0.2:
            assert digest_of(first) == digest_of(second)
            second = second.restored()
        free = free_by_the_keys(first)
        is_paused = first.cluster_version >= ORDER_VERSION and first.get(NAME + PAUSE) == PAUSED
        for jobs in first.jobs, second.jobs:
            assert jobs.free(NAME) == (0 if is_paused else len(free))
            assert {*(jobs.free_ids(NAME) if NAME in jobs.queues else ())} == free
