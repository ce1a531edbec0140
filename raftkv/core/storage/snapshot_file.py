"""The files of snapshots.

    new-snapshot-<n>.tmp    being written; deleted when the node starts
    snapshot-<index>        complete, and never changed

This module does not interpret the content (see state/snapshot_format.py). The file `metadata` names the valid
snapshot, and has its size and checksum, so that a starting node detects damage before it changes any file.
"""

import errno
import os
import re
import threading
from contextlib import suppress
from typing import Final

from raftkv.common.protocol.checksum import crc32c
from raftkv.core.storage.disk import READ_BYTES, TEMPORARY_SUFFIX, Disk, File, disk_errors
from raftkv.core.storage.interface import Damaged, SnapshotContent, StorageError

_SYNC_BYTES: Final = 512 << 10
"""Each time this many bytes are written, they are sent to the disk. More pending data would delay syncs of the log."""
_MAX_UNSYNCED_BYTES: Final = 8 << 20
"""A writer that is faster than the disk waits for it each time this many bytes are written."""
_PADDING_BYTES: Final = 8 << 20
"""A large file's length is raised ahead of the writes in steps of this size, which takes no space. If a write extends a
file, XFS reserves up to as much again as the file has, and that space is missing for the log and for the free-space
check: a snapshot of 65 MiB took 128 MiB."""
_RESERVED_BYTES: Final = 8 << 20
"""A snapshot must leave about this much space free on the disk, or its own size if that is less. If it filled the disk,
a write of the log could fail at the same time, and that stops the node."""

_REVOKED: Final = (
    "deleted while it was being sent, since writes need its disk space "
    "(add disk space, or try again when there are fewer writes)"
)
"""The fix is part of the problem's text, since a backup's client does not get the advice of a StorageError."""

_NAME: Final = re.compile(r"snapshot-[1-9][0-9]*")


def snapshot_name(index: int) -> str:
    return f"snapshot-{index}"


def new_snapshot_name(number: int) -> str:
    return f"new-snapshot-{number}{TEMPORARY_SUFFIX}"


def is_snapshot(name: str) -> bool:
    return _NAME.fullmatch(name) is not None


class SnapshotFile:
    """An open snapshot: implements `SnapshotReader` and `SnapshotWriter`."""

    def __init__(self, disk: Disk, path: str, file: File, size: int, at_disks_pace: bool = True) -> None:
        self._disk = disk
        self._file = file
        self._at_disks_pace = at_disks_pace
        self.name = path
        self.size = size
        self._padded_size = 0
        """The length to which the unfinished file was padded; 0 while it is small."""
        self.checksum = 0
        """The CRC32C of the bytes written so far."""
        self.is_finished = False
        self.is_closed = False
        self._is_revoked = False
        self._lock = threading.Lock()
        """Keeps `revoke` from closing the descriptor while the reader's thread uses it."""

    @classmethod
    def create(cls, disk: Disk, path: str, at_disks_pace: bool = True) -> SnapshotFile:
        """Create a new, empty file. With `at_disks_pace`, `write` syncs the file every _SYNC_BYTES, so that the writer
        is not faster than the disk."""
        with disk_errors(path):
            return cls(disk, path, disk.create(path), size=0, at_disks_pace=at_disks_pace)

    @classmethod
    def open(cls, disk: Disk, path: str) -> SnapshotFile:
        with disk_errors(path):
            file = disk.open(path)
            return cls(disk, path, file, file.size())

    def read(self, offset: int, length: int) -> bytes:
        with self._lock, disk_errors(self.name):
            if self._is_revoked:
                raise StorageError(f"{self.name}: {_REVOKED}")
            return self._file.read(offset, length)

    def write(self, data: bytes) -> None:
        assert not self.is_finished
        with disk_errors(self.name):
            end = self.size + len(data)
            if end > max(self._padded_size, _SYNC_BYTES):
                self._padded_size = end + _PADDING_BYTES
                with suppress(OSError):  # a backup may be written to a file system that has no sparse files
                    self._file.truncate(self._padded_size)
            self._file.write(self.size, data)
            if self.size // _SYNC_BYTES != end // _SYNC_BYTES:
                waits = self._at_disks_pace or self.size // _MAX_UNSYNCED_BYTES != end // _MAX_UNSYNCED_BYTES
                self._file.sync() if waits else self._file.begin_sync()
                self._check_free_space()
        self.size += len(data)
        self.checksum = crc32c(data, self.checksum)

    def _check_free_space(self) -> None:
        """Raise ENOSPC if the disk is nearly full. A small snapshot may leave less space: the log files that it
        makes obsolete can free more than it takes. Some file systems always report 0 free bytes."""
        free, _ = self._disk.space(os.path.dirname(self.name))
        if 0 < free < min(_RESERVED_BYTES, self.size):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def finish(self) -> None:
        with disk_errors(self.name):
            if self._padded_size and self._file.size() > self.size:
                self._file.truncate(self.size)
            self._file.sync()
            # If the file was deleted meanwhile, fail now. An error in `move_to` would stop the member.
            self._disk.inode(self.name)
        self.is_finished = True

    def discard(self) -> None:
        with suppress(OSError):
            self.close()
        with suppress(OSError):
            self._disk.remove(self.name)

    def close(self) -> None:
        with self._lock:
            if not self.is_closed:  # a second close could close another file that has this descriptor by now
                self.is_closed = True
                self._file.close()

    def revoke(self) -> None:
        """Close the file for its reader, whose further reads raise StorageError. Safe from any thread."""
        self._is_revoked = True
        with suppress(OSError):
            self.close()

    def move_to(self, path: str) -> None:
        """Rename the finished file, durably. Raises StorageError."""
        assert self.is_finished, "a snapshot must be durable before it is valid"
        self.close()
        with disk_errors(path):
            self._disk.replace(self.name, path)
            self._disk.sync_directory(os.path.dirname(path))


def checksum_of(snapshot: SnapshotContent) -> int:
    """The CRC32C of a whole snapshot. Raises StorageError."""
    checksum = 0
    for offset in range(0, snapshot.size, READ_BYTES):
        checksum = crc32c(snapshot.read(offset, READ_BYTES), checksum)
    return checksum


def check_snapshot(disk: Disk, path: str, size: int, checksum: int) -> None:
    """Raise StorageError unless the file has this size and checksum."""
    file = SnapshotFile.open(disk, path)
    try:
        if file.size != size:
            raise Damaged(path, f"damaged: it has {file.size} bytes and should have {size}")
        if checksum_of(file) != checksum:
            raise Damaged(path, f"damaged (its checksum does not fit its {size} bytes)")
    finally:
        file.close()
