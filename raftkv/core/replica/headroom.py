"""Tracks the memory and the disk space that a member has left, and how much of it a frozen state is using up.

While the state is frozen for a save or a comparison, no overwritten value is freed, and no log entry is deleted. So the
reader of the frozen state has to finish before the writes have used up the headroom. If it falls behind, it first stops
pausing (`must_hurry`). If that does not suffice, the writes have to wait (`allowance`, and intake.py).
They also wait from a save that has failed for lack of space until the next one begins, since they use up its space.
"""

import math
from collections.abc import Callable
from typing import Final

from raftkv.core.replica.saving import expected_size
from raftkv.core.state.machine import StateMachine

LEAST_HEADROOM: Final = 8 << 20
"""However full the machine is, the log may grow by this many bytes between two saves, and during one."""
_BYTES_PER_REVISION: Final = 300
"""The memory that a write takes besides its key and its value: a change in the history, and a place in a dict."""
_ESTIMATE_ERROR: Final = 4 / 3
"""By this factor `Headroom.snapshot_size` may exceed the true size."""
_EARLY_SAVE: Final = 1.5
"""A save is due early once the free space is less than this many snapshots: one, and half for the writes meanwhile."""
_LATEST_SAVE: Final = 1 + 1 / 16
"""A save that would free little waits at most until the free space is this many snapshots, plus `_DISK_MARGIN`. The
writes during such a save are slowed down."""
_USEFUL_SHARE: Final = 1 / 8
"""A save for lack of space is worth its cost if it frees this share of a snapshot's size."""
_DISK_MARGIN: Final = 4 * LEAST_HEADROOM
"""The least growth of the log before and during a save, and what `Headroom.freeze` keeps free."""
_HURRY_SHARES: Final = 0.1, 0.4
_ALLOWED_SHARES: Final = 0.4, 0.8
"""The share of the headroom that writes may have used when the reader of the frozen state begins, and when it ends.
Beyond the first pair, the reader stops pausing. Beyond the second, writes wait. So a burst at the start is not delayed,
the reader hurries well before any write waits, and a fifth of the headroom is left for errors of the estimates."""
_LEAST_HEADROOM_SHARE: Final = 1 / 16
"""The headroom is at least this share of the frozen state, so that writes go on during the long save of a large one."""


