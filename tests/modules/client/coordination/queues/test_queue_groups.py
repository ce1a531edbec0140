"""Groups of queues, priorities and expiry."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv import AsyncClient, Client, NotApplied, WrongType, WrongValue
from raftkv.client import arguments
from raftkv.testing import RaftCluster
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until
from tests.support.settings import STEADY


def drain(source):
    values = []
    while job := source.take(0):
        with job:
            values.append(job.value)
    return "".join(values)


def put_alone(client, name, value, **options):
    client.queue(name).put(value, **options)


def put_in_transaction(client, name, value, **options):
    client.transaction(then=client.queue(name).putting(value, **options))


both_puts = pytest.mark.parametrize("put", [put_alone, put_in_transaction])


class TestGroups:
    @pytest.mark.parametrize(("ordered", "order"), [(False, "ababaa"), (True, "aaaabb")])
    def test_queues_take_turns_or_go_in_order(self, client, ordered, order):
        for name in "baaaab":
            client.queue(name).put(name)
        assert drain(client.queue_group(["a", "empty", "b", "a"], ordered=ordered)) == order

    def test_concurrent_takes_are_fair(self, client, addresses):
        async def work():
            async with AsyncClient(addresses) as worker:
                group = worker.queue_group(["a", "b"])
                jobs = await asyncio.gather(*[group.take() for _ in range(6)])
                await asyncio.gather(*[job.ack() for job in jobs])

        client.transaction(then=[client.queue(name).putting(name) for name in "ab" * 7])
        asyncio.run(work())
        assert [client.queue(name).clear() for name in "ab"] == [4, 4]

    def test_waiting_group_gets_a_job_of_any_queue_and_sets_it_aside_there(self, client):
        group = client.queue_group(["a", "b"], max_attempts=1)
        with ThreadPoolExecutor() as threads:
            assert group.take(0.05) is None
            taking = threads.submit(group.take, 30)
            id = client.queue("b").put("late", delay=1)
            job = taking.result()
        job.release()
        assert (job.queue, job.id, client.queue("b").failed.pop(id)) == (b"b", id, "late")

    @both_puts
    def test_job_expires_unless_it_was_taken(self, client, put):
        for id in ("taken", "left"):
            put(client, "q", id, id=id, expires=2, priority=1)
        client.queue("q").take().release()
        wait_until(lambda: not any(key.endswith(b"left") for key in client.keys("q/")), "the job has expired")
        assert (drain(client.queue("q")), client.keys("q/")) == ("taken", [])


class TestPriorities:
    @both_puts
    def test_higher_priority_goes_first_also_in_a_clients_first_call(self, client, addresses, put):
        for value, priority in zip("dcab", (-255, 0, 255, 255), strict=True):
            with Client(addresses) as producer:
                put(producer, "q", value, priority=priority, id=value)
        put(client, "q", "again", priority=9, id="d")
        assert (drain(client.queue("q")), client.keys("q/")) == ("abcd", [])

    def test_wrong_arguments_are_refused(self, client):
        for options in ({"priority": 256}, {"priority": 0.5}, {"expires": 0}, {"expires": 5, "delay": 5}):
            with pytest.raises((WrongValue, WrongType), match=next(iter(options))):
                client.queue("q").put(1, **options)
        for names in ("ab", [], ["a", "b/.jobs"], map(str, range(1001))):
            with pytest.raises((WrongValue, WrongType), match=r"name|1 to 1000"):
                client.queue_group(names)


@slow_test
def test_group_needs_a_workers_rights_for_each_queue_and_outlasts_the_leader():
    with RaftCluster(3, STEADY, tls=True, users={"root": "root's"}) as cluster, ThreadPoolExecutor() as threads:
        root = cluster.client(user="root")
        root.users.add("ann", "ann's")
        root.users.add_role("worker")
        root.users.grant("ann", "worker")
        for prefix in ("a/.jobs/", "a/.taken/", "b/.jobs/", "b/.taken/"):
            root.users.allow("worker", "readwrite", prefix=prefix)
        with Client(cluster.addresses, 60, ca=cluster.ca, user="ann", password="ann's") as ann:
            with pytest.raises(NotApplied, match="permission denied"):
                ann.queue_group(["a", "secret"]).take(0)
            group = ann.queue_group(["a", "b"])
            assert group.take(0.05) is None
            taking = threads.submit(group.take, 60)
            cluster.leader().kill()
            ann.queue("b").put("job", priority=1, expires=600)
            with taking.result() as job:
                assert job.value == "job"
        assert root.keys("b/") == []


def test_mistaken_prefix_of_a_group_gets_a_hint(client, caplog):
    with pytest.raises(TypeError, match="pass prefix="):
        client.queue_group("hooks/")
    arguments._explain_prefix.cache_clear()
    client.queue_group(prefix="hooks/*")
    assert "takes a prefix, not a pattern" in caplog.text
