"""Tracks which jobs of a queue wait behind an earlier job with the same ordering key (protocol/queue_keys.py)."""

from collections.abc import Iterator
from heapq import heapify, heappop, heappush
from typing import Final

from raftkv.core.state.key_index import sorted_in_pieces
from raftkv.core.state.pauses import in_pieces, let_others_run

_RANK_BYTES: Final = 12


def ascending(heap: list[bytes]) -> Iterator[bytes]:
    """Yield the distinct items of a heap in order, without changing it."""
    frontier = [(item, 0) for item in heap[:1]]
    previous = None
    while frontier:
        item, at = heappop(frontier)
        if item != previous:
            yield item
        previous = item
        for position, child in enumerate(heap[2 * at + 1 : 2 * at + 3], 2 * at + 1):
            heappush(frontier, (child, position))


class _Line:
    """The jobs of one ordering key."""

    __slots__ = ("count", "heap", "ordering_key")

    def __init__(self, ordering_key: bytes) -> None:
        self.ordering_key = ordering_key
        self.count = 0
        self.heap: list[bytes] = []
        """An item is a job's rank, followed by its id. The item of a job that is gone is removed when it reaches the
        top, so the top is always the first job."""


class JobOrder:
    """The jobs of one queue that have an ordering key. Which job is first depends only on the present jobs, and not on
    the order of the calls."""

    def __init__(self) -> None:
        self._lines: dict[bytes, _Line] = {}
        self._places: dict[bytes, tuple[_Line, bytes]] = {}
        """The id of each job -> its line, and its item there."""
        self.blocked: dict[bytes, None] = {}
        """The ids of the jobs that would be free without their ordering keys. `JobIndex` maintains this. The job that
        has waited longest comes first, but no result may depend on that."""

    def __len__(self) -> int:
        return len(self._places)

    def sort_blocked(self) -> None:
        """Sort `blocked` by when the jobs were put."""
        items = sorted_in_pieces((self._places[id][1] for id in self.blocked), let_others_run)
        self.blocked = {item[_RANK_BYTES:]: None for some in in_pieces(items, let_others_run) for item in some}

    def first_and_followers(self, id: bytes) -> tuple[bytes, int]:
        """Return the id of the first job with this job's ordering key, and the number of jobs behind it."""
        line, _ = self._places[id]
        return line.heap[0][_RANK_BYTES:], line.count - 1

    def is_behind(self, id: bytes) -> bool:
        place = self._places.get(id)
        return place is not None and place[0].heap[0] != place[1]

    def has_followers(self, id: bytes) -> bool:
        """Whether the job has an ordering key that other jobs have too."""
        place = self._places.get(id)
        return place is not None and place[0].count > 1

    def behind(self) -> Iterator[bytes]:
        """Yield the ids of the jobs that are not first, one ordering key after the other."""
        for line in self._lines.values():
            for item in ascending(line.heap):
                if item != line.heap[0] and self._is_current(line, item):
                    yield item[_RANK_BYTES:]

    def add(self, id: bytes, ordering_key: bytes, revision: int, position: int) -> bytes | None:
        """Add a job that was created at this revision. Returns the id of the job that is no longer first, if any."""
        line = self._lines.get(ordering_key)
        if line is None:
            line = self._lines[ordering_key] = _Line(ordering_key)
        item = (revision << 32 | position).to_bytes(_RANK_BYTES, "big") + id
        displaced = line.heap[0][_RANK_BYTES:] if line.count and item < line.heap[0] else None
        heappush(line.heap, item)
        line.count += 1
        self._places[id] = line, item
        return displaced

    def remove(self, id: bytes) -> bytes | None:
        """Remove a job if it is here. Returns the id of the job that has become first, if any."""
        place = self._places.pop(id, None)
        if place is None:
            return None
        line, item = place
        line.count -= 1
        if not line.count:
            del self._lines[line.ordering_key]
            return None
        was_first = line.heap[0] == item
        if len(line.heap) > 2 * line.count:
            line.heap = [each for each in set(line.heap) if self._is_current(line, each)]
            heapify(line.heap)
        while not self._is_current(line, line.heap[0]):
            heappop(line.heap)
        return line.heap[0][_RANK_BYTES:] if was_first else None

    def _is_current(self, line: _Line, item: bytes) -> bool:
        return self._places.get(item[_RANK_BYTES:]) == (line, item)
