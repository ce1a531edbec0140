"""Measures this member's memory and disk, and computes its budget (config/budget.py).

The measurements have a thread of their own, since they block while the file system hangs. The last budget stays valid
meanwhile.
"""

from __future__ import annotations

import math
from array import array
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from raftkv.config import budget
from raftkv.config.budget import UNLIMITED, Budget
from raftkv.config.fields import GIB
from raftkv.node.memory import memory_limit
from raftkv.replica.room import Room
from raftkv.replica.saving import KEY_SAVING
from raftkv.state.machine import StateMachine
from raftkv.storage.interface import DiskUsage, LogStorage

_MEMORY_INTERVAL_S: Final = 5.0
"""How often the memory limit is read again. A container's limit can change while it runs."""
_STEADY_S: Final = 1.0
"""The disk's budget is the maximum over this many seconds, since a file system may free a deleted file's space late."""
_RECENT_S: Final = 600.0
"""`Budget.recent_disk` is the maximum over this many seconds."""
_AMPLE_BYTES: Final = 16 * GIB
"""If the free space exceeds this and four times the state's size, the sizes of the node's own files are not added
up."""
_LEASE_BYTES: Final = 700
_QUEUE_BYTES: Final = 170
_EVICTABLE_KEY_BYTES: Final = 40


class BudgetMonitor:
    """Keeps this member's `budget` up to date. One thread calls `measure`. Any thread may read the attributes."""

    def __init__(
        self, storage: LogStorage, machine: StateMachine, room: Room, memory: Callable[[], int] = memory_limit
    ) -> None:
        self._storage = storage
        self._machine = machine
        self._room = room
        self._read_memory = memory
        self.memory = 0
        """The memory that the process may use; 0: not known."""
        self._memory_read_at = -math.inf
        self._usage: DiskUsage | None = None
        self._disk = _RecentMaximum(_STEADY_S)
        self._recent_disk = _RecentMaximum(_RECENT_S)
        self._snapshot = _RecentMaximum(_STEADY_S)
        self.budget: Budget | None = None
        """None until the first measurement has ended."""
        self.must_clean = False
        """Whether the obsolete files have to be deleted without pauses, because the log needs their space."""

    @property
    def has_temporary_files(self) -> bool:
        """Whether the last measurement has found files that are being written or deleted, on a disk without ample
        space."""
        return self._usage is not None and self._usage.obsolete + self._usage.unfinished > 0

    def measure(self, now: float) -> None:
        """Measure the memory and the disk, and update `budget` and the `Room`. Called at each tick of the `Pacer`."""
        room = self._room
        if now >= self._memory_read_at + _MEMORY_INTERVAL_S:
            self._memory_read_at = now
            self.memory = self._read_memory()
        uncounted = _uncounted_bytes(self._machine)
        room.memory = budget.memory_capacity(self.memory, uncounted)
        room.long_key_bytes = self._machine.history.long_key_bytes()
        disk = snapshot = UNLIMITED
        if (usage := self._disk_usage()) is not None:
            for_snapshot = usage.free + usage.obsolete + usage.unfinished
            room.measured_disk(for_snapshot)
            self.must_clean = 4 * usage.obsolete > usage.free
            disk = budget.disk_budget(usage.free + usage.used, KEY_SAVING * len(self._machine))
            snapshot = budget.snapshot_budget(for_snapshot, room.state_size - room.snapshot_size)
        self.budget = Budget(
            budget.memory_budget(self.memory, uncounted),
            self._disk.add(disk, now),
            self._recent_disk.add(disk, now),
            self._snapshot.add(snapshot, now),
        )

    def _disk_usage(self) -> DiskUsage | None:
        """Measure the disk, and return the last successful measurement. None if there is none: some file systems always
        report 0 free bytes."""
        with suppress(OSError):
            free, _ = self._storage.space()
            if free > max(_AMPLE_BYTES, 4 * self._room.state_size):
                self._usage = DiskUsage(free)
            elif free or self._usage is not None:
                self._usage = self._storage.disk_usage()
        return self._usage


def _uncounted_bytes(machine: StateMachine) -> int:
    """Estimate the memory of the leases, of the queues' index and of the order of eviction, which no limit counts."""
    of_queues = _QUEUE_BYTES * len(machine.jobs.queues) + machine.jobs.heap_bytes
    evictable_keys = sum(quota.keys for quota in machine.quotas.all if quota.evicts)
    return _LEASE_BYTES * len(machine.leases) + of_queues + _EVICTABLE_KEY_BYTES * evictable_keys


class _RecentMaximum:
    """The largest of the values that were added within some seconds."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        # Arrays hold no objects. Python frees an arena of 1 MiB only when it is empty, so an object for each
        # measurement would keep most of the memory that a slow deletion of small keys has freed.
        self._times = array("d")
        self._values = array("q")
        """The values that may still become the maximum, in falling order. `_times` says when each was added."""

    def add(self, value: int, now: float) -> int:
        """Add a value, and return the maximum."""
        times = self._times
        values = self._values
        while values and values[-1] <= value:
            del times[-1], values[-1]
        times.append(now)
        values.append(value)
        while times[0] < now - self._seconds:
            del times[0], values[0]
        return values[0]
