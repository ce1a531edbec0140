"""A client that waits does no work, and still notices each event. Where the driver stays quiet for an hour, only the
event itself can end a wait."""

import _thread
import asyncio
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

from raftkv import AsyncClient, Client, OutcomeUnknown
from raftkv.client.coordination.holds import leases
from raftkv.client.pipeline.calls import PendingCall
from raftkv.common.protocol.operations import Code
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.testing import RaftCluster
from tests.modules.client.pipeline.test_exchange import during_the_wait, settle, spy
from tests.modules.client.pipeline.together import LONG, script
from tests.modules.client.timeouts import timeout_of
from tests.support.compiled import plain_only
from tests.support.fake_cluster import hang, wait_for
from tests.support.processes import ROOT, wait_until
from tests.support.slow_link import slow_link

HOUR = 3600


@pytest.fixture(scope="module")
def address():
    with RaftCluster(1) as node:
        yield node.addresses[0]


@pytest.mark.parametrize("scenario", ["write", "write_under_a_lock", "list_keys", "write_in_a_task"])
def test_slow_response_costs_few_extra_python_calls(address, scenario):
    def calls(link):
        command = [sys.executable, "-m", "tests.modules.client.pipeline.counted", scenario, address, link]
        return int(subprocess.check_output(command, cwd=ROOT, timeout=100))

    with slow_link(address, round_trip=0.1) as link:
        near, far = calls(address), calls(link)
    print(f"{scenario}: {near} Python calls, and {far} with a round trip of 100 ms")
    assert 0 < far <= near + 15


def test_free_lock_wakes_no_reader_thread(address):
    def needs_none():
        with spy(client._driver._reader_thread, "wake") as wake:
            for _ in range(10):
                with client.lock("free"):
                    pass
        return not wake.called

    with Client(address, LONG, transport="builtin") as client:
        assert wait_until(needs_none, "the caller alone has acquired the locks")


@pytest.fixture
def resting(address):
    """A client with a lease, for which nothing is due."""
    with Client(address, LONG) as client:
        lease = client.lease(HOUR).grant()
        wait_until(lambda: client._store.background.thread.checks, "the renewer rests")
        yield client, lease


def test_idle_renewer_notices_a_suspend_of_the_machine(resting, monkeypatch):
    (_, lease), now = resting, leases.now
    lease._twin.on_lost = (is_told := threading.Event()).set
    monkeypatch.setattr(leases, "now", lambda: now() + HOUR)
    assert is_told.wait(LONG)


def test_idle_renewer_renews_a_new_lease(resting):
    client, _ = resting
    with mock.patch.object(client._store, "renew_leases", wraps=client._store.renew_leases) as renew:
        id = client.lease(3).grant().id
        wait_until(lambda: renew.called, "a renewal")
    assert renew.call_args.args[0] == [id]


def test_idle_renewer_ends_with_its_last_lease(resting):
    client, lease = resting
    lease.revoke()
    assert wait_until(lambda: not client._renewer.is_running, "the renewer has ended")


def test_idle_renewer_revokes_a_cached_lease(resting, monkeypatch):
    (client, _), now = resting, leases.now
    with mock.patch.object(client._store, "revoke", wraps=client._store.revoke) as revoke:
        with client.lock("cached", ttl=HOUR):
            pass
        wait_until(lambda: not client._renewer.has_changed and client._store.background.thread.checks, "it rests")
        monkeypatch.setattr(leases, "now", lambda: now() + 10)
        assert wait_until(lambda: revoke.called, "the revocation")


@pytest.fixture
def long_quiet(monkeypatch):
    for module in "driver", "blocking":
        monkeypatch.setattr(f"raftkv.client.pipeline.{module}.QUIET_S", HOUR)
        monkeypatch.setattr(f"raftkv.client.pipeline.{module}.LONG_TICK_S", HOUR)


