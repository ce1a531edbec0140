"""The command `scripts/simulate.py`: runs seeds, shows its progress, and prints a summary.

    scripts/simulate.py --seeds 1000        the seeds 1 to 1000
    scripts/simulate.py --minutes 10        as many as there is time for
    scripts/simulate.py --seed 17           one, and its trace: the same bytes every time, on every machine
    scripts/simulate.py --liveness          with any of these: faults end only for a majority, which has to serve

Exit status 0: all is well. 1: an invariant was violated, or (from 1,000 seeds on) a kind of fault has never happened.
2: wrong usage.
"""

import argparse
import math
import multiprocessing
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, ProcessPoolExecutor, wait
from functools import partial
from itertools import count, islice
from pathlib import Path

from tests.harness.simulation import founding, plan
from tests.harness.simulation.liveness import LivenessSimulation
from tests.harness.simulation.recording import Recording
from tests.harness.simulation.simulation import Report, simulate
from tests.harness.simulation.summary import Summary, replay_command, summarize

_PROGRESS_EVERY = 2.0
"""Seconds."""


def main(arguments: Sequence[str] | None = None) -> int:
    """The program. Returns the exit status."""
    options = _parse(arguments)
    run = partial(simulate, kind=LivenessSimulation) if options.liveness else simulate
    if options.seed is not None:
        report = _simulate_and_record(run, options.seed, options.view) if options.view else run(options.seed, print)
        summary = summarize([report], options.liveness)
        print()
    else:
        seeds = count(options.first, options.every)
        seeds = seeds if options.minutes else islice(seeds, options.seeds)
        summary = _run(run, seeds, (options.minutes or math.inf) * 60, options.jobs, options.liveness)
    for line in summary.lines():
        print(line)
    return 0 if summary.is_well else 1


def _parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="simulate.py",
        description="Deterministic simulation of whole clusters; docs/maintaining/testing.md says more.",
        epilog=_special_seeds(),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    which = parser.add_mutually_exclusive_group()
    which.add_argument("--seed", type=int, metavar="N", help="run this one and print its trace")
    which.add_argument("--seeds", type=_positive, default=100, metavar="N", help="run so many (default: 100)")
    which.add_argument("--minutes", type=float, metavar="M", help="run as many as there is time for")
    parser.add_argument("--liveness", action="store_true", help="heal only a majority, which has to serve")
    parser.add_argument("--first", type=int, default=1, metavar="N", help="the first seed (default: 1)")
    parser.add_argument("--every", type=_positive, default=1, metavar="N", help="only every Nth seed (default: 1)")
    parser.add_argument(
        "--jobs", type=_positive, default=multiprocessing.cpu_count(), metavar="N", help="how many at a time"
    )
    parser.add_argument(
        "--view",
        nargs="?",
        const="",
        metavar="FILE",
        help="with --seed: write a page that replays the run in a browser (default: simulation-N.html)",
    )
    options = parser.parse_args(arguments)
    if options.view is not None and options.seed is None:
        parser.error("--view needs --seed")
    options.view = f"simulation-{options.seed}.html" if options.view == "" else options.view
    if options.view:
        try:
            Path(options.view).open("a").close()  # the run can take a while
        except OSError as error:
            parser.error(f"can't write {options.view}: {error.strerror}")
    return options


