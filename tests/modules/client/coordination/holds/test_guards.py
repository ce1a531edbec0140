"""The writes inside the block of a lock or an election are conditional on it, with real nodes."""

import asyncio
import contextvars
import itertools
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import pytest
from asgiref.sync import async_to_sync, sync_to_async

from raftkv import Absent, AsyncClient, Client, Delete, Get, NotApplied, NotHeld, Put
from raftkv.client.coordination.holds.leases import KeptLease
from raftkv.client.guards import Guard
from tests.modules.client.coordination.holds.test_ends_of_holds import let_leases_run_out
from tests.modules.client.real_nodes import call_lease
from tests.support.processes import wait_until

_NUMBERS = itertools.count()


@pytest.fixture
def name():
    return f"guards-{next(_NUMBERS)}"


@pytest.fixture
def other(addresses):
    with Client(addresses) as other:
        yield other


@pytest.fixture
def unaware(monkeypatch):
    """The client sends its writes although it may know of a loss, so only the state machine can refuse them."""
    monkeypatch.setattr(Guard, "is_invalid", lambda _: False)


@pytest.fixture
def take_away(other):
    return lambda holding: other.delete(holding.compare().key)


@contextmanager
def lost(lock, take_away):
    """A block in which the lock is lost. It shows too that a `contextmanager` may wrap a lock."""
    with ExitStack() as stack:
        stack.enter_context(lock)
        take_away(lock)
        yield
        with pytest.raises(NotHeld):
            stack.close()


WRITES = {
    "set": lambda client, key: client.set(key, "2"),
    "set with ttl": lambda client, key: client.set(key, "2", ttl=100),
    "put": lambda client, key: client.put(key, "2"),
    "put with ttl": lambda client, key: client.put(key, "2", ttl=100),
    "set_if_absent": lambda client, key: client.set_if_absent(f"{key}/new", "2"),
    "compare_and_set": lambda client, key: client.compare_and_set(key, "1", "2"),
    "compare_and_set with ttl": lambda client, key: client.compare_and_set(key, "1", "2", ttl=100),
    "expire": lambda client, key: client.expire(key, 100),
    "incr": lambda client, key: client.incr(key),
    "incr_existing": lambda client, key: client.incr_existing(key),
    "incr_window": lambda client, key: client.incr_window(f"{key}/window", 100),
    "delete": lambda client, key: client.delete(key),
    "delete_prefix": lambda client, key: client.delete_prefix(f"{key}/view/"),
    "update": lambda client, key: client.update(key, lambda _: "2"),
    "transaction": lambda client, key: client.transaction(then=Put(key, "2", ttl=100)),
    "otherwise": lambda client, key: client.transaction(Absent(key), otherwise=Delete(key)),
    "view": lambda client, key: client.view(f"{key}/view/").set("item", 2),
    "view's clear": lambda client, key: client.view(f"{key}/view/").clear(),
    "put of a job": lambda client, key: client.queue(f"{key}/queue").put(2),
    "delayed job": lambda client, key: client.transaction(then=client.queue(f"{key}/queue").putting(2, delay=100)),
    "cancel": lambda client, key: client.queue(f"{key}/queue").cancel("job"),
    "queue's clear": lambda client, key: client.queue(f"{key}/queue").clear(),
    "pause": lambda client, key: client.queue(f"{key}/queue").pause(),
}
BLOCKING_WRITES = {
    "set_async": lambda client, key: client.set_async(key, "2").result(),
    "delete_async": lambda client, key: client.delete_async(key).result(),
    "mapping": lambda client, key: client.view(f"{key}/view/").__setitem__("item", 2),
}


def prepare(client, name):
    """Write what the WRITES change. Returns their key, and a function that reads all of it."""
    key = f"data/{name}/key"
    client.set(key, "1")
    client.set(f"{key}/view/item", "1")
    client.queue(f"{key}/queue").put(1, id="job")
    return key, lambda: [*client.range(prefix=key)]


@pytest.mark.parametrize("write", WRITES | BLOCKING_WRITES)
@pytest.mark.usefixtures("unaware")
def test_write_applies_only_while_the_lock_is_held(client, other, take_away, name, write):
    write = (WRITES | BLOCKING_WRITES)[write]
    key, read = prepare(other, name)
    before = read()
    refusal = f"lost: the lock that guards this write is not held: '{name}'"
    with lost(client.lock(name), take_away), pytest.raises(NotHeld, match=refusal):
        write(client, key)
    assert read() == before
    with client.lock(name):
        write(client, key)
    assert read() != before


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.usefixtures("unaware")
def test_write_of_an_async_client_is_refused_after_the_loss(addresses, other, take_away, name, write):
    key, read = prepare(other, name)
    before = read()

    async def main():
        async with AsyncClient(addresses) as client, client.lock(name) as lock:
            take_away(lock)
            with pytest.raises(NotHeld, match="guards this write"):
                await WRITES[write](client, key)

    with pytest.raises(NotHeld, match="lost: the lease"):
        asyncio.run(main())
    assert read() == before


