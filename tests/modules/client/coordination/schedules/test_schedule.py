"""`client.every`: a function at intervals, in one of several processes."""

import asyncio
import inspect
import sys
import threading
import time
import types
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from functools import partial, wraps
from itertools import pairwise
from uuid import uuid4

import pytest

from raftkv import AsyncClient, Client, OutcomeUnknown, WrongType, WrongValue
from raftkv.client.coordination.holds.locks import AsyncLock
from raftkv.client.coordination.schedules import schedule
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, run, wait_until

HOUR = 3600
DAY = 24 * HOUR


@pytest.fixture
def name():
    return uuid4().hex


def gaps(times):
    return [later - earlier for earlier, later in pairwise(times)]


def run_until(client, name, interval, count, runs, work=lambda: None):
    """Run the schedule until this call has added `count` times to `runs`."""
    stop, own = threading.Event(), []

    def record_run():
        runs.append(schedule.now())
        own.append(None)
        if len(own) == count:
            stop.set()
        work()

    client.every(name, interval, record_run, stop=stop)


@slow_test
def test_successor_waits_for_the_interval_and_only_the_record_stays(addresses, client, name, monkeypatch):
    monkeypatch.setattr(time, "time", lambda: 0.0)  # the wall clock plays no part
    runs = []

    def process():
        with Client(addresses, 30) as own:
            run_until(own, name, timedelta(seconds=1), 2, runs)

    with ThreadPoolExecutor() as threads:
        for done in [threads.submit(process) for _ in range(2)]:
            done.result(100)
    assert len(runs) == 4
    assert min(gaps(runs)) > 0.8
    wait_until(lambda: client.keys(name) == [f"{name}/.schedule".encode()], "the marker has expired", 30)


def test_stall_during_a_claim_does_not_keep_a_successor_waiting(client, name, monkeypatch):
    transact, now, stalls = AsyncLock.mark, schedule.now, []

    async def stall_once(self, *operations, **options):
        stalls[:] = [3600]
        return await transact(self, *operations, **options)

    monkeypatch.setattr(AsyncLock, "mark", stall_once)
    monkeypatch.setattr(schedule, "now", lambda: now() + sum(stalls))
    run_until(client, name, 60, 1, [])
    assert client.ttl(f"{name}/tick") < 120


@slow_test
def test_missed_runs_do_not_pile_up_and_exceptions_are_logged(client, name, caplog, monkeypatch):
    runs, now, stalls = [], schedule.now, []
    monkeypatch.setattr(schedule, "now", lambda: now() + sum(stalls))

    def work():
        if len(runs) == 1:
            stalls.append(3600)
            raise ZeroDivisionError

    run_until(client, name, 0.2, 4, runs, work)
    assert min(gaps(runs)) > 0.1
    assert "ZeroDivisionError" in caplog.text


@pytest.mark.parametrize("kind", [SystemExit, KeyboardInterrupt, asyncio.CancelledError, GeneratorExit])
def test_schedule_in_a_thread_logs_any_exception_and_goes_on(client, name, kind, caplog):
    runs = []

    def fail():
        raise kind

    with ThreadPoolExecutor() as threads:
        threads.submit(run_until, client, name, 0.05, 2, runs, fail).result(60)
    assert [record.exc_info[0] for record in caplog.records if record.exc_info] == [kind] * 2


@slow_test
def test_exit_in_the_main_thread_ends_the_program(addresses, name):
    for call in ("Client(*A).every(*B)", "asyncio.run(AsyncClient(*A).every(*B))"):
        program = (
            f"import asyncio, sys; from raftkv import *; A = [{addresses}]; B = {name!r}, 0.1, lambda: sys.exit(7)"
        )
        assert run([sys.executable, "-c", f"{program}; {call}"], ROOT, 60).status == 7


def test_failing_cleanup_of_a_run_does_not_hide_an_exit(client, name):
    def run():
        stop.set()
        try:
            sys.exit(3)
        finally:
            raise OSError

    stop = threading.Event()
    with pytest.raises(SystemExit, match="3"):
        client.every(name, 600, run, stop=stop)


async def test_cancelled_error_from_inside_a_run_is_logged(addresses, name, caplog):
    stop, runs = asyncio.Event(), []

    async def await_cancelled():
        runs.append(1)
        if len(runs) == 2:
            return stop.set()
        (helper := asyncio.Future()).cancel()
        return await helper

    async with AsyncClient(addresses) as client:
        await client.every(name, 0.05, await_cancelled, stop=stop)
    assert caplog.text.count("has failed") == 1


async def test_cancellation_during_a_run_cancels_the_run_and_ends_the_schedule(addresses, name, caplog):
    runs = asyncio.Queue()

    async def hang():
        runs.put_nowait(endless := asyncio.Future())
        await endless

    async with AsyncClient(addresses) as client:
        task = asyncio.create_task(client.every(name, 0.05, hang))
        endless = await runs.get()
        task.cancel()
        await asyncio.wait([task])
    assert (task.cancelled(), endless.cancelled(), "has failed" in caplog.text) == (True, True, False)


