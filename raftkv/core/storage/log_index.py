"""An index in memory of the log on disk: where each batch is, and where the term changes.

A batch takes about 40 bytes, however many entries it has, and is found by binary search. A new batch replaces all
entries from its first index on. The index drops the replaced entries, but they stay in their files.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import accumulate

from raftkv.core.raft.log import Compacted
from raftkv.core.raft.types import ORIGIN, LogPosition


@dataclass(frozen=True, slots=True)
class EntryLocation:
    """Where the entries first..last are: in which segment (file of the log), and in which frame (one encoded batch) of
    it. The frame may also hold entries before and after them."""

    segment: int
    offset: int
    frame_bytes: int
    first: int
    last: int

    @property
    def end(self) -> int:
        return self.offset + self.frame_bytes


class LogIndex:
    """The places and terms of the entries previous.index + 1..last_index."""

    def __init__(self, previous: LogPosition = ORIGIN) -> None:
        self.previous = previous
        self.last_index = previous.index
        # Four columns of a table with a row for each batch. `_first` is ascending. A batch ends just before the first
        # entry of the next batch.
        self._first = array("Q")
        self._segment = array("Q")
        self._offset = array("Q")
        self._frame_bytes = array("Q")
        # Two columns of a table with a row for each run, that is, consecutive entries of the same term. Both are
        # ascending.
        self._run_first: list[int] = []
        self._run_term: list[int] = []
        self.configurations: list[int] = []
        """The indexes of the entries of the kind CONFIGURATION, ascending."""

    @property
    def last_term(self) -> int:
        """The term of the entry at `last_index`; 0 if there has never been one."""
        return self._run_term[-1] if self._run_term else self.previous.term

    @property
    def first_segment(self) -> int:
        """The first segment that is still needed; 0 if there is none."""
        return self._segment[0] if self._segment else 0

    @property
    def batches(self) -> int:
        """The number of batches that are still needed."""
        return len(self._first)

    def append(self, place: EntryLocation, terms: list[int], configurations: Iterable[int] = ()) -> None:
        """Add a batch, which replaces all entries from its first one on. `terms` has the term of each entry, and
        `configurations` the indexes of those of the kind CONFIGURATION."""
        assert self.previous.index < place.first <= self.last_index + 1, f"{place} does not fit {self}"
        if place.first <= self.last_index:
            self._drop_from(place.first)
        self._first.append(place.first)
        self._segment.append(place.segment)
        self._offset.append(place.offset)
        self._frame_bytes.append(place.frame_bytes)
        latest = self._run_term[-1] if self._run_term else None
        for offset, term in enumerate(terms):
            if term != latest:
                self._run_first.append(place.first + offset)
                self._run_term.append(term)
                latest = term
        self.configurations.extend(configurations)
        self.last_index = place.last

    def _drop_from(self, first: int) -> None:
        batches = bisect_left(self._first, first)
        for column in (self._first, self._segment, self._offset, self._frame_bytes):
            del column[batches:]
        runs = bisect_left(self._run_first, first)
        del self._run_first[runs:], self._run_term[runs:]
        del self.configurations[bisect_left(self.configurations, first) :]

    def term(self, index: int) -> int:
        """The term of an entry, or of `previous`. Raises Compacted for a lower index, and IndexError above
        last_index."""
        if index == self.previous.index:
            return self.previous.term
        if 0 <= index < self.previous.index:
            raise Compacted(f"entry {index} of {self}")
        if not 0 <= index <= self.last_index:
            raise IndexError(f"no entry {index} in {self}")
        if index >= self._run_first[-1]:
            return self._run_term[-1]
        return self._run_term[bisect_right(self._run_first, index) - 1]

    def places(self, first: int, last: int) -> Iterator[EntryLocation]:
        """The places of the entries first..last, in order. The log must not change meanwhile."""
        batch = bisect_right(self._first, first) - 1
        while first <= last:
            is_last = batch + 1 == len(self._first)
            end = self.last_index if is_last else self._first[batch + 1] - 1
            yield EntryLocation(
                self._segment[batch], self._offset[batch], self._frame_bytes[batch], first, min(end, last)
            )
            first = end + 1
            batch += 1

    def last_index_in(self, segment: int) -> int:
        """The last entry in this segment or an earlier one; previous.index if there is none."""
        row = bisect_right(self._segment, segment)
        return self._first[row] - 1 if row < len(self._first) else self.last_index

    def drop_before(self, keep_from: int) -> None:
        """Drop the segments that have only entries before `keep_from`, but never the last segment."""
        row = bisect_right(self._first, keep_from) - 1
        row = bisect_left(self._segment, self._segment[row], hi=row) if row > 0 else 0
        if row == 0:
            return
        first = self._first[row]
        self.previous = LogPosition(self.term(first - 1), first - 1)
        for column in (self._first, self._segment, self._offset, self._frame_bytes):
            del column[:row]
        runs = bisect_right(self._run_first, first) - 1
        del self._run_first[:runs], self._run_term[:runs]
        self._run_first[0] = first
        del self.configurations[: bisect_left(self.configurations, first)]

    def bytes_from(self, first: int) -> int:
        """The size of the batches with the entries from `first` on."""
        row = bisect_right(self._first, first) - 1
        return sum(self._frame_bytes[max(row, 0) :]) if first <= self.last_index else 0

    def tail(self, max_bytes: int) -> int:
        """Collect batches from the end of the log while they have at most `max_bytes` together. Returns the index of
        their first entry, or last_index + 1 if even the last batch is larger."""
        rows = bisect_right(list(accumulate(reversed(self._frame_bytes))), max_bytes)
        return self._first[len(self._first) - rows] if rows else self.last_index + 1

    def __str__(self) -> str:
        return f"a log of entries {self.previous.index + 1}..{self.last_index}"
