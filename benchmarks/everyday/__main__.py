"""Measures what Python programs call all day, and prints tables in Markdown.

production: blocking calls of several processes with TLS, beside a replicated Redis and a single one. calls: each kind
of call from asyncio, beside one Redis. memory: of a key and of a job. disks: the latency of reads beside writes, with a
simulated delay of each sync. bulk: calls for many keys, beside Redis or etcd. packages, only if it is named: the calls
of production on two installations.
Exit status 0: no call has failed. 1: something failed. 2: wrong usage.
"""

import argparse
import os
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from benchmarks import machine
from benchmarks.command import chosen_packages, run_command
from benchmarks.everyday import bulk, calls, disks, memory, packages, production

_PARTS = ("production", "disks", "calls", "memory", "bulk")
_FORMER_PARTS = {"processes": "production", "secured": "production"}


def _options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.everyday", description=__doc__)
    parser.add_argument(
        "--only",
        nargs="+",
        type=lambda part: _FORMER_PARTS.get(part, part),
        choices=(*_PARTS, "packages"),
        default=_PARTS,
        help="default: all parts",
    )
    parser.add_argument("--rows", nargs="+", default=[""], metavar="TEXT", help="only the rows with one of these texts")
    parser.add_argument("--seconds", type=float, default=2.0, help="of each turn; default: %(default)s")
    parser.add_argument(
        "--package",
        type=Path,
        action="append",
        metavar="DIRECTORY",
        help="measure the nodes and clients installed there. production: repeat it for a table each; packages: twice",
    )
    parser.add_argument(
        "--leases",
        choices=("off", "on"),
        default="off",
        help="the nodes' setting LEASES; default: %(default)s, since members on virtual machines use no lease",
    )
    parser.add_argument("--sync-ms", type=int, help="with --only packages: add this delay to each sync")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies the keys of bulk; default: %(default)s")
    parser.add_argument(
        "--runs", type=int, help="of each comparison; the one with the median ratio is shown; default: 1, for bulk 5"
    )
    for name, default, what in (
        ("callers", 64, "of the second column of calls"),
        ("blocking", 16, "processes with one blocking call at a time"),
        ("items", 200_000, "keys or jobs whose memory is measured"),
    ):
        parser.add_argument(f"--{name}", type=int, default=default, help=f"{what}; default: %(default)s")
    options = parser.parse_args(arguments)
    for name, value in vars(options).items():
        if isinstance(value, int | float) and value <= 0:
            parser.error(f"--{name} must be more than 0")
    if options.package and not {*options.only} <= {"production", "packages"}:
        parser.error("--package needs --only production, or --only packages")
    if "packages" in options.only and len(options.package or ()) != 2:
        parser.error("--only packages needs --package twice")
    if options.sync_ms and {*options.only} != {"packages"}:
        parser.error("--sync-ms needs --only packages")
    options.bulk_runs = options.runs or 5
    options.runs = options.runs or 1
    options.package = chosen_packages(parser, options.package)
    return options


def _measure(options: argparse.Namespace) -> int:
    def is_chosen(row: str) -> bool:
        return any(text in row for text in options.rows)

    print(machine.description(Path(tempfile.gettempdir())))
    print(f"LEASES = {options.leases}")
    os.environ["RAFTKV_LEASES"] = options.leases  # the nodes inherit it
    failed = 0
    if "production" in options.only:
        failed += production.compare(is_chosen, options.package, options.blocking, options.seconds, options.runs)
    if "packages" in options.only:
        sync_ms = options.sync_ms or 0
        failed += packages.compare(is_chosen, options.package, options.blocking, sync_ms, options.seconds, options.runs)
    if "disks" in options.only:
        disks.compare(is_chosen, options.seconds, options.runs)
    if "calls" in options.only:
        failed += calls.compare(is_chosen, options.callers, options.seconds, options.runs)
    if "memory" in options.only:
        memory.report(is_chosen, options.items)
    if "bulk" in options.only:
        failed += bulk.compare(is_chosen, options.scale, options.bulk_runs)
    print(f"\n{failed} calls failed")
    return int(failed > 0)


def main(arguments: Sequence[str] | None = None) -> int:
    options = _options(arguments)
    return run_command("everyday", lambda: _measure(options))


if __name__ == "__main__":
    sys.exit(main())
