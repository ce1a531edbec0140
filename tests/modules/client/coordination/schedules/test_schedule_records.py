"""From a run of a schedule to `client.schedules`, SCHEDULES, DOCTOR, the metrics and the data of the page."""

import asyncio
import json
import os
import shlex
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from urllib.request import Request, urlopen
from uuid import uuid4

import pytest

from raftkv import AsyncClient, Client, NotApplied
from raftkv.client.coordination.holds.locks import AsyncLock
from raftkv.client.coordination.schedules import schedule, schedule_recorder
from raftkv.client.runtime.tasks import Signal
from raftkv.common.protocol import schedule_records
from raftkv.common.protocol.schedule_records import MISSED, Run, ScheduleRecord, decode_record
from raftkv.testing import RaftCluster
from raftkv.tools.doctor.diagnosis import diagnose
from raftkv.tools.shell.commands.locks import locks
from raftkv.tools.shell.main import main
from tests.modules.server.api.auth.members import members_with_users, token_of
from tests.support.long_tests import merge_test, slow_test
from tests.support.processes import ROOT, run, wait_until
from tests.support.programs import run_main

ME = f"{socket.gethostname()}, process {os.getpid()}"
YEARLY = "0 0 1 1 *"


@pytest.fixture
def name():
    return uuid4().hex


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """A busy machine must not end the short waits for the record."""
    monkeypatch.setattr(schedule_recorder, "_WAIT_S", 30)


def status(client, name):
    return next(iter(client.schedules(name)), None)


def run_once(client, name, function, interval=3600):
    def call():
        stop.set()
        function()

    stop = threading.Event()
    client.every(name, interval, call, stop=stop)


def fail():
    raise json.JSONDecodeError("no \x1b[2J mailbox\nfor Zoë", "", 0)


@contextmanager
def running(method, *arguments, **options):
    stop = threading.Event()
    with ThreadPoolExecutor() as threads:
        done = threads.submit(method, *arguments, **options, stop=stop)
        try:
            yield
        finally:
            stop.set()
        done.result(60)


def test_new_schedule_shows_its_process_and_its_first_due_time(client, name):
    with running(client.cron, name, YEARLY, print, timezone="Asia/Tokyo"):
        wait_until(lambda: status(client, name), "the record", 30)
        found = status(client, name)
    assert (found.kind, found.expression, found.timezone, found.interval) == ("cron", YEARLY, "Asia/Tokyo", None)
    assert (found.state, found.last_run, f"{found.next_due:%m-%d %H:%M}") == ("waiting", None, "12-31 15:00")
    assert found.process.startswith(ME)
    assert status(client, name).process is None


def test_run_is_shown_while_it_lasts_and_then_with_its_outcome(client, name):
    during = []
    with running(client.every, name, 3600, lambda: during.append(status(client, name))):
        wait_until(lambda: during and status(client, name).last_run, "the outcome", 30)
    found = status(client, name)
    assert (found.state, found.interval, found.running_since) == ("waiting", 3600, None)
    assert (found.last_run.outcome, found.last_run.process, found.last_run.exception) == ("succeeded", ME, "")
    assert abs(found.next_due - found.last_run.began - timedelta(hours=1)) < timedelta(seconds=30)
    assert abs(found.last_run.began - datetime.now(UTC)) < timedelta(seconds=60)
    if during[0] is not None and during[0].state != "unknown":  # `every` waits only a quarter of a second for the write
        assert (during[0].state, during[0].running_since) == ("running", found.last_run.began)


