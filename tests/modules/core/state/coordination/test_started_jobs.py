"""The mark of a started job: version 12 of the state machine."""

import pytest

from raftkv.client.coordination.queues.failure_records import decode_record
from raftkv.client.coordination.queues.queue import job_put
from raftkv.client.keys.transactions import Delete, Put, transaction_request
from raftkv.common.protocol.operations import Code, Operation, Status, encode_arguments
from raftkv.common.protocol.queue_keys import FAILED, FAILED_ORDER, FAILURE_RECORDS, JOBS, TAKEN
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.common.protocol.revisions import to_etcd
from raftkv.common.protocol.versions import STARTED_VERSION
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.record import create_revision_of
from raftkv.core.state.term_settings import encode_version
from tests.support.workers import NAME, Workplace

LEASE = 7


@pytest.fixture
def machine():
    return Workplace(STARTED_VERSION)


def take(machine):
    """Take a job, and return the arguments by which its worker settles it."""
    job, revision = machine.take(LEASE)
    return {"tail": job.id, "lease": LEASE, "revision": revision}


def start(machine):
    hold = take(machine)
    assert machine.do(Code.START_JOB, b"host:42", **hold, time=1_800_000_000).status is Status.DONE
    return hold


def transact(machine, *operations):
    machine.run(request_operation(RequestKind.TXN, transaction_request((), operations, ())[0]))


def failure_of(machine, id):
    revision = to_etcd(create_revision_of(machine.find(NAME + FAILED + id)))
    return decode_record(machine.get(NAME + FAILURE_RECORDS + id), revision)


def test_started_job_stays_held_until_it_is_acknowledged(machine):
    machine.put_jobs(b"1")
    hold = start(machine)
    assert machine.jobs.queues[NAME].held == {b"1": False}
    assert machine.do(Code.ACK_JOB, **hold).status is Status.DONE
    assert not machine.all_keys()


ENDS = {
    "lease": lambda machine: machine.revoke(LEASE),
    "release": lambda machine: transact(machine, Delete(NAME + TAKEN + b"1")),
    "deletion of all holds": lambda machine: transact(machine, Delete(prefix=NAME + TAKEN)),
}


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("is_restored", [False, True])
def test_started_job_is_set_aside_in_the_revision_that_ends_its_hold(machine, end, is_restored):
    machine.do(Code.PUT_JOB_WITH_OPTIONS, b"value", b"1", priority=3)
    start(machine)
    machine = machine.restored() if is_restored else machine
    before = machine.revision
    ENDS[end](machine)
    assert machine.revision == before + 1
    assert sorted(machine.all_keys()) == [NAME + FAILED + b"1", NAME + FAILURE_RECORDS + b"1"]
    assert machine.get(NAME + FAILED + b"1") == b"value"
    failure = failure_of(machine, b"1")
    assert (failure.process, failure.attempts, failure.time.timestamp()) == ("host:42", 1, 1_800_000_000)
    assert "its worker stopped" in failure.message


@pytest.mark.parametrize("numbers", [{}, {"counts": 1}, {"delay": 5}])
def test_started_job_does_not_return_to_its_queue(machine, numbers):
    machine.put_jobs(b"1")
    assert machine.do(Code.RETURN_JOB, **start(machine), **numbers).status is Status.NOT_DONE
    machine.revoke(LEASE)
    assert failure_of(machine, b"1")


def test_other_jobs_of_the_lease_return_to_the_queue(machine):
    machine.put_jobs(b"1", b"2")
    start(machine)
    take(machine)
    machine.revoke(LEASE)
    assert take(machine)["tail"] == b"2"
    assert not machine.take(LEASE)


def test_only_the_holder_marks_a_job(machine):
    machine.put_jobs(b"1")
    former = take(machine)
    machine.revoke(LEASE)
    take(machine)
    assert machine.do(Code.START_JOB, **former).status is Status.NOT_DONE


def test_new_job_with_the_id_of_a_started_one_is_not_set_aside(machine):
    machine.put_jobs(b"1")
    start(machine)
    transact(machine, Delete(NAME + JOBS + b"1"))
    machine.put_jobs(b"1")
    machine.revoke(LEASE)
    assert machine.all_keys() == [NAME + JOBS + b"1"]


def test_failed_jobs_with_the_same_id_each_keep_their_record_and_their_order(machine):
    for _ in range(2):
        machine.run(Operation(*encode_arguments(job_put(NAME, b"1", b"", 0, 0, 0, b"anna"))))
        start(machine)
        machine.revoke(LEASE)
    ids = [key.removeprefix(NAME + FAILED) for key in machine.all_keys() if key.startswith(NAME + FAILED)]
    assert [failure_of(machine, id).attempts for id in ids] == [1, 1]
    assert [machine.get(NAME + FAILED_ORDER + id) for id in ids] == [b"order 0 anna"] * 2


def test_full_store_accepts_the_mark_and_keeps_the_job(machine):
    machine.put_jobs(b"1")
    machine.max_state_bytes = 1
    start(machine)
    machine.revoke(LEASE)
    assert failure_of(machine, b"1")


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_value_of_a_hold_counts_as_a_mark_only_from_its_version_on(is_upgraded):
    machine = Workplace(STARTED_VERSION - 1)
    machine.put_jobs(b"1")
    take(machine)
    transact(machine, Put(NAME + TAKEN + b"1", b"started 5 host", LEASE))
    if is_upgraded:
        machine.enter(EntryKind.SETTINGS, encode_version(STARTED_VERSION))
    machine.revoke(LEASE)
    assert (machine.get(NAME + JOBS + b"1") is None) == is_upgraded
