"""Finds the descendants of a process on Windows."""

import ctypes
from contextlib import contextmanager
from ctypes import wintypes

from tests.support.processes import wait_until

_TH32CS_SNAPPROCESS = 2


class _ProcessEntry(ctypes.Structure):
    """PROCESSENTRY32W."""

    _fields_ = (
        *((name, wintypes.DWORD) for name in ("size", "usage", "pid")),
        ("heap", ctypes.c_size_t),
        *((name, wintypes.DWORD) for name in ("module", "threads", "parent", "priority", "flags")),
        ("program", wintypes.WCHAR * wintypes.MAX_PATH),
    )


def _python_processes() -> set[tuple[int, int]]:
    """The pid of each python.exe, and that of its parent."""
    kernel = ctypes.WinDLL("kernel32")
    kernel.CreateToolhelp32Snapshot.restype = wintypes.HANDLE
    snapshot = wintypes.HANDLE(kernel.CreateToolhelp32Snapshot(_TH32CS_SNAPPROCESS, 0))
    entry = _ProcessEntry(size=ctypes.sizeof(_ProcessEntry))
    found = set()
    read = kernel.Process32FirstW
    while read(snapshot, ctypes.byref(entry)):
        if entry.program.lower() == "python.exe":
            found.add((entry.pid, entry.parent))
        read = kernel.Process32NextW
    kernel.CloseHandle(snapshot)
    assert found, "not even this process is listed"
    return found


@contextmanager
def leaving_no_orphans(pid: int, at_least: int):
    """Check that the process has at least so many descendants, and that all of them exit after the block."""
    processes, descendants, parents = _python_processes(), set(), {pid}
    while children := {(child, parent) for child, parent in processes - descendants if parent in parents}:
        descendants |= children
        parents = {child for child, _ in children}
    assert len(descendants) >= at_least, processes
    yield
    wait_until(lambda: descendants.isdisjoint(_python_processes()), f"the processes {descendants} exit")
