"""Holding or awaiting many things stays cheap."""

import asyncio

import pytest

from raftkv import AsyncClient, Client, NotApplied
from raftkv.client.coordination.holds import tickets
from raftkv.common.protocol.requests import NOT_RENEWED
from raftkv.testing import RaftCluster
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, wait_until


async def until_there_are(client, prefix, count):
    await asyncio.to_thread(wait_until, lambda: len(client.keys(prefix)) == count, f"there are {count} keys")


async def test_waiters_beyond_the_limit_have_no_key_and_keep_their_order(addresses, client, monkeypatch):
    async def work(number):
        async with crowd.semaphore("crowd", 1):
            order.append(number)
            assert len(await crowd.keys("crowd/queue/")) <= 3

    monkeypatch.setattr(tickets, "MAX_WAITERS", 3)
    async with AsyncClient(addresses, 30) as crowd:
        async with crowd.semaphore("crowd", 1):
            order, tasks = [], [asyncio.create_task(work(number)) for number in range(20)]
            await until_there_are(client, "crowd/queue/", 3)
            assert not await crowd.semaphore("crowd", 1).acquire(timeout=0.01)
            tasks.pop(10).cancel()
        await asyncio.gather(*tasks)
    assert order == [*range(10), *range(11, 20)]


async def test_limit_on_waiters_does_not_limit_holders(addresses, monkeypatch):
    monkeypatch.setattr(tickets, "MAX_WAITERS", 3)
    async with AsyncClient(addresses, 30) as client:
        assert all(await asyncio.gather(*[client.semaphore("wide", 10).acquire(timeout=30) for _ in range(10)]))


async def test_closing_the_client_ends_the_waits_within_it(addresses, client, monkeypatch):
    monkeypatch.setattr(tickets, "MAX_WAITERS", 1)
    async with AsyncClient(addresses, 30) as closing:
        await (held := closing.lock("closed")).acquire()
        tasks = [asyncio.create_task(lock.acquire()) for lock in (held, closing.lock("closed"), closing.lock("closed"))]
        await until_there_are(client, "closed/", 2)
    for task in tasks:
        with pytest.raises(NotApplied, match="the client is closed"):
            await task


@slow_test
def test_lease_that_the_user_may_not_renew_does_not_cost_it_the_others():
    with RaftCluster(1, users={"bob": "secret"}, tls=True) as cluster, cluster.client() as root:
        root.users.remove("bob"), root.users.add("bob", "secret")
        root.users.add_role("own"), root.users.grant("bob", "own")
        root.users.allow("own", "readwrite", prefix="own/")
        with cluster.client(user="bob") as bob, bob.lease(60) as own, root.lease(60) as foreign:
            bob.put("own/key", "", own), root.put("foreign", "", foreign)
            assert bob._run(bob._store.renew_leases([foreign.id, own.id, 1])) == [NOT_RENEWED, 60, 0]


@slow_test
def test_refused_renewal_is_repeated_before_the_next_regular_one(addresses, monkeypatch):
    async def refuse_at_first(ids, *rest):
        attempts.append(ids)
        return [NOT_RENEWED] if len(attempts) <= 3 else await renew(ids, *rest)

    with Client(addresses) as own, own.lease(12) as lease:
        attempts, renew = [], own._store.renew_leases
        monkeypatch.setattr(own._store, "renew_leases", refuse_at_first)
        wait_until(lambda: len(attempts) > 3 or not lease.is_alive, "the renewal is accepted")
        assert lease.is_alive


@slow_test
def test_many_jobs_outlive_their_ttl(tmp_path):
    with Cluster(tmp_path / "cluster", 1, is_forked=True) as cluster:
        cluster.start()
        with cluster.client(30) as client:
            queue = client.queue("many", ttl=4)
            client.transaction(then=[queue.putting(number) for number in range(100)])
            jobs = [queue.take() for _ in range(100)]
            client.set("timer", "", ttl=6)
            wait_until(lambda: not client.exists("timer"), "the ttl has passed", 30)
            for job in jobs:
                job.ack()
            assert queue.count() == 0
