"""A write that the client has sent and given up is never applied after a later write."""

from __future__ import annotations

import asyncio
import threading
from contextlib import suppress
from dataclasses import replace

import grpc
import pytest

import raftkv.client.client
from raftkv.client.async_client import AsyncClient
from raftkv.client.client import Client, OutcomeUnknown
from raftkv.client.pipeline.calls import GET, BlockingCall
from raftkv.protocol.operations import Code
from tests.client.pipeline.together import LONG, in_one_message, submit
from tests.support.compiled import plain_only
from tests.support.fake_cluster import FakeCluster, hang_undone, wait_for
from tests.support.processes import wait_until

# ---- the three ways in, each as itself, against a cluster ------------------------------------------------------------


class Network:
    """Delays the next message to the leader, as a buffer in the network can: it arrives after its stream, and the
    client that sent it, have ended."""

    def __init__(self, cluster: FakeCluster) -> None:
        self._cluster = cluster
        self._release = threading.Event()
        cluster.next_calls(wait_for(self._release))

    def has_taken_it(self) -> bool:
        return not self._cluster._script

    def cut(self) -> None:
        """The stream ends."""
        stream = self._cluster.leader.last_stream
        assert stream is not None
        stream.end(grpc.StatusCode.UNAVAILABLE, "connection reset by the test")

    def let_it_arrive(self) -> None:
        before = len(self._cluster.arrived)
        self._release.set()
        wait_until(lambda: len(self._cluster.arrived) > before, "what was held back has arrived")


def test_cancelled_write_of_a_task_is_not_applied_late(cluster: FakeCluster) -> None:
    async def play() -> bytes | None:
        async with AsyncClient(cluster.addresses, timeout=LONG) as client:
            await client.set("key", "start")
            network = Network(cluster)
            first = asyncio.create_task(client.set("other", ""))
            old = asyncio.create_task(client.set("key", "old"))  # in the same message
            await asyncio.to_thread(wait_until, network.has_taken_it, "both are on their way")
            old.cancel()
            with suppress(asyncio.CancelledError):
                await old
            network.cut()
            await client.set("key", "new")
            await first
            await asyncio.to_thread(network.let_it_arrive)
            return await client.get("key")

    assert asyncio.run(play()) == b"new"


@plain_only
def test_interrupted_write_is_not_applied_late(
    cluster: FakeCluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    broken_off = threading.Event()

    class Interrupted(BlockingCall):
        __slots__ = ()

        def wait(self, seconds: float) -> bool:
            """Ctrl-C, in the thread that waits."""
            broken_off.wait(seconds)
            raise KeyboardInterrupt

    def write() -> None:
        with pytest.raises(KeyboardInterrupt):
            client.set("key", "old")

    client.set("key", "start")
    network = Network(cluster)
    with in_one_message(client), monkeypatch.context() as patched:
        patched.setattr(raftkv.client.client, "BlockingCall", Interrupted)
        first = submit(client, Code.SET, b"other")
        writer = threading.Thread(target=write)
        writer.start()
        wait_until(lambda: len(client._pipeline._outbox.writes) == 2, "both are submitted")
    wait_until(network.has_taken_it, "both are on their way")
    broken_off.set()
    writer.join()
    network.cut()
    client.set("key", "new")
    network.let_it_arrive()
    assert client.get("key") == b"new"
    assert first.result(LONG) is None


def test_timed_out_write_is_not_applied_late(cluster: FakeCluster, client: Client) -> None:
    client.set("key", "start")
    network = Network(cluster)
    with in_one_message(client):
        first = submit(client, Code.SET, b"other")
        old = submit(client, Code.SET, b"key", b"old", seconds=0.5)
    wait_until(network.has_taken_it, "both are on their way")
    cluster.next_calls(hang_undone)
    submit(client, GET, b"key", seconds=0.5)  # whose end makes the client look whose time is over, too

    assert isinstance(old.exception(LONG), OutcomeUnknown)
    network.cut()
    assert client.set_async("key", "new").result(LONG) is None
    network.let_it_arrive()
    assert client.get("key") == b"new"
    assert first.result(LONG) is None


def test_write_refused_by_a_new_leader_is_not_applied_late(cluster: FakeCluster, client: Client) -> None:
    """It takes shorter values than the leader before it; what that one was sent may still arrive there."""
    client.set("key", "start")
    network = Network(cluster)
    with in_one_message(client):
        first = submit(client, Code.SET, b"other")
        old = submit(client, Code.SET, b"key", b"older")
    wait_until(network.has_taken_it, "both are on their way")
    client._pipeline._outbox.max_calls = 1
    held = Network(cluster)
    limits, cluster.limits = cluster.limits, replace(cluster.limits, max_value_bytes=3)
    network.cut()
    error = old.exception(LONG)
    assert isinstance(error, OutcomeUnknown)
    assert "5 bytes" in str(error)
    new = submit(client, Code.SET, b"key", b"new")

    with pytest.raises(TimeoutError):  # the first one is not answered yet
        new.result(0.2)
    cluster.limits = limits
    held._release.set()
    assert first.result(LONG) is None
    assert new.result(LONG) is None
    network.let_it_arrive()
    assert client.get("key") == b"new"