def test_long_run_gets_a_warning_before_it_ends(client, name, caplog):
    run_until(client, name, 0.05, 1, [], lambda: wait_until(lambda: "so far" in caplog.text, "the warning", 30))
    assert [record.levelname for record in caplog.records if name in record.getMessage()] == ["WARNING"]


def test_claim_with_an_unknown_outcome_costs_no_run(client, name, monkeypatch):
    transact = AsyncLock.mark

    async def lose_response_and_lock(self, *arguments):
        monkeypatch.setattr(AsyncLock, "mark", transact)
        await transact(self, *arguments)
        self.holder().lease.lose()
        raise OutcomeUnknown("no response", "DEADLINE_EXCEEDED")

    monkeypatch.setattr(AsyncLock, "mark", lose_response_and_lock)
    runs = []
    run_until(client, name, timedelta(days=1), 1, runs)
    assert len(runs) == 1


@pytest.mark.parametrize(("sleep_s", "is_replaced", "runs"), [(DAY, False, 2), (DAY / 2, False, 1), (DAY, True, 1)])
def test_process_goes_by_its_own_clock_after_a_sleep_if_the_marker_is_its_own(
    client, name, monkeypatch, sleep_s, is_replaced, runs
):
    async def remember(self, *arguments):
        locks.append(self)
        await mark(self, *arguments)

    async def stop_waiting(*_, **__):
        stop.set()

    def run():
        begun.append(None)
        if len(begun) == 1:
            locks[0].holder().lease.lose()
            monkeypatch.setattr(schedule, "now", lambda: now() + sleep_s)
            if is_replaced:
                client.set(f"{name}/tick", uuid4().hex, ttl=DAY)

    mark = AsyncLock.mark
    now = schedule.now
    stop, locks, begun = threading.Event(), [], []
    monkeypatch.setattr(AsyncLock, "mark", remember)
    monkeypatch.setattr(schedule, "sleep", stop_waiting)
    monkeypatch.setattr(schedule, "next_change", stop_waiting)
    client.every(name, DAY, run, stop=stop)
    assert len(begun) == runs


@pytest.mark.parametrize("length", [None, 32], ids=["marker", "marker of 1.10.0"])
def test_shorter_interval_does_not_wait_for_the_rest_of_the_old_one(client, name, length):
    run_until(client, name, DAY, 1, runs := [])
    client.set(f"{name}/tick", client.get(f"{name}/tick")[:length], ttl=DAY + 1)
    run_until(client, name, 0.2, 1, runs)
    assert 0.18 < runs[1] - runs[0] < 60


@pytest.mark.parametrize(("interval", "wait"), [(HOUR, 0), (6 * HOUR, HOUR), (2 * DAY, 2 * DAY - 5 * HOUR)])
def test_changed_interval_counts_from_the_last_run(client, name, monkeypatch, interval, wait):
    async def advance(_):
        skipped.append(HOUR / 4)

    run_until(client, name, DAY, 1, [])
    client.expire(f"{name}/tick", DAY - 5 * HOUR - 1)  # as if five hours had passed
    now, skipped = schedule.now, []
    monkeypatch.setattr(schedule, "now", lambda: now() + sum(skipped))
    monkeypatch.setattr(schedule, "sleep", advance)
    run_until(client, name, interval, 1, [])
    assert sum(skipped) == wait


def test_longest_interval_runs_and_a_longer_one_is_refused(client, name):
    with pytest.raises(WrongValue, match="interval must be at most"):
        client.every(name, 9_999_999_999, pytest.fail)
    assert client.keys(name) == []
    run_until(client, name, 9_000_000_000, 1, [])
    assert client.ttl(f"{name}/tick") == pytest.approx(9e9, abs=600)


@pytest.mark.parametrize(("method", "times"), [("every", HOUR), ("cron", "@daily")])
def test_client_refuses_a_second_schedule_with_the_name_and_other_times(client, name, monkeypatch, method, times):
    monkeypatch.setattr(schedule, "_HANDOVER_S", 0.01)
    stop, runs = threading.Event(), []
    with ThreadPoolExecutor() as threads:
        first = threads.submit(client.every, name, DAY, lambda: runs.append(1), stop=stop)
        try:
            wait_until(lambda: runs, "the first run", 30)
            with pytest.raises(WrongValue, match=r"already runs the schedule .* as every 86400 s"):
                getattr(client, method)(name, times, pytest.fail)
            assert not client.lock(name).acquire(blocking=False)
        finally:
            stop.set()
        assert first.result(30) is None


async def test_schedule_may_replace_one_that_has_just_been_cancelled(addresses, name):
    runs, stop = asyncio.Queue(), asyncio.Event()
    async with AsyncClient(addresses) as client:
        task = asyncio.create_task(client.every(name, DAY, lambda: runs.put(None)))
        await runs.get()
        task.cancel()
        await client.every(name, 0.05, stop.set, stop=stop)
        assert task.cancelled()


