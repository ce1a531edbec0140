"""`exists`, `expire`, `get_many`, counters that expire, times, and what the client tells a programmer."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from uuid import uuid4

import pytest

from raftkv import AsyncClient, Client, NotApplied, Put, WrongType, WrongValue
from raftkv.client import arguments
from tests.modules.client.real_nodes import leases
from tests.support.long_tests import slow_test


@pytest.fixture
def key():
    return uuid4().hex


def test_expire_changes_only_the_time_to_live_and_leaves_no_lease(client, key):
    before = leases(client)
    assert (client.exists(key), client.expire(key, 60)) == (False, False)
    client.set(key, "")
    assert (client.exists(key), client.expire(key, timedelta(hours=1)), client.expire(key, 599.5)) == (True,) * 3
    assert 500 < client.ttl(key) <= 600
    assert client.expire(key, None)
    assert (client.get(key), client.ttl(key)) == (b"", None)
    assert leases(client) <= before


def test_counter_with_ttl_counts_each_call_once_and_keeps_its_first_ttl(client, key):
    before = leases(client)
    with ThreadPoolExecutor(8) as threads:
        assert sorted(threads.map(lambda _: client.incr(key, ttl=600), range(40))) == [*range(1, 41)]
    assert client.incr(key, 2, ttl=timedelta(days=1)) == 42
    assert 0 < client.ttl(key) <= 600
    assert len(leases(client) - before) == 1


def test_counter_without_ttl_gets_one_but_other_values_stay(client, key):
    client.set(key, "7")
    assert (client.incr(key, ttl=600), bool(client.ttl(key))) == (8, True)
    client.set(key, "seven")
    with pytest.raises(NotApplied):
        client.incr(key, ttl=600)
    assert (client.get(key), client.ttl(key)) == (b"seven", None)


@slow_test
async def test_get_many_never_sees_a_part_of_a_transaction(addresses, key):
    keys = [f"{key}/{number}" for number in range(100)]
    async with AsyncClient(addresses) as client:

        async def write():
            for number in range(30):
                await client.transaction(then=[Put(each, str(number)) for each in keys])

        writing = asyncio.create_task(write())
        while not writing.done():
            found = await asyncio.gather(*(client.get_many(keys) for _ in range(8)))
            assert [len({*values}) for values in found] == [1] * 8
        await writing


def test_get_many_takes_any_number_of_keys_but_no_single_one(client, key):
    assert client.get_many([]) == []
    assert client.get_many(f"{key}/{number}" for number in range(300)) == [None] * 300
    with pytest.raises(WrongType):
        client.get_many(key)


def test_times_may_be_floats_timedeltas_or_none(addresses, key):
    minute = timedelta(minutes=1)
    with Client(addresses, timeout=None) as client, client.lease(59.1) as lease, client.watch(key) as watch:
        assert (lease.ttl, watch.next(timedelta(0))) == (60, None)
        assert client.lock(key, minute).acquire(timeout=None)
        assert not client.lock(key).acquire(timeout=timedelta(milliseconds=10))
        assert client.transaction(then=[Put("a" + key, "", ttl=minute), Put("b" + key, "", ttl=0.5 + 59)])
        for wrong in (float("nan"), -minute, float("inf")):
            with pytest.raises(WrongValue):
                client.set(key, "", ttl=wrong)


def test_pattern_that_finds_nothing_gets_a_hint(client, key, caplog):
    arguments._explain_prefix.cache_clear()
    client.set(f"{key}*", "")
    assert (len(client.keys(f"{key}*")), client.keys(f"{key}:"), caplog.text) == (1, [], "")
    assert client.keys(f"{key}:*") == []
    assert "takes a prefix, not a pattern" in caplog.text


def test_repr_describes_each_object(client):
    with Client("a:1,b:2", user="ann", password="secret") as other:
        assert repr(other) == "<Client a:1 b:2, user 'ann'>"
    assert repr(other).endswith(", closed>")
    lock, queue = client.lock("shown"), client.queue("jobs")
    assert (repr(lock), repr(queue)) == ("<Lock b'shown', not held>", "<Queue b'jobs'>")
    queue.put(1)
    with lock, client.lease(60) as lease, queue.take() as job:
        assert repr(lock) == f"<Lock b'shown', held, token {lock.token}>"
        assert repr(lease).startswith(f"<Lease {lease.id:x}, ttl 60, ")
        assert repr(job).startswith("<Job b'jobs', id ")
        assert repr(job).endswith(f", attempt 1, held, token {job.token}>")


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_type_error_names_the_method_of_the_client(kind):
    with pytest.raises(TypeError, match=rf"^{kind.__name__}\.set\(\) got an unexpected keyword argument 'ex'"):
        kind.set(None, "k", "v", ex=60)


def test_calls_that_do_not_wait_take_a_ttl_and_need_no_entry_for_the_lease(client, key):
    client.set(key, "")
    before = max(each.commit_index for each in client.status())
    calls = [client.set_async(f"{key}/set/{number}", "", ttl=600) for number in range(200)]
    calls += [client.incr_async(f"{key}/counter", ttl=600) for _ in range(200)]
    assert [call.result() for call in calls][200:] == [*range(1, 201)]
    assert max(each.commit_index for each in client.status()) - before <= len(calls)
    assert all(0 < client.ttl(f"{key}/{each}") <= 600 for each in ("set/0", "set/199", "counter"))


def test_calls_that_were_transactions_in_earlier_releases_take_long_keys(client, key):
    long = key + "x" * 2000
    assert client.set_if_absent(long, "1", ttl=600)
    assert (client.incr(long, ttl=600), client.expire(long, None)) == (2, True)


def test_incr_existing_creates_no_key_and_keeps_the_time_to_live_and_the_template(client, key):
    assert (client.incr_existing(key), client.get(key)) == (None, None)
    client.set(key, "I5\n.", ttl=600)
    assert [client.incr_existing(key, -5, template="I%d\n.") for _ in range(2)] == [0, -5]
    for template, code in [("%d", "FAILED_PRECONDITION"), ("I%d\n.", "OUT_OF_RANGE")]:
        with pytest.raises(NotApplied) as failure:
            client.incr_existing(key, -(2**63), template=template)
        assert failure.value.code == code
    assert (client.get(key), client.ttl(key) > 500) == (b"I-5\n.", True)


def test_incr_window_counts_until_the_end_that_the_key_holds(client, key):
    assert [client.incr_window(key, 600, 2) for _ in range(2)] == [2, 4]
    assert all(client.ttl(each) > 500 for each in client.keys(key))
    client.set(key, "1.5")
    assert client.incr_window(key, 900) == 1
    client.set(key, "7")
    with pytest.raises(NotApplied, match="not the end of a window"):
        client.incr_window(key, 900)
