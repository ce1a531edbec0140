"""The kernel's figures on processes (Linux), and a description of the machine."""

import os
import platform
import re
import time
from pathlib import Path
from typing import Final

_PROCESS_CLOCK: Final = 2
"""CPUCLOCK_SCHED: the CPU time of all threads, also of ended ones."""
_IN_MEMORY: Final = ("tmpfs", "ramfs")


def cpu_seconds(pid: int) -> float:
    """The CPU time of a process, including the kernel's for it; 0 if it has ended.

    It is read from the clock of the process (clock_getcpuclockid, which Python lacks) in nanoseconds: /proc/PID/stat
    counts in ticks of 10 ms, more than a process needs for ten operations.
    """
    try:
        return time.clock_gettime((~pid << 3) | _PROCESS_CLOCK)
    except OSError:
        return 0.0


def memory_mb(pid: int) -> float:
    """Resident memory of a process in megabytes (10^6)."""
    found = re.search(r"^VmRSS:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
    return int(found[1]) * 1024 / 1e6 if found else 0.0


def file_system(path: Path) -> str:
    """The type of a directory's file system; empty if unknown."""
    best, kind = "", ""
    try:
        mounts = Path("/proc/mounts").read_text()
    except OSError:
        return ""
    for line in mounts.splitlines():
        mounted_at, this_kind = line.split()[1:3]
        if path.resolve().is_relative_to(mounted_at) and len(mounted_at) >= len(best):
            best, kind = mounted_at, this_kind
    return kind


def is_in_memory(path: Path) -> bool:
    """Whether the directory is in memory, so that an fsync costs nothing."""
    return file_system(path) in _IN_MEMORY


def description(directory: Path) -> str:
    """A line for the head of a report."""
    model = "processor unknown"
    try:
        found = re.search(r"^model name\s*: (.*)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
        model = found[1].strip() if found else model
    except OSError:
        pass
    return (
        f"{os.cpu_count()} cores ({model}), {file_system(directory) or 'unknown'} file system, "
        f"Python {platform.python_version()}"
    )
