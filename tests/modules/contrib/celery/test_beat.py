"""The scheduler for `celery beat`: one of several processes sends the tasks, and a handover loses and repeats none."""

import re
import shlex
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from uuid import uuid4

import pytest
from celery import Celery
from celery.schedules import crontab, schedule
from kombu import Connection
from kombu.exceptions import OperationalError

from raftkv import Election, NotApplied, Put
from raftkv.common.protocol.schedule_records import decode_record
from raftkv.contrib.celery import Scheduler, beat_standby, beat_watchdog
from raftkv.contrib.celery.calls import CONTROL_RESERVE, StoreFull
from tests.modules.contrib.celery.conftest import jobs
from tests.modules.contrib.conftest import replace_cluster
from tests.modules.contrib.programs.celery_app import make_app
from tests.support.long_tests import slow_test
from tests.support.pages import write_programs
from tests.support.processes import ROOT, Cluster, wait_until

DUE = datetime(2027, 1, 5, 2, tzinfo=UTC)
"""03:00 in Berlin."""
SECOND = timedelta(seconds=1)
HOUR = timedelta(hours=1)
DAY = timedelta(days=1)
DAILY = partial(crontab, hour=3, minute=0)
LEADS = "this beat is the leader"


@pytest.fixture
def scheduler(app):
    """Creates a scheduler for a daily task. Its clock shows its attribute `time`."""
    app.conf.timezone = "Europe/Berlin"
    with ExitStack() as stack:

        def create(time, on=app, name="report", when=DAILY, **entry):
            def now():
                return (created[0].time if created else time).astimezone(on.timezone)

            created = []
            times = when(nowfun=now, app=on)
            on.conf.beat_schedule = {name: {"task": "echo", "args": [1], "schedule": times, **entry}}
            created.append(Scheduler(on, max_interval=0.2))
            created[0].time = time
            stack.callback(created[0].close)
            return created[0]

        yield create


@pytest.fixture
def other_app(url, prefix):
    """Creates a further application with the same cluster and prefix."""
    with ExitStack() as stack:

        def create(**settings):
            app = stack.enter_context(make_app(url, prefix))
            app.conf.update({"timezone": "Europe/Berlin", **settings})
            return app

        yield create


def lead_and_close(scheduler, *times):
    lead(scheduler, scheduler.time, *times)
    scheduler.close()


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


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("late_times", "runs"), [([], 1), ([DUE - DAY, DUE - DAY + HOUR], 2)])
def test_corrected_clock_of_a_late_machine_repeats_no_run(
    scheduler, client, prefix, caplog, restarts, late_times, runs
):
    """If the late clock passes a due time, it cannot be told from a correct one, and the task is sent."""
    lead_and_close(scheduler(DUE - SECOND), DUE)
    late = scheduler(DUE - 40 * HOUR)
    lead(late, late.time, *late_times)
    assert caplog.text.count("lies in the future") == 1
    if restarts:
        late.close()
        late = scheduler(DUE + 9 * HOUR)
    lead(late, DUE + 9 * HOUR)
    assert jobs(client, prefix).count() == runs
    lead(late, DUE + DAY)
    assert jobs(client, prefix).count() == runs + 1


def test_clock_that_is_late_again_after_its_correction_repeats_no_run(scheduler, client, prefix):
    lead_and_close(scheduler(DUE - SECOND), DUE)
    recorded = client.get(f"{prefix}beat/runs/report/tick")
    lead_and_close(scheduler(DUE - 40 * HOUR), DUE + HOUR)
    lead_and_close(scheduler(DUE - 10 * HOUR))
    assert client.get(f"{prefix}beat/runs/report/tick") == recorded
    lead(scheduler(DUE + 2 * HOUR))
    assert jobs(client, prefix).count() == 1


def test_clock_that_is_corrected_within_a_tick_repeats_no_run(scheduler, client, prefix, monkeypatch):
    def correct_clock(*_):
        late.time = DUE + HOUR
        return True

    lead_and_close(scheduler(DUE - SECOND), DUE)
    late = scheduler(DUE - 40 * HOUR)
    lead(late)
    monkeypatch.setattr(late, "schedules_equal", correct_clock)
    lead(late)
    assert jobs(client, prefix).count() == 1


@pytest.mark.parametrize("when", [DAILY, partial(schedule, DAY)], ids=["crontab", "interval"])
def test_record_from_the_future_silences_no_entry_however_often_beat_restarts(scheduler, client, prefix, when):
    lead_and_close(scheduler(DUE + 3650 * DAY, when=when))
    for half_days in range(5):
        lead_and_close(scheduler(DUE + SECOND + half_days * DAY / 2, when=when))
    assert jobs(client, prefix).count() == 2


