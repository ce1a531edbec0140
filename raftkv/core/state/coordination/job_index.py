"""Indexes the next free job of each queue (protocol/queue_keys.py), and how many jobs are in each state.

The index is derived from the keys, and every write updates it, even a write by an older worker or through etcd's API.
The results that operations get from the index depend only on the keys, and not on when the index was built.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator
from heapq import heappop, heappush
from typing import Final, NamedTuple

from raftkv.common.protocol.queue_keys import (
    CONTROL,
    CRASH_MARKERS,
    FAILED,
    FAILED_ORDER,
    FAILURE_RECORDS,
    IN_QUEUES,
    JOBS,
    LIMITS,
    MAX_PRIORITY,
    ORDER,
    PAUSE,
    PAUSED,
    PRIORITY,
    RATE_COUNT,
    RESULT,
    TAKEN,
    Order,
    decode_order,
    is_delayed,
    split_key,
)
from raftkv.core.state.coordination.job_order import JobOrder, ascending
from raftkv.core.state.coordination.job_outcomes import JobOutcomes
from raftkv.core.state.coordination.job_times import JobTimes, RecentQueues, ServedPrefixes
from raftkv.core.state.coordination.queue_limits import QueueLimits
from raftkv.core.state.coordination.queue_table import QueueIndex, QueueTable
from raftkv.core.state.coordination.sorted_names import SortedNames
from raftkv.core.state.key_index import sorted_in_pieces
from raftkv.core.state.pauses import in_pieces, let_others_run
from raftkv.core.state.record import FLAGS_AT, create_revision_of, lease_of, mod_revision_of, value_of, version_of

_REVISION_BYTES: Final = 8
_HEAP_ITEM_BYTES: Final = 64
_PIECE: Final = 500
_MAX_SKIPPED: Final = 1000
_PRIORITIES: Final = {b"%d" % number: number for number in range(-MAX_PRIORITY, MAX_PRIORITY + 1)}
_OF_PRIORITY: Final = PRIORITY.removeprefix(TAKEN)
_OF_CONTROL: Final = CONTROL.removeprefix(TAKEN)
_OF_ORDER: Final = ORDER.removeprefix(TAKEN)
_OF_PAUSE: Final = PAUSE.removeprefix(TAKEN)
_OF_LIMITS: Final = LIMITS.removeprefix(TAKEN), RATE_COUNT.removeprefix(TAKEN)
_FOLDERS_IN_TAKEN: Final = ORDER, FAILED_ORDER, RESULT, PRIORITY, FAILURE_RECORDS, CRASH_MARKERS
"""The parts of `.taken` that may have a key for each job."""
_MIN_RUN: Final = 8
"""The minimum number of deleted keys in one folder for a bulk removal. Fewer are removed one by one, unless their whole
queue is deleted.
"""
_ORDER_ITEM_BYTES: Final = 350
_LIMIT_BYTES: Final = 300
_LARGE_BYTES: Final = 16 << 10
_SLACK: Final = 4
"""A queue's heaps are rebuilt when they have more than three items for each job, plus this number. A transaction adds
two items for a job with a priority, since it writes the job before the priority."""


class Orphan(NamedTuple):
    """A job or a failed job that has been deleted, while its order or a result with its id still existed."""

    name: bytes
    part: bytes
    """JOBS or FAILED for an order, and RESULT for a result."""
    id: bytes
    create_revision: int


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
        self.served_prefixes = ServedPrefixes()
        self.outcomes: JobOutcomes | None = None
        """Receives the changes that may end a job. None while a snapshot is loaded or a range of keys is deleted."""
        self.queues = QueueTable()
        self.taken_keys = self.taken_bytes = 0
        """The number of all keys in `.taken`, and the size of these keys and their records."""
        self.large_bytes = 0
        """The size of the large jobs of all queues."""
        self.largest = 0
        """Like `QueueIndex.largest`, for all queues."""
        self.heap_bytes = 0
        """An estimate of the memory that the heaps take for the jobs of all queues. No result may depend on it."""
        self.handed_out = 0
        """The bytes of the jobs that the current entry has handed to workers. TAKEN_BYTES_PER_ENTRY limits them."""
        self.turns: dict[tuple[bytes, bytes], bytes] = {}
        """Maps the `prefix` and `after` of the current entry's takes to the queue that was served last. Takes that were
        sent together carry the same `after`, and would otherwise all serve the same queue.
        """
        self._priority_keys = 0
        self._control_keys = 0
        self._dormant: set[bytes] | None = set()
        """The keys under CONTROL that are ignored until `enable_control_keys` is called. None after that call."""
        self.paused: set[bytes] = set()
        """The names of the paused queues, which need not have jobs."""
        self.limits = QueueLimits(find)
        self._ready: SortedNames | None = None
        """The names of all queues with a job to take, except those that `limits` has throttled. It may also have stale
        names, so check each before use. None until a prefix group needs it.
        """
        self.orphans: list[Orphan] = []
        """The work for `settle_orders` (queues.py). It is empty between two entries."""
        self.abandoned: list[tuple[bytes, bytes, bytes]] = []
        """The work for `set_aside_abandoned` (queues.py): the queue's name, the job's id and the record of each
        deleted hold that had a value. It is empty between two operations."""
        self.changed: dict[bytes, int] | None = None
        """Maps each changed queue to the number of its jobs that were taken. None unless the server collects changes,
        which it enables by assigning a dict.
        """

    def free(self, name: bytes) -> int:
        """The number of jobs that workers could take now if the queue had no limits."""
        queue = self.queues.get(name)
        return 0 if queue is None or name in self.paused else queue.free

    def takeable(self, name: bytes, time_ms: int) -> int:
        """The number of jobs that workers could take at this log time."""
        queue = self.queues.get(name)
        if queue is None or name in self.paused:
            return 0
        if name not in self.limits.by_name:
            return queue.free
        return min(queue.free, self.limits.allowance(name, len(queue.held) - queue.delayed, time_ms))

    def ready_queues(self, prefix: bytes, after: bytes, time_ms: int) -> Iterator[bytes]:
        """Yield the queues under the prefix that have a job to take at this log time: in sorted order from the name
        that follows `after`, and then from the first name."""
        if self._ready is None:
            self._ready = SortedNames(sorted_in_pieces(self.queues.names(), self._pause))
        if self.limits.next_refill_ms is not None:
            self.release_throttled(time_ms)
        ready = self._ready
        middle = max(after + b"\0", prefix)
        skipped = 0
        for start, end in (middle, b""), (prefix, middle):
            name = ready.first_from(start)
            while name is not None and name.startswith(prefix) and not (end and name >= end):
                if self.takeable(name, time_ms):
                    yield name
                else:
                    self._update_readiness(name, time_ms)
                    skipped += 1
                    if not skipped % _PIECE:
                        self._pause()
                name = ready.first_from(name + b"\0")

    def release_throttled(self, time_ms: int) -> None:
        """Mark the queues whose rate limits allow a take again at this log time as ready and as changed."""
        for name in self.limits.pop_refilled(time_ms):
            if self._ready is not None and name in self.queues:
                self._ready.add(name)
            if self.changed is not None:
                self.changed.setdefault(name, 0)

    def _update_readiness(self, name: bytes, time_ms: int) -> None:
        """Note whether the queue has a job to take, or else when its rate will allow one. `time_ms` may be later than
        the last entry's time. That is safe, since a queue without a token at that time has none earlier either.
        """
        is_ready = self.takeable(name, time_ms) > 0
        bucket = None if is_ready else self.limits.buckets.get(name)
        if bucket is not None and not bucket.tokens(time_ms) and self.free(name):
            self.release_throttled(time_ms)  # on a follower, this may be the only call that prunes the throttled queues
            self.limits.throttle(name, bucket.refilled_ms)
        if self._ready is None:
            return
        if is_ready:
            self._ready.add(name)
        else:
            self._ready.discard(name)

    def free_ids(self, name: bytes) -> Iterator[bytes]:
        """Yield the ids of the free jobs, in the order in which workers would get them."""
        queue = self.queues[name]
        for priority in sorted(queue.heaps, reverse=True):
            for count, item in enumerate(ascending(queue.heaps[priority]), 1):
                if self._if_free(name, queue, priority, item):
                    yield item[_REVISION_BYTES:]
                if not count % _PIECE:
                    self._pause()

    def has_followers(self, name: bytes, id: bytes) -> bool:
        """Whether other jobs have the ordering key of this one."""
        queue = self.queues.get(name) if self._control_keys else None
        return queue is not None and queue.order is not None and queue.order.has_followers(id)

    def order_of(self, key: bytes, job: bytes | None) -> Order | None:
        """Return the order that `key` holds, unless it is older than the job or failed job whose record is `job`."""
        record = self._find(key) if self._control_keys else None
        if record is None or job is None or mod_revision_of(record) < create_revision_of(job):
            return None
        return decode_order(value_of(record))

    def enable_control_keys(self) -> None:
        """Enforce orders and pauses from now on, including those that were written earlier."""
        keys, self._dormant = self._dormant, None
        for key in sorted(keys or ()):
            name, _, id = split_key(key)
            self._update_control_key(name, self.queues.get(name) or QueueIndex(), id, 1)

    def enable_limits(self) -> None:
        """Enforce limits from now on, including those that were written earlier."""
        for name in self.limits.enable():
            self._update_readiness(name, self._time_ms)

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
        if queue.waiting <= len(queue.times.freed):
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

    def longest_blocked(self, name: bytes) -> tuple[bytes, int] | None:
        """Return the id and the create revision of the job that has waited longest behind another of its ordering
        key."""
        order = self.queues[name].order
        if order is None or not order.blocked:
            return None
        id = next(iter(order.blocked))
        return id, create_revision_of(self._find(name + JOBS + id) or b"")

    def finish_restore(self, time_ms: int) -> None:
        """Complete the index after it has received a snapshot's keys, which arrive in any order. This sorts the running
        jobs by when they were taken, and the blocked ones by when they were put."""
        for names in in_pieces(self.queues.names(), let_others_run):  # as in `Store.restore_keys`
            for name in names:
                queue = self.queues[name]
                if queue.order is not None:
                    queue.order.sort_blocked()
                times = queue.times
                takes = sorted((create_revision_of(self._find(name + TAKEN + id) or b""), id) for id in times.running)
                times.running = {id: None for _, id in takes}
                times.served_ms = time_ms

    def most_urgent(self, name: bytes) -> tuple[bytes, bytes] | None:
        """Like `oldest`, but only among the free jobs with the highest priority. None if the queue is paused."""
        queue = None if name in self.paused else self.queues.get(name)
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
        if queue.jobs <= len(queue.held) or (queue.order is not None and not queue.free):
            queue.times.served_ms = time_ms
        created = (old is None) - (new is None)
        was_running = queue.held.get(id) is False
        if old is not None and new is None and self._control_keys and part != TAKEN:
            self._note_orphan(name, part, id, old)
        if part == FAILED:
            queue.failed += created
            may_end_job = created > 0
        elif part == JOBS:
            queue.jobs += created
            may_end_job = created < 0 or (created > 0 and id.find(b"+") > 0)
            self.heap_bytes += created * (_HEAP_ITEM_BYTES + len(id))
            if growth := _size_if_large(new) - _size_if_large(old):
                self.large_bytes += growth
                queue.large_bytes += growth
                queue.largest = max(queue.largest, _size_if_large(new))
                self.largest = max(self.largest, queue.largest) if self.large_bytes else 0
            if created and (self._control_keys or queue.order is not None):
                self._update_order(name, queue, id)
            self._update_job(name, queue, id, created > 0)
        else:
            self.taken_keys += created
            may_end_job = created < 0 and was_running
            self.taken_bytes += created * len(key) + len(new or b"") - len(old or b"")
            if new is None and old is not None and old[FLAGS_AT] == 0x80 and value_of(old):
                self.abandoned.append((name, id, old))
            self._update_job(name, queue, id, False)
            if id.startswith(_OF_PRIORITY):
                self._priority_keys += created
                self._update_job(name, queue, id.removeprefix(_OF_PRIORITY), True)
            elif id.startswith(_OF_CONTROL):
                self._update_control_key(name, queue, id, created)
        if name in self.limits.by_name:
            self.limits.note_if_reached(name, len(queue.held) - queue.delayed, time_ms)
        if may_end_job and self.outcomes is not None:
            self.outcomes.changes.append((name, part, id, created > 0, was_running))
        if self._ready is not None or name in self.limits.buckets:
            self._update_readiness(name, time_ms)
        if self.changed is not None:
            self.changed[name] = self.changed.get(name, 0) + (not was_running and queue.held.get(id) is False)
        if not (queue.jobs or queue.failed):
            self.queues.remove(name)
            self.recent.note_emptied(name, queue.times, time_ms)

    def remove_in_bulk(
        self, keys: list[bytes], records: list[bytes], emptied: tuple[bytes, bytes | None], time_ms: int
    ) -> Iterator[tuple[bytes, bytes]]:
        """Remove sorted, deleted keys from the index, much faster than `update`. Yields the keys that need `update`,
        with their records. The caller must call `update` for each key before it resumes the generator.

        `emptied` is the start and the end of a range that the operation deletes completely, and into which it writes
        nothing. A queue within that range gets no orphans, and its index is inconsistent until its last key is removed.
        """
        self._time_ms = time_ms
        start, end = emptied
        at = 0
        while at < len(keys):
            name, folder = _folder_of(keys[at])
            following = at + 1
            if name and folder:
                following = bisect_left(keys, name + folder[:-1] + b"0", at)  # "0" follows "/"
                run = keys[at:following]
                if _are_ordinary(name + folder, run, records[at:following]):
                    if start <= name + IN_QUEUES and (end is None or name + b"//" <= end):
                        self._remove_with_queue(name, folder, run, records[at:following])
                        at = following
                    elif len(run) >= _MIN_RUN and self._remove_from_queue(
                        name, folder, run[:-1], records[at : following - 1]
                    ):
                        # Leave the last key to `update`, which also does the work that is needed once for each queue.
                        at = following - 1
            for position in range(at, following):
                yield keys[position], records[position]
            at = following

    def _remove_with_queue(self, name: bytes, folder: bytes, keys: list[bytes], records: list[bytes]) -> None:
        """Remove ordinary keys of one folder of a queue that is being deleted."""
        if folder != JOBS and folder != FAILED:  # the jobs sort before `.taken`, so they are gone
            self._subtract_taken_keys(name, folder, keys, records)
            return
        queue = self.queues[name]
        if folder == JOBS:
            self._subtract_jobs(name, queue, keys, records)
        else:
            queue.failed -= len(keys)
        if not (queue.jobs or queue.failed):
            self.queues.remove(name)
            self.recent.note_emptied(name, queue.times, self._time_ms)
            if self._ready is not None:
                self._ready.discard(name)
            if self.changed is not None:
                self.changed.setdefault(name, 0)
        elif folder == JOBS:
            times = JobTimes(created_ms=queue.times.created_ms, will_last=queue.times.will_last)
            self.queues.add(name, QueueIndex(queue.jobs, queue.failed, large_bytes=queue.large_bytes, times=times))

    def _remove_from_queue(self, name: bytes, folder: bytes, keys: list[bytes], records: list[bytes]) -> bool:
        """Remove ordinary keys of one folder of a queue whose other keys may remain. Returns False, and does nothing,
        unless they are jobs, or the orders of jobs that are gone."""
        id_at = len(name + folder)
        if folder == JOBS:
            self._remove_jobs(name, keys, records)
            return True
        if folder != ORDER:
            return False
        # An order's key is also the hold of a job whose id begins with _OF_ORDER, which etcd's API can write.
        jobs = [prefix + key[id_at:] for prefix in (name + JOBS, name + JOBS + _OF_ORDER) for key in keys]
        if any(map(self._find, jobs)):
            return False
        self._subtract_taken_keys(name, folder, keys, records)
        return True

    def _remove_jobs(self, name: bytes, keys: list[bytes], records: list[bytes]) -> None:
        """Like `update` for each deleted job, but it updates only the jobs that remain, and those that were held."""
        queue = self.queues[name]
        order = queue.order
        times = queue.times
        if not queue.free:
            times.served_ms = self._time_ms
        self._subtract_jobs(name, queue, keys, records)
        id_at = len(name + JOBS)
        affected: dict[bytes, None] = {}
        for key, record in zip(keys, records, strict=True):
            id = key[id_at:]
            if self._control_keys:
                self._note_orphan(name, JOBS, id, record)
            if order is not None:
                order.blocked.pop(id, None)
                if (first := order.remove(id)) is not None:
                    affected[first] = None
            if id in queue.held or id in times.freed or id in times.retried:
                affected[id] = None
            else:
                affected.pop(id, None)
        if order is not None and not len(order):
            queue.order = None
        for id in affected:
            self._update_job(name, queue, id, True)

    def _subtract_jobs(self, name: bytes, queue: QueueIndex, keys: list[bytes], records: list[bytes]) -> None:
        queue.jobs -= len(keys)
        self.heap_bytes -= len(keys) * (_HEAP_ITEM_BYTES - len(name + JOBS)) + sum(map(len, keys))
        if queue.large_bytes:
            large = sum(map(_size_if_large, records))
            queue.large_bytes -= large
            self.large_bytes -= large
            self.largest = self.largest if self.large_bytes else 0

    def _subtract_taken_keys(self, name: bytes, folder: bytes, keys: list[bytes], records: list[bytes]) -> None:
        count = len(keys)
        key_bytes = sum(map(len, keys))
        self.taken_keys -= count
        self.taken_bytes -= key_bytes + sum(map(len, records))
        if folder == PRIORITY:
            self._priority_keys -= count
        elif folder.startswith(CONTROL) and self._dormant is not None:
            self._dormant.difference_update(keys)
        elif folder.startswith(CONTROL):
            self._control_keys -= count
            if folder == ORDER:
                self.heap_bytes -= count * (_ORDER_ITEM_BYTES - 2 * len(name + ORDER)) + 2 * key_bytes

    def _note_orphan(self, name: bytes, part: bytes, id: bytes, job: bytes) -> None:
        if self.order_of(name + (ORDER if part == JOBS else FAILED_ORDER) + id, job) is not None:
            self.orphans.append(Orphan(name, part, id, create_revision_of(job)))
        if part == JOBS and self._find(name + RESULT + id) is not None:
            self.orphans.append(Orphan(name, RESULT, id, create_revision_of(job)))

    def _update_control_key(self, name: bytes, queue: QueueIndex, id: bytes, created: int) -> None:
        if self._dormant is not None:
            if created > 0:
                self._dormant.add(name + TAKEN + id)
            elif created < 0:
                self._dormant.discard(name + TAKEN + id)
            return
        if id in _OF_LIMITS:
            self.heap_bytes += created * _LIMIT_BYTES
            self.limits.update(name)
            return
        self._control_keys += created
        if id == _OF_PAUSE:
            record = self._find(name + PAUSE)
            if record is not None and value_of(record) == PAUSED:
                self.paused.add(name)
            else:
                self.paused.discard(name)
                queue.times.served_ms = self._time_ms
        elif id.startswith(_OF_ORDER):
            job_id = id.removeprefix(_OF_ORDER)
            self.heap_bytes += created * (_ORDER_ITEM_BYTES + 2 * len(job_id))
            if queue.jobs:  # else the job's own update is still to come
                self._update_order(name, queue, job_id)
                self._update_job(name, queue, job_id, True)

    def _update_order(self, name: bytes, queue: QueueIndex, id: bytes) -> None:
        """Give the job its place among the jobs of its ordering key, and update the other jobs that this affects."""
        job = self._find(name + JOBS + id)
        order = self.order_of(name + ORDER + id, job)
        if order is None and queue.order is None:
            return
        jobs = queue.order = JobOrder() if queue.order is None else queue.order
        affected = [jobs.remove(id)]
        if job is not None and order is not None:
            affected.append(jobs.add(id, order.key, create_revision_of(job), order.position))
        if not jobs:
            queue.order = None
        for other in affected:
            if other is not None:
                self._update_job(name, queue, other, True)

    def _update_job(self, name: bytes, queue: QueueIndex, id: bytes, is_new: bool) -> None:
        job = self._find(name + JOBS + id)
        taken = None if job is None else self._find(name + TAKEN + id)
        was_delayed = queue.held.pop(id, None)
        queue.delayed -= bool(was_delayed)
        version = 0 if job is None else version_of(job)
        is_behind = False
        if queue.order is not None:
            is_behind = queue.order.is_behind(id)
            if is_behind and taken is None:
                queue.order.blocked.setdefault(id)
            else:
                queue.order.blocked.pop(id, None)
        if job is not None and taken is not None:
            queue.held[id] = delays = is_delayed(version, version_of(taken))
            queue.delayed += delays
        elif job is not None and not is_behind and (is_new or was_delayed is not None):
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
        if queue.order is not None and queue.order.is_behind(id):
            return None
        return job if self.priority(name, id, job) == priority else None


def _folder_of(key: bytes) -> tuple[bytes, bytes]:
    """Return the name of a key's queue, and the folder that has such a key for each job. The folder is empty for a key
    that belongs to the whole queue, such as its limits, or to no queue."""
    name, part, id = split_key(key)
    if part != TAKEN or id[:1] != b".":
        return name, part
    for folder in _FOLDERS_IN_TAKEN:
        if key.startswith(folder, len(name)):
            return name, folder
    return name, b""


def _are_ordinary(prefix: bytes, keys: list[bytes], records: list[bytes]) -> bool:
    """Whether all these keys of one folder can be removed in bulk. A key can't if it has a lease, or if its id contains
    the name of another folder.
    """
    has_other_folder = b"".join(keys).count(IN_QUEUES) != len(keys) * prefix.count(IN_QUEUES)
    return not has_other_folder and 0x80 not in [record[FLAGS_AT] for record in records]


def _size_if_large(record: bytes | None) -> int:
    return len(record) if record is not None and len(record) > _LARGE_BYTES else 0
