"""`update` while many callers change the same key."""

import asyncio
import threading
from queue import SimpleQueue

import pytest

from raftkv import AsyncClient, Client, Error, NotApplied
from raftkv.client.keys import updates
from raftkv.client.keys.updates import Update
from tests.modules.client.pipeline.together import in_one_message
from tests.modules.client.timeouts import timeout_of, times_out
from tests.support.interrupts import Interrupted, interrupt
from tests.support.long_tests import slow_test


class Counter:
    """Counts how often the function is called."""

    def __init__(self):
        self.calls = 0

    def __call__(self, value):
        self.calls += 1
        return str(int(value or 0) + 1)


def begin_and_forget(client, key):
    """As a thread does that an exception has interrupted at an unfortunate line."""
    client._portal.run(Update(client._portal.store, key, Counter()).read())


@slow_test
def test_concurrent_updates_by_threads_lose_nothing(client):
    count, errors = Counter(), SimpleQueue()

    def change():
        try:
            for _ in range(10):
                client.update("threads", count)
        except Exception as error:
            errors.put(error)

    threads = [threading.Thread(target=change) for _ in range(20)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert errors.empty(), errors.get()
    assert client.get("threads") == b"200"
    assert count.calls < 2 * 200
    assert not client._portal.store.turns


async def test_tasks_take_turns_and_a_cancelled_one_gives_up_its_own(addresses):
    count = Counter()
    async with AsyncClient(addresses) as client:
        tasks = [asyncio.create_task(client.update("tasks", count)) for _ in range(50)]
        await tasks[0]
        for task in tasks[1::2]:
            task.cancel()
        results = await asyncio.gather(*tasks, return_exceptions=True)
        done = [result for result in results if not isinstance(result, asyncio.CancelledError)]
        assert len(done) >= 25
        assert int(await client.get("tasks")) in (len(done), len(done) + 1)  # one may have been sent
        assert count.calls <= len(done) + 1
        assert not client._store.turns


def test_turn_of_a_thread_that_never_ends_it_times_out(client, monkeypatch):
    monkeypatch.setattr(updates, "_LONGEST_TURN_S", 0.05)
    begin_and_forget(client, "lost")
    assert client.update("lost", lambda value: "1") == b"1"


def test_turn_of_a_thread_that_is_interrupted_after_a_conflict_times_out(client, monkeypatch):
    monkeypatch.setattr(updates, "_LONGEST_TURN_S", 3600)
    update = Update(client._portal.store, "conflict", Counter())
    client._portal.run(update.read())
    client.set("conflict", "other")
    monkeypatch.setattr(updates, "_LONGEST_TURN_S", 0.05)
    assert not client._portal.run(update.write("own"))
    assert client.update("conflict", lambda value: "1") == b"1"


def test_exception_in_a_change_ends_its_turn_at_once(addresses, monkeypatch):
    monkeypatch.setattr(updates, "_LONGEST_TURN_S", 0.05)
    with Client(addresses, timeout=5) as client:
        begin_and_forget(client, "raises")
        monkeypatch.setattr(updates, "_LONGEST_TURN_S", 3600)
        with pytest.raises(Interrupted):
            client.update("raises", lambda value: interrupt())
        assert client.update("raises", lambda value: "1") == b"1"


def test_function_of_an_uncontended_update_delays_no_other_update(client, monkeypatch):
    monkeypatch.setattr(updates, "_LONGEST_TURN_S", 3600)

    def change(value):
        if value is None:
            client.update("nested", lambda _: "inner")
        return (value or b"") + b" outer"

    assert client.update("nested", change) == b"inner outer"


def test_update_that_never_had_its_turn_was_not_applied(addresses, monkeypatch):
    monkeypatch.setattr(updates, "_LONGEST_TURN_S", 3600)
    with Client(addresses, timeout=0.5) as client:
        with timeout_of(client):
            begin_and_forget(client, "waits")
        with pytest.raises(NotApplied, match="earlier updates of the key took all the time; the write was not applied"):
            client.update("waits", lambda value: "1")


def test_update_that_always_conflicts_was_not_applied(client, addresses):
    """The function itself takes the part of the other clients."""
    with Client(addresses, timeout=0.5) as late:
        says = "another write changed the key before each attempt to update it"
        times_out(lambda: late.update("always", lambda value: client.set("always", "other") or "own"), says, Error)
    assert client.get("always") == b"other"


@slow_test
def test_update_outlasts_more_conflicts_than_a_float_has_doublings(client, addresses, monkeypatch):
    monkeypatch.setattr(updates, "_LONGEST_PAUSE_S", 0.0)
    conflicts = iter(range(1100))

    def change(value):
        if (number := next(conflicts, None)) is not None:
            client.set("contended", str(number))
        return b"after " + (value or b"")

    with Client(addresses, timeout=600) as patient:
        assert patient.update("contended", change) == b"after 1099"


def test_update_in_a_futures_callback_is_refused_though_others_wait(client):
    refusals = SimpleQueue()

    def call(future):
        try:
            client.update("callback", lambda value: "1")
        except NotApplied as error:
            refusals.put(error.code)

    begin_and_forget(client, "callback")
    with in_one_message(client):  # so that it is not done before it has its callback
        client.set_async("key", "1").add_done_callback(call)
    assert refusals.get(timeout=10) == "FAILED_PRECONDITION"


def test_stop_iteration_of_the_function_reaches_the_caller(addresses):
    with Client(addresses) as client, pytest.raises(StopIteration):
        client.update("stopped", lambda _: next(iter(())))


def test_update_replaces_the_time_to_live_only_if_it_has_one(client):
    for ttl, expected in [(1000, 1000), (None, 1000), (5000, 5000)]:
        client.update("timed", Counter(), ttl=ttl)
        assert expected - 500 < client.ttl("timed") <= expected
    with pytest.raises(ValueError, match="ttl"):
        client.update("timed", Counter(), ttl=0)
    assert client.get("timed") == b"3"
    client.update("timed", lambda _: None, ttl=5)
    assert not client.exists("timed")


async def test_compare_and_set_gives_a_time_to_live_only_if_it_sets(addresses):
    async with AsyncClient(addresses) as client:
        assert await client.compare_and_set("swapped", "", "new", ttl=1000) is False
        await client.set("swapped", "")
        assert await client.compare_and_set("swapped", "other", "new", ttl=1000) is False
        assert await client.ttl("swapped") is None
        assert await client.compare_and_set("swapped", "", "new", ttl=1000) is True
        assert await client.get("swapped") == b"new"
        assert 500 < await client.ttl("swapped") <= 1000
