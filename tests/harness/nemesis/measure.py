"""How long a failover or a repair takes, and whether load alone causes elections: measurements of real processes.

Run `python -m tests.harness.nemesis.measure` with one of these:

    failover [--kills 20]      kill -9 of the leader, time to the next write
    rolling [--rounds 10]      restarts of all nodes in turn, while clients write
    rolling --etcd             the same under etcd's Go client and `etcdctl watch`
    repair [--megabytes 100]   a wiped member, time to its vote, while clients write
    load [--minutes 10]        as many writes as go through, and nothing else

Default configuration, 5 nodes. Each prints its figures, and exits 0 only if they are as good as promised: a median of
less than half a second and never more than one; no failed call and never 200 ms without an acknowledged write; a vote
within 10 s and no failed call; no election.
"""

import argparse
import itertools
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import deque
from collections.abc import Sequence
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Final

from raftkv import Client, Error
from tests.etcd.test_failover import put_until_done
from tests.harness.etcd.restarts import MISSING, restart_under_etcd_clients
from tests.harness.nemesis.data_faults import empty, wait_healed
from tests.support.etcd_calls import Calls
from tests.support.processes import ROOT, Cluster, Finished, Node
from tests.support.rolling import Writers, restart_each

MEDIAN_SECONDS: Final = 0.5
LONGEST_SECONDS: Final = 1.0
LONGEST_GAP_SECONDS: Final = 0.2
REPAIR_SECONDS: Final = 10.0

_STATE_VALUE_BYTES: Final = 1000
_LOAD_PROCESSES: Final = 2
_LOAD_IN_FLIGHT: Final = 500
"""By each process."""
_LOAD_KEYS: Final = 16_000
"""Overwritten again and again."""
_LOAD_VALUE: Final = b"x" * 100


# ---- failover --------------------------------------------------------------------------------------------------------


def measure_failovers(cluster: Cluster, kills: int, by_etcd: bool = False) -> list[float]:
    """Kill the leader so many times. Returns the seconds from each kill to the next acknowledged write. `by_etcd`:
    write with etcd's API, through a follower."""
    measured = []
    with cluster.client(timeout=20.0) as client:
        for i in range(kills):
            cluster.wait_caught_up()
            leader, follower, *_ = cluster.leader_first()
            with Calls(follower.address) as calls:
                write = partial(put_until_done, calls) if by_etcd else client.set
                write(b"before", b"%d" % i)
                began = time.monotonic()
                leader.kill()
                write(b"after", b"%d" % i)
                measured.append(time.monotonic() - began)
            print(f"kill {i + 1:2}: {measured[-1]:.2f} s", flush=True)
            leader.start()
    return measured


def failover(kills: int, nodes: int, by_etcd: bool) -> bool:
    """Whether failovers are as fast as promised."""
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), nodes) as cluster:
        cluster.start()
        measured = measure_failovers(cluster, kills, by_etcd)
    shortest, median, longest = min(measured), statistics.median(measured), max(measured)
    print(
        f"{kills} kills of the leader of {nodes} nodes, to the next write: shortest {shortest:.2f} s, median "
        f"{median:.2f} s, longest {longest:.2f} s"
    )
    return median < MEDIAN_SECONDS and longest <= LONGEST_SECONDS


# ---- rolling restarts ------------------------------------------------------------------------------------------------


def rolling(rounds: int, nodes: int) -> bool:
    """Whether rolling restarts disturb clients as little as promised."""
    gaps, failed, hand_overs, restarts = [], 0, 0, 0

    def stopped(node: Node, finished: Finished) -> None:
        nonlocal hand_overs, restarts
        restarts += 1
        hand_overs += "has handed over to" in finished.stderr

    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), nodes) as cluster:
        cluster.start()
        cluster.leader()
        for i in range(rounds):
            with Writers(cluster.addresses) as noticed:
                began = time.monotonic()
                restart_each(cluster, stopped)
                ended = time.monotonic()
            gap, at = noticed.longest_gap(began, ended)
            gaps.append(gap)
            failed += len(noticed.failed)
            written = len(noticed.acknowledged_at)
            print(
                f"round {i + 1:2}: {ended - began:.1f} s, {written} writes, {len(noticed.failed)} failed, longest gap "
                f"{1000 * gap:.0f} ms, {at - began:.1f} s after the start",
                flush=True,
            )
            for error in noticed.failed:
                print(error)
    median, longest = statistics.median(gaps), max(gaps)
    print(
        f"{restarts} restarts of {nodes} nodes, {hand_overs} of them of the leader: {failed} calls failed; longest gap "
        f"of a round {1000 * median:.0f} ms in the median, {1000 * longest:.0f} ms at most"
    )
    return not failed and longest <= LONGEST_GAP_SECONDS


def rolling_under_etcd_clients(rounds: int, nodes: int) -> bool:
    """Whether rolling restarts fail no call and end no watch."""
    if MISSING:
        sys.exit(MISSING)
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), nodes) as cluster:
        cluster.start()
        cluster.leader()
        calls, failures = restart_under_etcd_clients(cluster, rounds * nodes)
        hand_overs = sum(node.whole_log.count("has handed over to") for node in cluster.nodes)
    for failure in failures:
        print(failure)
    print(
        f"{rounds * nodes} restarts of {nodes} nodes, {hand_overs} of them of the leader, under {calls} calls and "
        f"{2 * nodes + 1} watches: {len(failures)} failed"
    )
    return not failures


# ---- repair ----------------------------------------------------------------------------------------------------------


