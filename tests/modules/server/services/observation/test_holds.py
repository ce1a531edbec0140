"""The figures of queues and locks, on a state machine whose time the test sets."""

import json
import time
import tracemalloc
from datetime import UTC, datetime

import pytest

from raftkv.common.protocol.celery_jobs import eta_of, task_of
from raftkv.common.protocol.operations import Code
from raftkv.common.protocol.schedule_records import Run, ScheduleRecord
from raftkv.core.state.coordination.job_times import EMPTIED_MS, EXPIRED_MS, LONG_LIVED_MS, JobTimes
from raftkv.server.services.auth.callers import Callers
from raftkv.server.services.coordination.queues import count_jobs
from raftkv.server.services.observation.clients import ClientRecord
from raftkv.server.services.observation.hold_reports import note_renewals, note_reports
from raftkv.server.services.observation.holders import describe_lock, held_locks, longest_hold_ms
from raftkv.server.services.observation.queue_health import health_of
from raftkv.wire.raft_pb2 import HoldReport
from tests.support.machines import record_of
from tests.support.workers import NAME, Workplace

CELERY = b"shop/celery/queues/mail"
HOUR_MS = 3_600_000


@pytest.fixture
def machine():
    return Workplace()


def health(machine, name=NAME, holds=10):
    return health_of(machine, name, machine.time_ms, holds)


def locks(machine):
    holds = [describe_lock(machine, key, machine.time_ms) for key in held_locks(machine)]
    return [(hold.process, hold.held_ms, hold.is_at_least, hold.waiting) for hold in holds]


def task(countdown):
    eta = datetime.fromtimestamp(time.time() + countdown, UTC).isoformat()
    return json.dumps({"body": "", "headers": {"eta": eta}, "properties": {"delivery_info": {}}}).encode()


def test_holds_of_jobs_name_their_processes_and_keep_their_order_through_a_snapshot(machine):
    for lease in range(1, 21):
        machine.put_jobs(b"%d" % lease)
        machine.take(lease, tail=b"worker %d" % lease)
        machine.time_ms += 1000
    holds = [(hold.name, hold.process, hold.held_ms) for hold in health(machine, holds=2).holds]
    assert holds == [(b"1", b"worker 1", 20_000), (b"2", b"worker 2", 19_000)]
    assert [hold.held_ms for hold in health(machine.restored(), holds=2).holds] == [20_000, 19_000]


def test_delayed_job_is_late_from_the_end_of_its_delay_and_hides_no_later_job(machine):
    machine.put_jobs(b"delayed", delay=3600)
    machine.time_ms = HOUR_MS - 5000
    machine.put_jobs(b"plain")
    machine.time_ms = HOUR_MS
    machine.revoke(record_of(machine, NAME + b"/.taken/delayed").lease)
    machine.time_ms += 2000
    assert health(machine).overdue_ms == 7000
    machine.do(Code.DELETE, name=NAME + b"/.jobs/plain")
    counted = count_jobs(machine, NAME, machine.time_ms, 1)
    assert (counted.health.overdue_ms, counted.oldest_age_ms) == (2000, HOUR_MS + 2000)


def test_queue_is_unserved_from_when_a_worker_last_held_a_job(machine):
    machine.time_ms = 1000
    machine.put_jobs(b"a")
    machine.time_ms = 9000
    machine.put_jobs(b"b")
    assert health(machine).unserved_ms == 8000
    machine.take(1)
    machine.time_ms = 20_000
    assert health(machine).unserved_ms == 0
    machine.revoke(1)
    machine.time_ms = 23_000
    assert health(machine).unserved_ms == 3000


