"""A hold pays only for what happens to it, and leaves nothing for the garbage collector."""

import asyncio
import contextvars
import gc
import itertools
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from unittest import mock
from uuid import uuid4

import pytest

from raftkv import AsyncClient, Client, Delete, NotHeld
from raftkv.client.coordination.holds import leases
from raftkv.client.coordination.holds.tickets import Ticket
from raftkv.common.protocol.operations import Code
from tests.support.interrupts import Interrupted, at_line, interrupt
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until


@pytest.fixture
def name():
    return uuid4().hex


@pytest.fixture
def alive(monkeypatch):
    """Returns how many tickets and leases still exist, while the garbage collector is off."""

    def note(ticket, *arguments):
        initialize(ticket, *arguments)
        made.extend(map(weakref.ref, (ticket, ticket.lease)))

    def alive():
        assert made
        return sum(each() is not None for each in made)

    made, initialize = [], Ticket.__init__
    monkeypatch.setattr(Ticket, "__init__", note)
    monkeypatch.setattr(leases, "_CACHED_S", 0.5)  # the renewer keeps its timers until it has no lease
    gc.disable()
    yield alive
    gc.enable()


def use_lock(client, name):
    with client.lock(name) as lock:
        assert not lock.lost.is_set()
        assert not client.lock(name).acquire(timeout=0.01)


def use_semaphore(client, name):
    with client.semaphore(name, 2):
        pass


def lead(client, name):
    with client.election(name) as election:
        election.campaign()


def settle_jobs(client, name):
    client.queue(name).put("job")
    client.queue(name).take().release()
    client.queue(name).take().release(count_attempt=False)
    client.queue(name).take().ack()
    assert client.queue(name).take(0) is None


def end_work_within_a_batch(client, name):
    def handle(job):
        if job.value == 4:
            raise Interrupted

    client.transaction(then=[client.queue(name).putting(number) for number in range(10)])
    with suppress(Interrupted):
        client.queue(name).work(handle, prefetch=8)


@slow_test
@pytest.mark.parametrize("use", [use_lock, use_semaphore, lead, settle_jobs, end_work_within_a_batch])
def test_holds_are_freed_without_the_garbage_collector(client, name, alive, use):
    use(client, name)
    wait_until(lambda: alive() == 0, "all tickets and leases are freed")


@slow_test
async def test_holds_of_tasks_are_freed_without_the_garbage_collector(addresses, name, alive):
    async with AsyncClient(addresses) as client:
        async with client.lock(name):
            asyncio.get_running_loop().call_later(600, print)  # it keeps a copy of the block's context
            await client.queue(name).put("job")
            await (await client.queue(name).take()).ack()
        await asyncio.to_thread(wait_until, lambda: alive() == 0, "all tickets and leases are freed")


def test_copy_of_an_inner_blocks_context_keeps_no_ticket_of_the_outer_block(client, name, alive):
    with client.lock(name):
        with client.lock(f"{name}-inner"):
            context = contextvars.copy_context()
        context.run(client.set, f"{name}-key", "")
    wait_until(lambda: alive() == 0, "all tickets and leases are freed")


def test_event_that_is_first_used_after_the_loss_is_set_until_the_next_acquisition(client, name):
    (lock := client.lock(name)).acquire()
    client.transaction(then=Delete(prefix=name))
    for call in (lambda: lock.set(name, "value"), lock.release):
        with pytest.raises(NotHeld):
            call()
    assert isinstance(lost := lock.lost, threading.Event)
    assert lost.wait(0)
    with lock:
        assert lock.lost is lost
        assert not lost.is_set()


def test_contended_lock_costs_one_write_to_acquire_and_one_to_release(addresses, client, name, monkeypatch):
    def note(code, *arguments):
        codes.append(code)
        return apply(code, *arguments)

    with Client(addresses) as other, ThreadPoolExecutor() as threads:
        use_semaphore(other, f"{name}-first")  # which leaves a cached lease
        codes, apply = [], other._store.apply
        monkeypatch.setattr(other._store, "apply", note)
        with client.lock(name):
            acquired = threads.submit((lock := other.lock(name)).acquire)
            wait_until(lambda: len(client.keys(f"{name}/")) == 2, "it waits")
        assert acquired.result(30)
        lock.release()
    assert codes == [Code.LOCK, Code.UNLOCK]


@slow_test
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_interrupt_at_any_line_of_a_take_costs_no_attempt(client, name):
    queue = client.queue(name, ttl=600)
    for line in itertools.count(1):
        queue.put("job")
        try:
            with at_line(line, interrupt):
                job = queue.take()
        except Interrupted:
            if (job := queue.take(30)) is None:
                pytest.fail(f"the job is still held after line {line}")
            assert job.attempts == 1, line
            job.ack()
        else:
            break
    assert line > 100
    gc.collect()  # a coroutine that was never begun must not warn in a later test


def test_program_can_replace_the_event(client, name):
    client.queue(name).put("job")
    with client.lock(f"{name}-lock") as lock, client.queue(name).take() as job:
        for holder in (lock, job):
            with mock.patch.object(holder, "lost") as replacement:
                assert holder.lost is replacement
            assert not holder.lost.is_set()


async def test_loss_sets_the_event_that_a_task_has_assigned(addresses, name):
    async with AsyncClient(addresses) as client:
        lock = client.lock(name)
        lock.lost = event = threading.Event()
        await lock.acquire()
        await client.transaction(then=Delete(prefix=name))
        with pytest.raises(NotHeld):
            await lock.set(name, "value")
        assert event.wait(30)