class Headroom:
    """The memory and the disk space that one member has left. Both are unlimited until a driver reports measurements.

    Only the holder of the replica's lock may call the methods, unless they say otherwise.
    """

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self.peak_budget = math.inf
        """The most bytes of keys and history that fit into memory, without any safety margin. Any thread may set
        this."""
        self.long_key_bytes = 0
        """A cached result of `History.long_key_bytes`, which takes too long to compute in each round. Any thread may
        set this."""
        self.logged_bytes = 0
        """The size of all entries that were applied since the start."""
        self._disk_full_at = math.inf
        """The value of `logged_bytes` at which the disk would be full."""
        self._others_bytes = 0.0
        """The part of the free space that is not this member's share."""
        self.incoming_bytes = 0
        """The size of the snapshot that the leader is sending; 0 if there is none. Any thread may set this."""
        self.is_frozen = False
        self.awaits_save = False
        """Whether the last save has failed for lack of space, and no other has begun."""
        self._progress: Callable[[], float] = float
        self.must_hurry = False
        """Whether the reader of the frozen state has to work without pauses. Any thread may read this."""
        self._frozen_bytes = 0
        self._logged_at_freeze = 0
        self._frozen_revision = 0
        self._disk_headroom = math.inf
        self._backlog_bytes = 0
        self._admitted_bytes = 0

    def measured_disk(self, free_bytes: float, share: float = math.inf) -> None:
        """Report the space for the next snapshot: the free space, plus the obsolete and unfinished files. Safe from
        any thread.

        `share` is the part of that space that this member should use, if other members use the disk too, or if the
        files take memory. The member exceeds it only for a snapshot, without which it could not free any space.
        """
        self._others_bytes = free_bytes - share if share < free_bytes else 0.0
        self._disk_full_at = self.logged_bytes + free_bytes

    def expect_freed(self, size: float) -> None:
        """Count this many more bytes as free, or fewer if it is negative, until the next measurement."""
        self._disk_full_at += size

    @property
    def free_disk(self) -> float:
        """The free disk space at the last measurement, less the growth of the log since then."""
        return max(self._disk_full_at - self.logged_bytes, 0.0)

    @property
    def disk_share(self) -> float:
        """This member's share of `free_disk`."""
        return max(self.free_disk - self._others_bytes, 0.0)

    @property
    def state_size(self) -> int:
        """The counted bytes of the keys and the history, with the history's long keys."""
        return self._machine.total_bytes + self.long_key_bytes

    @property
    def free_memory(self) -> float:
        """How many more bytes of keys and history fit into memory. Safe from any thread."""
        return self.peak_budget - self.state_size

    @property
    def retained_bytes(self) -> int:
        """An upper estimate of the bytes that only the last frozen state has. Safe from any thread."""
        revisions = self._machine.revision - self._frozen_revision
        added = self.logged_bytes - self._logged_at_freeze + _BYTES_PER_REVISION * revisions
        return min(max(self._frozen_bytes + added - self.state_size, 0), self._frozen_bytes)

    @property
    def snapshot_size(self) -> int:
        """An estimate of the next snapshot's size."""
        machine = self._machine
        return expected_size(
            machine.state_bytes, len(machine), len(machine.history), machine.history.size + self.long_key_bytes
        )

    @property
    def fits_snapshot(self) -> bool:
        return self.free_disk >= self.snapshot_size + LEAST_HEADROOM

    @property
    def lacks_snapshot_space(self) -> bool:
        """Whether the next snapshot certainly does not fit on the disk, even if `snapshot_size` is too high.
        False for a small snapshot, which is always worth an attempt: deleting the log that it replaces can free more
        space than it takes."""
        size = self.snapshot_size
        return size > LEAST_HEADROOM and self.free_disk < size / _ESTIMATE_ERROR + LEAST_HEADROOM

    def fits_incoming(self, beside: int) -> bool:
        """Whether the leader's snapshot, if one is being sent, fits on the disk together with `beside` more bytes."""
        return not self.incoming_bytes or self.free_disk >= self.incoming_bytes + beside + 2 * LEAST_HEADROOM

    @property
    def is_disk_short(self) -> bool:
        """Whether the disk will soon have no space for the next snapshot. Without a snapshot, the log could never be
        compacted to free space."""
        share = self.disk_share
        if share >= 2 * self.state_size + _DISK_MARGIN:  # only a shortcut for large disks
            return False
        size = self.snapshot_size
        # If a snapshot exceeds the share, the members that share the disk must not all begin to save at once.
        free = share if share >= size + LEAST_HEADROOM else self.free_disk
        return free < _EARLY_SAVE * size + _DISK_MARGIN

    @property
    def useful_bytes(self) -> float:
        """How much space a save for lack of space has to free to be worth its cost."""
        return max(_USEFUL_SHARE * self.snapshot_size, LEAST_HEADROOM)

    def can_postpone_save(self, held_bytes: int) -> bool:
        """Whether a later save would still fit. `held_bytes` is the size of the replaced snapshots that are still being
        sent, which that save may reclaim."""
        return self._beyond_latest_save(self.disk_share, held_bytes) >= 0

    def log_capacity(self, free_bytes: float, held_bytes: int) -> float:
        """How much of the log a save may keep, if `free_bytes` would be free without any log. The log must be able to
        grow by `useful_bytes` before the next save can't be postponed."""
        return max(self._beyond_latest_save(free_bytes, held_bytes) - self.useful_bytes, 0.0)

    def _beyond_latest_save(self, free_bytes: float, held_bytes: int) -> float:
        size = self.snapshot_size
        # At most one snapshot's size counts, or the log could fill the disk while several are held.
        return free_bytes + min(held_bytes, size) - _LATEST_SAVE * size - _DISK_MARGIN

    def needs_held_space(self, held_bytes: int, is_saving: bool) -> bool:
        """Whether the member can't wait any longer for the space of replaced snapshots that are still being sent.

        That is so if the next snapshot does not fit without that space, and is being saved or can't be postponed.
        """
        if is_saving:
            return self.free_disk < self.snapshot_size + 2 * LEAST_HEADROOM
        return not self.fits_snapshot and self._beyond_latest_save(self.free_disk, held_bytes) < 0

    @property
    def is_memory_short(self) -> bool:
        """Whether the last frozen state and the present state would not fit into memory together if they shared no
        data."""
        return self._frozen_bytes + self.state_size > self.peak_budget

    def must_restart_for(self, size: int) -> bool:
        """Whether a second state of this size does not fit into memory, and dropping the present one would help. Safe
        from any thread."""
        present = self.state_size
        return present + size > self.peak_budget and present > LEAST_HEADROOM / 2

    def freeze(self, progress: Callable[[], float], backlog_bytes: int) -> None:
        """Record that the state is being frozen. `progress` returns the fraction of the state that its reader has
        finished. `backlog_bytes` is the size of the log entries that are not applied yet."""
        self.is_frozen = True
        self._progress = progress
        self._frozen_bytes = self.state_size
        self._frozen_revision = self._machine.revision
        self._logged_at_freeze = self.logged_bytes
        self._disk_headroom = self.disk_share - self.snapshot_size - 2 * LEAST_HEADROOM
        self._backlog_bytes = backlog_bytes
        self._admitted_bytes = 0

    def thaw(self) -> None:
        self.is_frozen = False
        self.must_hurry = False
        self._progress = float  # the old function would keep the frozen state in memory

    def admit(self, size: int) -> None:
        """Count entries of this size that the log gets while the state is frozen."""
        self._admitted_bytes += size
        self.must_hurry = self._left_of(_HURRY_SHARES) < 0

    def allowance(self) -> float:
        """By how many bytes the log may grow now. It is negative if the writes are ahead of the reader."""
        if self.awaits_save:
            return 0.0
        return self._left_of(_ALLOWED_SHARES) if self.is_frozen else math.inf

    def _left_of(self, shares: tuple[float, float]) -> float:
        """Return how many bytes the writes since the freeze may still use. Their share of the free disk space and
        memory grows from the first of `shares` to the second as the reader progresses."""
        first, last = shares
        share = first + (last - first) * self._progress()
        least = max(LEAST_HEADROOM, self._frozen_bytes * _LEAST_HEADROOM_SHARE)
        left = share * max(self._disk_headroom, least) - self._admitted_bytes
        if self.is_memory_short:
            revisions = self._machine.revision - self._frozen_revision
            used = self._backlog_bytes + self._admitted_bytes + _BYTES_PER_REVISION * revisions
            left = min(left, share * max(self.peak_budget - self._frozen_bytes, least) - used)
        return left
