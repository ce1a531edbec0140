"""Semaphores, with real nodes."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from contextvars import copy_context
from itertools import permutations
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv import AsyncClient, NotHeld
from raftkv.client.coordination.holds.semaphores import AsyncSemaphore
from tests.support.costs import lines_run
from tests.support.processes import wait_until
from tests.support.steps import finish


def test_semaphore_admits_as_many_as_it_has_permits(client):
    first, second, third = (client.semaphore("two", 2) for _ in range(3))
    with first as one, second as two:
        assert one.token < two.token
        assert not third.acquire(blocking=False)
        assert not third.acquire(timeout=0.05)
    assert third.acquire(blocking=False)
    third.release()
    assert client.keys("two/") == []


def test_free_permit_is_given_to_a_client_that_does_not_wait(client):
    """Even if a client of 1.0.0 is still in the line. That one is about to become a holder, so its permit is kept."""
    with client.lease(60) as lease:
        client.put(f"free/queue/{lease.id:x}", "", lease)
        assert not client.semaphore("free", 1).acquire(blocking=False)
        assert client.semaphore("free", 2).acquire(blocking=False)
        assert not client.semaphore("free", 2).acquire(blocking=False)


def test_permit_of_a_holder_whose_lease_ends_goes_to_the_next_waiter(client):
    with client.lease(60) as lease, ThreadPoolExecutor() as threads:
        client.put(f"ended/holders/{lease.id:x}", "", lease)
        waiting = threads.submit(client.semaphore("ended", 1).acquire, timeout=60)
        wait_until(lambda: client.keys("ended/queue/"), "the other one waits")
        lease.revoke()
        assert waiting.result()


def test_threads_that_share_a_semaphore_have_a_permit_each(client):
    semaphore = client.semaphore("shared", 3)
    together = threading.Barrier(3)

    def work():
        with semaphore:
            together.wait(10)

    threads = [threading.Thread(target=work) for _ in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(20)
    assert not together.broken
    with pytest.raises(NotHeld):
        semaphore.release()


def test_release_lets_the_next_one_in(client):
    semaphore, waiting = client.semaphore("next", 1), client.semaphore("next", 1)
    semaphore.acquire()
    thread = threading.Thread(target=waiting.acquire)
    thread.start()
    wait_until(lambda: len(client.keys("next/queue/")) == 1, "the other one waits")
    semaphore.release()
    thread.join(10)
    waiting.release()


@pytest.mark.parametrize("count", [0, -1, 1.5, "2"])
def test_wrong_count_is_refused(client, count):
    with pytest.raises((ValueError, TypeError)):
        client.semaphore("wrong", count)


@pytest.mark.parametrize("order", [*permutations(range(3))])
def test_generator_releases_its_own_permit_on_any_thread(client, order):
    semaphore = client.semaphore("dependency", 3)

    def dependency():
        with semaphore as permit:
            yield permit

    requests = [dependency() for _ in range(3)]
    with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as another:
        permits = [
            thread.submit(next, each).result() for thread, each in zip((one, one, another), requests, strict=True)
        ]
        for ended, number in enumerate(order, start=1):
            one.submit(next, requests[number], None).result()
            assert [permit.locked() for permit in permits] == [each in order[ended:] for each in range(3)]
    assert client.keys("dependency/") == []


async def test_asynchronous_generator_releases_its_own_permit_in_any_task(addresses):
    async def dependency():
        async with semaphore as permit:
            yield permit

    async with AsyncClient(addresses) as client:
        semaphore = client.semaphore("async-dependency", 2)
        requests = [dependency(), dependency()]
        permits = [await anext(request) for request in requests]
        await asyncio.ensure_future(requests[1].aclose())
        assert [permit.locked() for permit in permits] == [True, False]
        await requests[0].aclose()
        assert await client.keys("async-dependency/") == []


def test_unknown_permit_is_released_when_the_blocks_that_were_open_have_ended(client):
    semaphore = client.semaphore("deferred", 4)
    first, second, third, later = (ExitStack() for _ in range(4))
    with ThreadPoolExecutor(1) as entering, ThreadPoolExecutor(1) as leaving:
        permits = [first.enter_context(semaphore)]
        permits += [entering.submit(stack.enter_context, semaphore).result() for stack in (second, third)]
        for stack in third, second:
            leaving.submit(stack.close).result()
            assert all(permit.locked() for permit in permits)
        permits.append(entering.submit(later.enter_context, semaphore).result())
        first.close()
        assert [permit.locked() for permit in permits] == [False, False, False, True]
        leaving.submit(later.close).result()
    wait_until(lambda: not client.keys("deferred/"), "all permits are free")


def test_job_of_a_thread_pool_does_not_release_the_permit_of_another_job(client):
    """FastAPI's `contextmanager_in_threadpool` enters and exits a block in this way."""

    def in_pool(*call):
        return thread.submit(copy_context().run, *call).result()

    semaphore = client.semaphore("pool", 3)
    with semaphore, ThreadPoolExecutor(1) as thread:
        permits = [in_pool(semaphore.__enter__) for _ in range(2)]
        in_pool(semaphore.__exit__, None, None, None)
        assert [permit.locked() for permit in permits] == [True, True]
        in_pool(semaphore.__exit__, None, None, None)
    wait_until(lambda: not client.keys("pool/"), "all permits are free")


