"""Measures what Python programs call all day, and prints tables in Markdown.

calls: each kind of call, beside one Redis that syncs each write. processes: blocking calls of several processes, also
beside a replicated Redis. secured: the same calls with TLS, a user and a quota, beside an open cluster. queue: a long
queue, and one with many workers, beside a short one. memory: of a key and of a job.
Exit status 0: no call has failed. 1: something failed. 2: wrong usage.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from benchmarks import machine
from benchmarks.command import run_command
from benchmarks.everyday import calls, memory, processes, queues, secured

_PARTS = ("calls", "processes", "secured", "queue", "memory")


def _options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.everyday", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=_PARTS, default=_PARTS, help="default: all parts")
    parser.add_argument("--rows", nargs="+", default=[""], metavar="TEXT", help="only the rows with one of these texts")
    parser.add_argument("--seconds", type=float, default=2.0, help="of each turn; default: %(default)s")
    for name, default, what in (
        ("callers", 64, "of the second column of calls"),
        ("blocking", 16, "processes with one blocking call at a time"),
        ("waiting", 1_000_000, "jobs in the long queue"),
        ("delayed", 100_000, "jobs beside the short queue"),
        ("workers", 200, "in the row with many"),
        ("processes", 4, "for the workers; the other rows have one worker in each"),
        ("items", 200_000, "keys or jobs whose memory is measured"),
    ):
        parser.add_argument(f"--{name}", type=int, default=default, help=f"{what}; default: %(default)s")
    options = parser.parse_args(arguments)
    for name, value in vars(options).items():
        if isinstance(value, int | float) and value <= 0:
            parser.error(f"--{name} must be more than 0")
    return options


def _measure(options: argparse.Namespace) -> int:
    def is_chosen(row: str) -> bool:
        return any(text in row for text in options.rows)

    print(machine.description(Path(tempfile.gettempdir())))
    failed = 0
    if "calls" in options.only:
        failed += calls.compare(is_chosen, options.callers, options.seconds)
    if "processes" in options.only:
        failed += processes.compare(is_chosen, options.blocking, options.seconds)
    if "secured" in options.only:
        failed += secured.compare(is_chosen, options.blocking, options.seconds)
    if "queue" in options.only:
        situations = queues.situations(options.waiting, options.delayed, options.workers, options.processes)
        chosen = {name: situation for name, situation in situations.items() if is_chosen(name)}
        failed += queues.compare(chosen, options.processes, options.seconds)
    if "memory" in options.only:
        memory.report(is_chosen, options.items)
    print(f"\n{failed} calls failed")
    return int(failed > 0)


def main(arguments: Sequence[str] | None = None) -> int:
    options = _options(arguments)
    return run_command("everyday", lambda: _measure(options))


if __name__ == "__main__":
    sys.exit(main())
