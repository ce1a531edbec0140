"""The counts of finished and failed jobs."""

import pytest

from raftkv.client.keys.transactions import Delete, Put, transaction_request
from raftkv.common.protocol.operations import Code, Operation
from raftkv.common.protocol.queue_keys import FAILED, JOBS, TAKEN
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.common.protocol.versions import STARTED_VERSION
from raftkv.core.state.coordination import job_outcomes
from raftkv.core.state.coordination.job_outcomes import Outcomes
from tests.support.workers import Workplace, operation

NAME = b"shop/queues/mail"
ID = b"0" * 32
JOB, HOLD, FAILED_JOB = (NAME + part + ID for part in (JOBS, TAKEN, FAILED))
FINISHED, SET_ASIDE, NEITHER = Outcomes(1, 0), Outcomes(0, 1), Outcomes(0, 0)


def transaction(*operations):
    return request_operation(RequestKind.TXN, transaction_request((), operations, ())[0])


ENDS = {
    "ack": (FINISHED, lambda hold: [operation(Code.ACK_JOB, **hold)]),
    "repeated_ack": (FINISHED, lambda hold: [operation(Code.ACK_JOB, **hold)] * 2),
    "hold_deleted_first": (FINISHED, lambda _: [transaction(Delete(HOLD), Delete(JOB))]),
    "hold_stays": (FINISHED, lambda _: [transaction(Delete(JOB))]),
    "with_next_job": (FINISHED, lambda _: [transaction(Put(NAME + JOBS + b"next+1", ""), Delete(HOLD), Delete(JOB))]),
    "set_aside": (SET_ASIDE, lambda hold: [operation(Code.RETURN_JOB, **hold, sets_aside=1)]),
    "cancelled_by_force": (SET_ASIDE, lambda _: [transaction(Delete(JOB), Delete(HOLD), Put(FAILED_JOB, ""))]),
    "returned": (NEITHER, lambda hold: [operation(Code.RETURN_JOB, **hold, counts=1)]),
    "returned_and_cancelled": (NEITHER, lambda hold: [operation(Code.RETURN_JOB, **hold), transaction(Delete(JOB))]),
    "moved_by_celery": (NEITHER, lambda _: [transaction(Put(JOB + b"+2", ""), Delete(JOB))]),
    "queue_deleted": (NEITHER, lambda _: [transaction(Delete(prefix=NAME + b"/"))]),
    "other_job_imported_as_failed": (NEITHER, lambda _: [transaction(Put(FAILED_JOB, ""))]),
}


def take_new_job(machine, name=NAME):
    """Returns the arguments by which its worker settles it."""
    machine.do(Code.PUT_JOB, b"", ID, name=name)
    _, revision = machine.take(1, name=name)
    return {"name": name, "tail": ID, "lease": 1, "revision": revision}


def finish(machine, *names):
    for name in names:
        machine.do(Code.ACK_JOB, **take_new_job(machine, name))


def finished(machine, *names):
    by_name, others = machine.activity.job_outcomes.report(names)
    return [by_name[name].finished for name in names], others.finished


@pytest.mark.parametrize("is_restored", [False, True])
@pytest.mark.parametrize("end", ENDS)
def test_held_job_counts_by_how_it_ends(end, is_restored):
    expected, operations = ENDS[end]
    machine = Workplace(version=11)
    hold = take_new_job(machine)
    machine = machine.restored() if is_restored else machine
    machine.run(*operations(hold))
    assert machine.activity.job_outcomes.report([NAME]) == ({NAME: expected}, NEITHER)


def test_started_job_whose_worker_dies_counts_as_failed():
    machine = Workplace(STARTED_VERSION)
    machine.do(Code.START_JOB, **take_new_job(machine))
    machine.revoke(1)
    assert machine.activity.job_outcomes.total == SET_ASIDE


def test_failed_jobs_of_a_snapshot_or_of_plain_writes_do_not_count():
    machine = Workplace(version=11)
    machine.run(Operation(Code.SET, FAILED_JOB, b""))
    for each in machine.restored(), machine:
        finish(each, NAME)
        assert each.activity.job_outcomes.total == FINISHED


def test_count_of_the_others_neither_falls_nor_jumps_when_the_names_change():
    machine = Workplace(version=11)
    finish(machine, b"a", b"a", b"b")
    assert finished(machine, b"a") == ([2], 1)
    assert finished(machine, b"b") == ([1], 1)
    finish(machine, b"a", b"b")
    assert finished(machine, b"b") == ([2], 2)
    finish(machine, b"a")
    assert finished(machine, b"a", b"b") == ([4, 2], 2)


def test_queues_that_come_and_go_are_forgotten_and_displace_no_named_queue(monkeypatch):
    monkeypatch.setattr(job_outcomes, "MAX_UNNAMED", 5)
    machine = Workplace(version=11)
    finish(machine, NAME)
    assert finished(machine, NAME) == ([1], 0)
    finish(machine, *(b"replies/%d" % number for number in range(20)))
    assert finished(machine, NAME, b"replies/14", b"replies/15") == ([1, 0, 1], 19)