def test_client_that_knows_of_the_loss_sends_no_write_although_the_cluster_has_its_ticket(client, name, monkeypatch):
    with suppress(NotHeld), client.lock(name, ttl=600) as lock:
        let_leases_run_out(monkeypatch)
        assert client.exists(lock.compare().key)
        with pytest.raises(NotHeld):
            client.set(name, "late")
        assert isinstance(client.set_async(name, "late").exception(), NotHeld)
    assert client.get(name) is None


@pytest.mark.usefixtures("unaware")
def test_refusal_reports_the_loss_and_reads_go_on(client, take_away, name):
    with lost(lock := client.lock(name), take_away):
        with pytest.raises(NotHeld):
            client.set(name, "late")
        assert lock.lost.is_set()
        assert client.get(name) is None
        assert client.transaction(Absent(name), Get(name))


@pytest.mark.parametrize("position", [0, 1])
@pytest.mark.usefixtures("unaware")
def test_write_needs_all_nested_locks(client, take_away, name, position):
    locks = [client.lock(f"{name}-outer"), client.write_lock(f"{name}-inner")]
    with suppress(NotHeld), locks[0], locks[1]:
        client.set(name, "1")
        take_away(locks[position])
        with pytest.raises(NotHeld):
            client.set(name, "2")
    assert client.get(name) == b"1"


def test_inner_block_of_a_reentrant_lock_leaves_the_outer_one_guarding(client, take_away, name):
    lock = client.lock(name, reentrant=True)
    with suppress(NotHeld), lock:
        with lock:
            client.set(name, "1")
        take_away(lock)
        client.set(name, "2")
    assert client.get(name) == b"1"


def test_pipelined_writes_of_a_block_precede_its_release(client, name):
    with client.lock(name):
        futures = [client.incr_async(f"{name}-count") for _ in range(600)]
    assert [future.result() for future in futures] == [*range(1, 601)]


def test_release_waits_for_pipelined_writes_that_outlast_the_latest_renewal(client, name, monkeypatch):
    monkeypatch.setattr(KeptLease, "remaining", 1e-6)
    with client.lock(name):
        futures = [client.set_async(f"{name}-value", bytes(2000)) for _ in range(3000)]
    assert {future.exception() for future in futures} == {None}


@pytest.mark.usefixtures("unaware")
def test_threads_with_different_locks_share_requests(client, take_away, name):
    def work(number):
        with suppress(NotHeld), client.lock(f"{name}-{number}") as lock:
            if number % 2:
                take_away(lock)
            futures = [client.set_async(f"{name}/{number}/{each}", "") for each in range(100)]
            assert {type(future.exception()) for future in futures} == {NotHeld if number % 2 else type(None)}

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(work, range(4)))
    assert [len(client.keys(f"{name}/{number}/")) for number in range(4)] == [100, 0, 100, 0]


@pytest.mark.parametrize(
    "make",
    [
        lambda client, name: client.lock(name, guard=False),
        lambda client, name: client.write_lock(name, guard=False),
        lambda client, name: client.read_lock(name),
    ],
)
def test_some_locks_guard_nothing(client, take_away, name, make):
    with lost(make(client, name), take_away):
        client.set(name, "written")


def test_reentrant_lock_without_a_guard_does_not_guard_a_new_client(client, other, take_away, name):
    with lost(client.lock(name, reentrant=True, guard=False), take_away):
        other.set(name, "written")
    assert client.get(name) == b"written"


def test_only_false_switches_the_guard_off(client, take_away, name):
    with lost(client.lock(name, guard=None), take_away), pytest.raises(NotHeld):
        client.set(name, "written")


def test_other_clients_and_threads_and_a_bare_acquire_are_not_guarded(client, other, take_away, name):
    with lost(lock := client.lock(name), take_away), ThreadPoolExecutor() as threads:
        other.set(name, "other client")
        threads.submit(contextvars.copy_context().run, client.set, name, "other thread").result()
    client.set(name, "after the block")
    lock.acquire()
    take_away(lock)
    client.set(name, "bare")


def test_release_inside_the_block_ends_the_condition(client, name):
    with client.lock(name) as lock:
        lock.release()
        client.set(name, "between")
        lock.acquire()


def test_block_that_ends_on_another_thread_leaves_no_condition(client, take_away, name):
    lock = client.lock(name)
    lock.__enter__()
    with ThreadPoolExecutor() as threads:
        threads.submit(lock.__exit__, None, None, None).result()
    lock.acquire()
    take_away(lock)
    client.set(name, "free")


def test_former_holder_stays_refused_when_another_thread_acquires_the_same_object(client, other, take_away, name):
    lock = client.lock(name)
    with suppress(NotHeld), lock, ThreadPoolExecutor() as threads:
        take_away(lock)
        assert lock.lost.wait(60)
        with other.lock(name):
            assert not lock.acquire(blocking=False)
        assert threads.submit(lock.acquire).result()
        with pytest.raises(NotHeld):
            client.set(name, "late")