def test_leader_whose_clock_was_far_ahead_continues_after_the_correction(scheduler, client, prefix):
    ahead = DUE + 3650 * DAY
    lead(scheduler(ahead - SECOND), ahead - SECOND, ahead, DUE - HOUR, DUE, DUE + HOUR, DUE + DAY)
    assert jobs(client, prefix).count() == 3


def test_frequent_entry_does_not_pause_before_the_time_of_a_record_from_the_future(scheduler, client, prefix):
    lead_and_close(scheduler(DUE + 2 * HOUR, when=crontab))
    lead(scheduler(DUE, when=crontab), *[DUE + step * HOUR / 4 for step in range(8)])
    assert jobs(client, prefix).count() == 7


@pytest.mark.parametrize("zone", ["UTC", "America/Los_Angeles", "Asia/Tokyo"])
@pytest.mark.parametrize(("days", "runs"), [(15, 1), (33, 2)], ids=["sent", "missed"])
def test_change_of_the_zone_neither_repeats_nor_skips_a_run(scheduler, other_app, client, prefix, zone, days, runs):
    monthly = partial(DAILY, day_of_month=5)
    lead_and_close(scheduler(DUE - SECOND, when=monthly), DUE)
    for each in zone, "Europe/Berlin", zone:  # as in a deployment that is rolled back
        lead_and_close(scheduler(DUE + days * DAY, on=other_app(timezone=each), when=monthly))
    assert jobs(client, prefix).count() == runs


@pytest.mark.parametrize("when", [partial(crontab, minute=0), partial(schedule, HOUR)], ids=["crontab", "interval"])
def test_change_of_the_zone_does_not_delay_an_hourly_entry(scheduler, other_app, client, prefix, when):
    lead_and_close(scheduler(DUE, when=when))
    lead_and_close(scheduler(DUE + HOUR / 2, on=other_app(timezone="America/New_York"), when=when), DUE + HOUR)
    assert jobs(client, prefix).count() == 1


def test_zone_is_noted_for_a_run_that_was_recorded_without_it(scheduler, other_app, client, prefix):
    client.set(f"{prefix}beat/runs/report/tick", f"{int(DUE.timestamp() * 1e6):x}")
    lead_and_close(scheduler(DUE + HOUR))
    lead_and_close(scheduler(DUE + 9 * HOUR, on=other_app(timezone="UTC")))
    assert jobs(client, prefix).count() == 0


def test_run_that_an_earlier_release_has_recorded_overrules_the_details(scheduler, client, prefix):
    lead_and_close(scheduler(DUE - HOUR))
    client.set(f"{prefix}beat/runs/report/tick", f"{int(DUE.timestamp() * 1e6):x}")
    lead_and_close(scheduler(DUE + HOUR))
    assert jobs(client, prefix).count() == 0


@slow_test
def test_store_without_space_for_the_details_does_not_stop_beat(scheduler, tmp_path, monkeypatch):
    sent = []
    monkeypatch.setattr(Celery, "send_task", lambda *_, **__: sent.append(1))
    with Cluster(tmp_path, 1, {"MAX_STATE_BYTES": 1 << 20}, is_forked=True) as cluster:
        cluster.start()
        monkeypatch.setenv("RAFTKV_URL", f"raftkv://{cluster.nodes[0].address}")
        with cluster.client() as client, Celery(broker="memory://", set_as_current=False) as other:
            other.conf.update(timezone="Europe/Berlin", result_expires=None)
            client.set("celery/beat/runs/report/tick", f"{int((DUE - HOUR).timestamp() * 1e6):x}")
            beat = scheduler(DUE - SECOND, on=other, task="elsewhere")
            with monkeypatch.context() as patch:  # be elected first: this test is not about the space for locks
                patch.setattr(beat, "_adjust", lambda entry: False)
                lead(beat)
            for size in 100_000, 1000, 0:
                with suppress(NotApplied):
                    while True:
                        client.transaction(then=Put(uuid4().hex, bytes(size)), reserve=CONTROL_RESERVE)
            lead_and_close(beat, DUE)
            assert sent == [1]
            assert client.keys("celery/beat/details/") == []
            assert int(client.get("celery/beat/runs/report/tick"), 16) == DUE.timestamp() * 1e6


def test_beat_exits_if_the_leader_has_another_name(scheduler, other_app, client, prefix, caplog):
    lead(scheduler(DUE))
    (blog := other_app()).main = "blog"
    other = scheduler(DUE, on=blog)
    for step in other.tick, other.close:
        with pytest.raises(SystemExit, match="1"):
            step()
    assert "give each its own key_prefix in broker_transport_options" in caplog.text
    wait_until(lambda: len(client.keys(f"{prefix}beat/leader/")) == 1, "only the leader is left")


