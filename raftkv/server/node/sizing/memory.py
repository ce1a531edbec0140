"""Finds out how much memory this process may use, and how much it uses."""

import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from typing import Final

from raftkv.common.system.units import show_bytes
from raftkv.server.config.budget import Memory
from raftkv.server.config.fields import MIB

_LIMIT_FILES: Final = {"": ("memory.max", "memory.high"), "memory": ("memory.limit_in_bytes",)}
"""The files with a control group's limits, by controller. Version 2 has no name for it. Above `memory.high` a process
is not killed, but is slowed down until it is useless."""
_STACKS: Final = 64
"""How many stacks to reserve. One of five members has about 40 threads. The rest is for the threads of pools, the
stacks that glibc caches, and other pages that are mapped but not used."""
_STACK_IF_UNLIMITED: Final = 2 * MIB
"""The size that glibc gives a thread's stack if `ulimit -s` is unlimited."""
LARGEST_STACK: Final = 8 * MIB
"""The usual `ulimit -s`. A much smaller stack would overflow on deeply nested data."""
_SMALLEST_CONTAINER: Final = 256 * MIB


@dataclass(frozen=True)
class Ulimits:
    """The limits that `ulimit` sets on a process's memory, in bytes. 0 means unlimited."""

    memory: int = 0
    """The lower of `ulimit -v` and `ulimit -d`."""
    stack: int = 0
    """`ulimit -s`."""

    @property
    def all_stacks(self) -> int:
        """The part of `memory` that the threads' stacks take, provided that none is larger than LARGEST_STACK.

        Unlike a control group, `ulimit` counts the whole size of each stack, however little of it is used.
        """
        return _STACKS * min(self.stack or _STACK_IF_UNLIMITED, LARGEST_STACK)


def read_ulimits() -> Ulimits:
    """Return this process's limits. Only Linux enforces them."""
    found = Ulimits()
    if sys.platform == "linux":
        import resource

        kinds = resource.RLIMIT_AS, resource.RLIMIT_DATA, resource.RLIMIT_STACK
        values = [resource.getrlimit(kind)[0] for kind in kinds]
        *limits, stack = (0 if value == resource.RLIM_INFINITY else value for value in values)
        found = Ulimits(min(filter(None, limits), default=0), stack)
    return found


def measure_memory(root: Path = Path("/")) -> Memory:
    """Return the machine's memory, and the smallest limit that the system shows anywhere."""
    machine = _physical_memory()
    # In a container of LXC or Proxmox, only /proc/meminfo shows the limit.
    shown = _read_figure(root / "proc/meminfo", "MemTotal:") << 10
    ulimits = read_ulimits()
    # A node with few threads may work below this floor, so it gets a warning instead of a tiny store.
    of_ulimit = max(ulimits.memory - ulimits.all_stacks, min(ulimits.memory, _SMALLEST_CONTAINER))
    return Memory(min(filter(None, [machine, shown, *_control_group_limits(root), of_ulimit]), default=0), machine)


def memory_limit(root: Path = Path("/")) -> int:
    """The machine's memory, or the limit of this process's container if that is less; 0 if neither is known."""
    return measure_memory(root).limit


def ulimit_warning() -> str:
    """Return a warning if `ulimit` leaves less than the smallest container beside the threads' stacks; otherwise ""."""
    ulimits = read_ulimits()
    needed = ulimits.all_stacks + _SMALLEST_CONTAINER
    if not 0 < ulimits.memory < needed:
        return ""
    return (
        f"may run out of memory, since `ulimit -v` or `-d` allows {show_bytes(ulimits.memory)}, and the stacks of its "
        f"threads can take {show_bytes(ulimits.all_stacks)}: raise the limit to {needed >> 10} KiB"
    )


def resident_memory() -> int:
    """The memory that this process takes now; 0 except on Linux."""
    return _resident_and_shared()[0]


def anonymous_memory() -> int:
    """The part of `resident_memory` that no file backs, so that the kernel cannot drop it."""
    resident, shared = _resident_and_shared()
    return resident - shared


def _resident_and_shared() -> tuple[int, int]:
    if sys.platform == "linux":
        with suppress(OSError):
            pages = Path("/proc/self/statm").read_bytes().split()
            page_bytes = os.sysconf("SC_PAGE_SIZE")
            return int(pages[1]) * page_bytes, int(pages[2]) * page_bytes
    return 0, 0


def _physical_memory() -> int:
    if sys.platform != "win32":
        with suppress(OSError, ValueError):
            return max(os.sysconf("SC_PHYS_PAGES"), 0) * os.sysconf("SC_PAGE_SIZE")
    return 0


def _control_group_limits(root: Path) -> Iterator[int]:
    """The limits of the control groups (version 1 or 2) that contain this process."""
    with suppress(OSError, ValueError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controllers, name = line.split(":", 2)
            # In version 1, several controllers may share a hierarchy, as in "cpu,memory".
            controller = "memory" if "memory" in controllers.split(",") else controllers
            group = Path(name.lstrip("/"))
            mounts = {controller, controllers} if controller in _LIMIT_FILES else set()
            for mount, each in product(mounts, (group, *group.parents)):
                folder = root / "sys/fs/cgroup" / mount / each
                for file in _LIMIT_FILES[controller]:
                    yield _read_figure(folder / file)
                if controller:  # version 1 also shows the limits of the outer groups that a container cannot see
                    yield _read_figure(folder / "memory.stat", "hierarchical_memory_limit ")


def _read_figure(path: Path, label: str = "") -> int:
    """Return the number after the label in a file; 0 if the file or the label is missing, or the value is "max"."""
    with suppress(OSError, ValueError, IndexError):
        text = path.read_text()
        return int((text.partition(label)[2] if label else text).split()[0])
    return 0
