"""Workers inside the `with` block of a lock that is lost."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv import AsyncClient, NotHeld
from tests.modules.client.coordination.holds.test_guards import lost, other, take_away  # noqa: F401
from tests.modules.client.coordination.queues.test_prefetch import patient, queue, untried  # noqa: F401
from tests.modules.client.coordination.queues.test_work_loop import (  # noqa: F401
    Handler,
    name,
    remaining,
    tolerate_a_busy_machine,
)
from tests.support.processes import wait_until

# ruff: noqa: F811

ENDINGS = {
    "write": lambda client, job: client.set(f"results/{job.id}", "done"),
    "acking": lambda client, job: client.transaction(then=job.acking()),
}


@pytest.fixture
def lock(client, name):
    return client.lock(f"locks/{name}")


@pytest.mark.parametrize("prefetch", [1, 16])
@pytest.mark.parametrize("ending", ENDINGS)
def test_work_stops_at_the_loss_and_uses_up_no_attempt(client, name, queue, lock, take_away, patient, ending, prefetch):
    def handle(job):
        if job.value == 4:
            take_away(lock)
        ENDINGS[ending](client, job)

    handler = Handler(12, handle)
    with pytest.raises(NotHeld, match=f"locks/{name}"), lock:
        client.queue(name, max_attempts=2).work(handler, stop=handler.stop, prefetch=prefetch)
    assert handler.seen == [(value, 1) for value in range(5)]
    assert remaining(queue) == untried(4)


async def test_async_work_stops_at_the_loss_and_sets_no_job_aside(addresses, name, queue, take_away):
    async def handle(job):
        if job.value == 4:
            take_away(lock)
        await client.set(f"results/{job.id}", "done")

    handler = Handler(12, handle)
    async with AsyncClient(addresses) as client:
        with pytest.raises(NotHeld, match=f"locks/{name}"):
            async with client.lock(f"locks/{name}") as lock:
                await client.queue(name, max_attempts=1).work(handler, stop=handler.stop)
    assert remaining(queue) == untried(4)


def test_job_that_finishes_after_the_loss_is_acknowledged(name, queue, lock, take_away):
    handler = Handler(12, lambda _: lock.lost.is_set() or (take_away(lock) and lock.lost.wait(30)))
    with pytest.raises(NotHeld, match=f"locks/{name}"), lock:
        queue.work(handler, stop=handler.stop)
    assert remaining(queue) == untried(1)


def test_work_returns_if_the_loss_is_its_stop(queue, lock, take_away):
    with lost(lock, take_away):
        assert lock.lost.wait(30)
        queue.work(pytest.fail, stop=lock.lost)


def test_job_from_take_uses_an_attempt_so_that_no_loop_repeats_it_for_ever(client, name, queue, lock, take_away):
    def write_after_the_loss():
        with lock, queue.take():
            take_away(lock)
            client.set(f"results/{name}", "done")

    with pytest.raises(NotHeld):
        write_after_the_loss()
    assert remaining(queue) == [(0, 1), *untried(1)]


def test_idle_worker_stops_at_the_loss(client, name, lock, take_away):
    queue, handler = client.queue(name), Handler(1)

    def wait_for_job():
        with lock:
            queue.work(handler, stop=handler.stop)

    with ThreadPoolExecutor() as pool:
        try:
            waiting = pool.submit(wait_for_job)
            wait_until(lambda: lock.remaining, "the worker has the lock")
            take_away(lock)
            with pytest.raises(NotHeld, match=f"locks/{name}"):
                waiting.result(20)
        finally:
            handler.stop.set()


def test_loss_of_the_handlers_own_lock_fails_only_its_job(client, name, queue, lock, take_away):
    def handle(job):
        if job.value == 0:
            with lock:
                take_away(lock)
                client.set(f"results/{job.id}", "done")

    handler = Handler(12, handle)
    with client.lock(f"outer/{name}"):
        client.queue(name, max_attempts=1).work(handler, stop=handler.stop)
    assert (queue.count(), [*queue.failed.values()]) == (0, [0])


def test_lock_that_guards_nothing_does_not_stop_the_worker(client, name, queue, take_away):
    handler = Handler(12)
    with lost(lock := client.lock(f"locks/{name}", guard=False), take_away):
        assert lock.lost.wait(30)
        queue.work(handler, stop=handler.stop)
    assert queue.count() == 0
