"""Unpickled clients, as the tasks of a process pool get them, reuse threads and connections but stay independent."""

import asyncio
import gc
import os
import pickle
import sys
from functools import partial
from uuid import uuid4

import pytest

from raftkv import AsyncClient, Client, NotApplied
from raftkv.client import copies
from tests.modules.client.real_nodes import addresses, client, nodes  # noqa: F401
from tests.support.processes import wait_until

# ruff: noqa: F811


@pytest.fixture
def new_copy(client, monkeypatch):
    monkeypatch.setattr(copies, "_idle", {})
    monkeypatch.setattr(copies, "_IDLE_S", 600.0)
    yield partial(pickle.loads, pickle.dumps(client))
    for owner in [*copies._idle]:
        owner.close()


@pytest.fixture
def name():
    return uuid4().hex


def run_task(client, name):
    with client.lock(name):
        client.queue(name + "-queue").put("job")


def test_tasks_do_not_pile_up_threads(new_copy, name):
    before = len(sys._current_frames())
    for _ in range(50):
        run_task(new_copy(), name)
    assert len(sys._current_frames()) < before + 20


def test_close_affects_neither_an_earlier_nor_a_later_copy(new_copy, name):
    run_task(kept := new_copy(), name)
    run_task(new_copy(), name)
    with new_copy() as closed:
        closed.lock(name, 600).acquire()
    with pytest.raises(NotApplied, match="closed"):
        closed.get(name)
    del closed
    run_task(new_copy(), name)
    with kept:
        run_task(kept, name)


def test_close_does_not_affect_what_an_earlier_task_has_kept(new_copy, name):
    queue = new_copy().queue(name)
    queue.put("first")
    new_copy().close()
    queue.put("second")
    assert queue.count() == 2
    del queue


def test_close_does_not_release_what_an_earlier_task_holds(client, new_copy, name):
    copy = new_copy()
    copy.lock(name, 600).acquire()
    owner = copy._store.client
    del copy
    new_copy().close()
    assert client.keys(name)
    owner.close()


def test_copy_with_other_arguments_keeps_them(addresses, new_copy, name):
    run_task(new_copy(), name)
    with pickle.loads(pickle.dumps(Client(addresses, timeout=7))) as other:
        assert other.__getstate__()[1] == 7


@pytest.fixture
def new_async_copy(addresses):
    return partial(pickle.loads, pickle.dumps(AsyncClient(addresses)))


def assert_leaves_nothing_behind(task):
    """The garbage collector is off, since it may run rarely in a pool's process."""

    def resources():
        return len(sys._current_frames()) + (len(os.listdir("/dev/fd")) if os.path.isdir("/dev/fd") else 0)

    was_enabled = gc.isenabled()
    gc.disable()
    try:
        before = resources()
        for _ in range(30):
            task()
        wait_until(lambda: resources() < before + 20, "the tasks' threads and files are gone", 3)
    finally:
        if was_enabled:
            gc.enable()


@pytest.mark.parametrize("closes", [True, False])
def test_tasks_with_a_mirror_leave_nothing_behind(new_copy, name, closes):
    def task():
        mirror = new_copy().mirror(name)
        assert len(mirror) == 0
        if closes:
            mirror.close()

    assert_leaves_nothing_behind(task)


def test_kept_mirror_of_a_dropped_copy_stays_current(client, new_copy, name):
    with new_copy().mirror(name) as mirror:
        new_copy().close()
        client.set(name, "v")
        wait_until(lambda: mirror.get(name) == b"v", "the mirror has the key")


async def hold_lock(client, name):
    async with client.lock(name):
        await client.get(name)


async def read_mirror(client, name):
    assert len(await client.mirror(name)) == 0


@pytest.mark.parametrize("use", [hold_lock, read_mirror])
def test_tasks_with_an_async_client_leave_nothing_behind(new_async_copy, name, use):
    assert_leaves_nothing_behind(lambda: asyncio.run(use(new_async_copy(), name)))


def test_objects_of_a_dropped_async_copy_go_on_working(client, new_async_copy, name):
    copy = new_async_copy()
    lock, queue, owner = copy.lock(name, 600), copy.queue(name + "-queue"), copy._store.client
    asyncio.run(queue.put("first"))
    del copy
    assert owner._is_parked
    assert asyncio.run(lock.acquire())
    asyncio.run(queue.put("second"))
    assert client.queue(name + "-queue").count() == 2
    asyncio.run(lock.release())
    assert client.keys(name + "/") == []
    asyncio.run(owner.close())


def test_dropped_async_copy_keeps_its_lock(client, new_async_copy, name):
    copy = new_async_copy()
    lock, owner = copy.lock(name, 600), copy._store.client
    assert asyncio.run(lock.acquire())
    del copy
    asyncio.run(hold_lock(new_async_copy(), name + "-other"))
    assert client.keys(name + "/")
    asyncio.run(lock.release())
    asyncio.run(owner.close())


@pytest.mark.parametrize("runs", [True, False], ids=["running loop", "paused loop"])
def test_watch_and_mirror_of_a_dropped_async_copy_stay_current(client, new_async_copy, name, runs):
    owners = []

    async def begin():
        first, second = new_async_copy(), new_async_copy()
        owners.extend([first._store.client, second._store.client])
        return await first.watch(name).__aenter__(), await second.mirror(name), first, second

    async def check(watch, mirror):
        new_async_copy()
        client.set(name, "v")
        assert (await asyncio.wait_for(anext(watch), 30)).value == b"v"
        await mirror.refresh()
        assert mirror[name] == b"v"
        for each in watch, mirror, *owners:
            await each.close()

    async def both():
        await check(*(await begin())[:2])

    loop = asyncio.new_event_loop()
    try:
        # The slice drops the copies.
        loop.run_until_complete(both() if runs else check(*loop.run_until_complete(begin())[:2]))
    finally:
        while tasks := asyncio.all_tasks(loop):  # as `asyncio.run` does at its end
            for task in tasks:
                task.cancel()
            loop.run_until_complete(asyncio.wait(tasks))
        loop.close()
