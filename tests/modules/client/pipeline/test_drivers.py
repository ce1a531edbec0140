"""Callers do their own I/O, and a client with `fail_fast` does not wait for a cluster that is down."""

import asyncio
import pickle
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from raftkv import AsyncClient, Client, Error, NotApplied
from raftkv.client.pipeline import circuit_breaker, session
from tests.modules.client.pipeline.together import LONG, script
from tests.modules.client.timeouts import timeout_of
from tests.support.client_programs import run
from tests.support.fake_cluster import respond, wait_for
from tests.support.interrupts import Interrupted, at_line, interrupt
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until

lists_threads = pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="the system does not list threads")

WITHOUT_THREADS = """
import _thread, asyncio, ctypes, os, sys, threading
from raftkv import AsyncClient, Client, Put
from tests.support.processes import wait_until

def refuse(*_):
    raise RuntimeError("can't start new thread")

def await_end_of_threads():
    wait_until(lambda: len(os.listdir("/proc/self/task")) == 1, "the threads that have connected have ended")

def forbid_threads():
    await_end_of_threads()
    _thread.start_new_thread = threading.Thread.start = refuse
"""
BLOCKING = """
with Client(sys.argv[1:], transport="builtin") as client:
    client.set("key", "1")
    forbid_threads()
    client.set("key", "2")
    print(client.get("key"))
"""
AWAITING = """
async def main():
    async with AsyncClient(sys.argv[1:], transport="builtin") as client:
        await client.set("key", "1")
        start = threading.Thread.start
        forbid_threads()
        await asyncio.gather(client.set("key", "0"), client.set("key", "2"))
        print(await client.get("key"))
        threading.Thread.start = start

asyncio.run(main())
"""
FORK_IN_C = """
with Client(sys.argv[1:], transport="builtin") as client:
    client.set("key", "1")
    await_end_of_threads()
    if not ctypes.PyDLL(None).fork():
        os._exit(not client.compare_and_set("key", "1", "2"))
    assert not os.wait()[1]
    assert client.compare_and_set("key", "2", "3")
    print(client.get("key"))
"""


@lists_threads
@pytest.mark.parametrize("program", [BLOCKING, AWAITING], ids=["Client", "AsyncClient"])
def test_connected_client_needs_no_thread(cluster, program):
    assert run(cluster, WITHOUT_THREADS + program).stdout == "b'2'\n"
    wait_until(lambda: not cluster.machine.session_count, "the session has been closed")


@lists_threads
def test_client_notices_a_fork_that_bypasses_python(cluster):
    """As uWSGI makes it."""
    assert run(cluster, WITHOUT_THREADS + FORK_IN_C).stdout == "b'3'\n"


def test_slow_response_for_one_thread_does_not_delay_another(cluster, client):
    client.set("key", "1")
    has_arrived = script(cluster, wait_for(release := threading.Event()))
    with ThreadPoolExecutor() as pool:
        slow = pool.submit(client.get, "key")
        wait_until(has_arrived, "the read has arrived")
        client.set("other", "2")
        assert (client.get("other"), slow.done()) == (b"2", False)
        release.set()
        assert slow.result(LONG) == b"1"


def test_late_response_starts_no_search_while_the_leader_serves_the_process(cluster, client, monkeypatch):
    monkeypatch.setattr("raftkv.client.pipeline.supervisor._SERVING_S", LONG)
    client.set("key", "1")
    client._driver._supervisor.served_at.clear()
    with Client(cluster.addresses) as other:
        other.set("other", "2")
    search, session = client._cluster.search, client._driver._session
    script(cluster, wait_for(release := threading.Event()))
    asked_at, slow = search.asked_at, client.set_async("key", "2")
    try:
        wait_until(lambda: session.waited(time.monotonic()) > 0.7, "the response is late")
        assert search.asked_at == asked_at
        monkeypatch.undo()
        wait_until(lambda: search.asked_at > asked_at, "the client searches once the leader serves nobody")
    finally:
        release.set()
    slow.result(LONG)


def test_clients_tick_less_often_while_many_of_them_wait(cluster, client):
    with ExitStack() as stack:
        others = [stack.enter_context(Client(cluster.addresses, timeout=LONG)) for _ in range(8)]
        pool = stack.enter_context(ThreadPoolExecutor(len(others)))
        stack.callback(cluster.leader.resume)
        cluster.leader.pause()
        reads = [pool.submit(other.get, "key") for other in others]
        wait_until(lambda: client._driver._spaced(0.02) > 0.03, "the ticks are spaced")
    assert ([read.result() for read in reads], client._driver._spaced(0.02)) == ([None] * 8, 0.02)


@slow_test
def test_writes_of_other_threads_are_applied_once_while_one_is_interrupted(cluster):
    rng, stop = random.Random(1), threading.Event()

    def count(key):
        client.set(key, "0")
        number = 0
        while not stop.is_set():
            assert client.compare_and_set(key, str(number), str(number := number + 1))
        assert client.get(key) == str(number).encode()

    with Client(cluster.addresses, timeout=LONG) as client, ThreadPoolExecutor() as pool:
        counters = [pool.submit(count, key) for key in "ab"]
        try:
            for number in range(300):
                with suppress(Interrupted), at_line(rng.randint(1, 500), interrupt):
                    client.set("key", "interrupted")
                client.set("key", str(number))
                assert client.get("key") == str(number).encode()
        finally:
            stop.set()
        for counter in counters:
            counter.result(LONG)