@merge_test
def test_failed_run_is_in_every_view_and_the_printed_command_forgets_it(name):
    with RaftCluster(1) as cluster, cluster.client() as client:
        address = cluster.nodes[0].address
        run_once(client, f"--{name} x", fail)
        exception = "json.decoder.JSONDecodeError: no \\x1b[2J mailbox\\nfor Zoë: line 1 column 1 (char 0)"

        first, last_run, next_run = run_main(main, address, "schedules").out.decode().splitlines()
        assert first == f"'--{name} x' every 3600 s, run by no process"
        assert f"on {ME}, and failed after" in last_run
        assert last_run.endswith(exception)
        assert next_run.startswith("  next run due at 20")

        [row] = json.loads(run_main(main, address, "--json", "schedules").out)["value"]
        assert (row["name"], row["state"], row["process"]) == (f"--{name} x", "waiting", None)
        assert row["last_run"]["message"].startswith("no \x1b[2J mailbox\nfor Zoë")
        assert datetime.fromisoformat(row["next_due"]) == client.schedules()[0].next_due

        with urlopen(f"http://{address}/metrics") as response:
            assert f'raftkv_schedule_last_run_failed{{schedule="--{name} x"}} 1' in response.read().decode()
        with urlopen(f"http://{address}/schedules.json") as response:
            assert json.load(response)["schedules"][0]["last_run"]["outcome"] == "failed"

        report = run_main(main, address, "doctor").out.decode()
        assert f"notice: the last run of the schedule '--{name}\\x20x' began at" in report
        [command] = [line for line in report.splitlines() if "/.schedule" in line]
        assert run_main(main, *shlex.split(command)[1:]).status == 0
        assert client.schedules() == []
        assert client.keys() == [f"--{name} x/tick".encode()]


@slow_test
def test_doctor_says_why_a_schedule_is_overdue(addresses, client, name):
    def finding():
        findings = json.loads(run_main(main, *addresses, "--json", "doctor").out)["value"]
        [found] = [each for each in findings if name in each["problem"]]
        assert found["name"] == "schedule_overdue"
        assert found["problem"].startswith(f"the schedule '{name}' is overdue since 1970-01-02 00:00:00 UTC")
        return found["problem"], found["mend"].endswith(f"del {name}/.schedule")

    record = ScheduleRecord("cron", YEARLY, "UTC", next_due=86400)
    client.set(f"{name}/.schedule", record.encode())
    problem, can_forget = finding()
    assert (problem.endswith("and no process runs it"), can_forget) == (True, True)
    with client.lock(name) as lock:
        problem, can_forget = finding()
        assert (problem.endswith("holds its lock"), can_forget) == (True, False)
        lease = client.entry(lock.compare().key).lease
        client.set(f"{name}/.schedule", record._replace(lease=lease, running_since=1).encode())
        problem, can_forget = finding()
        assert (problem.endswith("has not ended"), can_forget) == (True, False)


@slow_test
def test_run_that_kills_its_process_is_lost_until_a_later_run_ends(addresses, client, name):
    program = (
        "import os; from raftkv import Client\n"
        "from raftkv.client.coordination.schedules import schedule_recorder as recorder; "
        f"recorder._WAIT_S = 30; Client({addresses}).cron({name!r}, '* * * * * *', lambda: os._exit(9), 2)"
    )
    assert run([sys.executable, "-c", program], ROOT, 60).status == 9
    wait_until(lambda: status(client, name).process is None, "the lock has expired", 60)
    lost = status(client, name).last_run
    assert (lost.outcome, lost.duration) == ("lost", None)
    with running(client.cron, name, YEARLY, print):
        wait_until(lambda: status(client, name).expression == YEARLY, "the successor's record", 30)
    assert status(client, name).last_run == lost
    stop = threading.Event()
    client.cron(name, "* * * * * *", stop.set, stop=stop)
    assert status(client, name).last_run.outcome == "succeeded"


def test_process_that_gets_its_lock_back_records_how_its_run_has_ended(client, name, monkeypatch):
    take, taken = AsyncLock.take, []
    monkeypatch.setattr(AsyncLock, "take", lambda self, *arguments: taken.append(self) or take(self, *arguments))

    def lose_lock():
        wait_until(lambda: status(client, name), "the beginning is recorded", 30)
        taken[0].holder().lease.lose()

    with running(client.every, name, 3600, lose_lock):
        wait_until(lambda: getattr(status(client, name), "last_run", None), "a run has ended or is lost", 30)
        wait_until(lambda: status(client, name).last_run.outcome == "succeeded", "the outcome", 30)


def test_frequent_schedule_holds_successes_back_but_not_a_change_or_the_last_one(client, name, monkeypatch):
    monkeypatch.setattr(schedule_recorder, "HOLD_BACK_S", 3600)
    stop, runs = threading.Event(), []

    def function():
        runs.append(datetime.now(UTC))
        if len(runs) == 10:
            fail()
        if len(runs) == 11:
            wait_until(lambda: outcome_of(client, name) == "failed", "the change", 30)
        if len(runs) == 20:
            stop.set()

    client.every(name, 0.01, function, stop=stop)
    assert client.entry(f"{name}/.schedule").version <= 8
    last = json.loads(client.get(f"{name}/.schedule"))["last_run"]
    assert last["outcome"] == "succeeded"
    assert last["began"] > runs[-2].timestamp()


