"""Keeps the keys that have a deadline in the order of their deadlines.

A deadline has an id, which etcd's clients see as the key's lease:

    0 | 1 | the deadline in milliseconds, 44 bits | 18 bits that make the id unique

So one sorted index finds both the next key to delete and the key of a lease, with 16 bytes for each key. It is derived
from the records, and nothing that it returns depends on when it was built.
"""

import threading
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Container, Iterator
from hashlib import blake2b
from itertools import compress
from typing import Final

_MARK: Final = 1 << 62
_SHIFT: Final = 18
_SERIAL: Final = (1 << _SHIFT) - 1
_LATEST_MS: Final = (1 << 44) - (1 << 20)
_SPREAD_BITS: Final = 10
_CHUNK: Final = 1024


def deadline_of(id: int) -> int:
    return (id - _MARK) >> _SHIFT


def last_id_at(time_ms: int) -> int:
    """The highest id of a deadline that has passed at this time."""
    return _MARK + (time_ms << _SHIFT) + _SERIAL


class DeadlineIndex:
    """Deadline ids and their keys, sorted by id.

    Only the thread that holds the replica's lock may use it, except for `key_of` and `count`.
    """

    def __init__(self) -> None:
        self.count = 0
        # Other threads call `key_of` to check a user's rights. This lock keeps them from missing a key while keys are
        # being moved within or between chunks.
        self._lock = threading.Lock()
        self._ids: list[array[int]] = [array("q")]
        """The ids, in sorted chunks. A chunk may be empty only if it is the only one."""
        self._keys: list[list[bytes]] = [[]]
        self._bounds: list[int] = []
        """For each chunk but the first, the lowest id that belongs there."""

    def __iter__(self) -> Iterator[int]:
        for ids in self._ids:
            yield from ids

    def copy_ids(self) -> list[array[int]]:
        """Copy all ids, in sorted chunks. This creates no object for an id, so a million take a few milliseconds."""
        return [ids[:] for ids in self._ids]

    def has_due(self, time_ms: int) -> bool:
        """Whether a deadline has passed at this time."""
        return self.count > 0 and (self._ids[0][0] - _MARK) >> _SHIFT <= time_ms

    @property
    def last(self) -> int:
        return self._ids[-1][-1] if self.count else 0

    def key_of(self, id: int) -> bytes | None:
        with self._lock:
            chunk = bisect_right(self._bounds, id)
            ids = self._ids[chunk]
            at = bisect_left(ids, id)
            return self._keys[chunk][at] if at < len(ids) and ids[at] == id else None

    def between(self, after: int, last: int, limit: int) -> list[tuple[int, bytes]]:
        """The first ids above `after` and up to `last`, with their keys."""
        found: list[tuple[int, bytes]] = []
        for chunk in range(bisect_right(self._bounds, after), len(self._ids)):
            ids = self._ids[chunk]
            begin = bisect_right(ids, after)
            end = min(bisect_right(ids, last), begin + limit - len(found))
            found += zip(ids[begin:end], self._keys[chunk][begin:end], strict=True)
            if end < len(ids):
                break
        return found

    def add_new(self, key: bytes, deadline_ms: int, revision: int, taken: Container[int]) -> int:
        """Add a key under a new id, and return the id.

        The id depends on the revision, so that the key does not inherit the id of a deleted key. Each revision has a
        few ids, since a job takes up to three keys.
        """
        first = _MARK + ((deadline_ms if deadline_ms < _LATEST_MS else _LATEST_MS) << _SHIFT)
        id = first + (4 * revision & _SERIAL)
        tries = 0
        while id in taken or not self.add(id, key):
            tries += 1
            if tries < 3:
                id += tries
            else:
                # Try ids that are derived from a hash, so that each key tries different ones. Further tries spread to
                # the following milliseconds, in case the deadline's own millisecond has few free ids.
                digest = blake2b(b"%d %d %b" % (revision, tries, key), digest_size=7).digest()
                id = first + int.from_bytes(digest, "little") % (1 << _SHIFT + min(tries // 3 - 1, _SPREAD_BITS))
        return id

    def add(self, id: int, key: bytes) -> bool:
        """Add a key under this id. Returns False, and adds nothing, if the id is in use."""
        ids = self._ids[-1]
        if 0 < len(ids) < _CHUNK and id > ids[-1]:  # the usual case, in which no key moves
            self._keys[-1].append(key)
            ids.append(id)
            self.count += 1
            return True
        chunk = bisect_right(self._bounds, id)
        ids, keys = self._ids[chunk], self._keys[chunk]
        at = bisect_left(ids, id)
        if at < len(ids) and ids[at] == id:
            return False
        with self._lock:
            ids.insert(at, id)
            keys.insert(at, key)
            if len(ids) > _CHUNK:
                half = _CHUNK // 2
                self._ids[chunk : chunk + 1] = ids[:half], ids[half:]
                self._keys[chunk : chunk + 1] = keys[:half], keys[half:]
                self._bounds.insert(chunk, ids[half])
        self.count += 1
        return True

    def remove(self, id: int) -> bytes | None:
        """Remove the deadline with this id. Returns its key, or None if there is no such id."""
        chunk = bisect_right(self._bounds, id)
        ids = self._ids[chunk]
        at = 0 if ids and ids[0] == id else bisect_left(ids, id)
        if at == len(ids) or ids[at] != id:
            return None
        key = self._keys[chunk][at]
        self._remove_at(chunk, at, at + 1)
        return key

    def remove_all(self, ids: list[int]) -> None:
        """Like `remove`, for sorted ids. Keys that are deleted together usually have neighbouring deadlines."""
        begin = 0
        while begin < len(ids):
            chunk = bisect_right(self._bounds, ids[begin])
            end = bisect_left(ids, self._bounds[chunk]) if chunk < len(self._bounds) else len(ids)
            some = ids[begin:end]
            at = bisect_left(self._ids[chunk], ids[begin])
            if self._ids[chunk][at : at + len(some)].tolist() == some:
                self._remove_at(chunk, at, at + len(some))
            else:
                for id in some:
                    self.remove(id)
            begin = end

    def remove_range(self, first: bytes, last: bytes, pause: Callable[[], None]) -> None:
        """Remove the deadlines of all keys from `first` up to and including `last`, in one pass over the index."""
        for chunk in reversed(range(len(self._ids))):
            keys = self._keys[chunk]
            stays = [not first <= key <= last for key in keys]
            if not any(stays):
                self._remove_at(chunk, 0, len(keys))
            elif not all(stays):
                with self._lock:
                    self._ids[chunk] = array("q", compress(self._ids[chunk], stays))
                    self._keys[chunk] = [*compress(keys, stays)]
                self.count -= stays.count(False)
            pause()

    def _remove_at(self, chunk: int, begin: int, end: int) -> None:
        ids = self._ids[chunk]
        with self._lock:
            del ids[begin:end], self._keys[chunk][begin:end]
            if not ids and self._bounds:
                del self._ids[chunk], self._keys[chunk], self._bounds[max(chunk - 1, 0)]
            elif len(ids) % 64 == 8 or end - begin > 1:
                self._ids[chunk] = ids[:]  # an array that shrinks item by item keeps its memory
        self.count -= end - begin
