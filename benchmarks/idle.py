"""Measures what an idle member costs, beside the last release: its CPU time, and the syncs of its log while leases
exist. Takes about two and a half minutes, and needs Linux."""

import argparse
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from benchmarks import machine
from benchmarks.clusters import Raftkv
from benchmarks.command import run_command, say
from raftkv.client.internal import run_on_store, touch_lease
from tests.support.releases import LAST_RELEASE, program_of

_DAY_S: Final = 86_400
_SETTLING_S: Final = 5.0
_CPU_S: Final = 40.0
_LOCK_S: Final = 25.0
"""Together, these times exceed the first minute of a term, in which a leader records the time more often."""
_LEASE_S: Final = 65.0
"""More than the longest interval at which a leader records the time."""
_POLL_S: Final = 0.2


def _cpu_seconds_per_hour(clusters: Sequence[Raftkv]) -> tuple[list[float], list[float]]:
    """Return the figures of each cluster's leader, and the mean of its followers'."""
    pids = [[node.pid for node in cluster.local.leader_first()] for cluster in clusters]
    time.sleep(_SETTLING_S)
    before = {pid: machine.cpu_seconds(pid) for some in pids for pid in some}
    time.sleep(_CPU_S)
    used = {pid: (machine.cpu_seconds(pid) - seconds) * 3600 / _CPU_S for pid, seconds in before.items()}
    return [used[leader] for leader, *_ in pids], [(used[first] + used[second]) / 2 for _, first, second in pids]


def _syncs(cluster: Raftkv) -> list[int]:
    return [node.status(10).log_syncs for node in cluster.local.nodes]


def _syncs_per_day(clusters: Sequence[Raftkv], seconds: float) -> list[float]:
    """Return the figure of each cluster's busiest member. Call this just after a write: the time counts from now to
    the last sync, so that rare syncs give an exact figure too."""
    for cluster in clusters:
        cluster.local.wait_caught_up()
    began = time.monotonic()
    first = [_syncs(cluster) for cluster in clusters]
    counts = [0] * len(clusters)
    rates = [0.0] * len(clusters)
    while time.monotonic() < began + seconds:
        time.sleep(_POLL_S)
        for place, cluster in enumerate(clusters):
            count = max(now - then for now, then in zip(_syncs(cluster), first[place], strict=True))
            if count > counts[place]:
                counts[place] = count
                rates[place] = count * _DAY_S / (time.monotonic() - began)
    return rates


def _measure(clusters: Sequence[Raftkv]) -> dict[str, list[float]]:
    say("without clients")
    leaders, followers = _cpu_seconds_per_hour(clusters)
    say("with a held lock")
    with ExitStack() as stack:
        for cluster in clusters:
            stack.enter_context(stack.enter_context(cluster.local.client()).lock("idle"))
        with_lock = _syncs_per_day(clusters, _LOCK_S)
    say("with a lease of a year")
    for cluster in clusters:
        with cluster.local.client() as client:
            run_on_store(client, touch_lease, "idle", 366 * _DAY_S)
    return {
        "syncs a day, with a lease of a year": _syncs_per_day(clusters, _LEASE_S),
        "syncs a day, with one held lock": with_lock,
        "CPU seconds an hour of a follower without clients": followers,
        "CPU seconds an hour of the leader without clients": leaders,
    }


def _run(parent: Path | None) -> int:
    with tempfile.TemporaryDirectory(dir=parent) as name, ExitStack() as stack:
        directory = Path(name)
        release = program_of(LAST_RELEASE, directory / "release").parent
        clusters = [Raftkv(directory / "now"), Raftkv(directory / "released", release)]
        rows = _measure([stack.enter_context(cluster) for cluster in clusters])
        print(machine.description(directory))
    print("\n| for each member | this clone | the last release | ratio |\n|---|---:|---:|---:|")
    for row, (now, released) in rows.items():
        print(f"| {row} | {now:,.0f} | {released:,.0f} | {now / released:.2f} |")
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.idle", description=__doc__)
    parser.add_argument("--dir", type=Path, help="where the nodes keep their data (default: a temporary directory)")
    options = parser.parse_args()
    return run_command("idle", lambda: _run(options.dir))


if __name__ == "__main__":
    sys.exit(main())
