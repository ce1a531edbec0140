"""Measures what each operation, key, client, watcher and lease costs a node, and how this cost changes with ten times
as many of them.

    python -m benchmarks.growth [--only keys,clients,watchers,leases,log] [--writes N] [--data DIRECTORY]

Each line has the cost for the smaller and for the larger number, and their ratio: 1 if ten times as many cost ten times
as much. Costs are processor time of a single node, which depends less on other programs than time on the clock does.
`log` adds N small writes (10,000,000) to the log of a node, one in each entry, and starts it again.
"""

import argparse
import asyncio
import multiprocessing
import random
import sys
import tempfile
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, contextmanager
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, Final, Self

import grpc.aio

from benchmarks.long_log import lengthen
from benchmarks.machine import cpu_seconds, memory_mb
from benchmarks.watchers import Watchers, create, key
from raftkv import AsyncClient, Client
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.tools.local.process import wait_until
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.standalone import StandaloneCluster, StandaloneNode

type Costs = dict[str, float]
"""What was measured, with its unit -> the cost."""

_VALUE: Final = b"v" * 100
_IN_FLIGHT: Final = 1000
_READS: Final = 100_000
_RANGES: Final = 300
_RANGE_KEYS: Final = 1000
_CALLS: Final = 20_000
_CLIENTS_IN_GROUP: Final = 100
_WRITING_IN_GROUP: Final = 10
"""So many clients write at the same time."""
_IDLE_S: Final = 3.0
_WATCHES_IN_STREAM: Final = 100
_START_S: Final = 3600.0
_LOG_KEYS: Final = 1_000_000
"""The writes of a long log change so many keys."""


class Meter:
    """Divides what the node's process spends in a `with` block."""

    def __init__(self, node: StandaloneNode) -> None:
        self.node = node
        self.costs: Costs = {}

    @contextmanager
    def cpu(self, name: str, count: float) -> Iterator[None]:
        """Microseconds of processor time for each of `count`."""
        before = cpu_seconds(self.node.pid)
        yield
        self.costs[f"{name}, us"] = (cpu_seconds(self.node.pid) - before) * 1e6 / count

    @contextmanager
    def memory(self, name: str, count: float) -> Iterator[None]:
        """Bytes of resident memory for each of `count`."""
        before = memory_mb(self.node.pid)
        yield
        self.costs[f"{name}, bytes"] = (memory_mb(self.node.pid) - before) * 1e6 / count


def _in_flight(begin: Callable[[int], Any], count: int) -> None:
    """Begin `count` calls, and keep up to _IN_FLIGHT of them pending."""
    waiting: deque[Any] = deque()
    for number in range(count):
        waiting.append(begin(number))
        if len(waiting) == _IN_FLIGHT:
            waiting.popleft().result()
    for future in waiting:
        future.result()


def _unary(channel: Any, method: str, request: type, response: type) -> Any:
    return channel.unary_unary(
        f"/etcdserverpb.{method}",
        request_serializer=request.SerializeToString,
        response_deserializer=response.FromString,
    )


# ---- what is measured ------------------------------------------------------------------------------------------------


def keys(cluster: StandaloneCluster, count: int) -> Costs:
    node = cluster[1]
    meter = Meter(node)
    rng = random.Random(1)
    with Client(cluster.addresses, timeout=60.0) as client, grpc.insecure_channel(node.address) as channel:
        with meter.memory("memory of a key", count), meter.cpu("first write of a key", count):
            _in_flight(lambda number: client.set_async(key(number), _VALUE), count)
        with meter.cpu("write", _READS):
            _in_flight(lambda _: client.set_async(key(rng.randrange(count)), _VALUE), _READS)
        with meter.cpu("read", _READS):
            _in_flight(lambda _: client.get_async(key(rng.randrange(count))), _READS)
        ranges = _unary(channel, "KV/Range", rpc.RangeRequest, rpc.RangeResponse)

        def read_range() -> None:
            first = key(rng.randrange(count - _RANGE_KEYS))
            reply = ranges(rpc.RangeRequest(key=first, range_end=b"\0", limit=_RANGE_KEYS), wait_for_ready=True)
            assert len(reply.kvs) == _RANGE_KEYS

        read_range()
        with meter.cpu(f"range of {_RANGE_KEYS:,} keys", _RANGES):
            for _ in range(_RANGES):
                read_range()
        with meter.cpu("snapshot, for each key", count):
            client.backup(cluster.directory / "backup")
        node.kill()
        node.start()
        cluster.leader()
        meter.costs["start, for each key, us"] = cpu_seconds(node.pid) * 1e6 / count
        with meter.cpu("first range after the start, for each key", count):
            read_range()
    return meter.costs


