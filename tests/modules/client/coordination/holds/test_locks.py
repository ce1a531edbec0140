"""Locks, with real nodes."""

import asyncio
import gc
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from math import nan

import pytest

from raftkv import AsyncClient, Client, Delete, Error, NotApplied, NotHeld, Put
from raftkv.client.coordination.holds import leases
from raftkv.common.protocol.operations import Code
from tests.modules.client.real_nodes import call_lease
from tests.support.interrupts import Interrupted, at_line, interrupt
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until


@pytest.fixture
def other(addresses):
    with Client(addresses) as other:
        yield other


@pytest.fixture
def tickets(client):
    """The tickets in the queue of a name."""
    return lambda name: client.keys(f"{name}/")


def test_lock_excludes_other_clients(client, other):
    held, refused = client.lock("exclusive"), other.lock("exclusive")
    with held:
        assert held.locked()
        assert not refused.acquire(blocking=False)
        assert not refused.acquire(timeout=0.1)
        assert not refused.locked()
    assert not held.locked()
    assert refused.acquire(blocking=False)
    refused.release()


def test_lock_excludes_threads_that_share_it(client):
    lock, count, most = client.lock("threads"), [0], [0]

    def work():
        for _ in range(5):
            with lock:
                count[0] += 1
                most[0] = max(most[0], count[0])
                count[0] -= 1

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert most == [1]


def test_waiters_get_the_lock_in_the_order_of_their_arrival(addresses, tickets):
    async def main():
        async with AsyncClient(addresses) as client:
            order, tokens = [], []
            first = client.lock("fair")
            await first.acquire()

            async def wait(number):
                async with client.lock("fair") as lock:
                    order.append(number)
                    tokens.append(lock.token)

            waiters = []
            for number in range(10):
                waiters.append(asyncio.create_task(wait(number)))
                while len(await client.keys("fair/")) < number + 2:
                    await asyncio.sleep(0.002)
            await first.release()
            await asyncio.gather(*waiters)
            return order, tokens

    order, tokens = asyncio.run(main())
    assert order == list(range(10))
    assert tokens == sorted(set(tokens))


def test_waiter_that_gives_up_leaves_the_queue(client, other, tickets):
    with client.lock("impatient"):
        assert not other.lock("impatient", ttl=600).acquire(timeout=0.5)
        wait_until(lambda: len(tickets("impatient")) == 1, "it has left")


def test_cancelled_waiter_leaves_the_queue(addresses, client, tickets):
    async def main():
        async with AsyncClient(addresses) as other:
            waiting = asyncio.create_task(other.lock("cancelled").acquire())
            while len(await other.keys("cancelled/")) < 2:
                await asyncio.sleep(0.002)
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting
            while len(await other.keys("cancelled/")) > 1:
                await asyncio.sleep(0.002)

    with client.lock("cancelled"):
        asyncio.run(main())


@pytest.fixture
def wait_for(tickets):
    """Begins to acquire a lock in a thread of its own, and returns when that waits."""

    def wait_for(lock, name, ticket):
        thread = threading.Thread(target=lock.acquire)
        thread.start()
        wait_until(lambda: len(tickets(name)) == ticket, "it waits")
        return thread

    return wait_for


def test_waiter_stays_behind_the_holder_when_the_one_between_them_leaves(client, other, tickets, wait_for):
    holder, last = client.lock("between"), client.lock("between")
    holder.acquire()
    with ThreadPoolExecutor() as pool:
        leaving = pool.submit(other.lock("between").acquire)
        with other:
            wait_until(lambda: len(tickets("between")) == 2, "the one between them waits")
            waiting = wait_for(last, "between", 3)
    assert leaving.exception().code == "CANCELLED"
    wait_until(lambda: len(tickets("between")) == 2, "it has left")
    assert not last.locked()
    assert waiting.is_alive()
    holder.release()
    waiting.join(20)
    assert last.locked()
    last.release()


def test_one_of_the_waiters_gets_a_lock_whose_keys_were_all_deleted(client, wait_for):
    """As an administrator does whose lock is stuck."""
    locks = [client.lock("cleared") for _ in range(4)]
    locks[0].acquire()
    threads = [wait_for(lock, "cleared", number) for number, lock in enumerate(locks[1:], 2)]
    client.transaction(then=Delete(prefix="cleared/"))
    for _ in threads:
        wait_until(lambda: any(lock.locked() for lock in locks[1:]), "one has the lock")
        (holder,) = (lock for lock in locks[1:] if lock.locked())
        holder.release()
    for thread in threads:
        thread.join(20)


def test_exception_in_the_block_releases_the_lock(client, tickets):
    with pytest.raises(ZeroDivisionError), client.lock("failing"):
        raise ZeroDivisionError
    assert tickets("failing") == []


