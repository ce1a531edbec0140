"""Calls that wait without a timeout outlast outages and stalls."""

import asyncio
import ctypes
import shutil
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from types import SimpleNamespace

import pytest

from raftkv import AsyncClient, Client, NotApplied
from raftkv.client.access import login
from raftkv.client.coordination.holds import leases
from raftkv.client.discovery.known_member import KnownMember
from raftkv.client.discovery.outage import Outage
from raftkv.client.failures import CONNECTION_REFUSED, NO_FAILURE, OTHER_CLUSTER
from raftkv.client.pipeline import driver
from raftkv.client.pipeline.supervisor import Supervisor
from raftkv.tools.datadir.main import CONFIRMATION
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.client.timeouts import timeout_of
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, Cluster, free_addresses, run, wait_until


@pytest.fixture
def lone(tmp_path):
    with Cluster(tmp_path, 1, is_forked=True) as cluster:
        cluster.start()
        cluster.leader()
        yield cluster


def restore(node, backup):
    node.kill()
    shutil.rmtree(node.data_dir)
    words = ["restore", str(backup), "1", node.address, "--data-dir", str(node.data_dir)]
    assert run([sys.executable, "-m", "raftkv", *words], ROOT, 60).status == 0
    node.start()


def waiters(client):
    stop = threading.Event()
    return [
        lambda: client.lock("lock", 2).acquire(),
        lambda: client.semaphore("semaphore", 1, 2).acquire(timeout=None),
        lambda: client.write_lock("shared", 2).acquire(),
        lambda: client.election("election", 2).campaign("me"),
        lambda: next(filter(None, client.election("election").observe())),
        lambda: client.queue("queue").take().value,
        lambda: client.every("schedule", 1, stop.set, stop=stop) or stop.is_set(),
    ]


@slow_test
@pytest.mark.parametrize("begins_in_outage", [True, False])
def test_waiters_outlast_an_outage_which_is_logged_once(lone, caplog, begins_in_outage):
    with ThreadPoolExecutor(9) as threads, lone.client(timeout=30) as holder, lone.client(timeout=1) as client:
        held = [holder.lock(name, 60) for name in ("lock", "election", "schedule")]
        held += [holder.semaphore("semaphore", 1, 60), holder.read_lock("shared", 60)]
        for each in held:
            each.acquire()
        if begins_in_outage:
            lone.nodes[0].kill()
        calls = [threads.submit(call) for call in waiters(client)]
        if not begins_in_outage:
            wait_until(lambda: len(holder.keys()) == 10, "all wait", 60)
            lone.nodes[0].kill()
            caplog.clear()
        wait_until(lambda: "waits for the cluster" in caplog.text, "the outage is logged", 60)
        for _ in range(3):  # longer than the timeout and the leases
            with pytest.raises(NotApplied):
                client.get("k")
        assert [record.getMessage().count("waits for") for record in caplog.records] == [1]
        lone.nodes[0].start()
        holder.queue("queue").put("job")
        for each in held:
            each.release()
        assert all(call.result(60) for call in calls)
    assert "goes on" in caplog.text


@slow_test
@pytest.mark.parametrize("timeout", [2, None])
def test_waiters_go_on_after_a_restore_but_holders_and_other_clients_do_not(lone, tmp_path, monkeypatch, timeout):
    monkeypatch.setattr(driver, "_OUTAGE_S", 2.0)
    [node] = lone.nodes
    with ThreadPoolExecutor(9) as threads, lone.client(timeout=30) as holder, Client(node.address, timeout) as client:
        with timeout_of(client):
            own = client.lock("own", 600)
            own.acquire(), own.release()  # the backup has the lease, but not its next key
            holder.backup(tmp_path / "backup")
            own.acquire()
        for name in ("lock", "election", "schedule"):
            holder.lock(name, 600).acquire()
        holder.semaphore("semaphore", 1, 600).acquire(), holder.read_lock("shared", 600).acquire()
        calls = [threads.submit(call) for call in waiters(client)]
        wait_until(lambda: len(holder.keys()) == 11, "all wait", 60)
        restore(node, tmp_path / "backup")
        with lone.client(timeout=30) as new:
            new.queue("queue").put("job")
        assert all(call.result(60) for call in calls)
        assert own.lost.is_set()
        for _ in range(2):  # the first does not switch the client for the second
            with pytest.raises(NotApplied, match="another cluster"):
                holder.queue("queue").take(timeout=3)
        with timeout_of(holder, 1), pytest.raises(NotApplied, match="another cluster"):
            holder.get("k")


