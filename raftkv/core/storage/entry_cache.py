"""Keeps the end of the log in memory, since followers usually need the latest entries."""

from collections.abc import Sequence
from typing import Final

from raftkv.core.raft.types import Entry, payload_bytes


class EntryCache:
    """The last entries of the log, up to a number of bytes."""

    _ENTRY_BYTES: Final = 150
    """The approximate size of an entry without its payload."""

    def __init__(self, capacity_bytes: int) -> None:
        self._capacity_bytes = capacity_bytes
        self._entries: list[Entry] = []
        self._bytes = 0

    def append(self, entries: Sequence[Entry]) -> None:
        """Add entries. They replace the cached ones from `entries[0].index` on."""
        if self._entries and entries[0].index <= self._entries[-1].index:
            kept = max(0, entries[0].index - self._entries[0].index)
            self._bytes -= self._size_of(self._entries[kept:])
            del self._entries[kept:]
        self._entries.extend(entries)
        self._bytes += self._size_of(entries)
        if self._bytes > self._capacity_bytes:
            self._shrink()

    def read(self, first: int, last: int) -> list[Entry] | None:
        """The entries first..last, or None if the cache lacks some of them."""
        if not self._entries or first < self._entries[0].index:
            return None
        start = self._entries[0].index
        return self._entries[first - start : last - start + 1]

    def drop_before(self, index: int) -> None:
        if self._entries:
            dropped = max(0, index - self._entries[0].index)
            self._bytes -= self._size_of(self._entries[:dropped])
            del self._entries[:dropped]

    def clear(self) -> None:
        self._entries.clear()
        self._bytes = 0

    def _shrink(self) -> None:
        # Shrink to half the capacity, so that this is seldom needed.
        dropped = 0
        while self._bytes > self._capacity_bytes // 2 and dropped < len(self._entries):
            self._bytes -= self._size_of(self._entries[dropped : dropped + 1])
            dropped += 1
        del self._entries[:dropped]

    def _size_of(self, entries: Sequence[Entry]) -> int:
        return payload_bytes(entries) + self._ENTRY_BYTES * len(entries)