def clients(cluster: StandaloneCluster, count: int) -> Costs:
    meter = Meter(cluster[1])
    for name in CONNECT:
        with ExitStack() as stack:
            with meter.memory(f"{name} client", count), meter.cpu(f"{name} client: connection and first write", count):
                groups = [stack.enter_context(_Group(name, cluster)) for _ in range(count // _CLIENTS_IN_GROUP)]
                _write_all(groups, count)
            with meter.cpu(f"{name} client: write", _CALLS):
                _write_all(groups, _CALLS)
            with meter.cpu(f"{name} client: idle second", _IDLE_S * count):
                time.sleep(_IDLE_S)
    return meter.costs


type Write = Callable[[bytes, bytes], Awaitable[object]]


async def _connect_natively(address: str, stack: AsyncExitStack) -> Write:
    client = await stack.enter_async_context(AsyncClient([address], timeout=60.0))
    return client.set


async def _connect_by_grpc(address: str, stack: AsyncExitStack) -> Write:
    options = [("grpc.use_local_subchannel_pool", 1)]
    put = _unary(
        await stack.enter_async_context(grpc.aio.insecure_channel(address, options=options)),
        *("KV/Put", rpc.PutRequest, rpc.PutResponse),
    )
    return lambda key, value: put(rpc.PutRequest(key=key, value=value))


CONNECT: Final = {"native": _connect_natively, "gRPC": _connect_by_grpc}


class _Group:
    """A process with some of the clients. A single one with a thousand native clients, each with a thread, would spend
    its time on switching between them."""

    def __init__(self, name: str, cluster: StandaloneCluster) -> None:
        context = multiprocessing.get_context("spawn")
        self.pipe, theirs = context.Pipe()
        arguments = name, cluster[1].address, theirs
        self._process = context.Process(target=_run_group, args=arguments, daemon=True)
        self._process.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.join()


def _write_all(groups: Sequence[_Group], count: int) -> None:
    """Write so many times, with all clients in turn. The groups take turns too, since many busy processes would slow
    down the node by their use of the processors' caches."""
    for group in groups:
        group.pipe.send(count // len(groups))
        group.pipe.recv()


def _run_group(name: str, address: str, pipe: Connection) -> None:
    async def run() -> None:
        async with AsyncExitStack() as stack:
            writes = [await CONNECT[name](address, stack) for _ in range(_CLIENTS_IN_GROUP)]
            while True:
                numbers = iter(range(pipe.recv()))

                async def lane(numbers: Iterator[int] = numbers) -> None:
                    for number in numbers:
                        await writes[number % len(writes)](key(number), _VALUE)

                await asyncio.gather(*(lane() for _ in range(_WRITING_IN_GROUP)))
                pipe.send(None)

    asyncio.run(run())


def watchers(cluster: StandaloneCluster, count: int) -> Costs:
    return asyncio.run(_watch(cluster, count))


async def _watch(cluster: StandaloneCluster, count: int) -> Costs:
    meter = Meter(cluster[1])
    async with AsyncExitStack() as stack:
        client = await stack.enter_async_context(AsyncClient(cluster.addresses, timeout=60.0))
        opened = Watchers(cluster[1].address, stack)
        with meter.memory("watcher", count), meter.cpu("watcher: creation", count):
            for first in range(0, count, _WATCHES_IN_STREAM):
                await opened.watch([create(key(number)) for number in range(first, first + _WATCHES_IN_STREAM)])
        numbers = iter(range(_CALLS))

        async def lane() -> None:
            for number in numbers:
                await client.set(key(number * 7919 % count), b"%d " % number)

        with meter.cpu("watcher: write and event", _CALLS):
            await asyncio.gather(*(lane() for _ in range(100)))
            while len(opened.arrivals) < _CALLS:
                await asyncio.sleep(0.01)
        with meter.cpu("watcher: idle second", _IDLE_S * count):
            await asyncio.sleep(_IDLE_S)
    return meter.costs


def leases(cluster: StandaloneCluster, count: int) -> Costs:
    meter = Meter(cluster[1])
    with grpc.insecure_channel(cluster[1].address) as channel, Client(cluster.addresses, timeout=60.0) as client:
        grant = _unary(channel, "Lease/LeaseGrant", rpc.LeaseGrantRequest, rpc.LeaseGrantResponse)
        put = _unary(channel, "KV/Put", rpc.PutRequest, rpc.PutResponse)
        with meter.memory("lease with a key", count), meter.cpu("lease: grant and write", count):
            _in_flight(lambda number: grant.future(rpc.LeaseGrantRequest(ID=number + 1, TTL=3600)), count)
            _in_flight(lambda number: put.future(rpc.PutRequest(key=key(number), value=b"", lease=number + 1)), count)
        with meter.cpu("lease: idle second", _IDLE_S * count):
            time.sleep(_IDLE_S)
        with meter.cpu("lease: snapshot", count):
            client.backup(cluster.directory / "backup")
    return meter.costs


MEASURES: Final[dict[str, tuple[Callable[[StandaloneCluster, int], Costs], int]]] = {
    "keys": (keys, 100_000),
    "clients": (clients, 100),
    "watchers": (watchers, 1_000),
    "leases": (leases, 10_000),
}
"""Name -> (function, the smaller number). The larger one is ten times as much."""


def compare(name: str, data: Path | None) -> None:
    """Print a table: a line for each cost."""
    measure, fewer = MEASURES[name]
    found = []
    for count in fewer, 10 * fewer:
        with tempfile.TemporaryDirectory(dir=data) as directory, StandaloneCluster(Path(directory), 1) as cluster:
            cluster.start()
            cluster.leader()
            found.append(measure(cluster, count))
    print(f"\n| {name} | {fewer:,} | {10 * fewer:,} | ratio |\n|---|---:|---:|---:|")
    for cost, small in found[0].items():
        large = found[1][cost]
        print(f"| {cost} | {small:,.3g} | {large:,.3g} | {large / small:.2f} |", flush=True)


# ---- a long log ------------------------------------------------------------------------------------------------------


def start_on_log(writes: int, data: Path | None) -> None:
    """Start a node on a log of so many writes without a snapshot, and then as it would be found with default settings:
    with a snapshot, and nearly as many entries after it as would cause the next one."""
    with tempfile.TemporaryDirectory(dir=data) as directory, StandaloneCluster(Path(directory), 1) as cluster:
        cluster.start()
        cluster.leader()
        node = cluster[1]

        def start(count: int, name: str) -> None:
            node.kill()
            last = lengthen(node.data_dir, node.id, node.address, count, "single", _LOG_KEYS)
            began = time.monotonic()
            node.launch()
            wait_until(lambda: _has_applied(node, last), "the node has replayed its log", _START_S)
            seconds = time.monotonic() - began
            print(f"start on {count:,} writes {name}: {seconds:.1f} s, {memory_mb(node.pid):,.0f} MB", flush=True)

        start(writes, "without a snapshot")
        wait_until(lambda: "has saved its state" in node.latest_log, "the node has saved a snapshot", _START_S)
        start(SnapshotPolicy().log_entries - 1000, "after a snapshot")


def _has_applied(node: StandaloneNode, last: int) -> bool:
    status = node.status(5.0) if node.is_ready else None
    return status is not None and status.serving and status.applied_index >= last


def main() -> int:
    parser = argparse.ArgumentParser(description="what ten times as much costs")
    parser.add_argument("--only", default=",".join([*MEASURES, "log"]), help="with commas; default: %(default)s")
    parser.add_argument("--writes", type=int, default=10_000_000, help="in the long log")
    parser.add_argument("--data", type=Path, help="where the node keeps its data; default: a temporary directory")
    options = parser.parse_args()
    if options.writes < SnapshotPolicy().log_entries:
        parser.error(f"--writes: a node saves no snapshot before {SnapshotPolicy().log_entries:,}")
    for name in options.only.split(","):
        if name == "log":
            start_on_log(options.writes, options.data)
        else:
            compare(name, options.data)
    return 0


if __name__ == "__main__":
    sys.exit(main())
