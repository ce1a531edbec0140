"""A long queue, or one with many workers, beside a short one with few.

Each has a cluster of its own, so that a cost that grows with the whole state shows too. A worker has its own client. It
takes a job, acknowledges it and puts another, so the queue keeps its length.
"""

import asyncio
import multiprocessing
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager
from multiprocessing.connection import Connection
from typing import Final, NamedTuple

from benchmarks.everyday.load import VALUE, Turn, cell, fill, repeat
from benchmarks.sizes.harness import three_nodes
from raftkv import AsyncClient

_NAME: Final = "jobs"
_SHORT: Final = 1000
_DELAY_S: Final = 86_400
_TAKE_S: Final = 10.0
"""There is always a job, so a worker that gets none for so long has failed."""
_FILL_S: Final = 120.0


class Situation(NamedTuple):
    waiting: int
    delayed: int
    workers: int


def situations(waiting: int, delayed: int, workers: int, processes: int) -> dict[str, Situation]:
    return {
        f"{waiting:,} waiting jobs": Situation(waiting, 0, processes),
        f"{delayed:,} delayed jobs": Situation(_SHORT, delayed, processes),
        f"{workers:,} workers": Situation(max(_SHORT, 2 * workers), 0, workers),
    }


def compare(chosen: Mapping[str, Situation], processes: int, seconds: float, runs: int) -> int:
    """Print the table. Returns the number of failed calls."""
    print(f"\n| jobs a second | this / {_SHORT:,} waiting jobs, {processes} workers | failed calls |\n|---|---:|---:|")
    total = 0
    with _running(Situation(_SHORT, 0, processes), processes) as small:
        for name, situation in chosen.items():
            with _running(situation, processes) as large:
                turns = [work(seconds) for work in (large, small, small, large) * runs]
            total += (failed := sum(turn.failed for turn in turns))
            print(f"| {name} | {cell(turns)} | {failed} |", flush=True)
    return total


@contextmanager
def _running(situation: Situation, processes: int) -> Iterator[Callable[[float], Turn]]:
    """Yields a function that lets the workers work for so many seconds."""
    context = multiprocessing.get_context("spawn")
    pipes, children = [], []

    def work(seconds: float) -> Turn:
        try:
            for pipe in pipes:
                pipe.send(seconds)
            turns = [pipe.recv() for pipe in pipes]
        except EOFError:
            raise RuntimeError("a process of workers has ended") from None
        return Turn(sum(turn.rate for turn in turns), sum(turn.failed for turn in turns))

    with three_nodes() as cluster:
        asyncio.run(_fill(cluster.addresses, situation))
        cluster.wait_caught_up(_FILL_S)
        try:
            for number in range(processes):
                ours, theirs = context.Pipe()
                workers = len(range(number, situation.workers, processes))
                child = context.Process(target=_serve, args=(cluster.addresses, workers, theirs), daemon=True)
                child.start()
                theirs.close()
                pipes.append(ours)
                children.append(child)
            work(0.0)  # returns when all have connected
            yield work
        finally:
            for child in children:
                child.kill()
                child.join()


async def _fill(addresses: Sequence[str], situation: Situation) -> None:
    async with AsyncClient(addresses, timeout=_FILL_S) as client:
        queue = client.queue(_NAME)
        await fill(lambda _: queue.put(VALUE, _DELAY_S), situation.delayed)
        await fill(lambda _: queue.put(VALUE), situation.waiting)


def _serve(addresses: Sequence[str], workers: int, pipe: Connection) -> None:
    async def serve() -> None:
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(AsyncClient(addresses)) for _ in range(workers)]
            await asyncio.gather(*(client.set("connected", "") for client in clients))
            queues = [client.queue(_NAME) for client in clients]

            async def do_job(worker: int) -> None:
                if (job := await queues[worker].take(timeout=_TAKE_S)) is None:
                    raise TimeoutError
                await job.ack()
                await queues[worker].put(VALUE)

            while True:
                pipe.send(await repeat(do_job, workers, await asyncio.to_thread(pipe.recv)))

    asyncio.run(serve())
