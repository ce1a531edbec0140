"""The coroutines of a `Client`, on the caller's thread and in the background: they neither hang nor outlive the
program, however that is interrupted or ends."""

import _thread
import gc
import os
import random
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from unittest import mock

import pytest

from raftkv import Absent, Client, Error, Get, NotApplied, OutcomeUnknown, Put
from raftkv.client.pipeline import driver
from raftkv.client.runtime.tasks import Signal
from tests.modules.client.pipeline.together import in_one_message
from tests.support.client_programs import calls_in_finalizer, calls_in_thread, run, write_at_exit
from tests.support.fake_cluster import FakeCluster, hang
from tests.support.interrupts import Interrupted, at_line, interrupt
from tests.support.long_tests import LONG
from tests.support.processes import wait_until
from tests.support.state_driver import SETTINGS, Driver


@pytest.fixture(scope="module")
def cluster():
    settings = replace(SETTINGS, max_sessions=100, max_unanswered=1000, max_history_changes=1000)
    with FakeCluster(driver=Driver(replace(settings, max_history_bytes=1 << 20))) as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with Client(cluster.addresses, timeout=30) as client:
        yield client


@pytest.fixture
def portal(client):
    return client._portal


def tasks_of(portal):
    return len(portal.store.background._tasks)


# ---- the end of the process, forks, and clients that are forgotten ---------------------------------------------------

FORK = """
import asyncio, os, sys, warnings
from raftkv import AsyncClient, Client, Put

async def begin():
    client = AsyncClient(sys.argv[1:])
    await client.put("key", "")
    return client

warnings.simplefilter("ignore")  # Python warns of forks beside threads
with Client(sys.argv[1:]) as client:
    client.put("key", "1")
    other = asyncio.run(begin())
    if not os.fork():
        async def put_and_read():
            await other.put("other", "4")
            return await other.entry("other")

        client.put("key", "2")
        assert client.transaction(then=Put("key", "3"))
        print(client.update("key", lambda value: value * 2), asyncio.run(put_and_read()).value, flush=True)
        client.close()
        os._exit(0)
    os.wait()
    client.put("key", "3")
    print(client.entry("key").value.decode())
    asyncio.run(other.close())
"""
FORGOTTEN = """
import gc, os, sys, warnings
from raftkv import Client
from tests.support.processes import wait_until

def resources():
    return len(os.listdir("/proc/self/fd")), len(os.listdir("/proc/self/task"))

before = resources()
with warnings.catch_warnings(record=True) as caught:
    warnings.simplefilter("always")
    for number in range(3):
        client = Client(sys.argv[1:])
        client.put("key", "")
        if number == 2:
            wait_until(lambda: resources()[1] == before[1], "no thread refers to the connection")
        del client
        gc.collect()
print(*[warning.message for warning in caught], sep="\\n")
wait_until(lambda: resources() == before, "threads and descriptors have gone")
"""


def test_transactions_refuse_a_global_object_when_the_interpreter_exits(cluster):
    calls = 'lambda: self.client.entry("key"), lambda: self.client.put("key", "2"), self.client.items'
    lines = run(cluster, calls_in_finalizer("put", calls)).stdout.splitlines()
    assert len(lines) == 3
    assert all(line.startswith("the interpreter is ending") for line in lines)


def test_features_that_were_never_used_refuse_a_global_object_when_the_interpreter_exits(cluster):
    uses = ['lock("a").acquire()', 'queue("a").put("b")', 'view("a/")["b"]', 'get_many(["a"])', "users.all()"]
    calls = ", ".join(f"lambda: self.client.{use}" for use in uses)
    lines = run(cluster, calls_in_finalizer("set", calls)).stdout.splitlines()
    assert [line.partition(";")[0] for line in lines] == ["the interpreter is ending"] * len(uses)


def test_transactions_work_until_the_client_is_closed_at_exit(cluster):
    run(cluster, write_at_exit("put"))
    assert cluster.machine.get(b"key") == b"the end"


