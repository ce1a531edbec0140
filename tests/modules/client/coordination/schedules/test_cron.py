"""`client.cron`: a function at fixed times, in one of several processes whose clocks may differ."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime
from functools import partial
from types import SimpleNamespace
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest

from raftkv import AsyncClient, Client, NotApplied, OutcomeUnknown, Put, WrongType, WrongValue
from raftkv.client.coordination.holds.locks import AsyncLock
from raftkv.client.coordination.schedules import cron, schedule_recorder
from raftkv.common.protocol.schedule_records import MISSED
from raftkv.testing import RaftCluster
from raftkv.tools.shell.commands.locks import locks
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, wait_until

DAILY = "0 3 * * *"
DUE = datetime.fromisoformat("2027-01-05 03:00+00:00").timestamp()
HOUR = 3600
DAY = 24 * HOUR


@pytest.fixture
def name():
    return uuid4().hex


@pytest.fixture
def clock(monkeypatch):
    """The schedule's wall clock, which shows `clock.now` and stands still."""
    clock = SimpleNamespace(now=0, time=lambda: clock.now, strftime=time.strftime, gmtime=time.gmtime)
    monkeypatch.setattr(cron, "time", clock)
    monkeypatch.setattr(cron, "now", lambda: 0)
    return clock


@pytest.fixture
def process(client, name, clock, monkeypatch):
    """Runs the schedule like a process whose clock shows these times in turn, each until it has nothing more to do.
    Returns the times at which the function was called."""

    def process(*times, expression=DAILY, function=lambda: None, on=client, **options):
        async def advance(seconds):
            if later:
                clock.now = later.pop(0)
            else:
                stop.set()

        def record_run():
            runs.append(clock.now)
            function()

        clock.now, *later = times
        runs = []
        stop = threading.Event()
        monkeypatch.setattr(cron, "sleep", advance)
        on.cron(name, expression, record_run, 60, stop=stop, **options)
        return runs

    return process


def warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.name.endswith(".schedule")]


def test_function_runs_once_at_each_due_time(process, caplog):
    assert process(DUE - 60, DUE - 0.1, DUE, DUE + 1, DUE + DAY - 1, DUE + DAY + 0.2) == [DUE, DUE + DAY + 0.2]
    assert warnings(caplog) == []


def test_time_zone_decides_the_due_time_and_the_claim_names_it_in_utc(process, client, name):
    assert process(DUE - 2 * HOUR, DUE - HOUR, DUE, timezone="Europe/Berlin") == [DUE - HOUR]
    suffixes = ".schedule", ".start/tick", "20270105T020000Z/tick"
    assert client.keys(name) == [f"{name}/{suffix}".encode() for suffix in suffixes]
    assert HOUR + DAY - 60 < client.ttl(f"{name}/20270105T020000Z/tick") <= HOUR + DAY


@pytest.mark.parametrize(("expression", "margin"), [("* * * * * *", HOUR), ("*/5 * * * *", 30_000), (DAILY, DAY)])
def test_claim_outlives_the_grace_period_by_the_tolerated_clock_error(process, client, name, expression, margin):
    process(DUE - 0.5, DUE, expression=expression, grace=600)
    assert margin - 60 < client.ttl(f"{name}/20270105T030000Z/tick") - 600 <= margin


def test_start_is_logged_once_with_the_next_due_time(process, name, caplog):
    caplog.set_level("INFO", "raftkv.client")
    process(DUE - 2 * HOUR, DUE - HOUR, timezone=ZoneInfo("Europe/Berlin"))
    process(DUE - 60, expression="30 0 3 * * *")
    five, six = warnings(caplog)
    assert five == f"raftkv: the schedule '{name}' starts; its next due time is 2027-01-05 03:00:00+01:00"
    assert "2027-01-05 03:00:30+00:00; with six fields, the first gives the second" in six


def test_new_schedule_does_not_run_for_earlier_times(process, caplog):
    assert process(DUE + 1) == []
    assert process(DUE + 2) == []
    assert warnings(caplog) == []


def test_run_that_is_due_during_a_deployment_is_made_up_once(process, caplog):
    assert process(DUE - 3) == []
    assert process(DUE + HOUR - 1) == [DUE + HOUR - 1]
    assert process(DUE + HOUR - 1) == []
    assert warnings(caplog) == []


@pytest.mark.parametrize(("grace", "lateness"), [(HOUR, HOUR + 1), (0, 5)])
def test_run_that_is_too_late_is_skipped_and_logged_once(process, caplog, grace, lateness):
    assert process(DUE - 3, grace=grace) + process(DUE + lateness, grace=grace) == []
    assert process(DUE + lateness + 1, DUE + DAY + 0.5, grace=grace) == [DUE + DAY + 0.5]
    [warning] = warnings(caplog)
    assert "skips the missed run of 2027-01-05 03:00:00+00:00;" in warning


