"""Knows the next free job of each queue (protocol/queue_keys.py), and how many jobs are in each state.

The index is derived from the keys, and every write updates it, even a write by an older worker or through etcd's API.
The results that operations get from the index depend only on the keys, and not on when the index was built.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Final

from raftkv.protocol.queue_keys import FAILED, JOBS, MAX_PRIORITY, PRIORITY, TAKEN, is_delayed, split_key
from raftkv.state.coordination.job_times import RecentQueues
from raftkv.state.coordination.queue_table import QueueIndex, QueueTable
from raftkv.state.pauses import in_pieces, let_others_run
from raftkv.state.record import create_revision_of, lease_of, mod_revision_of, value_of, version_of

_REVISION_BYTES: Final = 8
_HEAP_ITEM_BYTES: Final = 64
_PIECE: Final = 500
_MAX_SKIPPED: Final = 1000
_PRIORITIES: Final = {b"%d" % number: number for number in range(-MAX_PRIORITY, MAX_PRIORITY + 1)}
_OF_PRIORITY: Final = PRIORITY.removeprefix(TAKEN)
_LARGE_BYTES: Final = 16 << 10
_SLACK: Final = 4
"""A queue's heaps are rebuilt when they have more than three items for each job, plus this number. A transaction adds
two items for a job with a priority, since it writes the job before the priority."""


class JobIndex:
    """The index of the jobs of all queues. Only the thread that holds the replica's lock may use it."""

    def __init__(
        self, find: Callable[[bytes], bytes | None], pause: Callable[[], None], process_of: Callable[[int], bytes]
    ) -> None:
        """`find` returns the current record of a key, or None. `pause` is as in `Hooks`."""
        self._find = find
        self._pause = pause
        self._process_of = process_of
        self._time_ms = 0
        self.recent = RecentQueues()
        self.queues = QueueTable()
        self.taken_keys = self.taken_bytes = 0
        """The number of all keys in `.taken`, and the size of these keys and their records."""
        self.large_bytes = 0
        """The size of the large jobs of all queues."""
        self.heap_bytes = 0
        """An estimate of the memory that the heaps take for the jobs of all queues. No result may depend on it."""
        self.handed_out = 0
        """The bytes of the jobs that the current entry has handed to workers. TAKEN_BYTES_PER_ENTRY limits them."""
        self._priority_keys = 0
        self.changed: dict[bytes, int] | None = None
        """The name of each queue that has changed -> how many of its jobs were taken. None unless the server has put a
        dict here to collect the changes."""

    def free(self, name: bytes) -> int:
        queue = self.queues.get(name)
        return 0 if queue is None else queue.free

    def oldest(self, name: bytes) -> tuple[bytes, bytes] | None:
        """Return the id and the record of the free job that was created first. Among the jobs of one transaction, it is
        the one with the lowest id."""
        queue = self.queues.get(name)
        if queue is None:
            return None
        tops = [top for priority in list(queue.heaps) if (top := self._top(name, queue, priority))]
        return min(tops, key=lambda top: (create_revision_of(top[1]), top[0]), default=None)

    def oldest_never_held(self, name: bytes) -> int:
        """The create revision of the oldest free job that has been neither delayed nor taken. 0 if there is none, or if
        the search gives up after `_MAX_SKIPPED` other jobs."""
        queue = self.queues[name]
        if queue.free <= len(queue.times.freed):
            return 0
        priorities = [priority for priority in list(queue.heaps) if self._top(name, queue, priority)]
        frontier = sorted((queue.heaps[priority][0], priority, 0) for priority in priorities)
        for _ in range(_MAX_SKIPPED):
            if not frontier:
                break
            item, priority, at = heappop(frontier)
            if item[_REVISION_BYTES:] not in queue.times.freed and self._if_free(name, queue, priority, item):
                return int.from_bytes(item[:_REVISION_BYTES], "big")
            for position, child in enumerate(queue.heaps[priority][2 * at + 1 : 2 * at + 3], 2 * at + 1):
                heappush(frontier, (child, priority, position))
        self._pause()
        return 0

    def finish_restore(self, time_ms: int) -> None:
        """Complete the index after it has received a snapshot's keys, which arrive in any order. This sorts the running
        jobs by when they were taken."""
        for names in in_pieces(self.queues.names(), let_others_run):  # as in `Store.restore_keys`
            for name in names:
                times = self.queues[name].times
                takes = sorted((create_revision_of(self._find(name + TAKEN + id) or b""), id) for id in times.running)
                times.running = {id: None for _, id in takes}
                times.served_ms = time_ms

    def most_urgent(self, name: bytes) -> tuple[bytes, bytes] | None:
        """Like `oldest`, but only among the free jobs with the highest priority."""
        queue = self.queues.get(name)
        while queue is not None and queue.heaps:
            if top := self._top(name, queue, max(queue.heaps)):
                return top
        return None

    def priority(self, name: bytes, id: bytes, job: bytes) -> int:
        record = self._find(name + PRIORITY + id) if self._priority_keys else None
        if record is None or mod_revision_of(record) < create_revision_of(job):
            return 0
        return _PRIORITIES.get(value_of(record), 0)

    def _top(self, name: bytes, queue: QueueIndex, priority: int) -> tuple[bytes, bytes] | None:
        heap = queue.heaps[priority]
        while heap:
            if record := self._if_free(name, queue, priority, heap[0]):
                return heap[0][_REVISION_BYTES:], record
            heappop(heap)
            queue.items -= 1
            # Pause now and then: this loop may have to skip half of a long queue, if those jobs were cancelled.
            if not queue.items % _PIECE:
                self._pause()
        del queue.heaps[priority]
        return None

    def update(self, key: bytes, old: bytes | None, new: bytes | None, time_ms: int) -> None:
        """Update the index after a key's record has changed from `old` to `new`. The store may already contain later
        changes, which further calls will report."""
        name, part, id = split_key(key)
        if not (name and part):
            return
        queue = self.queues.get(name)
        if queue is None:
            queue = QueueIndex()
            queue.times.created_ms = time_ms
            self.queues.add(name, queue)
        self._time_ms = time_ms
        if queue.jobs <= len(queue.held):
            queue.times.served_ms = time_ms
        created = (old is None) - (new is None)
        was_running = queue.held.get(id) is False
        if part == FAILED:
            queue.failed += created
        elif part == JOBS:
            queue.jobs += created
            self.heap_bytes += created * (_HEAP_ITEM_BYTES + len(id))
            if growth := _size_if_large(new) - _size_if_large(old):
                self.large_bytes += growth
                queue.large_bytes += growth
                queue.largest = max(queue.largest, _size_if_large(new))
            self._update_job(name, queue, id, created > 0)
        else:
            self.taken_keys += created
            self.taken_bytes += created * len(key) + len(new or b"") - len(old or b"")
            self._update_job(name, queue, id, False)
            if id.startswith(_OF_PRIORITY):
                self._priority_keys += created
                self._update_job(name, queue, id.removeprefix(_OF_PRIORITY), True)
        if self.changed is not None:
            self.changed[name] = self.changed.get(name, 0) + (not was_running and queue.held.get(id) is False)
        if not (queue.jobs or queue.failed):
            self.queues.remove(name)
            self.recent.note_emptied(name, queue.times, time_ms)

    def _update_job(self, name: bytes, queue: QueueIndex, id: bytes, is_new: bool) -> None:
        job = self._find(name + JOBS + id)
        taken = None if job is None else self._find(name + TAKEN + id)
        was_delayed = queue.held.pop(id, None)
        queue.delayed -= bool(was_delayed)
        version = 0 if job is None else version_of(job)
        if job is not None and taken is not None:
            queue.held[id] = delays = is_delayed(version, version_of(taken))
            queue.delayed += delays
        elif job is not None and (is_new or was_delayed is not None):
            item = create_revision_of(job).to_bytes(_REVISION_BYTES, "big") + id
            heappush(queue.heaps.setdefault(self.priority(name, id, job), []), item)
            queue.items += 1
        times = queue.times
        times.update(name, id, version - 1, was_delayed, queue.held.get(id), self._time_ms)
        if taken is not None and id in times.retried and id in times.running:
            times.retried_by[id] = times.last_retrier = self._process_of(lease_of(taken))
        if queue.items > 3 * queue.jobs + _SLACK:
            self._rebuild(name, queue)

    def _rebuild(self, name: bytes, queue: QueueIndex) -> None:
        """Drop the heap items of jobs that were cancelled, or that workers of an older release have taken."""
        heaps, queue.heaps = queue.heaps, {}
        seen: set[bytes] = set()
        for priority, items in heaps.items():
            for some in in_pieces(items, self._pause):
                for item in some:
                    if item not in seen and self._if_free(name, queue, priority, item):
                        seen.add(item)
                        heappush(queue.heaps.setdefault(priority, []), item)
        queue.items = len(seen)

    def _if_free(self, name: bytes, queue: QueueIndex, priority: int, item: bytes) -> bytes | None:
        """Return the record of a heap item's job if the job is still free and has this priority, or else None."""
        id = item[_REVISION_BYTES:]
        job = None if id in queue.held else self._find(name + JOBS + id)
        if job is None or create_revision_of(job) != int.from_bytes(item[:_REVISION_BYTES], "big"):
            return None
        return job if self.priority(name, id, job) == priority else None


def _size_if_large(record: bytes | None) -> int:
    return len(record) if record is not None and len(record) > _LARGE_BYTES else 0
