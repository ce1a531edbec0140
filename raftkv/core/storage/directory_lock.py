"""Opens and locks a data directory, and notices if its path no longer leads to it."""

import errno
import os
from typing import Final

from raftkv.core.storage.disk import Disk, disk_error, has_lost_name, has_moved
from raftkv.core.storage.interface import StorageError

LOCK: Final = "lock"


class DirectoryLock:
    """Holds a directory open, and the lock on its file `lock`, until `release`."""

    def __init__(self, disk: Disk, path: str) -> None:
        """Raises BlockingIOError if another process has the lock, and other OSErrors."""
        self.path = path
        self.disk = disk.open_directory(path)
        """Reaches the files of the locked directory, whatever its path leads to later. All writers must use this."""
        self._by_path = disk
        self._file = os.path.join(path, LOCK)
        self._refuses_files = False
        """Whether no file can be made here. Only this shows a deleted directory that a bind mount keeps at its path."""
        try:
            self._lock = self.disk.lock(self._file)
        except BaseException:
            self.disk.close()
            raise

    def has_moved(self) -> bool:
        """Whether the path now leads to another directory, or to none. Safe from any thread."""
        return has_moved(self._by_path, self.path, self.disk)

    def is_deleted(self) -> bool:
        """Whether the directory itself was deleted. Safe from any thread."""
        # The count of links would not tell: on overlayfs and macOS, that of a deleted directory need not be 0.
        try:
            return self._refuses_files or (self.has_moved() and not self.disk.names(self.path))
        except OSError:  # a listing also fails for lack of descriptors, but this needs none
            return has_lost_name(self.disk, self._file)

    def has_lost_file(self) -> bool:
        """Whether the file `lock` was deleted or replaced, so that it keeps no other process out."""
        return has_lost_name(self.disk, self._file, self._lock.inode)

    def renew(self) -> None:
        """Make the lost file `lock` again, and lock it, unless the directory is deleted or no descriptor is free.
        Raises StorageError."""
        try:
            lock = self.disk.lock(self._file)
        except FileNotFoundError:
            self._refuses_files = True
        except BlockingIOError:
            problem = f"{self._file}: was deleted, and another process has locked the directory since"
            raise StorageError(problem, "give each node a directory of its own") from None
        except OSError as error:
            if error.errno not in (errno.EMFILE, errno.ENFILE):
                raise disk_error(error, self._file) from error
        else:
            self._lock.release()
            self._lock = lock

    def release(self) -> None:
        self.disk.close()  # first, so that no thread can begin a change without the lock
        self._lock.release()
