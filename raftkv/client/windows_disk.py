"""The file operations of a backup on Windows, which lacks most system calls of storage/disk.py."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress


class WindowsFile:
    def __init__(self, path: str) -> None:
        # Windows does not delete an open file. So this fails if another client is writing the same backup.
        with suppress(FileNotFoundError):
            os.remove(path)
        self._file = open(path, "xb")  # noqa: SIM115 (open until `close`)
        self.close = self._file.close

    def write(self, offset: int, data: bytes) -> None:
        self._file.seek(offset)
        self._file.write(data)

    def sync(self) -> None:
        self._file.flush()
        os.fsync(self._file.fileno())

    def begin_sync(self) -> None:
        self._file.flush()


class WindowsDisk:
    """The methods of `Disk` that a `SnapshotFile` uses for writing."""

    create, replace, remove = WindowsFile, staticmethod(os.replace), staticmethod(os.remove)

    def sync_directory(self, directory: str) -> None:
        """Windows can't open a directory to sync it."""

    def space(self, directory: str) -> tuple[int, int]:
        usage = shutil.disk_usage(directory)
        return usage.free, usage.total
