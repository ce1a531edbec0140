"""Knows the oldest free job of each queue (protocol/queue_keys.py), and how many jobs are in each state.

The index is derived from the keys, and any write keeps it right, also one of an older worker or of etcd's API. What it
returns depends only on the keys, so it is the same whenever the index was built.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from heapq import heappop, heappush
from typing import Final

from raftkv.protocol.queue_keys import FAILED, JOBS, TAKEN, is_delayed, split_key
from raftkv.state.pauses import in_pieces
from raftkv.state.record import create_revision_of, version_of

_REVISION_BYTES: Final = 8
_PIECE: Final = 500
_SLACK: Final = 64
"""A heap is rebuilt when it has so many items more than twice the number of jobs."""


@dataclass(slots=True)
class QueueIndex:
    jobs: int = 0
    failed: int = 0
    delayed: int = 0
    held: dict[bytes, bool] = field(default_factory=dict)
    """The id of each job that has a key in `.taken` -> whether that is a delay."""
    heap: list[bytes] = field(default_factory=list)
    """For each free job its create revision, big-endian, and its id. Bytes need half the memory of tuples. An item
    stays when its job is no longer free, until it comes to the top."""

    @property
    def free(self) -> int:
        return self.jobs - len(self.held)


class JobIndex:
    """Only the thread that holds the replica's lock may use it."""

    def __init__(self, find: Callable[[bytes], bytes | None], pause: Callable[[], None]) -> None:
        """`find` returns the current record of a key, or None. `pause` is as in `Hooks`."""
        self._find = find
        self._pause = pause
        self.queues: dict[bytes, QueueIndex] = {}
        """The queues that have a job, failed or not."""
        self.taken_keys = self.taken_bytes = 0
        """The number of all keys in `.taken`, and the size of these keys and their records."""
        self.changed: dict[bytes, int] | None = None
        """The names of the queues that have changed -> how many jobs were taken, if the server has put a dict here."""

    def free(self, name: bytes) -> int:
        queue = self.queues.get(name)
        return 0 if queue is None else queue.free

    def oldest(self, name: bytes) -> tuple[bytes, bytes] | None:
        """Return the id and the record of the free job that was created first. Among the jobs of one transaction, it is
        the one with the lowest id."""
        queue = self.queues.get(name)
        while queue is not None and queue.heap:
            if record := self._if_free(name, queue, queue.heap[0]):
                return queue.heap[0][_REVISION_BYTES:], record
            heappop(queue.heap)
            if not len(queue.heap) % _PIECE:  # half of a long queue may have been cancelled
                self._pause()
        return None

    def update(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """A key's record has changed. The store may have further changes that the index will be told of."""
        name, part, id = split_key(key)
        if not (name and part):
            return
        queue = self.queues.get(name)
        if queue is None:
            queue = self.queues[name] = QueueIndex()
        created, was_running = (old is None) - (new is None), queue.held.get(id) is False
        if part == FAILED:
            queue.failed += created
        elif part == JOBS:
            queue.jobs += created
            self._update_job(name, queue, id, created > 0)
        else:
            self.taken_keys += created
            self.taken_bytes += created * len(key) + len(new or b"") - len(old or b"")
            self._update_job(name, queue, id, False)
        if self.changed is not None:
            self.changed[name] = self.changed.get(name, 0) + (not was_running and queue.held.get(id) is False)
        if not (queue.jobs or queue.failed):
            del self.queues[name]

    def _update_job(self, name: bytes, queue: QueueIndex, id: bytes, is_new: bool) -> None:
        job = self._find(name + JOBS + id)
        taken = None if job is None else self._find(name + TAKEN + id)
        was_delayed = queue.held.pop(id, None)
        queue.delayed -= bool(was_delayed)
        if job is not None and taken is not None:
            queue.held[id] = delays = is_delayed(version_of(job), version_of(taken))
            queue.delayed += delays
        elif job is not None and (is_new or was_delayed is not None):
            heappush(queue.heap, create_revision_of(job).to_bytes(_REVISION_BYTES, "big") + id)
        if len(queue.heap) > 2 * queue.jobs + _SLACK:
            self._rebuild(name, queue)

    def _rebuild(self, name: bytes, queue: QueueIndex) -> None:
        """Drop the items of jobs that were cancelled, or that older workers have taken."""
        items, queue.heap = queue.heap, []
        seen: set[bytes] = set()
        for some in in_pieces(items, self._pause):
            for item in some:
                if item not in seen and self._if_free(name, queue, item):
                    seen.add(item)
                    heappush(queue.heap, item)

    def _if_free(self, name: bytes, queue: QueueIndex, item: bytes) -> bytes | None:
        """The record of an item's job, if that is still free."""
        id = item[_REVISION_BYTES:]
        job = None if id in queue.held else self._find(name + JOBS + id)
        is_same = job is not None and create_revision_of(job) == int.from_bytes(item[:_REVISION_BYTES], "big")
        return job if is_same else None
