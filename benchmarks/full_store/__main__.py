"""Measures what each call costs a node, first in an almost empty store and then in a full one (Linux).

The figures are the CPU time of a single secured node. The command fails if a call that concerns only a few keys costs
more than twice as much in the full store, plus 1 ms. It also shows how long other calls wait while the node sorts its
keys, after the bulk load and after a restart.
"""

import argparse
import io
import sys
import tempfile
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, redirect_stderr
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.command import chosen_packages, run_command, say
from benchmarks.full_store import adapters, commands, library, rpcs
from benchmarks.full_store.shop import TIMEOUT_S, Call, Shop
from benchmarks.machine import cpu_seconds, description, memory_mb
from raftkv.tools.local.process import wait_until
from tests.support.secured_cluster import SecuredCluster

TABLES: Final = library.TABLE, commands.TABLE, adapters.TABLE, rpcs.TABLE, rpcs.PAGES
_IDLE_SHARE: Final = 0.04
"""A node that uses less than this share of a core has finished sorting and saving."""
type Costs = Mapping[str, float]
"""The name of a row -> milliseconds of CPU time."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.full_store", description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000, help="the size of the full store (default: %(default)s)")
    parser.add_argument("--repeat", type=int, default=3, help="rounds, and calls in each (default: %(default)s)")
    parser.add_argument("--only", default="", metavar="TEXT", help="measure only the rows that contain this text")
    parser.add_argument("--small", action="store_true", help="leave out the calls that visit many keys")
    parser.add_argument("--package", type=Path, help="a directory with another version of raftkv for the node")
    options = parser.parse_args()
    if options.keys < 1 or options.repeat < 1:
        parser.error("--keys and --repeat must be positive")
    names = [name for table in TABLES for name in (*table.small, *(() if options.small else table.large))]
    if not (rows := {name for name in names if options.only in name}):
        parser.error(f"no row contains {options.only!r}")
    [package] = chosen_packages(parser, options.package and [options.package])
    return run_command("full_store", lambda: _run(package, options.keys, options.repeat, rows))


def _run(package: Path, keys: int, repeat: int, rows: set[str]) -> int:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        print(description(directory))
        # With the default cost, hashing would hide the rest of each call that takes a password.
        cluster = stack.enter_context(SecuredCluster(directory, 1, {"BCRYPT_COST": 4}))
        cluster.nodes[0].source = package
        cluster.start()
        cluster.init("--timeout", TIMEOUT_S)
        shop = Shop(cluster, stack)
        say("measuring the empty store")
        empty = _measure(shop, repeat, rows)
        say(f"writing {keys:,} keys")
        _fill(shop, keys)
        say("measuring the full store")
        status = report(empty, _measure(shop, repeat, rows))
        say("restarting the node")
        _restart(shop)
        print(f"\nAfter a restart, {_first_read(shop)}")
    return status


def _restart(shop: Shop) -> None:
    """The backup saves a snapshot. Without it, the node would sort its keys while it replays the log."""
    shop.admin.backup(shop.cluster.directory / f"backup-{next(shop.numbers)}")
    shop.node.kill()
    shop.cluster.start()
    shop.client.set("shop/k", "1")


def _fill(shop: Shop, keys: int) -> None:
    _restart(shop)  # a node that has served a range within the last minute would sort during the load
    pid = shop.node.pid
    seconds, megabytes = cpu_seconds(pid), memory_mb(pid)
    shop.fill(keys)
    print(f"Writing a key took {1e6 * (cpu_seconds(pid) - seconds) / keys:.1f} µs of CPU time.")
    print(f"After the bulk load, {_first_read(shop)}")
    _wait_until_idle(shop)
    print(f"A key and its history take {1e6 * (memory_mb(pid) - megabytes) / keys:.0f} bytes of memory.")


def _first_read(shop: Shop) -> str:
    """Describe how long a read waits for the sorted index, and how long the same client's writes take meanwhile."""
    writes_ms: list[float] = []
    began = time.monotonic()
    with ThreadPoolExecutor(1) as thread:
        read = thread.submit(shop.client.range, prefix="shop/events/", limit=10)
        while not (writes_ms and read.done()):
            before = time.monotonic()
            shop.client.set("shop/k", "1")
            writes_ms.append(1000 * (time.monotonic() - before))
            time.sleep(0.01)
        read.result()
    return (
        f"the first read of a range took {time.monotonic() - began:.1f} s. "
        f"Writes meanwhile took {median(writes_ms):.1f} ms (median), and at most {max(writes_ms):.0f} ms."
    )


def _wait_until_idle(shop: Shop) -> None:
    def is_idle() -> bool:
        before = cpu_seconds(shop.node.pid)
        time.sleep(0.5)
        return cpu_seconds(shop.node.pid) - before < 0.5 * _IDLE_SHARE

    wait_until(is_idle, "the node is idle", TIMEOUT_S)


def _measure(shop: Shop, repeat: int, rows: set[str]) -> Costs:
    def cost_ms(call: Call) -> float:
        before = cpu_seconds(shop.node.pid)
        call(shop)
        time.sleep(0.001)  # the kernel adds a thread's time to the clock when the thread stops running
        return 1000 * (cpu_seconds(shop.node.pid) - before)

    small = {name: call for table in TABLES for name, call in table.small.items() if name in rows}
    large = {name: call for table in TABLES for name, call in table.large.items() if name in rows}
    samples: dict[str, list[float]] = {name: [] for name in small}
    with redirect_stderr(io.StringIO()):  # the commands' hints
        # A snapshot in the background disturbs only one of the rounds. A change of members can make one due.
        for _ in range(repeat):
            for name, call in small.items():
                samples[name] += [cost_ms(call) for _ in range(repeat)]
            _wait_until_idle(shop)
        samples |= {name: [cost_ms(call)] for name, call in large.items()}
    return {name: median(costs) for name, costs in samples.items()}


def report(empty: Costs, full: Costs) -> int:
    """Print the tables, and return the exit status."""
    grown: list[str] = []
    for table in TABLES:
        if not (names := [name for name in (*table.small, *table.large) if name in full]):
            continue
        print(f"\n| {table.title} | empty, ms | full, ms | |\n|---|---:|---:|---|")
        for name in names:
            remark = "visits many keys" if name in table.large else ""
            if name in table.small and full[name] > 2 * empty[name] + 1:
                grown.append(name)
                remark = "**too slow**"
            print(f"| {name} | {empty[name]:.2f} | {full[name]:.2f} | {remark} |")
        for name, reason in table.left_out.items():
            print(f"| {name} | | | not measured: {reason} |")
    if grown:
        say(f"full_store: these calls grow with the store: {'; '.join(grown)}")
    return 1 if grown else 0


if __name__ == "__main__":
    sys.exit(main())
