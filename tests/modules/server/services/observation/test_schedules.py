"""The state of a schedule, from its record, its claims and its lock, on a state machine whose keys the test writes."""

import json

import pytest

from raftkv.common.protocol.lock_keys import KeyKind, kind_of_key
from raftkv.common.protocol.operations import Code, Operation
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.common.protocol.schedule_records import Run, ScheduleRecord, claim_suffix
from raftkv.server.api.http import exposition
from raftkv.server.api.http.schedule_metrics import of_schedules
from raftkv.server.services.observation import schedules
from raftkv.server.services.observation.holders import LockKind, describe_lock, held_locks, kind_of_lock
from raftkv.server.services.observation.schedules import describe_schedule, read_page
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.server.services.observation.test_holds import report
from tests.support.machines import record_of
from tests.support.workers import NAME, Workplace

DUE = 1_800_000_000
DAY = 86400
KEY = NAME + b"/.schedule"
WRITER, OTHER = 1, 2
SUCCESS = Run(DUE - DAY, "succeeded", "web, process 1", 2.5)
FAILURE = Run(DUE - DAY, "failed", "web, process 1", 2.5, "ValueError", "a secret")
CRON = ScheduleRecord("cron", "0 8 * * *", "UTC", 0, "web, process 1", WRITER, DUE - DAY + 3, DUE, None, SUCCESS)
EVERY = CRON._replace(kind="every", expression="", timezone="", interval=DAY)


@pytest.fixture
def machine():
    return Workplace()


def hold(machine, lease, value=b"", name=NAME):
    """Take the lock. Returns a function that writes a claim."""
    revision = machine.do(Code.LOCK, value, b"process %d" % lease, name=name, lease=lease).value
    return lambda suffix, value=b"": machine.do(Code.MARK, value, suffix, lease=lease, revision=revision, ttl=9)


def progress(handled):
    return b".start/tick", b"%016x%016x" % (0, handled)


def shown(machine, now):
    schedule = describe_schedule(machine, NAME, now)
    return schedule.state, schedule.last_run.outcome


@pytest.mark.parametrize("record", [CRON, EVERY])
def test_schedule_is_overdue_a_minute_after_its_due_time(machine, record):
    machine.write(KEY, record.encode())
    assert shown(machine, DUE + 60) == ("waiting", "succeeded")
    assert shown(machine, DUE + 61) == ("overdue", "succeeded")
    assert describe_schedule(machine, NAME, DUE + 61).overdue == 61


def test_run_is_lost_only_when_its_process_no_longer_holds_the_lock(machine):
    hold(machine, WRITER)
    machine.write(KEY, CRON._replace(running_since=DUE - 9, last_run=FAILURE).encode())
    assert shown(machine, DUE) == ("running", "failed")
    assert shown(machine, DUE + 61) == ("overdue", "failed")
    assert describe_schedule(machine, NAME, DUE).holder.process == b"process 1"
    machine.revoke(WRITER)
    assert shown(machine, DUE) == ("waiting", "lost")
    hold(machine, OTHER)
    assert shown(machine, DUE) == ("waiting", "lost")


@pytest.mark.parametrize(
    ("record", "claim"), [(CRON, [claim_suffix(DUE)]), (CRON, progress(DUE + 9 * DAY)), (EVERY, [b"tick"])]
)
@pytest.mark.parametrize("lease", [WRITER, OTHER], ids=["refused write", "process of 1.8.0"])
def test_later_run_makes_the_record_unknown_and_neither_overdue_nor_lost(machine, record, claim, lease):
    machine.write(KEY, record._replace(running_since=DUE - DAY).encode())
    hold(machine, lease)(*claim)
    assert shown(machine, DUE + 61) == ("unknown", "")
    machine.revoke(lease)
    assert shown(machine, DUE + 1) == ("unknown", "")
    assert shown(machine.restored(), DUE + 10 * DAY) == ("unknown", "")


def test_long_run_of_a_process_without_records_is_unknown_after_its_marker_has_expired(machine):
    machine.write(KEY, EVERY.encode())
    hold(machine, OTHER)
    assert shown(machine, DUE + 61) == ("overdue", "succeeded")  # a plain lock blocks the schedule
    report(machine, OTHER, record_of(machine, NAME + b"/2").create_revision + 1, wire.HoldReport.RUNNING)
    assert shown(machine, DUE + 61) == ("unknown", "")


def test_runs_that_were_held_back_do_not_hide_that_a_frequent_schedule_has_died(machine):
    claim = hold(machine, WRITER)
    machine.write(KEY, CRON._replace(written=DUE - 1).encode())
    claim(claim_suffix(DUE))
    claim(*progress(DUE + 4))
    machine.revoke(WRITER)
    assert shown(machine, DUE + 61) == ("overdue", "succeeded")


def test_own_claim_of_every_does_not_hide_the_last_run(machine):
    claim = hold(machine, WRITER)
    machine.write(KEY, EVERY._replace(last_run=FAILURE).encode())
    claim(b"tick")
    assert shown(machine, DUE + 1) == ("waiting", "failed")


def test_every_is_not_overdue_while_its_marker_exists(machine):
    hold(machine, WRITER)(b"tick")
    machine.write(KEY, EVERY.encode())
    assert shown(machine, DUE + 3600) == ("waiting", "succeeded")


