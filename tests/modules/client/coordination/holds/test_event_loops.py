"""The holds of an `AsyncClient` last while their own event loop runs, whatever other loops do."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import pytest

from raftkv import AsyncClient, NotHeld
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until


@pytest.fixture
def shared(addresses):
    client = AsyncClient(addresses, timeout=60)
    yield client
    asyncio.run(client.close())


@pytest.fixture
def name():
    return uuid4().hex


def block_until_renewed(lock):
    remaining = [lock.remaining]
    wait_until(lambda: remaining.append(lock.remaining) or remaining[-1] > remaining[-2], "a renewal", 30)


@slow_test
def test_end_of_one_request_leaves_the_lock_of_another_renewed_and_guarded(client, shared, name):
    """Under WSGI, each request of an async view has an event loop of its own."""

    async def short():
        async with shared.lock(f"short-{name}"):
            has_begun.set()
            await asyncio.to_thread(may_end.wait, 60)

    async def long():
        told = asyncio.get_running_loop().create_future()
        lock = shared.lock(name, ttl=6, on_lost=lambda: told.set_result(asyncio.get_running_loop()))
        await lock.acquire()
        may_end.set()
        await asyncio.wrap_future(first)
        await asyncio.to_thread(block_until_renewed, lock)
        assert not client.lock(name).acquire(blocking=False)
        client.delete(lock.compare().key)
        assert await asyncio.wait_for(told, 60) is asyncio.get_running_loop()

    has_begun, may_end = threading.Event(), threading.Event()
    with ThreadPoolExecutor() as pool:
        first = pool.submit(asyncio.run, short())
        assert has_begun.wait(60)
        asyncio.run(long())


@slow_test
async def test_busy_loop_keeps_its_lock_for_longer_than_the_ttl(client, shared, name):
    async with shared.lock(name, ttl=6) as lock:
        for _ in range(4):
            block_until_renewed(lock)
            await asyncio.sleep(0)
        assert not client.lock(name).acquire(blocking=False)


@slow_test
async def test_lock_of_a_stopped_loop_is_lost_before_another_client_gets_it(client, shared, name, caplog):
    lock = shared.lock(name, ttl=4, on_lost=(told := asyncio.Event()).set)
    await lock.acquire()
    assert client.lock(name).acquire(timeout=60)
    assert lock.lost.is_set()
    assert "event loop was blocked" in caplog.text
    await asyncio.wait_for(told.wait(), 60)
    with pytest.raises(NotHeld):
        await lock.release()


@slow_test
async def test_lock_of_an_ended_loop_runs_out_while_another_loop_runs(shared, name):
    forgotten = shared.lock(name, ttl=2)
    await asyncio.to_thread(asyncio.run, forgotten.acquire())
    assert await shared.lock(name).acquire(timeout=60)
    assert forgotten.lost.is_set()


def test_requests_with_loops_of_their_own_exclude_each_other(shared, name):
    async def view():
        async with shared.lock(name) as lock:
            inside.append(lock)
            await lock.set(f"guarded-{name}", "")
            assert inside == [lock]
            inside.clear()

    inside = []
    with ThreadPoolExecutor(4) as pool:
        for request in [pool.submit(asyncio.run, view()) for _ in range(20)]:
            request.result(60)


def test_watch_outlives_the_loop_of_an_earlier_one(client, shared, name):
    async def view(before_write):
        async with shared.watch(name) as watch:
            await before_write()
            client.set(name, "changed")
            assert (await watch.next(60)).value == b"changed"

    for _ in range(2):
        asyncio.run(view(lambda: asyncio.to_thread(asyncio.run, view(lambda: asyncio.sleep(0)))))
