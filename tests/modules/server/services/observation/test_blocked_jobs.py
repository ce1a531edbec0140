"""What the leader and DOCTOR report of jobs that wait behind another one of their ordering key."""

from types import SimpleNamespace

import pytest

from raftkv.client.coordination.queues.queue import job_put
from raftkv.common.protocol.operations import Code, Operation, encode_arguments
from raftkv.common.protocol.queue_keys import JOBS
from raftkv.common.protocol.versions import ORDER_VERSION
from raftkv.server.services.coordination.queues import count_jobs
from raftkv.tools.doctor import application_checks
from tests.support.workers import NAME, Workplace


@pytest.fixture
def machine():
    return Workplace(ORDER_VERSION)


def put(machine, id, key=b"anna", delay=0):
    machine.run(Operation(*encode_arguments(job_put(NAME, id, b"", delay, 0, 0, key))))


def fail_attempt(machine, delay):
    job, revision = machine.take(lease := 1000 + machine.revision)
    machine.do(Code.RETURN_JOB, tail=job.id, lease=lease, revision=revision, delay=delay, counts=1)


def elapse(machine, seconds):
    machine.time_ms += 1000 * seconds
    machine.run(Operation(Code.DELETE, b"nothing"), Operation(Code.DELETE, b"nothing"))


def counted(machine):
    return count_jobs(machine, NAME, machine.time_ms, holds=1)


@pytest.fixture
def blockages(machine, monkeypatch):
    """A function that returns the problems of the findings `key_blocked`."""
    monkeypatch.setattr(application_checks, "read_queues", lambda *_: [counted(machine)])
    monkeypatch.setattr(application_checks, "longest_locks", lambda _: [])
    monkeypatch.setattr(application_checks, "with_command", lambda advice, *_: advice)
    view = SimpleNamespace(client=object(), leader=object())
    return lambda: [each.problem for each in application_checks.check_applications(view) if each.name == "key_blocked"]


@pytest.mark.parametrize("is_restored", [False, True])
def test_oldest_age_is_that_of_the_oldest_blocked_job_and_follows_it(machine, is_restored):
    for number in range(30):
        put(machine, b"first %d" % number, b"%d" % number, delay=3600)
        put(machine, b"second %d" % number, b"%d" % number)
        elapse(machine, 10)
    machine = machine.restored() if is_restored else machine
    for number in range(30):
        queue = counted(machine)
        age_ms = 10_000 * (30 - number)
        assert (queue.oldest_age_ms, queue.health.overdue_ms, queue.ready) == (age_ms, age_ms, 0)
        assert queue.health.blockage.first.id == b"first %d" % number
        machine.run(Operation(Code.DELETE, NAME + JOBS + b"second %d" % number))
    assert not counted(machine).health.HasField("blockage")


def test_blocked_job_is_overdue_only_from_the_end_of_its_own_delay(machine):
    put(machine, b"1", delay=3600)
    put(machine, b"2", delay=100)
    elapse(machine, 50)
    assert counted(machine).health.overdue_ms == 0
    elapse(machine, 51)
    elapse(machine, 7)
    assert counted(machine).health.overdue_ms == 7000
    machine.run(Operation(Code.DELETE, NAME + JOBS + b"1"))
    assert (counted(machine).health.overdue_ms, counted(machine).ready) == (7000, 1)


def test_doctor_names_the_job_that_keeps_failing(machine, blockages):
    for number in range(500):
        put(machine, b"%d" % number)
    for _ in range(2):
        fail_attempt(machine, delay=1)
        assert blockages() == []
        elapse(machine, 2)
    fail_attempt(machine, delay=8)
    assert blockages() == [
        "the job '0' of the queue 'q' blocks 499 jobs with the ordering key 'anna', of which the oldest has waited for "
        "4 s; it has had 3 attempts, and is due in 8 s"
    ]
    machine.do(Code.PAUSE_QUEUE, pauses=1)
    assert (blockages(), counted(machine).health.overdue_ms) == ([], 0)


def test_doctor_reports_a_long_backoff_at_once(machine, blockages):
    put(machine, b"1")
    put(machine, b"2")
    fail_attempt(machine, delay=600)
    assert len(blockages()) == 1


def test_doctor_blames_the_ordering_key_only_if_more_workers_would_not_help(machine, blockages):
    put(machine, b"1")
    put(machine, b"2")
    put(machine, b"3", b"ben")
    elapse(machine, 61)
    for lease in 1, 2:
        assert blockages() == []
        machine.take(lease)
    assert len(blockages()) == 1
