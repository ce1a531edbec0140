"""Measures how soon an event reaches its watchers when a node has thousands of them.

    python -m benchmarks.watchers [--watchers 10000] [--writes 1000] [--seconds 10]

One of three nodes has the watchers, each of a key of its own, on streams of etcd's API. A client writes these keys at a
fixed rate. Latency counts from the moment when a write was due until its event has arrived. One more stream watches all
keys, and its client never reads. Exit status 0 if every event arrived, and 99% of them within 20 ms.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from itertools import batched
from pathlib import Path
from typing import Any, Final

import grpc.aio

from benchmarks.machine import memory_mb
from benchmarks.rows import percentile
from raftkv import AsyncClient
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.standalone import StandaloneCluster, StandaloneNode

PROMISED_MS: Final = 20.0
_WATCHES_PER_STREAM: Final = 100
_STREAMS_PER_CONNECTION: Final = 10
_LATEST_S: Final = 10.0
"""An event that takes longer is missing."""


def key(number: int) -> bytes:
    return b"watched-%08d" % number


class Watchers:
    """The watching clients of one node."""

    def __init__(self, address: str, stack: AsyncExitStack) -> None:
        self.arrivals: dict[float, float] = {}
        """When the event of each write has arrived, by the time when the write was due."""
        self._address = address
        self._stack = stack
        self._tasks: list[asyncio.Task[None]] = []
        self._channels: list[Any] = []

    async def watch(self, requests: list[rpc.WatchRequest], reads: bool = True) -> None:
        """Open a stream with these watches, and follow it."""
        if len(self._tasks) % _STREAMS_PER_CONNECTION == 0:
            options = [("grpc.use_local_subchannel_pool", 1)]
            self._channels.append(
                await self._stack.enter_async_context(grpc.aio.insecure_channel(self._address, options=options))
            )
        call = self._channels[-1].stream_stream(
            "/etcdserverpb.Watch/Watch",
            request_serializer=rpc.WatchRequest.SerializeToString,
            response_deserializer=rpc.WatchResponse.FromString,
        )()
        for request in requests:
            await call.write(request)
        for _ in requests:
            assert (await call.read()).created
        self._tasks.append(asyncio.create_task(self._follow(call) if reads else asyncio.sleep(1e9)))

    async def _follow(self, call: Any) -> None:
        while response := await call.read():
            now = time.perf_counter()
            self.arrivals.update((float(event.kv.value.split()[0]), now) for event in response.events)


def create(key: bytes, range_end: bytes = b"") -> rpc.WatchRequest:
    return rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=key, range_end=range_end))


async def write(client: AsyncClient, watchers: int, rate: int, seconds: float) -> dict[float, float]:
    """Write the watched keys in turn, by the clock. Returns when each write was acknowledged, by when it was due."""

    async def write_one(number: int, due: float) -> tuple[float, float]:
        await client.set(key(number * 7919 % watchers), f"{due} ".ljust(100, "x"))
        return due, time.perf_counter()

    began = time.perf_counter()
    writes = []
    for number in range(int(rate * seconds)):
        due = began + number / rate
        if (wait := due - time.perf_counter()) > 0:
            await asyncio.sleep(wait)
        writes.append(asyncio.create_task(write_one(number, due)))
    return dict(await asyncio.gather(*writes))


async def measure(cluster: StandaloneCluster, node: StandaloneNode, count: int, rate: int, seconds: float) -> bool:
    """Whether the promise holds. Prints the figures."""
    before = memory_mb(node.pid)
    async with AsyncExitStack() as stack:
        watchers = Watchers(node.address, stack)
        await watchers.watch([create(b"\0", b"\0")], reads=False)
        for numbers in batched(range(count), _WATCHES_PER_STREAM):
            await watchers.watch([create(key(i)) for i in numbers])
        opened = memory_mb(node.pid)
        client = await stack.enter_async_context(AsyncClient(cluster.addresses, timeout=30.0))
        await write(client, count, rate, 1.0)  # warm up
        await asyncio.sleep(0.5)
        watchers.arrivals.clear()
        written = await write(client, count, rate, seconds)
        until = time.monotonic() + _LATEST_S
        while len(watchers.arrivals) < len(written) and time.monotonic() < until:
            await asyncio.sleep(0.05)
        after = memory_mb(node.pid)
    events = watchers.arrivals
    print(f"{count:,} watchers, {rate:,} writes a second: {len(events):,} events for {len(written):,} writes")
    _show("from the write to its acknowledgement", [written[due] - due for due in written])
    _show("from the acknowledgement to the event", [max(events[due] - written[due], 0.0) for due in events])
    p99 = _show("from the write to the event", [events[due] - due for due in events])
    print(f"memory of the node: {before:.0f} MB, with the watchers {opened:.0f} MB, after the writes {after:.0f} MB")
    return len(events) == len(written) and p99 <= PROMISED_MS


def _show(name: str, seconds: list[float]) -> float:
    """Print a line; return the 99th percentile."""
    median, p99, longest = (percentile(sorted(seconds), share) * 1000 for share in (0.5, 0.99, 1.0))
    print(f"{name}: median {median:.1f} ms, 99th percentile {p99:.1f} ms, longest {longest:.1f} ms")
    return p99


def main() -> int:
    parser = argparse.ArgumentParser(description="the latency of events with thousands of watchers on a node")
    parser.add_argument("--watchers", type=int, default=10_000)
    parser.add_argument("--writes", type=int, default=1_000, help="a second")
    parser.add_argument("--seconds", type=float, default=10.0)
    parser.add_argument("--at", choices=("follower", "leader"), default="follower", help="which node has the watchers")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, StandaloneCluster(Path(directory), 3) as cluster:
        cluster.start()
        leader = cluster.leader()
        node = leader if options.at == "leader" else cluster.followers()[0]
        is_kept = asyncio.run(measure(cluster, node, options.watchers, options.writes, options.seconds))
    return 0 if is_kept else 1


if __name__ == "__main__":
    sys.exit(main())
