"""Measures a group by prefix among many queues, and a small tenant beside a large one. Takes about a minute.

The first table has the CPU time of a take in the state machine, which every member spends. The second has the time for
which a client waits for a take from three nodes. The last line says how many jobs of a backlog are taken between the
put of another tenant's job and its own take.
"""

import argparse
import asyncio
import gc
import itertools
import sys
import time
from collections.abc import Iterator, Sequence
from statistics import median
from typing import Any, Final

from benchmarks.command import run_command
from benchmarks.everyday.load import fill
from benchmarks.sizes.harness import three_nodes
from raftkv import AsyncClient, AsyncJob
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.operations import Operation, encode_arguments, encode_operations
from raftkv.common.protocol.queue_keys import JOBS, Limits, decode_job
from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.core.raft.types import EntryKind
from tests.support.workers import Workplace

_PLAIN: Final = "plain"
_STATES: Final = "empty", "paused", "at their limit of running jobs", "at their rate"
_PREFIX: Final = b"hooks/"
_BUSY: Final = _PREFIX + b"5-busy"
_LEASE: Final = 1
_TAKES: Final = 200
"""How many jobs are taken in each situation and round."""
_WORKERS: Final = 10
_SMALL_JOBS: Final = 20


def _idle_queue(name: bytes, state: str) -> Iterator[tuple[Any, ...]]:
    """Yield the operations that create a queue without a job to take."""
    if state == "empty":
        yield ops.SetQueueLimits(name, Limits(running=1).encode())
        return
    yield ops.PutJob(name, b"", 0, b"first")
    yield ops.PutJob(name, b"", 0, b"second")
    if state == "paused":
        yield ops.PauseQueue(name, 1)
    else:
        limits = Limits(per_second=0.0001) if state == "at their rate" else Limits(running=1)
        yield ops.SetQueueLimits(name, limits.encode())
        yield ops.TakeJob(name, _LEASE)


class _Machine:
    """A state machine with one busy queue. Its takes go by prefix if there are other queues."""

    def __init__(self, others: int = 0, state: str = "") -> None:
        self._machine: Any = Workplace(STATE_VERSION)  # type: ignore[no-untyped-call]
        self._machine.grant(_LEASE, 3600)
        self._take = ops.TakeJobByPrefix(_PREFIX, _BUSY, _LEASE) if others else ops.TakeJob(_BUSY, _LEASE)
        self._ids = itertools.count()
        for number in range(others):
            self._run(*_idle_queue(b"%s%d" % (_PREFIX, number), state))

    def _run(self, *operations: tuple[Any, ...]) -> None:
        self._machine.run(*[Operation(*encode_arguments(each)) for each in operations])

    def time_takes(self) -> float:
        """Return the CPU time of a take in microseconds. Each empties the busy queue, which is the costliest case."""
        batch = encode_operations([Operation(*encode_arguments(self._take))], 0, 0)
        spent_ns = 0
        for _ in range(_TAKES):
            self._run(ops.PutJob(_BUSY, bytes(100), 0, b"%032x" % next(self._ids)))
            began = time.thread_time_ns()
            [result] = self._machine.enter(EntryKind.BATCH, batch)
            spent_ns += time.thread_time_ns() - began
            self._run(ops.AckJob(_BUSY, _LEASE, result.value, decode_job(result.response).id.rpartition(JOBS)[2]))
        return spent_ns / 1000 / _TAKES


def _measure_machines(queues: int, rounds: int) -> None:
    machines = {_PLAIN: _Machine()}
    machines |= {f"by prefix, {queues - 1:,} others {state}": _Machine(queues - 1, state) for state in _STATES}
    gc.freeze()
    turns = [{name: machine.time_takes() for name, machine in machines.items()} for _ in range(rounds)]
    print("| a take in the state machine | microseconds of CPU time | / plain take |\n|---|---:|---:|")
    for name in machines:
        ratio = median(turn[name] / turn[_PLAIN] for turn in turns)
        print(f"| {name} | {median(turn[name] for turn in turns):.1f} | {ratio:.2f} |", flush=True)


async def _measure_takes(client: AsyncClient, queues: int, rounds: int) -> None:
    numbers = itertools.count()

    async def add_idle_queue(_: object) -> None:
        number = next(numbers)
        queue = client.queue(b"%s%d" % (_PREFIX, number))
        await queue.set_limits(per_second=0.0001)
        await queue.put("first")
        if number % 2:
            await queue.pause()
        else:
            await (await queue.take()).release()

    await fill(add_idle_queue, queues - 1)
    busy = client.queue(_BUSY)
    by_prefix = f"by prefix, {queues - 1:,} others paused or at their rate"
    sources = {_PLAIN: busy, by_prefix: client.queue_group(prefix=_PREFIX)}
    seconds: dict[str, list[float]] = {name: [] for name in sources}
    await busy.put("spare")
    for _, (name, source) in itertools.product(range(10 * rounds), sources.items()):
        await busy.put("job")
        began = time.perf_counter()
        job = await source.take()
        seconds[name].append(time.perf_counter() - began)
        await job.ack()
    print("\n| a client's take from three nodes | milliseconds | / plain take |\n|---|---:|---:|")
    for name, each in seconds.items():
        print(f"| {name} | {1000 * median(each):.2f} | {median(each) / median(seconds[_PLAIN]):.2f} |")


async def _measure_fairness(client: AsyncClient, backlog: int) -> None:
    large = client.queue("fair/large")
    await fill(lambda _: large.put("large"), backlog)
    stop = asyncio.Event()
    small_takes: asyncio.Queue[int] = asyncio.Queue()
    takes: list[int] = []
    """The revision at which each job was taken."""

    async def handle(job: AsyncJob[str]) -> None:
        takes.append(job.token)
        if job.value == "small":
            small_takes.put_nowait(job.token)
        await asyncio.sleep(0.05 + len(takes) % _WORKERS / 100)

    group = client.queue_group(prefix="fair/")
    waits = []
    async with asyncio.TaskGroup() as tasks:
        for _ in range(_WORKERS):
            tasks.create_task(group.work(handle, stop=stop))
        for number in range(_SMALL_JOBS):
            await asyncio.sleep(0.1)
            put = await client.transaction(then=client.queue(f"fair/{'az'[number % 2]}{number}").putting("small"))
            waits.append(range(put.revision, await small_takes.get()))
        stop.set()
    overtaken = [sum(revision in wait for revision in takes) for wait in waits]
    print(
        f"\nWith {_WORKERS} workers and a backlog of {backlog:,} jobs, at most {max(overtaken)} of them were taken "
        f"while another tenant's new job waited ({_SMALL_JOBS} trials)."
    )


async def _measure_cluster(addresses: Sequence[str], queues: int, backlog: int, rounds: int) -> None:
    async with AsyncClient(addresses, timeout=120) as client:
        await _measure_takes(client, queues, rounds)
        await _measure_fairness(client, backlog)


def _run(queues: int, backlog: int, rounds: int) -> int:
    _measure_machines(queues, rounds)
    with three_nodes() as cluster:
        asyncio.run(_measure_cluster(cluster.addresses, queues, backlog, rounds))
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.tenants", description=__doc__)
    parser.add_argument("--queues", type=int, default=10_000, help="the queues of the group (default: %(default)s)")
    parser.add_argument("--backlog", type=int, default=50_000, help="the large tenant's jobs (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=30, help="how often each is measured (default: %(default)s)")
    options = parser.parse_args()
    return run_command("tenants", lambda: _run(options.queues, options.backlog, options.rounds))


if __name__ == "__main__":
    sys.exit(main())