def test_block_goes_on_guarding_after_a_block_in_sync_to_async(client, addresses, take_away, name):
    def use_another_lock():
        with client.lock(f"{name}-inner"):
            client.set(name, "inner")

    async def main():
        async with AsyncClient(addresses) as outer, outer.lock(name) as lock:
            await sync_to_async(use_another_lock)()
            take_away(lock)
            await outer.set(name, "late")

    with pytest.raises(NotHeld):
        asyncio.run(main())
    assert client.get(name) == b"inner"


def test_block_goes_on_guarding_after_a_block_in_async_to_sync(client, addresses, take_away, name):
    async def use_another_lock():
        async with AsyncClient(addresses) as inner, inner.lock(f"{name}-inner"):
            await inner.set(name, "inner")

    with lost(client.lock(name), take_away):
        async_to_sync(use_another_lock)()
        with pytest.raises(NotHeld):
            client.set(name, "late")
    assert client.get(name) == b"inner"


def test_other_holds_begin_and_end_after_the_loss(client, take_away, name):
    jobs = client.queue(f"{name}-jobs")
    jobs.put("job")
    with lost(client.lock(name), take_away):
        with client.lock(f"{name}-inner"), client.lease(), client.election(f"{name}-election") as election:
            election.campaign("first")
            election.proclaim("second")
        assert client.run_once(f"{name}-once", lambda: None)
        job = jobs.take()
        with pytest.raises(NotHeld):
            client.transaction(then=[Put(name, "late"), job.acking()])
        job.ack()
    assert client.keys(f"{name}-") == [f"{name}-once/done".encode()]


def test_tasks_are_guarded_if_they_begin_inside_the_block_and_until_its_end(addresses, take_away, name):
    async def main():
        async with AsyncClient(addresses) as client:
            is_lost, has_ended, is_reported = asyncio.Event(), asyncio.Event(), asyncio.Event()

            async def write_after(event):
                await event.wait()
                await client.set(name, "written")

            async def on_lost():
                await client.set(f"{name}-report", "lost")
                is_reported.set()

            earlier = asyncio.create_task(write_after(is_lost))
            with suppress(NotHeld):
                async with client.lock(name, on_lost=on_lost) as lock:
                    inside = asyncio.create_task(write_after(is_lost))
                    outliving = asyncio.create_task(write_after(has_ended))
                    take_away(lock)
                    is_lost.set()
                    outcomes = await asyncio.gather(earlier, inside, return_exceptions=True)
                    await asyncio.wait_for(is_reported.wait(), 60)
            has_ended.set()
            await outliving
            assert [*map(type, outcomes)] == [type(None), NotHeld]

    asyncio.run(main())


def test_election_guards_from_its_campaign_until_it_resigns(client, take_away, name):
    with client.election(name) as election:
        client.set(name, "before")
        election.campaign()
        client.set(name, "leader")
        take_away(election)
        with pytest.raises(NotHeld):
            client.set(name, "former leader")
        assert election.lost.wait(60)
        election.campaign()
        client.set(name, "leader again")
        election.resign()
        client.set(name, "after")


def test_former_leader_stays_refused_after_a_campaign_that_has_failed(client, other, take_away, name):
    with ExitStack() as block, other.election(name) as rival:
        election = block.enter_context(client.election(name))
        election.campaign()
        take_away(election)
        rival.campaign()
        assert election.lost.wait(60)
        assert not election.campaign(timeout=0)
        with pytest.raises(NotHeld):
            client.set(name, "former leader")
        with pytest.raises(NotHeld):
            block.close()
    client.set(name, "after the block")


@pytest.mark.parametrize("guard", [True, False])
def test_block_of_an_election_raises_if_its_latest_leadership_was_lost(client, take_away, name, guard):
    election = client.election(name, guard=guard)
    with ExitStack() as block:
        block.enter_context(election).campaign()
        take_away(election)
        with pytest.raises(NotHeld):
            block.close()
    with election:
        pass


def test_loss_does_not_hide_the_exception_that_ends_a_block(client, take_away, name):
    def fail():
        with client.lease() as lease, client.election(name) as election:
            election.campaign()
            take_away(election)
            call_lease(client, "LeaseRevoke", ID=lease.id)
            raise KeyError

    with pytest.raises(KeyError):
        fail()


@pytest.mark.parametrize("is_noticed", [True, False])
def test_block_of_a_lease_raises_if_it_was_lost(client, is_noticed):
    with ExitStack() as block:
        lease = block.enter_context(client.lease(ttl=2 if is_noticed else 100))
        call_lease(client, "LeaseRevoke", ID=lease.id)
        wait_until(lambda: lease.lost.is_set() or not is_noticed, "the loss is noticed")
        with pytest.raises(NotHeld):
            block.close()
    with lease:
        lease.revoke()


def test_block_of_an_async_lease_raises_if_it_was_lost(addresses, other):
    async def main():
        async with AsyncClient(addresses) as client, client.lease() as lease:
            call_lease(other, "LeaseRevoke", ID=lease.id)

    with pytest.raises(NotHeld):
        asyncio.run(main())


def test_other_failure_of_a_guarded_write_keeps_its_error(client, name):
    with client.lock(name):
        client.set(name, "no number")
        with pytest.raises(NotApplied, match="not a whole number") as raised:
            client.incr(name)
        assert not isinstance(raised.value, NotHeld)
