"""A client's writes take effect in the order in which they began, also if they need a lease."""

import asyncio
import itertools
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from raftkv import Absent, AsyncClient, Client, NotApplied, Put
from raftkv.common.protocol.operations import Code
from raftkv.common.protocol.versions import ORDER_VERSION
from tests.modules.client.pipeline.together import LONG, in_one_message
from tests.support.processes import wait_until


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


async def test_each_pair_of_tasks_writes_keeps_its_order(cluster):
    async with AsyncClient(cluster.addresses, LONG) as client:
        for number, pair in enumerate(PAIRS):
            keys = f"{number}-first", f"{number}-second"
            await client.transaction(then=[Put(key, "0") for key in keys])
            await asyncio.gather(*(WRITES[kind](client, key) for kind, key in zip(pair, keys, strict=True)))
            first, second = [last_revision(await client.range(prefix=key)) for key in keys]
            assert first < second, pair


def test_each_pair_of_threads_writes_keeps_its_order(cluster):
    with Client(cluster.addresses, LONG) as client, ThreadPoolExecutor(2) as pool:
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
