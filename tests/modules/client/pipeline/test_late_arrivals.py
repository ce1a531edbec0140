"""A write that the client has sent and given up is never applied after a later write."""

import asyncio
import threading
from contextlib import suppress
from dataclasses import replace

import grpc
import pytest

import raftkv.client.client
from raftkv.client.async_client import AsyncClient
from raftkv.client.client import Client, OutcomeUnknown
from raftkv.client.pipeline.calls import PendingCall
from tests.modules.client.pipeline.together import LONG, in_one_message, script
from tests.modules.client.timeouts import timeout_of
from tests.support.fake_cluster import FakeCluster, wait_for
from tests.support.processes import wait_until

# ---- the three ways in, each as itself, against a cluster ------------------------------------------------------------


class Network:
    """Delays the next message to the leader, as a buffer in the network can: it arrives after its stream, and the
    client that sent it, have ended."""

    def __init__(self, cluster: FakeCluster) -> None:
        self._cluster = cluster
        self.release = threading.Event()
        self.has_taken_it = script(cluster, wait_for(self.release))

    def cut(self) -> None:
        """The stream ends."""
        stream = self._cluster.leader.last_stream
        assert stream is not None
        stream.end(grpc.StatusCode.UNAVAILABLE, "connection reset by the test")

    def let_it_arrive(self) -> None:
        before = len(self._cluster.arrived)
        self.release.set()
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


def test_interrupted_write_is_not_applied_late(
    cluster: FakeCluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_waiting, broken_off = threading.Event(), threading.Event()

    class Interrupted(PendingCall):
        def wait(self, seconds: float) -> bool:
            """Ctrl-C, in the thread that waits."""
            is_waiting.set()
            broken_off.wait(seconds)
            raise KeyboardInterrupt

    def write() -> None:
        with pytest.raises(KeyboardInterrupt):
            client.set("key", "old")

    client.set("key", "start")
    network = Network(cluster)
    with in_one_message(client), monkeypatch.context() as patched:
        first = client.set_async("other", "")
        patched.setattr(raftkv.client.client, "PendingCall", Interrupted)
        writer = threading.Thread(target=write)
        writer.start()
        wait_until(is_waiting.is_set, "both are submitted")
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
        first = client.set_async("other", "")
        with timeout_of(client, 0.5):
            old = client.set_async("key", "old")
    wait_until(network.has_taken_it, "both are on their way")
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
        first = client.set_async("other", "")
        old = client.set_async("key", "older")
    wait_until(network.has_taken_it, "both are on their way")
    client._driver._session._max_calls = 1
    held = Network(cluster)
    limits, cluster.limits = cluster.limits, replace(cluster.limits, max_value_bytes=3)
    network.cut()
    error = old.exception(LONG)
    assert isinstance(error, OutcomeUnknown)
    assert "5 bytes" in str(error)
    new = client.set_async("key", "new")

    with pytest.raises(TimeoutError):  # the first one has no response yet
        new.result(0.2)
    cluster.limits = limits
    held.release.set()
    assert first.result(LONG) is None
    assert new.result(LONG) is None
    network.let_it_arrive()
    assert client.get("key") == b"new"
