"""Orders the keys that a quota may evict: by the revision of their last write, and then by name.

The order depends only on the records, so a member that has loaded them from a snapshot has the same. Keys are grouped
by ranges of revisions, and only the oldest group is sorted. So no step takes longer for millions of keys.
"""

from bisect import bisect_left, insort
from collections.abc import Collection
from typing import Final

_GROUP_BITS: Final = 8
_GROUP_SIZE: Final = 1 << _GROUP_BITS


class EvictionOrder:
    def __init__(self) -> None:
        self._groups: dict[int, dict[bytes, int]] = {}
        """The groups of keys, by the high bits of their revisions. A group maps each key to the low bits of its
        revision. These small ints take no memory, since Python shares them."""
        self._numbers: list[int] = []
        """The keys of `_groups`, sorted."""
        self._next: list[tuple[int, bytes]] = []
        """A sorted copy of the oldest group, with the oldest key last. Keys may have left the group since."""

    def has(self, key: bytes, revision: int) -> bool:
        return key in self._groups.get(revision >> _GROUP_BITS, ())

    def add(self, key: bytes, revision: int) -> None:
        """Add a key. After a `pop`, its revision must be higher than all that were added before."""
        number = revision >> _GROUP_BITS
        group = self._groups.get(number)
        if group is None:
            group = self._groups[number] = {}
            insort(self._numbers, number)
        group[key] = revision - (number << _GROUP_BITS)

    def add_all(self, keys: list[bytes], revision: int) -> None:
        """Add keys that have consecutive revisions, from this one on."""
        begin = 0
        while begin < len(keys):
            self.add(keys[begin], revision + begin)
            number, low_bits = divmod(revision + begin, _GROUP_SIZE)
            end = begin + _GROUP_SIZE - low_bits
            self._groups[number].update(zip(keys[begin:end], range(low_bits, _GROUP_SIZE), strict=False))
            begin = end

    def remove(self, key: bytes, revision: int) -> bool:
        """Remove a key. Returns whether it was in the order."""
        number = revision >> _GROUP_BITS
        group = self._groups.get(number)
        if group is None or group.pop(key, None) is None:
            return False
        count = len(group)
        if not count:
            self._drop(number)
        elif not count & (count - 1) and number != self._numbers[-1]:
            self._groups[number] = group.copy()  # deletions never shrink a dict
        return True

    def pop(self) -> bytes:
        """Remove and return the oldest key. There must be one."""
        number = self._numbers[0]
        group = self._groups[number]
        while True:
            if not self._next:
                self._next = sorted(zip(group.values(), group, strict=True), reverse=True)
            low_bits, key = self._next.pop()
            if group.get(key) == low_bits:
                del group[key]
                if not group:
                    self._drop(number)
                return key

    def oldest_group(self) -> Collection[bytes]:
        """Some keys that are older than all others, in any order. There must be one."""
        return self._groups[self._numbers[0]]

    def drop_oldest_group(self) -> None:
        self._drop(self._numbers[0])

    def _drop(self, number: int) -> None:
        if number == self._numbers[0]:
            self._next = []
        del self._groups[number], self._numbers[bisect_left(self._numbers, number)]
