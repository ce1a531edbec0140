"""A member's durable state without a disk, for the playground and for tests.

It has the part of `LogStorage` that a replica uses. What `persist` was given is "durable" at once; a restart is
simulated by handing the same object to the next replica.
"""

from collections.abc import Generator, Iterator, Sequence
from types import SimpleNamespace
from typing import cast

from raftkv.common.protocol.checksum import crc32c
from raftkv.core.raft.log import Compacted, limit_size
from raftkv.core.raft.types import ORIGIN, Entry, EntryKind, HardState, LogPosition, SnapshotMeta
from raftkv.core.storage.interface import (
    Identity,
    LogStorage,
    SnapshotReader,
    SnapshotWriter,
    assert_can_adopt,
    assert_can_install,
    assert_can_persist,
)


class MemoryStorage:
    """Keeps a member's log, hard state and snapshot in memory. `LogStorage` describes the methods."""

    damage = SimpleNamespace(
        is_pending=False, needs_snapshot=False, affects_snapshot=False, count=0, needed_index=0, count_folders=int
    )
    has_damage = False

    def __init__(self, identity: Identity) -> None:
        self.identity = identity
        self.hard_state = HardState()
        self.commit_index = 0
        self.snapshot: SnapshotMeta | None = None
        self._previous = ORIGIN
        self._entries: list[Entry] = []
        self._snapshot = b""

    @property
    def snapshot_bytes(self) -> int:
        return len(self._snapshot)

    def previous(self) -> LogPosition:
        return self._previous

    def first_index(self) -> int:
        return self._previous.index + 1

    def last_index(self) -> int:
        return self._previous.index + len(self._entries)

    def term(self, index: int) -> int:
        if 0 <= index < self._previous.index:
            raise Compacted(f"entry {index} of a log that begins after {self._previous.index}")
        if not 0 <= index <= self.last_index():
            raise IndexError(f"no entry {index} in a log of {self.last_index()}")
        return self._previous.term if index == self._previous.index else self._entries[self._row(index)].term

    def entries(self, first: int, last: int, max_bytes: int) -> list[Entry]:
        self._use_disk()
        if first <= self._previous.index:
            raise Compacted(f"entry {first} of a log that begins after {self._previous.index}")
        assert 1 <= first <= last <= self.last_index(), f"entries {first}..{last} of a log of {self.last_index()}"
        return limit_size(self._entries[self._row(first) : self._row(last) + 1], max_bytes)

    def configurations(self) -> list[Entry]:
        self._use_disk()
        return [entry for entry in self._entries if entry.kind is EntryKind.CONFIGURATION]

    def replay(self) -> Iterator[Entry]:
        self._use_disk()
        first = self.snapshot.last.index + 1 if self.snapshot else 1
        return iter(self._entries[self._row(first) : self._row(self.commit_index) + 1])

    def persist(self, hard_state: HardState | None, entries: Sequence[Entry], commit_index: int) -> None:
        assert_can_persist(cast(LogStorage, self), hard_state, entries, commit_index)
        self._use_disk()
        self.hard_state = hard_state or self.hard_state
        if entries:
            self._entries[self._row(entries[0].index) :] = entries
            self.commit_index = max(self.commit_index, min(commit_index, self.last_index()))

    def mark_committed(self, index: int) -> None:
        assert index <= self.last_index()
        self.commit_index = max(self.commit_index, index)

    def change_identity(self, identity: Identity) -> None:
        is_same = self.identity.cluster_id in (b"", identity.cluster_id)
        assert is_same or not self.last_index(), "a directory with entries never changes its cluster"
        self._use_disk()
        self.identity = identity

    def space(self) -> tuple[int, int]:
        return 0, 0

    def log_bytes(self, first: int) -> int:
        return sum(len(entry.payload) for entry in self._entries[self._row(first) :])

    def tail(self, max_bytes: int) -> int:
        first = self.last_index() + 1
        while first > self.first_index() and self.log_bytes(first - 1) <= max_bytes:
            first -= 1
        return first

    def drop_cache(self, before: int) -> None:
        pass  # it has no second copy of the entries

    def begin_snapshot(self, at_disks_pace: bool = False) -> SnapshotWriter:
        self._use_disk()
        return _Bytes(self)

    def open_snapshot(self) -> SnapshotReader:
        self._use_disk()
        assert self.snapshot is not None, "there is a snapshot"
        return _Bytes(self, self._snapshot)

    @property
    def held_bytes(self) -> int:
        return 0  # its snapshots take no disk space

    def revoke_held_snapshots(self) -> None:
        pass

    def adopt_snapshot(self, meta: SnapshotMeta, writer: SnapshotWriter, keep_from: int) -> None:
        assert_can_adopt(cast(LogStorage, self), meta, keep_from)
        self._take_snapshot(meta, writer)
        if keep_from > self.first_index():
            previous = LogPosition(self.term(keep_from - 1), keep_from - 1)
            del self._entries[: self._row(keep_from)]
            self._previous = previous

    def install_snapshot(self, meta: SnapshotMeta, writer: SnapshotWriter) -> None:
        assert_can_install(cast(LogStorage, self), meta)
        self._take_snapshot(meta, writer)
        self._entries.clear()
        self._previous = meta.last

    def _take_snapshot(self, meta: SnapshotMeta, writer: SnapshotWriter) -> None:
        assert isinstance(writer, _Bytes)
        assert writer.is_finished
        self._use_disk()
        self.snapshot = meta
        self._snapshot = bytes(writer.data)
        self.commit_index = max(self.commit_index, meta.last.index)

    def remove_leftovers(self) -> Generator[None]:
        yield from ()

    def close(self) -> None:
        pass

    def _row(self, index: int) -> int:
        return index - self._previous.index - 1

    def _use_disk(self) -> None:
        """Called wherever a disk would be used, so that a subclass can fail there."""


class _Bytes:
    """A snapshot's reader, or its writer."""

    name = "the snapshot in memory"

    def __init__(self, storage: MemoryStorage, data: bytes = b"") -> None:
        self._storage = storage
        self.data = bytearray(data)
        self.is_finished = False

    @property
    def size(self) -> int:
        return len(self.data)

    @property
    def checksum(self) -> int:
        return crc32c(bytes(self.data))

    def read(self, offset: int, length: int) -> bytes:
        return bytes(self.data[offset : offset + length])

    def write(self, data: bytes) -> None:
        self._storage._use_disk()
        self.data += data

    def finish(self) -> None:
        self._storage._use_disk()
        self.is_finished = True

    def discard(self) -> None:
        self.data.clear()

    def close(self) -> None:
        pass
