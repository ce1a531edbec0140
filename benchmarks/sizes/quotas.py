"""A cache beside another client: how fast is a full evicting prefix, and what does large work on it cost the other?

python -m benchmarks.sizes.quotas [--keys 500000] [--only rates steps]
"""

from __future__ import annotations

import argparse
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ProcessPoolExecutor
from multiprocessing import get_context
from typing import Final

from benchmarks.machine import memory_mb
from benchmarks.sizes.harness import observed, three_nodes
from raftkv import Client
from raftkv.contrib.django import Cache
from raftkv.local.process import wait_until

_PREFIX: Final = "django/cache//"
_VALUE: Final = b"N." + bytes(98)
"""Pickle reads this as None."""
_KEY_BYTES: Final = len(_PREFIX) + 12 + len(_VALUE) + 160
_IN_FLIGHT: Final = 2000
_MANY: Final = 150_000
_SETTINGS: Final = {"MAX_HISTORY_BYTES": "32 MiB"}
"""With the default limit, the history alone would grow for the whole run."""


def write(addresses: list[str], first: int, count: int, ttl: int | None = None) -> float:
    """Write new keys, and return the rate."""
    waiting: deque[Future[None]] = deque()
    with Client(addresses, timeout=60) as client:
        began = time.monotonic()
        for number in range(first, first + count):
            waiting.append(client.set_async(f"{_PREFIX}:1:{number:09}", _VALUE, ttl=ttl))
            if len(waiting) >= _IN_FLIGHT:
                waiting.popleft().result()
        for future in waiting:
            future.result()
        return count / (time.monotonic() - began)


def usual_rate(keys: int, ttl: int | None) -> float:
    with three_nodes(_SETTINGS) as cluster:
        cluster.leader()
        return write(cluster.addresses, 0, keys, ttl)


def rates(keys: int, rounds: int, ttl: int | None) -> None:
    """The machine's speed drifts, so each round is compared with a new cluster without a quota, just before."""
    with three_nodes(_SETTINGS) as cluster, cluster.client() as client:
        write(cluster.addresses, 0, keys, ttl)
        client.set_quota(_PREFIX, client.usage(_PREFIX).size, evict=True)
        for number in range(1, rounds + 1):
            for node in cluster.nodes:
                node.pause()  # or its background work would slow down the other cluster
            try:
                usual = usual_rate(keys, ttl)
            finally:
                for node in cluster.nodes:
                    node.resume()
            cluster.leader()
            rate = write(cluster.addresses, number * keys, keys, ttl)
            memory = max(memory_mb(node.pid) for node in cluster.nodes)
            print(f"evicting: {rate:.0f} a second, {rate / usual:.2f} of {usual:.0f}; {memory:.0f} MB", flush=True)


def take_step(addresses: list[str], keys: int, name: str) -> None:
    cache, many = Cache(addresses, {}), (f"{number:09}" for number in range(min(_MANY, keys // 3)))

    def lower() -> None:
        client.set_quota(_PREFIX, limit := keys // 3 * _KEY_BYTES, evict=True)
        wait_until(lambda: client.quotas()[0].size <= limit, "the keys are evicted", 600.0)

    with Client(addresses) as client:
        steps: dict[str, Callable[[], object]] = {
            "usage": lambda: client.usage(_PREFIX + ":1:"),
            "get_many": lambda: cache.get_many(many),
            "set_quota": lambda: client.set_quota(_PREFIX, keys * _KEY_BYTES, evict=True),
            "delete_many": lambda: cache.delete_many(many),
            "a lowered quota": lower,
            "clear": cache.clear,
        }
        steps[name]()


def steps(keys: int, ttl: int | None) -> None:
    with three_nodes() as cluster, ProcessPoolExecutor(1, get_context("spawn")) as process:
        process.submit(write, cluster.addresses, 0, keys, ttl).result()
        cluster.wait_caught_up(120.0)
        for name in "usage", "get_many", "set_quota", "delete_many", "a lowered quota", "clear":
            with observed(cluster) as seen:
                process.submit(take_step, cluster.addresses, keys, name).result()
            print(f"{name}: {seen}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=500_000)
    parser.add_argument("--rounds", type=int, default=4, help="how often all keys are replaced")
    parser.add_argument("--ttl", type=int, help="the keys' time to live in seconds; default: none")
    parser.add_argument("--only", nargs="+", choices=("rates", "steps"), default=("rates", "steps"))
    given = parser.parse_args()
    if "rates" in given.only:
        rates(given.keys, given.rounds, given.ttl)
    if "steps" in given.only:
        steps(given.keys, given.ttl)


if __name__ == "__main__":
    main()