def _special_seeds() -> str:
    rows = [
        (plan.ETCD_CLIENTS_EVERY, plan.ETCD_CLIENTS_EVERY, "clients of etcd's API"),
        (plan.PROGRAMS_EVERY - 4, plan.PROGRAMS_EVERY, "locks, elections, queues and times to live"),
        (plan.USERS_FROM, plan.USERS_EVERY, "the same, with users"),
        (plan.SLOW_APPLY_FROM, plan.SLOW_APPLY_EVERY, "members that apply slowly (most of these seeds)"),
        (plan.BAD_DIRECTORIES_FROM, 1, "faults of data directories (up to half of them)"),
        (plan.STOP_HINTS_FROM, plan.STOP_HINTS_EVERY, "hints that the leader has stopped"),
        (founding.FOUNDING_FROM, founding.FOUNDING_EVERY, "the loss of a majority of the directories"),
        (plan.SLOW_SYNCS_FROM, plan.SLOW_SYNCS_EVERY, "leaders that apply and respond before a slow sync"),
        (plan.SLOW_INSTALL_FROM, plan.SLOW_INSTALL_EVERY, "followers that install a snapshot slowly"),
        (plan.LASTING_FROM, plan.LASTING_EVERY, "links or disks that stay slow"),
        (plan.SICKNESS_FROM, plan.SICKNESS_EVERY, "delays that grow and end (most of them)"),
        (plan.GROUPS_FROM, plan.GROUPS_EVERY, "writes that share a log entry"),
        (plan.LONG_WORK_FROM, plan.LONG_WORK_EVERY, "long work that pauses for heartbeats"),
        (plan.WRITE_PAUSES_FROM, plan.WRITE_PAUSES_EVERY, "leaders that hold writes after a sync"),
        (plan.SMALL_MACHINES_FROM, plan.SMALL_MACHINES_EVERY, "changing limits, and other effects of small machines"),
        (plan.WRONG_MTU_FROM, plan.WRONG_MTU_EVERY, "links that lose large packets"),
        (plan.FIREWALLS_FROM, plan.FIREWALLS_EVERY, "firewalls that block connections to a member"),
        (plan.DELETIONS_FROM, 1, "directories that are deleted under a process (some of these seeds)"),
        (plan.CONFIRMATIONS_FROM, 1, "reads that a quorum confirms, and stopped clocks (half of these seeds)"),
        (plan.CHECKPOINTS_FROM, 1, "leases that the wall clock ends, and checkpoints (a quarter of these seeds)"),
    ]
    lines = (f"  --first {first:<4} --every {every:<2}  {what}" for first, every, what in rows)
    return "\n".join(["what only some seeds have:", *lines])


def _positive(text: str) -> int:
    if (number := int(text)) < 1:
        raise ValueError
    return number


def _simulate_and_record(run: Callable[..., Report], seed: int, file: str) -> Report:
    recording = Recording()

    def write(line: str) -> None:
        print(line)
        recording.write(line)

    report = run(seed, write, recording.begin)
    Path(file).write_text(recording.page(), encoding="utf-8")
    print(f"open {file} in a browser to replay the run", file=sys.stderr)
    return report


def _run(run: Callable[..., Report], seeds: Iterator[int], seconds: float, jobs: int, is_liveness: bool) -> Summary:
    """Run seeds, `jobs` at a time, and begin none after `seconds`."""
    started = time.monotonic()
    summary, shown_at = Summary(is_liveness=is_liveness), started
    for report in _reports(run, seeds, started + seconds, jobs):
        summary.add(report)
        if report.violation:
            print(f"VIOLATION in seed {report.seed}: {report.violation}", flush=True)
            print(f"    replay with: {replay_command(report.seed, is_liveness)}", flush=True)
        if time.monotonic() - shown_at > _PROGRESS_EVERY:
            shown_at = time.monotonic()
            print(f"{shown_at - started:6.0f} s: {summary.runs:,} seeds, {summary.events:,} events", file=sys.stderr)
    elapsed = time.monotonic() - started
    rate = summary.events / max(summary.cpu_seconds, 1e-9)
    print(
        f"{elapsed:.0f} s, {summary.cpu_seconds:.0f} s of them computing: {rate:,.0f} checked events a second and core"
    )
    return summary


def _reports(run: Callable[..., Report], seeds: Iterator[int], stop_at: float, jobs: int) -> Iterator[Report]:
    """The reports, in the order in which the runs end."""
    with ProcessPoolExecutor(jobs, mp_context=multiprocessing.get_context("spawn")) as pool:
        running = {pool.submit(run, seed) for seed in islice(seeds, 2 * jobs)}
        while running:
            ended, running = wait(running, return_when=FIRST_COMPLETED)
            if time.monotonic() < stop_at:
                running |= {pool.submit(run, seed) for seed in islice(seeds, len(ended))}
            yield from (future.result() for future in ended)