@pytest.mark.parametrize("names", [(None, "shop"), ("__main__", "shop"), ("shop", "__main__"), ("shop", "shop")])
def test_beat_stands_by_if_the_leader_may_be_of_its_application(scheduler, other_app, names):
    apps = other_app(), other_app()
    apps[0].main, apps[1].main = names
    lead(scheduler(DUE, on=apps[0]))
    assert scheduler(DUE, on=apps[1]).tick() == 0


def test_standby_warns_once_of_a_leader_with_another_queue(scheduler, other_app, caplog):
    lead(scheduler(DUE))
    standby = scheduler(DUE, on=other_app(task_default_queue="billing"))
    assert (standby.tick(), standby.tick()) == (0, 0)
    assert caplog.text.count("its own key_prefix") == 1
    assert "with the queue 'billing'" in caplog.text


def test_standby_warns_of_a_leader_that_knows_none_of_its_entries(scheduler, caplog):
    lead(scheduler(DUE))
    standby = scheduler(DUE, name="invoices")
    assert (standby.tick(), standby.tick(), standby.tick()) == (0, 0, 0)
    assert caplog.text.count("its own key_prefix") == 1
    assert "does not send the entry 'invoices'" in caplog.text


def test_standby_warns_of_a_leader_of_an_earlier_release_once_a_run_is_overdue(
    scheduler, client, prefix, caplog, monkeypatch
):
    def tick(time, seconds):
        standby.time = time
        monkeypatch.setattr(beat_standby, "monotonic", lambda: seconds)
        assert standby.tick() == 0
        return caplog.text.count("its own key_prefix")

    lead_and_close(scheduler(DUE - HOUR))
    standby = scheduler(DUE - HOUR)
    with client.election(f"{prefix}beat/leader") as election:
        election.campaign("host")
        assert [tick(DUE - HOUR, 0), tick(DUE, 3600), tick(DUE, 3630), tick(DUE, 3660)] == [0, 0, 0, 1]


def test_standby_does_not_warn_of_a_leader_that_sends_its_entries(scheduler, caplog, monkeypatch):
    monkeypatch.setattr(beat_standby, "_NEGLECT_S", 0)
    leader = scheduler(DUE - SECOND)
    standby = scheduler(DUE - SECOND)
    for due in DUE, DUE + DAY:
        lead(leader, due - SECOND)
        standby.time = due
        assert standby.tick() == 0
    assert "key_prefix" not in caplog.text


@pytest.fixture
def impatient(scheduler, other_app):
    """A leader with its own application, which resigns soon if it cannot send."""
    leader = scheduler(DUE - SECOND, on=other_app())
    leader._watchdog._timeout = 0.02
    lead(leader)
    return leader


def test_leader_without_a_broker_resigns_and_returns_with_the_broker(
    scheduler, impatient, client, prefix, monkeypatch, caplog
):
    def refuse(*_, **__):
        raise OperationalError("the broker is down")

    def has_sent():
        standby.tick()
        return jobs(client, prefix).count()

    standby = scheduler(DUE)
    with monkeypatch.context() as patch:
        patch.setattr(impatient.app, "send_task", refuse)
        lead(impatient, DUE)
        patch.setattr(impatient.connection, "ensure_connection", refuse)
        wait_until(has_sent, "the standby has sent the task")
        standby.close()
        assert impatient.tick() > 0
        assert client.election(f"{prefix}beat/leader").leader() is None
    assert caplog.text.count("cannot send its tasks") == 1
    lead(impatient, DUE + SECOND, DUE + DAY)
    assert jobs(client, prefix).count() == 2


@pytest.mark.parametrize(("owner", "call"), [(Connection, "ensure_connection"), (Celery, "send_task")])
def test_leader_resigns_while_the_broker_blocks_it(scheduler, impatient, client, prefix, monkeypatch, owner, call):
    def block(self, *arguments, **options):
        if self is impatient.connection or self is impatient.app:
            assert is_back.wait(60)
            if owner is Celery:
                raise OperationalError("timed out")
        return original(self, *arguments, **options)

    original = getattr(owner, call)
    monkeypatch.setattr(owner, call, block)
    is_back = threading.Event()
    # The standby is no scheduler, because kombu has one lock for the property `producer` of all schedulers.
    with ThreadPoolExecutor() as threads, client.election(f"{prefix}beat/leader") as standby:
        impatient.time = DUE
        blocked = threads.submit(impatient.tick)
        try:
            assert standby.campaign("host", 30)
        finally:
            is_back.set()
        blocked.result(60)
    assert jobs(client, prefix).count() == 0
    lead(scheduler(DUE + SECOND))
    assert jobs(client, prefix).count() == 1


