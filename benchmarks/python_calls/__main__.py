"""Counts the Python functions that one operation calls in the client and three nodes, beside the last release.

This count varies by a few percent where times vary by a third, so it shows a slowdown that a timed benchmark misses.
What idle nodes call meanwhile is subtracted. It needs the plain form, and a clone with its history.
Exit status 0: no row has grown by more than the tolerance. 1: one has, or something failed. 2: wrong usage.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from benchmarks import ROOT
from benchmarks.command import run_command, say
from benchmarks.python_calls import operations
from benchmarks.python_calls.operations import PROCESSES, Calls
from tests.support.releases import LAST_RELEASE

_CLUSTERS: Final = ("open", "secured")


def _options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.python_calls", description=__doc__)
    parser.add_argument("--release", default=LAST_RELEASE, metavar="COMMIT", help="default: %(default)s")
    parser.add_argument("--only", choices=_CLUSTERS, help="one cluster; the secured one has TLS, a user and a quota")
    parser.add_argument("--times", type=int, default=600, help="how often each operation runs; default: %(default)s")
    parser.add_argument("--tolerance", type=float, default=5, metavar="PERCENT", help="default: %(default)s")
    parser.add_argument("--functions", action="store_true", help="also list the functions whose counts have changed")
    options = parser.parse_args(arguments)
    if options.times <= 0:
        parser.error("--times must be more than 0")
    return options


def _output(command: Sequence[str], directory: Path, data: bytes = b"") -> bytes:
    environment = os.environ | {"PYTHONPATH": f"{directory}{os.pathsep}{ROOT}"}
    done = subprocess.run(command, cwd=directory, env=environment, input=data, capture_output=True, check=False)
    if done.returncode:
        reason = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise RuntimeError(f"`{' '.join(command)}` has failed in {directory}: {reason}")
    return done.stdout


def _count(directory: Path, clusters: Sequence[str], times: int) -> dict[str, Calls]:
    """Measure the package `raftkv` in this directory."""
    rows = {}
    for cluster in clusters:
        found = json.loads(_output([sys.executable, "-m", operations.__name__, cluster, str(times)], directory))
        rows |= {f"{row}, {cluster}": calls for row, calls in found.items()}
    return rows


def report(now: dict[str, Calls], released: dict[str, Calls], tolerance: float) -> int:
    """Print the table, and return the exit status. `tolerance` is in percent."""
    print(f"| calls for one | {' | '.join(PROCESSES)} | all | in the release | ratio |\n|---|{'---:|' * 6}")
    grown = []
    for row, calls in now.items():
        cells = [sum(calls[process].values()) for process in PROCESSES]
        total, earlier = sum(cells), sum(sum(each.values()) for each in released[row].values())
        print(f"| {row} | {' | '.join(f'{cell:,.0f}' for cell in (*cells, total, earlier))} | {total / earlier:.2f} |")
        if total > earlier * (1 + tolerance / 100):
            grown.append(row)
    if grown:
        say(f"more calls than in the release (--functions shows where): {'; '.join(grown)}")
    return int(bool(grown))


def changes(now: Calls, released: Calls) -> Iterator[str]:
    for process in PROCESSES:
        for function in sorted(now[process] | released[process]):
            if change := round(now[process].get(function, 0) - released[process].get(function, 0)):
                yield f"* {process}: {change:+} {function}"


def _compare(options: argparse.Namespace) -> int:
    clusters = [options.only] if options.only else _CLUSTERS
    with tempfile.TemporaryDirectory() as directory:
        _output(["tar", "-x"], Path(directory), _output(["git", "archive", options.release, "raftkv"], ROOT))
        released = _count(Path(directory), clusters, options.times)
    now = _count(ROOT, clusters, options.times)
    status = report(now, released, options.tolerance)
    for row in now if options.functions else ():
        print(f"\n{row}:", *changes(now[row], released[row]), sep="\n")
    return status


def main(arguments: Sequence[str] | None = None) -> int:
    options = _options(arguments)
    return run_command("python_calls", lambda: _compare(options))


if __name__ == "__main__":
    sys.exit(main())
