"""The file `committed`, which names the last entry that this member knew to be committed.

The log stores the commit index only with the next batch. So without this file, a member that restarts would not know
that its last write was acknowledged. It could not object if a leader lacks that write, nor notice that its own log has
lost it.

The file is overwritten without a sync, so it may be old or invalid after a power cut. That does no harm: whatever valid
mark it has is true.
"""

from __future__ import annotations

import struct
from typing import Final

from google_crc32c import value as checksum_of

from raftkv.storage.disk import Disk, disk_error, read_file, replace_file

_MARK: Final = struct.Struct("<QI")


def _encode(index: int, incarnation: bytes) -> bytes:
    return _MARK.pack(index, checksum_of(incarnation + index.to_bytes(8, "little")))


def read_commit_mark(disk: Disk, path: str, incarnation: bytes) -> int:
    """The index in the file; 0 if it has no valid one. Raises StorageError."""
    data = read_file(disk, path)
    index = int.from_bytes(data[:8], "little")
    return index if data == _encode(index, incarnation) else 0


class CommitMark:
    """Writes the file. Raises StorageError."""

    def __init__(self, disk: Disk, path: str, incarnation: bytes, index: int) -> None:
        self._path = path
        self._incarnation = incarnation
        self._file = replace_file(disk, path, _encode(index, incarnation))

    def write(self, index: int) -> None:
        try:
            self._file.write(0, _encode(index, self._incarnation))
        except OSError as error:
            raise disk_error(error, self._path) from error

    def close(self) -> None:
        self._file.close()
