"""However a watch or a mirror ends, it leaves no thread or connection behind, and blocks no caller."""

import asyncio
import gc
import random
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from raftkv import AsyncClient, Client, NotApplied, Put
from raftkv.client.watches.hub import hub_of
from tests.support.interrupts import Interrupted, at_line, interrupt
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, free_port, wait_until


def wait_for_no_watcher(client):
    async def count():
        return len(hub_of(client._portal.store)._watchers)

    wait_until(lambda: not client._portal.run(count()), "no watcher is left")


def test_block_that_fails_ends_its_watch_and_mirror(client):
    with pytest.raises(ZeroDivisionError), client.watch("k"), client.mirror("k"):
        _ = 1 / 0
    wait_for_no_watcher(client)


def test_watch_that_is_forgotten_ends(client):
    client.set("k", "")
    for _ in client.watch("k", state=True):
        break
    wait_for_no_watcher(client)


def test_closing_a_watch_ends_its_iteration(client):
    with ThreadPoolExecutor() as threads, client.watch("k") as watch:
        listing = threads.submit(list, watch)
        watch.close()
        assert listing.result(20) == []


def test_closing_the_client_ends_all_waits(client):
    with ThreadPoolExecutor() as threads:
        watch = client.watch("k")
        waiting = threads.submit(watch.next)
        mirror = client.mirror("k")
        client.close()
        for call in (waiting.result, mirror.refresh, watch.next, lambda: client.watch("k")):
            with pytest.raises(NotApplied, match="the client is closed"):
                call()
        watch.close()
        mirror.close()


def test_watch_and_mirror_fail_in_time_if_no_member_responds():
    with Client([f"127.0.0.1:{free_port()}"], timeout=0.3) as client:
        for begin in (lambda: client.watch("k"), lambda: client.watch("k", revision=1), client.mirror):
            with pytest.raises(NotApplied, match="no member responds"):
                begin()


def test_connection_ends_with_the_client(client):
    of_other_tests = {*threading.enumerate()}
    client.watch("k")
    client.close()
    wait_until(
        lambda: "stream" not in [thread.name for thread in {*threading.enumerate()} - of_other_tests],
        "the connections have ended",
    )


@slow_test
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # interrupted before it was handed over
def test_interrupts_lose_and_repeat_no_event(client):
    rng, events = random.Random(1), []
    with client.watch("interrupted") as watch:
        for number in range(200):
            client.set_async("interrupted", str(number))
            while len(events) <= number:
                try:
                    with at_line(rng.randrange(1, 150), interrupt):
                        events += [watch.next(20)]
                except Interrupted:
                    pass
    assert [int(event.value) for event in events] == list(range(200))
    gc.collect()  # a coroutine that was never begun must not warn in a later test


def test_next_returns_an_event_that_an_earlier_read_has_just_delivered(client):
    """An interrupted read may still deliver events while the next one begins. Here the interrupt itself reads."""

    def read_first_of_two():
        client.transaction(then=[Put("late/a", ""), Put("late/b", "")])
        assert watch.next(20).key == b"late/a"

    with client.watch(prefix="late/") as watch:
        for line in range(1, 20):
            with at_line(line, read_first_of_two):
                event = watch.next(20)
            assert event.key == b"late/b"


def test_reader_skips_no_event_while_the_watch_is_being_closed(client):
    def read():
        with suppress(NotApplied):
            keys.append(watch.next(20).key)

    for line in range(1, 12):
        watch = client.watch(prefix="closing/")
        client.transaction(then=[Put("closing/a", ""), Put("closing/b", "")])
        keys = [watch.next(20).key]
        client.set("closing/c", "")
        with at_line(line, read):
            watch.close()
        assert keys in ([b"closing/a"], [b"closing/a", b"closing/b"])


def test_two_waiting_threads_get_one_event_each_of_a_transaction(client):
    with ThreadPoolExecutor(2) as pool, client.watch(prefix="pair/") as watch:
        for _ in range(10):
            readers = [pool.submit(watch.next) for _ in range(2)]
            client.transaction(then=[Put("pair/a", ""), Put("pair/b", "")])
            assert {reader.result(20).key for reader in readers} == {b"pair/a", b"pair/b"}


async def test_cancelled_task_loses_no_event(addresses):
    async with AsyncClient(addresses) as client, client.watch("cancelled") as watch:
        waiting = asyncio.create_task(watch.next())
        await asyncio.sleep(0)
        waiting.cancel()
        await asyncio.wait([waiting])
        assert waiting.cancelled()
        await client.set("cancelled", "1")
        assert (await watch.next(20)).value == b"1"
        waiting = asyncio.create_task(watch.next())
    with pytest.raises(NotApplied):
        await waiting


FORK = """
import os, sys
from raftkv import Client, NotApplied

client = Client(sys.argv[1:])
watch, mirror = client.watch("fork"), client.mirror("fork")
client.set("fork", "1")
if not os.fork():
    for call in (watch.next, mirror.refresh, lambda: client.watch("fork")):
        try:
            call()
        except NotApplied as error:
            assert "before a fork" in str(error)
    watch.close()
    mirror.close()
    sys.exit()
assert not os.wait()[1]
assert watch.next(20).value == b"1"
"""
ENDS = """
import sys, threading
from raftkv import Client

client = Client(sys.argv[1:])
watch, mirror = client.watch("end"), client.mirror("end", print)
threading.Thread(target=watch.next, daemon=True).start()
"""
ASYNC_ENDS = """
import asyncio, sys
from raftkv import AsyncClient

async def main():
    client = AsyncClient(sys.argv[1:])
    watch, mirror = await client.watch("end"), await client.mirror("end", print)
    asyncio.create_task(watch.next())

asyncio.run(main())
"""


@pytest.mark.parametrize("program", [FORK, ENDS, ASYNC_ENDS], ids=["fork", "end", "end of asyncio"])
def test_process_ends_quietly(addresses, program):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program, *addresses]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