@pytest.fixture
def last_run(client, name, clock, monkeypatch):
    """Lets the record use the schedule's clock. Returns a function that reads its last run."""
    monkeypatch.setattr(schedule_recorder, "time", clock)
    monkeypatch.setattr(schedule_recorder, "now", clock.time)
    monkeypatch.setattr(schedule_recorder, "_WAIT_S", 30)
    return lambda: client.schedules(name)[0].last_run


@pytest.mark.parametrize("restarts", [True, False], ids=["restarted", "suspended"])
def test_skipped_run_is_reported_as_failed_until_a_run_succeeds(process, last_run, restarts):
    late = DUE + DAY + 2 * HOUR
    assert (process(DUE - 3) + process(late) if restarts else process(DUE - 3, late)) == []
    missed = last_run()
    assert (missed.outcome, missed.exception, missed.began.timestamp()) == ("failed", MISSED, DUE)
    process(late + 1)
    assert last_run() == missed
    process(DUE + 2 * DAY)
    assert last_run().outcome == "succeeded"


@pytest.mark.parametrize("change", [{"expression": "0 4 * * *"}, {"timezone": "Etc/GMT+1"}], ids=str)
def test_changed_schedule_has_missed_nothing(process, last_run, change):
    process(DUE - 3)
    process(DUE + DAY - HOUR, **change)
    assert last_run() is None


@pytest.mark.parametrize("change", [{"expression": "0 4 * * *"}, {"timezone": "Etc/GMT+1"}], ids=str)
@pytest.mark.parametrize("loses", [".schedule", "digest"])
def test_changed_schedule_runs_only_for_times_after_its_start(process, client, name, caplog, change, loses):
    assert process(DUE - 3, DUE) == [DUE]
    if loses == "digest":  # as if a process of 1.10.0 had made the run
        client.set(f"{name}/.start/tick", client.get(f"{name}/.start/tick")[:32])
    else:
        assert client.delete(f"{name}/{loses}")
    assert process(DUE + HOUR + 60, **change) == []
    assert process(DUE + HOUR + 120, **change) == []
    late = DUE + DAY + HOUR + 60
    assert process(late, **change) == [late]
    assert warnings(caplog) == []


def test_other_spelling_of_an_expression_is_no_change(process):
    process(DUE - 3, expression="0 3 * * tue")
    assert process(DUE + 60, expression="0  3 * * TUE", timezone="utc") == [DUE + 60]


@pytest.fixture
def standby(process, monkeypatch):
    """Like `process`, for one that has called `cron` at the time `since`, and takes over at `time`."""

    def standby(since, time, expression):
        monkeypatch.setattr(cron, "now", partial(next, iter([since - time]), 0))
        return process(time, expression=expression)

    return standby


def test_changed_schedule_makes_up_a_time_at_which_its_process_stood_by(process, standby):
    process(DUE - DAY, expression="@yearly")
    assert standby(DUE - 60, DUE + 60, DAILY) == [DUE + 60]


def test_old_and_new_processes_that_take_turns_add_no_run(process, standby):
    later = "10 3 * * *"
    process(DUE - 2 * HOUR)
    assert process(DUE - HOUR, DUE + 600, expression=later) == [DUE + 600]
    for _ in range(2):
        assert standby(DUE - 2 * HOUR, DUE + 900, DAILY) == []
    assert standby(DUE - 2 * HOUR, DUE + DAY + 900, DAILY) == [DUE + DAY + 900]
    assert standby(DUE - HOUR, DUE + DAY + 960, later) == []


def test_run_whose_claim_has_expired_is_not_missed(process, last_run, client, name):
    process(DUE - 3, DUE)
    assert client.delete(f"{name}/20270105T030000Z/tick")
    process(DUE + DAY - HOUR)
    assert last_run().outcome == "succeeded"


def test_stale_record_shows_no_missed_run(process, last_run, client, name):
    process(DUE - 3)
    stale = client.get(f"{name}/.schedule")
    process(DUE, DUE + DAY)
    client.set(f"{name}/.schedule", stale)  # as if a process of 1.8.0 had made these runs
    process(DUE + 2 * DAY + 2 * HOUR)
    assert last_run() is None


def test_due_time_that_passes_during_a_run_is_not_missed(process, last_run, clock):
    process(DUE - 3, DUE, function=lambda: setattr(clock, "now", DUE + DAY + 2 * HOUR))
    assert last_run().outcome == "succeeded"


