"""Workers that process a backlog of jobs. On both systems, one request acknowledges a job and takes the next."""

import math
import time
from typing import Any, Final

from benchmarks.everyday.load import Turn
from raftkv import Client, Job

_JOBS_PER_S: Final = 1000
"""Each worker adds so many jobs to the shared backlog for each second of a turn. A faster one ends its turn early."""
_PUT_AT_ONCE: Final = 100


class Worker:
    """One process's worker. It also serves as the event that stops it."""

    def __init__(self) -> None:
        self._share = 0
        """How many jobs this worker has added and not yet done."""
        self._done = 0
        self._deadline = 0.0

    def fill(self, seconds: float) -> None:
        """Add the jobs for a turn. This is not timed."""
        while self._share <= math.ceil(seconds * _JOBS_PER_S):
            self._put(_PUT_AT_ONCE)
            self._share += _PUT_AT_ONCE

    def measure(self, seconds: float) -> Turn:
        began, used = time.monotonic(), time.process_time()
        self._done = 0
        self._deadline = began + seconds
        failed = self._work()
        rate = (self._done - failed) / (time.monotonic() - began)
        return Turn(rate, failed, (time.process_time() - used) / self._done * 1e6)

    def is_set(self) -> bool:
        return self._done > 0 and (not self._share or time.monotonic() >= self._deadline)

    def _count_job(self) -> None:
        self._done += 1
        self._share -= 1

    def _put(self, count: int) -> None:
        raise NotImplementedError

    def _work(self) -> int:
        """Do jobs until `is_set`, and return the number of failures."""
        raise NotImplementedError


class RaftkvWorker(Worker):
    def __init__(self, client: Client, name: str, prefetch: int) -> None:
        super().__init__()
        self._client = client
        self._queue = client.queue(name)
        self._prefetch = prefetch

    def _put(self, count: int) -> None:
        self._client.transaction(then=[self._queue.putting("x") for _ in range(count)])

    def _work(self) -> int:
        repeated = 0

        def handle(job: Job[str]) -> None:
            nonlocal repeated
            repeated += job.attempts > 1  # its acknowledgement has failed
            self._count_job()

        self._queue.work(handle, stop=self, prefetch=self._prefetch)
        return repeated


class RedisWorker(Worker):
    def __init__(self, redis: Any, wait_ms: int | None) -> None:
        """With `wait_ms`, each request waits for a replica."""
        super().__init__()
        self._redis = redis
        self._wait_ms = wait_ms

    def _put(self, count: int) -> None:
        self._redis.rpush("backlog", *["x"] * count)

    def _work(self) -> int:
        failed = 0
        job = self._redis.lmove("backlog", "in progress")
        while job is not None:
            self._count_job()
            request = self._redis.pipeline(transaction=False).lrem("in progress", 1, job)
            if takes_next := not self.is_set():
                request.lmove("backlog", "in progress")
            if self._wait_ms is not None:
                request.wait(1, self._wait_ms)
            responses = request.execute()
            failed += not all(responses)
            job = responses[1] if takes_next else None
        return failed
