"""An atomic deletion removes the keys of queues from the indexes in bulk, with the same outcome as key by key."""

import random

import pytest

from raftkv.common.protocol.operations import Code, Status
from raftkv.common.protocol.queue_keys import (
    FAILED,
    FAILED_ORDER,
    FAILURE_RECORDS,
    JOBS,
    LIMITS,
    ORDER,
    PAUSE,
    PAUSED,
    PRIORITY,
    RESULT,
    Limits,
    Order,
)
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.common.protocol.versions import ORDER_VERSION, STATE_VERSION
from raftkv.core.state import pauses
from raftkv.core.state.coordination import queues
from raftkv.core.state.etcd import writes
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.compiled import plain_only
from tests.support.costs import lines_run
from tests.support.machines import digest_of
from tests.support.workers import Workplace

NAMES = [b"a", b"q", b"q/sub", b"q/.failed", b"r"]
RANGES = [
    (b"q/", b"q0"),
    (b"q/.", b"q//"),
    (b"\0", b"\0"),
    (b"q", b"\0"),
    (b"a/.jobs/05", b"r/.taken/.jobs/order/05"),
    (b"q/.jobs/", b"q/.jobs0"),
    (b"q/.taken/", b"q/.taken0"),
    (b"q/.jobs/", b"q/.jobs/030"),
    (b"q/.jobs/010", b"q/.jobs/070"),
    (b"q/.failed/", b"q/.taken/.jobs/order/030"),
]


def put(key, value=b"", lease=0):
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value, lease=lease))


def delete(start, end):
    return rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=start, range_end=end))


def transact(machine, *operations):
    [result] = machine.run(request_operation(RequestKind.TXN, rpc.TxnRequest(success=operations)))
    assert result.status is Status.DONE
    return result.response


def filled(seed, version):
    """A machine whose queues have keys of all kinds."""
    draw = random.Random(seed)
    machine = Workplace(version)
    for name in NAMES:
        odd_share, has_delays = draw.choice([0, 0.03]), draw.random() < 0.5
        for number in range(draw.choice([3, 40, 90])):
            id = b"%03d" % number + (draw.choice([b"/.jobs/x", b"/.schedule"]) if draw.random() < odd_share else b"")
            order = Order(b"%d" % draw.randrange(5)).encode()
            if has_delays and draw.random() < 0.4:
                machine.do(Code.PUT_JOB, b"later", id, name=name, delay=60)
                continue
            operations = [put(name + JOBS + id, bytes(draw.choice([1] * 20 + [17_000]))), put(name + ORDER + id, order)]
            for folder, value in (PRIORITY, b"3"), (RESULT, b""), (FAILED, b""), (FAILURE_RECORDS, b""):
                operations += [put(name + folder + id, value)] * (draw.random() < 0.5)
            transact(machine, *operations, put(name + FAILED_ORDER + id, order))
        for _ in range(draw.choice([0, 3])):
            machine.take(7, name=name)
        if draw.random() < 0.3:
            machine.write(name + PAUSE, PAUSED)
        if draw.random() < 0.5:
            machine.write(name + LIMITS, Limits(running=20).encode())
    machine.do(Code.TAKE_JOB_BY_PREFIX, name=b"q", lease=7)
    return machine


def outcome(machine):
    """The state and the counts of the indexes, and what workers get from then on."""
    jobs = machine.jobs
    seen = [digest_of(machine), jobs.taken_keys, jobs.taken_bytes, jobs.heap_bytes, jobs.large_bytes, {*jobs.paused}]
    seen += [machine.delays.count, machine.tickets.count, [*machine.schedules.names(lambda: None)]]
    for name in sorted(jobs.queues.names()):
        queue = jobs.queues[name]
        seen += [name, queue.jobs, queue.failed, queue.delayed, {**queue.held}, queue.large_bytes, jobs.free(name)]
        seen += [[*jobs.free_ids(name)], queue.order and sorted(queue.order.blocked), {*queue.times.running}]
    seen += [[*jobs.ready_queues(b"", b"", machine.time_ms)]]
    for name in NAMES:
        for id in b"001", b"new":
            transact(machine, put(name + JOBS + id), put(name + ORDER + id, Order(b"1").encode()))
        seen += [machine.take(8, name=name) for _ in range(3)]
    return [*seen, digest_of(machine)]


@plain_only
@pytest.mark.parametrize("version", [ORDER_VERSION - 1, STATE_VERSION])
@pytest.mark.parametrize(("seed", "bounds"), [*enumerate(RANGES)])
def test_outcome_is_that_of_deleting_key_by_key(monkeypatch, version, seed, bounds):
    monkeypatch.setattr(pauses, "_PIECE", 32)
    one, other = filled(seed, version), filled(seed, version)
    response = transact(one, delete(*bounds))
    monkeypatch.setattr(writes, "_FEW_KEYS", 10**9)
    monkeypatch.setattr(queues, "_MANY_ORPHANS", 10**9)
    assert transact(other, delete(*bounds)) == response
    assert outcome(one) == outcome(other)


@plain_only
def test_order_that_the_deleting_transaction_writes_again_is_treated_as_before(monkeypatch):
    monkeypatch.setattr(pauses, "_PIECE", 8)
    machine = Workplace(STATE_VERSION)
    order = Order(b"k").encode()
    for number in range(40):
        transact(machine, put(b"q" + JOBS + b"%02d" % number), put(b"q" + ORDER + b"%02d" % number, order))
    transact(machine, delete(b"q", b"\0"), put(b"q" + ORDER + b"01", order))
    assert machine.find(b"q" + ORDER + b"01") is None


def cost_of_deleting(start, end, folder=JOBS, of_order=ORDER, queue_length=2000):
    """The lines that run to delete 2,000 ordered jobs of queues with limits, or as many keys in other folders."""
    machine = Workplace(STATE_VERSION)
    for first in range(0, 2000, 50):
        operations = []
        for number in range(first, first + 50):
            name, id = b"q/%d" % (number // queue_length), b"%04d" % number
            operations += [put(name + folder + id), put(name + of_order + id, Order(b"%d" % (number % 100)).encode())]
        transact(machine, *operations)
    for number in range(2000 // queue_length if folder == JOBS else 0):
        machine.write(b"q/%d" % number + LIMITS, Limits(running=4).encode())
    machine.index.merge(6000)
    return lines_run(lambda: transact(machine, delete(start, end)))


@plain_only
def test_ordered_jobs_cost_about_as_much_as_plain_keys():
    assert cost_of_deleting(b"q/", b"q0") < 2 * cost_of_deleting(b"q/", b"q0", b"/jobs/", b"/order/")


@plain_only
@pytest.mark.parametrize(
    ("bounds", "queue_length", "gain"),
    [((b"q/", b"q0"), 100, 15), ((b"q/", b"q0"), 5, 3), ((b"q/0/.jobs/", b"q/0/.jobs/1500"), 2000, 2)],
    ids=["many queues", "short queues", "part of a queue"],
)
def test_deleting_in_bulk_is_much_faster_than_key_by_key(monkeypatch, bounds, queue_length, gain):
    in_bulk = cost_of_deleting(*bounds, queue_length=queue_length)
    monkeypatch.setattr(writes, "_FEW_KEYS", 10**9)
    monkeypatch.setattr(queues, "_MANY_ORPHANS", 10**9)
    assert gain * in_bulk < cost_of_deleting(*bounds, queue_length=queue_length)
