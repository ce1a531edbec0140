"""The watchers of a node, and an index that finds the watchers of a key."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Protocol

from raftkv.state.etcd.ranges import NO_END


class Sink(Protocol):
    """Gets a watcher's responses: usually a client's stream."""

    @property
    def is_full(self) -> bool:
        """Whether too many responses are unsent because the client does not read. It gets no further events until it
        does."""

    def send(self, response: bytes) -> None: ...

    def compacted(self, watcher: Watcher, revision: int) -> None:
        """The watch has ended, because the history that it needs was compacted. `revision` is the oldest one that can
        still be read, numbered like `Watcher.next_revision`."""


@dataclass(slots=True, eq=False)
class Watcher:
    sink: Sink
    id: int
    start: bytes
    end: bytes
    """The exclusive end of the range, as in a request of etcd's API. Empty for the single key `start`."""
    next_revision: int
    """The first revision whose events may still have to be sent to the watcher. Like all revisions of the state
    machine, it is one lower than in etcd's API."""
    with_previous: bool = False
    no_puts: bool = False
    no_deletions: bool = False
    in_fragments: bool = False
    notifies: bool = False
    """Whether the client wants regular progress notifications."""
    notified_at: float = field(default=0.0)


def prefix_of(start: bytes, end: bytes) -> bytes | None:
    """Return the prefix if the range has exactly the keys with one prefix, and otherwise None."""
    if start == end == NO_END:
        return b""
    if start and end == start[:-1] + bytes([start[-1] + 1 & 0xFF]) and start[-1] != 0xFF:
        return start
    return None


class WatcherIndex:
    """Finds the watchers of a key. Watchers of single keys and of prefixes are found in dicts. Only watchers of other
    ranges are compared with the key one by one."""

    def __init__(self) -> None:
        self._of_keys: dict[bytes, dict[Watcher, None]] = {}
        self._of_prefixes: dict[bytes, dict[Watcher, None]] = {}
        self._lengths: dict[int, int] = {}
        """Length -> number of prefixes with this length."""
        self._of_ranges: dict[Watcher, None] = {}
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def add(self, watcher: Watcher) -> None:
        self._count += 1
        prefix = prefix_of(watcher.start, watcher.end)
        if not watcher.end:
            self._of_keys.setdefault(watcher.start, {})[watcher] = None
        elif prefix is None:
            self._of_ranges[watcher] = None
        else:
            if prefix not in self._of_prefixes:
                self._of_prefixes[prefix] = {}
                self._lengths[len(prefix)] = self._lengths.get(len(prefix), 0) + 1
            self._of_prefixes[prefix][watcher] = None

    def remove(self, watcher: Watcher) -> None:
        self._count -= 1
        prefix = prefix_of(watcher.start, watcher.end)
        if not watcher.end:
            _remove(self._of_keys, watcher.start, watcher)
        elif prefix is None:
            del self._of_ranges[watcher]
        elif _remove(self._of_prefixes, prefix, watcher):
            self._lengths[len(prefix)] -= 1
            if not self._lengths[len(prefix)]:
                del self._lengths[len(prefix)]

    def find(self, key: bytes) -> Iterator[Watcher]:
        yield from self._of_keys.get(key, ())
        for length in self._lengths:
            if length <= len(key):
                yield from self._of_prefixes.get(key[:length], ())
        for watcher in self._of_ranges:
            if watcher.start <= key and (key < watcher.end or watcher.end == NO_END):
                yield watcher

    def __iter__(self) -> Iterator[Watcher]:
        for group in (*self._of_keys.values(), *self._of_prefixes.values(), self._of_ranges):
            yield from group


def _remove(groups: dict[bytes, dict[Watcher, None]], key: bytes, watcher: Watcher) -> bool:
    """Remove a watcher from its group. Returns whether the group was deleted because it is empty."""
    del groups[key][watcher]
    if groups[key]:
        return False
    del groups[key]
    return True
