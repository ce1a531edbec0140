"""The command `scripts/mutants.py`: puts known bugs into the code, one at a time, and shows which test notices each.

    scripts/mutants.py                         all of them: a row for each, as soon as it is decided
    scripts/mutants.py "the vote" "*promise*"  those whose names begin with this, or match the pattern
    scripts/mutants.py --since main            those whose code or whose tests have changed since a commit
    scripts/mutants.py --left                  those that have not been killed yet as they are now: a run that was
                                               interrupted goes on, and a later one tries only what has changed
    scripts/mutants.py --minutes 3             as many as there is time for, in random order
    scripts/mutants.py --list                  their names, and the tests that should notice them

Exit status 0: all are killed. 1: one has survived, or could not be tried. 2: wrong usage.
"""

import argparse
import math
import os
import random
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from itertools import batched, islice
from typing import Final

from tests.harness.mutants.catalogue import MUTANTS, find
from tests.harness.mutants.mutant import ROOT, Mutant
from tests.harness.mutants.records import Records
from tests.harness.mutants.runner import Verdict, confirm, judge, layer_of, workers
from tests.support.shards import parse_shard

_NAME_WIDTH: Final = max(len(mutant.name) for mutant in MUTANTS)
_CONFIRMED_AT_ONCE: Final = 50
_RECORDS: Final = ROOT / ".mutants_cache"


def main(arguments: Sequence[str] | None = None) -> int:
    """The program. Gives back the exit status."""
    parser = argparse.ArgumentParser(
        prog="mutants.py", description="Do the tests notice known bugs? docs/maintaining/testing.md says more."
    )
    parser.add_argument("names", nargs="*", metavar="NAME", help="a mutant's name, its beginning, or a pattern with *")
    parser.add_argument(
        "--since", metavar="COMMIT", help="only those whose code or whose tests have changed since this commit"
    )
    parser.add_argument(
        "--left", action="store_true", help="only those that no earlier run has killed, or that have changed since"
    )
    parser.add_argument("--minutes", type=float, metavar="M", help="as many as there is time for, in random order")
    parser.add_argument("--shard", type=parse_shard, default="1/1", metavar="K/N", help="every Nth, from the Kth on")
    parser.add_argument("--list", action="store_true", help="name the mutants, and try none")
    jobs = 2 * (os.cpu_count() or 1)  # many tests wait for a timeout
    parser.add_argument("--jobs", type=int, default=jobs, metavar="N", help=f"at the same time (default: {jobs})")
    options = parser.parse_args(arguments)
    try:
        chosen = find(options.names)[options.shard]
        if options.since is not None:
            changed = _changed_since(options.since)
            chosen = [mutant for mutant in chosen if mutant.depends_on(changed)]
    except LookupError as error:
        parser.error(str(error.args[0]))
    records = Records(_RECORDS)
    if options.left:
        chosen = [mutant for mutant in chosen if not records.holds(mutant)]
    if options.list:
        print(_row("mutant", "should be noticed by"))
        for mutant in chosen:
            print(_row(mutant.name, ", ".join(mutant.expected)))
        return 0
    if options.minutes is not None:
        random.shuffle(chosen)
    seconds = 60 * (math.inf if options.minutes is None else options.minutes)
    return _try(chosen, records, max(1, options.jobs), seconds)


def _changed_since(commit: str) -> list[str]:
    """Files, relative to the project. Raises LookupError if git knows no such commit."""
    told = subprocess.run(
        ["git", "diff", "--name-only", "--relative", commit, "--"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    if told.returncode:
        raise LookupError(f"what has changed since {commit!r} is not known: {told.stderr.strip()}")
    return told.stdout.splitlines()


def _try(mutants: Sequence[Mutant], records: Records, jobs: int, seconds: float) -> int:
    """Try the mutants, and begin with none after so many seconds."""
    started = time.monotonic()
    print(_row("mutant", "killed by"), flush=True)
    verdicts: list[Verdict] = []
    with workers(min(jobs, len(mutants) or 1)) as pool:
        try:
            left, under_way = iter(mutants), set[Future[Verdict]]()
            while True:
                # The pool can't cancel what it has taken, so it gets no more than it can begin.
                if time.monotonic() - started <= seconds:
                    begun = islice(left, jobs - len(under_way))
                    under_way |= {pool.submit(judge, mutant, records.killer_of(mutant)) for mutant in begun}
                if not under_way:
                    break
                done, under_way = wait(under_way, return_when=FIRST_COMPLETED)
                for future in done:
                    verdicts.append(verdict := future.result())
                    if verdict.killers:
                        records.add(verdict.mutant, verdict.killers)
                    print(_row(verdict.mutant.name, verdict.outcome), flush=True)
                    if sys.stderr.isatty():
                        print(f"  {len(verdicts)} of {len(mutants)}", end="\r", file=sys.stderr, flush=True)
            killers = sorted(records.unconfirmed({each.name: each for each in (*MUTANTS, *mutants)}.values()))
            parts = batched(killers, _CONFIRMED_AT_ONCE)
            wrong = "; ".join(filter(None, pool.map(confirm, parts)))
        except KeyboardInterrupt:
            print("interrupted: waiting for the mutants under way", file=sys.stderr)
            pool.shutdown(cancel_futures=True)
            return 130
    if not wrong:
        records.confirm(killers)
    if len(verdicts) < len(mutants):
        print(f"\nnot tried for lack of time: {len(mutants) - len(verdicts)}")
    return summarize(verdicts, wrong, time.monotonic() - started)


def summarize(verdicts: Sequence[Verdict], wrong: str, seconds: float) -> int:
    """Print the end of the table; `wrong` is what `confirm` has found. Returns the exit status."""
    layers = Counter(layer_of(killer) for verdict in verdicts for killer in verdict.killers)
    print("\nkilled by: " + (", ".join(f"{layer} {count}" for layer, count in layers.most_common()) or "no test"))
    print(f"without a mutant: {wrong}" if wrong else "without a mutant all of these tests pass")
    alive = [verdict.mutant.name for verdict in verdicts if not verdict.killers]
    if alive:
        print(f"{len(alive)} of {len(verdicts)} mutants not killed, in {seconds:.0f} s: {'; '.join(alive)}")
    else:
        print(f"{len(verdicts)} mutants, all killed in {seconds:.0f} s")
    return 1 if alive or wrong else 0


def _row(name: str, rest: str) -> str:
    return f"{name:{_NAME_WIDTH}}  {rest}"
