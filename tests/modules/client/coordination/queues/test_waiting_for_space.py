"""The writes that a job guards, when a quota or the store is full."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from uuid import uuid4

import pytest

from raftkv import AsyncClient, NotApplied, NotHeld, Put
from tests.modules.client.coordination.queues.test_work_loop import Handler, name, remaining, work  # noqa: F401
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, wait_until

# ruff: noqa: F811

RESULT = bytes(5000)


def fill(client, prefix, reserve):
    for size in 60_000, 4000, 0:
        with suppress(NotApplied):
            while True:
                client.transaction(then=Put(f"{prefix}/filler/{uuid4().hex}", bytes(size)), reserve=reserve)


@pytest.fixture
def queue(client, name):
    """It has the jobs 0 and 1, and its quota is full."""
    client.set_quota(f"{name}/", 65_700)
    queue = client.queue(name)
    client.transaction(then=[queue.putting(number) for number in range(2)])
    fill(client, name, reserve=0)
    return queue


@pytest.fixture
def no_reserve(client, name, queue):
    fill(client, name, reserve=1)


def await_waiting(caplog):
    wait_until(lambda: "waits for space" in caplog.text, "the write waits")


def test_results_use_the_reserve(work, client, name, queue):
    assert work(Handler(2, lambda job: job.set(f"{name}/results/{job.value}", RESULT))) == [(0, 1), (1, 1)]
    assert (len(client.keys(f"{name}/results/")), queue.count()) == (2, 0)


def test_lock_does_not_use_the_reserve(client, name, queue):
    with client.lock(name) as lock, pytest.raises(NotApplied, match="quota"):
        lock.set(f"{name}/result", RESULT)


def test_write_waits_for_space_and_the_handler_runs_once(work, client, name, queue, no_reserve, caplog):
    with ThreadPoolExecutor() as threads:
        seen = threads.submit(work, Handler(2, lambda job: job.set(f"{name}/results/{job.value}", RESULT)))
        await_waiting(caplog)
        assert queue.stats().running == 1
        client.delete_prefix(f"{name}/filler/")
        assert seen.result(60) == [(0, 1), (1, 1)]
    assert (len(client.keys(f"{name}/results/")), queue.count()) == (2, 0)


async def test_transaction_with_a_time_to_live_waits_too(addresses, client, name, no_reserve, caplog):
    async with AsyncClient(addresses) as own, await own.queue(name).take() as job:
        write = asyncio.create_task(own.transaction(job, Put(f"{name}/result", RESULT, ttl=600)))
        await asyncio.to_thread(await_waiting, caplog)
        await own.delete_prefix(f"{name}/filler/")
        assert await write
    assert client.ttl(f"{name}/result")


def test_stop_ends_the_wait_and_costs_no_attempt(work, name, queue, no_reserve, caplog):
    handler = Handler(None, lambda job: job.set(f"{name}/result", RESULT))
    with ThreadPoolExecutor() as threads:
        seen = threads.submit(work, handler, max_attempts=1)
        await_waiting(caplog)
        handler.stop.set()
        assert seen.result(60) == [(0, 1)]
    assert remaining(queue) == [(0, 0), (1, 0)]


def test_loss_of_the_job_ends_the_wait(client, name, queue, no_reserve, caplog):
    job = queue.take(stop=threading.Event())
    with ThreadPoolExecutor() as threads:
        write = threads.submit(job.set, f"{name}/result", RESULT)
        await_waiting(caplog)
        client.delete(f"{name}/.taken/{job.id}")
        assert isinstance(write.exception(60), NotHeld)


def test_write_that_exceeds_the_quota_by_itself_fails_the_job(work, name, queue, no_reserve):
    handler = Handler(None, lambda job: job.set(f"{name}/result", bytes(70_000)))
    with ThreadPoolExecutor() as threads:
        seen = threads.submit(work, handler, max_attempts=1)
        try:
            wait_until(lambda: len(queue.failed) == 2, "both jobs have failed")
        finally:
            handler.stop.set()
    assert seen.result() == [(0, 1), (1, 1)]


def test_write_that_cannot_fit_beside_its_own_job_does_not_wait(client, name, caplog):
    client.set_quota(f"{name}/", 500_000)
    client.queue(name).put("x" * 400_000)
    with client.queue(name).take() as job, pytest.raises(NotApplied, match="quota"):
        job.set(f"{name}/result", bytes(400_000))
    assert "waits for space" not in caplog.text


def test_job_outside_the_quota_does_not_count_against_it(client, name, no_reserve, caplog):
    client.queue(f"{name}-other").put("x" * 70_000)
    with ThreadPoolExecutor() as threads, client.queue(f"{name}-other").take() as job:
        write = threads.submit(job.set, f"{name}/result", RESULT)
        await_waiting(caplog)
        client.delete_prefix(f"{name}/filler/")
        write.result(60)


@slow_test
def test_write_waits_in_a_full_store_unless_it_exceeds_the_store(tmp_path, caplog):
    with Cluster(tmp_path, 1, {"MAX_STATE_BYTES": 1 << 20}, is_forked=True) as nodes, ThreadPoolExecutor() as threads:
        nodes.start()
        with nodes.client(timeout=30) as client:
            client.queue("jobs").put(0)
            fill(client, "other", reserve=1)
            with client.queue("jobs").take() as job:
                with pytest.raises(NotApplied, match="the store is full"):
                    job.set("result", bytes(1 << 20))
                write = threads.submit(job.set, "result", RESULT)
                await_waiting(caplog)
                client.delete_prefix("other/")
                write.result(60)
