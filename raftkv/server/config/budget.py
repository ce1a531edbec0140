"""Computes a member's *budget*: how many bytes of keys and history its memory and its disk can hold. No I/O.

docs/maintaining/architecture.md ("Fitting the machine") defines the terms. A budget is in the bytes that
`Store.state_bytes` and `History.size` count, since the resident memory of a process does not fall when data is freed.

A budget covers one copy of the state. Writes are slowed down so that saving a snapshot needs no second copy
(replica/intake.py). A follower without memory for two copies installs a snapshot by restarting
(peers/snapshot/receiver.py).

If S is the size of a snapshot, a node whose disk has plenty of space uses these amounts:

* Snapshots: 2 S, or briefly 3 S if one arrives from the leader while another is being saved.
* The log: S, but at least SNAPSHOT_LOG_BYTES; plus KEPT_LOG_BYTES and twice SEGMENT_BYTES.
* Writes that arrive while a snapshot is saved: up to three times their size.
* Writes that arrive while the members compare their states: up to 30 s of writes, but at most eight times the larger of
  S and SNAPSHOT_LOG_BYTES; plus the writes that arrive while the hash is computed.
* The log that a leader keeps while it sends a snapshot to a member: up to 2 S.
"""

from typing import Final, Literal, NamedTuple

from raftkv.common.protocol.shortages import COPIES_ON_DISK
from raftkv.core.state.quotas.admission import reserve_for_results
from raftkv.core.storage.storage import CACHE_BYTES
from raftkv.server.config.fields import MIB, TIB

type Resource = Literal["memory", "disk"]

UNLIMITED: Final = 4 * TIB
"""The placeholder for an unknown size. It is above the range of every setting."""
HISTORY_SLACK: Final = 1.125
"""The state machine lets the history exceed its limit by an eighth, so that it can drop old changes in batches."""
_KERNEL_SHARE: Final = 0.1
"""The share of the memory limit that is left for what the kernel charges to a process: page tables, socket buffers, and
the cached pages of its program and its files."""
_SYSTEM_BYTES: Final = 160 * MIB
"""The memory that a machine needs for other programs: init, sshd, the journal, and an occasional update of packages."""
_WORKING_BYTES: Final = 34 * MIB + CACHE_BYTES
"""The memory that a node needs only under load: 34 MiB for the requests and responses in flight, and the cache of log
entries."""
_BASE_BYTES: Final = 50 * MIB + _WORKING_BYTES
"""The memory of a node without its state. The interpreter and its modules take up to 50 MiB."""
_WORKING_PER_OVERHEAD: Final = 4
"""For each byte of overhead, this many of `_WORKING_BYTES` are set aside again. The first overhead that a node measures
must already restore most of them, since large values can fill the store before the next measurement."""
RESIDENT_RATIO: Final = 1.1
"""Bytes of memory for each counted byte. The allocator rounds sizes up, and hash tables grow in steps."""
_FROZEN_RATIO: Final = 1.25
"""A full member keeps a quarter more memory, for the values that are overwritten while a snapshot is being saved. Less
would make it slow down writes more often, and more would make the store smaller."""
_LOG_BYTES: Final = 64 * MIB
"""The disk space for the log of a small state: the default SNAPSHOT_LOG_BYTES, KEPT_LOG_BYTES and two segments, and the
writes during a save."""
_LEAST_BYTES: Final = 8 * MIB
"""The smallest budget from which limits are derived. So a nearly full laptop can still run a trial, and no limit
becomes 0, which would mean unlimited."""
_LEAST_USEFUL_HISTORY: Final = MIB
"""A shorter history would not even hold one value of the default maximum size."""


class Memory(NamedTuple):
    """The sizes that the system reports, in bytes; 0: not known."""

    limit: int = 0
    """The memory limit: the smallest of the machine's memory and of all limits that apply to the process."""
    machine: int = 0

    @property
    def is_in_container(self) -> bool:
        """Whether the process may use less than the machine's memory."""
        return self.limit < self.machine

    @property
    def usable(self) -> float:
        """The part of the limit that the node itself may allocate."""
        usable = (1 - _KERNEL_SHARE) * self.limit
        return min(usable, max(self.machine - _SYSTEM_BYTES, 0)) if self.machine else usable