def test_leader_does_not_resign_during_a_send_that_is_only_slow(scheduler, impatient, client, prefix, monkeypatch):
    def send_slowly(*arguments, **options):
        assert (standby.tick(), standby.tick()) == (0, 0)
        return original(*arguments, **options)

    original = impatient.app.send_task
    standby = scheduler(DUE)
    monkeypatch.setattr(beat_watchdog, "_HUNG_SEND", 3000)
    monkeypatch.setattr(impatient.app, "send_task", send_slowly)
    lead(impatient, DUE)
    assert standby.tick() == 0
    assert jobs(client, prefix).count() == 1


def test_leader_does_not_resign_because_the_store_is_full(scheduler, impatient, monkeypatch):
    def refuse(*_, **__):
        raise StoreFull("the store is full")

    monkeypatch.setattr(impatient.app, "send_task", refuse)
    lead(impatient, DUE)
    assert scheduler(DUE).tick() == 0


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


def test_row_shows_the_last_task_and_the_next_due_time(scheduler, client, prefix):
    lead_and_close(scheduler(DUE - HOUR), DUE)
    row = decode_record(client.get(f"{prefix}beat/.schedule"))
    assert (row.kind, row.timezone, row.next_due) == ("beat", "Europe/Berlin", (DUE + DAY).timestamp())
    assert (row.last_run.outcome, row.last_run.task) == ("succeeded", "report")


def test_row_is_not_overdue_while_an_entry_only_asks_to_be_checked_again(scheduler, client, prefix):
    class Paused(schedule):
        def is_due(self, _):
            return False, 5

    lead_and_close(scheduler(DUE, when=partial(Paused, 5)), DUE + HOUR)
    assert decode_record(client.get(f"{prefix}beat/.schedule")).next_due >= (DUE + HOUR).timestamp()


def test_name_of_an_entry_need_not_be_a_string(scheduler, client, prefix):
    lead_and_close(scheduler(DUE - HOUR, name=7), DUE)
    assert jobs(client, prefix).count() == 1
    assert decode_record(client.get(f"{prefix}beat/.schedule")).last_run.task == "7"


def test_row_shows_a_failure_although_another_entry_is_sent_later(scheduler, client, prefix):
    beat = scheduler(DUE - SECOND, args=[object()])
    beat.add(name="poll", task="echo", args=[1], schedule=schedule(HOUR, nowfun=lambda: beat.time))
    lead_and_close(beat, DUE, DUE + HOUR)
    assert jobs(client, prefix).count() == 1
    run = decode_record(client.get(f"{prefix}beat/.schedule")).last_run
    assert (run.outcome, run.task) == ("failed", "report")
    assert "EncodeError" in run.exception


def test_row_keeps_the_due_time_of_a_task_that_cannot_be_sent(scheduler, client, prefix, monkeypatch):
    def refuse(*_, **__):
        raise OperationalError("the broker is down")

    monkeypatch.setattr(Celery, "send_task", refuse)
    lead_and_close(scheduler(DUE - HOUR), DUE, DUE + HOUR)
    row = decode_record(client.get(f"{prefix}beat/.schedule"))
    assert (row.next_due, row.last_run.message) == (DUE.timestamp(), "the broker is down")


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
        command = (
            "-m",
            "celery",
            "-A",
            "tests.modules.contrib.programs.beat_app",
            "beat",
            "-l",
            "INFO",
            "--max-interval",
            "1",
        )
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
def test_command_fails_with_one_line_behind_another_application(beat, client, prefix):
    with client.election(f"{prefix}beat/leader") as election:
        election.campaign("web-1 for the application 'blog' with the queue 'celery'")
        other = beat(0)
        assert other.process.wait(60) == 1
    assert other.output().count("its own key_prefix") == 1
    assert "Traceback" not in other.output()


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
def test_beat_follows_a_restore_and_exits_at_an_unrelated_cluster(beat, lone, prefix, tmp_path):
    due = time.time() - 60
    running = beat(due, RAFTKV_URL=f"{lone.url}?timeout=2")
    wait_until(lambda: LEADS in running.output(), "it leads", 60)
    with lone.client(60) as client:
        wait_until(lambda: client.exists(f"{prefix}beat/runs/report/tick"), "it has recorded the entry", 60)
        client.set(f"{prefix}beat/runs/report/tick", f"{int((due - 3600) * 1e6):x}")  # the backup lacks a run
    replace_cluster(lone, tmp_path / "backup")
    with lone.client(60) as client:
        wait_until(lambda: jobs(client, prefix).count() == 1, "it sends to the restored cluster", 90)
    replace_cluster(lone)
    assert running.process.wait(90) == 1
    assert "restart this program" in running.output()
    assert "Traceback" not in running.output()


@slow_test
def test_command_of_the_manual_sends_tasks_in_one_process(start, client, tmp_path):
    page = ROOT / "docs/programming/celery-beat.md"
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