async def test_cancelled_run_has_failed(addresses, name):
    began = asyncio.Event()

    async def hang():
        began.set()
        await asyncio.Future()

    async with AsyncClient(addresses) as client:
        task = asyncio.create_task(client.every(name, 3600, hang))
        await began.wait()
        task.cancel()
        await asyncio.wait([task])
        async with client.lock(name):
            [found] = await client.schedules(name)
    assert (found.last_run.outcome, found.last_run.exception) == ("failed", "asyncio.exceptions.CancelledError")


def outcome_of(client, name):
    return getattr(getattr(status(client, name), "last_run", None), "outcome", None)


@pytest.mark.parametrize("stops", [False, True], ids=["while it waits", "when it stops"])
def test_deleted_failure_is_restored_once_without_the_failure(client, name, monkeypatch, stops):
    monkeypatch.setattr(schedule_recorder, "_CHECK_S", 3600 if stops else 0.01)
    with running(client.every, name, 3600, fail):
        wait_until(lambda: outcome_of(client, name) == "failed", "the failure", 30)
        due = status(client, name).next_due
        client.delete(f"{name}/.schedule")
        if not stops:
            wait_until(lambda: status(client, name), "the record is back", 30)
    restored = status(client, name)
    assert (restored.state, restored.last_run, restored.next_due) == ("waiting", None, due)


@pytest.mark.parametrize("function", [int, fail])
def test_deleted_record_without_a_failure_stays_deleted(client, name, monkeypatch, function):
    monkeypatch.setattr(schedule_recorder, "_CHECK_S", 0.01)
    with running(client.every, name, 3600, function):
        wait_until(lambda: outcome_of(client, name), "the outcome", 30)
        if function is fail:
            client.delete(f"{name}/.schedule")
            wait_until(lambda: status(client, name), "the record is back", 30)
        client.delete(f"{name}/.schedule")
    assert status(client, name) is None


def test_doctor_says_that_a_run_was_missed(client, name):
    missed = Run(86400, "failed", ME, exception=MISSED)
    client.set(f"{name}/.schedule", ScheduleRecord("cron", YEARLY, "UTC", last_run=missed).encode())
    [found] = [each for each in diagnose(client).findings if name in each.problem]
    assert found.name == "schedule_failed"
    assert "was due at 1970-01-02 00:00:00 UTC, and was missed" in found.problem


@pytest.mark.parametrize(
    ("method", "times", "zone", "warnings"),
    [
        ("cron", "0 0 2 1 *", "UTC", 1),
        ("cron", YEARLY, "Asia/Tokyo", 1),
        ("every", 9, "", 1),
        ("cron", YEARLY, "utc", 0),
    ],
)
def test_standby_with_other_times_warns_once(
    addresses, client, name, monkeypatch, caplog, method, times, zone, warnings
):
    async def compare_times(*arguments):
        await original(*arguments)
        compared.set()

    original, compared = schedule.Schedule._compare_times, threading.Event()
    with Client(addresses) as other, running(other.cron, name, YEARLY, print):
        wait_until(lambda: status(client, name), "the record", 30)
        monkeypatch.setattr(schedule, "_COMPARE_S", 0.01)
        monkeypatch.setattr(schedule.Schedule, "_compare_times", compare_times)
        with running(getattr(client, method), name, times, print, **({"timezone": zone} if zone else {})):
            assert compared.wait(30)
    assert caplog.text.count(f"while {ME} runs it as cron '{YEARLY}' in UTC") == warnings


def run_in_turn(client, name, *functions):
    """Let one process after the other make a run."""
    for function in functions:
        client.delete(f"{name}/tick")
        run_once(client, name, function)


def test_record_keeps_the_duration_of_the_last_success_through_failures(client, name):
    def stored():
        return decode_record(client.get(f"{name}/.schedule"))

    run_in_turn(client, name, fail)
    assert stored().last_success_duration() is None
    run_in_turn(client, name, lambda: client.set(f"{name}/work", ""))
    duration = stored().last_run.duration
    run_in_turn(client, name, fail, fail)
    assert (stored().last_run.outcome, stored().last_success_duration()) == ("failed", duration)


