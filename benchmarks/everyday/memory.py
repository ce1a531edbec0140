"""By how much a key or a job increases the resident memory of a node, with its share of the history and the log."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from benchmarks.everyday.load import VALUE, fill
from benchmarks.machine import memory_mb
from benchmarks.sizes.harness import three_nodes
from raftkv import AsyncClient
from tests.support.standalone import StandaloneCluster

type Write = Callable[[AsyncClient, int], Awaitable[object]]

_DAY_S: Final = 86_400
_WAIT_S: Final = 120.0
_ROWS: Final[dict[str, Write]] = {
    "key": lambda client, number: client.set(f"key/{number:07}", VALUE),
    "key with ttl": lambda client, number: client.set(f"key/{number:07}", VALUE, ttl=_DAY_S),
    "waiting job": lambda client, _: client.queue("jobs").put(VALUE),
    "delayed job": lambda client, _: client.queue("jobs").put(VALUE, _DAY_S),
}


def report(is_chosen: Callable[[str], bool], count: int) -> None:
    print(f"\n| bytes for each of {count:,}, value of {len(VALUE)} | leader | follower |\n|---|---:|---:|")
    for name, write in _ROWS.items():
        if is_chosen(name):
            with three_nodes() as cluster:
                leader, *followers = asyncio.run(_growth(cluster, write, count))
            print(f"| {name} | {leader:,.0f} | {max(followers):,.0f} |", flush=True)


async def _growth(cluster: StandaloneCluster, write: Write, count: int) -> list[float]:
    nodes = cluster.leader_first()
    async with AsyncClient(cluster.addresses, timeout=_WAIT_S) as client:
        await write(client, count)
        before = [memory_mb(node.pid) for node in nodes]
        await fill(lambda number: write(client, number), count)
    cluster.wait_caught_up(_WAIT_S)
    return [(memory_mb(node.pid) - old) * 1e6 / count for node, old in zip(nodes, before, strict=True)]