@slow_test
def test_observer_sees_the_leader_of_a_cluster_that_was_restored_between_its_read_and_its_watch(lone, tmp_path):
    with ThreadPoolExecutor(1) as threads, lone.client(timeout=30) as old, lone.client(timeout=2) as client:
        old.backup(tmp_path / "backup")
        old.election("election", 600).campaign("old")
        leaders = client.election("election").observe()
        assert next(leaders) == b"old"
        restore(lone.nodes[0], tmp_path / "backup")
        with lone.client(timeout=30) as new:
            new.election("election", 600).campaign("new")
            assert threads.submit(next, leaders).result(30) == b"new"


@slow_test
def test_waiters_go_on_after_force_new_cluster_once_it_has_most_of_the_addresses(tmp_path):
    (tmp_path / "old").mkdir(), (tmp_path / "new").mkdir()
    with (
        Cluster(tmp_path / "old", 2, is_forked=True) as old,
        Cluster(tmp_path / "new", addresses=old.addresses[:1], is_forked=True) as new,
        ThreadPoolExecutor(9) as threads,
        old.client(timeout=30) as holder,
        old.client(timeout=2) as client,
    ):
        old.start()
        held = [holder.lock(name, 5) for name in ("lock", "election", "schedule")]
        for each in (*held, holder.semaphore("semaphore", 1, 5), holder.read_lock("shared", 5)):
            each.acquire()
        calls = [threads.submit(call) for call in waiters(client)]
        wait_until(lambda: len(holder.keys()) == 10, "all wait", 60)
        old.kill()
        words = ["force-new-cluster", str(old[1].data_dir), "--data-dir", str(new[1].data_dir), CONFIRMATION]
        assert run([sys.executable, "-m", "raftkv", *words], ROOT, 60).status == 0
        new.start()
        with new.client(timeout=30) as operator:
            operator.queue("queue").put("job")
            operator.add_member(2, old[2].address)
        shutil.rmtree(old[2].data_dir)
        old[2].joins = True
        old[2].start()
        assert all(call.result(60) for call in calls)


@slow_test
def test_workers_take_jobs_and_locks_and_run_schedules_in_a_full_store(tmp_path):
    with Cluster(tmp_path, 1, is_forked=True, settings={"MAX_STATE_BYTES": 1 << 20}) as cluster:
        cluster.start()
        with cluster.client(timeout=30) as client:
            queue = client.queue("queue", max_attempts=2)
            queue.put("first"), queue.put("second")
            [status] = client.status()
            client.set("filler", "")
            overhead = client.status()[0].state_bytes - status.state_bytes
            client.set("filler", bytes(status.quota_bytes - status.state_bytes - overhead))
            with pytest.raises(NotApplied, match="MAX_STATE_BYTES"):
                queue.put("third")
            with client.lock("lock"), client.semaphore("semaphore", 1):
                assert client.run_once("once", print)
                stop = threading.Event()
                client.every("schedule", 60, stop.set, stop=stop)
                queue.take().release()
                queue.take().release()
                queue.take().release(delay=1)
                queue.take().ack()
            assert (queue.count(), [*queue.failed.values()]) == (0, ["first"])


@slow_test
def test_client_without_a_timeout_logs_an_outage_once(lone, caplog, monkeypatch):
    monkeypatch.setattr(driver, "_OUTAGE_S", 0.1)
    lone.nodes[0].kill()
    with Client(lone.addresses, None) as client:
        writing = client.set_async("k", "v")
        wait_until(lambda: "waits for the cluster" in caplog.text, "the outage is logged", 60)
        monkeypatch.setattr(driver, "_OUTAGE_S", 60.0)
        lone.nodes[0].start()
        writing.result(60)
    began, ended = caplog.messages
    assert lone.addresses[0] in began
    assert "gave up" not in began
    assert "goes on" in ended


@slow_test
@pytest.mark.parametrize("timeout", [2, None])
def test_waiter_does_not_lead_its_client_to_a_foreign_cluster(lone, monkeypatch, timeout):
    monkeypatch.setattr(driver, "_OUTAGE_S", 2.0)
    [node] = lone.nodes
    with ThreadPoolExecutor() as threads, Client(node.address, timeout) as client:
        with timeout_of(client):
            client.set("k", "ours")
        node.kill()
        taking = threads.submit(client.queue("queue").take)
        shutil.rmtree(node.data_dir)
        node.start()
        with lone.client(timeout=30) as foreign:
            foreign.queue("queue").put("theirs")
            with pytest.raises(NotApplied, match="not known to be a restored copy"):
                taking.result(60)
            client._store.start_over()
            with pytest.raises(NotApplied, match=r"another cluster.*restart this program"):
                client.set("k", "ours")
            assert len(foreign.keys()) == 1


