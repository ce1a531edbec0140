"""Limits of queues, and groups by prefix."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv import AsyncClient, Client, NotApplied, WrongType, WrongValue
from raftkv.client.coordination.queues.selection import QueuesByPrefix
from raftkv.testing import RaftCluster
from tests.support.long_tests import slow_test
from tests.support.settings import STEADY


@pytest.fixture
def client(client):
    """The tests share a cluster, and a group by prefix would find the queues of earlier ones."""
    client.delete_prefix(all=True)
    return client


def fill(client, name, count):
    queue = client.queue(name)
    for begin in range(0, count, 100):
        client.transaction(then=[queue.putting(name[-1]) for _ in range(min(100, count - begin))])
    return queue


def finish(source):
    with source.take(30) as job:
        return job.value


class TestLimits:
    def test_job_beyond_the_limit_waits_for_a_place_and_loses_no_attempt(self, client, addresses):
        queue = fill(client, "q", 3)
        queue.set_limits(running=1)
        first = queue.take()
        with Client(addresses) as other, ThreadPoolExecutor() as threads:
            assert other.queue("q").take(0.05) is None
            taking = threads.submit(other.queue("q").take, 30)
            first.ack()
            with taking.result() as second:
                assert (second.attempts, queue.take(0)) == (1, None)
                taking = threads.submit(queue.take, 30)
                queue.set_limits()
                taking.result().ack()
        assert client.keys("q/") == []

    @pytest.mark.parametrize("group", [{"names": ["t/q"]}, {"prefix": "t/"}], ids=["name", "prefix"])
    def test_waiting_worker_gets_the_jobs_at_the_rate(self, client, group):
        fill(client, "t/q", 15).set_limits(per_second=10)
        source = client.queue_group(**group)
        began = time.monotonic()
        for _ in range(15):
            finish(source)
        assert time.monotonic() - began > 0.49

    @pytest.mark.parametrize(
        "limits",
        [{"running": each} for each in (0, -1, 1.5, True, 10**7)]
        + [{"per_second": each} for each in (0, -1, "5", True, float("nan"), float("inf"))],
    )
    def test_wrong_limit_is_refused(self, client, limits):
        with pytest.raises((WrongValue, WrongType), match=f"{next(iter(limits))} must be"):
            client.queue("q").set_limits(**limits)

    def test_only_celerys_queues_refuse_running(self, client):
        client.set("shop/bindings/celery/celery/celery", "{}")
        for name in "celery/queues/celery", "shop/queues/celery":
            with pytest.raises(WrongValue, match="use per_second"):
                client.queue(name).set_limits(running=1)
            client.queue(name).set_limits(per_second=1)
        client.queue("django/tasks/queues/default").set_limits(running=1)


class TestPrefix:
    def test_queues_take_turns(self, client):
        for name, count in ("t/a", 4), ("t/b", 1), ("t/c", 2), ("u/x", 1):
            fill(client, name, count)
        group = client.queue_group(prefix="t/")
        assert "".join(finish(group) for _ in range(7)) == "abcacaa"
        assert group.take(0) is None

    def test_waiting_group_gets_a_job_of_a_new_queue_and_sets_it_aside_there(self, client):
        group = client.queue_group(prefix="t/", codec="text", max_attempts=1)
        with ThreadPoolExecutor() as threads:
            assert group.take(0.05) is None
            taking = threads.submit(group.take, 30)
            id = client.queue("t/new", "text").put("late")
            job = taking.result()
        job.release()
        assert (job.queue, job.id, client.queue("t/new", "text").failed.pop(id)) == (b"t/new", id, "late")

    def test_prefetching_worker_does_not_starve_a_retried_job(self, client):
        backlog = fill(client, "t/a", 200)
        fill(client, "t/b", 1)
        stop = threading.Event()

        def handle(job):
            if job.value == "b":
                stop.set() if job.attempts == 3 else job.release()
            elif backlog.count() == 1:
                stop.set()

        client.queue_group(prefix="t/").work(handle, stop=stop, prefetch=2)
        assert backlog.count() > 150

    @pytest.mark.parametrize("backlog", [200, pytest.param(50_000, marks=slow_test)])
    def test_job_beside_a_backlog_goes_to_the_next_free_worker(self, client, addresses, backlog):
        async def serve():
            async with AsyncClient(addresses) as worker:
                group = worker.queue_group(prefix="t/")
                busy = [await group.take() for _ in range(10)]
                for tenant in "t/a", "t/z":
                    await worker.queue(tenant).put("small")
                    await busy.pop().ack()
                    async with await group.take() as job:
                        assert job.queue == tenant.encode()
                    busy.append(await group.take())

        fill(client, "t/large", backlog)
        asyncio.run(serve())

    def test_take_that_is_interrupted_before_it_knows_its_job_costs_no_attempt(self, client, monkeypatch):
        class Interrupt(BaseException):
            pass

        def interrupt(*_):
            raise Interrupt

        queue = fill(client, "t/a", 1)
        monkeypatch.setattr(QueuesByPrefix, "locate", interrupt)
        with pytest.raises(Interrupt):
            client.queue_group(prefix="t/").take()
        with queue.take(30) as job:
            assert job.attempts == 1

    @pytest.mark.parametrize(
        "arguments",
        [{}, {"names": ["a"], "prefix": "a"}, {"prefix": "a", "ordered": True}]
        + [{"prefix": each} for each in ("", 7, "a/.jobs/")],
    )
    def test_wrong_arguments_are_refused(self, client, arguments):
        with pytest.raises((WrongValue, WrongType), match="prefix"):
            client.queue_group(**arguments)


@slow_test
def test_group_needs_the_rights_to_its_prefix_and_limits_outlast_the_leader():
    with RaftCluster(3, STEADY, tls=True, users={"root": "root's"}) as cluster, ThreadPoolExecutor() as threads:
        root = cluster.client(user="root")
        root.users.add("ann", "ann's")
        root.users.add_role("worker")
        root.users.grant("ann", "worker")
        root.users.allow("worker", "readwrite", prefix="t/")
        with Client(cluster.addresses, 60, ca=cluster.ca, user="ann", password="ann's") as ann:
            with pytest.raises(NotApplied, match="permission denied"):
                ann.queue_group(prefix="t").take(0)
            with pytest.raises(NotApplied, match="permission denied"):
                ann.queue("secret").set_limits(running=1)
            fill(ann, "t/queues/a", 2).set_limits(running=1, per_second=0.5)
            group = ann.queue_group(prefix="t/", ttl=60)
            first = group.take()
            assert group.take(0.05) is None
            taking = threads.submit(group.take, 60)
            cluster.leader().kill()
            assert ann.queue("t/queues/a").take(0) is None
            first.ack()
            taking.result().ack()
            assert group.take(0) is None