def test_returning_job_is_named_with_its_last_worker_until_it_is_done(machine):
    machine.put_jobs(b"bad", b"good")
    for lease in 1, 2, 3:
        machine.take(lease, tail=b"worker %d" % lease)
        machine.revoke(lease)
    found = health(machine)
    assert (found.retried, found.most_attempted, found.most_attempts, found.retried_by) == (1, b"bad", 3, b"worker 3")
    assert health(machine.restored()).most_attempts == 3
    machine.do(Code.ACK_JOB, tail=b"bad", lease=4, revision=machine.take(4)[1])
    times = machine.jobs.queues[NAME].times
    assert (times.running, times.freed, times.retried) == ({}, {}, {})


@pytest.mark.parametrize(("id", "attempts"), [(b"a" * 32 + b"+104", 105), (b"sms+4915", 0)])
def test_attempts_of_a_task_include_those_before_celery_moved_it(machine, id, attempts):
    machine.do(Code.PUT_JOB, b"", id, name=CELERY)
    machine.take(1, name=CELERY)
    assert health(machine, CELERY).most_attempts == attempts


def test_task_is_held_only_from_the_end_of_its_countdown(machine):
    machine.write(b"shop/celery/pieces/mail/%s/0" % (b"a" * 32), task(9000))
    jobs = {b"early": task(9000), b"large": b"\0raftkv pieces %s 1" % (b"a" * 32), b"due": task(-600)}
    jobs[b"malformed"] = task(9000).replace(b"T", b"::")
    for lease, (id, value) in enumerate(jobs.items(), 1):
        machine.do(Code.PUT_JOB, value, id, name=CELERY)
        machine.take(lease, name=CELERY)
    machine.time_ms = HOUR_MS
    found = health(machine, CELERY)
    assert [(hold.name, round(hold.held_ms / 600_000)) for hold in found.holds] == [(b"malformed", 6), (b"due", 1)]
    assert (found.overdue_ms, found.unserved_ms) == (0, 0)
    assert health(machine, CELERY, holds=1).holds[0].name == b"malformed"


def test_emptied_queue_and_its_expired_jobs_are_reported_for_a_while():
    machine, replies = Workplace(version=10), b"celery/queues/1.reply.celery.pidbox"
    for name in NAME, replies:
        machine.do(Code.PUT_JOB_WITH_OPTIONS, b"", b"a", name=name, expires=1)
        machine.time_ms += LONG_LIVED_MS
        assert machine.take(1, name=name) is None
    assert (health(machine).expired, health(machine, replies).expired) == (1, 0)
    assert (machine.activity.expired_jobs, machine.activity.expired_control_messages) == (2, 1)
    machine.time_ms += EXPIRED_MS
    assert (health(machine).expired, machine.jobs.recent.emptied_lately(machine.time_ms)) == (0, [NAME])
    assert machine.jobs.recent.emptied_lately(machine.time_ms + EMPTIED_MS) == []


def test_lock_is_held_from_its_turn_and_not_from_the_start_of_the_wait(machine):
    for lease in 1, 2:
        machine.do(Code.LOCK, tail=b"process %d" % lease, lease=lease, waits=1)
    machine.time_ms = 9000
    machine.write(NAME + b"/1", lease=1)
    assert locks(machine) == [(b"process 1", 9000, False, 1)]
    machine.revoke(1)
    machine.time_ms = 10_000
    assert locks(machine) == [(b"process 2", 1000, False, 0)]
    machine.revoke(2)
    assert machine.tickets.since == {}


def test_each_holder_of_a_semaphore_has_its_own_time(machine):
    for lease in 1, 2, 3:
        machine.do(Code.LOCK_SHARED, b" 2", b"%d" % lease, lease=lease, waits=1)
        machine.time_ms += 1000
    assert locks(machine) == [(b"1", 3000, False, 1), (b"2", 2000, False, 1)]
    machine.revoke(1)
    assert locks(machine) == [(b"2", 2000, False, 1)]


