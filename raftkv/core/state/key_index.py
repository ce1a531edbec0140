"""A sorted index of the keys, for reads of ranges.

Inserting a key takes a microsecond, half as long as applying a whole write. So a write that creates or deletes a key
only appends it to `changed`. A read of a range inserts the changed keys of that range, and the node inserts the others
while it is idle (`merge`). After a start, `changed` has all keys. If there are very many, another thread sorts them
without holding the replica's lock (`sort_keys`). The index is derived from the records and is not part of the
replicated state.

Reads of ranges wait for the sorting. `keys`, `usage`, and a view's `len`, truth value and `popitem` do not wait, but
scan all keys. Only a frequent `popitem` waits. A node that is never idle sorts only on demand, so such a call may need
a scan at any time. A write that reads or deletes a range cannot wait, so it searches the unsorted keys.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Generator, Iterable, Iterator
from heapq import merge
from itertools import chain
from typing import Final

from raftkv.core.state.etcd.creation_order import CreationOrder
from raftkv.core.state.pauses import in_pieces, let_others_run

_CHUNK_KEYS: Final = 1000
"""The usual number of keys in a chunk. An insertion moves half of a chunk's keys on average, and `KeyIndex.frozen`
copies the list of chunks. With this size, both are fast for a million keys."""
_MIN_ORDERED_KEYS: Final = 32
"""A range with fewer keys gets no CreationOrder (its keys, sorted by creation), which would cost more than it saves."""
_MAX_ORDERS: Final = 8
"""The most ranges with a CreationOrder. Each change of a key costs time for each of them."""
_MAX_NOTED: Final = 10_000
"""A CreationOrder is dropped if this many changes accumulate before it is read."""
_FEW: Final = 2000
"""Up to this many changed keys, a read inserts all of them. If there are more, it inserts only those in its range."""
_MAX_SEARCHES: Final = 32
"""After this many searches of the changed keys, the next lookup inserts them all, which costs about as much as those
searches. One transaction may have thousands of ranges.
"""
_SAMPLED_KEYS: Final = 10_000
_ROUGHLY_SAMPLED_KEYS: Final = 200


def sort_keys(keys: list[bytes]) -> Generator[None, None, list[list[bytes]]]:
    """Sort distinct keys into chunks, for `KeyIndex.replace`. Sorting needs no lock. It yields about every
    millisecond, so that the caller can do other work in between.

    For a million keys, this takes a third of the time of inserting them one by one, because each insertion looks at ten
    keys that are not in the processor's cache.
    """
    chunks: list[list[bytes]] = []
    yield from _sort_into(chunks, keys)
    return [chunk for chunk in chunks if chunk]


def _sort_into(chunks: list[list[bytes]], keys: list[bytes]) -> Iterator[None]:
    bounds = sorted(keys[:: _CHUNK_KEYS // 10])[10::10]
    chunks.extend([[] for _ in range(len(bounds) + 1)])
    for begin in range(0, len(keys), _CHUNK_KEYS):
        for key in keys[begin : begin + _CHUNK_KEYS]:
            chunks[bisect_right(bounds, key)].append(key)
        yield
    for chunk in chunks:
        chunk.sort()
        yield


def sorted_in_pieces(keys: Iterable[bytes], pause: Callable[[], None]) -> list[bytes]:
    """Sort distinct keys, with pauses. With a million keys, `sorted` would stop all threads for more than a second."""
    found = list(keys)
    if len(found) <= _CHUNK_KEYS:
        return sorted(found)
    chunks: list[list[bytes]] = []
    for _ in _sort_into(chunks, found):
        pause()
    return [*chain.from_iterable(chunks)]


def _within(keys: list[bytes], start: bytes, end: bytes | None) -> list[bytes]:
    if end is None:
        return [key for key in keys if key >= start]
    return [key for key in keys if start <= key < end]


class SortedKeys:
    """Keys in sorted chunks. Unless it is a `KeyIndex`, this is a copy for a thread without the replica's lock. That
    thread may read very many keys, so it pauses after each chunk."""

    __slots__ = ("_chunks", "_first")

    def __init__(self, chunks: list[list[bytes]], first: list[bytes]) -> None:
        self._chunks = chunks
        self._first = first
        """The lower bound of each chunk's keys."""

    def keys(self, start: bytes, end: bytes | None, descending: bool = False) -> Iterator[bytes]:
        """The keys from `start` up to but not including `end` (None: up to the last one), sorted. The index must not
        change during the iteration."""
        return chain.from_iterable(_with_pauses(self._slices(start, end, descending)))

    def _slices(self, start: bytes, end: bytes | None, descending: bool) -> Iterator[list[bytes]]:
        first, skipped = self._place_of(start)
        last, included = self._place_of(end)
        for number in range(last, first - 1, -1) if descending else range(first, last + 1):
            chunk = self._chunks[number]
            keys = chunk[skipped if number == first else 0 : included if number == last else len(chunk)]
            if descending:
                keys.reverse()
            yield keys

    def count(self, start: bytes, end: bytes | None) -> int:
        """The number of keys in a range. It takes hardly longer for many keys than for few."""
        if end is not None and end <= start:
            return 0
        first, skipped = self._place_of(start)
        last, included = self._place_of(end)
        return sum(map(len, self._chunks[first:last])) + included - skipped

    def _place_of(self, key: bytes | None) -> tuple[int, int]:
        """The position of the first key that is not below `key`: the number of its chunk, and its index there. None
        stands for the end of the index."""
        if key is None:
            return len(self._chunks) - 1, len(self._chunks[-1])
        number = bisect_right(self._first, key) - 1
        return number, bisect_left(self._chunks[number], key)

    def by_creation(self, start: bytes, end: bytes | None) -> CreationOrder | None:
        """The keys of a range in the order of their creation, or None. A copy made by `KeyIndex.frozen` always returns
        None. A `KeyIndex` does so if the range has no end, few keys, or so many that a new CreationOrder would cost too
        much."""
        return None


