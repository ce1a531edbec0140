"""Holds a read back until the client's earlier writes that may affect it have ended, so that the read sees them.

Writes are applied in order, so a read waits only for the last such write. If that one fails or is cancelled, the read
may have to wait for an earlier one. Writes are indexed only once a read follows them, so a client that only writes pays
nothing.

An interrupt may leave the index inconsistent. The session then recovers the calls from `reads`, and discards the index.
"""

from bisect import bisect_left, insort
from collections import deque
from heapq import heappop, heappush
from operator import attrgetter
from typing import Final

from raftkv.client.pipeline.calls import PENDING, PendingCall
from raftkv.client.pipeline.footprints import Bounds, Footprint, read_by, written_by

_ORDER: Final = attrgetter("order")

type _Writes = deque[PendingCall]
"""Writes in the order of their submission. Some may have ended."""


class HeldReads:
    def __init__(self) -> None:
        self.reads: dict[PendingCall, None] = {}
        """The reads that are held."""
        self.writes: deque[tuple[PendingCall, Footprint]] = deque()
        """The indexed writes, in the order of their submission. No read is held while there are none."""
        self._waits: list[tuple[int, int, PendingCall, PendingCall]] = []
        """A heap of (write order, read order, write, read), for each held read and the write that it waits for."""
        self._by_key: dict[bytes, _Writes] = {}
        self._sorted_keys: list[bytes] = []
        self._by_range: dict[Bounds, _Writes] = {}

    def add_write(self, write: PendingCall) -> None:
        """Index a write that is later than all indexed ones."""
        footprint = written_by(write)
        self.writes.append((write, footprint))
        for key in footprint.keys:
            if key not in self._by_key:
                self._by_key[key] = deque()
                insort(self._sorted_keys, key)
            self._by_key[key].append(write)
        for bounds in footprint.ranges:
            self._by_range.setdefault(bounds, deque()).append(write)

    def hold(self, read: PendingCall) -> bool:
        """Hold the read if an earlier write that has not ended may affect it. Returns whether there is one."""
        last = None
        for writes in self._overlapping(read_by(read)):
            position = bisect_left(writes, read.order, key=_ORDER) - 1
            while position >= 0 and writes[position].outcome is not PENDING:
                position -= 1
            if position >= 0 and (last is None or writes[position].order > last.order):
                last = writes[position]
        if last is not None:
            self.reads[read] = None
            heappush(self._waits, (last.order, read.order, last, read))
        return last is not None

    def release(self, queues: tuple[deque[PendingCall], ...]) -> None:
        """Append the reads that need not wait any longer to the queues of their kinds."""
        self._forget_ended()
        while self._waits and self._waits[0][2].outcome is not PENDING:
            read = heappop(self._waits)[3]
            has_earlier_writes = self.writes and self.writes[0][0].order < read.order
            if not (has_earlier_writes and read.outcome is PENDING and self.hold(read)):
                queues[read.kind].append(read)
                del self.reads[read]

    def _forget_ended(self) -> None:
        while self.writes and self.writes[0][0].outcome is not PENDING:
            _, footprint = self.writes.popleft()
            for key in footprint.keys:
                self._by_key[key].popleft()
                if not self._by_key[key]:
                    del self._by_key[key]
                    del self._sorted_keys[bisect_left(self._sorted_keys, key)]
            for bounds in footprint.ranges:
                self._by_range[bounds].popleft()
                if not self._by_range[bounds]:
                    del self._by_range[bounds]

    def _overlapping(self, read: Footprint) -> list[_Writes]:
        """Return the writes of each indexed key and range that overlaps the keys of a read."""
        keys = [*read.keys]
        for first in (*read.keys, *[start for start, _ in read.ranges]):
            end = 0
            while end := first.find(b"/", end) + 1:
                keys.append(first[:end])
        for start, stop in read.ranges:
            until = None if stop is None else bisect_left(self._sorted_keys, stop)
            keys += self._sorted_keys[bisect_left(self._sorted_keys, start) : until]
        found = [self._by_key[key] for key in keys if key in self._by_key]
        return found + [writes for bounds, writes in self._by_range.items() if _overlaps(bounds, read)]


def _overlaps(bounds: Bounds, read: Footprint) -> bool:
    start, end = bounds
    if any(start <= key and (end is None or key < end) for key in read.keys):
        return True
    return any((end is None or first < end) and (stop is None or start < stop) for first, stop in read.ranges)