@pytest.fixture(params=["exchange", "general path"])
def quiet(cluster, request):
    with Client(cluster.addresses, HOUR, transport="builtin") as client:
        client.set("key", "0")
        settle(client)
        request.getfixturevalue("long_quiet")
        if request.param != "exchange":
            client._driver._session.begin_exchange = lambda *_: None
        yield client


@pytest.mark.parametrize("batches_until", [0.0, float("inf")], ids=["late", "early"])
def test_call_of_another_thread_is_sent(cluster, quiet, batches_until):
    has_arrived = script(cluster, wait_for(release := threading.Event()))
    with ThreadPoolExecutor() as pool:
        slow = pool.submit(quiet.get, "key")
        wait_until(has_arrived, "the read has arrived")
        quiet._driver._batches_until = batches_until
        assert (quiet.get("key"), slow.done()) == (b"0", False)
        release.set()


@pytest.mark.parametrize("quiet", ["exchange"], indirect=True)
@plain_only
def test_caller_notices_that_another_thread_has_read_its_response(quiet):
    with ThreadPoolExecutor() as pool:
        during_the_wait(quiet, lambda: pool.submit(lambda: quiet.get_async("key").result()).result(LONG))
        assert quiet.compare_and_set("key", "0", "1")


def test_worker_leaves_a_call_to_its_caller_once_the_futures_have_ended(cluster, quiet):
    has_arrived = script(cluster, wait_for(release := threading.Event()))
    with ThreadPoolExecutor() as pool:
        slow = pool.submit(quiet.get, "key")
        wait_until(has_arrived, "the read has arrived")
        quiet.set_async("key", "1").result(LONG)
        wait_until(lambda: quiet._driver.worker.wake() or not quiet._driver._is_supervised, "the worker rests")
        assert not slow.done()
        release.set()


def test_worker_suspects_the_leader_when_the_response_is_late_and_not_at_a_later_tick(cluster, quiet):
    cluster.next_calls(hang)
    asked_at, write = quiet._cluster.search.asked_at, PendingCall(Code.SET, b"key", b"1", b"", monotonic() + HOUR)
    quiet._driver.submit(write)  # as a renewal; for a future the worker would also watch the reader thread
    wait_until(lambda: quiet._cluster.search.asked_at > asked_at, "the client asks who leads")
    assert write.in_doubt


def while_hanging(cluster, action):
    has_arrived = script(cluster, hang)
    threading.Thread(target=lambda: wait_until(has_arrived, "the write has arrived") and action()).start()


def test_close_ends_the_wait(cluster, quiet):
    while_hanging(cluster, quiet.close)
    with pytest.raises(OutcomeUnknown, match="closed"):
        quiet.set("key", "1")


def test_interrupt_without_a_signal_ends_the_wait(cluster, quiet):
    with pytest.raises(KeyboardInterrupt):
        while_hanging(cluster, _thread.interrupt_main) or quiet.set("key", "1")


def test_deadline_ends_the_wait(cluster, quiet):
    cluster.next_calls(hang)
    with timeout_of(quiet, 0.2), pytest.raises(OutcomeUnknown, match="no response in time"):
        quiet.set("key", "1")


async def test_event_loop_sends_another_call_and_notices_a_deadline(cluster, request):
    async with AsyncClient(cluster.addresses, HOUR, transport="builtin") as client:
        await client.set("key", "0")
        driver = client._driver
        await asyncio.to_thread(wait_until, lambda: driver._readable and not driver.worker.is_running, "no thread")
        request.getfixturevalue("long_quiet")
        script(cluster, wait_for(release := threading.Event()))
        slow = asyncio.create_task(client.get("key"))
        assert (await asyncio.create_task(client.get("key")), slow.done()) == (b"0", False)
        release.set()
        await slow
        cluster.next_calls(hang)
        with timeout_of(client, 0.2), pytest.raises(OutcomeUnknown, match="no response in time"):
            await client.set("key", "1")