def test_explicit_release_on_another_thread_frees_the_oldest_permit_at_once(client):
    semaphore = client.semaphore("explicit", 2)
    semaphore.acquire()
    with semaphore as permit, ThreadPoolExecutor(1) as thread:
        thread.submit(semaphore.release).result()
        assert permit.locked()
        assert len(client.keys("explicit/holders/")) == 1


def test_permit_that_a_generator_expression_has_entered_belongs_to_its_caller(client):
    semaphore = client.semaphore("expression", 3)
    with semaphore as outer:
        with ExitStack() as stack:
            inner = tuple(stack.enter_context(semaphore) for _ in range(2))
        assert [permit.locked() for permit in (outer, *inner)] == [True, False, False]


@pytest.mark.parametrize("is_owner", [True, False])
def test_release_does_not_visit_the_other_permits(is_owner):
    class Permit:
        async def acquire(self, *_):
            return True

        async def release(self):
            released.append(self)

    def cost(count):
        renewer = SimpleNamespace(for_threads=True)
        semaphore = AsyncSemaphore(renewer, "many", count, 10, None)
        permits = [Permit() for _ in range(count)]
        for permit in permits:
            finish(semaphore.acquire_permit(permit, True, -1).__await__())
        if not is_owner:
            semaphore._caller = object
        released.clear()
        lines = lines_run(lambda: [(semaphore.count_holds(), finish(semaphore.release().__await__())) for _ in permits])
        assert released == (permits[::-1] if is_owner else permits)
        return lines

    released = []
    assert cost(300) <= 11 * cost(30)


class UnknownPermit:
    """A permit of a block that ends in another scope."""

    def __init__(self, semaphore):
        self.epoch = semaphore._renewer.epoch
        self.is_held = True
        semaphore._permits.add(self, self, self)

    def give_back(self):
        self.is_held = False

    async def release(self):
        self.give_back()


def offline_semaphore():
    renewer = SimpleNamespace(for_threads=True, epoch=0, store=SimpleNamespace(renew=lambda: None))
    return AsyncSemaphore(renewer, "many", 1000, 10, None)


def test_deferred_end_does_not_visit_the_other_permits():
    def cost(count):
        semaphore = offline_semaphore()
        permits = [UnknownPermit(semaphore) for _ in range(count)]
        lines = lines_run(lambda: [finish(semaphore.end_block(False).__await__()) for _ in permits])
        assert not any(permit.is_held for permit in permits)
        return lines

    assert cost(300) <= 11 * cost(30)


@given(st.integers(0, 2), st.lists(st.tuples(st.sampled_from(["enter", "enter", "end", "release"]), st.integers(0, 9))))
def test_deferred_permit_is_released_once_no_block_of_that_time_is_open(inherited, steps):
    semaphore = offline_semaphore()
    of_parent = [UnknownPermit(semaphore) for _ in range(inherited)]
    semaphore._renewer.epoch += 1
    permits, in_use, deferred = [], [], []
    for step, choice in steps:
        if step == "enter" or not in_use:
            permits.append(UnknownPermit(semaphore))
            in_use.append(permits[-1])
            continue
        permit = in_use.pop(choice % len(in_use))
        if step == "end":
            deferred.append({each for each in permits if each.is_held})
            finish(semaphore.end_block(False).__await__())
        else:
            finish(semaphore._release_next(semaphore._permits.of_callers[permit]).__await__())
        assert all(each.is_held for each in in_use + of_parent)
        if deferred and deferred[-1].isdisjoint(in_use):
            assert not any(each.is_held for each in deferred[-1])
