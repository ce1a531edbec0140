"""Dicts for millions of records that do not block the node while they grow or while a snapshot is saved.

A full dict copies all its items to a larger table at once, which takes 150 ms for two million keys. `ShardedDict`
spreads the keys over 256 dicts, the *parts*, each of which is copied in a millisecond. The highest bits of a key's hash
are its *slot*, and each part has several slots. The last part has twice as many as the first, so that the parts do not
all grow at the same time. (Hashes differ between processes, but only the order of the items depends on them.)

`CopyOnWriteDict.freeze` keeps the records unchanged while a snapshot is being saved. From then on, each part has a
small dict on top. Writes go to it, and reads look there first; an empty record stands for a deleted key. After `thaw`,
`merge` copies the small dicts into the parts, some keys at a time. Writes to the part that is being merged go to both
of its dicts. Once the part has all records of its small dict, writes go only to the part. The small dict keeps its
records, because a thread that reads without the replica's lock may still be looking there.
"""

import sys
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from itertools import chain, filterfalse
from typing import Final

from raftkv.core.state.stored_key import stored_key

PARTS: Final = 256
"""The number of parts. Twice as many or more would make each write 3% to 5% slower. A new quota counts its keys part by
part, so all members must use the same number."""
_SLOT_BITS: Final = 12
SLOT_SHIFT: Final = sys.hash_info.width - _SLOT_BITS
"""`hash(key) >> SLOT_SHIFT` is the key's slot, from -2048 to 2047, since hashes are signed. A negative slot is a valid
index too: it counts from the end of the list of 4096 slots. The lowest bits can't be used: a dict places its keys by
them, so the keys of a part would collide."""
_STARTS: Final = [round((2 ** (part / PARTS) - 1) * 2**_SLOT_BITS) for part in range(PARTS + 1)]
"""The first slot of each part, and the end of the last one. The parts have 11 to 22 slots."""
_SPARSE_BYTES_PER_KEY: Final = 200
"""`shrink_part` replaces a part that takes more than this for each key. A dict from which no key was deleted takes at
most about 110 bytes for each."""
_DELETED: Final = b""
"""The record of a deleted key in a dict on top."""


class ShardedDict:
    """The records by key, in many dicts. `get` is safe from any thread."""

    __slots__ = ("parts", "slots")

    def __init__(self, items: Iterable[tuple[bytes, bytes]] = ()) -> None:
        self.parts: Final[list[dict[bytes, bytes]]] = [{} for _ in range(PARTS)]
        self.slots: Final = _in_slots(self.parts)
        """Slot -> its part. Code that loops over many keys uses this directly: a key belongs to
        `slots[hash(key) >> SLOT_SHIFT]`."""
        self.update(items)

    def get(self, key: bytes) -> bytes | None:
        return self.slots[hash(key) >> SLOT_SHIFT].get(key)

    def __len__(self) -> int:
        return sum(map(len, self.parts))

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(self.parts)

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        return chain.from_iterable(part.items() for part in self.parts)

    def values(self) -> Iterator[bytes]:
        """The records, in the same order as the keys of `__iter__`."""
        return chain.from_iterable(map(dict.values, self.parts))

    def update(self, items: Iterable[tuple[bytes, bytes]]) -> None:
        slots = self.slots
        for key, record in items:
            slots[hash(key) >> SLOT_SHIFT][key] = record


def part_of(key: bytes) -> int:
    """The number of the key's part in this process."""
    return bisect_right(_STARTS, (hash(key) >> SLOT_SHIFT) % _STARTS[-1]) - 1


def _in_slots(parts: list[dict[bytes, bytes]]) -> list[dict[bytes, bytes]]:
    return [parts[n] for n in range(PARTS) for _ in range(_STARTS[n], _STARTS[n + 1])]


