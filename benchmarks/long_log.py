"""Creates a long log of small entries quickly. Like the log of a single client, it has one write in each entry, and one
entry in each batch.

To wait for the responses to so many writes would take many minutes. So a `Storage` writes them into the directory of a
stopped member, one by one as its node would, but with a single sync at the end.
"""

import os
from collections.abc import Iterator
from pathlib import Path

from benchmarks.work import key, value
from raftkv.common.protocol.operations import Code, Operation, encode_operations
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.storage import Storage
from raftkv.core.storage.disk import File, OsDisk


class _Unsynced(OsDisk):
    """The files of the operating system, without syncs."""

    def create(self, path: str) -> File:
        return _without_sync(super().create(path))

    def open(self, path: str, *, writable: bool = False) -> File:
        return _without_sync(super().open(path, writable=writable))

    def sync_directory(self, directory: str) -> None:
        pass


def _without_sync(file: File) -> File:
    file.sync = lambda: None  # type: ignore[method-assign]
    return file


def lengthen(directory: Path, member_id: int, address: str, writes: int, prefix: str, keys: int = 0) -> int:
    """Add so many writes to the log of a stopped cluster of one: keys of 16 bytes with values of 100, in a client's
    session. Each key is a new one, or one of `keys`. Returns the index of the last entry."""
    storage = Storage(directory, member_id=member_id, members={member_id: address}, disk=_Unsynced())
    try:
        for entry in _entries(storage, writes, prefix, keys or writes):
            storage.persist(None, [entry], entry.index - 1)
        return storage.last_index()
    finally:
        storage.close()
        os.sync()


def _entries(storage: Storage, writes: int, prefix: str, keys: int) -> Iterator[Entry]:
    first = storage.last_index() + 1
    [last] = storage.entries(first - 1, first - 1, 1)
    session = first << 16  # what the state machine calls the one that entry `first` opens
    payload = encode_operations([Operation(Code.OPEN_SESSION)], 0, 0)
    content = value(prefix, 100)
    for i in range(writes + 1):
        yield Entry(first + i, last.term, EntryKind.BATCH, payload, last.time_ms)
        payload = encode_operations(
            [Operation(Code.SET, key(prefix, i % keys), content, sequence=i + 1)], session, i + 1
        )
