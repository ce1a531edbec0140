"""The pieces in which the history stores its changes, and their indexes for reads of old revisions.

An index costs half as much as applying the changes, so writes do not build it. The node does that while it has time
(services/kv/retention.py), or the first read that needs it.
"""

from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from heapq import merge
from itertools import accumulate, repeat
from typing import Final

from raftkv.core.state.record import VALUE_AT, version_of

_USUAL_KEY_BYTES: Final = 32


class ChunkIndex:
    """The keys that a run of consecutive changes has written or deleted, sorted. Each has its record from before the
    run."""

    __slots__ = ("_growth", "_keys", "_previous")

    def __init__(self, keys: Sequence[bytes], records: Sequence[bytes], previous: Sequence[bytes | None]) -> None:
        before = dict(zip(keys[::-1], previous[::-1], strict=True))
        after = dict(zip(keys, records, strict=True))
        self._keys = tuple(sorted(before))
        self._previous = tuple(map(before.__getitem__, self._keys))
        steps = [
            (len(record) > VALUE_AT or version_of(record) > 0) - (old is not None)
            for record, old in zip(map(after.__getitem__, self._keys), self._previous, strict=True)
        ]
        self._growth = array("i", accumulate(steps, initial=0))
        """Position -> how many of the keys before it were created, minus how many were deleted."""

    def places(self, start: bytes, end: bytes | None) -> range:
        """The positions of the keys from `start` up to but not including `end` (None: up to the last one)."""
        first = bisect_left(self._keys, start)
        return range(first, len(self._keys) if end is None else bisect_left(self._keys, end, first))

    def growth(self, places: range) -> int:
        return self._growth[places.stop] - self._growth[places.start]

    def previous(self, place: int) -> bytes | None:
        return self._previous[place]

    def ranked(self, places: range, rank: int) -> Iterator[tuple[bytes, int, bytes | None]]:
        return zip(map(self._keys.__getitem__, places), repeat(rank), map(self._previous.__getitem__, places))


@dataclass(eq=False)
class Chunk:
    """Consecutive changes, in three parallel sequences. `size` is their share of `History.size`."""

    keys: Sequence[bytes]
    records: Sequence[bytes]
    previous: Sequence[bytes | None]
    size: int
    index: ChunkIndex | None = None
    is_dropped: bool = False

    @cached_property
    def memory(self) -> int:
        """`size`, plus the bytes by which the keys are longer than `size` assumes. Safe from any thread."""
        return self.size + max(sum(map(len, self.keys)) - _USUAL_KEY_BYTES * len(self.keys), 0)

    def build_index(self) -> ChunkIndex:
        """Return the chunk's index, and build it if there is none. Safe from any thread: two threads that build it at
        once get equal results."""
        index = self.index
        if index is None:
            index = self.index = ChunkIndex(self.keys, self.records, self.previous)
        return index

    def index_of_range(self, begin: int, start: bytes, end: bytes | None) -> ChunkIndex:
        """An index of only the changes from position `begin` on whose keys are in a range."""
        if self.index is not None and not self.index.places(start, end):
            return ChunkIndex([], [], [])
        keys = self.keys
        records = self.records
        previous = self.previous
        places = [n for n, key in enumerate(keys[begin:], begin) if start <= key and (end is None or key < end)]
        return ChunkIndex([keys[n] for n in places], [records[n] for n in places], [previous[n] for n in places])


class RangeChanges:
    """What has changed in a range of keys since an old revision."""

    __slots__ = ("_parts", "growth")

    def __init__(self, indexes: Iterable[ChunkIndex], start: bytes, end: bytes | None) -> None:
        """`indexes` cover the changes since that revision, the oldest first."""
        self._parts = [(index, places) for index in indexes if (places := index.places(start, end))]
        self.growth = sum(index.growth(places) for index, places in self._parts)
        """How many more keys the range has now than at that revision."""

    def undo(self, current: Iterator[tuple[bytes, bytes]], descending: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Turn the range's current keys and records, in order, into those at the old revision. The work is done during
        the iteration, so a page of a long list costs only the changes of its own keys."""
        return self._undo(current, descending) if self._parts else current

    def _undo(self, current: Iterator[tuple[bytes, bytes]], descending: bool) -> Iterator[tuple[bytes, bytes]]:
        count = len(self._parts)
        step = -1 if descending else 1
        sources = [index.ranked(places[::step], rank * step) for rank, (index, places) in enumerate(self._parts)]
        sources.append((item[0], count * step, item[1]) for item in current)
        last: bytes | None = None
        for key, _, record in merge(*sources, reverse=descending):  # the ranks put a key's oldest record first
            if key != last:
                last = key
                if record is not None:
                    yield key, record
