"""Estimates how long a member needs to apply the entries that it has.

A follower receives entries far faster than it applies them, and a leader serves nothing until it has applied its log.
So a member with the whole log may still be a bad leader. The estimate goes by bytes, since entries differ in size by
orders of magnitude. What a single Ready applies is no backlog, so a member that keeps up measures nothing.
"""

import math
from typing import Final

_ASSUMED_RATE: Final = 4e6
"""The rate at which entries are assumed to be applied until the first measurement, in bytes per second."""
_DECAY: Final = 0.75
"""The weight that the earlier measurements keep at each new one."""
_HALF_LIFE: Final = 0.5
"""During a backlog, the estimated cost of a byte halves at most once in this many seconds. A byte of a large value
costs far less than one of a small write, so a short run of large values says nothing about the entries behind it."""


class Backlog:
    def __init__(self) -> None:
        self.size = 0
        """The bytes that are left to apply after the last Ready."""
        self.ms = 0
        """The estimated time to apply `size` bytes, in milliseconds. Any thread may read this."""
        self._applying = 0
        self._measured_bytes = 0.0
        self._measured_seconds = 0.0
        self._least_pace = 0.0

    def update(self, applying: int, left: int) -> None:
        """Record that a Ready applies `applying` bytes, and leaves `left` bytes to later ones."""
        self._applying = applying
        self.size = left
        if not left:
            self._least_pace = 0.0
        self._estimate()

    def applied_in(self, seconds: float) -> None:
        """Record how long the last Ready took without its syncs. Call this only if it has left a backlog."""
        seconds = max(seconds, 0.0)
        self._measured_bytes = _DECAY * self._measured_bytes + self._applying
        self._measured_seconds = _DECAY * self._measured_seconds + seconds
        self._least_pace *= math.pow(0.5, seconds / _HALF_LIFE)
        self._least_pace = self._pace()
        self._estimate()

    def _pace(self) -> float:
        """The estimated seconds that it takes to apply one byte."""
        pace = self._measured_seconds / self._measured_bytes if self._measured_bytes >= 1 else 1 / _ASSUMED_RATE
        return max(pace, self._least_pace)

    def _estimate(self) -> None:
        self.ms = int(1000 * self._pace() * self.size)
