"""The alarm of a loop, and the substitute of a loop whose work blocks."""

import threading
import time
from queue import SimpleQueue

import pytest

from raftkv.common.rpc import loop as loop_module
from raftkv.common.rpc.loop import Loop
from raftkv.common.system.threads import failures_to
from tests.support.processes import wait_until


@pytest.fixture
def may_work():
    event = threading.Event()
    event.set()
    return event


@pytest.fixture
def loop(may_work, monkeypatch):
    monkeypatch.setattr(loop_module, "_BLOCKED_S", 0.0)
    failures = []
    with failures_to(failures.append):
        loop = Loop("own", may_work.wait)
    loop.start()
    yield loop
    may_work.set()
    loop.stop()
    assert not failures


def reading_thread(loop):
    threads = SimpleQueue()
    loop.submit(lambda: threads.put(threading.current_thread()))
    return threads.get(timeout=60)


def test_idle_loop_gets_no_substitute(loop):
    loop.start_substitute()
    assert reading_thread(loop).name == "own"


def test_one_substitute_reads_until_the_work_returns(loop, may_work):
    for _ in range(3):
        loop.run(may_work.clear)
        wait_until(lambda: loop.is_blocked, "the work blocks")
        loop.start_substitute()
        substitute = reading_thread(loop)
        assert substitute.name == "substitute"
        loop.start_substitute()
        assert reading_thread(loop) is substitute
        may_work.set()
        wait_until(lambda: reading_thread(loop).name == "own", "the loop reads again")
        assert not substitute.is_alive()


def test_work_runs_again_for_what_the_substitute_has_read(loop, may_work):
    has_worked = threading.Event()
    is_blocked = threading.Event()

    def block():
        loop.work = has_worked.set
        is_blocked.set()
        may_work.wait()

    may_work.clear()
    loop.work = block
    loop.wake()
    assert is_blocked.wait(60)
    loop.start_substitute()
    assert reading_thread(loop).name == "substitute"
    may_work.set()
    assert has_worked.wait(60)


def test_alarm_is_called_once_by_the_loop_and_not_early(loop):
    calls = SimpleQueue()
    loop.alarm = lambda: calls.put((threading.current_thread().name, time.monotonic()))
    loop.raise_alarm()
    assert calls.get(timeout=60)[0] == "own"
    due = time.monotonic() + 0.02
    loop.submit(lambda: setattr(loop, "alarm_at", due))
    assert calls.get(timeout=60)[1] >= due
    loop.run(lambda: None)
    loop.run(lambda: None)
    assert calls.empty()


def test_alarm_that_the_work_raises_needs_no_further_event(loop):
    called = threading.Event()
    loop.alarm = called.set
    loop.submit(lambda: loop.after_work.append(loop.raise_alarm))
    assert called.wait(60)


def test_run_does_the_work_itself_if_the_loop_fails_first():
    has_failed = threading.Event()
    done = []

    def fail(_):
        has_failed.set()
        wait_until(lambda: loop._submitted, "the work is submitted to the failed loop")

    with failures_to(fail):
        loop = Loop("failing", lambda: 1 / 0)
    loop.start()
    loop.wake()
    assert has_failed.wait(60)
    loop.run(lambda: done.append(threading.current_thread()))
    loop.stop()
    assert done == [threading.current_thread()]
