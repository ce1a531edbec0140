"""Finds out whether a worker is running a task or only keeps it, so that DOCTOR can tell hung tasks from others."""

import time
from typing import Any, ClassVar

from celery.worker import state

from raftkv.client.internal import Activity, HoldReport


class TaskActivity:
    """The state of one task that Celery has received. Countdowns are left to the leader, which reads the task's ETA."""

    _latest_start: ClassVar[float] = 0.0
    """When this worker last started any task. A prefetched task does not count as stuck as long as the worker keeps
    starting other tasks."""

    def __init__(self, bucket: Any) -> None:
        """`bucket` is the token bucket of the task's rate limit, or None."""
        self._bucket = bucket
        self._due_at = time.monotonic()
        self._started_at: float | None = None

    def note_start(self) -> None:
        """Record that the pool has started the task."""
        self._started_at = TaskActivity._latest_start = time.monotonic()

    def report(self, request: Any) -> Activity:
        """Return the task's state. The thread that renews the leases calls this, since the worker's own may hang."""
        if self._started_at is not None:
            return Activity(HoldReport.RUNNING, time.monotonic() - self._started_at)
        if (bucket := self._bucket) is not None:
            # Celery sends no signal when the rate limit lets a task pass, but it then adds the task to this set.
            if request in state.reserved_requests:
                self._bucket = None
                self._due_at = time.monotonic()
            else:
                # The task is due when the bucket has its next token. A healthy worker asks the bucket again at that
                # time. A worker whose main thread hangs, as with the pool solo, does not, so its task becomes overdue.
                self._due_at = max(self._due_at, bucket.timestamp + 1 / bucket.fill_rate)
                if time.monotonic() < self._due_at:
                    return Activity(HoldReport.RESERVED)
        since = max(self._due_at, TaskActivity._latest_start)
        return Activity(HoldReport.PREFETCHED, time.monotonic() - since)
