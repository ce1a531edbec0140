"""The functions of `os` that storage/disk.py needs, for Windows, which lacks some and gives others another meaning.

Files are always binary, and can be renamed or deleted while they are open. One difference remains: a file cannot be
replaced while it is open, even in this process.

Virus scanners and indexers open files for a moment, and Windows refuses many operations meanwhile. Such a refusal has
changed nothing, so the operation is retried. A write or a sync is never retried.
"""

import ctypes
import errno
import msvcrt
import os
import sys
import time
from collections.abc import Callable, Collection
from ctypes import c_int64, c_uint32, c_uint64, c_void_p, c_wchar_p, pointer
from pathlib import Path
from typing import Final

assert sys.platform == "win32"


_BUSY_TIMEOUT_S: Final = 5.0
_LOCK_TIMEOUT_S: Final = 1.0
"""How long to retry a lock. Windows releases the locks of a killed process a little after its end."""
_LOCKED_BYTE: Final = 1 << 62
"""The offset of the byte that is locked. Other programs cannot read a locked range, so it lies far beyond the end, and
the file can still be copied."""
_MAX_TRANSFER_BYTES: Final = 16 << 20

_GENERIC_READ: Final = 1 << 31
_GENERIC_WRITE: Final = 1 << 30
_SHARE_READ_WRITE_DELETE: Final = 7
_CREATE_ALWAYS: Final = 2
_OPEN_EXISTING: Final = 3
_OPEN_ALWAYS: Final = 4
_BACKUP_SEMANTICS: Final = 1 << 25
_REPLACE_EXISTING: Final = 1
_WRITE_THROUGH: Final = 8
_FAIL_IMMEDIATELY: Final = 1
_EXCLUSIVE_LOCK: Final = 2
_END_OF_FILE_INFO: Final = 6

_INVALID_FUNCTION: Final = 1
_ACCESS_DENIED: Final = 5
_SHARING_VIOLATION: Final = 32
_LOCK_VIOLATION: Final = 33
_HANDLE_EOF: Final = 38
_NOT_SUPPORTED: Final = 50
_DIR_NOT_EMPTY: Final = 145
_DELETE_PENDING: Final = 303
_USER_MAPPED_FILE: Final = 1224
_BUSY: Final = (_ACCESS_DENIED, _SHARING_VIOLATION, _DELETE_PENDING, _USER_MAPPED_FILE)
"""The errors that are retried because a file is in use. "Access denied" is one: Windows reports it for the open target
of a rename, and for a deleted file that is still open."""
_ERRNO: Final = {
    19: errno.EROFS,  # ERROR_WRITE_PROTECT
    23: errno.EIO,  # ERROR_CRC
    _LOCK_VIOLATION: errno.EAGAIN,
    39: errno.ENOSPC,  # ERROR_HANDLE_DISK_FULL
    _DELETE_PENDING: errno.EACCES,
    1117: errno.EIO,  # ERROR_IO_DEVICE
    _USER_MAPPED_FILE: errno.EACCES,
    1295: errno.EDQUOT,  # ERROR_DISK_QUOTA_EXCEEDED
    1392: errno.EIO,  # ERROR_FILE_CORRUPT
}
"""The errors to which Python gives a misleading number. For example, it reports a bad sector as EACCES."""

ADVICE: Final = {
    errno.EACCES: "close the program that has it open, exclude the directory from virus scans and from OneDrive, or "
    "give this user full control of it",
    errno.EINVAL: "name a valid path on a local NTFS drive",
    errno.EIO: "check the disk (the Event Viewer says more), then start the node again",
}


class _Overlapped(ctypes.Structure):
    _fields_ = (("status", c_void_p), ("count", c_void_p), ("offset", c_uint64), ("event", c_void_p))


_kernel: Final = ctypes.WinDLL("kernel32", use_last_error=True)
_kernel.CreateFileW.argtypes = c_wchar_p, c_uint32, c_uint32, c_void_p, c_uint32, c_uint32, c_void_p
_kernel.CreateFileW.restype = c_void_p


def open(path: str, flags: int, mode: int = 0) -> int:
    """Like `os.open`, for O_RDONLY, O_RDWR, O_CREAT and O_CREAT | O_TRUNC. A new file has the access rights of its
    directory."""
    if os.path.isdir(path):  # Windows would deny access, as if the file were busy
        raise OSError(errno.EISDIR, os.strerror(errno.EISDIR), path)
    _refuse_file_as_directory(os.path.dirname(path), path)
    access = _GENERIC_READ | (_GENERIC_WRITE if flags & os.O_RDWR else 0)
    disposition = _CREATE_ALWAYS if flags & os.O_TRUNC else _OPEN_ALWAYS if flags & os.O_CREAT else _OPEN_EXISTING
    return _retry(lambda: _open(path, access, disposition))


def pread(descriptor: int, length: int, offset: int) -> bytes:
    buffer = ctypes.create_string_buffer(min(length, _MAX_TRANSFER_BYTES))
    count = c_uint32()
    is_read = _kernel.ReadFile(_handle(descriptor), buffer, len(buffer), pointer(count), _at(offset))
    _check(is_read or ctypes.get_last_error() == _HANDLE_EOF)
    return ctypes.string_at(buffer, count.value)


def pwrite(descriptor: int, data: bytes | memoryview, offset: int) -> int:
    part = bytes(data[:_MAX_TRANSFER_BYTES])
    count = c_uint32()
    _check(_kernel.WriteFile(_handle(descriptor), part, len(part), pointer(count), _at(offset)))
    return count.value


