"""Computes a member's *budget*: how many bytes of keys and history its memory and its disk can hold. No I/O.

A budget is in the bytes that `Store.state_bytes` and `History.size` count. It does not depend on the resident memory of
the process, which does not fall when data is freed.

A budget covers one copy of the state. Writes are slowed down so that saving a snapshot needs no second copy
(replica/throttle.py). A follower without memory for two copies installs a snapshot by restarting
(peers/snapshot_receiver.py).

If S is the size of a snapshot, a node whose disk has plenty of space uses these amounts:

* Snapshots: 2 S, or briefly 3 S if one arrives from the leader while another is being saved.
* The log: S, but at least SNAPSHOT_LOG_BYTES; plus KEPT_LOG_BYTES and twice SEGMENT_BYTES.
* Writes that arrive while a snapshot is saved: up to three times their size.
* Writes that arrive while the members compare their states: up to 30 s of writes, but at most eight times the larger of
  S and SNAPSHOT_LOG_BYTES; plus the writes that arrive while the hash is computed.
* The log that a leader keeps while it sends a snapshot to a member: up to 2 S.
"""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from raftkv.config.fields import MIB, TIB

Resource = Literal["memory", "disk"]

UNLIMITED: Final = 4 * TIB
"""The placeholder for an unknown size. It is above the range of every setting."""
_SYSTEM_SHARE: Final = 0.1
_BASE_BYTES: Final = 100 * MIB
"""The memory of the interpreter, the cache of log entries, and the requests and responses in flight."""
_RESIDENT_RATIO: Final = 1.1
"""Bytes of memory for each counted byte."""
_FROZEN_RATIO: Final = 1.25
"""A full member keeps a quarter more memory, for the values that are overwritten while a snapshot is being saved."""
_LOG_BYTES: Final = 64 * MIB
"""The disk space for the log of a small state."""
_COPIES_ON_DISK: Final = 3
"""The copies of the state that a disk must hold: the latest snapshot, the next one, and the log between them."""
_LEAST_BYTES: Final = 8 * MIB
"""The smallest budget from which limits are derived. So a nearly full laptop can still run a trial, and no limit
becomes 0, which would mean unlimited."""
_LEAST_USEFUL_HISTORY: Final = MIB
_HISTORY_SLACK: Final = 1.125
"""The history may exceed its limit by an eighth."""


class Budget(NamedTuple):
    memory: int = UNLIMITED
    disk: int = UNLIMITED
    recent_disk: int = UNLIMITED
    """The largest value of `disk` in the last minutes."""
    snapshot: int = UNLIMITED
    """The largest state whose snapshot fits on the disk now. Only a snapshot can free the space of the log."""

    @property
    def scarcer(self) -> Resource:
        """The resource that holds fewer bytes."""
        return "memory" if self.memory <= min(self.disk, self.snapshot) else "disk"

    def state_limit(self, kept_history: int = 0) -> int:
        """Return the largest MAX_STATE_BYTES that fits into this budget.

        The limit leaves space for a short history, and for the reserve that workers may use above the limit
        (state/quotas/admission.py). `kept_history` is the part of the history that a setting protects. That part may
        take up to half of the budget.
        """
        budget = max(min(self.memory, self.disk, self.snapshot), _LEAST_BYTES)
        history = max(_shortest_history(budget), min(kept_history, budget // 2))
        return budget - history - min(budget // 8, 64 * MIB)

    def history_limit(self, state_bytes: int, in_force: int) -> tuple[int, Resource]:
        """Return the largest MAX_HISTORY_BYTES that fits beside keys of this size, and the resource that bounds it.

        Users need the history to undo mistakes. So a lack of disk space shortens the history only once the lack has
        lasted for minutes. Before that, the history is shortened only as far as is needed for the next snapshot to fit.
        If that snapshot would not fit even without the history, the current limit, `in_force`, stays.
        """
        of_memory = _share_of_history(self.memory, state_bytes)
        beside_keys = int((self.snapshot - state_bytes) / _HISTORY_SLACK)
        is_useful = beside_keys >= _LEAST_USEFUL_HISTORY
        of_disk = min(_share_of_history(self.recent_disk, state_bytes), beside_keys) if is_useful else in_force
        return (of_memory, "memory") if of_memory <= of_disk else (of_disk, "disk")


def _shortest_history(budget: int) -> int:
    return min(budget // 8, 32 * MIB)


def _share_of_history(budget: int, state_bytes: int) -> int:
    """Return the history's limit: the part of the budget that the keys leave free, but at most half of the budget."""
    budget = max(budget, _LEAST_BYTES)
    return max(int(min(budget - state_bytes, budget // 2) / _HISTORY_SLACK), _shortest_history(budget))


def memory_capacity(memory: int, uncounted: int = 0) -> int:
    """How many counted bytes fit into this much memory, with no room to spare. 0 stands for an unknown memory.
    `uncounted` is the memory that the state takes beyond what it counts, as for leases and the indexes of queues."""
    if not memory:
        return UNLIMITED
    usable = (1 - _SYSTEM_SHARE) * memory - _BASE_BYTES - uncounted
    return int(min(max(usable / _RESIDENT_RATIO, _LEAST_BYTES), UNLIMITED))


def memory_budget(memory: int, uncounted: int = 0) -> int:
    """Return `Budget.memory` for a machine. The arguments are those of `memory_capacity`."""
    return int(memory_capacity(memory, uncounted) / _FROZEN_RATIO)


def disk_budget(available: int, not_on_disk: int) -> int:
    """Return `Budget.disk`.

    `available` is the free space plus the size of the node's own files; otherwise the budget would fall as the store
    grows. `not_on_disk` is the counted size of the keys minus their size in a snapshot.
    """
    return min(max((available - _LOG_BYTES) // _COPIES_ON_DISK, 0) + not_on_disk + 1, UNLIMITED)


def snapshot_budget(free: int, not_on_disk: int) -> int:
    """Return `Budget.snapshot`. Some free space is reserved for the writes that arrive while the snapshot is saved."""
    return min(max(free * 7 // 8 - 16 * MIB, 0) + not_on_disk + 1, UNLIMITED)
