"""Estimates a peer's wall clock from the times in its replies, for the deadlines of keys (replica/timekeeper.py)."""

import math
from typing import Final

_MAX_AGE_S: Final = 10.0
_INTERVAL_S: Final = 0.05
_LATEST_MS: Final = 1 << 53


class PeerClock:
    """Bounds on the offset of one peer's wall clock from this member's monotonic clock.

    Safe from any thread. If two threads add a reading at once, one is lost, which does no harm.
    """

    def __init__(self) -> None:
        self._estimate = 0, -math.inf, 0.0, 0.0
        """The term and the time of the last reading, and the result of `ahead`."""

    def add(self, wall_ms: int, term: int, sent_at: float, now: float) -> None:
        """Add a reading of the peer's wall clock, which the peer has taken between `sent_at` and `now`."""
        last_term, last_at, known_least, known_most = self._estimate
        if (term == last_term and now < last_at + _INTERVAL_S) or not 0 < wall_ms < _LATEST_MS:
            return
        least, most = wall_ms / 1000 - now, (wall_ms + 1) / 1000 - sent_at
        if term == last_term and least <= known_most and known_least <= most:  # else the clock was set
            least, most = max(least, known_least), min(most, known_most)
        self._estimate = term, now, least, most

    def ahead(self, term: int, now: float) -> tuple[float, float] | None:
        """The least and the most seconds by which the clock is ahead of `now`; None without a recent reading."""
        last_term, last_at, least, most = self._estimate
        return (least, most) if term == last_term and now <= last_at + _MAX_AGE_S else None
