"""The operations of work queues."""

import pytest

from raftkv.protocol.operations import Code, Operation, Status, encode_operations
from raftkv.raft.types import EntryKind
from raftkv.state.record import create_revision_of
from raftkv.state.revision_times import age_ms, with_time
from tests.support.machines import record_of
from tests.support.workers import NAME, Workplace, operation


@pytest.fixture
def machine():
    return Workplace()


def counts(machine):
    """Waiting, running, delayed and failed."""
    queue = machine.jobs.queues[NAME]
    return queue.free, len(queue.held) - queue.delayed, queue.delayed, queue.failed


def end_delay(machine, id):
    machine.revoke(record_of(machine, NAME + b"/.taken/" + id).lease)


def test_each_job_goes_to_one_worker_in_the_order_of_the_puts(machine):
    machine.put_jobs(b"c", b"a", b"b")
    jobs = [machine.take(lease)[0] for lease in (1, 2, 3)]
    assert jobs == [(id, b"value of " + id, 1, id != b"b") for id in (b"c", b"a", b"b")]
    assert (machine.take(4), counts(machine), {*machine.leases}) == (None, (0, 3, 0, 0), {1, 2, 3})


def test_id_is_queued_once_until_it_is_acknowledged(machine):
    assert machine.put_jobs(b"a", b"a") == [Status.DONE, Status.NOT_DONE]
    _, revision = machine.take(1)
    assert machine.put_jobs(b"a") == [Status.NOT_DONE]
    machine.do(Code.ACK_JOB, tail=b"a", lease=1, revision=revision)
    assert (len(machine), machine.jobs.queues) == (0, {})
    assert machine.put_jobs(b"a") == [Status.DONE]


def test_job_of_a_dead_worker_keeps_its_position_and_only_the_new_holder_settles_it(machine):
    machine.put_jobs(b"a", b"b")
    _, old = machine.take(1)
    machine.revoke(1)
    job, new = machine.take(2)
    assert (job.id, job.attempts) == (b"a", 2)
    for code in (Code.ACK_JOB, Code.RETURN_JOB):
        for lease, revision in [(1, old), (1, new), (2, old)]:
            assert machine.do(code, tail=b"a", lease=lease, revision=revision).status is Status.NOT_DONE
    assert machine.do(Code.ACK_JOB, tail=b"a", lease=2, revision=new).status is Status.DONE


@pytest.mark.parametrize(("code", "numbers"), [(Code.ACK_JOB, {}), (Code.RETURN_JOB, {"sets_aside": 1})])
def test_holder_of_a_deleted_job_does_not_settle_a_new_one_with_its_id(machine, code, numbers):
    machine.put_jobs(b"a")
    _, revision = machine.take(1)
    machine.run(operation(Code.DELETE, name=NAME + b"/.jobs/a"))
    machine.put_jobs(b"a")
    machine.do(code, tail=b"a", lease=1, revision=revision, **numbers)
    assert counts(machine) == (1, 0, 0, 0)


@pytest.mark.parametrize(("is_counted", "attempts"), [(1, 2), (0, 1)])
def test_delay_lets_later_jobs_pass(machine, is_counted, attempts):
    machine.put_jobs(b"late", delay=5)
    machine.put_jobs(b"a", b"b", b"c")
    machine.do(Code.RETURN_JOB, tail=b"a", lease=1, revision=machine.take(1)[1], delay=5, counts=is_counted)
    assert (machine.take(1)[0].id, counts(machine)) == (b"b", (1, 1, 2, 0))
    end_delay(machine, b"a")
    end_delay(machine, b"late")
    assert [machine.take(lease)[0][::2] for lease in (2, 3, 4)] == [(b"late", 1), (b"a", attempts), (b"c", 1)]


def test_worker_that_did_not_get_the_response_returns_the_job_by_its_lease(machine):
    machine.put_jobs(b"a")
    machine.take(1)
    assert machine.do(Code.RETURN_JOB, lease=1).status is Status.DONE
    assert machine.take(2)[0].attempts == 1


def test_job_whose_last_worker_has_died_is_set_aside(machine):
    machine.put_jobs(b"a")
    machine.take(1, max_attempts=1)
    machine.revoke(1)
    assert machine.do(Code.TAKE_JOB, lease=2, max_attempts=1).status is Status.NOT_DONE
    assert (counts(machine), machine.get(NAME + b"/.failed/a"), machine.leases) == ((0, 0, 0, 1), b"value of a", {})


def test_cancelled_jobs_do_not_stay_in_the_index(machine):
    machine.put_jobs(b"first")
    for number in range(1000):
        machine.run(operation(Code.PUT_JOB, tail=b"%d" % number), operation(Code.DELETE, name=b"q/.jobs/%d" % number))
    assert len(machine.jobs.queues[NAME].heap) < 100
    assert machine.take(1)[0].id == b"first"


def test_age_of_a_job_survives_a_snapshot(machine):
    for second, id in enumerate([b"a", b"b", b"c"], 1):
        batch = encode_operations([operation(Code.PUT_JOB, tail=id)], 0, 0)
        machine.enter(EntryKind.BATCH, batch, second * 10_000)
    machine.take(1)
    other = machine.restored()
    assert age_ms(other.revision_times, create_revision_of(other.jobs.oldest(NAME)[1]), 45_000) == 25_000


def test_times_of_revisions_stay_few_and_ages_about_right():
    times, now = (), 20_000
    for second in range(now):
        times = with_time(times, second, second * 1000)
    assert len(times) <= 2000
    assert all(age <= age_ms(times, now - age, now * 1000) / 1000 <= age * 1.1 for age in range(1, now, 7))


def test_take_behind_many_cancelled_jobs_lets_heartbeats_pass(machine, monkeypatch):
    ids, pauses = [b"%d" % number for number in range(3000)], []
    machine.put_jobs(*ids)
    machine.run(*[Operation(Code.DELETE, NAME + b"/.jobs/" + id) for id in ids[:1500]])
    monkeypatch.setattr(machine.jobs, "_pause", lambda: pauses.append(None))
    assert machine.take(1)[0].id == b"1500"
    assert pauses
