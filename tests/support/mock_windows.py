"""Runs the code for Windows on other systems, against mocks of the behaviour that Wine does not imitate."""

import builtins
import ctypes
import errno
import os
import select
from collections import defaultdict
from importlib import import_module
from pathlib import Path
from types import ModuleType, SimpleNamespace

ACCESS_DENIED, SHARING_VIOLATION, LOCK_VIOLATION, DISK_FULL = 5, 32, 33, 112
_ERRNO = {2: errno.ENOENT, 5: errno.EACCES, **dict.fromkeys(range(19, 37), errno.EACCES), 112: errno.ENOSPC}
"""As in CPython, where the default is EINVAL."""
_TRANSLATED = "Ein Fehler ist aufgetreten."


def _like(module, **changes):
    return SimpleNamespace(**vars(module) | changes)


def _load(path, imports, build=22631):
    """Return a private copy of a module that believes it runs on Windows, and gets these modules when it imports."""
    imports = imports | {
        "sys": SimpleNamespace(platform="win32", getwindowsversion=lambda: SimpleNamespace(build=build))
    }

    def mock_import(name, *more):
        return imports.get(name) or __import__(name, *more)

    module, file = ModuleType(path), Path(__file__).parents[2] / "raftkv" / path
    module.__builtins__ = vars(builtins) | {"__import__": mock_import}
    exec(compile(file.read_bytes(), file, "exec"), vars(module))
    return module


class MockFiles:
    """kernel32 on real files. `module` is storage/disk.py on top of it. Locks conflict only through `failures`."""

    def __init__(self):
        self.failures = defaultdict(list)
        """Function -> the error codes of its next calls; 0 lets a call succeed."""
        self.calls = []
        """The function and the file's name, for each call."""
        self.pauses = []
        self.open_paths = {}
        self._last_error = 0
        self._posix = import_module("posix")  # a test may have removed functions from `os`
        functions = {
            "CreateFileW": self._create,
            "ReadFile": self._read,
            "WriteFile": self._write,
            "MoveFileExW": self._move,
            "SetFileInformationByHandle": lambda descriptor, _, end, size: os.ftruncate(descriptor, end[0]),
            "DeleteFileW": os.remove,
            "RemoveDirectoryW": os.rmdir,
            **dict.fromkeys(["FlushFileBuffers", "LockFileEx", "UnlockFileEx"], lambda *_: None),
        }
        kernel = SimpleNamespace(**{name: self._exported(name, function) for name, function in functions.items()})
        imports = {
            "ctypes": _like(
                ctypes,
                WinDLL=lambda *_, **__: kernel,
                get_last_error=lambda: self._last_error,
                WinError=lambda code: OSError(_ERRNO.get(code, errno.EINVAL), _TRANSLATED),
            ),
            "msvcrt": SimpleNamespace(open_osfhandle=lambda handle, _: handle, get_osfhandle=int),
            "os": _like(os, O_NOINHERIT=0, close=self._close),
            "time": SimpleNamespace(sleep=self.pauses.append),
            "fcntl": SimpleNamespace(),
        }
        vars(imports["os"]).pop("fdatasync", None)
        imports["raftkv.core.storage"] = SimpleNamespace(windows=_load("core/storage/windows.py", imports))
        self.module = _load("core/storage/disk.py", imports)
        self.disk = self.module.OS_DISK

    def _exported(self, name, function):
        def call(subject, *more):
            subject = getattr(subject, "value", subject)
            self.calls.append((name, os.path.basename(self.open_paths.get(subject, subject))))
            self._last_error = self.failures[name].pop(0) if self.failures[name] else 0
            try:
                if not self._last_error:
                    return function(subject, *more) or True
            except (FileNotFoundError, PermissionError) as error:
                self._last_error = 2 if isinstance(error, FileNotFoundError) else ACCESS_DENIED
            return ctypes.c_void_p(-1).value if name == "CreateFileW" else False

        return call

    def _create(self, path, access, sharing, security, disposition, *_):
        flags = {2: os.O_CREAT | os.O_TRUNC, 3: 0, 4: os.O_CREAT}[disposition]
        descriptor = os.open(path, os.O_RDONLY if os.path.isdir(path) else os.O_RDWR | flags)
        self.open_paths[descriptor] = path
        return descriptor

    def _close(self, descriptor):
        del self.open_paths[descriptor]
        os.close(descriptor)

    def _read(self, descriptor, buffer, length, count, place):
        buffer.raw = data = self._posix.pread(descriptor, length, place[0].offset)
        count[0] = len(data)

    def _write(self, descriptor, data, length, count, place):
        count[0] = self._posix.pwrite(descriptor, data[:length], place[0].offset)

    def _move(self, source, target, flags):
        if target in self.open_paths.values() and os.path.exists(target):
            raise PermissionError
        os.replace(source, target)


class MockSockets:
    """Winsock on real sockets. `module` is system/sockets.py on top of it."""

    def __init__(self, build=22631):
        self.controls = []
        """The code and the input of each WSAIoctl."""
        winsock = SimpleNamespace(select=self._select, WSAIoctl=self._control)
        imports = {"ctypes": _like(ctypes, WinDLL=lambda *_, **__: winsock, FormatError=lambda _: _TRANSLATED)}
        imports["raftkv.common.system"] = SimpleNamespace(winsock=_load("common/system/winsock.py", imports, build))
        self.module = _load("common/system/sockets.py", imports)

    def _control(self, handle, code, value, size, *_):
        self.controls.append((code.value, value[:size]))

    def _select(self, _, reading, writing, failing, timeout):
        poll, writing = select.poll(), writing or [0]
        for descriptor in reading[1:]:
            poll.register(descriptor, select.POLLIN | (select.POLLOUT if descriptor in writing[1:] else 0))
        events = poll.poll(timeout[0] * 1000 + timeout[1] / 1000)
        for sockets, mask in (reading, ~select.POLLOUT), (writing, select.POLLOUT):
            ready = [descriptor for descriptor, event in events if event & mask]
            sockets[: 1 + len(ready)] = [len(ready), *ready]
        return reading[0] + writing[0]