@pytest.mark.parametrize("code", ["CANCELLED", "FAILED_PRECONDITION"])
def test_waiter_goes_on_if_the_leader_stops_or_is_deposed_just_before_a_timeout(monkeypatch, code):
    timeouts = []
    monkeypatch.setattr(
        Supervisor, "why_late", lambda *_: timeouts.append(code) or (code, "the last attempt has failed")
    )
    with ThreadPoolExecutor() as threads, Client(free_addresses(1), 0.05) as client:
        schedule = threads.submit(client.every, "schedule", 1, print)
        wait_until(lambda: len(timeouts) > 2 or schedule.done(), "calls have timed out", 30)
        assert not schedule.done()


def test_one_stray_cluster_among_the_addresses_is_not_followed():
    members = [KnownMember(address) for address in "abc"]
    for member, failure in zip(members, [OTHER_CLUSTER, CONNECTION_REFUSED, CONNECTION_REFUSED], strict=True):
        member.failure, member.other_origin = failure, b"ours"
    starts = []
    outage = Outage(SimpleNamespace(search=SimpleNamespace(members=members, origin=b"ours")), lambda: starts.append(1))
    outage.follow_restore()
    members[1].failure, members[2].failure = OTHER_CLUSTER, NO_FAILURE
    outage.follow_restore()
    assert not starts
    members[2].failure = CONNECTION_REFUSED
    outage.follow_restore()
    assert starts


@slow_test
async def test_run_once_and_a_loop_over_a_watch_begin_in_an_outage(lone, caplog):
    lone.nodes[0].kill()
    async with AsyncClient(lone.addresses, 1) as client:
        once = asyncio.create_task(client.run_once("once", lambda: None, keep=600))
        event = asyncio.create_task(anext(client.watch("k", state=True)))
        for _ in range(2):
            with pytest.raises(NotApplied):
                await client.get("k")
        await asyncio.to_thread(lone.nodes[0].start)
        assert (await once, (await event).kind) == (True, "reset")
        assert 0 < await client.ttl("once/done") <= 600


@slow_test
def test_waiter_outlasts_the_start_of_a_cluster_whose_last_member_is_late(tmp_path):
    with Cluster(tmp_path, 3, is_forked=True) as cluster, ThreadPoolExecutor() as threads, cluster.client(1) as client:
        cluster.start(cluster.nodes[:2])
        cluster.leader()
        acquiring = threads.submit(client.lock("lock").acquire)
        for _ in range(2):
            with suppress(NotApplied):
                client.exists("k")
        cluster.start(cluster.nodes[2:])
        assert acquiring.result(60)


@slow_test
def test_idle_worker_logs_the_outage_and_its_end(lone, caplog):
    with ThreadPoolExecutor() as threads, lone.client(timeout=1) as client:
        taking = threads.submit(client.queue("queue").take)
        wait_until(lambda: client._driver.waits, "the worker is idle")
        lone.nodes[0].kill()
        wait_until(lambda: "waits for the cluster" in caplog.text, "the outage is logged")
        lone.nodes[0].start()
        wait_until(lambda: "goes on" in caplog.text, "its end is logged")
        assert not taking.done()


@slow_test
def test_error_that_waiting_cannot_fix_ends_the_wait(lone):
    with lone.client(timeout=30) as client:
        client.users.add("root", "right")
        client.users.enable()
    with Client(lone.addresses, 30, user="root", password="wrong") as client:
        for call in waiters(client):
            with pytest.raises(NotApplied) as refusal:
                call()
            assert refusal.value.code == "UNAUTHENTICATED"


@slow_test
def test_schedule_waits_a_while_for_the_file_of_a_changed_password(lone, tmp_path, caplog, monkeypatch):
    (file := tmp_path / "password").write_text("old")
    runs = []
    with ThreadPoolExecutor() as threads, Client(lone.addresses, 30, user="root", password="old") as root:
        root.users.add("root", "old")
        root.users.enable()
        with Client(lone.addresses, 30, user="root", password=file) as client:
            schedule = threads.submit(client.every, "schedule", 0.1, lambda: runs.append(1))
            wait_until(lambda: runs, "the first run", 30)
            root.users.set_password("root", "new")
            wait_until(lambda: "wrong name or password" in caplog.text, "the password is refused", 30)
            runs.clear()
            file.write_text("new")
            wait_until(lambda: len(runs) > 1, "the schedule goes on", 60)
            monkeypatch.setattr(login, "_NEW_PASSWORD_S", 0.5)
            root.users.set_password("root", "newer")
            assert schedule.exception(60).code == "UNAUTHENTICATED"
    assert "ends in this process" in caplog.text


def test_closing_the_client_ends_the_wait_for_a_cluster(caplog):
    with ThreadPoolExecutor() as threads, Client(free_addresses(1), 0.2) as client:
        acquiring = threads.submit(client.lock("lock").acquire)
        wait_until(lambda: "connection refused" in caplog.text, "the reason is logged", 30)
        client.close()
        assert acquiring.exception(30).code == "CANCELLED"


