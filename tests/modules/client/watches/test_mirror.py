"""Mirrors: local copies of all keys with a prefix, which follow every change."""

import asyncio
import random
import threading
from contextlib import suppress
from queue import SimpleQueue

import pytest

from raftkv import AsyncClient, Delete, NotApplied, OutcomeUnknown, Put
from raftkv.client.runtime.clock import now
from raftkv.client.watches.hub import hub_of
from tests.modules.client.watches.compaction import compact
from tests.support.long_tests import LONG, slow_test
from tests.support.processes import wait_until


def test_mirror_is_complete_and_follows_changes(client):
    client.set("m/a", "1")
    with client.mirror("m/") as mirror:
        assert mirror == {b"m/a": b"1"}
        client.set("m/b", "2")
        client.delete("m/a")
        before = now()
        mirror.refresh()
        assert mirror.age <= now() - before
        assert dict(mirror) == {b"m/b": b"2"}
        assert mirror["m/b"] == b"2"
        assert "m/a" not in mirror
    client.set("m/b", "3")
    assert mirror["m/b"] == b"2"


def test_callback_may_use_the_client_and_may_fail(client):
    seen = SimpleQueue()

    def changed(key, value):
        seen.put((key, value, client.get(key), list(client.mirror(key))))
        raise ValueError

    with client.mirror("call/", changed):
        for value in ("1", "2"):
            client.set("call/a", value)
            assert seen.get(timeout=20) == (b"call/a", value.encode(), value.encode(), [b"call/a"])
        client.delete("call/a")
        assert seen.get(timeout=20) == (b"call/a", None, None, [])


def test_mirror_refuses_what_it_can_not_call(client):
    with pytest.raises(TypeError, match="must be a function, not str"):
        client.mirror("settings/", "other/")


def test_async_mirror_that_could_not_begin_is_not_read_as_empty():
    async def play():
        async with AsyncClient(["127.0.0.1:1"], timeout=0.3) as client:
            mirror = client.mirror("settings/")
            with pytest.raises(NotApplied, match="no member responds"):
                await mirror
            mirror.get("settings/color")

    with pytest.raises(NotApplied, match="has not begun"):
        asyncio.run(play())


def test_async_mirror_says_that_it_has_to_be_awaited(addresses):
    mirror = AsyncClient(addresses).mirror("settings/")
    with pytest.raises(NotApplied, match="`await client"):
        mirror.get("settings/color")


def test_mirror_that_is_awaited_and_entered_begins_once(addresses):
    async def use():
        async with AsyncClient(addresses) as client:
            await client.set("twice/old", "1")
            async with await client.mirror("twice/") as mirror:
                watchers = hub_of(client._store)._watchers
                assert len(watchers) == 1
            assert not watchers
            await client.delete("twice/old")
            assert mirror == {b"twice/old": b"1"}
            async with mirror:  # it begins again
                assert mirror == {}
                await client.set("twice/new", "1")
                await mirror.refresh()
                assert mirror == {b"twice/new": b"1"}

    asyncio.run(asyncio.wait_for(use(), 30))


def test_async_mirror_calls_functions_and_coroutine_functions(addresses):
    async def follow():
        async with AsyncClient(addresses) as client:
            seen = asyncio.Queue()

            async def changed(key, value):
                await seen.put(key)

            async with client.mirror("async/", changed) as mirror:
                await client.mirror("async/", lambda *change: seen.put_nowait(change[0]))
                await client.set("async/a", "1")
                assert {await seen.get(), await seen.get()} == {b"async/a"}
                assert mirror["async/a"] == b"1"

    asyncio.run(asyncio.wait_for(follow(), 30))


def change_at_random(nodes, seed):
    """Change ten keys. A transaction gives two of them the same value, and deletes the others."""
    rng = random.Random(seed)
    with nodes.client(timeout=30) as client:
        for number in map(str, range(200)):
            key = f"r/{rng.choice([0, 1, *range(20, 28)])}"
            if rng.random() < 0.3:
                client.delete(key)
            elif rng.random() < 0.3:
                with suppress(OutcomeUnknown):  # applied, but a compaction came before its response was sent again
                    client.transaction(then=[Delete(prefix="r/2"), Put("r/0", number), Put("r/1", number)])
            else:
                client.set(key, number)


@slow_test
@pytest.mark.parametrize("seed", range(50 if LONG else 2))
def test_mirror_equals_the_store_after_random_changes_reconnects_and_compactions(client, nodes, seed):
    rng = random.Random(seed)
    told = {}
    with client.mirror("r/", lambda key, value: told.update({key: value})) as mirror:
        told.update(mirror)
        [hub] = client._store.hubs.values()
        changes = threading.Thread(target=change_at_random, args=(nodes, seed))
        changes.start()
        while changes.is_alive():
            changes.join(rng.random() / 10)
            if rng.random() < 0.5:
                compact(nodes)
            client._portal.run(lose_connection(hub))
        mirror.refresh()
        expected = {key: client.get(key) for key in client.keys("r/")}
        assert mirror == expected
        wait_until(
            lambda: {key: value for key, value in told.copy().items() if value is not None} == expected,
            "all changes are told",
        )


async def lose_connection(hub):
    if hub._stream is not None:
        hub._stream.cancel()