def measure_repairs(cluster: Cluster, wipes: int) -> tuple[list[float], list[str]]:
    """Wipe the leader and a follower in turn. Returns the seconds from each start until all members know that it votes
    again, and the errors of the clients that wrote meanwhile."""
    measured = []
    with Writers(cluster.addresses) as noticed:
        for i in range(wipes):
            node = cluster.leader_first()[i % 2]
            node.kill()
            empty(node)
            began = time.monotonic()
            node.start(wait=False)
            assert wait_healed(cluster), f"{node} is not repaired: {node.log}"
            measured.append(time.monotonic() - began)
            print(f"wipe {i + 1:2}, {'a follower' if i % 2 else 'the leader'}: {measured[-1]:.2f} s", flush=True)
    return measured, noticed.failed


def fill(cluster: Cluster, megabytes: float) -> None:
    keys = range(int(megabytes * 10**6) // _STATE_VALUE_BYTES)
    with cluster.client(timeout=60.0) as client:
        for first in keys[::_LOAD_IN_FLIGHT]:
            some = keys[first : first + _LOAD_IN_FLIGHT]
            for write in [client.set_async(f"state/{key}", os.urandom(_STATE_VALUE_BYTES)) for key in some]:
                write.result()
    cluster.wait_caught_up(60.0)


def repair(megabytes: float, wipes: int, nodes: int) -> bool:
    """Whether wiped members vote again as soon as promised, and no call fails."""
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), nodes) as cluster:
        cluster.start()
        fill(cluster, megabytes)
        measured, failed = measure_repairs(cluster, wipes)
    print(
        f"{wipes} wipes of one of {nodes} nodes with {megabytes:g} MB, from its start to its vote: median "
        f"{statistics.median(measured):.2f} s, longest {max(measured):.2f} s; {len(failed)} calls failed",
        *failed,
        sep="\n",
    )
    return not failed and max(measured) <= REPAIR_SECONDS


# ---- load ------------------------------------------------------------------------------------------------------------


def load(minutes: float, nodes: int) -> bool:
    """Whether no election happens under the highest load."""
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), nodes) as cluster:
        cluster.start()
        cluster.leader()
        cluster.wait_caught_up()
        before, logs_before = _terms(cluster), [len(node.whole_log) for node in cluster.nodes]
        command = [sys.executable, "-m", "tests.harness.nemesis.measure", "writer", "--minutes", str(minutes)]
        writers = [
            subprocess.Popen([*command, *cluster.addresses], cwd=ROOT, stdout=subprocess.PIPE, text=True)
            for _ in range(_LOAD_PROCESSES)
        ]
        said = [writer.communicate()[0] for writer in writers]
        after = _terms(cluster)
        written, failed = (sum(int(line.split()[column]) for line in said) for column in (0, 1))
        logs = [node.whole_log[begin:] for node, begin in zip(cluster.nodes, logs_before, strict=True)]
    rate = written / (minutes * 60)
    print(f"{written} writes in {minutes:g} minutes ({rate:.0f}/s), {failed} failed; terms {before} -> {after}")
    for line in sorted(line for log in logs for line in log.splitlines()):
        print(line)
    return before == after and not failed


def _terms(cluster: Cluster) -> list[int]:
    """The terms of the nodes that respond."""
    cluster.leader()
    return sorted({reply.term for node in cluster.nodes if (reply := node.status(timeout=5.0))})


def write_for(minutes: float, addresses: Sequence[str]) -> None:
    """One process's share of the load. Prints how many writes were acknowledged and how many failed."""
    until = time.monotonic() + minutes * 60
    written = failed = 0
    in_flight: deque[Future[None]] = deque()
    with Client(addresses) as client:
        for i in itertools.count():
            if time.monotonic() < until:
                in_flight.append(client.set_async(f"key/{i % _LOAD_KEYS}", _LOAD_VALUE))
                if len(in_flight) < _LOAD_IN_FLIGHT:
                    continue
            elif not in_flight:
                break
            try:
                in_flight.popleft().result()
                written += 1
            except Error as error:
                failed += 1
                print(error, file=sys.stderr)
    print(written, failed)


def main() -> int:
    """Exit status 0: the promise holds; 1: it does not; 2: wrong usage."""
    parser = argparse.ArgumentParser(prog="measure", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    failovers = commands.add_parser("failover")
    failovers.add_argument("--kills", type=int, default=20)
    failovers.add_argument("--etcd", action="store_true", help="write with etcd's API, through a follower")
    rolled = commands.add_parser("rolling")
    rolled.add_argument("--rounds", type=int, default=10)
    rolled.add_argument("--etcd", action="store_true", help="under etcd's Go client and etcdctl watch")
    repairs = commands.add_parser("repair")
    repairs.add_argument("--megabytes", type=float, default=100.0, help="of state, in values of 1,000 bytes")
    repairs.add_argument("--wipes", type=int, default=4)
    loaded = commands.add_parser("load")
    for command in (failovers, rolled, repairs, loaded):
        command.add_argument("--nodes", type=int, default=5)
    writer = commands.add_parser("writer")
    for command in (loaded, writer):
        command.add_argument("--minutes", type=float, default=10.0)
    writer.add_argument("addresses", nargs="+")
    arguments = parser.parse_args()
    if arguments.command == "writer":
        write_for(arguments.minutes, arguments.addresses)
        return 0
    if arguments.command == "failover":
        return 0 if failover(arguments.kills, arguments.nodes, arguments.etcd) else 1
    if arguments.command == "rolling":
        measure = rolling_under_etcd_clients if arguments.etcd else rolling
        return 0 if measure(arguments.rounds, arguments.nodes) else 1
    if arguments.command == "repair":
        return 0 if repair(arguments.megabytes, arguments.wipes, arguments.nodes) else 1
    return 0 if load(arguments.minutes, arguments.nodes) else 1


if __name__ == "__main__":
    sys.exit(main())