@pytest.mark.parametrize("hold", [lambda c: c.lock("closing"), lambda c: c.lease(), lambda c: c.election("closing")])
def test_exception_in_the_block_is_raised_also_if_the_client_is_closed(addresses, hold):
    def fail():
        with Client(addresses) as closed, hold(closed):
            closed.close()
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()


@pytest.mark.parametrize(("timeout", "error"), [("a", TypeError), (-3, ValueError), (nan, ValueError)])
def test_invalid_timeout_is_refused(client, timeout, error):
    for take in (client.lock("timed").acquire, client.semaphore("timed", 1).acquire, client.election("timed").campaign):
        with pytest.raises(error, match="timeout must be a number of seconds") as refusal:
            take(timeout=timeout)
        assert isinstance(refusal.value, Error)


def test_lock_and_election_of_the_same_name_exclude_each_other(client, other):
    with client.lock("both"):
        assert not other.election("both").campaign(timeout=0.1)
    with client.election("both") as election:
        election.campaign()
        assert not other.lock("both").acquire(blocking=False)


def test_release_without_acquire_is_refused(client):
    with pytest.raises(NotHeld):
        client.lock("never").release()
    with pytest.raises(RuntimeError):
        client.lock("never").release()


def test_closed_client_leaves_the_queue(client, addresses, tickets):
    errors = []

    def wait(lock):
        try:
            lock.acquire()
        except NotApplied as error:
            errors.append(error.code)

    with client.lock("left"):
        with Client(addresses) as leaving:
            threads = [threading.Thread(target=wait, args=[leaving.lock("left", ttl=600)]) for _ in range(3)]
            for thread in threads:
                thread.start()
            wait_until(lambda: len(tickets("left")) == 4, "they wait")
        assert len(tickets("left")) == 1
        for thread in threads:
            thread.join(20)
    assert errors == ["CANCELLED"] * 3


def test_closed_client_frees_a_lock_whose_grant_its_thread_has_not_seen_yet(addresses, tickets, monkeypatch):
    closed, begin = threading.Event(), leases.KeptLease.begin
    monkeypatch.setattr(leases.KeptLease, "begin", lambda *arguments: closed.wait(60) and begin(*arguments))
    with ThreadPoolExecutor() as threads:
        with Client(addresses) as leaving:
            acquired = threads.submit(leaving.lock("unseen", ttl=600).acquire)
            wait_until(lambda: tickets("unseen"), "the cluster has granted the lock")
        closed.set()
        assert isinstance(acquired.exception(60), Error)
    assert tickets("unseen") == []


# ---- the lease is lost -----------------------------------------------------------------------------------------------


def test_holder_is_notified_when_its_lease_is_revoked(client, other):
    told = threading.Event()
    lock = client.lock("revoked", ttl=10, on_lost=told.set)
    lock.acquire()
    (ticket,) = client.keys("revoked/")
    call_lease(other, "LeaseRevoke", ID=int(ticket.rpartition(b"/")[2], 16))
    assert told.wait(10)
    assert lock.lost.is_set()
    assert not lock.locked()
    with pytest.raises(NotHeld):
        lock.release()


def test_write_through_a_lost_lock_is_refused(client, other):
    lock = client.lock("fenced", ttl=60)
    lock.acquire()
    lock.set("written", "1")
    (ticket,) = client.keys("fenced/")
    client.delete(ticket)
    with other.lock("fenced"):
        with pytest.raises(NotHeld):
            lock.set("written", "2")
        assert client.get("written") == b"1"
        with pytest.raises(NotHeld):
            lock.delete("written")
    assert lock.lost.is_set()


async def test_loss_of_a_lock_is_reported_once_and_not_to_the_next_holder(addresses, other):
    calls = []
    async with AsyncClient(addresses) as client:
        lock = client.lock("lost-once", on_lost=lambda: calls.append(1))
        await lock.acquire()
        lost = lock.holder()
        await asyncio.to_thread(other.transaction, then=Delete(prefix="lost-once/"))
        for _ in range(2):
            with pytest.raises(NotHeld):
                await lock.set("written", "1")
        assert calls == [1]
        await lock.acquire()
        with pytest.raises(NotHeld):
            await lost.transact()  # a write through the lost lock that gets a response late
        assert lock.locked()
        assert not lock.lost.is_set()
        assert calls == [1]
        await lock.release()


def test_release_tells_that_the_key_was_deleted(client):
    lock = client.lock("deleted")
    lock.acquire()
    client.transaction(then=Delete(prefix="deleted/"))
    with pytest.raises(NotHeld):
        lock.release()
    with client.lock("deleted"):
        pass


