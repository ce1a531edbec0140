"""All file operations of the storage.

`Disk` is the interface, so that tests and the simulator can lose unsynced writes, fill the disk and let any call fail.
`OsDisk` is the real one. On Windows, it calls the functions of windows.py in place of those of `os`.

* Written data are durable after `File.sync`, not before. A new, renamed or deleted *name* is durable after
  `sync_directory` of its directory.
* All methods raise OSError. After a failed write or sync the content of the disk is unknown, even if a second try
  reports success, since the kernel marks the pages as clean. So a failed write or sync is never repeated.
"""

import copy
import errno
import hashlib
import os
import platform
import shutil
import stat
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final, Protocol

from raftkv.common.system import machine
from raftkv.core.storage.interface import Damaged, FileSystem, StorageError
from raftkv.core.storage.open_directory import OpenDirectory

if sys.platform == "win32":
    from raftkv.core.storage import windows as _system
else:
    import os as _system

try:
    import fcntl
except ImportError:  # Windows and Pyodide
    fcntl = None  # type: ignore[assignment]


class File(Protocol):
    def inode(self) -> object:
        """Identify the file, as `Disk.inode` does."""

    def size(self) -> int:
        """The size in bytes."""

    def read(self, offset: int, length: int) -> bytes:
        """`length` bytes at `offset`, or fewer at the end of the file."""

    def write(self, offset: int, data: bytes) -> None:
        """Write all of `data` at `offset`. After a failure, any part may have been written."""

    def truncate(self, length: int) -> None:
        """Keep only the first `length` bytes, or add zeros up to there, which take no space yet."""

    def sync(self) -> None:
        """Make content and length durable (fdatasync; on macOS, F_FULLFSYNC)."""

    def begin_sync(self) -> None:
        """Start writing to the disk without waiting for it, so that `sync` takes less time later."""

    def drop_cache(self) -> None:
        """Let later reads come from the disk instead of the page cache, if the system supports this."""

    def close(self) -> None: ...


class Lock(Protocol):
    """A held lock. It also ends with the process."""

    def inode(self) -> object:
        """Identify the locked file, as `Disk.inode` does."""

    def release(self) -> None: ...


class Disk(Protocol):
    """The files and directories of one machine."""

    def open_directory(self, directory: str) -> Disk:
        """Return a disk for the paths within this directory. It reaches the files of the directory that is there now,
        even if the path later leads to another one. Only `space` and `file_system` still follow the path."""

    def close(self) -> None:
        """End the use of a disk that `open_directory` has returned."""

    def inode(self, path: str) -> object:
        """Identify a file or directory. The result may be compared only with a fresh one, since some file systems
        renumber their files. Raises FileNotFoundError."""

    def names(self, directory: str) -> list[str]:
        """Return the names of the files in the directory. Raises FileNotFoundError, NotADirectoryError."""

    def make_directory(self, directory: str) -> None:
        """Create the directory, with access for the owner only. Raises FileExistsError."""

    def remove_directory(self, directory: str) -> None:
        """Delete an empty directory."""

    def sync_directory(self, directory: str) -> None:
        """Make the names in the directory durable."""

    def create(self, path: str) -> File:
        """Create a file, or empty an existing one, to read and write."""

    def open(self, path: str, *, writable: bool = False) -> File:
        """Open an existing file. Raises FileNotFoundError."""

    def replace(self, source: str, target: str) -> None:
        """Rename atomically. An existing `target` is replaced, and must not be open: Windows refuses that."""

    def remove(self, path: str) -> None: ...

    def shorten(self, path: str, count: int) -> int:
        """Cut off the last `count` bytes, or all if there are fewer, and return the new size. A file that has another
        hard link, such as a backup's, is left as it is, and the result is 0."""

    def allocated(self, path: str) -> int:
        """How many bytes of the file system the file takes. Raises FileNotFoundError."""

    def space(self, directory: str) -> tuple[int, int]:
        """How many bytes of the directory's file system are free for ordinary users, and how many it has."""

    def file_system(self, directory: str) -> FileSystem:
        """Describe the directory's file system, as far as the system tells."""

    def lock(self, path: str, *, shared: bool = False) -> Lock:
        """Lock a file, and create it first if it does not exist. With `shared`, it must exist, and other shared locks
        are allowed. Does not wait for a running process: raises BlockingIOError if another lock conflicts."""


