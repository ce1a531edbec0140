"""Keeps the keys of a range sorted by creation, for clients that wait for a lock.

Each waiting client has a key, and asks for the key that was created just before its own. Without this order, such a
read would have to search all keys of the range, and its cost would grow with the number of waiting clients.
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable

from raftkv.core.state.record import unpack_head


class CreationOrder:
    """The keys of one range, sorted by create revision. Only the thread that holds the replica's lock may use it."""

    __slots__ = ("_created", "_end", "_find", "_order", "_start", "changed")

    def __init__(self, start: bytes, end: bytes, find: Callable[[bytes], bytes | None], keys: Iterable[bytes]) -> None:
        """`keys` are all keys of the range. `find` returns a key's current record, or None."""
        self._start = start
        self._end = end
        self._find = find
        self._created: dict[bytes, int] = {}
        """The create revision of each key in `_order`."""
        self._order: list[tuple[int, bytes]] = []
        self.changed = list(keys)
        """Keys that have been created or deleted, but are not yet updated in `_order`."""

    def note(self, keys: Iterable[bytes]) -> None:
        """Record that these keys have been created or deleted."""
        self.changed += [key for key in keys if self._start <= key < self._end]

    def select(self, first: int, end: int | None, count: int, from_the_end: bool) -> list[bytes]:
        """Return the first `count` keys that were created at revision `first` or later, but before revision `end`; with
        `from_the_end`, the last ones. Keys of the same revision are not separated, so there may be more."""
        self._update()
        order = self._order
        low = bisect_left(order, (first, b""))
        high = len(order) if end is None else bisect_left(order, (end, b""))
        if high - low > count:
            if from_the_end:
                low = bisect_left(order, (order[high - count][0], b""))
            else:
                high = bisect_left(order, (order[low + count - 1][0] + 1, b""))
        return [key for _, key in order[low:high]]

    def _update(self) -> None:
        created = self._created
        order = self._order
        for key in self.changed:
            before = created.pop(key, None)
            if before is not None:
                del order[bisect_left(order, (before, key))]
            record = self._find(key)
            if record is not None:
                created[key] = unpack_head(record)[0]
                insort(order, (created[key], key))
        self.changed.clear()
