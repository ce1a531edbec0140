"""Measures raftkv (with LEASES = off) and etcd at several round trips, and prints a table in Markdown.

With the rights for network namespaces, the members' own TCP meets the delay. Otherwise proxies delay the bytes, which
hides TCP's windows. Exit status 0: everything was measured. 1: something failed. 2: wrong usage.
"""

import argparse
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path

import grpc

from benchmarks import ROOT, machine, programs
from benchmarks.clusters import MEMBERS, raftkv_label
from benchmarks.command import run_command, say
from benchmarks.distance.cluster import DistantCluster, raftkv_etcd
from benchmarks.distance.rows import ROWS, Bench
from tests.harness.nemesis import sandbox
from tests.harness.nemesis.proxy import ProxiedNetwork
from tests.harness.nemesis.switch import SwitchedNetwork

type Figures = Mapping[tuple[str, float, str], float | None]
"""By system, round trip and row; None: the system has failed."""


def main(words: Sequence[str]) -> int:
    options = _parse(words)
    if not (options.proxies or sandbox.is_inside() or sandbox.why_not()):
        sandbox.enter([sys.executable, "-m", "benchmarks.distance", *words])
    return run_command("distance", lambda: _run_in_directory(options))


def _run_in_directory(options: argparse.Namespace) -> int:
    if sandbox.is_inside():
        sandbox.furnish()
    options.data.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="distance-", dir=options.data) as directory:
        return _run(options, Path(directory).resolve())


def _parse(words: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.distance", description=__doc__)
    add = parser.add_argument
    add("--rtt", nargs="+", type=float, default=[4, 60, 160, 300], metavar="MS", help="default: 4 60 160 300")
    add("--only", nargs="+", choices=list(ROWS), default=list(ROWS), metavar="ROW", help=", ".join(ROWS))
    add("--etcd", type=Path, metavar="PROGRAM", help="etcd 3.5 or newer; default: that of scripts/install_clients.sh")
    add("--alone", action="store_true", help="without etcd")
    add("--package", type=Path, default=ROOT, metavar="DIRECTORY", help="measure the raftkv that is installed there")
    add("--proxies", action="store_true", help="use proxies even where namespaces are possible")
    add("--data", type=Path, default=ROOT / "data", metavar="DIRECTORY", help="where the members' data go")
    add("--logs", type=Path, metavar="DIRECTORY", help="keep the members' logs there")
    return parser.parse_args(words)


def _run(options: argparse.Namespace, directory: Path) -> int:
    package, began = options.package.resolve(), time.monotonic()
    systems: dict[str, list[object]] = {raftkv_label(package): ["env", "RAFTKV_LEASES=off", *raftkv_etcd(package)]}
    if not options.alone:
        if not (etcd := options.etcd or programs.find_etcd()):
            raise RuntimeError(f"etcd is not installed: {programs.INSTALL}, or use --alone")
        systems[f"etcd {programs.etcd_version(etcd)}"] = [etcd]
    rows = [name for name in ROWS if name in options.only]
    has_rates = any(ROWS[name].is_rate for name in rows)
    if has_rates and not programs.has_go_client():
        raise RuntimeError(f"the rows with rates need etcd's Go client: {programs.INSTALL}, or choose rows with --only")
    generator = programs.build_generator() if has_rates else None
    figures: dict[tuple[str, float, str], float | None] = {}
    with closing(SwitchedNetwork(MEMBERS) if sandbox.is_inside() else ProxiedNetwork(MEMBERS)) as network:
        for rtt in options.rtt:
            for system, program in systems.items():
                while left := [name for name in rows if (system, rtt, name) not in figures]:
                    with DistantCluster(directory / "cluster", program, network) as cluster:
                        for name, figure in _measure(cluster, rtt, left, generator, f"{rtt:g} ms, {system}").items():
                            figures[system, rtt, name] = figure
                        if options.logs:
                            kept = options.logs / f"{rtt:g}-{system.split()[0].strip(',')}-{left[0]}"
                            kept.mkdir(parents=True, exist_ok=True)
                            for log in cluster.directory.glob("*.log"):
                                shutil.copy(log, kept)
    print(table(figures, list(systems), options.rtt, rows))
    print(f"\n{' beside '.join(systems)}; {network.name}; {machine.description(directory)}.")
    say(f"{time.monotonic() - began:.0f} s; load average {os.getloadavg()[0]:.1f}")
    return 1 if None in figures.values() else 0


def _measure(
    cluster: DistantCluster, rtt: float, rows: Sequence[str], generator: Path | None, label: str
) -> dict[str, float | None]:
    """Ends after the first row that fails: the others need a new cluster."""
    figures: dict[str, float | None] = {}
    with closing(Bench(cluster, rtt / 1000, generator)) as bench:
        bench.settle()
        cluster.set_round_trip(rtt / 1000)
        for name in rows:
            try:
                if not figures:
                    bench.settle()
                figures[name] = ROWS[name].measure(bench)
            except (RuntimeError, TimeoutError, grpc.RpcError) as error:
                say(f"{label}: {ROWS[name].title}: fails: {' '.join(str(error).split())[:200]}")
                return figures | {name: None}
            say(f"{label}: {ROWS[name].title}: {_number(figures[name])}")
    return figures


def table(figures: Figures, systems: Sequence[str], round_trips: Sequence[float], rows: Sequence[str]) -> str:
    """A cell has how many times as fast as the second system the first one is, and the figure of each."""
    lines = [["round trip", *(f"{rtt:g} ms" for rtt in round_trips)]]
    for name in rows:
        lines.append([ROWS[name].title])
        for rtt in round_trips:
            both = [figures[system, rtt, name] for system in systems]
            cell = " / ".join(map(_number, both))
            if len(both) == 2 and both[0] and both[1]:
                cell = f"**{both[0] / both[1] if ROWS[name].is_rate else both[1] / both[0]:.2f}x** {cell}"
            lines[-1].append(cell)
    head, *rest = (f"| {' | '.join(cells)} |" for cells in lines)
    return "\n".join([head, "|---|" + "---:|" * len(round_trips), *rest])


def _number(figure: float | None) -> str:
    if figure is None:
        return "fails"
    return f"{figure:,.0f}" if figure >= 20 else f"{figure:.1f}" if figure >= 3 else f"{figure:.2f}"


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
