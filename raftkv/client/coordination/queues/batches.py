"""The jobs that the engine (engine.py) has taken with one request. Without `prefetch`, that is one job.

Two rules keep prefetching from harming other workers and other jobs:

* A batch lasts briefly. Its size follows the handler's recent speed. If a handler turns out to be slow, the background
  thread returns the jobs that wait, and acknowledges the finished ones.
* A job on a later attempt is alone in its batch. Each take counts as an attempt, and a worker that is killed can't give
  it back. So a job that kills its workers costs each of its neighbours one attempt, but never a second one.
"""

from collections import deque
from typing import Final

from raftkv.client.arguments import check_type
from raftkv.client.coordination.holds.leases import LeaseRenewer
from raftkv.client.coordination.queues.jobs import AsyncJob
from raftkv.client.errors import WrongValue
from raftkv.client.runtime.clock import now

MAX_PREFETCH: Final = 1000
"""The limit exists because each job has its own lease, and a cluster limits the number of leases."""
_BATCH_S: Final = 0.02
"""A batch has at most as many jobs as the handler has lately finished in this time."""
_SLOW_S: Final = 0.2
"""No further job of a batch begins after this time. It equals the longest delay of `LeaseRenewer.later`."""


def checked_prefetch(prefetch: int, max_attempts: int) -> int:
    """Return the largest size of a batch."""
    check_type("prefetch", prefetch, int)
    if not 1 <= prefetch <= MAX_PREFETCH:
        raise WrongValue(f"prefetch must be from 1 (no prefetching) to {MAX_PREFETCH}, not {prefetch}")
    return 1 if max_attempts == 1 else prefetch  # a killed worker would use up the only attempt of jobs that never ran


class Batch[V]:
    """The jobs that were taken with one request. The work loop and the background thread share `waiting` and
    `finished`, and the one that removes a job must settle it.
    """

    def __init__(self, renewer: LeaseRenewer) -> None:
        self._renewer = renewer
        self.jobs: list[AsyncJob[V]] = []
        """All jobs, from before they are taken, so that the loop finds each of them after an interrupt."""
        self.waiting: deque[AsyncJob[V]] = deque()
        self.finished: deque[AsyncJob[V]] = deque()
        self.first_returned: AsyncJob[V] | None = None
        """Of the jobs that `separate_retries` has returned, the one that was taken first."""
        self._size = 0
        """The number of jobs that were waiting when the first one started, including that one."""
        self._started = 0
        self._began = 0.0
        self._has_retry = False

    def separate_retries(self) -> bool:
        """Return jobs to the queue until a job on a later attempt is alone, or none is left. Returns whether there was
        such a job. Call this before the first job begins."""
        position = next((position for position, job in enumerate(self.waiting) if job.attempts > 1), None)
        if position is not None:
            self._has_retry = position == 0
            while len(self.waiting) > max(position, 1):
                self.first_returned = self.waiting.pop()
                self.first_returned.give_back()
        return position is not None

    def next_job(self) -> AsyncJob[V] | None:
        """Return the next job that may begin, if there is one."""
        while job := _pop(self.waiting):
            # The time is checked here too: after a pause of the process, this may run before the background thread.
            if job.is_held() and not (self._started and now() > self._began + _SLOW_S):
                if not self._started:
                    self._began = now()
                    self._size = 1 + len(self.waiting)
                    if self.waiting:
                        self._renewer.later[self._settle_in_background] = self._renewer.ticks
                self._started += 1
                return job
            job.give_back()
        return None

    def was_cut_short(self) -> bool:
        """Whether some jobs were returned to the queue unstarted after the first one began. Call this when there is no
        next job.
        """
        return self._started < self._size

    def end(self) -> list[AsyncJob[V]]:
        """Return the waiting jobs to the queue. Returns the finished jobs, which the caller must acknowledge."""
        self._renewer.later.pop(self._settle_in_background, None)
        while job := _pop(self.waiting):
            job.give_back()
        finished = []
        while job := _pop(self.finished):
            finished.append(job)
        return finished

    def next_size(self, largest: int) -> int:
        """Return how many jobs to take together with the acknowledgements of this batch."""
        if not (self.finished or any(job.is_acked_in_transaction for job in self.jobs)):
            return 0
        if largest == 1 or self._has_retry:  # jobs that have failed together return together
            return 1
        seconds = now() - self._began
        size = min(largest, 2 * self._started)
        return max(1, size if seconds * size <= self._started * _BATCH_S else int(self._started * _BATCH_S / seconds))

    async def _settle_in_background(self) -> None:
        for job in self.end():
            job.give_back()  # for a finished job, this sends the acknowledgement


def _pop[V](jobs: deque[AsyncJob[V]]) -> AsyncJob[V] | None:
    """Remove and return the first job, while another thread may do the same.

    A generator would not do: if its consumer leaves early, an interrupt during its finalization is swallowed."""
    try:
        return jobs.popleft() if jobs else None
    except IndexError:
        return None
