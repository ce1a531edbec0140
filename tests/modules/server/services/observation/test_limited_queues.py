"""A queue that is at its limit, or waits for its turn in a group by prefix, does not lack workers."""

import pytest

from raftkv.common.protocol.operations import Code, Operation
from raftkv.common.protocol.queue_keys import Limits
from raftkv.common.protocol.versions import LIMITS_VERSION
from raftkv.server.services.coordination.queues import count_jobs
from tests.support.workers import NAME, Workplace


@pytest.fixture
def machine():
    return Workplace(LIMITS_VERSION)


def limit(machine, **limits):
    machine.do(Code.SET_QUEUE_LIMITS, tail=Limits(**limits).encode())


def finish_job(machine):
    job, revision = machine.take(1)
    machine.do(Code.ACK_JOB, tail=job.id, lease=1, revision=revision)


def elapse(machine, seconds):
    machine.time_ms += 1000 * seconds
    machine.run(Operation(Code.DELETE, b"nothing"), Operation(Code.DELETE, b"nothing"))


def state(machine, name=NAME):
    """Returns the ready jobs, whether the queue is at its limit, and the seconds for which it has been unserved."""
    queue = count_jobs(machine, name, machine.time_ms, holds=1)
    return queue.ready, queue.health.is_at_limit, queue.health.unserved_ms // 1000


@pytest.mark.parametrize("is_restored", [False, True])
def test_queue_with_a_slow_rate_is_unserved_only_from_when_its_next_job_may_begin(machine, is_restored):
    limit(machine, per_second=0.001)
    machine.put_jobs(b"1", b"2", b"3")
    finish_job(machine)
    machine = machine.restored() if is_restored else machine
    elapse(machine, 999)
    assert state(machine) == (0, True, 0)
    elapse(machine, 6)
    assert state(machine) == (1, True, 5)
    elapse(machine, 60)
    assert state(machine) == (1, False, 65)


def test_queue_stays_at_its_limit_between_two_takes_but_not_with_too_few_workers(machine):
    limit(machine, running=2)
    machine.put_jobs(*(b"%d" % number for number in range(9)))
    machine.take(2)
    assert state(machine) == (1, False, 0)
    finish_job(machine)
    assert state(machine) == (1, True, 0)
    elapse(machine, 60)
    assert state(machine) == (1, False, 0)
    machine.take(3)
    elapse(machine, 600)
    assert state(machine) == (0, True, 0)
    limit(machine)
    assert state(machine) == (6, False, 0)


@pytest.mark.parametrize("limits", [{"running": 2}, {"per_second": 2}])
def test_limited_queue_without_workers_is_unserved(machine, limits):
    limit(machine, **limits)
    machine.put_jobs(b"1", b"2", b"3")
    elapse(machine, 90)
    assert state(machine) == (2, False, 90)


def test_group_by_prefix_serves_the_queues_that_wait_for_their_turn(machine):
    for name in b"hooks/a", b"hooks/b", b"other":
        machine.do(Code.PUT_JOB, b"", b"1", name=name)
    taken = machine.do(Code.TAKE_JOB_BY_PREFIX, name=b"hooks/", lease=1)
    elapse(machine, 90)
    assert (state(machine, b"hooks/b"), state(machine, b"other")) == ((1, False, 0), (1, False, 90))
    machine.do(Code.RETURN_JOB, name=b"hooks/a", tail=b"1", lease=1, revision=taken.value, delay=600)
    assert state(machine, b"hooks/b") == (1, False, 90)
    machine.do(Code.PUT_JOB, b"", b"2", name=b"hooks/a")
    machine.do(Code.TAKE_JOB_BY_PREFIX, name=b"hooks/", lease=2)
    machine.revoke(2)
    elapse(machine, 7)
    assert state(machine, b"hooks/b") == (1, False, 7)
