"""Decides how long a leader with a slow disk waits before its next sync, so that more writes share it (intake.py).

Without this, busy writers split into groups that take turns: one is being synced while the others wait, so each write
takes two or three syncs. But a writer that gets its response often sends its next write at once. So after a sync, the
leader holds new writes until the writers of that sync have returned, but at most for the time of a sync. A lone writer
never waits. If the writers do not return in time, because they pause or are distant, the leader tries this less and
less often. ext4 batches the commits of its journal in a similar way.
"""

from typing import Final

_LONGEST_WAIT_S: Final = 0.05
"""A disk that is slower than this has a fault, and writers must not wait twice for it."""
_MOST_SKIPPED: Final = 64
"""The most syncs between two attempts. A failed attempt costs the time of one sync, so at most 1.5%."""


class Gathering:
    """The writers that a leader waits for. Only the holder of the replica's lock may call the methods."""

    def __init__(self) -> None:
        self.deadline = 0.0
        """When the wait ends at the latest."""
        self._writers: set[int] = set()
        """The streams that have written since the last sync."""
        self._awaited: set[int] = set()
        """The streams of the last sync that have not written again."""
        self._is_urgent = False
        self._backoff = 0
        """How many syncs were to go without a wait after the last failed attempt."""
        self._to_skip = 0

    def synced(self, now: float, sync_time: float, is_waiting: bool) -> None:
        """Begin to wait for the writers of the sync that has just ended, unless writes are waiting already."""
        self._awaited = set() if self._to_skip or is_waiting else self._writers
        self._writers = set()
        self._to_skip = max(self._to_skip - 1, 0)
        self.deadline = now + min(sync_time, _LONGEST_WAIT_S) if self._awaited else now

    def arrived(self, stream: int) -> None:
        """Record a write's `stream`."""
        if stream:
            self._writers.add(stream)
            self._awaited.discard(stream)
        else:  # such as the renewals of leases. It causes a sync, which the others may as well share.
            self._is_urgent = True

    def ends_wait(self, now: float, was_waiting: bool) -> bool:
        """Whether the writes that have arrived go on now. `was_waiting` says that some are from an earlier round."""
        if self._awaited and now < self.deadline and not self._is_urgent:
            return False
        if was_waiting and not self._is_urgent:
            self._back_off(has_failed=bool(self._awaited))
        self._awaited.clear()
        self._is_urgent = False
        return True

    def _back_off(self, has_failed: bool) -> None:
        if has_failed:
            self._to_skip = self._backoff = min(2 * self._backoff + 1, _MOST_SKIPPED)
        else:
            self._backoff //= 2
