"""Keys with their revisions, ranges, and `update`, which replaces a value by the result of a function."""

import asyncio
import threading

import pytest

from raftkv import AsyncClient, Entry, NotApplied, Put
from raftkv.client.errors import WrongType, WrongValue
from tests.modules.client.real_nodes import leases
from tests.support.long_tests import slow_test


def test_entry_has_the_revisions_of_its_key(client):
    assert client.entry("entry") is None
    created = client.put("entry", "1")
    written = client.put("entry", "2")
    assert written > created
    assert client.entry("entry") == Entry(b"entry", b"2", written, created, version=2, lease=0)


def test_key_that_is_put_with_a_lease_ends_with_it(client):
    with client.lease(ttl=10) as lease:
        client.put("leased", "1", lease=lease)
        assert client.entry("leased").lease == lease.id
    assert client.get("leased") is None


def test_key_with_a_time_to_live_keeps_it_until_the_next_put(client):
    for later, keeps_it in {
        lambda: client.put("expires", "2"): False,
        lambda: client.set("expires", "2"): False,
        lambda: client.put("expires", "2", ttl=1000): False,
        lambda: client.update("expires", lambda value: "2"): True,
    }.items():
        client.put("expires", "1", ttl=100)
        lease = client.entry("expires").lease
        assert 50 <= client.ttl("expires") <= 100
        later()
        assert client.get("expires") == b"2"
        assert (client.entry("expires").lease == lease) == keeps_it


@slow_test
def test_key_expires(client):
    with client.watch("short") as changes:
        client.put("short", "1", ttl=2)
        assert changes.next(timeout=20).kind == "put"
        assert changes.next(timeout=20).kind == "delete"


def test_refused_put_with_a_time_to_live_leaves_no_lease(client):
    before = leases(client)
    with pytest.raises(WrongValue):
        client.put("large", bytes(2 << 20), ttl=1000)
    assert leases(client) <= before


def test_wrong_time_to_live_is_refused(client):
    with pytest.raises(WrongType, match="give either ttl or lease"):
        client.put("expires", "1", ttl=5, lease=5)
    with pytest.raises(WrongType, match="ttl must be a number of seconds, not str"):
        client.put("expires", "1", ttl="1")
    with pytest.raises(WrongValue, match="ttl must be above 0 and below"):
        client.put("expires", "1", ttl=0)


def test_put_with_a_lease_that_has_ended_is_refused(client):
    with pytest.raises(NotApplied, match="lease not found; nothing was done"):
        client.put("leased", "1", lease=5)


def test_invalid_lease_is_refused(client):
    with pytest.raises(WrongValue, match="the lease has not been granted yet"):
        client.put("leased", "1", lease=client.lease(ttl=10))
    with pytest.raises(WrongType, match="lease must be a lease or its id, not str"):
        client.put("leased", "1", lease="10")


@pytest.mark.parametrize(
    "call",
    [
        lambda client: client.lease(1 << 63),
        lambda client: client.lock("name", ttl=1 << 63),
        lambda client: client.put("leased", "1", lease=1 << 63),
    ],
)
def test_number_that_does_not_fit_in_a_request_is_an_error_of_the_client(client, call):
    with pytest.raises(WrongValue):
        call(client)


@pytest.mark.parametrize(
    "call",
    [
        lambda client, time: client.set("for-ever", "", ttl=time),
        lambda client, time: client.expire("for-ever", time),
        lambda client, time: client.transaction(then=Put("for-ever", "", ttl=time)),
        lambda client, time: client.lease(time),
        lambda client, time: client.queue("for-ever").put("job", delay=time),
        lambda client, time: client.run_once("for-ever", pytest.fail, keep=time),
    ],
)
def test_duration_that_means_for_ever_is_refused_before_any_effect(client, call):
    with pytest.raises(WrongValue, match="must be at most 9000000000 seconds"):
        call(client, 9_999_999_999)
    assert client.keys("for-ever") == []


def test_update_without_a_function_is_a_type_error(client):
    with pytest.raises(WrongType, match="change must be a function of the value, not str"):
        client.update("kept", "x")


def test_update_names_a_coroutine_function_as_the_cause(client):
    async def change(value):
        return "1"

    with pytest.raises(WrongType, match="not a coroutine function"):
        client.update("kept", change)


