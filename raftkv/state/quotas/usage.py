"""Adds up the keys with a prefix by the next part of their names, as `du` adds up files.

Counters for every prefix would slow down each write. So a thread reads the keys with the prefix, without the replica's
lock. Each key counts at most once, but keys that change meanwhile are not all seen at the same moment.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from heapq import nsmallest
from itertools import groupby
from typing import Final, NamedTuple

from raftkv.state.record import size_of

MAX_PARTS: Final = 100
_SEPARATOR: Final = re.compile(rb"[/:]")


class Share(NamedTuple):
    name: bytes
    keys: int
    size: int


def measure(keys: Iterable[bytes], find: Callable[[bytes], bytes | None], prefix: bytes) -> tuple[Share, list[Share]]:
    """Return the total and its largest parts. `keys` are sorted and have the prefix. `find` returns a key's record, or
    None if the key has been deleted since."""
    total_keys = total_size = 0

    def name_of(key: bytes) -> bytes:
        separator = _SEPARATOR.search(key, len(prefix))
        return key[: separator.end()] if separator else key

    def parts() -> Iterator[tuple[int, bytes, int]]:
        """Yield the negated size, the name and the number of keys of each part."""
        nonlocal total_keys, total_size
        for name, group in groupby(keys, name_of):
            count = size = 0
            for key in group:
                if record := find(key):
                    count += 1
                    size += size_of(key, record)
            if count:
                total_keys += count
                total_size += size
                yield -size, name, count

    largest = nsmallest(MAX_PARTS, parts())
    return Share(prefix, total_keys, total_size), [Share(name, count, -negated) for negated, name, count in largest]
