"""Estimates how long a member needs to apply the entries that it has.

A follower receives entries far faster than it applies them, and a leader serves nothing until it has applied its log.
So a member with the whole log may still be a bad leader. The estimate goes by bytes, since entries differ in size by
orders of magnitude. What a single Ready applies is no backlog, so a member that keeps up measures nothing.
"""

from __future__ import annotations

from typing import Final

_ASSUMED_RATE: Final = 4e6
"""Bytes per second, until the first measurement."""
_DECAY: Final = 0.75
"""The weight that the earlier measurements keep at each new one."""


class Backlog:
    def __init__(self) -> None:
        self.size = 0
        """The bytes that are left to apply after the last Ready."""
        self.ms = 0
        """How long they will take. Any thread may read this."""
        self._applying = 0
        self._measured_bytes = 0.0
        self._measured_seconds = 0.0

    def update(self, applying: int, left: int) -> None:
        """A Ready applies `applying` bytes, and leaves `left` bytes to later ones."""
        self._applying, self.size = applying, left
        self._estimate()

    def applied_in(self, seconds: float) -> None:
        """The driver calls this after each Ready that leaves a `size`, with the time that it took without its syncs."""
        self._measured_bytes = _DECAY * self._measured_bytes + self._applying
        self._measured_seconds = _DECAY * self._measured_seconds + max(seconds, 0.0)
        self._estimate()

    def _estimate(self) -> None:
        pace = self._measured_seconds / self._measured_bytes if self._measured_bytes >= 1 else 1 / _ASSUMED_RATE
        self.ms = int(1000 * pace * self.size)