def test_holder_is_notified_when_its_key_is_deleted(client, other):
    """As an administrator does whose lock is stuck."""
    told = threading.Event()
    lock = client.lock("cleared-while-held", ttl=600, on_lost=told.set)
    lock.acquire()
    other.transaction(then=Delete(prefix="cleared-while-held/"))
    with other.lock("cleared-while-held"):
        assert lock.lost.wait(20)
        assert told.wait(20)
        assert not lock.locked()
        with pytest.raises(NotHeld):
            lock.release()


def test_release_tells_that_the_key_was_deleted_also_if_the_client_keeps_many_leases(client):
    locks = [client.lock(f"many-{number}") for number in range(9)]
    for lock in locks:
        lock.acquire()
    for lock in locks[1:]:
        lock.release()
    client.transaction(then=Delete(prefix="many-0/"))
    with pytest.raises(NotHeld):
        locks[0].release()


def test_lock_is_lost_when_its_time_is_over_even_before_a_timer_runs(client, monkeypatch):
    """As after a pause of the process: no timer has run yet."""
    lock = client.lock("paused", ttl=60)
    lock.acquire()
    assert lock.locked()
    real = leases.now
    monkeypatch.setattr(leases, "now", lambda: real() + 60)
    assert not lock.locked()
    assert lock.lost.is_set()
    assert lock.lost.wait(timeout=0)
    with pytest.raises(NotHeld):
        lock.release()


def test_lock_gets_a_new_lease_if_the_cluster_has_ended_the_one_that_the_client_keeps(client, other):
    with client.lock("kept"):
        (ticket,) = client.keys("kept/")
    call_lease(other, "LeaseRevoke", ID=int(ticket.rpartition(b"/")[2], 16))
    with client.lock("kept") as lock:
        assert lock.locked()


def test_lock_that_was_lost_can_be_acquired_again(client):
    lock = client.lock("again")
    lock.acquire()
    first = lock.token
    for ticket in client.keys("again/"):
        client.delete(ticket)
    with pytest.raises(NotHeld):
        lock.set("a", "b")
    assert lock.acquire(timeout=5)
    assert not lock.lost.is_set()
    assert lock.token > first
    lock.release()


def test_key_with_the_locks_prefix_does_not_count_as_a_waiter(client):
    client.set("jobs/config", "data")
    with client.lock("jobs/nightly"):
        assert client.lock("jobs").acquire(timeout=10)


def test_key_without_a_lease_does_not_count_as_a_waiter(client):
    client.set("numbered/0", "data")
    assert client.election("numbered").leader() is None
    assert client.lock("numbered").acquire(timeout=10)


def test_closed_client_releases_its_locks(addresses, other):
    with Client(addresses) as client:
        lock = client.lock("closed", ttl=60)
        lock.acquire()
    assert not lock.locked()
    assert not lock.lost.is_set()
    assert other.lock("closed").acquire(timeout=5)


@pytest.mark.parametrize("kind", ["lock", "write_lock"])
async def test_release_is_one_write_and_wakes_one_of_many_waiters(addresses, kind, monkeypatch):
    monkeypatch.setattr(leases, "_TICK_S", 600)  # so that the background makes no calls, as for the holder's watch
    async with AsyncClient(addresses) as client:
        held, *locks = [getattr(client, kind)(f"herd-{kind}", ttl=600) for _ in range(301)]
        await held.acquire()
        calls, responses, finish = [], [], client._store.finish

        async def count(call):
            calls.append(call.code)
            result = await finish(call)
            responses.append(call.code)
            return result

        client._store.finish = count
        tasks = [asyncio.create_task(lock.acquire()) for lock in locks]
        while responses.count(Code.LOCK if kind == "lock" else Code.LOCK_SHARED) < len(locks):
            await asyncio.sleep(0.01)
        for _ in range(3):
            calls.clear()
            await held.release()
            done, tasks = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            assert (len(done), calls) == (1, [Code.UNLOCK if kind == "lock" else Code.UNLOCK_SHARED])
            (held,) = (lock for lock in locks if lock.locked())
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


def test_lock_is_a_condition_of_a_transaction(client):
    lock = client.lock("condition")
    lock.acquire()
    assert client.transaction(when=lock, then=Put("guarded", "1"))
    (ticket,) = client.keys("condition/")
    client.delete(ticket)
    assert not client.transaction(when=[lock], then=Put("guarded", "2"))
    assert client.get("guarded") == b"1"
    with pytest.raises(NotHeld):
        lock.delete("guarded")


def test_reentrant_lock_is_free_after_the_last_release(client, other, tickets):
    lock = client.lock("reentrant", reentrant=True)
    with lock, lock:
        lock.acquire()
        lock.release()
        assert len(tickets("reentrant")) == 1
        assert not other.lock("reentrant").acquire(blocking=False)
        assert len(tickets("reentrant")) == 1
    assert tickets("reentrant") == []


