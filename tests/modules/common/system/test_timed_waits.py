"""The waits of timed_waits.py behave like those of the standard library, and ignore steps of the wall clock."""

import queue
import signal
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress

import pytest

from raftkv.common.system import timed_waits
from tests.support.platforms import IS_LINUX, needs_posix
from tests.support.wall_clock import in_both_directions, needs_preloading, run_with_own_clock, stepping_clock


def of_wakeup():
    wakeup = timed_waits.wakeup()
    return wakeup.wait, wakeup.set


def of_event():
    event = timed_waits.event()
    return event.wait, event.set


def of_condition():
    changed = timed_waits.condition()
    items = []

    def wait(seconds):
        with changed:
            return changed.wait_for(lambda: bool(items), seconds)

    def end():
        with changed:
            items.append(1)
            changed.notify_all()

    return wait, end


def of_queue():
    items = timed_waits.simple_queue()

    def wait(seconds):
        with suppress(queue.Empty):
            return items.get(timeout=seconds)
        return False

    return wait, lambda: items.put(True)


def of_future():
    future = Future()
    return lambda seconds: timed_waits.is_done(future, seconds), lambda: future.set_exception(KeyError())


def of_lock():
    lock = threading.Lock()
    lock.acquire()
    return lambda seconds: timed_waits.acquire(lock, seconds), lock.release


KINDS = [of_wakeup, of_event, of_condition, of_queue, of_future, of_lock]
"""Each returns a function that waits, and one that ends the wait."""


@pytest.fixture(params=["futex", "native"] if IS_LINUX else ["native"])
def implementation(request, monkeypatch):
    """Tests both implementations, whichever this interpreter needs."""
    if request.param == "futex":
        from raftkv.common.system import futex

        assert futex.is_available()
        monkeypatch.setattr(timed_waits, "Futex", futex.Futex, raising=False)
    monkeypatch.setattr(timed_waits, "_has_futex", request.param == "futex")


@pytest.fixture(params=KINDS)
def kind(request, implementation):
    return request.param


def test_wait_lasts_its_time(kind):
    wait, _ = kind()
    began = time.monotonic()
    assert wait(0) is False
    assert wait(0.05) is False
    assert time.monotonic() - began >= 0.03  # Windows has a coarse clock


def test_wait_that_was_ended_in_advance_succeeds(kind):
    wait, end = kind()
    end()
    assert wait(0) is True


def test_no_wake_up_is_lost(kind):
    """A lost one would take the test's whole time."""
    with ThreadPoolExecutor(1) as pool:
        for _ in range(200):
            wait, end = kind()
            pool.submit(end)
            assert wait(600) is True


def test_event_wakes_all_waiters_and_stays_set_until_it_is_cleared(implementation):
    event = timed_waits.event()
    with ThreadPoolExecutor(4) as pool:
        waiters = [pool.submit(event.wait, seconds) for seconds in (None, 600, 600, 600)]
        event.set()
        assert [waiter.result() for waiter in waiters] == [True] * 4
    assert event.is_set()
    event.clear()
    assert not event.wait(0)


def test_wakeup_is_cleared_by_its_waiter(implementation):
    wakeup = timed_waits.wakeup()
    wakeup.set()
    wakeup.set()
    assert wakeup.is_set()
    assert [wakeup.wait(-1), wakeup.wait(-1)] == [True, False]


@needs_posix
def test_exception_of_a_signal_handler_ends_the_wait_and_leaves_it_usable(kind):
    def interrupt(*_):
        if not interrupted:
            interrupted.append(True)
            raise InterruptedError

    def keep_signalling():
        while not interrupted:
            time.sleep(0.02)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    interrupted = []
    wait, end = kind()
    thread = threading.Thread(target=keep_signalling)
    earlier = signal.signal(signal.SIGUSR1, interrupt)
    try:
        with pytest.raises(InterruptedError):
            thread.start(), wait(600)
    finally:
        thread.join()
        signal.signal(signal.SIGUSR1, earlier)
    end()
    assert wait(600) is True


def wait_during_steps(step_s):
    timed_waits._NATIVE_S = 0.0  # `acquire` describes what a step within this time does
    assert not timed_waits.follow_wall_clock()
    with stepping_clock(step_s):
        for kind in KINDS:
            wait, _ = kind()
            began = time.monotonic()
            assert wait(0.12) is False
            assert time.monotonic() - began >= 0.12, kind


@needs_preloading
@in_both_directions
def test_steps_of_the_wall_clock_neither_shorten_nor_prolong_a_wait(tmp_path, step_s):
    run_with_own_clock(tmp_path, wait_during_steps, step_s)