class Budget(NamedTuple):
    memory: int = UNLIMITED
    disk: int = UNLIMITED
    recent_disk: int = UNLIMITED
    """The largest value of `disk` in the last minutes."""
    snapshot: int = UNLIMITED
    """The largest state whose snapshot fits on the disk now. Only a snapshot can free the space of the log."""
    overhead: int = 0
    """The memory that the process holds beyond `expected_memory`, and by which `memory` has been lowered."""

    @property
    def scarcer(self) -> Resource:
        """The resource that holds fewer bytes."""
        return "memory" if self.memory <= min(self.disk, self.snapshot) else "disk"

    def state_limit(self, kept_history: int = 0) -> int:
        """Return the largest MAX_STATE_BYTES that fits into this budget.

        The limit leaves space for a short history, and for the reserve that workers may use above the limit.
        `kept_history` is the part of the history that a setting protects. That part may take up to half of the budget.
        """
        budget = max(min(self.memory, self.disk, self.snapshot), _LEAST_BYTES)
        history = max(_shortest_history(budget), min(kept_history, budget // 2))
        return budget - history - reserve_for_results(budget)

    def history_limit(self, state_bytes: int, in_force: int) -> tuple[int, Resource]:
        """Return the largest MAX_HISTORY_BYTES that fits beside keys of this size, and the resource that bounds it.

        Users need the history to undo mistakes. So a lack of disk space shortens the history only once the lack has
        lasted for minutes. Before that, the history is shortened only as far as is needed for the next snapshot to fit.
        If that snapshot would not fit even without the history, the current limit, `in_force`, stays.
        """
        of_memory = _share_of_history(self.memory, state_bytes)
        beside_keys = int((self.snapshot - state_bytes) / HISTORY_SLACK)
        is_useful = beside_keys >= _LEAST_USEFUL_HISTORY
        of_disk = min(_share_of_history(self.recent_disk, state_bytes), beside_keys) if is_useful else in_force
        return (of_memory, "memory") if of_memory <= of_disk else (of_disk, "disk")


def _shortest_history(budget: int) -> int:
    """Return the history that a full store keeps, so that watches can resume: at most the default MIN_HISTORY_BYTES."""
    return min(budget // 8, 32 * MIB)


def _share_of_history(budget: int, state_bytes: int) -> int:
    """Return the history's limit: the part of the budget that the keys leave free, but at most half of the budget.

    The other half lets the keys grow while the leader is still lowering this limit.
    """
    budget = max(budget, _LEAST_BYTES)
    return max(int(min(budget - state_bytes, budget // 2) / HISTORY_SLACK), _shortest_history(budget))


def expected_memory(counted: int, uncounted: int) -> float:
    """Return the memory that a node takes while its state is not frozen.

    `counted` is the size of its keys and history. `uncounted` is the memory that no limit counts, as for leases and the
    indexes of queues.
    """
    return _BASE_BYTES + RESIDENT_RATIO * counted + uncounted


def memory_lost_to(overhead: int) -> int:
    """Return the memory that a node with this overhead cannot use for its state.

    The overhead is what exceeds `expected_memory`. So the unusable memory has already taken the part that was meant for
    requests in flight and for the cache of log entries, which has to be set aside again. That happens gradually, so
    that a small remainder of overhead costs little.
    """
    return overhead + min(_WORKING_PER_OVERHEAD * overhead, _WORKING_BYTES)


def peak_budget(memory: Memory, uncounted: int = 0) -> int:
    """Return how many counted bytes fit into this memory with nothing to spare. See also `expected_memory`."""
    if not memory.limit:
        return UNLIMITED
    for_state = memory.usable - expected_memory(0, uncounted)
    return int(min(max(for_state / RESIDENT_RATIO, _LEAST_BYTES), UNLIMITED))


def memory_budget(memory: Memory, uncounted: int = 0) -> int:
    """Return `Budget.memory` for a machine. The arguments are those of `peak_budget`."""
    return int(peak_budget(memory, uncounted) / _FROZEN_RATIO)


def memory_for_files(memory: Memory) -> int:
    """Return the memory to set aside for a data directory on a tmpfs, so that the files and the state have equal
    budgets."""
    per_counted_byte = RESIDENT_RATIO * _FROZEN_RATIO + COPIES_ON_DISK
    budget = max(memory.usable - _BASE_BYTES - _LOG_BYTES, 0) / per_counted_byte
    return int(_LOG_BYTES + COPIES_ON_DISK * budget)


def disk_budget(available: int, not_on_disk: int) -> int:
    """Return `Budget.disk`, which is never 0.

    `available` is the member's share of the free space plus the size of its own files; otherwise the budget would fall
    as the store grows. `not_on_disk` is the counted size of the keys minus their size in a snapshot.
    """
    return min(max((available - _LOG_BYTES) // COPIES_ON_DISK, 0) + not_on_disk + 1, UNLIMITED)


def snapshot_budget(free: int, not_on_disk: int) -> int:
    """Return `Budget.snapshot`, which is never 0."""
    # The log gets the writes that arrive during the save, which are more if the snapshot is larger. The fixed part is
    # what a `Headroom` keeps free.
    for_writes = free // 8 + 16 * MIB
    return min(max(free - for_writes, 0) + not_on_disk + 1, UNLIMITED)