def test_reentrant_lock_that_was_lost_is_not_acquired_again_before_its_release(client, other):
    """Otherwise the outer block would not notice that another client has held the lock meanwhile."""
    lock = client.lock("lost-inside", reentrant=True)
    lock.acquire()
    other.transaction(then=Delete(prefix="lost-inside/"))
    with pytest.raises(NotHeld):
        lock.set("a", "b")
    with other.lock("lost-inside"), pytest.raises(NotHeld, match="release the lock before"):
        lock.acquire(timeout=0.1)
    assert lock.lost.is_set()
    with pytest.raises(NotHeld, match="ended before the release"):
        lock.release()
    with lock:
        assert not lock.lost.is_set()


def test_reentrant_lock_is_released_only_by_the_thread_that_holds_it(client):
    errors = []

    def release():
        try:
            lock.release()
        except NotHeld as error:
            errors.append(error)

    with client.lock("own", reentrant=True) as lock, lock:
        thread = threading.Thread(target=release)
        thread.start()
        thread.join()
        assert lock.locked()
    assert len(errors) == 1
    assert not lock.locked()


def test_block_of_a_reentrant_lock_that_ends_on_another_thread_releases_one_level(client, tickets):
    lock = client.lock("moved", reentrant=True)

    def dependency():
        with lock:
            yield

    requests = [dependency(), dependency()]
    for request in requests:
        next(request)
    with ThreadPoolExecutor(1) as thread:
        for request in requests:
            assert len(tickets("moved")) == 1
            with pytest.raises(NotHeld, match="use a plain lock"):
                thread.submit(next, request, None).result()
    assert tickets("moved") == []


def test_block_that_has_released_its_reentrant_lock_leaves_the_next_holder_alone(client):
    lock = client.lock("left-early", reentrant=True)
    with ThreadPoolExecutor(1) as thread:
        with pytest.raises(NotHeld, match="not held by this thread"), lock:  # noqa: PT012
            lock.release()
            thread.submit(lock.__enter__).result()
        assert lock.locked()
        thread.submit(lock.__exit__, None).result()


async def test_reentrant_lock_refuses_its_last_owner_as_soon_as_another_task_has_it(addresses):
    async with AsyncClient(addresses) as client:
        lock = client.lock("owners", reentrant=True)
        async with lock:
            pass
        other = asyncio.create_task(lock.acquire(timeout=20))
        while not lock.locked():
            await asyncio.sleep(0)
        assert not await lock.acquire(blocking=False)
        assert await other
        await lock.release()


async def test_acquire_without_blocking_does_not_wait_for_a_task_that_is_about_to_get_the_lock(addresses):
    async with AsyncClient(addresses) as client:
        lock = client.lock("handed over")

        async def release_and_try():
            await lock.release()
            return await lock.acquire(blocking=False)

        await lock.acquire()
        following = asyncio.create_task(lock.acquire())
        await asyncio.sleep(0)
        assert not await asyncio.wait_for(release_and_try(), 10)
        assert await following
        await lock.release()


def test_readers_share_a_lock_that_writers_hold_exclusively(client, other):
    readers = client.read_lock("shared"), other.read_lock("shared")
    writer = client.write_lock("shared")
    with readers[0], readers[1]:
        assert not writer.acquire(timeout=0.05)
    with writer:
        assert not readers[0].acquire(blocking=False)
        assert not other.write_lock("shared").acquire(blocking=False)
    with readers[0]:
        pass


# ---- exceptions at any line ------------------------------------------------------------------------------------------


@pytest.mark.filterwarnings("ignore:.*coroutine:pytest.PytestUnraisableExceptionWarning")  # it was never begun
@slow_test
def test_lock_is_free_after_an_interrupt_at_any_line(client, other, tickets):
    """Ctrl-C may strike in the library's own lines, too."""
    number, is_over = 0, False
    while not is_over:
        number += 1
        lock = client.lock("interrupted", ttl=60)
        try:
            with at_line(number, interrupt):
                lock.acquire()
                lock.release()
            is_over = True
        except Interrupted:
            if lock.locked():  # between acquire and release, as with threading.Lock
                with suppress(NotHeld):  # the client itself gives back a lock whose `acquire` was interrupted
                    lock.release()
        wait_until(lambda: tickets("interrupted") == [], f"nobody is left after an interrupt at line {number}")
    assert number > 20
    gc.collect()  # a coroutine that was never begun must not warn in a later test


async def test_task_that_is_cancelled_at_any_step_leaves_the_queue(addresses):
    async with AsyncClient(addresses) as client:
        for steps in range(60):
            lock = client.lock("cancelled-anywhere", ttl=60)
            task = asyncio.create_task(lock.acquire())
            for _ in range(steps):
                await asyncio.sleep(0)
            task.cancel()
            await asyncio.wait([task])
            if not task.cancelled():
                await lock.release()
        while await client.keys("cancelled-anywhere/"):
            await asyncio.sleep(0.002)
