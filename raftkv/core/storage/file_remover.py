"""Deletes obsolete files in small steps.

Deleting a large file blocks the syncs of other files: on ext4 for 45 ms at 300 MB. Meanwhile this member can't store
entries. So a file is truncated step by step first, and the caller pauses in between. Only if the log needs the
space sooner is a file emptied at once.

A snapshot may still be open for a follower or a backup when a newer one replaces it. Such a file is deleted without
truncation: the reader can finish, and the space becomes free when it closes the file. Until then, the file is *held*.
"""

import os
import sys
from collections import deque
from collections.abc import Generator, Iterable, Sequence
from contextlib import suppress
from typing import Final

from raftkv.core.raft.types import Entry, payload_bytes
from raftkv.core.storage.disk import Disk
from raftkv.core.storage.snapshot_file import SnapshotFile

_MARGIN_BYTES: Final = 8 << 20
"""The space that an append may need besides its payload: for frames, preallocation, a new segment and the metadata."""


class FileRemover:
    """The obsolete files of a storage. Only one thread at a time may add files or open snapshots. Another one may call
    `remove` meanwhile."""

    def __init__(self, disk: Disk, piece_bytes: int) -> None:
        self._disk = disk
        self._piece_bytes = piece_bytes
        self._paths: deque[str] = deque()
        self._readers: list[SnapshotFile] = []
        """The snapshots that are open. A closed one stays here until the next is opened."""
        self._holders: list[SnapshotFile] = []
        """The readers of obsolete snapshots. It may have closed ones. The list is never changed, only replaced: other
        threads read it."""

    def add(self, paths: Iterable[str]) -> None:
        """Add files to delete. After this, no thread may open them."""
        added = list(paths)
        holders = self._holders + [reader for reader in self._readers if reader.name in added]
        self._holders = [reader for reader in holders if not reader.is_closed]
        self._paths.extend(added)

    @property
    def paths(self) -> list[str]:
        """The files that wait to be deleted, except the held ones, whose deletion frees no space. Safe from any
        thread."""
        return [path for path in self._paths.copy() if not self._is_held(path)]  # this copy is atomic

    @property
    def held_bytes(self) -> int:
        """The size of the held files."""
        if not self._holders:
            return 0
        return sum({reader.name: reader.size for reader in self._holders if not reader.is_closed}.values())

    def revoke_held(self) -> None:
        """Close the held files for their readers."""
        for reader in self._holders:
            reader.revoke()
        self._holders = []

    def open_snapshot(self, path: str) -> SnapshotFile:
        """Open a snapshot that is not obsolete yet. It stays readable when it becomes obsolete. Raises StorageError."""
        assert path not in self._paths, "the snapshot is obsolete"
        reader = SnapshotFile.open(self._disk, path)
        self._readers = [one for one in self._readers if not one.is_closed] + [reader]
        return reader

    def remove(self) -> Generator[None]:
        """Delete all files, one step after each `yield`. A file that can't be deleted is left."""
        while self._paths:
            yield
            path = self._paths[0]
            with suppress(OSError):
                while not self._is_held(path) and self._disk.shorten(path, self._piece_bytes):
                    yield
            with suppress(OSError):
                self._disk.remove(path)
            self._paths.popleft()

    def make_space_for(self, entries: Sequence[Entry]) -> None:
        """Empty files at once until these entries fit on the disk. A member counts the space of obsolete files as
        free, but fast writes can outrun `remove`, and a failed write of the log would stop the member."""
        if not self._paths:
            return
        for path in self.paths:
            with suppress(OSError):  # `remove` may have deleted the file meanwhile
                free, size = self._disk.space(os.path.dirname(path))
                if not size or free >= payload_bytes(entries) + _MARGIN_BYTES:  # some file systems report no sizes
                    return
                self._disk.shorten(path, sys.maxsize)  # deleting it would free nothing while `remove` has it open

    def _is_held(self, path: str) -> bool:
        return any(reader.name == path and not reader.is_closed for reader in self._holders)
