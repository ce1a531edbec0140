"""A client's writes take effect in the order in which they began, and its reads see its earlier writes."""

import asyncio
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial

import pytest

from raftkv import Absent, AsyncClient, Client, Delete, NotApplied, Put
from raftkv.common.protocol.operations import Code
from raftkv.common.protocol.versions import ORDER_VERSION
from raftkv.testing import RaftCluster
from tests.modules.client.pipeline.together import LONG, in_one_message
from tests.modules.client.timeouts import timeout_of
from tests.support.fake_cluster import FakeCluster, wait_for
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until
from tests.support.state_driver import SETTINGS, Driver


@pytest.fixture
def cluster():
    settings = replace(SETTINGS, max_unanswered=1000, max_history_changes=1000, max_history_bytes=1 << 20)
    with FakeCluster(driver=Driver(settings)) as cluster:
        yield cluster


@pytest.fixture
def node():
    with RaftCluster(1) as node:
        yield node


def put_job_in_transaction(**options):
    return lambda client, key: client.transaction(then=client.queue(key).putting("job", **options))


WRITES = {
    "set": lambda client, key: client.set(key, "new"),
    "set with ttl": lambda client, key: client.set(key, "new", ttl=60),
    "put with ttl": lambda client, key: client.put(key, "new", ttl=60),
    "set_if_absent with ttl": lambda client, key: client.set_if_absent(f"{key}/new", "new", ttl=60),
    "incr with ttl": lambda client, key: client.incr(key, ttl=60),
    "incr_window": lambda client, key: client.incr_window(f"{key}/window", 60),
    "expire": lambda client, key: client.expire(key, 60),
    "view with ttl": lambda client, key: client.view(f"{key}/").set("new", 1, ttl=60),
    "job with options": lambda client, key: client.queue(key).put("job", 60, expires=90, ordering_key="anna"),
    "transaction": lambda client, key: client.transaction(then=Put(key, "new")),
    "compare_and_set with ttl": lambda client, key: client.compare_and_set(key, "0", "new", ttl=60),
    "transaction with ttl": lambda client, key: client.transaction(then=Put(key, "new", ttl=60)),
    "two ttls": lambda client, key: client.transaction(then=[Put(key, "new", ttl=60), Put(f"{key}/2", "", ttl=90)]),
    "otherwise with ttl": lambda client, key: client.transaction(Absent(key), (), Put(key, "new", ttl=60)),
    "reserve with ttl": lambda client, key: client.transaction(then=Put(key, "new", ttl=60), reserve=1),
    "delayed job in a transaction": put_job_in_transaction(delay=60),
    "expiring job in a transaction": put_job_in_transaction(expires=60, ordering_key="anna"),
}
PAIRS = [*itertools.product(WRITES, repeat=2)]


def last_revision(entries):
    return max(entry.revision for entry in entries)


def has_begun(client, key):
    return any(key.encode() in call.key + call.value for call in client._driver._inbox.copy())


@slow_test
async def test_each_pair_of_tasks_writes_keeps_its_order(node):
    async with node.async_client(LONG) as client:
        for number, pair in enumerate(PAIRS):
            keys = f"{number}-first", f"{number}-second"
            await client.transaction(then=[Put(key, "0") for key in keys])
            await asyncio.gather(*(WRITES[kind](client, key) for kind, key in zip(pair, keys, strict=True)))
            first, second = [last_revision(await client.range(prefix=key)) for key in keys]
            assert first < second, pair


@slow_test
def test_each_pair_of_threads_writes_keeps_its_order(node):
    with node.client(LONG) as client, ThreadPoolExecutor(2) as pool:
        for number, pair in enumerate(PAIRS):
            keys = f"{number}-first", f"{number}-second"
            client.transaction(then=[Put(key, "0") for key in keys])
            writes = []
            with in_one_message(client):
                for kind, key in zip(pair, keys, strict=True):
                    writes.append(pool.submit(WRITES[kind], client, key))
                    wait_until(partial(has_begun, client, key), f"{kind} has begun")
            for write in writes:
                write.result(LONG)
            first, second = [last_revision(client.range(prefix=key)) for key in keys]
            assert first < second, pair


def test_transaction_shares_a_request_with_its_grants(cluster, client):
    client.set("connected", "")
    cluster.arrived.clear()
    client.transaction(then=[Put("a", "", ttl=60), Put("b", "", ttl=90)], reserve=1)
    assert [len(each.batch.operations) for each in cluster.arrived] == [3]


async def test_older_leader_gets_the_grant_before_a_transaction_that_may_exceed_a_quota(cluster, monkeypatch):
    monkeypatch.setattr("tests.support.fake_cluster.STATE_VERSION", ORDER_VERSION)
    async with AsyncClient(cluster.addresses, LONG) as client:
        await client.set("connected", "")
        cluster.arrived.clear()
        await asyncio.gather(client.transaction(then=Put("key", "old", ttl=60), reserve=1), client.set("key", "new"))
        codes = [[operation.code for operation in each.batch.operations] for each in cluster.arrived]
        assert codes == [[Code.REQUEST], [Code.REQUEST, Code.SET]]


