"""Measures this member's memory and disk, and computes its budget (config/budget.py).

The measurements have a thread of their own, since they block while the file system hangs. The last budget stays valid
meanwhile.
"""

import math
from array import array
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final

from raftkv.core.replica.headroom import Headroom
from raftkv.core.replica.saving import KEY_SAVING
from raftkv.core.state.machine import StateMachine
from raftkv.core.storage.interface import DiskUsage, FileSystem, LogStorage
from raftkv.server.config import budget
from raftkv.server.config.budget import UNLIMITED, Budget, Memory
from raftkv.server.config.fields import GIB
from raftkv.server.node.sizing.memory import measure_memory

_MEMORY_INTERVAL_S: Final = 5.0
"""How often the memory limit is read again. A container's limit can change while it runs."""
_STEADY_S: Final = 1.0
"""The disk's budget is the maximum over this many seconds, since a file system may free a deleted file's space late."""
_RECENT_S: Final = 600.0
"""`Budget.recent_disk` is the maximum over this many seconds, the default HISTORY_RETENTION."""
_AMPLE_BYTES: Final = 16 * GIB
_AMPLE_COPIES: Final = 4
"""If the member's share of the free space exceeds `_AMPLE_BYTES` and this many times the state's size, the free space
alone holds the default limits and the present state. So the sizes of the node's own files are not added up."""
_MOST_OBSOLETE: Final = 0.25
"""Obsolete files are deleted slowly, to spare the syncs, while they take less than this part of the free space."""
_LEASE_BYTES: Final = 700
_QUEUE_BYTES: Final = 170
_EVICTABLE_KEY_BYTES: Final = 40
"""The memory of a lease, of a queue's index, and of a key's place in the order of eviction."""


class BudgetMonitor:
    """Keeps this member's `budget` up to date. One thread calls `measure`. Any thread may read the attributes."""

    def __init__(
        self,
        storage: LogStorage,
        machine: StateMachine,
        headroom: Headroom,
        file_system: FileSystem,
        peers_file_systems: Mapping[int, bytes],
        memory: Callable[[], Memory] = measure_memory,
    ) -> None:
        self._storage = storage
        self._machine = machine
        self._headroom = headroom
        self._file_system = file_system
        self._peers_file_systems = peers_file_systems
        self._read_memory = memory
        self._memory = Memory()
        self._memory_read_at = -math.inf
        self.usable_memory = 0.0
        """The memory that the process may allocate; 0: not known."""
        self._uncounted = 0
        self._sharers = 1
        """The number of members that are known to use this file system, including this one."""
        self._usage: DiskUsage | None = None
        self._size = 0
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

    @property
    def expected_memory(self) -> float:
        """The memory that the present state explains."""
        return budget.expected_memory(self._headroom.state_size, self._uncounted)

    @property
    def second_state_memory(self) -> float:
        """The most memory that a frozen state or a snapshot from the leader takes now besides `expected_memory`."""
        if self._headroom.incoming_bytes:
            return math.inf
        return 0.0 if self._machine.can_freeze else budget.RESIDENT_RATIO * self._headroom.retained_bytes

    def measure(self, now: float, members: Iterable[int] = (), overhead: int = 0) -> None:
        """Measure the memory and the disk, and update `budget` and the `Headroom`. Called at each tick of the `Ticker`.

        `members` are the ids of the cluster's members. `overhead` is `MemoryRelease.overhead`.
        """
        headroom = self._headroom
        if now >= self._memory_read_at + _MEMORY_INTERVAL_S:
            self._memory_read_at = now
            self._memory = self._read_memory()
        memory = self._memory
        headroom.long_key_bytes = self._machine.history.long_key_bytes()
        self._count_sharers(members)
        for_files = budget.memory_for_files(memory) if self._file_system.is_in_memory and memory.limit else 0
        disk = snapshot = UNLIMITED
        if (usage := self._disk_usage()) is not None:
            free = usage.free // self._sharers
            # While this member's files are larger than those of the others, the sum exceeds its part of the disk.
            available = min(free + usage.used, self._size // self._sharers or UNLIMITED)
            temporary = usage.obsolete + usage.unfinished
            disk = budget.disk_budget(available, KEY_SAVING * len(self._machine))
            snapshot = budget.snapshot_budget(free + temporary, headroom.state_size - headroom.snapshot_size)
            if for_files:
                free = min(free, max(for_files - usage.used, 0))
                for_files = min(for_files, available)
            headroom.measured_disk(usage.free + temporary, share=free + temporary)
            self.must_clean = usage.obsolete > _MOST_OBSOLETE * free
        self._uncounted = _uncounted_bytes(self._machine)
        self.usable_memory = max(memory.usable - for_files, 0.0)
        uncounted = self._uncounted + for_files
        lost = budget.memory_lost_to(overhead)
        headroom.peak_budget = budget.peak_budget(memory, uncounted + lost)
        # Overhead only stops the growth: the budget does not fall below what the member holds. But it must not rise
        # with that either, as the history may exceed its limit.
        held = min(headroom.state_size, self.budget.memory if self.budget else UNLIMITED)
        lowered = max(budget.memory_budget(memory, uncounted + lost), held)
        self.budget = Budget(
            min(budget.memory_budget(memory, uncounted), lowered),
            self._disk.add(disk, now),
            self._recent_disk.add(disk, now),
            self._snapshot.add(snapshot, now),
            overhead,
        )

    def _count_sharers(self, members: Iterable[int]) -> None:
        own = self._file_system.id
        sharers = 1 + sum(self._peers_file_systems.get(id) == own for id in members) if own else 1
        if sharers > self._sharers:  # the earlier measurements have counted space that belongs to others
            for recent in self._disk, self._recent_disk, self._snapshot:
                recent.clear()
        self._sharers = sharers

    def _disk_usage(self) -> DiskUsage | None:
        """Measure the disk, and return the last successful measurement. None if there is none: some file systems always
        report 0 free bytes."""
        with suppress(OSError):
            free, self._size = self._storage.space()
            is_ample = free / self._sharers > max(_AMPLE_BYTES, _AMPLE_COPIES * self._headroom.state_size)
            if is_ample and not self._file_system.is_in_memory:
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

    def clear(self) -> None:
        del self._times[:], self._values[:]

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