_FILE_MODE: Final = 0o600
_NOT_SUPPORTED: Final = (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL)
_FS_IOC_FSGETXATTR: Final = 0x801C581F
"""Linux's request for a file's `struct fsxattr`, which has 28 bytes."""


def _project_of(directory: str) -> int:
    """Return the directory's project id on XFS or ext4; 0 if it has none. Each project's quota is a space of its own.
    Some volumes of Kubernetes are such projects."""
    if sys.platform == "linux":
        with suppress(OSError):
            descriptor = os.open(directory, os.O_RDONLY)
            try:
                return int.from_bytes(fcntl.ioctl(descriptor, _FS_IOC_FSGETXATTR, bytes(28))[12:16], sys.byteorder)
            finally:
                os.close(descriptor)
    return 0


def _is_in_memory(device: int) -> bool:
    """Whether the file system with this device number is a tmpfs or a ramfs."""
    if sys.platform == "linux":
        for line in machine.read_kernel_file(Path("/proc/self/mountinfo")).splitlines():
            mount, _, source = line.partition(" - ")
            if mount.split()[2:3] == [f"{os.major(device)}:{os.minor(device)}"]:
                return source.startswith(("tmpfs ", "ramfs "))
    return False


def _sync(descriptor: int) -> None:
    """Make a file or a directory durable. On macOS, fsync leaves the data in the drive's cache; F_FULLFSYNC flushes
    that too."""
    full_sync = getattr(fcntl, "F_FULLFSYNC", None)
    if sys.platform != "win32" and full_sync is not None:
        try:
            fcntl.fcntl(descriptor, full_sync)
            return
        except OSError as error:
            # Some file systems, such as SMB, have only fsync. After any other error, fsync might report success for
            # data that are lost.
            if error.errno not in _NOT_SUPPORTED:
                raise
    _system.fsync(descriptor)


_datasync = _sync if hasattr(fcntl, "F_FULLFSYNC") else getattr(os, "fdatasync", _sync)


def _inode(status: os.stat_result) -> object:
    # On Windows, `stat` and `fstat` may give one file different numbers. But nothing can take an open file's place.
    return None if sys.platform == "win32" else (status.st_dev, status.st_ino)


class _OsFile:
    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def inode(self) -> object:
        return _inode(os.fstat(self._descriptor))

    def size(self) -> int:
        return os.fstat(self._descriptor).st_size

    def read(self, offset: int, length: int) -> bytes:
        parts: list[bytes] = []
        while length > 0 and (part := _system.pread(self._descriptor, length, offset)):
            parts.append(part)
            offset += len(part)
            length -= len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def write(self, offset: int, data: bytes) -> None:
        written = _system.pwrite(self._descriptor, data, offset)
        while written < len(data):  # on a nearly full disk a part is written, and the next call fails
            written += _system.pwrite(self._descriptor, memoryview(data)[written:], offset + written)

    def truncate(self, length: int) -> None:
        _system.ftruncate(self._descriptor, length)

    def sync(self) -> None:
        _datasync(self._descriptor)

    def begin_sync(self) -> None:
        # Linux starts to write pages that are declared as no longer needed. Unlike a sync, this causes no commit of the
        # file system's journal, which would block the syncs of the log.
        if not self._release_pages():
            self.sync()

    def drop_cache(self) -> None:
        self._release_pages()

    def _release_pages(self) -> bool:
        """Tell the kernel that it may drop the file from the page cache. Returns whether the system supports this."""
        if sys.platform != "win32" and sys.platform != "darwin":
            with suppress(AttributeError, OSError):
                os.posix_fadvise(self._descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
                return True
        return False

    def close(self) -> None:
        os.close(self._descriptor)


def open_descriptor(path: str, flags: int) -> int:
    """Like `os.open`. On every system, the file is binary, and may be renamed or deleted while it is open."""
    return _system.open(path, flags, _FILE_MODE)


def lock_descriptor(descriptor: int, *, shared: bool = False) -> None:
    """Lock an open file until it is closed. Raises BlockingIOError if another lock conflicts."""
    if sys.platform == "win32":
        _system.lock(descriptor, shared)
    else:
        fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)


