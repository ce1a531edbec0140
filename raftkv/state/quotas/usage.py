"""Adds up the keys with a prefix by the next part of their names, as `du` adds up files.

Counters for every prefix would slow down each write. So a thread reads all keys, without the replica's lock and with
pauses. Each key counts at most once, but keys that change meanwhile are not all seen at the same moment.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from heapq import nsmallest
from typing import Final, NamedTuple

from raftkv.state.pauses import in_pieces, let_others_run
from raftkv.state.record import size_of

MAX_PARTS: Final = 100
_SEPARATOR: Final = re.compile(rb"[/:]")
_TABLES: Final = 251
"""One dict with millions of names would stop all threads while it grows, and when it is freed."""
_SIZE_UNIT: Final = 1 << 32
"""The size of a part and its number of keys share one integer, which the garbage collector need not visit."""


class Share(NamedTuple):
    name: bytes
    keys: int
    size: int


def measure(
    shards: Iterable[dict[bytes, bytes]], prefix: bytes, may_read: Callable[[bytes], bool] | None = None
) -> tuple[Share, list[Share]]:
    """Return the total and its largest parts."""
    tables: list[dict[bytes, int]] = [{} for _ in range(_TABLES)]
    keys = total = 0
    for records in shards:
        for some in in_pieces([key for key in records if key.startswith(prefix)], let_others_run):
            for key in filter(may_read, some):
                separator, size = _SEPARATOR.search(key, len(prefix)), size_of(key, records[key])
                name = key[: separator.end()] if separator else key
                sums = tables[hash(name) % _TABLES]
                sums[name] = sums.get(name, 0) + size * _SIZE_UNIT + 1
                keys, total = keys + 1, total + size
        if records:
            let_others_run()
    largest = nsmallest(MAX_PARTS, _drain(tables))
    return Share(prefix, keys, total), [Share(name, count, -negated) for negated, name, count in largest]


def _drain(tables: list[dict[bytes, int]]) -> Iterator[tuple[int, bytes, int]]:
    """Yield the negated size, the name and the number of keys of each part, and free the tables one by one."""
    while tables:
        sums = tables.pop()
        for some in in_pieces(list(sums), let_others_run):
            for name in some:
                size, count = divmod(sums[name], _SIZE_UNIT)
                yield -size, name, count