def test_beat_goes_by_its_election(machine):
    machine.write(KEY, CRON._replace(kind="beat").encode())
    hold(machine, WRITER, b"host", NAME + b"/leader")
    assert shown(machine, DUE + 61) == ("overdue", "succeeded")
    machine.revoke(WRITER)
    hold(machine, OTHER, b"host", NAME + b"/leader")
    assert shown(machine, DUE) == ("unknown", "")


def altered(**fields):
    return json.dumps(json.loads(CRON.encode()) | fields).encode()


@pytest.mark.parametrize(
    "value",
    [
        *(b"", b"\xff", b"[]", b"[" * 30_000, b"{}"),
        *(altered(next_due=each) for each in (float("nan"), 1e300, -1, "1", 10**400)),
        *(altered(lease="f" * 20), altered(last_run=7), altered(kind=None)),
    ],
    ids=lambda value: str(len(value)),
)
def test_other_data_under_the_name_of_a_record_are_no_schedule(machine, value):
    machine.write(KEY, value)
    assert describe_schedule(machine, NAME, DUE) is None


def test_record_may_have_unknown_fields_and_any_text(machine):
    machine.write(KEY, altered(later=1, expression="\ud800" + "x" * 999))
    assert describe_schedule(machine, NAME, DUE).expression == ("\\ud800" + "x" * 999)[:200]


def names(machine, may_read=lambda start, end: True, **request):
    page = read_page(machine, wire.SchedulesRequest(**request), may_read)
    return [each.name for each in page.schedules], page.next


def test_index_follows_batches_deletions_and_snapshots(machine):
    machine.run(*[Operation(Code.SET, name + b"/.schedule", CRON.encode()) for name in (b"c", b"a/2", b"b", b"a/1")])
    assert names(machine) == ([b"a/1", b"a/2", b"b", b"c"], b"")
    machine.do(Code.DELETE, name=b"b/.schedule")
    machine.run(request_operation(RequestKind.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"a/", range_end=b"a0")))
    assert machine.schedules.names(machine.pause) == [b"c"]
    assert names(machine.restored()) == ([b"c"], b"")


def test_page_names_no_schedule_that_the_caller_may_not_read(machine, monkeypatch):
    monkeypatch.setattr(schedules, "_PAGE", 1)
    for name in b"a", b"b/1", b"b/2", b"b/3", b"c":
        machine.write(name + b"/.schedule", CRON.encode())
    assert names(machine, lambda start, end: start != b"b/2/", prefix=b"b/") == ([b"b/1"], b"b/3")
    assert names(machine, prefix=b"b/", start=b"b/3") == ([b"b/3"], b"")


def test_metrics_name_few_schedules_and_miss_no_failure(machine):
    for name, run in (b"a", SUCCESS), (b"b", FAILURE), (b"c", FAILURE), (b"d", FAILURE):
        machine.write(name + b"/.schedule", CRON._replace(last_run=run).encode())
    found = [describe_schedule(machine, name, DUE + 90) for name in (b"b", b"c", b"d")]
    metrics = of_schedules([describe_schedule(machine, b"a", DUE), *found], 1)
    assert {name: value for name, value in exposition.values(metrics).items() if value} == {
        'raftkv_schedules{state="waiting"}': 1,
        'raftkv_schedules{state="overdue"}': 3,
        'raftkv_schedule_last_run_failed{schedule="b"}': 1,
        'raftkv_schedule_last_run_failed{schedule="(others)"}': 2,
        'raftkv_schedule_overdue_seconds{schedule="b"}': 90,
        'raftkv_schedule_overdue_seconds{schedule="(others)"}': 90,
        'raftkv_schedule_last_run_timestamp_seconds{schedule="b"}': DUE - DAY,
        'raftkv_schedule_last_run_duration_seconds{schedule="b"}': 2.5,
        'raftkv_schedule_next_due_timestamp_seconds{schedule="b"}': DUE,
    }
    assert "secret" not in exposition.page(metrics)


def test_run_of_cron_is_held_from_its_claim_and_not_from_the_start_of_the_wait(machine):
    claim = hold(machine, WRITER, b"0 8 * * *")
    claim(*progress(0))
    machine.time_ms = 1000 * DAY
    claim(claim_suffix(DUE))
    machine.time_ms += 3000
    assert [*held_locks(machine)] == []
    report(machine, WRITER, record_of(machine, NAME + b"/1").create_revision + 1, wire.HoldReport.RUNNING, 3000)
    [ticket] = held_locks(machine)
    assert kind_of_lock(machine, ticket) is LockKind.SCHEDULE
    assert describe_lock(machine, ticket, machine.time_ms).held_ms == 3000


@pytest.mark.parametrize(
    ("key", "kind"),
    [
        (b"a/b/1f", KeyKind.TICKET),
        (b"a/b/tick", KeyKind.RUN_CLAIM),
        (b"a/b/20270103T020000Z/tick", KeyKind.RUN_CLAIM),
        (b"a/b/.start/tick", KeyKind.SCHEDULE_START),
        (b"a/b/.schedule", KeyKind.SCHEDULE_RECORD),
        (b"a/b/20", KeyKind.OTHER),
    ],
)
def test_kind_of_a_key(key, kind):
    assert kind_of_key(key, 0x1F) == (kind, b"a/b")
