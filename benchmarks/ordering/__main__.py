"""Measures what ordering keys cost, and compares a plain queue with the last release's. Takes under two minutes.

The first table has the CPU time in the state machine, which every member spends. The second has the time for which a
client waits for a take from three nodes.
"""

import argparse
import asyncio
import itertools
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from benchmarks import ROOT
from benchmarks.command import run_command
from benchmarks.everyday.load import fill
from benchmarks.sizes.harness import three_nodes
from raftkv import AsyncClient
from tests.support.releases import LAST_RELEASE, program_of

_PLAIN: Final = "plain"
_RELEASED: Final = "plain, in the last release"
_TAKES: Final = 20
"""How many jobs a client takes from one queue in each round."""


class Situation(NamedTuple):
    waiting: int
    keys: int = 0
    blocked: int = 0
    """Further jobs, which are older, and wait behind a delayed job of their ordering key."""


def _situations(jobs: int) -> dict[str, Situation]:
    return {
        _PLAIN: Situation(jobs),
        "10 ordering keys": Situation(jobs, 10),
        f"{jobs:,} ordering keys": Situation(jobs, jobs),
        f"10 ordering keys, behind {jobs:,} blocked jobs": Situation(100, 10, jobs),
    }


def _measure_machines(situations: dict[str, Situation], rounds: int) -> None:
    with ExitStack() as stack:
        released = program_of(LAST_RELEASE, Path(stack.enter_context(tempfile.TemporaryDirectory()))).parent

        def start(source: Path, situation: Situation) -> subprocess.Popen[str]:
            program = Path(__file__).with_name("machine.py")
            command = [sys.executable, program, *map(str, situation)]
            environment = {**os.environ, "PYTHONPATH": str(source), "PYTHONHASHSEED": "0"}
            pipe = subprocess.PIPE
            return stack.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=environment))

        processes = {_RELEASED: start(released, situations[_PLAIN])}
        processes |= {name: start(ROOT, situation) for name, situation in situations.items()}
        turns = [{name: _take_turn(process) for name, process in processes.items()} for _ in range(rounds)]
    print("| microseconds of CPU time | put | take | ack | take / plain take | all three / plain in the last release |")
    print("|---|---:|---:|---:|---:|---:|")
    for name in processes:
        times = [f"{median(turn[name][column] for turn in turns):.1f}" for column in range(3)]
        of_take = median(turn[name][1] / turn[_PLAIN][1] for turn in turns)
        of_all = median(sum(turn[name]) / sum(turn[_RELEASED]) for turn in turns)
        print(f"| {name} | {' | '.join(times)} | {of_take:.2f} | {of_all:.3f} |", flush=True)


def _take_turn(process: subprocess.Popen[str]) -> list[float]:
    assert process.stdin is not None
    assert process.stdout is not None
    print(file=process.stdin, flush=True)
    if not (line := process.stdout.readline()):
        raise RuntimeError("the process of a state machine has ended")
    return [*map(float, line.split())]


async def _measure_cluster(addresses: Sequence[str], situations: dict[str, Situation], rounds: int) -> None:
    async with AsyncClient(addresses, timeout=120) as client:
        for name, situation in situations.items():
            await _fill(client, name, situation)
        seconds: dict[str, list[float]] = {name: [] for name in situations}
        for _, name, _ in itertools.product(range(rounds), situations, range(_TAKES)):
            queue = client.queue(name)
            began = time.perf_counter()
            job = await queue.take()
            seconds[name].append(time.perf_counter() - began)
            await job.ack()
            await queue.put(job.value, ordering_key=job.value)
    print("\n| a client's take from three nodes | milliseconds | / plain take |\n|---|---:|---:|")
    for name, each in seconds.items():
        print(f"| {name} | {1000 * median(each):.2f} | {median(each) / median(seconds[_PLAIN]):.2f} |")


async def _fill(client: AsyncClient, name: str, situation: Situation) -> None:
    queue = client.queue(name)
    if situation.blocked:
        await queue.put("", 3600, ordering_key="blocked")
        await fill(lambda _: queue.put("", ordering_key="blocked"), situation.blocked)
    keys = itertools.cycle([*map(str, range(situation.keys))] or [None])
    await fill(lambda _: queue.put(key := next(keys), ordering_key=key), situation.waiting)


def _run(jobs: int, rounds: int) -> int:
    situations = _situations(jobs)
    _measure_machines(situations, rounds)
    with three_nodes() as cluster:
        asyncio.run(_measure_cluster(cluster.addresses, situations, rounds))
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.ordering", description=__doc__)
    parser.add_argument("--jobs", type=int, default=100_000, help="the jobs in each queue (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=30, help="how often each is measured (default: %(default)s)")
    options = parser.parse_args()
    return run_command("ordering", lambda: _run(options.jobs, options.rounds))


if __name__ == "__main__":
    sys.exit(main())
