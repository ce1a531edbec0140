"""Leases that a client keeps alive."""

import asyncio
import random
import runpy
import threading
import time
from types import SimpleNamespace

import pytest

from raftkv import AsyncClient, NotApplied
from raftkv.client.coordination.holds import leases
from raftkv.client.coordination.holds.leases import AsyncLease, LeaseRenewer
from raftkv.client.runtime import clock as clock_module
from raftkv.tools.shell.commands.options import lease_id
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.client.real_nodes import call_lease
from tests.support.long_tests import quick_test, slow_test
from tests.support.processes import free_addresses, wait_until

pytestmark = quick_test


def test_end_of_the_block_deletes_the_keys(client):
    with client.lease(ttl=60) as lease:
        client.put("leased", "v", lease)
        assert lease.is_alive
        assert 50 < lease.remaining < 60
    assert client.get("leased") is None
    assert not lease.is_alive
    assert not lease.lost.is_set()


@slow_test
def test_renewed_lease_outlives_its_ttl(client):
    with client.lease(ttl=3) as lease:
        client.put("kept", "v", lease)
        client.set("not renewed", "", ttl=lease.ttl + 1)
        wait_until(lambda: client.get("not renewed") is None, "its whole time has passed", 30)
        assert client.get("kept") == b"v"


def test_new_id_has_too_many_digits_for_a_hexadecimal_one(client, monkeypatch):
    monkeypatch.setattr(random.SystemRandom, "randrange", lambda self, low, high: low)
    with client.lease(ttl=60) as lease:
        assert lease_id(str(lease.id)) == lease.id


def test_revoked_lease_is_noticed_at_the_next_renewal(client):
    told = threading.Event()
    lease = client.lease(ttl=2, on_lost=told.set).grant()
    call_lease(client, "LeaseRevoke", ID=lease.id)
    assert lease.lost.wait(10)
    assert told.wait(10)
    assert not lease.is_alive


def test_callback_may_use_the_client(client):
    found = []
    lease = client.lease(ttl=2, on_lost=lambda: found.append(client.lease().grant().is_alive)).grant()
    call_lease(client, "LeaseRevoke", ID=lease.id)
    wait_until(lambda: found == [True], "the callback has got a lease")


async def test_closed_client_asks_for_no_lease():
    """A task that waits for a lock would create a new key with it, while the client is being closed."""
    renewer = LeaseRenewer(FakeStore(None))
    await renewer.close()
    with pytest.raises(NotApplied, match="the client is closed"):
        await AsyncLease(renewer, 5).grant()


# ---- time, with a store that responds as the test wants --------------------------------------------------------------


class Clock:
    def __init__(self, monkeypatch):
        self.now = 1000.0
        monkeypatch.setattr(leases, "now", lambda: self.now)
        monkeypatch.setattr(leases, "_TICK_S", 0.001)  # it goes faster than that of the event loop


class FakeStore:
    """Renewals succeed after `delay` seconds of the test's clock; `fails`: they don't."""

    def __init__(self, clock):
        self.clock = clock
        self.timeout = 0.01
        self.delay = 0.0
        self.fails = False
        self.renewed = []
        self.revoked = []
        self.at_start_over = []
        self.connection = object()
        self.cluster = SimpleNamespace(
            search=SimpleNamespace(distance_s=0.0), worker=SimpleNamespace(refusal=lambda: None)
        )
        self.outage = SimpleNamespace(is_transient=lambda _: True)
        self.requests = []
        self.tasks = []

    def spawn(self, coroutine):
        self.tasks.append(asyncio.create_task(coroutine))

    spawn_in_background = spawn

    async def renew_leases(self, ids, elections, reports):
        self.requests.append(ids)
        return [await self.keep_alive(id) for id in ids]

    def renew(self): ...

    async def grant_as(self, id, ttl):
        self.clock.now += self.delay
        return rpc.LeaseGrantResponse(ID=id, TTL=ttl)

    async def keep_alive(self, lease):
        self.renewed.append(self.clock.now)
        self.clock.now += self.delay
        if self.fails:
            raise NotApplied("no leader", "UNAVAILABLE")
        return 10

    async def revoke(self, lease, is_invalid=None):
        self.revoked.append(lease)


@pytest.fixture
def clock(monkeypatch):
    return Clock(monkeypatch)


@pytest.fixture
def store(clock):
    return FakeStore(clock)


def test_lease_is_renewed_three_times_within_its_ttl(clock, store):
    async def main():
        lease = await AsyncLease(LeaseRenewer(store), 10).grant()
        for _ in range(30):
            clock.now += 1.0
            while lease.remaining < 6:  # a renewal is due
                await asyncio.sleep(0)
        assert lease.is_alive
        await lease.revoke()

    asyncio.run(main())
    assert 7 <= len(store.renewed) <= 10


async def test_lease_counts_from_the_sending_of_the_last_renewal(clock, store):
    lease = await AsyncLease(LeaseRenewer(store), 10).grant()
    granted = clock.now
    store.fails = True
    clock.now = granted + 9.7
    assert lease.is_alive
    clock.now = granted + 9.9  # the cluster ends it at 10 s, if both clocks are right
    assert not lease.is_alive
    assert lease.lost.is_set()