def test_process_can_exit_while_a_thread_uses_transactions(cluster):
    run(cluster, calls_in_thread("put", 'client.update("key", lambda value: value)'))


@pytest.mark.skipif(not hasattr(os, "fork"), reason="the system has no fork")
def test_transactions_of_an_inherited_client_work_in_both_processes(cluster):
    assert run(cluster, FORK).stdout.splitlines() == ["b'33' b'4'", "3"]


@pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="the system does not list threads as files")
def test_forgotten_client_with_transactions_leaves_nothing_behind(cluster):
    told = run(cluster, FORGOTTEN).stdout.splitlines()
    assert len(told) == 3
    assert all("unclosed <Client 127.0.0.1:" in line for line in told)


# ---- interrupted calls -----------------------------------------------------------------------------------------------


NEVER_BEGUN = pytest.mark.filterwarnings("ignore:.*never awaited", "ignore::pytest.PytestUnraisableExceptionWarning")
"""An exception may strike between the creation of a coroutine and the first line that looks after it."""


@NEVER_BEGUN
def test_transactions_work_after_exceptions_at_random_lines(client, portal):
    rng, interrupted = random.Random(1), 0
    calls = [
        lambda: client.put("key", "1"),
        lambda: client.entry("key"),
        lambda: client.items("k"),
        lambda: client.transaction(when=Absent("key"), then=Put("key", "2"), otherwise=Get("key")),
        lambda: client.update("key", lambda value: "3"),
    ]
    client.put("key", "")
    while interrupted < (5000 if LONG else 200):
        try:
            with at_line(rng.randint(1, 500), interrupt):
                rng.choice(calls)()
        except Interrupted:
            interrupted += 1
        if rng.random() < 0.1:
            revision = client.put("key", str(interrupted))
            assert client.entry("key")[1:3] == (str(interrupted).encode(), revision)
    wait_until(lambda: tasks_of(portal) == 0, "no coroutine goes on")
    gc.collect()  # a coroutine that was never begun must not warn in a later test


def test_ctrl_c_ends_a_call_that_waits(portal):
    former = signal.signal(signal.SIGALRM, lambda *_: interrupt())
    signal.setitimer(signal.ITIMER_REAL, 0.2)
    try:
        with pytest.raises(Interrupted):
            portal.run(Signal().wait(3600))
    finally:
        signal.signal(signal.SIGALRM, former)
    wait_until(lambda: tasks_of(portal) == 0, "its coroutine has been cancelled")


def test_ctrl_c_that_comes_just_before_the_wait_ends_it(portal):
    """Its handler can run only when the thread goes on."""
    finished = []

    async def wait():
        _thread.interrupt_main(signal.SIGALRM)
        await Signal().wait(10)
        finished.append(True)

    former = signal.signal(signal.SIGALRM, lambda *_: interrupt())
    try:
        with pytest.raises(Interrupted):
            portal.run(wait())
    finally:
        signal.signal(signal.SIGALRM, former)
    assert not finished


# ---- calls in callbacks, and without threads -------------------------------------------------------------------------


def test_call_in_a_futures_callback_is_refused_at_once(client):
    refusals = SimpleQueue()

    def call(future):
        try:
            client.entry("key")
        except NotApplied as error:
            refusals.put(error.code)

    with in_one_message(client):  # so that it is not done before it has its callback
        client.set_async("key", "1").add_done_callback(call)
    assert refusals.get(timeout=10) == "FAILED_PRECONDITION"


def test_call_in_the_loops_own_thread_is_refused_at_once(client, portal):
    async def call():
        client.transaction(then=Get("key"))

    with pytest.raises(NotApplied, match="callback must not wait for a call"):
        portal.run(call())