@contextmanager
def locked_directory(directory: Path, on_wait: Callable[[], object] = lambda: None) -> Iterator[None]:
    """Lock the directory against other processes for a `with` block, and wait for the lock if necessary. Raises OSError
    if the directory cannot be opened."""
    if sys.platform == "win32":  # Windows can lock only files
        descriptor = open_descriptor(str(directory / ".lock"), os.O_RDWR | os.O_CREAT)
    else:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        with suppress(OSError):  # NFS can't lock a directory
            try:
                lock_descriptor(descriptor)
            except BlockingIOError:
                on_wait()
                if sys.platform == "win32":
                    _system.lock(descriptor, shared=False, seconds=float("inf"))
                else:
                    fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


class _OsLock:
    """A held lock on a file.

    An `flock` belongs to the open file, which a forked process shares. So the child closes its copy: otherwise the
    directory would stay locked until the last child has ended.
    """

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        _held_locks.add(self)

    def inode(self) -> object:
        return _inode(os.fstat(self.descriptor))

    def release(self) -> None:
        if self in _held_locks:
            _held_locks.remove(self)
            with suppress(OSError):  # closing releases it too, unless a child has not closed its copy yet
                if sys.platform == "win32":
                    _system.unlock(self.descriptor)
                else:
                    fcntl.flock(self.descriptor, fcntl.LOCK_UN)
            os.close(self.descriptor)


_held_locks: set[_OsLock] = set()


def _close_inherited_locks() -> None:
    while _held_locks:
        os.close(_held_locks.pop().descriptor)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited_locks)