@slow_test
def test_acquire_outlasts_a_stall_right_after_its_grant(client, monkeypatch):
    begin, now, stalls = leases.KeptLease.begin_granted, leases.now, []

    async def stall_and_begin(self, ttl, sent):
        if not stalls:
            stalls.append(100)
            await client._store.revoke(self.id)
        await begin(self, ttl, sent)

    monkeypatch.setattr(leases.KeptLease, "begin_granted", stall_and_begin)
    monkeypatch.setattr(leases, "now", lambda: now() + sum(stalls))
    assert client.lock("stalled").acquire()
    assert stalls


@slow_test
async def test_lease_that_is_lost_in_a_stall_is_logged_with_the_cause(addresses, caplog):
    async with AsyncClient(addresses) as client:
        lock = client.lock("blocked", ttl=2)
        await lock.acquire()
        while lock.remaining:
            ctypes.PyDLL(None).sleep(2)  # this keeps the GIL, so all threads stand still
        assert repr(lock) == "<AsyncLock b'blocked', lost>"
        await asyncio.to_thread(wait_until, lambda: "interpreter's lock" in caplog.text, "the warning", 30)


@pytest.mark.parametrize("ids", [[1], [1, 2]])
async def test_renewal_on_a_new_connection_counts_only_in_the_own_cluster(lone, tmp_path, monkeypatch, ids):
    async def time_out(method, request, meaning, deadline):
        if deadline > time.monotonic() + 20:  # the first attempt
            await asyncio.Future()
        raise NotApplied("no response in time", "DEADLINE_EXCEEDED")

    with Cluster(tmp_path / "other", 1, is_forked=True) as other:
        other.start()
        for each in (lone, other):
            with each.client(timeout=30) as writer:
                writer.put("k", "v", ttl=600)
        async with AsyncClient(lone.addresses, 30) as client:
            await client._store.grant_as(1, 600)
            access, addresses = client._cluster.access, [*lone.addresses, *other.addresses]
            call = access.call

            def call_other_first(address, method, *arguments, **options):
                return call(
                    addresses.pop() if method == "ServeClientStream" else address, method, *arguments, **options
                )

            monkeypatch.setattr("raftkv.client.store._ATTEMPT_S", 0.01)
            monkeypatch.setattr(client._store, "_call", time_out)
            monkeypatch.setattr(access, "call", call_other_first)
            assert (await client._store.renew_leases(ids), addresses) == ([600, 0][: len(ids)], [])


async def test_late_response_to_the_first_attempt_of_a_renewal_counts(lone, monkeypatch):
    async def respond_after_two_more_attempts(*_):
        if not attempts:
            attempts.append("first")
            await has_retried.wait()
            return rpc.LeaseKeepAliveResponse(TTL=10).SerializeToString()
        has_retried.set()
        raise NotApplied("no response in time", "DEADLINE_EXCEEDED")

    def fail_at_once(*arguments):
        attempts.append("new connection")
        asyncio.get_running_loop().call_soon(arguments[-1].set)
        return SimpleNamespace(cancel=lambda: None)

    attempts, has_retried = [], asyncio.Event()
    async with AsyncClient(lone.addresses, 30) as client:
        await client.get("k")
        monkeypatch.setattr("raftkv.client.store._ATTEMPT_S", 0.01)
        monkeypatch.setattr(client._store, "_call", respond_after_two_more_attempts)
        monkeypatch.setattr(client._store, "_renew_at", fail_at_once)
        assert await client._store.renew_leases([1]) == [10]
    assert attempts[:2] == ["first", "new connection"]


@slow_test
async def test_outage_longer_than_a_call_costs_no_waiter_its_position_or_its_own_timeout(lone):
    async with AsyncClient(lone.addresses, 30) as holder, AsyncClient(lone.addresses, 30) as client:
        await (held := holder.lock("lock", 600)).acquire()
        lock = client.lock("lock", 600)
        acquiring, taking = map(asyncio.create_task, (lock.acquire(), client.queue("queue").take(600)))
        while len(client._driver.waits) < 2 or client._driver.unfinished_calls():
            await asyncio.sleep(0.01)
        position = max(each.revision for each in await client.range(prefix="lock/"))
        with timeout_of(client, 0.5):
            lone.nodes[0].kill()
            for _ in range(3):
                with pytest.raises(NotApplied):
                    await client.get("k")
        await asyncio.to_thread(lone.nodes[0].start)
        await held.release()
        await holder.queue("queue").put("job")
        assert (await acquiring, lock.token, (await taking).value) == (True, position, "job")
