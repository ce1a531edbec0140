"""Adds up the keys with a prefix by the next part of their names, as `du` adds up files.

Counters for every prefix would slow down each write. So a thread reads all keys, without the replica's lock and with
pauses. Each key counts at most once, but keys that change meanwhile are not all seen at the same moment.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from heapq import nsmallest
from itertools import chain
from typing import Final, NamedTuple

from raftkv.state.pauses import in_pieces, let_others_run
from raftkv.state.record import size_of

MAX_PARTS: Final = 100
_SEPARATOR: Final = re.compile(rb"[/:]")


class Share(NamedTuple):
    name: bytes
    keys: int
    size: int


def measure(
    shards: Iterable[dict[bytes, bytes]], prefix: bytes, may_read: Callable[[bytes], bool] | None = None
) -> tuple[Share, list[Share]]:
    """Return the total and its largest parts."""
    counts: dict[bytes, int] = {}
    sizes: dict[bytes, int] = {}
    keys = total = 0
    for records in shards:
        for some in in_pieces([key for key in records if key.startswith(prefix)], let_others_run):
            for key in filter(may_read, some):
                separator, size = _SEPARATOR.search(key, len(prefix)), size_of(key, records[key])
                name = key[: separator.end()] if separator else key
                sizes[name] = sizes.get(name, 0) + size
                if separator:
                    counts[name] = counts.get(name, 0) + 1
                keys, total = keys + 1, total + size
        if records:
            let_others_run()
    names = chain.from_iterable(in_pieces(list(sizes), let_others_run))
    largest = nsmallest(MAX_PARTS, names, key=lambda name: (-sizes[name], name))
    return Share(prefix, keys, total), [Share(name, counts.get(name, 1), sizes[name]) for name in largest]