class OsDisk:
    """The operating system's files.

    When connections have used up all file descriptors, a member must still be able to store its vote. So some are
    reserved for files: when no other is free, a reserved one is closed first.
    """

    def __init__(self) -> None:
        self._reserved: list[int] = []
        """Reserved descriptors, open on /dev/null."""
        self._reserve_size = 0
        self._directory: OpenDirectory | None = None

    def reserve_descriptors(self, descriptors: int) -> None:
        self._reserve_size = descriptors
        self._refill()

    def open_directory(self, directory: str) -> Disk:
        opened = copy.copy(self)  # it shares the reserved descriptors
        if sys.platform != "win32":  # Windows does not rename a directory that has an open file, so paths suffice
            opened._directory = OpenDirectory(directory, self._open(directory, os.O_RDONLY | os.O_DIRECTORY))
        return opened

    def close(self) -> None:
        if self._directory is not None:
            self._directory.close()

    def inode(self, path: str) -> object:
        return _inode(self._call(os.stat, path))

    def names(self, directory: str) -> list[str]:
        return _system.listdir(directory) if self._directory is None else self._directory.names(directory)

    def make_directory(self, directory: str) -> None:
        self._call(_system.mkdir, directory, 0o700)

    def remove_directory(self, directory: str) -> None:
        self._call(_system.rmdir, directory)

    def sync_directory(self, directory: str) -> None:
        if sys.platform == "win32":
            _system.sync_directory(directory)
        else:
            descriptor = self._open(directory, os.O_RDONLY | os.O_DIRECTORY)
            try:
                _sync(descriptor)
            finally:
                os.close(descriptor)
        self._refill()

    def create(self, path: str) -> File:
        descriptor = self._open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC)
        if sys.platform != "win32":
            with suppress(PermissionError):  # only the owner of a file may change its mode
                os.fchmod(descriptor, _FILE_MODE)  # an older file may be readable by others
        return _OsFile(descriptor)

    def open(self, path: str, *, writable: bool = False) -> File:
        return _OsFile(self._open(path, os.O_RDWR if writable else os.O_RDONLY))

    def replace(self, source: str, target: str) -> None:
        if self._directory is None:
            _system.replace(source, target)
        else:
            self._directory.replace(source, target)

    def remove(self, path: str) -> None:
        self._call(_system.remove, path)

    def shorten(self, path: str, count: int) -> int:
        descriptor = self._call(_system.open, path, os.O_RDWR)  # this is not worth a reserved descriptor
        try:
            status = os.fstat(descriptor)
            if status.st_nlink > 1:
                return 0
            left = max(0, status.st_size - count)
            _system.ftruncate(descriptor, left)
            return left
        finally:
            os.close(descriptor)

    def allocated(self, path: str) -> int:
        status = self._call(os.stat, path)
        blocks: int = getattr(status, "st_blocks", status.st_size)  # Windows does not report them
        return min(status.st_size, 512 * blocks)

    def space(self, directory: str) -> tuple[int, int]:
        usage = shutil.disk_usage(directory)
        return usage.free, usage.total

    def file_system(self, directory: str) -> FileSystem:
        try:
            device = os.stat(directory).st_dev
        except OSError:
            return FileSystem()
        # All containers of a machine see the same boot id and the same device numbers. Cloned machines have equal
        # device numbers and may have equal names, but their boot ids differ.
        boot_id = machine.boot_id()
        name = f"{boot_id or platform.node()} {device} {_project_of(directory)}"
        id = hashlib.sha256(name.encode(errors="replace")).digest()[:8]
        return FileSystem(id, is_id_unique=bool(boot_id), is_in_memory=_is_in_memory(device))

    def lock(self, path: str, *, shared: bool = False) -> Lock:
        descriptor = self._open(path, os.O_RDONLY if shared else os.O_RDWR | os.O_CREAT)
        try:
            lock_descriptor(descriptor, shared=shared)
        except OSError:
            os.close(descriptor)
            raise
        return _OsLock(descriptor)

    def _call[Result](self, function: Callable[..., Result], path: str, *arguments: int) -> Result:
        if self._directory is None:
            return function(path, *arguments)
        return self._directory.call(function, path, *arguments)

    def _open(self, path: str, flags: int) -> int:
        while True:
            try:
                return self._call(_system.open, path, flags, _FILE_MODE)
            except OSError as error:
                # A new connection may take the descriptor that is closed here, so this may need several tries.
                if error.errno not in (errno.EMFILE, errno.ENFILE) or not self._release_reserved():
                    raise

    def _release_reserved(self) -> bool:
        try:
            os.close(self._reserved.pop())
        except IndexError:
            return False
        return True

    def _refill(self) -> None:
        """Reserve descriptors again, as far as there are free ones."""
        with suppress(OSError):
            while len(self._reserved) < self._reserve_size:
                self._reserved.append(os.open(os.devnull, os.O_RDONLY))


OS_DISK: Final = OsDisk()


def share_access(model: os.stat_result, path: Path) -> None:
    """Give a file or folder the owner and the group of `model`, as far as this user may, and durably. If that group
    can write, as with Kubernetes' fsGroup, it gets the owner's rights."""
    if sys.platform != "win32" and (os.geteuid() != model.st_uid or model.st_uid == 0):
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW)
        try:
            with suppress(PermissionError):
                is_like_tmp = stat.S_IMODE(model.st_mode) == 0o1777  # like the Docker image's /data; files stay private
                if model.st_mode & stat.S_IWGRP and not is_like_tmp:
                    mode = stat.S_IMODE(os.fstat(descriptor).st_mode)
                    os.fchmod(descriptor, mode | (mode & stat.S_IRWXU) >> 3)
                os.fchown(descriptor, -1 if os.geteuid() else model.st_uid, model.st_gid)
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def belongs_to_root(status: os.stat_result) -> bool:
    """Whether root is both the owner and the group of a file. Windows reports root's ids for every file."""
    return sys.platform != "win32" and status.st_uid == status.st_gid == 0


