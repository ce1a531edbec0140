"""The client keeps working when an exception, or another call of the same client, interrupts a call at any line."""

import asyncio
import concurrent.futures
import gc
import os
import random
import signal
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, as_completed, wait

import pytest

import raftkv.client
import raftkv.common.rpc
from raftkv import AsyncClient, Client
from tests.support.fake_cluster import FakeCluster
from tests.support.interrupts import Interrupted, at_line, interrupt
from tests.support.long_tests import LONG, slow_test, slow_variants

INTERRUPTS = int(os.environ.get("RAFTKV_INTERRUPTS", 5000 if LONG else 300))
"""How many exceptions strike calls at random lines."""
LONGEST_CALL = 350
"""Lines of the library that the caller's thread executes in most calls, at most."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[FakeCluster]:
    with FakeCluster() as cluster:
        yield cluster


def calls(client: Client, rng: random.Random) -> list[Callable[[], object]]:
    """Each kind of call, the frequent ones several times."""
    key = rng.choice("abc")
    often: list[Callable[[], object]] = [
        lambda: client.set(key, "1"),
        lambda: client.get(key),
        lambda: client.set_async(key, "2").result(),
    ]
    return [
        *often * 4,
        lambda: client.delete(key),
        lambda: client.set_if_absent(key, "3"),
        lambda: client.compare_and_set(key, "1", "2"),
        lambda: client.keys(key),
        lambda: client.set_async(key, "4").cancel(),
        lambda: wait([client.get_async(key), client.set_async(key, "5")]),
        client.status,
        client.members,
    ]


@pytest.mark.timeout(60 + INTERRUPTS)
@pytest.mark.parametrize("seed", range(-(-INTERRUPTS // 5000)))
def test_client_works_after_exceptions_at_random_lines(cluster: FakeCluster, seed: int) -> None:
    rng, interrupted, of_other_tests = random.Random(seed), 0, {*threading.enumerate()}
    with Client(cluster.addresses) as client:
        client.set("count", "0")
        while interrupted < min(INTERRUPTS, 5000):
            call, line = rng.choice(calls(client, rng)), rng.randint(1, LONGEST_CALL)
            try:
                with at_line(line, interrupt):
                    call()
            except Interrupted:
                interrupted += 1
            if rng.random() < 0.1:
                assert client.compare_and_set("count", client.get("count") or b"", str(interrupted)), f"seed {seed}"
        threads = [thread for thread in {*threading.enumerate()} - of_other_tests if thread.name == "stream"]
    for thread in threads:
        thread.join(10)
        assert not thread.is_alive()


@pytest.mark.parametrize("package", [raftkv.client, raftkv.common.rpc])
def test_client_can_be_called_while_it_is_inside_a_call(cluster: FakeCluster, package: object) -> None:
    """As a signal handler or a finalizer makes it, at each line; also while the thread holds the lock of the stream."""
    with Client(cluster.addresses, timeout=30) as client:
        client.set("outer", "")
        for line in range(1, LONGEST_CALL, 1 if LONG else 7):
            with at_line(line, lambda line=line: client.set("inner", str(line)), package):  # type: ignore[misc, arg-type]
                client.set("outer", str(line))
            assert client.get("outer") == str(line).encode()


@pytest.mark.parametrize("look", [lambda futures: wait(futures).done, as_completed])
@slow_variants
def test_client_can_be_called_while_wait_looks_at_its_futures(
    cluster: FakeCluster, look: Callable[[list[Future[None]]], Iterable[Future[None]]]
) -> None:
    """`wait` and `as_completed` lock their futures, and none may become done unnoticed while the call gets a
    response."""
    with Client(cluster.addresses, timeout=30) as client:
        for line in range(1, 100, 1 if LONG else 3):
            futures = [client.set_async("outer", "") for _ in range(4)]
            with at_line(line, lambda: client.set_async("inner", "").result(), concurrent.futures):
                assert set(look(futures)) == set(futures)


@slow_test
def test_client_works_after_signals_at_any_moment(cluster: FakeCluster) -> None:
    """Not only between lines of the library, but also in what it calls."""
    count, rng = 0, random.Random(1)
    former = signal.signal(signal.SIGVTALRM, lambda *_: interrupt())
    gc.disable()  # Python ignores an exception in a finalizer, and then the inner loop would never end
    try:
        with Client(cluster.addresses) as client:
            client.set("key", "")
            while count < (1000 if LONG else 100):
                try:
                    signal.setitimer(signal.ITIMER_VIRTUAL, rng.uniform(0.0001, 0.002))
                    while True:
                        client.set("key", str(count))
                except Interrupted:
                    count += 1
            client.set("key", "last")
            assert client.get("key") == b"last"
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, former)
        gc.enable()


def test_asyncio_client_works_after_exceptions_at_random_lines(cluster: FakeCluster) -> None:
    """They end the loop's run, and the program may run it again."""
    rng, loop, interrupted = random.Random(1), asyncio.new_event_loop(), 0
    client = AsyncClient(cluster.addresses, timeout=30)
    while interrupted < (1000 if LONG else 100):
        task = loop.create_task(client.set("key", str(interrupted)))
        task.add_done_callback(lambda task: task.cancelled() or task.exception())  # which nobody else asks for
        try:
            with at_line(rng.randint(1, LONGEST_CALL), interrupt):
                loop.run_until_complete(task)
        except Interrupted:
            interrupted += 1
            if task.done():  # asyncio may have scheduled the end of that run, which would end the next one
                loop.stop()
                loop.run_forever()
        if rng.random() < 0.2:
            loop.run_until_complete(client.set("key", "next"))
            assert loop.run_until_complete(client.get("key")) == b"next"
    loop.run_until_complete(client.close())
    loop.run_until_complete(loop.shutdown_default_executor())
    loop.close()