def test_items_are_sorted_and_begin_with_the_prefix(client):
    for key in ("items/b", "items/a", "items0", "items/c"):
        client.set(key, key[-1])
    items = [(b"items/a", b"a"), (b"items/b", b"b"), (b"items/c", b"c")]
    assert client.items("items/") == items
    assert client.items("items/", limit=2) == items[:2]
    assert client.items("itemsX") == []
    assert set(items) < set(client.items())


def test_range_excludes_its_end(client):
    for key in "abcd":
        client.set(f"range/{key}", key)

    def keys(*bounds, **options):
        return [entry.key[-1:].decode() for entry in client.range(*bounds, **options)]

    assert keys("range/b", "range/d") == ["b", "c"]
    assert keys(prefix="range/", limit=2) == ["a", "b"]
    assert keys(prefix="range/", limit=2, descending=True) == ["d", "c"]
    assert keys("range/c", limit=2) == ["c", "d"]
    for no_end in (b"\0", "\0"):
        assert keys("range/c", no_end, limit=2) == ["c", "d"]


def test_range_can_be_read_as_it_was(client):
    client.set("past/a", "1")
    before = client.range(prefix="past/")
    client.set("past/a", "2")
    client.set("past/b", "2")
    assert client.range(prefix="past/", revision=before.revision) == before
    with pytest.raises(NotApplied, match="future revision; nothing was read") as refused:
        client.range(revision=1 << 40)
    assert refused.value.code == "OUT_OF_RANGE"


@pytest.mark.parametrize("options", [{"start": "a", "prefix": "a"}, {"limit": "1"}, {"revision": 1.0}])
def test_range_with_a_wrong_argument_is_a_type_error(client, options):
    with pytest.raises(WrongType):
        client.range(**options)


@pytest.mark.parametrize("limit", [0, 1 << 63])
def test_range_with_an_impossible_number_is_a_value_error(client, limit):
    with pytest.raises(WrongValue, match=rf"limit must be above 0 and below 2\*\*63, not {limit}"):
        client.range(limit=limit)


def test_range_with_an_empty_end_is_a_value_error(client):
    """In a request of etcd's API, it means a single key."""
    with pytest.raises(WrongValue, match="end must not be empty"):
        client.range("a", "")


def test_concurrent_updates_lose_nothing(client):
    def count():
        for _ in range(10):
            client.update("count", lambda value: str(int(value or 0) + 1))

    threads = [threading.Thread(target=count) for _ in range(5)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert client.get("count") == b"50"


def test_update_removes_the_key_for_none_and_keeps_its_lease(client):
    with client.lease(ttl=10) as lease:
        client.put("updated", "1", lease=lease)
        assert client.update("updated", lambda value: value + b"2") == b"12"
        assert client.entry("updated").lease == lease.id
    assert client.update("updated", lambda value: value) is None
    assert client.update("updated", lambda value: "new") == b"new"
    assert client.update("updated", lambda value: None) is None
    assert client.get("updated") is None


def test_exception_in_a_change_leaves_the_key_as_it_was(client):
    client.set("kept", "x")
    with pytest.raises(ValueError, match="invalid literal"):
        client.update("kept", lambda value: str(int(value)))
    assert client.get("kept") == b"x"


async def test_end_of_the_block_waits_for_calls_of_other_tasks(addresses):
    async with AsyncClient(addresses) as client:
        tasks = [asyncio.create_task(client.update("late", lambda value: (value or b"") + b"x")) for _ in range(5)]
    assert sorted(await asyncio.gather(*tasks)) == [b"x" * length for length in range(1, 6)]


async def test_asyncio_client_has_the_same_methods(addresses):
    async with AsyncClient(addresses) as client:
        revision = await client.put("async/a", "1")
        assert (await client.entry("async/a")).revision == revision
        await client.put("expires", "1", ttl=100)
        assert (await client.entry("expires")).lease
        changes = [client.update("async/a", lambda value: str(int(value) + 1)) for _ in range(10)]
        await asyncio.gather(*changes)
        assert await client.items("async/") == [(b"async/a", b"11")]
        assert [entry.version for entry in await client.range(prefix="async/")] == [11]
