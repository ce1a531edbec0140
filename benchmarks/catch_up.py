"""Measures how long a member with an empty disk takes to catch up, and how much it slows down writes meanwhile.

    python -m benchmarks.catch_up [--megabytes 500]

Starts three nodes with a state of this size. Then it removes one member, deletes its data, and adds it again. Meanwhile
a client writes as fast as it gets responses. The new member needs a core, which in production is on its own machine. So
the baseline is the rate of the other two beside a process that only keeps a core busy. The exit status is 0 if the
client completes at least half of that, from the moment when the member is added until it has applied its log.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import batched
from pathlib import Path
from typing import Final

from benchmarks import ROOT
from raftkv import Client, Error
from raftkv.tools.local.process import wait_until
from tests.support.standalone import StandaloneCluster, StandaloneNode

PROMISED_SHARE: Final = 0.5
"""The share of the write rate that must remain while a member catches up. On two cores a healthy cluster keeps about
70%, and the limit has to lie outside the variation between runs."""
_VALUE_BYTES: Final = 1000
_BATCH: Final = 500
_IN_FLIGHT: Final = 100
_SPAN: Final = 10.0
"""The time over which the rate is measured before and after, seconds."""


def fill(cluster: StandaloneCluster, megabytes: float) -> int:
    """Write so many megabytes. Returns the number of keys."""
    keys = int(megabytes * 1e6) // (_VALUE_BYTES + 16)
    with cluster.client(timeout=60.0) as client:
        for numbers in batched(range(keys), _BATCH):
            futures = [client.set_async(f"fill-{n:010}", b"x" * _VALUE_BYTES) for n in numbers]
            for future in futures:
                future.result()
    return keys


@dataclass
class Load:
    """A process that writes all the time, and prints the number of writes every half second."""

    process: subprocess.Popen[str]
    path: Path

    def counts(self) -> list[tuple[float, int]]:
        """(time, number of writes so far)."""
        return [
            (float(when), int(count)) for line in self.path.read_text().splitlines() for when, count in [line.split()]
        ]

    def rate(self, since: float, until: float) -> float:
        """Writes a second between two moments."""
        inside = [(when, count) for when, count in self.counts() if since <= when <= until]
        (first, count), (last, end) = inside[0], inside[-1]
        return (end - count) / (last - first)

    def slowest(self, since: float, until: float) -> float:
        """The longest time without a write between two moments."""
        longest, begin = 0.0, since
        previous = -1
        for when, count in self.counts():
            if when < since or when > until:
                continue
            if count != previous:
                previous, begin = count, when
            longest = max(longest, when - begin)
        return longest


def start_load(cluster: StandaloneCluster) -> Load:
    path = cluster.directory / "load"
    command = [sys.executable, "-m", "benchmarks.catch_up", "--write", str(path), *cluster.addresses]
    return Load(subprocess.Popen(command, cwd=ROOT, text=True), path)


def write_all_the_time(path: Path, addresses: Sequence[str]) -> None:
    """The program of that process."""
    counts = [0]
    with Client(addresses, timeout=30.0) as client, path.open("w", buffering=1) as out:

        def again(number: int) -> None:
            future = client.set_async(f"load-{number % 1000}", b"y" * 100)

            def done(_: object) -> None:
                try:
                    future.result()
                    counts[0] += 1
                except Error as error:
                    print(error, file=sys.stderr)
                again(number + _IN_FLIGHT)

            future.add_done_callback(done)

        for number in range(_IN_FLIGHT):
            again(number)
        while True:
            out.write(f"{time.monotonic()} {counts[0]}\n")
            time.sleep(0.5)


def catch_up(megabytes: float) -> bool:
    """Whether the promise holds. Prints the figures, and the nodes' logs to stderr."""
    with tempfile.TemporaryDirectory() as directory, StandaloneCluster(Path(directory), 3) as cluster:
        cluster.start()
        cluster.leader()
        keys = fill(cluster, megabytes)
        cluster.wait_caught_up(120)
        print(f"{keys} keys with values of {_VALUE_BYTES} bytes: {megabytes:g} MB", flush=True)
        load = start_load(cluster)
        try:
            return _measure(cluster, load)
        finally:
            load.process.kill()
            load.process.wait()


def _has_applied(node: StandaloneNode, leader: StandaloneNode) -> bool:
    """A member needs only the log for its vote. Applying the entries keeps its core busy for longer."""
    ahead, own = leader.status(), node.status()
    return ahead is not None and own is not None and own.applied_index >= ahead.commit_index - _IN_FLIGHT


def _measure(cluster: StandaloneCluster, load: Load) -> bool:
    time.sleep(3.0)
    before = time.monotonic()
    time.sleep(_SPAN)
    node = cluster.followers()[0]
    with cluster.client(timeout=60.0) as client:
        client.remove_member(node.id)
        node.kill()
        shutil.rmtree(node.data_dir)
        away = time.monotonic()
        time.sleep(_SPAN)
        busy = time.monotonic()
        while time.monotonic() < busy + _SPAN:
            pass
        began = time.monotonic()
        client.add_member(node.id, node.address)
        node.joins = True
        node.start()
        wait_until(lambda: "replaces its log" in node.latest_log, "the node has the snapshot", 600)
        installed = time.monotonic()
        cluster.wait_voter(client, node, 600)
        ended = time.monotonic()
        leader = cluster.leader()
        wait_until(lambda: _has_applied(node, leader), "the node has applied its log", 600)
        applied = time.monotonic()
    time.sleep(_SPAN)
    rates = [
        load.rate(before, away),
        load.rate(away, busy),
        load.rate(busy, began),
        load.rate(began, applied),
        load.rate(applied, time.monotonic()),
    ]
    print(f"the snapshot was there after {installed - began:.1f} s, and it had its vote after {ended - began:.1f} s")
    print(f"it had applied its log after {applied - began:.1f} s")
    names = ["with all three", "with two", "with two beside a busy process", "until it had applied", "afterwards"]
    for name, rate in zip(names, rates, strict=True):
        print(f"    {rate:8.0f} writes a second {name}")
    print(f"    longest time without a write meanwhile: less than {load.slowest(began, applied) + 0.5:.1f} s")
    print(f"    {rates[3] / rates[2]:.0%} of the baseline went on, and {rates[3] / rates[0]:.0%} of the first rate")
    for line in sorted(line for each in cluster.nodes for line in each.log.splitlines()):
        print(line, file=sys.stderr)
    return rates[3] >= PROMISED_SHARE * rates[2]


def main() -> int:
    """Exit status 0: the promise holds; 1: it does not."""
    formatter = argparse.RawTextHelpFormatter
    parser = argparse.ArgumentParser(prog="catch_up", description=__doc__, formatter_class=formatter)
    parser.add_argument("--megabytes", type=float, default=500.0)
    parser.add_argument("--write", nargs="+", metavar="WORD", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.write:
        write_all_the_time(Path(arguments.write[0]), arguments.write[1:])
    return 0 if catch_up(arguments.megabytes) else 1


if __name__ == "__main__":
    sys.exit(main())
