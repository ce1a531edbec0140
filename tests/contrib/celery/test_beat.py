"""The scheduler for `celery beat`: one of several processes sends the tasks, and a handover loses and repeats none."""

import re
import shlex
import signal
import time
from contextlib import ExitStack
from datetime import datetime, timedelta, timezone

import pytest
from celery import Celery
from celery.schedules import crontab
from kombu.exceptions import OperationalError

from raftkv import Election, NotApplied
from raftkv.contrib.celery import Scheduler
from tests.contrib.celery.conftest import jobs
from tests.support.long_tests import slow_test
from tests.support.pages import write_programs
from tests.support.processes import ROOT, wait_until

DUE = datetime(2027, 1, 5, 2, tzinfo=timezone.utc)
"""03:00 in Berlin."""
SECOND = timedelta(seconds=1)
LEADS = "this beat is the leader"


@pytest.fixture
def scheduler(app):
    """Creates a scheduler for a daily task. Its clock shows its attribute `time`."""
    app.conf.timezone = "Europe/Berlin"
    with ExitStack() as stack:

        def create(time, on=app, **entry):
            def now():
                return (created[0].time if created else time).astimezone(app.timezone)

            created = []
            daily = crontab(hour=3, minute=0, nowfun=now, app=on)
            on.conf.beat_schedule = {"report": {"task": "echo", "args": [1], "schedule": daily, **entry}}
            created.append(Scheduler(on, max_interval=0.2))
            created[0].time = time
            stack.callback(created[0].close)
            return created[0]

        yield create


def lead(scheduler, *times):
    """Let the scheduler do what is due at each of these times."""
    for each in times or [scheduler.time]:
        scheduler.time = each
        wait_until(lambda: scheduler.tick() > 0, "it leads, and has nothing more to send")


def test_scheduler_that_leads_again_does_not_repeat_the_run_of_another(scheduler, client, prefix):
    first = scheduler(DUE - 9 * SECOND)
    second = scheduler(DUE - 9 * SECOND)
    lead(first)
    second.time = DUE
    assert (second.tick(), jobs(client, prefix).count()) == (0, 0)
    first.close()
    lead(second)
    second.close()
    lead(first, DUE + SECOND)
    assert jobs(client, prefix).count() == 1
    lead(first, DUE + timedelta(days=1))
    assert jobs(client, prefix).count() == 2


def test_first_run_that_is_due_during_a_deployment_is_sent(scheduler, client, prefix):
    old = scheduler(DUE - SECOND)
    lead(old)
    old.close()
    lead(scheduler(DUE + 30 * SECOND))
    assert jobs(client, prefix).count() == 1


def test_new_entry_does_not_run_for_earlier_times(scheduler, client, prefix):
    lead(scheduler(DUE + SECOND))
    assert jobs(client, prefix).count() == 0


@pytest.mark.parametrize(("ahead", "runs"), [(5 * SECOND, 1), (timedelta(days=3650, seconds=5), 2)])
def test_clock_that_was_ahead_neither_repeats_a_run_nor_silences_the_entry(scheduler, client, prefix, ahead, runs):
    wrong = scheduler(DUE - 9 * SECOND + ahead)
    lead(wrong, wrong.time, DUE - 3 * SECOND + ahead)
    wrong.close()
    lead(scheduler(DUE - 3 * SECOND), DUE - 3 * SECOND, DUE + SECOND)
    assert jobs(client, prefix).count() == runs


@pytest.mark.parametrize("hands_over", [False, True])
def test_task_is_sent_once_the_broker_accepts_it(scheduler, client, prefix, monkeypatch, caplog, hands_over):
    def refuse(*_, **__):
        raise OperationalError("the broker is down")

    beat = scheduler(DUE - SECOND)
    with monkeypatch.context() as patch:
        patch.setattr(Celery, "send_task", refuse)
        lead(beat, DUE - SECOND, DUE, DUE + SECOND)
    assert caplog.text.count("will try again") == 1
    if hands_over:
        beat.close()
        beat = scheduler(DUE + SECOND)
    lead(beat, DUE + 2 * SECOND, DUE + 3 * SECOND)
    assert jobs(client, prefix).count() == 1


def test_task_that_cannot_be_encoded_is_logged_once(scheduler, caplog):
    lead(scheduler(DUE - SECOND, args=[object()]), DUE - SECOND, DUE, DUE + SECOND)
    assert caplog.text.count("Message Error") == 1


def test_run_is_recorded_once_the_cluster_accepts_it(scheduler, client, prefix, monkeypatch):
    def refuse(*_, **__):
        raise NotApplied("no leader", "UNAVAILABLE")

    beat = scheduler(DUE - SECOND)
    lead(beat)
    with monkeypatch.context() as patch:
        patch.setattr(type(client), "entry", refuse)
        lead(beat, DUE, DUE + SECOND)
    beat.close()
    lead(scheduler(DUE + 2 * SECOND))
    assert jobs(client, prefix).count() == 1


def test_leader_that_is_cut_off_sends_no_run_that_it_cannot_record(scheduler, client, monkeypatch):
    def refuse(*_, **__):
        raise NotApplied("no leader", "UNAVAILABLE")

    sent = []
    monkeypatch.setattr(Celery, "send_task", lambda *_, **__: sent.append(1))  # a broker that is still reachable
    beat = scheduler(DUE - SECOND)
    lead(beat)
    assert beat.producer  # connects to the broker
    with monkeypatch.context() as patch:
        for call in "exists", "entry", "transaction":
            patch.setattr(type(client), call, refuse)
        lead(beat, DUE, DUE + SECOND)
    assert sent == []
    lead(beat, DUE + 2 * SECOND, DUE + 3 * SECOND)
    assert sent == [1]


