"""Closing a client costs a job an attempt only if the program has got the job."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from uuid import uuid4

import pytest

from raftkv import AsyncClient, Client, Error, NotApplied
from raftkv.client.coordination.holds import leases
from raftkv.client.coordination.holds.tickets import Ticket
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until


@pytest.fixture
def name(monkeypatch):
    monkeypatch.setattr(leases, "_CLOSE_S", 30.0)
    monkeypatch.setattr(leases, "_CACHED_S", 600.0)
    return uuid4().hex


@pytest.fixture(params=["new lease", "reused lease"])
def worker(request, addresses, client, name):
    """A client, and one job for it."""
    with Client(addresses, 30) as worker:
        with worker.lock(f"{name}-lock", ttl=600 if request.param == "reused lease" else 601):
            client.queue(name).put("mail")
        yield worker


def precede(monkeypatch, owner, method, action):
    original = getattr(owner, method)

    def once(*arguments):
        monkeypatch.setattr(owner, method, original)
        action()
        return original(*arguments)

    monkeypatch.setattr(owner, method, once)


@pytest.mark.parametrize("others", [0, 20])
def test_job_that_is_taken_but_not_handed_out_keeps_all_attempts(client, worker, name, monkeypatch, others):
    queues = worker.queue_group([*(f"{name}-{n}" for n in range(others)), name], ttl=600)
    precede(monkeypatch, Ticket, "hand_over", worker.close)
    with pytest.raises(NotApplied, match="closed"):
        queues.take()
    assert client.queue(name).take(0).attempts == 1


def test_take_that_notices_the_close_first_returns_its_job(client, worker, name, monkeypatch):
    async def wait_in_vain(call, seconds):
        monkeypatch.setattr(worker._store, "wait_for", wait_for)
        await wait_for(call, seconds)
        worker._used_renewer.end_waits()  # the first step of `close`
        return False

    wait_for = worker._store.wait_for
    monkeypatch.setattr(worker._store, "wait_for", wait_in_vain)
    with pytest.raises(NotApplied, match="closed"):
        worker.queue(name, ttl=600).take(30)
    worker.close()
    assert client.queue(name).take(0).attempts == 1


def test_take_is_not_sent_after_its_undo(client, worker, name, monkeypatch):
    precede(monkeypatch, worker._store, "apply", lambda: worker._portal.run(worker._used_renewer.close()))
    with pytest.raises(NotApplied, match="closed"):
        worker.queue(name, ttl=600).take()
    assert client.entry(client.keys(f"{name}/.jobs/")[0]).version == 1
    assert client.queue(name).take(0).attempts == 1


def test_job_that_was_handed_out_keeps_its_attempt(client, worker, name):
    assert worker.queue(name, ttl=600).take().attempts == 1
    worker.close()
    assert client.queue(name).take(0).attempts == 2


def test_close_completes_a_release_that_counts_no_attempt(client, worker, name, monkeypatch):
    job = worker.queue(name, ttl=600).take()
    precede(monkeypatch, Ticket, "_leave", worker.close)
    with suppress(Error):
        job.release(count_attempt=False)
    assert client.queue(name).take(0).attempts == 1


def test_lock_that_close_has_released_is_not_handed_out(worker, name, monkeypatch):
    precede(monkeypatch, Ticket, "hand_over", worker.close)
    with pytest.raises(NotApplied, match="closed"):
        worker.lock(f"{name}-lock", ttl=600).acquire()


def assert_only_these_were_tried(queue, handed_out):
    while job := queue.take(0):
        assert job.attempts == 1 + handed_out.count(job.id)
        job.ack()


@slow_test
def test_closing_among_busy_threads_counts_exactly_the_attempts_that_they_got(addresses, client, name):
    def work(queue):
        while True:
            handed_out.append((job := queue.take()).id)
            job.release()

    queue, handed_out = client.queue(name), []
    client.transaction(then=[queue.putting("mail") for _ in range(8)])
    for _ in range(10):
        with ThreadPoolExecutor(4) as threads, Client(addresses, 30) as worker:
            goal = len(handed_out) + 10
            ends = [threads.submit(work, worker.queue(name, ttl=600)) for _ in range(4)]
            wait_until(lambda goal=goal: len(handed_out) >= goal, "ten jobs")
            worker.close()
        assert all(isinstance(end.exception(), Error) for end in ends)
    assert_only_these_were_tried(queue, handed_out)


async def test_closing_among_busy_tasks_counts_exactly_the_attempts_that_they_got(addresses, client, name):
    async def work(queue):
        while True:
            handed_out.append((job := await queue.take()).id)
            await job.release()
            is_busy.set()

    queue, handed_out, is_busy, worker = client.queue(name), [], asyncio.Event(), AsyncClient(addresses, 30)
    client.transaction(then=[queue.putting("mail") for _ in range(8)])
    ends = asyncio.gather(*(work(worker.queue(name, ttl=600)) for _ in range(4)), return_exceptions=True)
    await is_busy.wait()
    await worker.close()
    assert all(isinstance(end, Error) for end in await ends)
    assert_only_these_were_tried(queue, handed_out)
