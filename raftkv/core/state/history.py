"""Stores the changes of keys since the last compaction, for watches and for reads of old revisions.

A change is a key, its record afterwards and its record before. The record afterwards has the revision of the change. A
deletion has a record too, with version 0 and no value.

There may be millions of changes. A write appends its change to three parallel lists, which is faster than creating an
object. Every few thousand changes, the lists become a chunk of tuples, which the garbage collector does not visit. A
chunk never changes, so a copy of the history shares the chunks, and a compaction drops them whole.

The history is part of the replicated state, and the leader writes the history's limits to the log. So all members drop
the same changes, and a client can continue its watch at any member.
"""

import weakref
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import accumulate, chain
from operator import attrgetter
from typing import Final, NamedTuple

from raftkv.core.state.history_chunks import Chunk, ChunkIndex, RangeChanges
from raftkv.core.state.record import mod_revision_of

CHANGE_BYTES: Final = 128
"""A change adds this to `History.size`, plus the size of the record before it. All members must use the same number, so
it can never change."""
NOTHING_COMPACTED: Final = -2
"""The value of `History.compacted` before the first compaction. etcd's API shows it as -1, since etcd's revisions are
one higher."""
_SLACK: Final = 8
"""The history may exceed a limit by an eighth before it drops the whole excess. Dropping a little at each write would
be slower."""
_CHUNK_CHANGES: Final = 4096
_CHUNK_BYTES: Final = 4 << 20
"""The newest changes become a chunk when they reach _CHUNK_CHANGES or _CHUNK_BYTES. With these limits, indexing or
freeing a chunk takes a few milliseconds at most."""


class Change(NamedTuple):
    key: bytes
    record: bytes
    previous: bytes | None
    """The record before; None if there was none, or if it has been compacted."""


Columns = tuple[Sequence[bytes], Sequence[bytes], Sequence[bytes | None]]
"""The keys, the records and the previous records of consecutive changes."""


def size_of_changes(previous: Sequence[bytes | None]) -> int:
    return CHANGE_BYTES * len(previous) + sum(map(len, filter(None, previous)))


def _last_revision_of(chunk: Chunk) -> int:
    return mod_revision_of(chunk.records[-1])


