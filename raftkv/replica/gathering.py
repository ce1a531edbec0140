"""Lets a leader with a slow disk wait briefly before its next sync, so that more writes share it.

Without this, busy writers split into groups that take turns: one is being synced while the others wait, so each write
takes two or three syncs. But a writer that gets its response often sends its next write at once. So after a sync, the
leader holds new writes until the writers of that sync have returned, but at most for the time of a sync. A lone writer
never waits. If the writers do not return in time, because they pause or are distant, the leader tries this less and
less often. ext4 batches the commits of its journal in a similar way.

As with throttle.py, a held write has only arrived later, as far as the algorithm can tell. Writes keep their order, and
other inputs overtake them, as they overtake the writes that arrive during a sync.
"""

from __future__ import annotations

from typing import Final

from raftkv.replica.inputs import FollowerWaits, Input, Write

_LONGEST_WAIT_S: Final = 0.05
"""A disk that is slower than this has a fault, and writers must not wait twice for it."""
_MOST_SKIPPED: Final = 64
"""The most syncs between two attempts. A failed attempt costs the time of one sync, so at most 1.5%."""


class Gathering:
    """The writes that wait for others. Only the holder of the replica's lock may call the methods."""

    def __init__(self) -> None:
        self.held: list[Input] = []
        self.deadline = 0.0
        """When to call `admit` again while writes are held, even without inputs."""
        self._writers: set[int] = set()
        """The streams that have written since the last sync."""
        self._awaited: set[int] = set()
        """The streams of the last sync that have not written again."""
        self._backoff = 0
        """How many syncs were to go without a wait after the last failed attempt."""
        self._to_skip = 0

    def synced(self, now: float, sync_time: float) -> None:
        """Begin to wait for the writers of the sync that has just ended."""
        self._awaited = set() if self._to_skip or self.held else self._writers
        self._writers = set()
        self._to_skip = max(self._to_skip - 1, 0)
        self.deadline = now + min(sync_time, _LONGEST_WAIT_S) if self._awaited else now

    def admit(self, inputs: list[Input], now: float) -> list[Input]:
        """Return the inputs to process now, including earlier ones."""
        awaited = self._awaited
        was_holding = bool(self.held)
        is_urgent = False
        admitted: list[Input] = []
        for item in inputs:
            if isinstance(item, Write):
                self.held.append(item)
                if item.stream:
                    self._writers.add(item.stream)
                    awaited.discard(item.stream)
                else:  # such as the renewals of leases. It causes a sync, which the others may as well share.
                    is_urgent = True
            elif self.held and isinstance(item, FollowerWaits):  # it may be waiting for one of the held writes
                self.held.append(item)
            else:
                admitted.append(item)
        if not self.held or (awaited and now < self.deadline and not is_urgent):
            return admitted
        if was_holding and not is_urgent:
            self._back_off(has_failed=bool(awaited))
        awaited.clear()
        admitted += self.held
        self.held = []
        return admitted

    def _back_off(self, has_failed: bool) -> None:
        if has_failed:
            self._to_skip = self._backoff = min(2 * self._backoff + 1, _MOST_SKIPPED)
        else:
            self._backoff //= 2
