"""FINISH_JOB, and the end of a result whose id is used again."""

import pytest

from raftkv.common.protocol.operations import DONE, Code, Status
from raftkv.common.protocol.queue_keys import JOBS, RESULT
from raftkv.common.protocol.versions import RESULTS_VERSION
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.quotas.admission import reserve_for_results
from raftkv.core.state.term_settings import encode_version
from tests.support.workers import NAME, Workplace

KEY = NAME + RESULT + b"a"


def hold(machine, lease=1):
    job, revision = machine.take(lease)
    return {"tail": job.id, "lease": lease, "revision": revision}


def finish(machine, outcome=b"value 7", keep=60):
    return machine.do(Code.FINISH_JOB, outcome, keep=keep, **hold(machine))


def pass_time(machine, seconds):
    machine.time_ms += 1000 * seconds
    machine.do(Code.DELETE, name=b"any write deletes an overdue key")


@pytest.fixture
def machine():
    machine = Workplace(RESULTS_VERSION)
    machine.put_jobs(b"a")
    return machine


def test_result_replaces_its_job_until_it_expires(machine):
    assert finish(machine) == DONE
    assert (machine.all_keys(), machine.get(KEY)) == ([KEY], b"done 1 value 7")
    assert NAME not in machine.jobs.queues
    pass_time(machine, 60)
    assert not machine.all_keys()


def test_worker_that_has_lost_its_job_writes_no_result(machine):
    held = hold(machine)
    machine.revoke(1)
    assert machine.do(Code.FINISH_JOB, b"value 7", keep=60, **held).status is Status.NOT_DONE
    assert machine.get(KEY) is None


def test_job_that_was_replaced_while_it_ran_gets_no_result(machine):
    held = hold(machine)
    machine.do(Code.DELETE, name=NAME + JOBS + b"a")
    machine.put_jobs(b"a")
    machine.do(Code.FINISH_JOB, b"value 7", keep=60, **held)
    assert machine.all_keys() == [NAME + JOBS + b"a"]


ENDINGS = {
    "acknowledged": lambda machine: machine.do(Code.ACK_JOB, **hold(machine)),
    "set aside": lambda machine: machine.do(Code.RETURN_JOB, sets_aside=1, **hold(machine)),
    "deleted": lambda machine: machine.do(Code.DELETE, name=NAME + JOBS + b"a"),
    "expired": lambda machine: pass_time(machine, 5),
}


@pytest.mark.parametrize("is_restored", [False, True])
@pytest.mark.parametrize("ending", ENDINGS)
def test_result_is_deleted_with_a_later_job_of_its_id(machine, ending, is_restored):
    finish(machine)
    machine.do(Code.PUT_JOB_WITH_OPTIONS, b"again", b"a", expires=5)
    machine = machine.restored() if is_restored else machine
    ENDINGS[ending](machine)
    assert machine.get(KEY) is None


def test_later_job_replaces_the_result(machine):
    finish(machine)
    machine.put_jobs(b"a")
    finish(machine, b"none")
    assert machine.get(KEY) == b"done 1 none"


def test_key_is_a_result_only_from_its_version_on_and_by_its_value():
    def outlasts_job(value):
        machine.write(KEY, value)
        machine.put_jobs(b"a")
        ENDINGS["acknowledged"](machine)
        return machine.get(KEY) == value

    machine = Workplace(RESULTS_VERSION - 1)
    assert outlasts_job(b"done 1 none")
    machine.enter(EntryKind.SETTINGS, encode_version(RESULTS_VERSION))
    assert outlasts_job(b"done")
    assert not outlasts_job(b"done 1 none")


@pytest.mark.parametrize("limit", ["store", "quota"])
def test_results_use_the_reserve_but_leave_some_of_it_and_never_keep_a_job(limit):
    machine = Workplace(RESULTS_VERSION, max_state_bytes=10_000 if limit == "store" else 0)
    if limit == "quota":
        machine.do(Code.SET_QUOTA, name=NAME + b"/", max_bytes=10_000)
    ids = [b"%02d" % number for number in range(30)]
    machine.put_jobs(*ids)
    assert [finish(machine, b"value " + bytes(30_000)) for _ in ids] == [DONE] * 30
    results = [machine.get(NAME + RESULT + id) for id in ids]
    assert len(results[0]) > 30_000
    assert results[-1] == b"done 1 full"
    assert machine.fits(NAME + b"/written by a handler", 50_000, reserve=1)


@pytest.mark.parametrize("limit", ["store", "quota"])
def test_results_stay_within_the_reserve_so_that_handlers_can_drain_a_backlog(limit):
    machine = Workplace(RESULTS_VERSION, max_state_bytes=300_000 if limit == "store" else 0)
    if limit == "quota":
        machine.do(Code.SET_QUOTA, name=NAME + b"/", max_bytes=300_000)
    jobs = machine.put_jobs(*(b"%d" % number for number in range(2000))).count(Status.DONE)
    assert 1500 < jobs < 2000
    for _ in range(jobs):
        assert finish(machine, b"value " + bytes(5000)) == DONE
        assert machine.fits(NAME + b"/written by a handler", 1000, reserve=1)
    values = [value for key in machine.all_keys() if len(value := machine.get(key)) > 5000]
    assert 200_000 < sum(map(len, values)) <= reserve_for_results(300_000)