def test_log_shows_the_next_due_time_at_the_start_and_the_name_as_text(client, name, caplog):
    def fail():
        stop.set()
        raise OSError

    caplog.set_level("INFO", schedule.LOG.name)
    stop = threading.Event()
    for _ in range(2):
        client.every(f"{name}-é", DAY, fail, stop=stop)
    first, failure, second = caplog.messages
    assert first == f"raftkv: the schedule '{name}-é' starts; its next run is due at once"
    assert failure == f"raftkv: the function of the schedule '{name}-é' has failed"
    assert datetime.fromisoformat(second.partition("about ")[2]).timestamp() == pytest.approx(time.time() + DAY, abs=60)


def test_stop_and_close_end_the_call_that_leads_and_those_that_wait(addresses, client, name):
    stop, runs = threading.Event(), []
    with ThreadPoolExecutor() as threads, Client(addresses) as closed:
        leading = threads.submit(closed.every, name, 3600, lambda: runs.append(1))
        wait_until(lambda: runs, "the first run", 30)
        waiting = threads.submit(client.every, name, 3600, lambda: runs.append(2), stop=stop)
        wait_until(lambda: len(client.keys(name)) == 4, "the second one waits", 30)
        closed.close()
        assert leading.result(30) is None
        stop.set()
        assert waiting.result(30) is None
    assert runs == [1]
    kept = [f"{name}/.schedule".encode(), f"{name}/tick".encode()]
    wait_until(lambda: client.keys(name) == kept, "no lock is left", 30)


async def test_asyncio_schedule_awaits_its_function_and_can_be_cancelled(addresses, name):
    runs = asyncio.Queue()
    async with AsyncClient(addresses) as client:
        task = asyncio.create_task(client.every(name, 0.05, lambda: runs.put(None)))
        await runs.get(), await runs.get()
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled()
        assert await client.lock(name).acquire(timeout=5)


def test_wrong_arguments_are_refused(client, name):
    async def coroutine(): ...

    for error, arguments in [(WrongValue, (0, print)), (WrongType, (print, 1)), (WrongType, (1, coroutine))]:
        with pytest.raises(error):
            client.every(name, *arguments)


class Report:
    def __call__(self, day): ...

    def send(self, day, *, to="all"): ...


@pytest.mark.parametrize(
    "function", [lambda day: None, lambda *, day: None, Report(), Report().send, partial(Report().send, to="me")]
)
def test_function_that_needs_an_argument_is_refused(client, name, function):
    with pytest.raises(WrongType, match=r"without arguments.*'day'"):
        client.every(name, 1, function)


def test_generator_function_is_refused(client, name):
    with pytest.raises(WrongType, match="generator"):
        client.every(name, 1, lambda: (yield))


def test_annotations_of_a_function_are_not_evaluated(client, name):
    def report(to: OnlyForTypeChecker = None) -> OnlyForTypeChecker: ...  # noqa: F821

    def handle(job: OnlyForTypeChecker): ...  # noqa: F821

    stop = threading.Event()
    stop.set()
    assert client.every(name, 1, report, stop=stop) is None
    assert client.cron(name, "* * * * *", report, stop=stop) is None
    assert client.queue(name).work(handle, stop=stop) is None
    with pytest.raises(WrongType, match="without arguments"):
        client.every(name, 1, handle)


def test_function_whose_arguments_are_supplied_is_accepted(client, name):
    @wraps(Report.send)
    def decorated(): ...

    def injected(*arguments): ...

    injected.__signature__ = inspect.signature(Report.send)
    stop = threading.Event()
    stop.set()
    for function in decorated, injected, partial(injected), partial(Report(), 1), Report, time.time, dict:
        assert client.every(name, 1, function, stop=stop) is None


class Decorator:
    """Shows the attributes of the function that it wraps, but calls it in its own way."""

    def __init__(self, function, call):
        self._function = function
        self._call = call

    def __getattr__(self, name):
        return getattr(self._function, name)

    def __call__(self, *arguments):
        self._call(self._function)


def test_object_that_shows_another_functions_code_is_called(client, name):
    stop = threading.Event()
    for function, call in [
        (lambda day, to: stop.set(), lambda function: function(1, "all")),
        (lambda: (yield stop.set()), lambda function: next(function())),
    ]:
        stop.clear()
        client.every(name, 0.05, Decorator(function, call), stop=stop)
        assert stop.is_set()


def test_such_an_object_is_a_handler_of_jobs_too(client, name):
    stop = threading.Event()
    queue = client.queue(name)
    queue.put("job")
    queue.work(Decorator(lambda job, to: stop.set(), lambda function: function(None, "all")), stop=stop)
    assert queue.count() == 0


async def test_asyncio_schedule_awaits_a_generator_based_coroutine(addresses, name):
    stop = asyncio.Event()

    @types.coroutine
    def function():
        yield
        stop.set()

    async with AsyncClient(addresses) as client:
        await client.every(name, 1, function, stop=stop)
    assert stop.is_set()
