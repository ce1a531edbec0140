"""The command `scripts/bench.py`: measures, shows its progress on stderr, and prints tables in Markdown.

Exit status 0: everything was measured, and no acknowledged write is missing. 1: something failed. 2: wrong usage.
"""

import argparse
import json
import math
import os
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks import ROOT, machine, programs, report
from benchmarks.clusters import LIKE_ETCD, MEMBERS, Cluster, Etcd, Raftkv, raftkv_label
from benchmarks.command import chosen_packages, run_command, say
from benchmarks.rounds import run_round
from benchmarks.rows import Round, Row, pool
from benchmarks.work import ALL, COMPARED, GO, NATIVE, Work
from raftkv import Error

_BUSY: Final = 0.5
"""From this load average on, other processes may distort the figures."""


@dataclass(frozen=True, slots=True)
class System:
    name: str
    """As in the JSON: "ours" or "etcd"."""
    label: str
    """The head of its column, with the version."""
    cluster: Callable[[Path], Cluster]

    def does(self, work: Work) -> bool:
        return self.name == "ours" or work.api == GO


def main(arguments: Sequence[str] | None = None) -> int:
    return run_command("bench", partial(_run_in_directory, _parse(arguments)))


def _run_in_directory(options: argparse.Namespace) -> int:
    options.data.mkdir(parents=True, exist_ok=True)
    if machine.is_in_memory(options.data):
        raise RuntimeError(f"{options.data} is in memory, where an fsync costs nothing: name a disk with --data")
    with tempfile.TemporaryDirectory(prefix="bench-", dir=options.data) as directory:
        return _run(options, Path(directory).resolve())


def _parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="bench.py", description="raftkv and etcd in turn under the same load; see docs/operating/performance.md."
    )
    add = parser.add_argument
    add("--quick", action="store_true", help="2 rounds of 2 s for each row, not 4 of 5 s; without mix and transaction")
    add(
        *("--against", "-a"),
        choices=["etcd", "none"],
        default="etcd",
        help="default: etcd if it is installed",
    )
    add("--etcd", type=Path, metavar="PROGRAM", help="etcd 3.5 or newer; default: that of scripts/install_clients.sh")
    names = [work.name for work in ALL]
    add("--only", type=_some_of(*names), metavar="ROWS", help=f"with commas between them: {', '.join(names)}")
    add("--seconds", type=float, metavar="S", help="the length of a round")
    add("--json", type=Path, metavar="PATH", help="also write the rows as JSON, with more figures")
    add("--data", type=Path, default=ROOT / "data", metavar="DIRECTORY", help="where the members' data go")
    add(
        "--package",
        type=Path,
        action="append",
        metavar="DIRECTORY",
        help="measure the raftkv that is installed there, not this checkout; repeat it for a column each",
    )
    options = parser.parse_args(arguments)
    if options.seconds is None:
        options.seconds = 2.0 if options.quick else 5.0
    if not 0 < options.seconds < math.inf:
        parser.error("--seconds must be a number above 0")
    options.package = chosen_packages(parser, options.package)
    return options


def _some_of(*known: str) -> Callable[[str], list[str]]:
    def names(text: str) -> list[str]:
        if unknown := [name for name in text.split(",") if name not in known]:
            raise argparse.ArgumentTypeError(f"{unknown[0]!r} is not known; there are {', '.join(known)}")
        return text.split(",")

    return names


def _systems(options: argparse.Namespace) -> list[System]:
    """The wanted systems that are installed."""
    systems: list[System] = []
    for package in options.package:
        label = raftkv_label(package)
        label += f" ({package})" * any(system.label == label for system in systems)
        systems.append(System("ours", label, partial(Raftkv, package=package, settings=LIKE_ETCD)))
    if options.against == "etcd":
        if etcd := options.etcd or programs.find_etcd():
            systems.append(System("etcd", f"etcd {programs.etcd_version(etcd)}", partial(Etcd, program=etcd)))
        else:
            say(f"etcd is not installed, and is left out: {programs.INSTALL}")
    return systems


def _works(options: argparse.Namespace) -> list[Work]:
    """The wanted kinds of work whose client is installed."""
    usual = COMPARED + NATIVE if options.quick else ALL
    works = [work for work in ALL if work.name in options.only] if options.only else list(usual)
    if any(work.api == GO for work in works) and not programs.has_go_client():
        if options.only:
            raise RuntimeError(f"etcd's Go client is not installed: {programs.INSTALL}")
        say(f"etcd's Go client is not installed, and its rows are left out: {programs.INSTALL}")
        return list(NATIVE)
    return works


def in_turn(systems: Sequence[System], times: int) -> list[System]:
    """A B B A, so that a machine that becomes slower affects all systems alike."""
    return [*systems, *reversed(systems)] * times


def _run(options: argparse.Namespace, directory: Path) -> int:
    load = os.getloadavg()[0]
    systems, works = _systems(options), _works(options)
    go_program = programs.build_generator() if any(work.api == GO for work in works) else None
    rows: list[Row] = []
    failures = []
    for number, work in enumerate(works, start=1):
        rounds: dict[System, list[Round]] = {system: [] for system in systems if system.does(work)}
        for system in in_turn(list(rounds), 1 if options.quick else 2):
            try:
                with system.cluster(directory / "cluster") as cluster:
                    done = run_round(cluster, work, options.seconds, go_program)
            except (RuntimeError, OSError, Error) as error:
                failures.append(f"{work.name}, {system.label}: {error}")
                say(f"[{number}/{len(works)}] FAILED: {failures[-1]}")
                continue
            rounds[system].append(done)
            say(f"[{number}/{len(works)}] {work.name}, {system.label}: {report.figures(pool(work, [done]))}")
        rows += [
            {"system": system.name, "label": system.label, "members": MEMBERS} | pool(work, own)
            for system, own in rounds.items()
            if own
        ]
    failures += [f"{row['name']}, {row['label']}: {row['missing']:,} writes are lost" for row in rows if row["missing"]]

    notes = [machine.description(directory) + "."]
    if load > _BUSY:
        notes.append(f"Other programs used the machine too (load average {load:.1f}).")
    if acknowledged := sum(row["acknowledged"] for row in rows):
        found = acknowledged - sum(row["missing"] for row in rows)
        notes.append(f"After `kill -9` of all members, raftkv had {found:,} of {acknowledged:,} acknowledged writes.")
    notes += [f"FAILED: {failure}" for failure in failures]
    print(*filter(None, [report.details(rows), "\n".join(notes), report.summary(rows)]), sep="\n\n")
    if options.json:
        options.json.write_text("[\n" + ",\n".join(map(json.dumps, rows)) + "\n]\n", encoding="utf-8")
    return 1 if failures else 0
