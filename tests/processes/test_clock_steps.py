"""The timers of nodes and clients go on while the wall clock is stepped again and again."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv import Error
from raftkv.client.internal import run_on_store, touch_lease
from raftkv.tools.local.process import wait_until
from tests.support.long_tests import slow_test
from tests.support.standalone import StandaloneCluster
from tests.support.wall_clock import in_both_directions, needs_preloading, run_with_own_clock, stepping_clock

pytestmark = [slow_test, needs_preloading]

TTL = 4
INTERVAL = 0.5
RUNS = 4 * TTL + 1
"""A schedule needs twice the TTL for this many runs."""


def hold_and_repeat(cluster):
    def run():
        runs.append(time.monotonic())
        if len(runs) == RUNS:
            stop.set()

    runs = []
    stop = threading.Event()
    with cluster.client() as client, client.lock("blocking", ttl=TTL) as lock:
        client.every("blocking schedule", INTERVAL, run, stop=stop)
        assert not lock.lost.is_set()
    return runs


async def hold_and_repeat_in_asyncio(cluster):
    async def run():
        runs.append(time.monotonic())
        if len(runs) == RUNS:
            stop.set()

    runs = []
    stop = asyncio.Event()
    async with cluster.async_client() as client, client.lock("asyncio", ttl=TTL) as lock:
        await client.every("asyncio schedule", INTERVAL, run, stop=stop)
        assert not lock.lost.is_set()
    return runs


def check_renewals_and_schedules(cluster):
    with ThreadPoolExecutor(1) as pool:
        in_asyncio = pool.submit(asyncio.run, hold_and_repeat_in_asyncio(cluster))
        for runs in hold_and_repeat(cluster), in_asyncio.result():
            assert runs[-1] - runs[0] >= 0.9 * INTERVAL * (RUNS - 1)


def check_expiry(cluster):
    with cluster.client() as client:
        began = time.monotonic()
        client.put("with a lease", "", lease=run_on_store(client, touch_lease, "never renewed", TTL))
        client.set("with a ttl", "", ttl=TTL)
        wait_until(lambda: len(client.keys("with a")) < 2, "a key expires", 60)
        assert time.monotonic() - began >= TTL
        wait_until(lambda: not client.keys("with a"), "both keys expire", 60)


def check_election(cluster):
    leader = cluster.leader()
    leader.pause()  # its connections stay open, so only a timeout reveals this
    with cluster.client(timeout=60) as client:
        client.set("after the election", "")
    leader.resume()


def check_timeouts(cluster):
    async def get():
        async with cluster.async_client(timeout=1) as client:
            await client.get("key")

    def assert_times_out(call):
        began = time.monotonic()
        with pytest.raises(Error):
            call()
        assert time.monotonic() - began >= 0.5

    for node in cluster.nodes:
        node.pause()
    with cluster.client(timeout=1) as client:
        assert_times_out(lambda: client.get("key"))
        assert_times_out(lambda: client.get_async("key").result())
        assert_times_out(lambda: asyncio.run(get()))


def run_during_steps(step_s):
    with StandaloneCluster(Path("cluster").resolve(), settings={"ELECTION_TIMEOUT": 2}) as cluster:
        cluster.start()
        term = cluster.leader().status(60).term
        with stepping_clock(step_s):
            check_renewals_and_schedules(cluster)
            check_expiry(cluster)
            assert cluster.leader().status(60).term == term, "the heartbeats have stopped"
            check_election(cluster)
            check_timeouts(cluster)


@in_both_directions
def test_timers_ignore_steps_of_the_wall_clock(tmp_path, step_s):
    run_with_own_clock(tmp_path, run_during_steps, step_s)
