"""Proposes the takes of large jobs in limited waves, so that other clients' writes can run between the waves.

A take (the operation that takes a job from a queue) is a few bytes in the log, so no limit on requests or on
replication slows it, but each member copies its job.
"""

import threading
from collections import Counter
from collections.abc import Callable
from typing import Final

from raftkv.common.protocol.operations import Code, codes_of, decode_fields, has_any
from raftkv.common.protocol.queue_keys import split_names
from raftkv.core.state.coordination.job_index import JobIndex
from raftkv.core.state.coordination.queues import TAKEN_BYTES_PER_ENTRY

_WAVE_BYTES: Final = 8 << 20
_TAKES: Final = bytes([Code.TAKE_JOB, Code.TAKE_ANY_JOB, Code.TAKE_JOB_BY_PREFIX])


def bytes_to_take(jobs: JobIndex, batch: bytes) -> int:
    """Estimate the size of the large jobs in the response to a valid batch. Safe from any thread."""
    if not (jobs.large_bytes and has_any(codes_of(batch), _TAKES)):
        return 0
    size = 0
    for (code, names), takes in Counter(each[:2] for each in decode_fields(batch)[-1] if each[0] in _TAKES).items():
        largest, total = _large_jobs(jobs, code, names)
        size += min(takes * largest, total, TAKEN_BYTES_PER_ENTRY + largest)
    return size


def _large_jobs(jobs: JobIndex, code: int, names: bytes) -> tuple[int, int]:
    """Return upper bounds on the size of the largest job that a take may get, and on that of all such large jobs."""
    if code == Code.TAKE_JOB_BY_PREFIX:  # finding the queues under a prefix would need the replica's lock
        return jobs.largest, jobs.large_bytes
    queues = [queue for queue in map(jobs.queues.with_large_jobs, split_names(names)) if queue is not None]
    return max((queue.largest for queue in queues), default=0), sum(queue.large_bytes for queue in queues)


class LargeTakes:
    """Counts the bytes of the current wave, and resumes the postponed takes when it ends. Safe from any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._proposed_bytes = 0
        self._waiting: list[Callable[[], None]] = []

    @property
    def is_full(self) -> bool:
        return self._proposed_bytes >= _WAVE_BYTES or bool(self._waiting)

    def after_wave(self, resume: Callable[[], None]) -> None:
        with self._lock:
            self._waiting.append(resume)
        self.add(0)  # the wave may have ended meanwhile

    def add(self, size: int) -> None:
        """Count the jobs of a proposed take. Call this again with the negative size once it has an outcome."""
        with self._lock:
            self._proposed_bytes += size
            if self._proposed_bytes:
                return
            waiting, self._waiting = self._waiting, []
        for resume in waiting:
            resume()
