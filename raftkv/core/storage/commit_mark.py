"""The file `committed`, which names the last entry that this member knew to be committed.

The log stores the commit index only with the next batch. So without this file, a member that restarts would not know
that its last write was acknowledged. It could not object if a leader lacks that write, nor notice that its own log has
lost it. The mark has the entry's term, too: if a lost batch had replaced entries, the log has the old ones again.

The file is overwritten without a sync, so it may be old or invalid after a power cut. That does no harm: whatever valid
mark it has is true.
"""

import struct
from typing import Final

from raftkv.common.protocol.checksum import crc32c
from raftkv.core.raft.types import ORIGIN, LogPosition
from raftkv.core.storage.disk import Disk, disk_error, disk_errors, has_lost_name, read_file, replace_file

_POSITION: Final = struct.Struct("<QQ")
_CHECKSUM: Final = struct.Struct("<I")


def _encode(index: int, term: int, incarnation: bytes) -> bytes:
    position = _POSITION.pack(index, term)
    return position + _CHECKSUM.pack(crc32c(incarnation + position))


def read_commit_mark(disk: Disk, path: str, incarnation: bytes) -> LogPosition:
    """The position in the file; ORIGIN if it has no valid one. Raises StorageError."""
    data = read_file(disk, path)
    index, term = int.from_bytes(data[:8], "little"), int.from_bytes(data[8:16], "little")
    return LogPosition(term, index) if data == _encode(index, term, incarnation) else ORIGIN


class CommitMark:
    """Keeps the file `committed` open, and overwrites the mark in it. Raises StorageError."""

    def __init__(self, disk: Disk, path: str, incarnation: bytes, index: int, term: int) -> None:
        self._disk = disk
        self.path = path
        self._incarnation = incarnation
        self._file = replace_file(disk, path, _encode(index, term, incarnation))

    def write(self, index: int, term: int) -> None:
        try:
            self._file.write(0, _encode(index, term, self._incarnation))
        except OSError as error:
            raise disk_error(error, self.path) from error

    def has_lost_file(self) -> bool:
        return has_lost_name(self._disk, self.path, self._file.inode)

    def restore_file(self) -> None:
        lost = self._file
        with disk_errors(self.path):
            self._file = replace_file(self._disk, self.path, lost.read(0, lost.size()))
            lost.close()

    def close(self) -> None:
        self._file.close()