class History:
    """The changes since the last compaction, oldest first. A *position* counts the changes from the oldest one.

    Only the thread that holds the replica's lock may use it, except for the methods that say otherwise.
    """

    def __init__(self, compacted: int = NOTHING_COMPACTED) -> None:
        self.compacted = compacted
        """The oldest revision that can still be read. The history still has the changes of this revision."""
        self.size = 0
        """The size in bytes: CHANGE_BYTES for each change, plus the records before them."""
        self.trimmed = NOTHING_COMPACTED
        """The revision of the last compaction that a limit has caused. Not part of the replicated state."""
        self.new_keys: list[bytes] = []
        self.new_records: list[bytes] = []
        self.new_previous: list[bytes | None] = []
        """The changes that are in no chunk yet."""
        self._chunks: list[Chunk] = []
        self._starts = [0]
        """The position of each chunk, and that of the new changes."""
        self._chunks_size = 0
        self._dropped: deque[Chunk] = deque()
        """Chunks that wait to be freed. Freeing a million changes at once would stop all threads for 0.1 s."""
        self._copy_token: set[int] | None = None
        """None except in a copy, where it lets `weakref` report that the copy was freed. A compiled class can't be
        weakly referenced itself."""

    def __len__(self) -> int:
        return self._starts[-1] + len(self.new_keys)

    @property
    def last_revision(self) -> int:
        """The revision of the last change. During a transaction, it may be one higher than the store's."""
        if self.new_records:
            return mod_revision_of(self.new_records[-1])
        return _last_revision_of(self._chunks[-1]) if self._chunks else self.compacted

    def copy(self) -> History:
        """Return a copy that any thread may read. This takes hardly longer for many changes than for few."""
        copy = History(self.compacted)
        copy.new_keys = self.new_keys.copy()
        copy.new_records = self.new_records.copy()
        copy.new_previous = self.new_previous.copy()
        copy.size = self.size
        copy._chunks = self._chunks.copy()
        copy._starts = self._starts.copy()
        copy._chunks_size = self._chunks_size
        copy._copy_token = set()
        # When the copy is freed, it is the last owner of the chunks that were dropped meanwhile. Queue them for
        # `free_a_chunk`.
        weakref.finalize(copy._copy_token, self._dropped.extend, filter(attrgetter("is_dropped"), copy._chunks))
        return copy

    def add(self, key: bytes, record: bytes, previous: bytes | None) -> None:
        self.new_keys.append(key)
        self.new_records.append(record)
        self.new_previous.append(previous)
        self.size += CHANGE_BYTES + len(previous or b"")
        if len(self.new_keys) >= _CHUNK_CHANGES or self.size - self._chunks_size >= _CHUNK_BYTES:
            self._seal()

    def add_all(self, keys: list[bytes], records: list[bytes], previous: list[bytes]) -> None:
        self.new_keys += keys
        self.new_records += records
        self.new_previous += previous
        self.size += size_of_changes(previous)
        if len(self.new_keys) >= _CHUNK_CHANGES or self.size - self._chunks_size >= _CHUNK_BYTES:
            self._seal()

    def _seal(self) -> None:
        """Make a chunk of the new changes."""
        size = self.size - self._chunks_size
        self._chunks.append(Chunk(tuple(self.new_keys), tuple(self.new_records), tuple(self.new_previous), size))
        self._starts.append(len(self))
        self._chunks_size = self.size
        self._clear_new()
        for _ in range(2):  # free more than was added, so memory is bounded even if no other thread frees chunks
            self.free_a_chunk()

    def _clear_new(self) -> None:
        self.new_keys.clear()
        self.new_records.clear()
        self.new_previous.clear()

    # ---- reading -----------------------------------------------------------------------------------------------------

    def position_of(self, revision: int) -> int:
        """The position of the first change at `revision` or later."""
        chunks = self._chunks
        if not chunks or _last_revision_of(chunks[-1]) < revision:
            return self._starts[-1] + bisect_left(self.new_records, revision, key=mod_revision_of)
        number = bisect_left(chunks, revision, key=_last_revision_of)
        return self._starts[number] + bisect_left(chunks[number].records, revision, key=mod_revision_of)

    def revision_at(self, position: int) -> int:
        number = bisect_right(self._starts, position) - 1
        return mod_revision_of(self._chunk(number).records[position - self._starts[number]])

    def _chunk(self, number: int) -> Chunk:
        """Return the chunk with this number. The new changes count as the last chunk."""
        if number < len(self._chunks):
            return self._chunks[number]
        return Chunk(self.new_keys, self.new_records, self.new_previous, self.size - self._chunks_size)

    def _parts(self, begin: int, end: int) -> Iterator[tuple[Chunk, int, int]]:
        """The chunks that have the changes at these positions, each with the positions within it."""
        starts = self._starts
        for number in range(bisect_right(starts, begin) - 1, bisect_left(starts, end)):
            yield self._chunk(number), max(begin - starts[number], 0), end - starts[number]

    def columns(self, begin: int, end: int) -> Iterator[Columns]:
        """The changes at these positions, some thousands at a time. Whole chunks are shared instead of copied, and
        later writes and compactions do not affect what has been yielded."""
        for chunk, first, last in self._parts(begin, end):
            yield chunk.keys[first:last], chunk.records[first:last], chunk.previous[first:last]

    def changes(self, begin: int, end: int | None = None) -> Iterator[Change]:
        """The changes at these positions, oldest first. The history must not change during the iteration."""
        columns = self.columns(begin, len(self) if end is None else end)
        return chain.from_iterable(map(Change, keys, records, previous) for keys, records, previous in columns)

    def changes_in_range(self, revision: int, start: bytes, end: bytes | None) -> RangeChanges:
        """What has changed since a revision in the keys from `start` up to but not including `end` (None: no end)."""
        indexes: list[ChunkIndex] = []
        for chunk, first, _ in self._parts(self.position_of(revision + 1), len(self)):
            # Only a copy of the history builds a missing index. The original is read with the replica's lock held, and
            # searching the chunk takes less time than building an index, which would help only later reads.
            may_build = self._copy_token is not None and chunk.keys is not self.new_keys
            if not first and (may_build or chunk.index is not None):
                indexes.append(chunk.build_index())
            else:
                indexes.append(chunk.index_of_range(first, start, end))
        return RangeChanges(indexes, start, end)

    def most_changed_keys(self, revision: int, start: bytes, end: bytes) -> int:
        """An upper bound on the number of keys in a range that have changed since a revision. It builds no index."""
        count = 0
        for chunk, first, _ in self._parts(self.position_of(revision + 1), len(self)):
            index = chunk.index
            if index is not None:
                count += len(index.places(start, end))
            elif chunk.keys is self.new_keys:  # the changes that are in no chunk yet never have an index
                count += len([key for key in self.new_keys[first:] if start <= key < end])
            else:
                count += len(chunk.keys) - first
        return count

    def record_at(self, key: bytes, revision: int, find: Callable[[bytes], bytes | None]) -> bytes | None:
        """The key's record at an old revision. `find` returns the current one."""
        current = find(key)
        if current is not None and mod_revision_of(current) <= revision:
            return current
        for chunk, first, _ in self._parts(self.position_of(revision + 1), len(self)):
            index = chunk.index
            if index is not None and not first:
                if places := index.places(key, key + b"\0"):
                    return index.previous(places.start)
            elif key in chunk.keys[first:]:
                return chunk.previous[chunk.keys.index(key, first)]
        return current

    # ---- compaction --------------------------------------------------------------------------------------------------

    def compact(self, revision: int) -> None:
        """Drop everything that is needed only to read revisions below this one."""
        begin, end = self.position_of(revision), self.position_of(revision + 1)
        if end > self._starts[-1]:
            self._seal()
        kept: list[Chunk] = []
        for chunk, first, last in self._parts(begin, end):
            keys = chunk.keys[first:]
            later = chunk.previous[last:]
            previous = (None,) * (len(keys) - len(later)) + tuple(later)
            if keys:
                size = CHANGE_BYTES * (len(keys) - len(later)) + size_of_changes(later)
                kept.append(Chunk(keys, chunk.records[first:], previous, size))
        replaced = bisect_left(self._starts, end)
        self.free_a_chunk()
        for chunk in self._chunks[:replaced]:
            chunk.is_dropped = True
            self._dropped.append(chunk)
        self._use_chunks(kept + self._chunks[replaced:])
        self.compacted = revision

    def clear(self, revision: int) -> None:
        """Drop all changes. `revision`, the latest one, becomes the oldest that can be read."""
        self._clear_new()
        self._use_chunks([])
        self.size = 0
        self.compacted = revision

    def _use_chunks(self, chunks: list[Chunk]) -> None:
        self._chunks = chunks
        self._starts = list(accumulate([len(chunk.keys) for chunk in chunks], initial=0))
        size = sum([chunk.size for chunk in chunks])
        self.size += size - self._chunks_size
        self._chunks_size = size

    def trim(self, max_changes: int, max_size: int, before_compaction: Callable[[], None]) -> None:
        """Compact if a limit is exceeded by more than an eighth. The latest revision stays, however large it is."""
        if len(self.new_keys) >= _CHUNK_CHANGES or self.size - self._chunks_size >= _CHUNK_BYTES:
            self._seal()
        count = len(self)
        if count <= max_changes + max_changes // _SLACK and self.size <= max_size + max_size // _SLACK:
            return
        # The changes of the compacted revision stay until a later one is compacted. If the limits are exceeded only
        # because of them, the code below would choose the same revision again: it would drop nothing, and slow down
        # every entry.
        last = self.position_of(self.compacted + 1) - 1
        if last >= 0 and count - last <= max_changes and self.size - CHANGE_BYTES * last <= max_size:
            return
        before_compaction()
        end = max(count - max_changes, self.position_within(max_size))
        self.trimmed = self.revision_at(min(end, count - 1))
        self.compact(self.trimmed)

    def position_within(self, max_size: int) -> int:
        """Return the first position such that the changes from there to the end have at most `max_size` bytes."""
        size = self.size
        position = 0
        for chunk, _, _ in self._parts(0, len(self)):
            if size - chunk.size > max_size:
                size -= chunk.size
                position += len(chunk.keys)
                continue
            for previous in chunk.previous:
                if size <= max_size:
                    break
                size -= CHANGE_BYTES + len(previous or b"")
                position += 1
            break
        return position

    # ---- upkeep: safe from any thread --------------------------------------------------------------------------------

    def free_a_chunk(self) -> bool:
        """Free one of the dropped chunks. Returns False if there was none."""
        try:
            self._dropped.popleft()
        except IndexError:
            return False
        return True

    def revision_within_memory(self, limit: int) -> int:
        """Return the revision to compact at if the changes, with their keys, exceed the limit by more than an eighth.
        Otherwise the result is not above `compacted`. `trim` can't count the keys, because earlier versions do not."""
        memory = 0
        revision = NOTHING_COMPACTED
        for chunk in self._chunks[::-1]:
            memory += chunk.memory
            if memory > limit and revision == NOTHING_COMPACTED:
                revision = _last_revision_of(chunk)
        return revision if memory > limit + limit // _SLACK else NOTHING_COMPACTED

    def long_key_bytes(self) -> int:
        """The bytes by which the keys of the changes are longer than `size` assumes."""
        return sum([chunk.memory - chunk.size for chunk in self._chunks[:]])

    def index_a_chunk(self) -> bool:
        """Build the index of the newest chunk that has none. Returns False if there was none."""
        for chunk in self._chunks[::-1]:
            if chunk.index is None:
                chunk.build_index()
                return True
        return False
