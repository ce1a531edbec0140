"""Watches while no member fails."""

import asyncio
import gc

import pytest

from raftkv import AsyncClient, Client, Compacted, Put, WrongType
from raftkv.client.watches import feed, hub
from raftkv.client.watches.change import next_change
from tests.modules.client.watches.compaction import compact
from tests.support.processes import wait_until


def test_watch_returns_changes_of_a_key_in_order(client):
    with client.watch("order") as watch:
        client.set("order", "1")
        client.set("another", "x")
        client.set("order", "2")
        client.delete("order")
        events = [watch.next(20) for _ in range(3)]
        assert [(event.kind, event.value) for event in events] == [("put", b"1"), ("put", b"2"), ("delete", None)]
        first, second, third = (event.revision for event in events)
        assert (second, third) == (first + 2, first + 3)
        assert watch.next(0) is None


def test_watch_returns_changes_of_a_range(client):
    with client.watch("range/b", "range/d") as watch:
        for key in ("range/a", "range/b", "range/c", "range/d", "range/c"):
            client.set(key, "")
        assert [watch.next(20).key for _ in range(3)] == [b"range/b", b"range/c", b"range/c"]


@pytest.mark.parametrize("end", ["\0", b"\0"])
def test_watch_can_cover_a_range_without_an_end(client, end):
    with client.watch("from/b", end) as watch:
        for key in ("from/a", "from/b", "till/a"):
            client.set(key, "")
        assert [watch.next(20).key for _ in range(2)] == [b"from/b", b"till/a"]


def test_watch_returns_previous_values(client):
    client.set("previous/a", "1")
    with client.watch(prefix="previous/", previous=True) as watch:
        client.set("previous/a", "2")
        client.delete("previous/a")
        client.set("previous/a", "3")
        assert [watch.next(20).previous for _ in range(3)] == [b"1", b"2", None]


def test_watch_begins_at_a_revision(client):
    with client.watch("past") as watch:
        client.set("past", "1")
        client.set("past", "2")
        revision = watch.next(20).revision
    with client.watch("past", revision=revision + 1) as watch:
        assert watch.next(20).value == b"2"


def test_watch_begins_with_the_keys_that_exist(client):
    for key in ("state/b", "state/a", "state/b"):
        client.set(key, "")
    with client.watch(prefix="state/", state=True) as watch:
        client.set("state/c", "")
        events = [watch.next(20) for _ in range(4)]
    assert [(event.kind, event.key) for event in events] == [
        ("reset", b""),
        ("put", b"state/a"),
        ("put", b"state/b"),
        ("put", b"state/c"),
    ]
    assert sorted(event.revision for event in events) == [event.revision for event in events]


async def test_async_watch_returns_changes_from_its_beginning(addresses):
    async with AsyncClient(addresses) as client:
        async with client.watch("async") as watch:
            await client.set("async", "1")
            async for event in watch:
                assert event.value == b"1"
                break
            assert await watch.next(0) is None
        watch = await client.watch("async")
        await client.set("async", "2")
        assert (await watch.next(20)).value == b"2"


def test_program_that_stops_within_a_transaction_misses_no_change_if_it_continues_at_the_last_revision(client):
    with client.watch(prefix="stopped/") as watch:
        client.transaction(then=[Put("stopped/a", ""), Put("stopped/b", "")])
        last = watch.next(20).revision
    with client.watch(prefix="stopped/", revision=last) as watch:
        assert [watch.next(20).key, watch.next(20).key] == [b"stopped/a", b"stopped/b"]


def test_watch_can_continue_at_the_revision_of_a_reset(client):
    client.set("reset", "")
    with client.watch("reset", state=True) as watch:
        reset = watch.next(20)
    with client.watch("reset", revision=reset.revision, state=True) as watch:
        assert any(watch.next(20).key == b"reset" for _ in range(2))


@pytest.mark.parametrize(
    ("arguments", "options"),
    [((), {}), (("a",), {"prefix": "a"}), (("b", "a"), {}), (("",), {}), ((1,), {}), (("a",), {"revision": 0})],
)
def test_watch_refuses_arguments_that_name_no_keys(client, arguments, options):
    with pytest.raises((TypeError, ValueError)):
        client.watch(*arguments, **options)


