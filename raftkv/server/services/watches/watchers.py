"""The watchers of a node, and an index that finds the watchers of a key."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol

from raftkv.core.state.etcd.ranges import NO_END
from raftkv.core.state.history import Change, Columns
from raftkv.core.state.pauses import let_others_run
from raftkv.server.services.watches.range_tree import Range, RangeTree
from raftkv.wire.etcd.rpc_pb2 import WatchResponse

_MANY_CHANGES: Final = 500
"""Yield to other threads before each piece with at least this many changes, since a revision may have a million."""
_new_change: Final = partial(tuple.__new__, Change)
"""Like `Change._make`, but runs no Python code."""


class Sink(Protocol):
    """Gets a watcher's responses: usually a client's stream."""

    @property
    def is_full(self) -> bool:
        """Whether too many responses are unsent because the client does not read. The sink gets no further events until
        the client reads."""

    def send(self, response: bytes) -> None:
        """Send a response, at the latest at the next `flush`."""

    def flush(self) -> None: ...

    def compacted(self, watcher: KeyWatcher, revision: int) -> None:
        """The watch has ended, because the history that it needs was compacted. `revision` is the oldest one that can
        still be read, numbered like `KeyWatcher.next_revision`."""


@dataclass(slots=True, eq=False)
class KeyWatcher:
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
    user: str = ""
    """The user for whom the watch counts in the `WatchLimit`."""
    notified_at: float = 0.0
    encoded_id: bytes = b""
    """`id` as a field of WatchResponse."""

    def __post_init__(self) -> None:
        self.encoded_id = WatchResponse(watch_id=self.id).SerializeToString()

    @property
    def form(self) -> int:
        """A number that encodes the watcher's options. Watchers with the same one get the same responses for the same
        changes."""
        return self.with_previous + 2 * self.no_puts + 4 * self.no_deletions + 8 * self.in_fragments


def prefix_of(start: bytes, end: bytes) -> bytes | None:
    """Return the prefix if the range has exactly the keys with one prefix, and otherwise None."""
    if start == end == NO_END:
        return b""
    if start and end == start[:-1] + bytes([start[-1] + 1 & 0xFF]) and start[-1] != 0xFF:
        return start
    return None


class WatcherIndex:
    """Groups watchers by their range, and finds the groups of a key. Single keys and prefixes are found in dicts, and
    other ranges in a tree."""

    def __init__(self) -> None:
        self._groups: dict[Range, dict[KeyWatcher, None]] = {}
        self._prefixes: dict[bytes, Range] = {}
        self._lengths: dict[int, int] = {}
        """Length -> number of prefixes with this length."""
        self._others = RangeTree()
        self._other_count = 0
        self.count = 0

    def __len__(self) -> int:
        return self.count

    def add(self, watcher: KeyWatcher) -> None:
        self.count += 1
        keys = watcher.start, watcher.end
        if keys not in self._groups:
            self._groups[keys] = {}
            prefix = prefix_of(watcher.start, watcher.end)
            if prefix is not None:
                self._prefixes[prefix] = keys
                self._lengths[len(prefix)] = self._lengths.get(len(prefix), 0) + 1
            elif watcher.end:
                self._others.add(keys)
                self._other_count += 1
        self._groups[keys][watcher] = None

    def remove(self, watcher: KeyWatcher) -> None:
        self.count -= 1
        keys = watcher.start, watcher.end
        del self._groups[keys][watcher]
        if self._groups[keys]:
            return
        del self._groups[keys]
        prefix = prefix_of(watcher.start, watcher.end)
        if prefix is not None:
            del self._prefixes[prefix]
            self._lengths[len(prefix)] -= 1
            if not self._lengths[len(prefix)]:
                del self._lengths[len(prefix)]
        elif watcher.end:
            self._others.discard(keys)
            self._other_count -= 1

    def divide(self, pieces: list[Columns]) -> list[tuple[list[KeyWatcher], list[Change]]]:
        """Return the watchers and the changes of each watched range that has changed."""
        divided: dict[Range, list[Change]] = {}
        for keys, records, previous in pieces:
            if len(keys) >= _MANY_CHANGES:
                let_others_run()
                if (ranges := self._ranges_of_all(keys)) is not None:
                    changes = [*map(_new_change, zip(keys, records, previous, strict=True))] if ranges else []
                    for watched in ranges:
                        divided.setdefault(watched, []).extend(changes)
                    continue
            for position, key in enumerate(keys):
                if ranges := self._ranges_of(key):
                    change = Change(key, records[position], previous[position])
                    for watched in ranges:
                        divided.setdefault(watched, []).append(change)
        return [(list(self._groups[watched]), own) for watched, own in divided.items()]

    def _ranges_of_all(self, keys: Sequence[bytes]) -> list[Range] | None:
        """Return the watched ranges that contain all keys, or None if a range may contain only some. Only the lowest
        and the highest key are compared: bulk work usually changes neighbouring keys."""
        if len(self._groups) > len(keys):  # looking up each key is faster then
            return None
        lowest = min(keys)
        highest = max(keys)
        found = []
        for start, end in self._groups:
            if start <= lowest and (highest < end or end == NO_END):
                found.append((start, end))
            elif start <= highest and (lowest <= start or lowest < end or end == NO_END):
                return None
        return found

    def _ranges_of(self, key: bytes) -> list[Range]:
        found = [(key, b"")] if (key, b"") in self._groups else []
        for length in self._lengths:
            if length <= len(key) and key[:length] in self._prefixes:
                found.append(self._prefixes[key[:length]])
        if self._other_count:
            found += self._others.containing(key)
        return found

    def __iter__(self) -> Iterator[KeyWatcher]:
        for group in self._groups.values():
            yield from group