def _with_pauses(chunks: Iterator[list[bytes]]) -> Iterator[list[bytes]]:
    for chunk in chunks:
        yield chunk
        let_others_run()


class UnsortedKeys(SortedKeys):
    """Stands in for a copy of the index while the index is not sorted. The first lookup of a range scans all keys."""

    __slots__ = ("_found", "_parts")

    def __init__(self, parts: Callable[[], Iterable[Iterable[bytes]]]) -> None:
        """`parts` returns a copy of all keys, in pieces."""
        super().__init__([[]], [b""])
        self._parts = parts
        self._found: dict[tuple[bytes, bytes | None], list[list[bytes]]] = {}

    def keys(self, start: bytes, end: bytes | None, descending: bool = False) -> Iterator[bytes]:
        """Like `SortedKeys.keys`, but meant only for the first few keys, since the iteration does not pause."""
        runs = [sorted(keys, reverse=descending) for keys in _with_pauses(iter(self._scan(start, end)))]
        return iter(merge(*runs, reverse=descending))

    def count(self, start: bytes, end: bytes | None) -> int:
        return sum(map(len, self._scan(start, end)))

    def _scan(self, start: bytes, end: bytes | None) -> list[list[bytes]]:
        if (start, end) not in self._found:
            found = [_within(keys, start, end) for keys in _with_pauses(map(list, self._parts()))]
            self._found[start, end] = [keys for keys in found if keys]
        return self._found[start, end]


