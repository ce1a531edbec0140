"""The operations of work queues."""

import pytest

from raftkv.common.protocol.operations import Code, Operation, Status, encode_operations
from raftkv.common.protocol.queue_keys import PRIORITY, decode_job, join_names
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.entries import UNCHECKED, group_of, proposal_of
from raftkv.core.state.record import create_revision_of
from raftkv.core.state.revision_times import age_ms, with_time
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


def test_job_that_a_plain_set_has_written_is_taken_in_its_turn(machine):
    machine.put_jobs(b"a")
    machine.run(*(Operation(Code.SET, NAME + b"/.jobs/" + id, b"plain") for id in (b"c", b"b")))
    assert counts(machine) == (3, 0, 0, 0)
    assert [machine.take(lease)[0].id for lease in (1, 2, 3)] == [b"a", b"c", b"b"]


def test_id_is_queued_once_until_it_is_acknowledged(machine):
    assert machine.put_jobs(b"a", b"a") == [Status.DONE, Status.NOT_DONE]
    _, revision = machine.take(1)
    assert machine.put_jobs(b"a") == [Status.NOT_DONE]
    machine.do(Code.ACK_JOB, tail=b"a", lease=1, revision=revision)
    assert (len(machine), machine.jobs.queues.names()) == (0, [])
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
    assert len(machine.jobs.queues[NAME].heaps[0]) < 100
    assert machine.take(1)[0].id == b"first"


def test_age_of_a_job_survives_a_snapshot(machine):
    for second, id in enumerate([b"a", b"b", b"c"], 1):
        batch = encode_operations([operation(Code.PUT_JOB, tail=id)], 0, 0)
        machine.enter(EntryKind.BATCH, batch, second * 10_000)
    machine.take(1)
    other = machine.restored()
    assert age_ms(other.revision_times, create_revision_of(other.jobs.oldest(NAME)[1]), 45_000) == 25_000


def test_revision_times_stay_bounded_and_give_approximate_ages():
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


def put(id, value=b"", **options):
    return operation(Code.PUT_JOB_WITH_OPTIONS, value, id, **options)


def run_at(machine, seconds, *operations):
    return machine.enter(EntryKind.BATCH, encode_operations(operations, 0, 0), seconds * 1000)


def test_priority_orders_the_jobs_also_after_a_death_and_a_snapshot_and_leaves_no_key():
    machine = Workplace(9)
    machine.run(put(b"low", priority=-1), put(b"plain"), put(b"b", priority=5), put(b"a", priority=5))
    assert (machine.take(1)[0].id, machine.jobs.oldest(NAME)[0], counts(machine)) == (b"b", b"low", (3, 1, 0, 0))
    machine.revoke(1)
    machine = machine.restored()
    for id in (b"b", b"a", b"plain", b"low"):
        assert machine.do(Code.ACK_JOB, tail=id, lease=2, revision=machine.take(2)[1]).status is Status.DONE
    assert len(machine) == 0


def test_job_does_not_inherit_the_priority_of_a_deleted_one_with_its_id():
    machine = Workplace(9)
    machine.run(put(b"a"), put(b"b", priority=5), Operation(Code.DELETE, NAME + b"/.jobs/b"), put(b"b"))
    assert machine.take(1)[0].id == b"a"


@pytest.mark.parametrize(("version", "first"), [(8, b"a"), (9, b"b")])
def test_priorities_begin_with_the_version_that_has_them(version, first):
    machine = Workplace(version)
    machine.put_jobs(b"a", b"b")
    machine.write(NAME + PRIORITY + b"b", b"5")
    assert machine.take(1)[0].id == first


@pytest.mark.parametrize(("turns", "order"), [(range(1, 8), b"cbababa"), ([0] * 7, b"aaabbbc")])
def test_take_from_several_queues_goes_by_priority_and_turn_or_by_their_order(turns, order):
    machine, names = Workplace(9), join_names([b"a", b"empty", b"b", b"c"])
    machine.run(*[put(b"%d" % id, name=name) for name in (b"a", b"b") for id in range(3)])
    machine.run(put(b"0", name=b"c", priority=1))
    jobs = [decode_job(machine.do(Code.TAKE_ANY_JOB, name=names, lease=1, turn=turn).response) for turn in turns]
    assert (bytes(job.id[0] for job in jobs), [job.has_more for job in jobs]) == (order, [True] * 6 + [False])


