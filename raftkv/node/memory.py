"""Finds out how much memory this process may use, and how much it uses."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path


def memory_limit(root: Path = Path("/")) -> int:
    """The machine's memory, or the limit of this process's container if that is less; 0 if neither is known."""
    return min(filter(None, [_physical_memory(), *_control_group_limits(root)]), default=0)


def is_in_container() -> bool:
    """Whether a control group limits this process to less than the machine's memory."""
    return memory_limit() < _physical_memory()


def resident_memory() -> int:
    """The memory that this process takes now; 0 except on Linux."""
    if sys.platform == "linux":
        with suppress(OSError):
            return int(Path("/proc/self/statm").read_bytes().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    return 0


def _physical_memory() -> int:
    if sys.platform != "win32":
        with suppress(OSError, ValueError):
            return max(os.sysconf("SC_PHYS_PAGES"), 0) * os.sysconf("SC_PAGE_SIZE")
    return 0


def _control_group_limits(root: Path) -> Iterator[int]:
    """The limits of the control groups (version 1 or 2) that contain this process."""
    with suppress(OSError, ValueError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controller, name = line.split(":", 2)
            if file := {"": "memory.max", "memory": "memory.limit_in_bytes"}.get(controller):
                group = Path(name.lstrip("/"))
                for each in (group, *group.parents):
                    with suppress(OSError, ValueError):  # a container sees only some groups, and "max" is no limit
                        yield int((root / "sys/fs/cgroup" / controller / each / file).read_text())