async def await_deletion(client, key, revision):
    await next_change(client._store, key, revision, only_deletions=True)


async def test_many_tasks_can_wait_for_deletions_on_one_connection(addresses):
    async with AsyncClient(addresses) as client:
        keys = [b"gone/%d" % number for number in range(100)]
        await asyncio.gather(*[client.set(key, "") for key in keys])
        revision = (await client.range(prefix="gone/")).revision
        waiting = [asyncio.create_task(await_deletion(client, key, revision)) for key in keys]
        await asyncio.gather(*[client.set(key, "changed") for key in keys])
        for key, task in zip(keys, waiting, strict=True):
            assert not task.done()
            await client.delete(key)
            await asyncio.wait_for(task, 20)


async def test_deletion_before_the_wait_is_noticed(addresses):
    async with AsyncClient(addresses) as client:
        revision = await client.put("early", "")
        await client.delete("early")
        await client.set("early", "anew")
        await asyncio.wait_for(await_deletion(client, b"early", revision), 20)


def read_slowly(client, nodes, monkeypatch, prefix, **options):
    """A watch that has been told two of five changes, which its reader has not taken, when only the latest is kept."""
    monkeypatch.setattr(feed, "_MAX_WAITING_BYTES", 1500)
    watch = client.watch(prefix=prefix, **options)
    for number in range(5):
        client.set(f"{prefix}{number % 2}", str(number) * 500)
        if number == 1:
            wait_until(lambda: watch._twin._feed._is_paused, "the watch is paused")
    revision = compact(nodes)
    nodes.wait_caught_up()  # another member may serve the watch next
    return watch, revision


def test_slow_reader_gets_every_event(client, monkeypatch):
    monkeypatch.setattr(feed, "_MAX_WAITING_BYTES", 2000)
    with client.watch(prefix="many/") as watch:
        waiting = watch._twin._feed
        for number in range(10):
            client.set("many/", str(number))
        wait_until(lambda: waiting.events and waiting._is_paused, "the watch is paused")
        before = len(waiting.events)
        for number in range(10, 200):
            client.set("many/", str(number))
        assert len(waiting.events) == before
        assert [int(watch.next(20).value) for _ in range(200)] == list(range(200))


def test_watch_fails_if_its_next_changes_have_been_compacted(client, nodes, monkeypatch):
    watch, revision = read_slowly(client, nodes, monkeypatch, "compacted/")
    with watch:
        events = []
        with pytest.raises(Compacted, match="no longer kept") as raised:
            events.extend(watch)
        assert [event.value[:1] for event in events] == [b"0", b"1"]
        assert raised.value.revision == revision
    with client.watch(prefix="compacted/", revision=revision) as watch:
        assert watch.next(20).value[:1] == b"4"


def test_watch_with_state_begins_anew_after_a_compaction(client, nodes, monkeypatch):
    watch, _ = read_slowly(client, nodes, monkeypatch, "anew/", state=True)
    with watch:
        first = [watch.next(20) for _ in range(6)]
        client.set("anew/2", "5")
        events = [*first, watch.next(20)]
    assert [event.value and event.value[:1] for event in events] == [None, b"0", b"1", None, b"3", b"4", b"5"]
    assert [event.kind for event in events if event.value is None] == ["reset", "reset"]


def test_invalid_timeout_is_an_error_of_the_client(client, addresses):
    with client.watch("key") as watch, pytest.raises(WrongType, match="timeout must be a number of seconds, not str"):
        watch.next("a")

    async def wait():
        async with AsyncClient(addresses) as client, client.watch("key") as watch:
            await watch.next("a")

    with pytest.raises(WrongType, match="timeout must be a number of seconds, not str"):
        asyncio.run(wait())


def test_forgotten_client_that_has_used_watches_is_closed(addresses, monkeypatch, recwarn):
    def is_closed():
        gc.collect()
        return any(id(each.source) == identity and "unclosed" in str(each.message) for each in recwarn)

    monkeypatch.setattr(hub, "_IDLE_S", 0.0)
    monkeypatch.setattr(hub, "_CHECK_S", 0.01)
    client = Client(addresses)
    with client.watch("forgotten"):
        client.set("forgotten", "")
    identity = id(client)  # the recorded warning would keep a weak reference alive
    del client
    wait_until(is_closed, "it is closed")