def test_priority_expires_with_its_job():
    machine = Workplace(9)
    machine.run(put(b"a", priority=1, expires=5))
    for seconds, keys in ((4, 2), (6, 0)):
        run_at(machine, seconds, *[Operation(Code.DELETE, b"other")] * 2)  # each write deletes an overdue key
        assert len(machine) == keys


def test_expired_jobs_are_skipped_in_bounded_steps_and_a_taken_job_no_longer_expires():
    machine = Workplace(9)
    machine.run(*[put(b"%d" % id, expires=5) for id in range(3000)], put(b"last"), put(b"a", priority=1, expires=5))
    assert machine.take(1)[0].id == b"a"
    results = [run_at(machine, 6, operation(Code.TAKE_JOB, lease=1))[0] for _ in range(8)]
    assert (results[0].status, bool(results[0].revision)) == (Status.NOT_DONE, True)
    assert [decode_job(each.response).id for each in results if each.response] == [b"last"]
    machine.revoke(1)
    assert machine.take(2)[0].id == b"a"


def run_group(machine, *operations, session=0):
    """Apply an entry in which each operation is a client's own write."""
    group = group_of([proposal_of(encode_operations([each], session, 0), UNCHECKED) for each in operations])
    return machine.enter(group.kind, group.payload)


@pytest.mark.parametrize("version", [9, 10])
def test_takes_and_acknowledgements_of_a_group_act_as_in_separate_entries(version):
    grouped, separate = Workplace(version), Workplace(version)
    for machine in grouped, separate:
        machine.put_jobs(b"a", b"b", b"c")
        _, revision = machine.take(1)
    operations = [
        operation(Code.TAKE_JOB, lease=2, ttl=5),
        operation(Code.ACK_JOB, tail=b"a", lease=2, revision=revision),  # another worker's job
        operation(Code.ACK_JOB, tail=b"a", lease=1, revision=revision),
        operation(Code.TAKE_JOB, lease=9),  # no such lease
        operation(Code.TAKE_ANY_JOB, name=join_names([b"empty", NAME]), lease=3, ttl=5),
        operation(Code.TAKE_JOB, lease=4, ttl=5),  # no job is left
        operation(Code.PUT_JOB, b"", b"d"),
        operation(Code.TAKE_JOB, lease=4, ttl=5),
    ]
    results = run_group(grouped, *operations)
    assert results == [separate.run(each)[0] for each in operations]
    assert [at for at, each in enumerate(results) if each.status is Status.DONE] == [0, 2, 4, 6, 7]
    assert dict(grouped.copy_records().items()) == dict(separate.copy_records().items())


def test_repeated_take_in_a_group_gets_the_same_job():
    machine = Workplace(10, max_sessions=1, max_unanswered=4)
    machine.put_jobs(b"a", b"b")
    session = machine.run(Operation(Code.OPEN_SESSION))[0].value
    take = operation(Code.TAKE_JOB, lease=1, ttl=5)._replace(sequence=1)
    results = run_group(machine, take, take, session=session)
    assert [decode_job(each.response).id for each in results] == [b"a", b"a"]
    assert counts(machine) == (1, 1, 0, 0)


def test_takes_of_a_group_share_the_bound_of_their_entry():
    """The leader groups them if the large jobs were put after it had received the takes."""
    machine = Workplace(10)
    machine.run(*[operation(Code.PUT_JOB, bytes(1 << 20), b"%d" % id) for id in range(6)])
    *_, last = run_group(machine, *[operation(Code.TAKE_JOB, lease=lease, ttl=5) for lease in range(1, 6)])
    assert last.status is Status.NOT_DONE
    assert last.revision, "the worker sends it again"
    assert machine.take(5)[0].id == b"4"


@pytest.mark.parametrize(("version", "taken"), [(8, 6), (9, 4)])
def test_entry_hands_out_a_bounded_size_and_the_other_takes_are_sent_again(version, taken):
    machine = Workplace(version)
    machine.run(*[operation(Code.PUT_JOB, bytes(1 << 20), b"%d" % id) for id in range(7)])
    results = machine.run(*[operation(Code.TAKE_JOB, lease=lease, ttl=5) for lease in range(1, 7)])
    assert (sum(bool(each.response) for each in results), len(machine.leases)) == (taken, taken)
    assert all(each.revision for each in results)
    assert machine.take(9)[0].id == b"%d" % taken
