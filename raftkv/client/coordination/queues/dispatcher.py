"""Drives the engine (engine.py) for a framework that runs many jobs at once, and decides itself when each one starts.

A commit takes longer than a short job. So a busy dispatcher takes and settles jobs in batches, which share a commit.
Each settlement has a task of its own, so that one that is refused holds up only its own queue.

Such a framework cannot run a job alone, so poison jobs are rotated (rotation.py) instead of quarantined.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from time import monotonic
from typing import Any, Final

from raftkv.client.coordination.queues.consumers import AsyncConsumer
from raftkv.client.coordination.queues.engine import NOT_ACKNOWLEDGED, Engine, OnRefusal, log_job
from raftkv.client.coordination.queues.job_log import LOG
from raftkv.client.coordination.queues.jobs import AsyncJob
from raftkv.client.errors import Error

_MAX_BATCH: Final = 32
_WINDOW_S: Final = 0.025
"""Jobs that arrive or end within this time of each other are taken or settled in one batch."""
_FULL_BATCH: Final = 8
"""A worker that holds fewer jobs than this shortens the window in proportion. Otherwise it would run out of jobs while
it waits."""
_DRAIN_S: Final = 10.0
"""How long `drain` waits for the settlements that are in flight."""
_REFUSED_DRAIN_S: Final = 3.0
"""How long `drain` waits if all of them are being refused."""
_DRAIN_POLL_S: Final = 0.5


class Dispatcher:
    """Runs in one event loop. Other threads may call only `defer`, `wake`, `refused_queues` and `extra_prefetch`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, on_refusal: OnRefusal) -> None:
        self._loop = loop
        self._on_refusal = on_refusal
        self._deferred: deque[Callable[[], bool]] = deque()
        self._is_flush_scheduled = False
        self._flushed_at = 0.0
        self._extra_prefetch = 0
        self._settling: set[asyncio.Task[None]] = set()
        self._refused: dict[object, bytes] = {}
        """Maps each task of `_settling` that is retrying a refused write to its job's queue."""
        self._has_changed = asyncio.Event()

    # ---- taking ------------------------------------------------------------------------------------------------------

    async def consume[V](
        self,
        queues: AsyncConsumer[V],
        capacity: Callable[[], float],
        receive: Callable[[AsyncJob[V]], Coroutine[Any, Any, None]],
    ) -> None:
        """Call `receive` with each job, while `capacity` returns at least 1. Once `receive` has returned, the caller
        must settle the job. Until then, a cancellation returns the job without counting the attempt.

        While the queues are empty, only one take waits at the leader, so that idle workers get jobs in turn. Once a job
        arrives, non-blocking takes follow in batches that double in size.
        """
        jobs = queues.shared
        engine = Engine(jobs, None, through_outages=True, on_refusal=self._on_refusal)
        arrivals: deque[float] = deque(maxlen=_MAX_BATCH)

        async def hand_over(job: AsyncJob[V]) -> None:
            await receive(job)
            engine.hand_over(job)
            arrivals.append(monotonic())

        count = 0
        try:
            while True:
                while (free := capacity()) < 1:
                    self._has_changed.clear()
                    await self._has_changed.wait()
                await engine.refill(int(min(free, count, _MAX_BATCH)))
                count = 2 * len(await asyncio.gather(*map(hand_over, iter(engine.batch.next_job, None))))
                since = monotonic() - _WINDOW_S
                if jobs.seems_empty and (recent := sum(at > since for at in arrivals)) > 1:
                    await self._accumulate()
                    jobs.seems_empty = False  # take at once, without asking the leader for a free job
                    count = recent + 2
        finally:
            engine.close()

    async def _accumulate(self) -> None:
        """Wait for one window, so that jobs which arrive in quick succession and pending settlements share a commit."""
        self._is_flush_scheduled = True
        try:
            await asyncio.sleep(_WINDOW_S)
        finally:
            self._flush()
        await asyncio.sleep(0)  # lets the settlements begin, so that they share a commit with the takes

    def wake(self) -> None:
        """Make the consumers that wait for capacity check it again."""
        self._loop.call_soon_threadsafe(self._has_changed.set)

    @property
    def extra_prefetch(self) -> int:
        """How many jobs to take beyond the usual capacity, so that a worker with short jobs is not idle between two
        batches. It grows with the last batch of acknowledgements, and is 0 if that was not recent."""
        return self._extra_prefetch if monotonic() < self._flushed_at + 4 * _WINDOW_S else 0

    # ---- settling ----------------------------------------------------------------------------------------------------

    def defer(self, settle: Callable[[], bool], held: int) -> None:
        """Call `settle` with the next batch. `settle` returns whether it has acknowledged a job. `held` is the number
        of jobs that the worker holds.
        """
        self._deferred.append(settle)
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            wait_s = self._flushed_at + _WINDOW_S * min(held / _FULL_BATCH, 1) - monotonic()
            self._loop.call_soon_threadsafe(self._loop.call_later, wait_s, self._flush)

    def _flush(self) -> None:
        # Set the time before clearing the flag: `defer` reads the time as soon as it sees that no flush is scheduled.
        self._flushed_at = monotonic()
        self._is_flush_scheduled = False
        done = 0
        while self._deferred:
            done += self._deferred.popleft()()
        self._extra_prefetch = 3 * max(done - 1, 0)
        self._has_changed.set()

    def settle(self, job: AsyncJob[Any], settlement: Coroutine[Any, Any, None], is_ack: bool = False) -> None:
        """Run the settlement in a task. A failure is logged only for an acknowledgement, since the job returns to its
        queue in any case.
        """
        job.ticket.on_refusal = partial(self._note_refusal, job.queue)
        self._settling.add(task := asyncio.create_task(settlement))
        task.add_done_callback(partial(self._end_settling, job, is_ack))

    def _note_refusal(self, queue: bytes, error: Error) -> bool:
        self._refused[asyncio.current_task()] = queue
        return self._on_refusal(error)

    def _end_settling(self, job: AsyncJob[Any], is_ack: bool, task: asyncio.Task[None]) -> None:
        self._settling.discard(task)
        if self._refused.pop(task, None) is not None:
            self._has_changed.set()
        try:
            if not task.cancelled():
                task.result()
        except Error as error:
            if is_ack:
                log_job(LOG.warning, job, "%s: %s", NOT_ACKNOWLEDGED, error)

    def refused_queues(self) -> set[bytes]:
        """Return the queues for which the cluster is refusing a settlement. The caller should not take or start their
        jobs meanwhile, since those acknowledgements would be refused too.
        """
        return {*self._refused.copy().values()}

    async def drain(self) -> None:
        """Send the deferred settlements, and wait a limited time for all that are in flight."""
        self._flush()
        began = monotonic()
        while self._settling and (waited := monotonic() - began) < _DRAIN_S:
            if self._settling <= self._refused.keys() and waited >= _REFUSED_DRAIN_S:
                return
            await asyncio.wait(self._settling, timeout=_DRAIN_POLL_S)

    def cancel_settlements(self) -> None:
        for task in self._settling:
            task.cancel()