class CopyOnWriteDict:
    """A dict whose current state can be frozen and read by another thread, while writes continue.

    `get` is safe from any thread. All other methods are called by one thread at a time.
    """

    __slots__ = ("_is_frozen", "_merged", "_unmerged", "below", "half_merged", "on_top")

    def __init__(self, records: ShardedDict) -> None:
        self.below = records
        self.on_top = list(records.slots)
        """For each slot, the dict that gets the writes and is read first: the small dict of the part, or the part
        itself once the small dict is merged."""
        self.half_merged: dict[bytes, bytes] | None = None
        """The dict on top that is being merged. Its writes must go to the part below as well."""
        self._unmerged: list[bytes] = []
        """The keys of `half_merged` that are not merged yet."""
        self._is_frozen = False
        self._merged = PARTS
        """The number of parts that have no dict on top. Parts are merged in order, so these are the first parts."""

    def get(self, key: bytes) -> bytes | None:
        """Return the key's record, or None."""
        slot = hash(key) >> SLOT_SHIFT
        record = self.on_top[slot].get(key)
        if record is None:
            record = self.below.slots[slot].get(key)
        return record or None

    def get_all(self, keys: list[bytes]) -> list[bytes]:
        """Return the records of these keys, which must all exist."""
        on_top, below = self.on_top, self.below.slots
        return [on_top[hash(key) >> SLOT_SHIFT].get(key) or below[hash(key) >> SLOT_SHIFT][key] for key in keys]

    def stored_key(self, key: bytes) -> bytes:
        slot = hash(key) >> SLOT_SHIFT
        return stored_key(key, self.below.slots[slot], self.on_top[slot])

    def put(self, key: bytes, record: bytes) -> None:
        slot = hash(key) >> SLOT_SHIFT
        on_top = self.on_top[slot]
        on_top[key] = record
        if on_top is self.half_merged:
            self.below.slots[slot][key] = record

    def delete(self, key: bytes) -> None:
        """Remove a key, which must exist."""
        slot = hash(key) >> SLOT_SHIFT
        on_top, below = self.on_top[slot], self.below.slots[slot]
        if on_top is below:
            del below[key]
            return
        on_top[key] = _DELETED
        if on_top is self.half_merged:
            below.pop(key, None)

    def pop_all(self, keys: list[bytes]) -> list[bytes]:
        """Remove these keys, which must all exist, and return their records."""
        if self.is_merged:
            slots = self.below.slots
            return [slots[hash(key) >> SLOT_SHIFT].pop(key) for key in keys]
        records: list[bytes] = []
        for key in keys:  # as `get` and `delete`, but with one lookup of the slot
            slot = hash(key) >> SLOT_SHIFT
            on_top, below = self.on_top[slot], self.below.slots[slot]
            if on_top is below:
                records.append(below.pop(key))
                continue
            records.append(on_top.get(key) or below[key])
            on_top[key] = _DELETED
            if on_top is self.half_merged:
                below.pop(key, None)
        return records

    def keys(self) -> list[bytes]:
        found: list[bytes] = []
        for below, start in zip(self.below.parts, _STARTS, strict=False):
            on_top = self.on_top[start]
            if on_top is below:
                found += below  # part by part, this takes half as long as `list(self.below)`
            elif all(on_top.values()):
                found += below
                found += filterfalse(below.__contains__, on_top)
            else:
                found += [key for key, record in {**below, **on_top}.items() if record]
        return found

    def copy(self) -> ShardedDict:
        """Copy the current records, which takes 20 ms for a million if they are merged."""
        copy = ShardedDict()
        for part, below, start in zip(copy.parts, self.below.parts, _STARTS, strict=False):
            part.update(below)
            on_top = self.on_top[start]
            if on_top is not below:
                self._copy_down(list(on_top), on_top, part)
        return copy

    def copy_part(self, number: int) -> dict[bytes, bytes]:
        """Copy the current records of one part. Safe from any thread: copying a dict is atomic."""
        on_top, below = self.on_top[_STARTS[number]], self.below.parts[number]
        part = below.copy()
        if on_top is not below:
            on_top = on_top.copy()
            self._copy_down(list(on_top), on_top, part)
        return part

    def shrink_part(self, number: int) -> None:
        """Replace a part by a compact copy if its hash table is mostly empty, since a dict does not shrink when keys
        are deleted. Does nothing unless all parts are merged. A thread that still reads the old dict finds the records
        that were current when the part was replaced."""
        part = self.below.parts[number]
        if self.is_merged and sys.getsizeof(part) > _SPARSE_BYTES_PER_KEY * (len(part) + 16):
            start, end = _STARTS[number : number + 2]
            self.below.parts[number] = compact = dict(part.items())
            self.below.slots[start:end] = [compact] * (end - start)
            self.on_top[start:end] = [compact] * (end - start)

    @property
    def is_merged(self) -> bool:
        """Whether no part has a dict on top. Only then is `freeze` allowed."""
        return self._merged == PARTS

    def freeze(self) -> ShardedDict:
        """Return the current records, which do not change until `thaw`."""
        assert self.is_merged, "not merged since the last freeze"
        self.on_top = _in_slots([{} for _ in range(PARTS)])
        self._is_frozen = True
        self._merged = 0
        return self.below

    def thaw(self) -> None:
        """Allow changes of the frozen records. The thread that got them from `freeze` must not read them any more."""
        self._is_frozen = False
        self.merge(0)  # ends the merge if nothing was written since `freeze`

    def merge(self, count: int) -> None:
        """Merge up to `count` keys. Does nothing while the records are frozen."""
        while not self._is_frozen and not self.is_merged:
            start, end = _STARTS[self._merged : self._merged + 2]
            on_top, below = self.on_top[start], self.below.slots[start]
            if self.half_merged is None:
                self.half_merged = on_top
                self._unmerged = list(on_top)
            if self._unmerged and count <= 0:
                return
            some = self._unmerged[-count:]  # count > 0, or `_unmerged` is empty
            del self._unmerged[-count:]
            count -= len(some)
            self._copy_down(some, on_top, below)
            if not self._unmerged:
                self.on_top[start:end] = [below] * (end - start)
                self._merged += 1
                self.half_merged = None

    @staticmethod
    def _copy_down(keys: list[bytes], on_top: dict[bytes, bytes], below: dict[bytes, bytes]) -> None:
        records = list(map(on_top.__getitem__, keys))
        below.update(zip(keys, records, strict=True))
        if not all(records):
            for key, record in zip(keys, records, strict=True):
                if not record:
                    del below[key]
