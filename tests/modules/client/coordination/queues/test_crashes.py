"""How `work` quarantines jobs whose workers have died. tests/modules/client/programs has workers that really die."""

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from unittest import mock

import pytest

from raftkv import AsyncClient
from raftkv.client.coordination.queues import engine, options, quarantine
from raftkv.client.coordination.queues.crashes import CrashMarker
from tests.modules.client.coordination.queues.test_work_loop import Handler, filled, name  # noqa: F401
from tests.support.processes import wait_until

# ruff: noqa: F811

LOOPS = 4


def as_crashes():
    """Make an interrupted worker leave no note, like one that has died."""
    return mock.patch.object(CrashMarker, "note_interrupt", mock.AsyncMock())


async def crash(addresses, name, times):
    with as_crashes():
        await interrupt(addresses, name, times)


async def interrupt(addresses, name, times, closes_first=False):
    """End an attempt of all jobs by cancelling their loops, before or after the client is closed."""
    for _ in range(times):
        async with AsyncClient(addresses) as client:
            begun = asyncio.Semaphore(0)

            async def hang(_, begun=begun):
                begun.release()
                await asyncio.Event().wait()

            loops = [asyncio.create_task(client.queue(name).work(hang)) for _ in range(LOOPS)]
            for _ in loops:
                await begun.acquire()
            if closes_first:
                await client.close()
            for loop in loops:
                loop.cancel()
            await asyncio.wait(loops)


def drain(client, name, handler, **options):
    queue, stop = client.queue(name, **options), threading.Event()
    with ThreadPoolExecutor(LOOPS) as threads:
        loops = [threads.submit(queue.work, handler, stop=stop) for _ in range(LOOPS)]
        try:
            wait_until(lambda: not queue.count(), "the queue is empty", 60)
        finally:
            stop.set()
    assert [loop.result() for loop in loops] == [None] * LOOPS


def meet():
    """Return a handler that returns only if all loops run it at once."""
    barrier = threading.Barrier(LOOPS)
    return Handler(None, lambda _: barrier.wait(30))


@pytest.mark.parametrize(("crashes", "max_attempts"), [(2, None), (2, 3), (1, 2)])
def test_suspect_is_the_only_job_that_its_process_holds(addresses, client, name, crashes, max_attempts):
    queue, held = filled(client, name, LOOPS), []
    asyncio.run(crash(addresses, name, crashes))
    handler = Handler(None, lambda _: held.append(queue.stats().running))
    drain(client, name, handler, max_attempts=max_attempts)
    assert sorted(handler.seen) == [(number, crashes + 1) for number in range(LOOPS)]
    assert held == [1] * LOOPS
    assert client.keys(name) == []


@pytest.mark.parametrize("max_attempts", [None, 3])
def test_single_crash_quarantines_no_job(addresses, client, name, max_attempts):
    filled(client, name, LOOPS)
    asyncio.run(crash(addresses, name, 1))
    drain(client, name, handler := meet(), max_attempts=max_attempts)
    assert sorted(handler.seen) == [(number, 2) for number in range(LOOPS)]


@pytest.mark.parametrize("closes_first", [False, True])
@pytest.mark.parametrize(("interrupts", "crashes", "max_attempts"), [(3, 0, None), (1, 0, 2), (1, 1, None)])
def test_interrupt_is_no_crash(addresses, client, name, closes_first, interrupts, crashes, max_attempts):
    filled(client, name, LOOPS)
    asyncio.run(interrupt(addresses, name, interrupts, closes_first))
    asyncio.run(crash(addresses, name, crashes))
    drain(client, name, handler := meet(), max_attempts=max_attempts)
    assert sorted(handler.seen) == [(number, interrupts + crashes + 1) for number in range(LOOPS)]
    assert client.keys(name) == []


def test_loop_pauses_for_at_most_ten_seconds_however_many_suspects_follow(monkeypatch):
    def at(seconds):
        monkeypatch.setattr(quarantine, "now", lambda: seconds)

    monkeypatch.setattr(quarantine, "_BY_FORKS", {})
    suspects, other = quarantine.Quarantine(), quarantine.Quarantine()
    for seconds in (0, 4, 8):
        at(seconds)
        suspects.end()
        assert suspects.begin()
        assert not other.mark_busy()
    at(10)
    assert other.mark_busy()


@pytest.mark.parametrize("max_attempts", [2, 4])
def test_ordinary_failures_quarantine_no_job(client, name, monkeypatch, max_attempts):
    monkeypatch.setattr(options, "DEFAULT_BACKOFF", (0,))
    queue, last = filled(client, name, LOOPS), meet()
    drain(client, name, lambda job: last(job) if job.attempts == max_attempts else 1 / 0, max_attempts=max_attempts)
    assert (len(last.seen), len(queue.failed), client.keys(name)) == (LOOPS, 0, [])


def test_suspect_that_waits_for_another_job_does_not_pause_the_other_loops_for_ever(
    addresses, client, name, monkeypatch
):
    def handle(job):
        if job.value == "child":
            done.set()
        elif not done.is_set():
            queue.put("child", priority=1)
            assert done.wait(30)

    queue, done = filled(client, name, LOOPS), threading.Event()
    asyncio.run(crash(addresses, name, 2))
    monkeypatch.setattr(quarantine, "_PAUSE_S", 0.5)
    monkeypatch.setattr(engine, "_SUSPECT_DELAY_S", 1)
    drain(client, name, handler := Handler(None, handle))
    assert sorted(attempts for _, attempts in handler.seen) == [1, 3, 3, 3, 3]


def test_restarted_worker_puts_off_a_job_that_has_crashed_in_quarantine(client, name, monkeypatch):
    monkeypatch.setattr(options, "DEFAULT_BACKOFF", (600,))
    queue = filled(client, name, 2)
    for _ in range(3):
        with as_crashes(), suppress(SystemExit):
            queue.work(lambda _: sys.exit())
    monkeypatch.setattr(quarantine, "_BY_FORKS", {})
    handler = Handler(1)
    queue.work(handler, stop=handler.stop)
    assert (handler.seen, queue.stats().delayed) == ([(1, 1)], 1)
