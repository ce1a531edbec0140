"""Clearing a queue takes few calls, and never deletes a job that a worker holds."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import batched
from uuid import uuid4

import pytest

from raftkv import Put, QueueStats
from raftkv.client.coordination.queues import cancellation
from raftkv.client.keys import space
from raftkv.client.store import RemoteStore
from raftkv.tools.shell.commands import keys
from tests.support.processes import Cluster


@pytest.fixture
def name():
    return uuid4().hex


def put_jobs(client, queue, ids, **options):
    for some in batched(ids, 50):
        client.transaction(then=[queue.putting("", id=id, **options) for id in some])


def before_each(monkeypatch, method, action):
    original = getattr(RemoteStore, method)

    async def call(*arguments, **options):
        action()
        return await original(*arguments, **options)

    monkeypatch.setattr(RemoteStore, method, call)


@pytest.mark.parametrize("options", [{}, {"delay": 600, "priority": 3, "expires": 900}])
def test_clear_takes_a_call_for_many_jobs_and_leaves_no_key(client, name, monkeypatch, options):
    queue = client.queue(name)
    put_jobs(client, queue, [*map(str, range(500))], **options)
    calls = Counter()
    before_each(monkeypatch, "range", lambda: calls.update(reads=1))
    before_each(monkeypatch, "transact", lambda: calls.update(writes=1))
    assert queue.clear() == 500
    assert calls == {"reads": 6, "writes": 16}
    assert client.keys(name) == []


@pytest.mark.parametrize(("method", "number"), [("range", 1), ("range", 2), ("transact", 1)])
def test_job_that_is_taken_during_clear_stays(nodes, client, name, monkeypatch, method, number):
    def take():
        calls.append(method)
        if len(calls) == number:
            held.append(thread.submit(worker.queue(name).take, 30).result())

    queue = client.queue(name)
    put_jobs(client, queue, [*map(str, range(40))], priority=1)
    calls = []
    held = []
    with nodes.client() as worker, ThreadPoolExecutor(1) as thread:
        before_each(monkeypatch, method, take)
        assert queue.clear() == 39
        assert queue.stats() == QueueStats(running=1)
        held[0].ack()
    assert client.keys(name) == []


def test_clear_copes_with_ids_on_both_sides_of_the_keys_of_priorities(client, name):
    queue = client.queue(name)
    put_jobs(client, queue, ["-first", *map(str, range(800))], priority=1)
    queue.put("", id="1-held", priority=2)
    with queue.take(0):
        assert queue.clear() == 801
    assert client.keys(name) == []


@pytest.mark.parametrize("settings", [{"MAX_TXN_OPS": 3}, {"MAX_VALUE_BYTES": 8192}])
def test_clear_adapts_to_lower_limits(tmp_path, settings):
    with Cluster(tmp_path, 1, settings, is_forked=True) as node:
        node.start()
        with node.client() as client:
            queue = client.queue("q", max_attempts=1)
            for number in range(50):
                queue.put("", id=f"{number:01000}")
            for _ in range(10):
                queue.take(0).release()
            assert queue.clear() == 40
            queue.failed.clear()
            assert client.keys() == []


@pytest.mark.parametrize("new_ids", ["a", "m", "z"], ids=["before", "among", "after"])
@pytest.mark.parametrize("call", ["clear", "failed.clear", "delete_prefix", "scan_keys"])
def test_bulk_call_does_not_follow_a_producer(nodes, client, name, monkeypatch, call, new_ids):
    """Before each read of the call but the first, the producer adds more than a page of keys."""

    def produce():
        reads.append(None)
        assert len(reads) < 50, "the call follows the producer"
        if len(reads) > 1:
            puts = [Put(f"{prefix}{new_ids}{len(reads):02}-{number}", "") for number in range(5)]
            thread.submit(producer.transaction, then=puts).result()

    for module, constant in (cancellation, "_PAGE"), (space, "_STEP_KEYS"), (keys, "_SCANNED_KEYS"):
        monkeypatch.setattr(module, constant, 2)
    queue = client.queue(name)
    prefix = f"{name}/.failed/" if call == "failed.clear" else f"{name}/.jobs/"
    old = [f"{prefix}{id}".encode() for id in "bcdxy"]
    client.transaction(then=[Put(key, "") for key in old])
    reads = []
    with nodes.client() as producer, ThreadPoolExecutor(1) as thread, monkeypatch.context() as patch:
        before_each(patch, "range", produce)
        if call == "scan_keys":
            assert [each.key for each in keys.scan_keys(client, prefix.encode())] == old
            return
        if call == "failed.clear":
            queue.failed.clear()
        else:
            assert (queue.clear() if call == "clear" else client.delete_prefix(prefix)) == len(old)
    left = client.keys(prefix)
    assert {*old} & {*left} == set()
    assert len(left) == 5 * (len(reads) - 1)
