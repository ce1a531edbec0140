"""Stores the index of each queue, and packs those of short queues that are not in use.

A `QueueIndex` takes a kilobyte, which `Store.state_bytes` does not count, and a program may have a queue for each of a
million devices. Packed into one bytes object, it takes about 100 bytes, and the garbage collector does not visit it.
Packing loses nothing, so no result depends on which queues a member has packed.
"""

import marshal
import struct
from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Final

from raftkv.common.protocol.queue_keys import MAX_GROUP
from raftkv.core.state.coordination.job_order import JobOrder
from raftkv.core.state.coordination.job_times import JobTimes

MAX_OPEN: Final = 2 * MAX_GROUP
"""The most queues that stay unpacked after their use. A take from a group of queues visits all of them."""
_MAX_PACKED_JOBS: Final = 50
"""A longer queue stays unpacked: packing would take longer, and save less than 20 bytes for each job."""
_NUMBERS: Final = struct.Struct("<BIBHqq?")


@dataclass(slots=True)
class QueueIndex:
    jobs: int = 0
    failed: int = 0
    delayed: int = 0
    held: dict[bytes, bool] = field(default_factory=dict)
    """The id of each job that has a key in `.taken` -> True if the job is delayed, False if a worker holds it."""
    heaps: dict[int, list[bytes]] = field(default_factory=dict)
    """A heap of the free jobs for each priority. An item is a job's create revision, big-endian, followed by its id:
    bytes need half the memory of tuples. The item of a job that is no longer free is removed only when it reaches the
    top."""
    items: int = 0
    """The number of items in all heaps."""
    large_bytes: int = 0
    """The size of all large jobs."""
    largest: int = 0
    """An upper bound on the size of the large jobs. It depends on when the index was built, so only the server's
    estimates use it."""
    times: JobTimes = field(default_factory=JobTimes, compare=False)
    order: JobOrder | None = field(default=None, compare=False)
    """None while no job has an ordering key."""

    @property
    def waiting(self) -> int:
        return self.jobs - len(self.held)

    @property
    def free(self) -> int:
        """The number of waiting jobs that no earlier job of their ordering key holds up."""
        return self.jobs - len(self.held) - (0 if self.order is None else len(self.order.blocked))


class QueueTable:
    """The queues that have a job, failed or not, by name. Only the thread that holds the replica's lock may use it.

    Getting one queue may pack another, so a caller must not keep a `QueueIndex` while it gets those of other queues.
    """

    def __init__(self) -> None:
        self._queues: dict[bytes, QueueIndex | bytes] = {}
        self._open: OrderedDict[bytes, QueueIndex] = OrderedDict()
        """The queues in use, in the order in which they were opened."""

    def __len__(self) -> int:
        return len(self._queues)

    def __contains__(self, name: bytes) -> bool:
        return name in self._queues

    def __getitem__(self, name: bytes) -> QueueIndex:
        if (queue := self.get(name)) is None:
            raise KeyError(name)
        return queue

    def names(self) -> list[bytes]:
        return [*self._queues]

    def get(self, name: bytes) -> QueueIndex | None:
        queue = self._open.get(name)
        if queue is None and (stored := self._queues.get(name)) is not None:
            queue = _unpack(stored) if isinstance(stored, bytes) else stored
            self.add(name, queue)
        return queue

    def with_large_jobs(self, name: bytes) -> QueueIndex | None:
        """Return the queue if it has large jobs. Such a queue is never packed. Safe from any thread."""
        stored = self._queues.get(name)
        return stored if isinstance(stored, QueueIndex) and stored.large_bytes else None

    def add(self, name: bytes, queue: QueueIndex) -> None:
        self._queues[name] = self._open[name] = queue
        if len(self._open) > MAX_OPEN:
            closed_name, closed = self._open.popitem(last=False)
            if packed := _pack(closed):
                self._queues[closed_name] = packed

    def remove(self, name: bytes) -> None:
        del self._queues[name]
        self._open.pop(name, None)


def _pack(queue: QueueIndex) -> bytes | None:
    """Pack a queue's index into one bytes object. Returns None if the queue is to stay unpacked."""
    if queue.jobs > _MAX_PACKED_JOBS or queue.large_bytes or queue.order is not None:
        return None
    times = queue.times
    try:
        numbers = _NUMBERS.pack(
            queue.jobs, queue.failed, queue.delayed, queue.items, times.served_ms, times.created_ms, times.will_last
        )
    except struct.error:  # a number is too large for its field
        return None
    parts = queue.heaps, queue.held, times.running, times.freed, times.retried, times.retried_by, times.last_retrier
    count = len(parts)
    while count and not parts[count - 1]:  # most are usually empty
        count -= 1
    return numbers + marshal.dumps(parts[:count])


def _unpack(packed: bytes) -> QueueIndex:
    jobs, failed, delayed, items, served_ms, created_ms, will_last = _NUMBERS.unpack_from(packed)
    parts = marshal.loads(packed[_NUMBERS.size :])
    heaps, held, running, freed, retried, retried_by, last_retrier = parts + ({}, {}, {}, {}, {}, {}, b"")[len(parts) :]
    times = JobTimes(running, freed, retried, retried_by, last_retrier, served_ms, created_ms, will_last)
    return QueueIndex(jobs, failed, delayed, held, heaps, items, times=times)