@slow_test
@pytest.mark.parametrize(("earlier", "level"), [([fail], "notice"), ([int, fail], "warning")])
def test_doctor_reports_a_run_once_it_is_too_long_and_still_passes(client, name, monkeypatch, earlier, level):
    def levels():
        return [each.level for each in diagnose(client).findings if each.name == "long_hold" and name in each.problem]

    run_in_turn(client, name, *earlier)
    client.delete(f"{name}/tick")
    monkeypatch.setattr("raftkv.tools.doctor.application_checks._LONG_MS", 0)
    ended = threading.Event()
    with running(client.every, name, 3600, ended.wait, ttl=2):
        try:
            wait_until(lambda: [row for row in locks(client, name.encode()) if row.state == "running"], "a report", 60)
            assert levels() == []
            monkeypatch.setattr(schedule_records, "_LONG_RUN_S", 0)
            wait_until(levels, "the finding", 60)
            assert levels() == [level]
        finally:
            ended.set()


def fill(client, name):
    client.set_quota(f"{name}/", 4096)
    with suppress(NotApplied):
        for number in range(99):
            client.set(f"{name}/filler/{number}", "")


def test_schedule_runs_in_a_full_quota_without_a_record(client, name, caplog):
    fill(client, name)
    stop, runs = threading.Event(), []
    client.every(name, 0.01, lambda: runs.append(1) or (len(runs) == 3 and stop.set()), stop=stop)
    assert len(runs) == 3
    assert client.schedules(name) == []
    assert caplog.text.count("keeps running, but SCHEDULES will not show its runs") == 1


def test_quota_that_fills_during_a_run_still_takes_its_outcome(client, name):
    def fill_and_fail():
        wait_until(lambda: status(client, name), "the beginning is recorded", 30)
        fill(client, name)
        raise ValueError("x" * 5000)

    run_once(client, name, fill_and_fail)
    last = status(client, name).last_run
    assert (last.outcome, last.message) == ("failed", "x" * 100)


def test_schedule_runs_without_the_right_to_write_its_record(client, name, monkeypatch):
    async def refuse(*_):
        raise NotApplied("permission denied", "PERMISSION_DENIED")

    monkeypatch.setattr(schedule_recorder._HoldWriter, "_put", refuse)
    stop = threading.Event()
    client.cron(name, "* * * * * *", stop.set, stop=stop)
    assert client.schedules(name) == []


def test_frequent_schedule_does_not_repeat_a_refused_write_after_each_run(client, name, monkeypatch):
    async def refuse(*_):
        attempts.append(1)
        raise NotApplied("permission denied", "PERMISSION_DENIED")

    monkeypatch.setattr(schedule_recorder._HoldWriter, "_put", refuse)
    stop, runs, attempts = threading.Event(), [], []
    client.every(name, 0.01, lambda: runs.append(1) or (len(runs) == 20 and stop.set()), stop=stop)
    assert 0 < len(attempts) <= 5


def test_schedule_runs_while_the_write_of_its_record_hangs(client, name, monkeypatch):
    monkeypatch.setattr(schedule_recorder, "_WAIT_S", 0.01)
    monkeypatch.setattr(schedule_recorder._HoldWriter, "_put", lambda *_: Signal().wait())
    runs = []
    run_once(client, name, lambda: runs.append(1))
    assert runs == [1]


@merge_test
def test_user_sees_only_its_own_schedules_also_in_the_metrics():
    with members_with_users(1) as members:
        node = members.leader()
        address = node.host.membership.address_of(node.host.member_id)
        with Client([address], user="root", password="root") as root:
            for name in "a/visible", "b/hidden":
                run_once(root, name, int)
        with Client([address], user="alice", password="alice") as alice:
            assert [each.name for each in alice.schedules()] == [b"a/visible"]
        with urlopen(f"http://{address}/metrics") as response:
            assert "raftkv_schedule_last_run_failed{" not in response.read().decode()
        with urlopen(
            Request(f"http://{address}/metrics", headers={"Authorization": token_of(members, "alice")})
        ) as response:
            text = response.read().decode()
        assert 'raftkv_schedule_last_run_failed{schedule="a/visible"} 0' in text
        assert "hidden" not in text
