"""Compares a `set` that a lock guards with a plain one, in the CPU time of the client and three nodes.

Both kinds run in turns inside the block of a lock, the plain ones with `guard=False`. With --calls, it counts the calls
of Python functions instead, which needs the plain form.
Exit status 0: a guarded write costs at most a tenth more. 1: it costs more, or something failed. 2: wrong usage.
"""

import argparse
import os
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from multiprocessing.connection import Listener
from pathlib import Path
from typing import Final

from benchmarks.command import run_command
from benchmarks.python_calls import counter
from raftkv import Client
from raftkv.testing import Node, RaftCluster

_TOLERANCE: Final = 1.1
_SETTINGS: Final = {"ELECTION_TIMEOUT": 2, "HEARTBEAT_INTERVAL": 0.2, "LEASE_DURATION": 1.6, "PATIENCE": 0.19}
"""With the default PATIENCE, the number of messages would depend on how busy the machine is."""
type Meter = Callable[[], float]
"""Returns the cost of all processes so far."""


def _set(client: Client) -> int:
    for number in range(count := 150):
        client.set(f"key/{number}", "x")
    return count


def _set_async(client: Client) -> int:
    futures = [client.set_async(f"key/{number}", "x") for number in range(3000)]
    return len([future.result() for future in futures])


def _cpu_microseconds(pids: Sequence[int]) -> float:
    """Read the scheduler's statistics, since /proc/PID/stat counts in steps of 10 ms."""
    threads = [path for pid in pids for path in Path(f"/proc/{pid}/task").glob("*/schedstat")]
    return (time.process_time_ns() + sum(int(path.read_text().split()[0]) for path in threads)) / 1000


def _start(stack: ExitStack, counts_calls: bool, is_secured: bool) -> tuple[Client, Meter]:
    if counts_calls:
        listener = stack.enter_context(Listener(backlog=3))
        os.environ[counter.ADDRESS] = str(listener.address)
        Node.program = counter.__name__
    cluster = stack.enter_context(RaftCluster(3, _SETTINGS, is_secured, {"shop": "secret"} if is_secured else None))
    user = "shop" if is_secured else "root"
    if not counts_calls:
        return cluster.client(60, user), lambda: _cpu_microseconds([node.pid for node in cluster.nodes])
    reports = [listener.accept() for _ in cluster.nodes]

    def calls() -> float:
        for report in reports:
            report.send(True)
        return float(counter.counts().total() + sum(report.recv().total() for report in reports))

    for report in reports:
        report.recv()  # the node's process id
    counter.start()
    return cluster.client(60, user), calls


def _cost(client: Client, meter: Meter, work: Callable[[Client], int], guard: bool) -> float:
    with client.lock("lock", ttl=600, guard=guard):
        before = meter()
        count = work(client)
        return (meter() - before) / count


def _compare(options: argparse.Namespace) -> int:
    print(
        f"| {'calls' if options.calls else 'CPU time in µs'} for one | plain | guarded | ratio |\n|---|---:|---:|---:|"
    )
    ratios = []
    with ExitStack() as stack:
        client, meter = _start(stack, options.calls, options.secured)
        for name, work in ("set", _set), ("set_async", _set_async):
            work(client)
            pairs = []
            for number in range(options.rounds):
                costs = {guard: _cost(client, meter, work, guard) for guard in (number % 2 == 0, number % 2 == 1)}
                pairs.append((costs[False], costs[True]))
            plain, guarded = map(statistics.median, zip(*pairs, strict=True))
            ratios.append(statistics.median(second / first for first, second in pairs))
            print(f"| {name} | {plain:,.1f} | {guarded:,.1f} | {ratios[-1]:.2f} |", flush=True)
    return int(max(ratios) > _TOLERANCE)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.guarded_writes", description=__doc__)
    parser.add_argument("--calls", action="store_true", help="count the calls of Python functions")
    parser.add_argument("--secured", action="store_true", help="use TLS and a user")
    parser.add_argument("--rounds", type=int, default=20, help="default: %(default)s")
    options = parser.parse_args(arguments)
    if options.rounds <= 0:
        parser.error("--rounds must be more than 0")
    return run_command("guarded_writes", lambda: _compare(options))


if __name__ == "__main__":
    sys.exit(main())