def ftruncate(descriptor: int, length: int) -> None:
    """Set a file's length. `os.ftruncate` works at the file's position, which another thread's `pread` may move."""
    handle = _handle(descriptor)
    end = pointer(c_int64(length))
    _retry(lambda: _check(_kernel.SetFileInformationByHandle(handle, _END_OF_FILE_INFO, end, ctypes.sizeof(c_int64))))


def fsync(descriptor: int) -> None:
    """Make a file durable. `os.fsync` would report every failure as EBADF, even a full disk."""
    _check(_kernel.FlushFileBuffers(_handle(descriptor)))


def sync_directory(path: str) -> None:
    # Denied access is not retried: it is the usual result for the parents of a user's directory.
    access = _GENERIC_READ | _GENERIC_WRITE
    descriptor = _retry(lambda: _open(path, access, _OPEN_EXISTING, _BACKUP_SEMANTICS), [_SHARING_VIOLATION])
    try:
        fsync(descriptor)
    except OSError as error:
        # A file server changes names synchronously, and may refuse this sync. Linux's SMB client omits it too.
        if error.winerror not in (_INVALID_FUNCTION, _NOT_SUPPORTED) or not _is_on_file_server(path):
            raise
    finally:
        os.close(descriptor)


def replace(source: str, target: str) -> None:
    paths = os.fspath(source), os.fspath(target)
    _retry(lambda: _check(_kernel.MoveFileExW(*paths, _REPLACE_EXISTING | _WRITE_THROUGH), target))


def remove(path: str) -> None:
    _retry(lambda: _check(_kernel.DeleteFileW(os.fspath(path)), path))


def listdir(path: str) -> list[str]:
    _refuse_file_as_directory(path, path)
    return os.listdir(path)


def mkdir(path: str, mode: int) -> None:
    if os.path.isdir(path):  # for the root of a drive, Windows would deny access
        raise OSError(errno.EEXIST, os.strerror(errno.EEXIST), path)
    os.mkdir(path, mode)


def rmdir(path: str) -> None:
    """Delete an empty directory, with retries. The name of a deleted file may stay in the directory until a virus
    scanner has closed the file."""
    _retry(lambda: _check(_kernel.RemoveDirectoryW(os.fspath(path)), path), [*_BUSY, _DIR_NOT_EMPTY])


def lock(descriptor: int, shared: bool, seconds: float = _LOCK_TIMEOUT_S) -> None:
    """Lock an open file. Raises BlockingIOError if another lock still conflicts after `seconds`."""
    handle = _handle(descriptor)
    flags = _FAIL_IMMEDIATELY | (0 if shared else _EXCLUSIVE_LOCK)
    place = _at(_LOCKED_BYTE)
    _retry(lambda: _check(_kernel.LockFileEx(handle, flags, 0, 1, 0, place)), [_LOCK_VIOLATION], seconds)


def unlock(descriptor: int) -> None:
    _check(_kernel.UnlockFileEx(_handle(descriptor), 0, 1, 0, _at(_LOCKED_BYTE)))


def _open(path: str, access: int, disposition: int, flags: int = 0) -> int:
    handle = _kernel.CreateFileW(os.fspath(path), access, _SHARE_READ_WRITE_DELETE, None, disposition, flags, None)
    _check(handle != c_void_p(-1).value, path)
    try:
        return msvcrt.open_osfhandle(handle, os.O_NOINHERIT)  # binary, since O_TEXT is not given
    except OSError:
        _kernel.CloseHandle(c_void_p(handle))
        raise


def _refuse_file_as_directory(directory: str, path: str) -> None:
    """Raise ENOTDIR if `directory` or one of its parents is a file. Windows would report an invalid name, or a missing
    file, which counts as damage."""
    if not os.path.isdir(directory) and any(map(os.path.isfile, (Path(directory), *Path(directory).parents))):
        raise OSError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), path)


def _is_on_file_server(path: str) -> bool:
    resolved = os.path.realpath(path)  # this also resolves the letter of a network drive
    return resolved.startswith("\\\\?\\UNC\\") or (resolved.startswith("\\\\") and resolved[2] not in "?.")


def _handle(descriptor: int) -> c_void_p:
    return c_void_p(msvcrt.get_osfhandle(descriptor))


def _at(offset: int) -> object:
    return pointer(_Overlapped(offset=offset))


def _check(has_succeeded: int, path: str | None = None) -> None:
    """Raise this thread's last error, unless the call has succeeded."""
    if not has_succeeded:
        code = ctypes.get_last_error()
        reported = ctypes.WinError(code)
        error = OSError(_ERRNO.get(code, reported.errno), str(reported.strerror).rstrip("."), path)
        error.winerror = code
        raise error


def _retry[Result](
    call: Callable[[], Result], codes: Collection[int] = _BUSY, seconds: float = _BUSY_TIMEOUT_S
) -> Result:
    """Repeat the call while it fails with one of these codes. Only the pauses count towards `seconds`, so that a
    suspended machine or a frozen clock does not change the number of attempts."""
    pause_s = 0.001
    while True:
        try:
            return call()
        except OSError as error:
            if error.winerror not in codes or seconds <= 0:
                raise
        time.sleep(pause_s)
        seconds -= pause_s
        pause_s = min(2 * pause_s, 0.05)