def test_refused_grant_gives_its_reason_to_the_transaction(cluster, client, monkeypatch):
    client.set("connected", "")
    with monkeypatch.context() as patch:
        patch.setattr("tests.support.fake_cluster.find_refused", lambda *_: (b"", {0: "too many leases"}))
        with pytest.raises(NotApplied, match="too many leases"):
            client.transaction(then=[Put("plain", ""), Put("timed", "", ttl=60)])
    assert client.keys() == [b"connected"]


async def test_cancelled_transaction_that_was_not_sent_leaves_no_lease(cluster):
    async with AsyncClient(cluster.addresses, LONG) as client:
        cluster.elect(0)
        write = asyncio.create_task(client.transaction(then=Put("key", "", ttl=3600)))
        await asyncio.sleep(0)
        write.cancel()
        await asyncio.wait([write])
        cluster.elect(1)
        await client.set("later", "")
        assert not cluster.machine.leases


# ---- reads -----------------------------------------------------------------------------------------------------------

READS = {
    "get": lambda client, key: client.get(key),
    "get_async": lambda client, key: client.get_async(key).result(LONG),
    "exists": lambda client, key: client.exists(key),
    "get_many": lambda client, key: any(client.get_many(["other", key])),
    "keys": lambda client, key: client.keys(key[:-1]),
    "entry": lambda client, key: client.entry(key),
    "items": lambda client, key: client.items(key[:-1]),
    "range": lambda client, key: client.range(key),
    "view": lambda client, key: client.view(key[:-1]).get(key[-1]),
}


@pytest.fixture
def slow_disk(cluster, client):
    """The client's next request waits for this event. Later ones do not."""
    client.set("connected", "")
    cluster.next_calls(wait_for(is_written := threading.Event()))
    yield is_written
    is_written.set()


def has_held_read(client):
    return bool(client._driver._session._held.reads)


def begin_write(cluster, client, key):
    calls = cluster.leader.calls
    write = client.set_async(key, "1")
    wait_until(lambda: cluster.leader.calls > calls, "the write has arrived")
    return write


@pytest.mark.parametrize("name", READS)
def test_read_waits_only_for_a_write_that_may_affect_it(cluster, client, slow_disk, name):
    write = begin_write(cluster, client, "stock/7")
    assert not READS[name](client, "tools/7")
    assert not write.done()
    with ThreadPoolExecutor() as pool:
        read = pool.submit(READS[name], client, "stock/7")
        wait_until(lambda: has_held_read(client) or read.done(), "the read has begun")
        slow_disk.set()
        assert read.result(LONG)


def test_read_waits_within_its_own_timeout(cluster, client, slow_disk):
    write = begin_write(cluster, client, "key")
    with timeout_of(client, 0.1), pytest.raises(NotApplied, match="nothing was read"):
        client.get("key")
    slow_disk.set()
    assert write.result(LONG) is None


def test_read_behind_a_cancelled_write_waits_for_the_one_before_it(cluster):
    cluster.elect(0)
    with Client(cluster.addresses, LONG) as client:
        client.set_async("key", "first")
        second = client.set_async("key", "second")
        read = client.get_async("key")
        wait_until(lambda: has_held_read(client), "the read is held")
        assert second.cancel()
        cluster.elect(1)
        assert read.result(LONG) == b"first"


@slow_test
async def test_each_kind_of_read_sees_the_write_of_an_earlier_task(node, tmp_path):
    async def after(write, read):
        return (await asyncio.gather(write, read))[1]

    async def scanned(prefix):
        return [entry async for entry in client.scan(prefix)]

    async def mirrored(prefix):
        async with client.mirror(prefix) as mirror:
            return len(mirror)

    async with node.async_client(LONG) as client:
        queue = client.queue("jobs")
        assert await after(client.set("a", "1", ttl=60), client.ttl("a"))
        assert await after(client.transaction(then=Put("b/1", "1", ttl=60)), client.get("b/1"))
        assert not await after(client.transaction(then=Delete(prefix="b/")), client.exists("b/1"))
        assert await after(client.incr_window("c", 60), client.keys("c#count/"))
        assert await after(client.set("d/1", ""), client.delete_prefix("d/")) == 1
        assert (await after(client.set("e/1", ""), client.usage("e/"))).keys == 1
        assert await after(client.set_quota("f/", "1 MiB"), client.quotas())
        assert await after(client.set("g", "1"), client.update("g", lambda value: value + b"2")) == b"12"
        assert await after(client.set("h/1", ""), mirrored("h/")) == 1
        assert (await after(client.set("i", "1"), client.get_many(["i"] * 10_001)))[0] == b"1"
        assert await after(client.set("k/1", ""), scanned("k/"))
        assert await after(queue.put(1), queue.count()) == 1
        assert (await after(queue.put(2), queue.stats())).waiting == 2
        assert await after(queue.put(3, id="3"), queue.job("3"))
        assert await after(queue.put(4, id="4"), queue.cancel("4"))
        assert (await after(queue.pause(), client.queues()))[b"jobs"].is_paused
        backup = await after(client.set("j", ""), client.backup(tmp_path))
        assert backup.keys == len(await client.keys())