def test_hold_has_a_lower_bound_after_a_snapshot_and_a_renewal_names_its_process(machine):
    machine.do(Code.LOCK, tail=b"web, process 7", lease=1)
    machine.time_ms = 9000
    other = machine.restored()
    other.time_ms = 10_000
    assert locks(other) == [(b"", 1000, True, 0)]
    note_renewals(Callers(other, str).unchecked, ClientRecord(("", "10.0.0.1", b"web 7", b"")), [1, 2])
    assert locks(other) == [(b"web, process 7", 1000, True, 0)]


def test_elections_and_working_schedules_are_no_long_holds(machine):
    machine.do(Code.LOCK, b"candidate", name=b"election", lease=1)
    revision = machine.do(Code.LOCK, tail=b"scheduler", lease=2).value
    machine.do(Code.MARK, tail=b"tick", lease=2, revision=revision, ttl=5)
    assert locks(machine) == []
    machine.revoke(record_of(machine, NAME + b"/tick").lease)
    assert locks(machine) == [(b"scheduler", 0, False, 0)]


def test_schedule_whose_run_outlasts_its_interval_is_held_since_that_run(machine):
    revision = machine.do(Code.LOCK, tail=b"scheduler", lease=2).value
    machine.time_ms = HOUR_MS
    machine.do(Code.MARK, tail=b"tick", lease=2, revision=revision, ttl=5)
    machine.time_ms += 6000
    machine.revoke(record_of(machine, NAME + b"/tick").lease)
    assert locks(machine) == [(b"scheduler", 6000, False, 0)]


def test_returning_job_is_not_blamed_on_the_worker_of_another_one(machine):
    machine.put_jobs(b"bad", b"other")
    for lease, process in enumerate([b"culprit"] * 3 + [b"innocent"] * 2, 1):
        machine.take(lease, tail=process)
        if lease != 3:
            machine.revoke(lease)
    assert (health(machine).retried, health(machine).retried_by) == (2, b"culprit")
    machine.do(Code.DELETE, name=NAME + b"/.jobs/bad")
    assert machine.jobs.queues[NAME].times.retried_by == {b"other": b"innocent"}


def test_task_keeps_its_worker_when_celery_moves_it(machine):
    machine.do(Code.PUT_JOB, b"", b"a" * 32 + b"+4", name=CELERY)
    machine.take(1, name=CELERY, tail=b"worker")
    machine.write(CELERY + b"/.jobs/" + b"a" * 32 + b"+6")
    assert (health(machine, CELERY).most_attempts, health(machine, CELERY).retried_by) == (6, b"worker")


def test_replies_of_celery_displace_no_emptied_queue(machine):
    for name in NAME, *[b"celery/queues/%d.reply.celery.pidbox" % number for number in range(2000)]:
        machine.jobs.recent.note_emptied(name, JobTimes(will_last=True), 0)
    assert machine.jobs.recent.emptied_lately(0) == [NAME]


def test_pointer_to_many_pieces_in_a_queue_with_a_long_name_takes_little_memory():
    asked = []
    tracemalloc.start()
    try:
        eta_of(CELERY + bytes(4000), b"\0raftkv pieces %s 9999" % (b"a" * 32), asked.append)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert [key[-5:] for key in asked] == [b"/9997", b"/9998"]
    assert peak < 10 << 20


def report(machine, lease, token, state, age_ms=0):
    note_reports(Callers(machine, str).unchecked, [HoldReport(lease=lease, token=token, state=state, age_ms=age_ms)])