def test_run_that_outlasts_its_claim_is_not_missed(process, last_run, clock, client, name):
    def long_run():
        clock.now = DUE + DAY + 2 * HOUR
        assert client.delete(f"{name}/20270105T030000Z/tick")

    process(DUE - 3)
    process(DUE, function=long_run)
    assert last_run().outcome == "succeeded"


@pytest.mark.parametrize("days", [1, 3])
def test_run_is_missed_if_the_process_has_stopped_after_an_overlapping_run(process, last_run, clock, days):
    def long_run():
        clock.now = DUE + DAY + 60
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        process(DUE - 3, DUE, function=long_run)
    process(DUE + days * DAY + 2 * HOUR)
    assert (last_run().exception, last_run().began.timestamp()) == (MISSED, DUE + DAY)


def test_only_the_latest_of_several_missed_runs_is_made_up(process, caplog):
    assert process(DUE - 1, DUE, expression="* * * * *") == [DUE]
    assert process(DUE + 250, expression="* * * * *") == [DUE + 250]
    [warning] = warnings(caplog)
    assert "runs from 2027-01-05 03:01:00+00:00 to 2027-01-05 03:03:00+00:00;" in warning


def test_run_that_outlasts_the_grace_period_is_not_logged_as_skipped(process, clock, caplog):
    assert process(DUE - 1, DUE, function=lambda: setattr(clock, "now", DUE + 2 * HOUR)) == [DUE]
    assert warnings(caplog) == []


@pytest.mark.parametrize("error", [5, 14 * HOUR])
def test_clock_that_is_behind_or_set_back_repeats_no_run(process, error):
    assert process(DUE - 1, DUE, DUE - error, DUE + 1) == [DUE]
    assert process(DUE - error, DUE + 1, DUE + DAY) == [DUE + DAY]


def test_clock_that_is_far_ahead_neither_silences_the_schedule_nor_moves_its_start(process):
    ahead = DUE + 3650 * DAY
    assert process(ahead - 1, ahead) == [ahead]
    assert process(DUE - 3) == []
    assert process(ahead + 1) == []
    assert process(DUE + 3, DUE + DAY) == [DUE + 3, DUE + DAY]


def test_longer_grace_period_does_not_repeat_a_run_whose_claim_has_expired(process, client, name):
    assert process(DUE - 1, DUE, expression="0 3 5 * *") == [DUE]
    assert client.delete(f"{name}/20270105T030000Z/tick")
    assert process(DUE + 2 * DAY, expression="0 3 5 * *", grace=7 * DAY) == []


def test_run_that_fails_is_logged_and_not_repeated(process, caplog):
    assert process(DUE - 1, DUE, DUE + 1, DUE + DAY, function=lambda: 1 / 0) == [DUE, DUE + DAY]
    assert [record.exc_info[0] for record in caplog.records if record.exc_info] == [ZeroDivisionError] * 2


def instead_of_first_claim(monkeypatch, replacement):
    """`replacement` gets the lock, and a function that writes the claim."""
    mark = AsyncLock.mark

    async def intercept(self, suffix, *arguments):
        if suffix.startswith(b".start"):
            return await mark(self, suffix, *arguments)
        monkeypatch.setattr(AsyncLock, "mark", mark)
        return await replacement(self, lambda: mark(self, suffix, *arguments))

    monkeypatch.setattr(AsyncLock, "mark", intercept)


@pytest.mark.parametrize("is_applied", [True, False])
@pytest.mark.parametrize("loses_lock", [True, False])
def test_claim_with_an_unknown_outcome_costs_no_run(process, monkeypatch, is_applied, loses_lock):
    async def lose_response(lock, write):
        if is_applied:
            await write()
        if loses_lock:
            lock.holder().lease.lose()
        raise OutcomeUnknown("no response", "DEADLINE_EXCEEDED")

    instead_of_first_claim(monkeypatch, lose_response)
    assert process(DUE - 1, DUE, DUE + 1) == [DUE]


def test_claim_of_a_successor_is_not_taken_for_ones_own(process, nodes, name, monkeypatch):
    async def lose_to_successor(lock, write):
        lock.holder().lease.lose()
        thread.submit(successor.set, f"{name}/20270105T030000Z/tick", uuid4().hex).result()
        raise OutcomeUnknown("no response", "DEADLINE_EXCEEDED")

    instead_of_first_claim(monkeypatch, lose_to_successor)
    with nodes.client() as successor, ThreadPoolExecutor(1) as thread:
        assert process(DUE - 1, DUE) == []


def test_claimed_run_begins_although_it_is_late_and_the_lock_is_lost(process, clock, monkeypatch):
    async def stall(lock, write):
        await write()
        lock.holder().lease.lose()
        clock.now += 2 * HOUR

    instead_of_first_claim(monkeypatch, stall)
    assert process(DUE - 1, DUE) == [DUE + 2 * HOUR]


