"""What one user may do, in a form that is fast to check: the grants of all roles, merged into disjoint ranges."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from enum import IntEnum
from typing import Final

KeyRange = tuple[bytes, bytes]
r"""A key and a range end, as in etcd's API: b"" is the key alone, b"\0" all keys from this one on."""

ALL_KEYS: Final[KeyRange] = (b"\0", b"\0")


class PermissionType(IntEnum):
    """What a permission allows. The numbers are those of etcd's API."""

    READ = 0
    WRITE = 1
    READWRITE = 2


class _Ranges:
    """A set of keys, stored as ranges that neither overlap nor touch. So the set covers a requested range only if a
    single stored range does."""

    def __init__(self, ranges: Iterable[KeyRange]) -> None:
        self._begins: list[bytes] = []
        self._ends: list[bytes] = []
        """The first key after each range; b"" if there is none."""
        for begin, end in sorted(map(_interval, ranges)):
            if not self._ends or (self._ends[-1] and self._ends[-1] < begin):
                self._begins.append(begin)
                self._ends.append(end)
            elif self._ends[-1]:
                self._ends[-1] = end and max(end, self._ends[-1])

    def cover(self, key: bytes, range_end: bytes) -> bool:
        r"""Whether the set has all keys of this range. An empty `key` means b"\0", the first possible key. A range that
        ends before `key` has no keys, but is covered only if `key` is, so that a request for it needs the right to
        `key`."""
        key = key or b"\0"
        position = bisect_right(self._begins, key)
        if not position:
            return False
        limit = self._ends[position - 1]
        return not limit or (key < limit and range_end <= limit and range_end != b"\0")

    def within(self, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes | None]]:
        for begin, limit in zip(self._begins, self._ends, strict=True):
            first = max(start, begin)
            last = min(end, limit) if end and limit else end or limit or None
            if last is None or first < last:
                yield first, last


def _interval(key_range: KeyRange) -> tuple[bytes, bytes]:
    """Return the range's first key and its exclusive end, which is b"" if the range has no end."""
    key, range_end = key_range
    return key, b"" if range_end == b"\0" else range_end or key + b"\0"


class Rights:
    """What one user may do. This object never changes: a change of the user or the roles leads to a new object."""

    def __init__(self, is_root: bool, grants: Iterable[tuple[KeyRange, int]] = ()) -> None:
        """`grants` are the permissions of all roles of the user."""
        self.is_root = is_root
        """Whether the user has the role `root`, which allows everything."""
        grants = [(ALL_KEYS, PermissionType.READWRITE)] if is_root else list(grants)
        self._readable = _Ranges(
            each for each, given in grants if given in (PermissionType.READ, PermissionType.READWRITE)
        )
        self._writable = _Ranges(
            each for each, given in grants if given in (PermissionType.WRITE, PermissionType.READWRITE)
        )

    def may_read(self, key: bytes, end: bytes = b"") -> bool:
        """Whether the user may read all keys of this range. Several grants together may cover it."""
        return self._readable.cover(key, end)

    def readable_within(self, start: bytes, end: bytes | None) -> list[tuple[bytes, bytes | None]]:
        """The parts of a range that the user may read, in order. An end is exclusive, or None if there is none."""
        return list(self._readable.within(start, end))

    def may_write(self, key: bytes, end: bytes = b"") -> bool:
        """Whether the user may write and delete all keys of this range."""
        return self._writable.cover(key, end)