def test_writes_of_a_signal_handler_stay_in_order(client):
    def handle():
        futures.extend(client.set_async("key", "handler") for _ in range(3))

    for line in range(1, 300, 9):
        futures = []
        with at_line(line, handle):
            client.get("key")
        client.set("key", "last")
        assert not any(future.exception(LONG) for future in futures)
        assert client.get("key") == b"last"


async def test_event_loop_reads_a_new_connection_after_a_change_of_leader(cluster):
    async with AsyncClient(cluster.addresses) as client:
        for leader in 2, 3, 1:
            await asyncio.gather(*(client.set(key, str(leader)) for key in "abc"))
            cluster.elect(leader)
            assert await client.get("c") == str(leader).encode()


def test_calls_fail_at_once_after_a_timeout_until_the_cluster_is_back(cluster):
    def works():
        with suppress(NotApplied):
            return client.get("key") == b"1"

    with Client(cluster.addresses, timeout=0.3, fail_fast=True) as client:
        with timeout_of(client):
            client.set("key", "1")
        cluster.elect(0)
        with pytest.raises(NotApplied, match="gave up after"):
            client.get("key")
        with timeout_of(client, 3600):
            for call in (lambda: client.set("key", "2"), client.get_async("key").result, lambda: client.put("a", "")):
                with pytest.raises(NotApplied, match="fail_fast") as caught:
                    call()
                assert caught.value.code == "UNAVAILABLE"
            cluster.elect(2)
            wait_until(works, "the client has noticed the leader")


def test_call_of_a_process_that_was_frozen_is_let_through(cluster, monkeypatch):
    with Client(cluster.addresses, timeout=0.3, fail_fast=True) as client:
        cluster.elect(0)
        for text in "gave up after", "fail_fast":
            with pytest.raises(NotApplied, match=text):
                client.get("key")
        monkeypatch.setattr(circuit_breaker, "_TRIAL_S", LONG)
        with client._cluster.worker.lock:
            client._driver._breaker._probed_at -= 60
        with pytest.raises(NotApplied, match="gave up after") as caught:
            client.get("key")
        assert "fail_fast" not in str(caught.value)


def test_breaker_refuses_calls_again_once_the_process_has_run_for_a_while():
    breaker = circuit_breaker.CircuitBreaker(True, 10.0)
    breaker.on_timeout("no leader", 100.0)
    seen = []
    for now in 100.5, 101.0, 160.0, 160.5, 161.1:
        breaker.on_step(now, 0.15)
        seen.append(breaker.is_current)
    assert seen == [True, True, False, False, True]


def test_change_of_leader_fails_no_call_with_fail_fast(cluster):
    with Client(cluster.addresses, timeout=LONG, fail_fast=True) as client:
        client.set("key", "1")
        cluster.elect(0)
        with timeout_of(client, 0.1), pytest.raises(Error):  # as short as the deadline of a renewal
            client.get("key")
        waiting = client.set_async("key", "2")
        cluster.elect(2)
        assert (waiting.result(LONG), client.get("key")) == (None, b"2")


def test_copy_of_a_client_fails_fast_too(cluster):
    cluster.elect(0)
    original = Client(f"raftkv://{cluster.addresses[0]}?timeout=0.3&fail_fast=true")
    with pickle.loads(pickle.dumps(original)) as client:
        for text in "gave up after", "fail_fast":
            with pytest.raises(NotApplied, match=text):
                client.get("key")


@pytest.mark.parametrize("writes", [0, 1])
def test_waiting_calls_share_a_request_with_those_of_a_new_holder(cluster, writes, monkeypatch):
    monkeypatch.setattr(session, "_BATCH_DELAY_S", LONG)

    async def main():
        def pass_lock(*arguments):
            reply = respond(*arguments)
            reply.wakeups.add(token=token, revision=7)
            return reply

        def count(*arguments):
            sizes.append(len((reply := respond(*arguments)).statuses))
            return reply

        async def hold():
            await has_lock.wait()
            for _ in range(writes):
                await client.set("key", "last")

        async with AsyncClient(cluster.addresses, transport="builtin") as client:
            await client.set("key", "")
            wait_until(lambda: client._driver._readable, "the stream has been handed over")
            await client.set("key", "")
            token, _ = client._store.expect((has_lock := asyncio.Event()).set)
            cluster.next_calls(pass_lock, count)
            with client._driver.worker.lock:  # the worker would run I/O steps if a response is late
                await asyncio.gather(hold(), client.set("key", "first"), client.set("key", "second"))

    sizes = []
    asyncio.run(main())
    assert (sizes, cluster.machine.get(b"key")) == ([1 + writes], b"last" if writes else b"second")