async def test_schedule_that_is_cancelled_during_its_claim_leaves_the_run_to_the_next(
    addresses, name, clock, monkeypatch
):
    async def hang(lock, write):
        await write()
        is_claimed.set()
        await asyncio.Future()

    monkeypatch.setattr(cron, "_WITHDRAWAL_S", 30)
    instead_of_first_claim(monkeypatch, hang)
    is_claimed = asyncio.Event()
    stop = asyncio.Event()
    runs = asyncio.Queue()
    clock.now = DUE - 1
    async with AsyncClient(addresses) as client:
        first = asyncio.create_task(client.cron(name, DAILY, lambda: runs.put("first")))
        while not await client.exists(f"{name}/.start/tick"):
            assert not first.done()
        clock.now = DUE
        await is_claimed.wait()
        first.cancel()
        await asyncio.wait([first])
        second = asyncio.create_task(client.cron(name, DAILY, lambda: runs.put("second"), stop=stop))
        assert await asyncio.wait_for(runs.get(), 60) == "second"
        stop.set()
        await second


def test_keys_neither_block_the_lock_nor_count_as_its_waiters(process, client, name):
    rows = []
    process(DUE - 1, DUE, DUE + DAY, function=lambda: rows.extend(locks(client, name.encode())))
    assert [(row.name.decode(), row.waiting, row.is_election_or_schedule) for row in rows] == [(name, 0, True)] * 2
    assert locks(client, name.encode()) == []
    with client.lock(name) as lock:
        assert lock.locked()


def test_eviction_spares_the_keys(process, client, name):
    client.set_quota(f"{name}/", 8192, evict=True)
    assert process(DUE - 1, DUE) == [DUE]
    keys = [key for key in client.keys(name) if not key.endswith(b"/.schedule")]  # the record may be evicted
    for number in range(20):
        client.set(f"{name}/cached/{number}", bytes(1000))
    assert not client.exists(f"{name}/cached/0")
    assert all(map(client.exists, keys))


@slow_test
def test_schedule_begins_and_runs_in_a_full_store(process, tmp_path):
    with Cluster(tmp_path, 1, {"MAX_STATE_BYTES": 1 << 20}, is_forked=True) as node:
        node.start()
        with node.client() as client:
            for size in 100_000, 100:
                with suppress(NotApplied):
                    while True:
                        client.transaction(then=Put(uuid4().hex, bytes(size)), reserve=1)
            assert process(DUE - 1, DUE, on=client) == [DUE]


@slow_test
def test_user_needs_only_the_prefix_of_the_name(process, name):
    with RaftCluster(1, users={"ann": "secret"}) as cluster, cluster.client() as root:
        root.users.add("bob", "secret")
        root.users.add_role("scheduler")
        root.users.grant("bob", "scheduler")
        with Client(cluster.nodes[0].address, user="bob", password="secret") as bob:
            with pytest.raises(NotApplied) as refusal:
                process(DUE - 1, on=bob)
            assert refusal.value.code == "PERMISSION_DENIED"
            root.users.allow("scheduler", "readwrite", prefix=f"{name}/")
            assert process(DUE - 1, DUE, on=bob) == [DUE]


@slow_test
def test_processes_claim_each_run_once_across_failovers_and_an_outage(tmp_path, name):
    def schedule():
        with cluster.client() as client:
            client.cron(name, "* * * * * *", lambda: runs.append(1), 2, stop=stop)

    runs = []
    stop = threading.Event()
    with Cluster(tmp_path, 3, is_forked=True) as cluster, ThreadPoolExecutor() as threads:
        cluster.start()
        schedules = [threads.submit(schedule) for _ in range(3)]
        try:
            for is_outage in False, True:
                victims = cluster.nodes if is_outage else [cluster.leader()]
                for node in victims:
                    node.kill()
                for node in victims:
                    node.start()
                count = len(runs)
                wait_until(lambda count=count: len(runs) > count + 2, "the schedule goes on", 90)
        finally:
            stop.set()
        for each in schedules:
            each.result(60)
        with cluster.client() as client:
            assert len([key for key in client.keys(name) if key.endswith(b"Z/tick")]) == len(runs)


def test_wrong_arguments_raise_at_once(addresses):
    async def coroutine(): ...

    with Client(addresses) as client:
        for error, expression, function, options in [
            (WrongValue, "0 3 * *", print, {}),
            (WrongValue, DAILY, print, {"timezone": "Mars"}),
            (WrongValue, DAILY, print, {"grace": -1}),
            (WrongType, DAILY, print, {"grace": None}),
            (WrongType, DAILY, coroutine, {}),
            (WrongType, DAILY, lambda day: None, {}),
        ]:
            with pytest.raises(error):
                client.cron("name", expression, function, **options)