async def test_slow_renewal_gives_less_than_the_full_ttl(clock, store):
    lease = await AsyncLease(LeaseRenewer(store), 10).grant()
    store.delay = 2.0
    clock.now += 3.4
    while lease.remaining < 7:
        await asyncio.sleep(0)
    assert lease.remaining < 8
    await lease.revoke()


def test_slow_grant_is_followed_by_a_renewal(clock, store):
    async def main():
        store.delay = 4.0
        lease = await AsyncLease(LeaseRenewer(store), 10).grant()
        assert 5 < lease.remaining < 6
        await lease.revoke()

    asyncio.run(main())
    assert len(store.renewed) == 1


async def test_regular_renewals_do_not_wait_for_the_one_after_a_slow_grant(clock, store):
    async def keep_alive(id):
        store.renewed.append(id)
        if len(store.renewed) == 1:
            for _ in range(2):
                assert not lease.is_alive
                clock.now += 4
                before = len(store.renewed)
                while len(store.renewed) == before:
                    await asyncio.sleep(0)
        return 10

    store.keep_alive, store.delay = keep_alive, 4.0
    await asyncio.wait_for((lease := AsyncLease(LeaseRenewer(store), 10)).grant(), 30)
    assert lease.remaining > 9


@pytest.mark.parametrize(("ttl", "seconds"), [(0, 1.0), (10, 10.0)], ids=["has ended", "renewed too late"])
async def test_slow_grant_fails_unless_its_renewal_succeeds_in_time(clock, store, ttl, seconds):
    async def keep_alive(_):
        assert not lease.is_alive
        assert lease.remaining == 0
        clock.now += seconds
        return ttl

    store.keep_alive, store.delay, losses = keep_alive, 4.0, []
    lease = AsyncLease(renewer := LeaseRenewer(store), 10, lambda: losses.append("reported"))
    with pytest.raises(NotApplied, match="had ended before its grant was known"):
        await lease.grant()
    await renewer.await_revocations(30)
    assert not lease.is_alive
    assert store.revoked == [lease.id]
    assert losses == []


@pytest.mark.skipif(not hasattr(time, "clock_gettime"), reason="on Windows, time.monotonic runs during suspend")
def test_time_goes_on_during_suspend(monkeypatch):
    """tests/modules/common/system/test_clock.py shows that for the clock of each system."""
    monkeypatch.setattr("raftkv.common.system.clock.now", lambda: 1234.5)
    assert runpy.run_path(clock_module.__file__)["now"]() == 1234.5
    assert leases.now is clock_module.now


async def test_late_renewal_does_not_restore_a_lost_lease(clock, store):
    """Even if the response to a renewal that was sent in time arrives after a pause."""
    lease = await AsyncLease(LeaseRenewer(store), 10).grant()
    sent = clock.now + 5
    clock.now += 11
    assert not lease.is_alive
    lease.extend(10, sent)
    assert not lease.is_alive


async def test_loss_of_a_lease_is_reported_once_to_waiting_tasks_and_the_callback(clock, store):
    calls = []

    async def on_lost():
        calls.append(1)

    lease = await AsyncLease(LeaseRenewer(store), 10, on_lost).grant()
    waiting = asyncio.create_task(lease.lost.wait())
    store.fails = True
    clock.now += 11
    await asyncio.wait_for(waiting, 10)
    await lease.revoke()
    assert calls == [1]
    await asyncio.sleep(0)
    assert store.revoked == [lease.id]


async def test_late_response_to_a_renewal_does_not_end_the_next_lease(clock, store):
    response = asyncio.get_running_loop().create_future()

    async def keep_alive(lease):
        store.renewed.append(lease)
        return await response

    store.keep_alive = keep_alive
    lease = await AsyncLease(renewer := LeaseRenewer(store), 10).grant()
    clock.now += 4
    while not store.renewed:
        await asyncio.sleep(0.001)
    await lease.revoke()
    await lease.grant()
    response.set_result(0)
    while renewer._senders:
        await asyncio.sleep(0)
    assert lease.is_alive


async def test_lease_that_may_be_granted_after_its_task_was_cancelled_is_revoked(clock, store):
    async def grant_as(id, ttl):
        asked.append(id)
        task.cancel()
        await asyncio.Event().wait()

    store.grant_as, asked = grant_as, []
    task = asyncio.create_task(AsyncLease(LeaseRenewer(store), 600).grant())
    with pytest.raises(asyncio.CancelledError):
        await task
    await asyncio.gather(*store.tasks)
    assert store.revoked == asked


@pytest.mark.parametrize("is_lost", [False, True])
async def test_lease_without_keys_is_kept_for_the_next_lock_unless_it_was_lost(clock, store, is_lost):
    renewer = LeaseRenewer(store)
    lease, following = await AsyncLease(renewer, 10).grant(), AsyncLease(renewer, 10)
    if is_lost:
        lease.lose()
    lease.retire(has_keys=False)
    renewer.reuse(following, 10, clock.now)
    lease.retire()  # as after an interrupt
    await renewer.await_revocations(10)
    assert (following.id, {*store.revoked}) == ((0, {lease.id}) if is_lost else (lease.id, set()))


