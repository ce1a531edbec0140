"""Measures a `set` that a follower relays, beside a direct one: python -m benchmarks.relay

The three nodes advertise an address at which nothing listens, so a client stays with the member that it is given. Each
process makes one blocking call at a time.
"""

from __future__ import annotations

import argparse
import multiprocessing
import random
import time
from contextlib import closing
from statistics import median
from typing import Final

from benchmarks.sizes.harness import three_nodes
from raftkv import Client
from raftkv.local.ports import ReservedPort

_VALUE: Final = b"x" * 200
_CONNECT_S: Final = 1.0


def _latencies(address: str, begins_at: float, seconds: float) -> list[float]:
    latencies = []
    with Client(address, 60) as client:
        client.set("first", _VALUE)
        time.sleep(max(begins_at - time.monotonic(), 0.0))
        while (began := time.monotonic()) < begins_at + seconds:
            client.set(f"key/{random.randrange(10**5)}", _VALUE)
            latencies.append(time.monotonic() - began)
    return latencies


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--processes", type=int, default=16)
    parser.add_argument("--seconds", type=float, default=3.0, help="of each of the four measurements")
    options = parser.parse_args()
    context = multiprocessing.get_context("spawn")
    started = context.Barrier(options.processes + 1)
    measured: dict[str, list[float]] = {"direct": [], "relayed": []}
    with (
        closing(ReservedPort()) as nowhere,
        context.Pool(options.processes, started.wait) as pool,
        three_nodes({"CLIENT_ADVERTISE": nowhere.address}) as cluster,
    ):
        nowhere.release()
        started.wait()
        for route in (*measured, *reversed(measured)):
            node = cluster.leader() if route == "direct" else cluster.followers()[0]
            task = node.address, time.monotonic() + _CONNECT_S, options.seconds
            for latencies in pool.starmap(_latencies, [task] * options.processes, 1):
                measured[route] += latencies
    print(f"| `set` from {options.processes} processes | a second | median |\n|---|---:|---:|")
    for route, latencies in measured.items():
        print(f"| {route} | {len(latencies) / 2 / options.seconds:,.0f} | {1000 * median(latencies):.2f} ms |")


if __name__ == "__main__":
    main()