READ_BYTES: Final = 1 << 20
"""How much is read at a time when a whole log or snapshot is read."""
TEMPORARY_SUFFIX: Final = ".tmp"
"""The suffix of a new file's name until the file is complete and replaces the old one."""

_ADVICE: Final = {
    errno.ENOSPC: (
        "free some space, then start the node again: it needs 64 MiB plus the size of its keys; enlarge the disk if "
        "necessary, since none of the node's own files may be deleted"
    ),
    errno.EDQUOT: "raise the quota or free some space, then start the node again",
    errno.EACCES: "let the user who runs the node own the directory and what is in it",
    errno.EPERM: "let the user who runs the node own the directory and what is in it",
    errno.EIO: "check the disk (the kernel's log says more), then start the node again",
    errno.EROFS: "mount the file system for writing",
    errno.ENOTDIR: "name a directory",
    errno.EMFILE: "raise the limit of open files (ulimit -n), then start the node again",
    errno.ENFILE: "raise the system's limit of open files, then start the node again",
}
if sys.platform == "win32":
    _ADVICE.update(_system.ADVICE)
else:
    # `fsync` fails with EINVAL where it is not supported, and `flock` with ENOLCK on NFS without a lock service.
    _ADVICE.update(
        dict.fromkeys(
            (errno.ENOLCK, errno.ENOSYS, errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP),
            "put the directory on a file system that supports locks and syncs, such as ext4 or XFS on a local disk",
        )
    )


def disk_error(error: OSError, path: str) -> StorageError:
    if error.errno == errno.ENOENT:
        return Damaged(error.filename or path, str(error.strerror))
    advice = _ADVICE.get(error.errno or 0, _ADVICE[errno.EIO])
    return StorageError(f"{error.filename or path}: {error.strerror or error}", advice)


@contextmanager
def disk_errors(path: str) -> Iterator[None]:
    """Turn an OSError in the block into a StorageError."""
    try:
        yield
    except OSError as error:
        raise disk_error(error, path) from error


def read_file(disk: Disk, path: str) -> bytes:
    """The whole content of a file. Raises StorageError."""
    with disk_errors(path):
        file = disk.open(path)
        try:
            return file.read(0, file.size())
        finally:
            file.close()


def replace_file(disk: Disk, path: str, data: bytes) -> File:
    """Replace the file at `path`, durably and atomically: a crash leaves the old file or the new one.

    Returns the new file, open for writing. Raises StorageError.
    """
    with disk_errors(path):
        with closing(disk.create(path + TEMPORARY_SUFFIX)) as file:
            file.write(0, data)
            file.sync()
        # On a Windows drive under WSL, a descriptor loses its file when that is renamed. So the file is opened again.
        # If a connection takes the free descriptor meanwhile, `OsDisk` uses a reserved one.
        disk.replace(path + TEMPORARY_SUFFIX, path)
        disk.sync_directory(os.path.dirname(path))
        return disk.open(path, writable=True)


def has_lost_name(disk: Disk, path: str, inode: Callable[[], object] | None = None) -> bool:
    """Whether no file is at this path, or another one than the open file whose `inode` is given. An error other than a
    missing file proves nothing."""
    try:
        found = disk.inode(path)
        return inode is not None and found != inode()
    except OSError as error:
        return error.errno == errno.ENOENT


def has_moved(disk: Disk, directory: str, opened: Disk) -> bool:
    """Whether the path leads to another directory than when `disk.open_directory` returned `opened`, or to none."""
    if not has_lost_name(disk, directory, lambda: opened.inode(directory)):
        return False
    try:
        opened.inode(directory)
    except OSError as error:
        # While a test of an embedding program uses pyfakefs, `os` knows neither the path nor the descriptor.
        return error.errno != errno.EBADF
    return True