class KeyIndex(SortedKeys):
    """The store's own index, which follows its writes. Only the thread that holds the replica's lock may use it,
    except for `estimator` and `rough_count`."""

    __slots__ = (
        "_find",
        "_is_copied",
        "_orders",
        "_pause",
        "_searched",
        "_searches",
        "_shared",
        "changed",
        "was_searched",
    )

    def __init__(
        self, keys: Iterable[bytes], find: Callable[[bytes], bytes | None], pause: Callable[[], None] = let_others_run
    ) -> None:
        """`find` returns the current record of a key, or None. `pause` is as in `Hooks`."""
        super().__init__([[]], [b""])
        self._find = find
        self._pause = pause
        self._is_copied = False
        """True from `begin_copy` until `replace`, during which `changed` must keep all changes."""
        self._shared: set[int] = set()
        """The ids of the chunks that belong to a frozen copy, too. They are copied before they change."""
        self._orders: dict[tuple[bytes, bytes], CreationOrder] = {}
        """Range -> order. The least recently used comes first."""
        self.changed = list(keys)
        """Keys that have been created or deleted, and may not be up to date in the index. Unsorted, with duplicates."""
        self._searched: tuple[bytes, bytes | None, int] | None = None
        """The range of the latest search, and the length of `changed` at that time. One request looks its range up
        several times, and has to search only once."""
        self._searches = 0
        """The number of searches since keys were last removed from `changed`."""
        self.was_searched = False
        """Set when a lookup of a range had to search more than `_FEW` changed keys. Each further lookup, for a read or
        for a write such as the deletion of a range, searches them again. So the caller of `merge` should call it
        soon, and reset this."""

    def merge(self, limit: int) -> None:
        """Update the index for at most `limit` of the changed keys."""
        some = self.changed[-limit:]
        del self.changed[-limit:]
        self._searched = None
        self._searches = 0
        self._update(some)

    def frozen(self, start: bytes, end: bytes | None) -> SortedKeys:
        """Return a copy for another thread. Only this range is up to date in the copy. Copying takes hardly longer for
        many keys than for few, but the changed keys of the range have to be inserted first."""
        self._prepare(start, end)
        self._shared = set(map(id, self._chunks))
        return SortedKeys(self._chunks.copy(), self._first.copy())

    def estimator(self) -> Callable[[bytes, bytes | None], int]:
        """Return a function like `count` that needs no lock, and changes nothing. Its result is approximate if keys
        change meanwhile, or if so many have changed that only a sample of them is looked at."""
        heads = [(head[0], chunk) for chunk in self._chunks.copy() if (head := chunk[:1])]
        listed = SortedKeys([[], *(chunk for _, chunk in heads)], [b"", *(first for first, _ in heads)])
        step = len(self.changed) // _SAMPLED_KEYS + 1
        created: list[bytes] = []
        deleted: list[bytes] = []
        for key in sorted(set(self.changed[::step])):
            exists = self._find(key) is not None
            if exists != (listed.count(key, key + b"\0") > 0):
                (created if exists else deleted).append(key)
        gained = SortedKeys([created], [b""])
        lost = SortedKeys([deleted], [b""])

        def count(start: bytes, end: bytes | None) -> int:
            return max(listed.count(start, end) + step * (gained.count(start, end) - lost.count(start, end)), 0)

        return count

    def rough_count(self, start: bytes, end: bytes | None) -> int:
        """Estimate how many keys a lookup of this range visits. This needs no lock either, and is much faster than
        `estimator`, but it counts deleted keys as long as they are in `changed`."""
        step = len(self.changed) // _ROUGHLY_SAMPLED_KEYS + 1
        changed = step * len(_within(self.changed[::step], start, end))
        try:
            return changed + max(SortedKeys.count(self, start, end), 0)
        except IndexError:  # another thread is removing chunks
            return changed + _CHUNK_KEYS

    def begin_copy(self) -> int:
        """Call this before the store's keys are copied for `replace`. The copy need not be atomic: it may be wrong
        about keys that change from now on."""
        self._is_copied = True
        return len(self.changed)

    def replace(self, chunks: list[list[bytes]], changed: int) -> None:
        """Replace the index by the result of `sort_keys`. `changed` is the result of `begin_copy`."""
        del self.changed[:changed]
        self._searched = None
        self._searches = 0
        self._is_copied = False
        self._chunks = chunks or [[]]
        self._first = [b"", *(chunk[0] for chunk in chunks[1:])]
        self._shared = set()
        orders, self._orders = self._orders, {}
        for start, end in orders:
            self._orders[start, end] = CreationOrder(start, end, self._find, self.keys(start, end))

    def remove_range(self, keys: list[bytes]) -> None:
        """Record that all keys of a range were deleted. `keys` must be the result of the method `keys` for that range.
        If there are many, they are removed from the index at once instead of being added to `changed`: merging a
        million changed keys would take seconds, and reads of ranges would have to wait."""
        if len(keys) <= _FEW or self._is_copied:
            self.changed += keys
            return
        chunks = self._chunks
        first, begin = self._place_of(keys[0])
        last, end = self._place_of(keys[-1])
        chunks[first : last + 1] = [chunks[first][:begin] + chunks[last][end + 1 :]]
        del self._first[first + 1 : last + 1]
        if first and not chunks[first]:
            del chunks[first], self._first[first]
        self._orders.clear()

    def changed_within(self, start: bytes, end: bytes | None) -> list[bytes]:
        """The changed keys that a read of this range has to insert first."""
        return [] if self._is_searched(start, end) else _within(self.changed, start, end)

    def _update(self, keys: list[bytes]) -> None:
        chunks = self._chunks
        first = self._first
        find = self._find
        shared = self._shared
        for key in keys:
            number = bisect_right(first, key) - 1
            chunk = chunks[number]
            place = bisect_left(chunk, key)
            is_listed = place < len(chunk) and chunk[place] == key
            if shared and id(chunk) in shared:
                shared.discard(id(chunk))
                chunk = chunks[number] = chunk.copy()
            if find(key):
                if not is_listed:
                    chunk.insert(place, key)
                    if len(chunk) > 2 * _CHUNK_KEYS:
                        chunks.insert(number + 1, chunk[_CHUNK_KEYS:])
                        first.insert(number + 1, chunk[_CHUNK_KEYS])
                        del chunk[_CHUNK_KEYS:]
            elif is_listed:
                del chunk[place]
                if not chunk and number:
                    del chunks[number], first[number]

        for bounds, order in [*self._orders.items()]:
            order.note(keys)
            if len(order.changed) > _MAX_NOTED:
                del self._orders[bounds]  # no client has read this order for a long time

    def _is_searched(self, start: bytes, end: bytes | None) -> bool:
        """Whether the latest search has included this range, and no key has changed since."""
        if self._searched is None:
            return False
        first, last, changed = self._searched
        return changed == len(self.changed) and first <= start and (last is None or (end is not None and end <= last))

    def _prepare(self, start: bytes, end: bytes | None) -> None:
        """Bring the index up to date for a range: insert its new keys, and remove the deleted ones."""
        if len(self.changed) <= _FEW:
            self.merge(_FEW)
        elif not self._is_searched(start, end):
            self.was_searched = True
            self._searches += 1
            unsearched = self.changed
            if self._searches > _MAX_SEARCHES:
                start, end = b"", None
                if self._searched is not None and self._searched[:2] == (start, end):
                    unsearched = self.changed[self._searched[2] :]
            # The keys stay in `changed`, which is harmless: updating a key twice gives the same result.
            for some in in_pieces(unsearched, self._pause):
                self._update(_within(some, start, end))
            self._searched = start, end, len(self.changed)

    def keys(self, start: bytes, end: bytes | None, descending: bool = False) -> Iterator[bytes]:
        self._prepare(start, end)
        return chain.from_iterable(self._slices(start, end, descending))

    def count(self, start: bytes, end: bytes | None) -> int:
        self._prepare(start, end)
        return super().count(start, end)

    def by_creation(self, start: bytes, end: bytes | None) -> CreationOrder | None:
        if end is None:
            return None
        count = self.count(start, end)
        order = self._orders.pop((start, end), None)
        if count < _MIN_ORDERED_KEYS or (order is None and count > _CHUNK_KEYS):
            return None
        if order is None:
            order = CreationOrder(start, end, self._find, self.keys(start, end))
            if len(self._orders) >= _MAX_ORDERS:
                del self._orders[next(iter(self._orders))]
        self._orders[start, end] = order
        return order
