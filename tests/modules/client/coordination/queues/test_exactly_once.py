"""Ordering keys, `acking`, pauses, `fail` and the state of one job, on real nodes."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest

from raftkv import Absent, AsyncClient, Exists, Get, NotApplied, NotHeld, OutcomeUnknown, Put, WrongType, WrongValue
from raftkv.client.store import RemoteStore
from tests.support.processes import wait_until


@pytest.fixture
def name():
    return uuid4().hex


@pytest.fixture
def queue(client, name):
    return client.queue(name, ttl=600)


def work_once(queue, handler):
    def handle(job):
        stop.set()
        handler(job)

    stop = threading.Event()
    queue.work(handle, stop=stop)


@pytest.mark.parametrize("prefetch", [1, 8])
def test_workers_apply_the_jobs_of_each_key_once_and_in_order(client, name, queue, prefetch):
    for number in range(0, 20, 2):
        client.transaction(then=[queue.putting([key, number], ordering_key=key) for key in "abc"])
        for key in "abc":
            queue.put([key, number + 1], ordering_key=key, priority=number)
    stop = threading.Event()

    def handle(job):
        key, number = job.value
        if number == 7 and job.attempts == 1:
            return job.release()
        log = client.get(f"logs/{name}/{key}") or b""
        client.transaction(then=[Put(f"logs/{name}/{key}", log + bytes([number])), job.acking()])
        return None

    with ThreadPoolExecutor() as threads:
        workers = [threads.submit(queue.work, handle, stop=stop, prefetch=prefetch) for _ in range(4)]
        try:
            wait_until(lambda: not queue.count(), "the queue is empty")
        finally:
            stop.set()
    assert [each.result() for each in workers] == [None] * 4
    assert [entry.value for entry in client.scan(f"logs/{name}/")] == [bytes(range(20))] * 3
    wait_until(lambda: not client.keys(f"{name}/"), "no key of the queue is left")


@pytest.mark.parametrize(("key", "error"), [("", WrongValue), ("x" * 1025, WrongValue), (7, WrongType)])
def test_invalid_ordering_key_is_refused(queue, key, error):
    with pytest.raises(error, match="ordering"):
        queue.put(1, ordering_key=key)


@pytest.fixture(params=[False, True], ids=["responses", "lost_responses"])
def responses(request, monkeypatch):
    """With the parameter, each transaction that has changed a key, and every second other one, loses its response."""
    finish = RemoteStore.finish
    losses = iter([True, False] * 100)

    async def lose_response(store, call):
        outcome = await finish(store, call)
        if hasattr(outcome, "has_changed") and (outcome.has_changed or next(losses)):
            return outcome._replace(response=b"") if isinstance(outcome, tuple) else replace(outcome, response=b"")
        return outcome

    if request.param:
        monkeypatch.setattr(RemoteStore, "finish", lose_response)


@pytest.mark.usefixtures("responses")
def test_job_stays_held_unless_the_branch_with_acking_is_taken(client, name, queue):
    key = f"effects/{name}"
    client.set(key, "old")
    queue.put(1, priority=3)
    with queue.take() as job:
        outcome = client.transaction(Absent(key), [job.acking()], [Get(key)])
        assert (bool(outcome), outcome.get(key), queue.stats().running) == (False, b"old", 1)
        assert client.transaction(Exists(key), [Put(key, "kept")], [job.acking()])
        outcome = client.transaction(Absent(key), [], [Put(key, "new", ttl=500), job.acking(), Get(key)])
        assert (bool(outcome), outcome.get(key), client.keys(f"{name}/")) == (False, b"new", [])
    assert client.ttl(key) > 400
    assert not job.lost.is_set()
    with pytest.raises(NotHeld):
        client.transaction(then=job.acking())


@pytest.mark.usefixtures("responses")
@pytest.mark.parametrize("condition", [None, Absent, Exists])
def test_nothing_is_applied_for_a_lost_job(client, name, queue, condition):
    key = f"effects/{name}"
    id = queue.put(1)
    job = queue.take()
    client.delete(f"{name}/.taken/{id}")
    with queue.take(), pytest.raises(NotHeld):
        client.transaction([condition(key)] if condition else [], [Put(key, "1"), job.acking()], [Put(key, "2")])
    assert not client.exists(key)
    assert job.lost.is_set()


@pytest.mark.parametrize("is_put_again", [False, True])
def test_nothing_is_applied_for_a_deleted_job(client, name, queue, is_put_again):
    """The next job of its ordering key may have run already."""
    key = f"effects/{name}"
    for id in "12":
        queue.put(id, id=id, ordering_key="anna")
    first = queue.take()
    client.delete(f"{name}/.jobs/1")
    if is_put_again:
        queue.put("new", id="1")
    with queue.take() as second:
        client.transaction(then=[Put(key, "second"), second.acking()])
    with pytest.raises(NotHeld), first:
        client.transaction(then=[Put(key, "first"), first.acking()])
    assert client.get(key) == b"second"
    if is_put_again:
        with queue.take(30) as job:
            assert job.value == "new"
    wait_until(lambda: not client.keys(f"{name}/"), "no key of the queue is left")


@pytest.mark.parametrize("is_applied", [False, True])
@pytest.mark.parametrize("uses_work", [False, True])
def test_job_is_not_acknowledged_after_an_unknown_outcome(client, name, queue, monkeypatch, is_applied, uses_work):
    transact = RemoteStore.transact

    async def time_out(*arguments):
        if is_applied:
            await transact(*arguments)
        raise OutcomeUnknown("no response", "DEADLINE_EXCEEDED")

    def handle(job):
        with monkeypatch.context() as patch:
            patch.setattr(RemoteStore, "transact", time_out)
            with pytest.raises(OutcomeUnknown):
                client.transaction(then=[Put(f"effects/{name}", ""), job.acking()])

    queue.put(1)
    if uses_work:
        work_once(queue, handle)
    else:
        with pytest.raises(OutcomeUnknown, match="runs again unless"), queue.take() as job:
            handle(job)
    assert (client.exists(f"effects/{name}"), queue.count(), queue.stats().running) == (is_applied, not is_applied, 0)


def test_acking_may_use_the_reserve_and_a_pause_fits_a_full_quota(client, name, queue):
    queue.put("x" * 2000)
    client.set_quota(f"{name}/", 1024)
    with queue.take() as job:
        assert queue.pause()
        assert client.transaction(then=[Put(f"{name}/result", "x" * 5000), job.acking()])
    client.set_quota(f"{name}/", None)


def test_waiting_worker_continues_after_resume(client, name, queue):
    assert (queue.pause(), queue.pause()) == (True, False)
    assert client.queues()[name.encode()].is_paused
    queue.put(1)
    assert queue.take(timeout=0) is None
    with ThreadPoolExecutor() as threads:
        taken = threads.submit(client.queue_group([name, name + "2"]).take, timeout=30)
        assert (queue.stats().waiting, queue.stats().is_paused) == (1, True)
        assert (queue.resume(), queue.resume()) == (True, False)
        taken.result().ack()
    assert name.encode() not in client.queues()


def test_job_shows_each_state(queue):
    assert queue.job("1") is queue.job("") is None
    queue.put(1, id="1", ordering_key="anna")
    queue.put(2, id="2", ordering_key="anna")
    queue.put(3, 600, id="3")
    first, second, third = map(queue.job, "123")
    assert (first.state, first.attempts, first.ordering_key, first.is_blocked) == ("waiting", 0, "anna", False)
    assert (second.state, second.is_blocked, third.state) == ("waiting", True, "delayed")
    assert timedelta(seconds=500) < third.due - datetime.now(UTC) < timedelta(seconds=601)
    with queue.take() as job:
        running = queue.job("1")
        assert (running.state, running.attempts, bool(running.holder)) == ("running", 1, True)
        job.fail("the card is blocked")
    failed = queue.job("1")
    assert (failed.state, failed.attempts, failed.failure.message) == ("failed", 1, "the card is blocked")
    assert queue.retry("1")
    assert (queue.job("1").is_blocked, queue.job("2").is_blocked) == (True, False)


def test_work_keeps_the_reason_of_fail(queue, caplog):
    id = queue.put(1)
    work_once(queue, lambda job: job.fail("no such account"))
    assert (queue.failure(id).exception, queue.failure(id).message) == ("", "no such account")
    assert "is set aside for the reason 'no such account'" in caplog.text


@pytest.mark.parametrize("branch", ["then", "otherwise"])
@pytest.mark.parametrize("step", [1, -1])
def test_new_job_with_the_id_of_the_acknowledged_one_is_refused(client, name, queue, branch, step):
    queue.put("first", id="7")
    with queue.take() as job:
        with pytest.raises(WrongValue, match="give the new job another id"):
            client.transaction(**{branch: [queue.putting("second", id=job.id), job.acking()][::step]})
        assert queue.job("7").state == "running"
        outbox = client.queue(name + "-outbox")
        client.transaction(then=[outbox.putting("second", id=job.id), job.acking()][::step])
    assert (queue.count(), outbox.count()) == (0, 1)


def test_mistakes_with_acking_are_explained(client, queue):
    queue.put(1)
    with queue.take() as job:
        with pytest.raises(WrongType, match=r"or `job.acking\(\)`"):
            client.transaction(then=[job.acking])
        with pytest.raises(WrongType, match="pass operations as `then`"):
            client.transaction([job.acking()])
        client.transaction(then=[job.acking()])
        with pytest.raises(NotHeld, match="already been acknowledged"):
            job.ack()


def test_lock_of_the_other_kind_is_refused_with_the_reason(client, name):
    with client.lock(name), pytest.raises(NotApplied, match="in use as a plain lock"):
        client.write_lock(name).acquire()
    with client.write_lock(name), pytest.raises(NotApplied, match="in use as a read-write lock"):
        client.lock(name).acquire()


async def test_asyncio_has_the_same_calls(addresses, name):
    async with AsyncClient(addresses) as client:
        queue = client.queue(name)
        stop = asyncio.Event()

        async def handle(job):
            if job.value == "bad":
                await job.fail("bad")
            else:
                await client.transaction(then=[Put(f"effects/{name}/{job.value}", ""), job.acking()])
                stop.set()

        await queue.pause()
        ids = [await queue.put(value, ordering_key="anna") for value in ("bad", "good")]
        await queue.resume()
        await queue.work(handle, stop=stop)
        assert ((await queue.job(ids[0])).failure.message, await queue.job(ids[1])) == ("bad", None)
        assert [entry.key async for entry in client.scan(f"effects/{name}/")] == [f"effects/{name}/good".encode()]


def test_work_retries_a_job_whose_acking_branch_was_not_taken(client, name, queue, caplog):
    id = queue.put(1)
    work_once(queue, lambda job: client.transaction(Exists(f"effects/{name}"), [job.acking()]))
    assert queue.job(id).state in ("delayed", "waiting")
    assert "no transaction has carried out `job.acking()`" in caplog.text


def test_block_returns_a_job_whose_acking_branch_was_not_taken(client, name, queue):
    id = queue.put(1)
    with pytest.raises(RuntimeError, match=r"call `job.ack\(\)`"), queue.take() as job:
        client.transaction(Exists(f"effects/{name}"), [job.acking()])
    assert queue.job(id).state == "waiting"


@pytest.mark.parametrize("uses_otherwise", [False, True])
def test_handler_can_finish_a_job_although_its_condition_is_false(client, name, queue, uses_otherwise):
    def handle(job):
        client.transaction(Exists(f"effects/{name}"), [job.acking()], [job.acking()] if uses_otherwise else [])
        if not uses_otherwise:
            job.ack()

    id = queue.put(1)
    work_once(queue, handle)
    assert queue.job(id) is None


async def test_work_retries_a_job_whose_transaction_was_not_awaited(addresses, name):
    async def handle(job):
        stop.set()
        client.transaction(then=[Put(f"effects/{name}", ""), job.acking()]).close()

    stop = asyncio.Event()
    async with AsyncClient(addresses) as client:
        queue = client.queue(name)
        id = await queue.put(1)
        await queue.work(handle, stop=stop)
        assert (await queue.job(id)).state in ("delayed", "waiting")