@pytest.mark.parametrize("use", ["reuse", "timer", "close"])
async def test_cached_lease_of_a_former_connection_is_neither_reused_nor_revoked(clock, store, use):
    renewer = LeaseRenewer(store)
    (await AsyncLease(renewer, 10).grant()).retire(has_keys=False)
    store.connection = object()
    if use == "reuse":
        assert not renewer.reuse(AsyncLease(renewer, 10), 10, clock.now)
    elif use == "timer":
        clock.now += 6
    else:
        await renewer.close()
    await asyncio.gather(*store.tasks)
    assert store.revoked == []


async def test_revocation_of_a_cached_lease_is_not_repeated_on_another_connection(clock, store):
    async def lose_connection(lease, is_invalid):
        attempts.append(is_invalid())
        store.connection = object()
        attempts.append(is_invalid())
        raise NotApplied("the connection has ended", "UNAVAILABLE")

    renewer, attempts, store.revoke = LeaseRenewer(store), [], lose_connection
    (await AsyncLease(renewer, 10).grant()).retire(has_keys=False)
    clock.now += 6
    await asyncio.gather(*store.tasks)
    await renewer.await_revocations(10)
    assert attempts == [False, True]


async def test_leases_that_are_due_at_similar_times_share_requests(clock, store):
    renewer = LeaseRenewer(store)
    for _ in range(1200):
        await AsyncLease(renewer, 10).grant()
        clock.now += 0.001
    while renewer.new:
        await asyncio.sleep(0)
    clock.now += 2.2
    while len(store.renewed) < 1200:
        await asyncio.sleep(0)
    assert [*map(len, store.requests)] == [500, 500, 200]


async def test_client_that_is_closed_during_a_slow_grant_gets_no_lease(clock, store):
    renewer, renew = LeaseRenewer(store), store.keep_alive

    async def keep_alive(lease):
        await renewer.close()
        return await renew(lease)

    store.keep_alive, store.delay = keep_alive, 4.0
    lease = AsyncLease(renewer, 10)
    with pytest.raises(NotApplied, match="the client is closed"):
        await lease.grant()
    assert not lease.is_alive


@pytest.mark.parametrize("is_lost", [False, True], ids=["held", "lost after the job has finished"])
async def test_wait_for_acknowledgements_does_not_include_the_revocation(clock, store, is_lost):
    async def hang(*_, is_invalid=None):
        await is_over.wait()

    async def acknowledge():
        await asyncio.sleep(0)
        acknowledged.append(lease.id)

    store.revoke, is_over, acknowledged = hang, asyncio.Event(), []
    lease = await AsyncLease(renewer := LeaseRenewer(store), 10).grant()
    clock.now += 10 * is_lost
    lease.retire(undo=acknowledge, acknowledges_job=True)
    await asyncio.wait_for(renewer.await_acknowledgements(600), 10)
    assert acknowledged == [lease.id]
    is_over.set()
    await renewer.await_revocations(10)


@pytest.mark.parametrize("is_key_deleted_first", [False, True])
def test_lease_that_ends_during_an_outage_is_revoked_after_it(clock, store, is_key_deleted_first):
    async def main():
        revoke, is_over = store.revoke, asyncio.Event()

        async def fail(lease=0, is_invalid=None):
            if not is_over.is_set():
                raise NotApplied("no leader", "UNAVAILABLE")
            await revoke(lease)

        async def leave():
            if not is_over.is_set():
                raise NotApplied("no leader", "UNAVAILABLE")

        store.revoke = fail
        renewer = LeaseRenewer(store)
        lease = await AsyncLease(renewer, 600).grant()
        lease.retire(undo=leave if is_key_deleted_first else None)
        await renewer.await_revocations(0.01)
        is_over.set()
        while not store.revoked:
            await asyncio.sleep(0.001)
        assert store.revoked == [lease.id]

    asyncio.run(asyncio.wait_for(main(), 10))


async def test_task_that_waits_for_a_lease_is_not_cancelled_when_the_client_is_closed():
    client = AsyncClient(free_addresses(1), 600)
    waiting = asyncio.create_task(client.lease().grant())
    await asyncio.sleep(0)
    await client.close()
    with pytest.raises(NotApplied, match="the client is closed"):
        await waiting


def test_callback_for_a_lost_lease_may_close_the_client(clock, store, monkeypatch):
    async def main():
        renewer, closed = LeaseRenewer(store), asyncio.Event()

        async def on_lost():
            await renewer.close()
            await asyncio.sleep(0)
            closed.set()

        lease = await AsyncLease(renewer, 10, on_lost).grant()
        lease.lose()
        await asyncio.wait_for(closed.wait(), 10)

    monkeypatch.setattr(leases, "_CLOSE_S", 0.01)
    asyncio.run(main())