def test_scheduler_that_stands_by_warns_once_of_each_outage(scheduler, monkeypatch, caplog):
    def refuse(*_, **__):
        raise NotApplied("no leader", "UNAVAILABLE")

    lead(scheduler(DUE))
    standby = scheduler(DUE)
    for _ in range(2):
        assert standby.tick() == 0
        with monkeypatch.context() as patch:
            patch.setattr(Election, "campaign", refuse)
            assert standby.tick() > 0
            assert standby.tick() > 0
    assert caplog.text.count("waits for the cluster") == 2


def test_scheduler_logs_once_that_it_stands_by(scheduler, caplog):
    caplog.set_level("INFO", "raftkv.contrib")
    first = scheduler(DUE)
    second = scheduler(DUE)
    lead(first)
    assert (second.tick(), second.tick()) == (0, 0)
    assert caplog.text.count("stands by") == 1
    first.close()
    lead(second)
    assert (first.tick(), first.tick()) == (0, 0)
    assert caplog.text.count("has lost the leadership") == 1


def test_with_another_broker_the_environment_names_the_cluster(scheduler, client, url, prefix, monkeypatch):
    monkeypatch.setenv("RAFTKV_URL", url)
    with Celery(broker="memory://", set_as_current=False) as other:
        other.conf.broker_transport_options = {"key_prefix": prefix}
        lead(scheduler(DUE, on=other))
    assert client.exists(f"{prefix}beat/runs/report/tick")


@pytest.fixture
def beat(start, prefix):
    def beat(due, **variables):
        command = "-m", "celery", "-A", "tests.contrib.programs.beat_app", "beat", "-l", "INFO", "--max-interval", "1"
        scheduler = "--scheduler", "raftkv.contrib.celery:Scheduler"
        return start(*command, *scheduler, PREFIX=prefix, DUE=str(due), TTL="3", **variables)

    return beat


@slow_test
@pytest.mark.parametrize(
    ("name", "point", "runs"),
    [
        ("SIGKILL", "before the due time", 1),
        ("SIGTERM", "before the due time", 1),
        ("SIGKILL", "before_task_publish", 1),
        ("SIGTERM", "before_task_publish", 1),
        ("SIGTERM", "after_task_publish", 1),
        ("SIGKILL", "after_task_publish", 2),
        ("SIGKILL", "after the record", 1),
    ],
)
def test_process_that_ends_around_the_due_time(beat, client, prefix, name, point, runs):
    def last_run():
        return int(client.get(f"{prefix}beat/runs/report/tick") or b"0", 16) / 1e6

    due = time.time() + 4
    client.set(f"{prefix}beat/runs/report/tick", f"{int((due - 3600) * 1e6):x}")  # however slowly the processes start
    first = beat(due, **({"POINT": point, "SIGNAL": name} if "publish" in point else {}))
    wait_until(lambda: LEADS in first.output(), "the first one leads", 60)
    second = beat(due)
    if "publish" not in point:
        if point == "before the due time":
            wait_until(lambda: time.time() > due - 0.5 or last_run() >= due, "the run is almost due", 60)
        else:
            wait_until(lambda: last_run() >= due, "the run is recorded", 60)
        first.process.send_signal(getattr(signal, name))
    assert first.process.wait(60) == (0 if name == "SIGTERM" else -signal.SIGKILL)
    wait_until(lambda: LEADS in second.output() and last_run() >= due, "the second one has taken over", 60)
    second.process.terminate()
    assert second.process.wait(60) == 0
    assert jobs(client, prefix).count() == runs
    assert client.keys(f"{prefix}beat/leader/") == []


@slow_test
def test_run_that_is_due_during_an_outage_is_sent_once_afterwards(beat, lone, prefix):
    due = time.time() + 6
    with lone.client(60) as client:
        client.set(f"{prefix}beat/runs/report/tick", f"{int((due - 3600) * 1e6):x}")
        processes = [beat(due, RAFTKV_URL=lone.url) for _ in range(2)]
        wait_until(lambda: any(LEADS in each.output() for each in processes), "one leads", 60)
        wait_until(lambda: all("beat: Starting" in each.output() for each in processes), "both have started", 60)
        lone.nodes[0].kill()
        wait_until(lambda: time.time() > due + 1, "the run is overdue", 60)
        lone.nodes[0].start()
        wait_until(lambda: int(client.get(f"{prefix}beat/runs/report/tick"), 16) >= due * 1e6, "it is recorded", 90)
        assert [each.process.poll() for each in processes] == [None, None]
        for each in processes:
            each.process.terminate()
            assert each.process.wait(60) == 0
        assert jobs(client, prefix).count() == 1


@slow_test
def test_command_of_the_manual_sends_tasks_in_one_process(start, client, tmp_path):
    page = ROOT / "docs/programming/schedules.md"
    write_programs(page, tmp_path)
    [command] = re.findall(r"^celery .*", page.read_text(), re.M)
    first = start("-m", *shlex.split(command))
    wait_until(lambda: "Sending due task poll" in first.output(), "the first one sends a task", 60)
    second = start("-m", *shlex.split(command))
    wait_until(lambda: len(client.keys("celery/beat/leader/")) == 2, "the second one waits", 60)
    sent = first.output().count("Sending")
    wait_until(lambda: first.output().count("Sending") > sent, "the first one goes on", 60)
    assert "Sending" not in second.output()
    second.process.terminate()
    assert second.process.wait(60) == 0
    assert "Traceback" not in second.output()
