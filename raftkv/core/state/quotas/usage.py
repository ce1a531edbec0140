"""Adds up the keys with a prefix by the next part of their names, as `du` adds up files.

Counters for every prefix would slow down each write. So a thread reads the keys with the prefix, without the replica's
lock. Each key counts at most once, but keys that change meanwhile are not all seen at the same moment.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from heapq import nsmallest
from typing import Final, NamedTuple

from raftkv.core.state.pauses import let_others_run
from raftkv.core.state.record import size_of

MAX_PARTS: Final = 100
_SEPARATOR: Final = re.compile(rb"[/:]")
_TABLES: Final = 251
"""The number of dicts that hold the sums. One dict with millions of names would stop all threads while it grows, and
when it is freed."""
_SIZE_UNIT: Final = 1 << 32
"""The sums for a sub-prefix are stored as one integer, size * _SIZE_UNIT + number of keys, because the garbage
collector need not visit integers."""
_AT_ONCE: Final = 1000
"""Other threads run after this many keys or names."""


class Share(NamedTuple):
    name: bytes
    keys: int
    size: int


def measure(items: Iterable[tuple[bytes, bytes]], prefix: bytes) -> tuple[Share, list[Share]]:
    """Return the total usage of the prefix, and that of its largest sub-prefixes. `items` are the keys with the prefix
    and their records, in any order."""
    tables: defaultdict[int, dict[bytes, int]] = defaultdict(dict)
    keys = total = 0
    for key, record in items:
        separator = _SEPARATOR.search(key, len(prefix))
        name = key[: separator.end()] if separator else key
        size = size_of(key, record)
        sums = tables[hash(name) % _TABLES]
        sums[name] = sums.get(name, 0) + size * _SIZE_UNIT + 1
        keys += 1
        total += size
        if not keys % _AT_ONCE:
            let_others_run()
    largest = nsmallest(MAX_PARTS, _drain(tables))
    return Share(prefix, keys, total), [Share(name, count, -negated) for negated, name, count in largest]


def _drain(tables: dict[int, dict[bytes, int]]) -> Iterator[tuple[int, bytes, int]]:
    """Yield (-size, name, number of keys) for each sub-prefix that `measure` has summed, and free the tables one by
    one."""
    names = 0
    while tables:
        _, sums = tables.popitem()
        for name, both in sums.items():
            size, count = divmod(both, _SIZE_UNIT)
            yield -size, name, count
            names += 1
            if not names % _AT_ONCE:
                let_others_run()