def test_reserved_job_is_no_hold_and_a_running_one_counts_from_its_start(machine):
    machine.put_jobs(b"reserved", b"prefetched", b"running", b"unreported", b"waiting")
    for lease, state in enumerate([HoldReport.RESERVED, HoldReport.PREFETCHED, HoldReport.RUNNING], 1):
        report(machine, lease, machine.take(lease)[1], state, HOUR_MS)
    machine.take(4)
    machine.time_ms = 5 * HOUR_MS
    found = health(machine)
    hours = [(hold.name, hold.held_ms // HOUR_MS) for hold in found.holds]
    assert hours == [(b"unreported", 5), (b"running", 1), (b"prefetched", 1)]
    assert found.reserved == 1


def test_report_counts_only_for_its_own_hold_and_only_while_it_is_recent(machine, monkeypatch):
    machine.put_jobs(b"held", b"waiting")
    token = machine.take(1)[1]
    machine.time_ms = HOUR_MS
    report(machine, 1, token - 1, HoldReport.RESERVED)
    assert len(health(machine).holds) == 1
    report(machine, 1, token, HoldReport.RESERVED)
    assert len(health(machine).holds) == 0
    assert health(machine).unserved_ms == 0
    monkeypatch.setattr("raftkv.server.services.observation.hold_reports._VALID_S", 0)
    assert len(health(machine).holds) == 1


def test_countdown_does_not_hide_a_queue_that_nobody_consumes(machine):
    for id in b"taken", b"waiting":
        machine.do(Code.PUT_JOB, task(9000), id, name=CELERY)
    machine.time_ms = 5000
    machine.take(1, name=CELERY)
    machine.time_ms += HOUR_MS
    assert health(machine, CELERY).unserved_ms == HOUR_MS


def test_daily_schedule_is_a_hold_only_while_it_runs(machine):
    token = machine.do(Code.LOCK, tail=b"scheduler", lease=2).value
    machine.do(Code.MARK, tail=b"tick", lease=2, revision=token, ttl=86400)
    machine.time_ms = HOUR_MS
    for member in machine, machine.restored():
        report(member, 2, token, HoldReport.RUNNING, HOUR_MS)
        assert [held_ms // HOUR_MS for _, held_ms, _, _ in locks(member)] == [1]
        report(member, 2, token, HoldReport.RESERVED)
        assert locks(member) == []


@pytest.mark.parametrize("has_standby", [False, True])
@pytest.mark.parametrize(
    ("last_run", "success_s", "limit_s"),
    [
        (None, None, 1200),
        (Run(0, "succeeded", "", 60), None, 1200),
        (Run(0, "succeeded", "", 3600), None, 10800),
        (Run(0, "failed", "", 3600), None, 1200),
        (Run(0, "failed", "", 1), 3600, 10800),
    ],
)
def test_run_counts_for_the_alert_once_it_is_too_long(machine, has_standby, last_run, success_s, limit_s):
    token = machine.do(Code.LOCK, tail=b"scheduler", lease=2).value
    machine.do(Code.MARK, tail=b"tick", lease=2, revision=token, ttl=86400)
    if has_standby:
        machine.do(Code.LOCK, tail=b"standby", lease=3, waits=1)
    machine.write(NAME + b"/.schedule", ScheduleRecord("every", last_run=last_run, success_duration=success_s).encode())
    report(machine, 2, token, HoldReport.RUNNING)
    assert longest_hold_ms(machine, 1000 * limit_s) == 0
    assert longest_hold_ms(machine, 1000 * (limit_s + 1)) == 1000 * (limit_s + 1)


def test_plain_lock_counts_for_the_alert_only_while_a_client_waits(machine):
    machine.do(Code.LOCK, lease=2)
    assert longest_hold_ms(machine, 5000) == 0
    machine.do(Code.LOCK, lease=3, waits=1)
    assert longest_hold_ms(machine, 5000) == 5000


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        ({"stamps": {"id": "other"}, "argsrepr": '"task": "secret"', "task": "shop.a", "id": "7"}, ("shop.a", "7")),
        ({"task": "two\nlines", "id": "7" * 999}, ("two?lines", "7" * 255)),
        ({"task": ["secret"], "id": "7"}, None),
        ({"task": "\ud800", "id": "7"}, None),
        ({}, None),
    ],
)
def test_task_is_named_by_its_own_headers_only(headers, expected):
    value = json.dumps({"body": "", "headers": headers, "properties": {"delivery_info": {}}}).encode()
    assert task_of(CELERY, value, {}.get) == expected