def test_only_background_work_needs_a_thread(client, portal):
    client.put("key", "1")
    with mock.patch("_thread.start_new_thread", side_effect=RuntimeError("can't start new thread")):
        assert client.transaction(then=Get("key"))
        with pytest.raises(NotApplied, match="can't start new thread; nothing was done"):
            portal.run(Signal().wait(0))
    portal.run(Signal().wait(0))


def test_exit_in_a_coroutine_leaves_the_loop_to_the_others(client, portal):
    async def leave():
        raise SystemExit(3)

    with pytest.raises(SystemExit):
        portal.run(leave())
    client.put("key", "2")


def test_close_ends_the_calls_of_other_threads(cluster):
    client, outcomes = Client(cluster.addresses), SimpleQueue()

    async def wait():
        outcomes.put("waits")
        await Signal().wait()

    def call():
        try:
            client._portal.run(wait())
        except NotApplied as error:
            outcomes.put(error.code)

    thread = threading.Thread(target=call)
    thread.start()
    assert outcomes.get(timeout=10) == "waits"
    client.close()
    assert outcomes.get(timeout=10) == "CANCELLED"
    thread.join(10)
    with pytest.raises(NotApplied, match="the client is closed"):
        client.transaction(then=Get("key"))


@pytest.mark.parametrize("closer", ["a callback", "another thread"])
def test_outcome_of_a_write_in_flight_is_unknown_if_the_client_is_closed(cluster, monkeypatch, closer):
    """Even if a callback still occupies the client's thread, which has to end the write."""
    monkeypatch.setattr(driver, "CLOSE_S", 0.01)
    monkeypatch.setattr("raftkv.client.runtime.background._END_S", 0.05)
    client, outcomes, begun, closed = Client(cluster.addresses), SimpleQueue(), threading.Event(), threading.Event()
    client.put("key", "1")
    cluster.next_calls(hang)

    def put():
        with pytest.raises(Error) as caught:
            client.put("key", "2")
        outcomes.put(type(caught.value))

    def callback():
        begun.set()
        if closer == "a callback":
            client.close()
        else:
            closed.wait(10)

    thread = threading.Thread(target=put)
    thread.start()
    wait_until(lambda: cluster.machine.get(b"key") == b"2", "the write was applied")
    client._driver.worker.post(callback)
    assert begun.wait(10)
    if closer == "another thread":
        client.close()
        closed.set()
    assert outcomes.get(timeout=10) is OutcomeUnknown
    thread.join(10)


def test_response_that_arrives_just_before_the_end_is_returned(portal):
    """It may say that the outcome is unknown."""
    callbacks, is_busy, go_on = SimpleQueue(), threading.Event(), threading.Event()

    def be_busy():
        is_busy.set()
        go_on.wait(10)

    async def wait_for_response():
        callbacks.put((response := Signal()).set)
        await response.wait()
        return response.value

    with ThreadPoolExecutor() as pool:
        call = pool.submit(portal.run, wait_for_response())
        callback = callbacks.get(timeout=10)
        portal.store.background.call_soon(be_busy)
        assert is_busy.wait(10)
        callback("answer")
        portal.store.cluster.worker.end()
        go_on.set()
        assert call.result(10) == "answer"


def test_close_ends_a_thread_that_has_only_just_been_started(cluster, monkeypatch):
    monkeypatch.setattr("raftkv.client.runtime.background._END_S", 0.05)
    client, starting, outcomes = Client(cluster.addresses), SimpleQueue(), SimpleQueue()

    def call():
        try:
            client._portal.run(Signal().wait(3600))
        except NotApplied as error:
            outcomes.put(error.code)

    with mock.patch("_thread.start_new_thread", side_effect=lambda run, args: starting.put(partial(run, *args))):
        threading.Thread(target=call).start()
        run_loop = starting.get(timeout=10)
        client.close()
    thread = threading.Thread(target=run_loop, daemon=True)
    thread.start()
    thread.join(10)
    assert not thread.is_alive()
    assert outcomes.get(timeout=10) == "CANCELLED"
