"""Measures the link to a peer, and derives from that how long the peer may be silent."""

import math
from collections import deque
from typing import Final

from raftkv.core.raft.tracker.timeout import MARGIN, MAX_GROWTH

_HALF_LIFE_S: Final = 5.0
_ROUND_TRIPS: Final = 5
_MEASURABLE_BYTES: Final = 1 << 15
"""The smallest request that counts for the link's rate. The time of a smaller one says nothing about it."""
_RATE_WINDOW_BYTES: Final = 8 << 20
_RATE_LIFETIME_S: Final = 300.0
"""After this long without a large request, a link's rate says nothing about the present."""


class SilenceTimeout:
    """For how many seconds a connection may carry nothing while a reply is due. A retry gets twice the time of the
    attempt that has timed out. Prompt replies, or a time without requests, bring it back to the configured value.

    Unlike the election timeout (`AdaptiveTimeout`), it grows after a single slow reply: no failover waits for it.
    """

    def __init__(self, minimum: float) -> None:
        self.seconds = self._minimum = minimum
        self._set_at = -math.inf

    def failed(self, waited: float, now: float) -> None:
        """Record that a connection has ended `waited` seconds after a reply became due."""
        if waited >= 0.9 * self.seconds:
            self._set(2 * self.seconds, now)

    def replied(self, waited: float, now: float) -> None:
        if self.seconds > self._minimum or MARGIN * waited > self._minimum:
            self._set(max(MARGIN * waited, self.seconds * 0.5 ** (max(now - self._set_at, 0.0) / _HALF_LIFE_S)), now)

    def was_idle(self, seconds: float, now: float) -> None:
        """Record that no reply was due for this long."""
        if self.seconds > self._minimum:
            self._set(self.seconds * 0.5 ** (seconds / _HALF_LIFE_S), now)

    def _set(self, seconds: float, now: float) -> None:
        self.seconds = min(max(seconds, self._minimum), MAX_GROWTH * self._minimum)
        self._set_at = now


class LinkEstimate:
    """Estimates the round-trip time and the rate of a link. Each of the two estimates may be updated by one thread at a
    time. Any thread may read them."""

    def __init__(self) -> None:
        self.round_trip: float | None = None
        """Seconds until the peer has responded to a ping, which waits for no disk: the median of the last few."""
        self.rate: float | None = None
        """Bytes per second at which the peer has acknowledged large requests, its syncs included."""
        self.rate_expires_at = -math.inf
        self._round_trips: deque[float] = deque(maxlen=_ROUND_TRIPS)
        self._bytes = self._seconds = 0.0

    def add_round_trip(self, seconds: float) -> None:
        self._round_trips.append(seconds)
        times = sorted(self._round_trips)
        middle = len(self._round_trips) // 2
        self.round_trip = (times[middle] + times[-1 - middle]) / 2  # importing `statistics` would slow the start

    def add_request(self, size: int, sent_at: float, previous_reply_at: float, now: float) -> None:
        """Record the reply to a request of `size` bytes."""
        if size < _MEASURABLE_BYTES:
            return
        kept = max(1 - size / _RATE_WINDOW_BYTES, 0.0) if now < self.rate_expires_at else 0.0
        self.rate_expires_at = now + _RATE_LIFETIME_S
        self._bytes = kept * self._bytes + size
        self._seconds = kept * self._seconds + max(now - max(sent_at + (self.round_trip or 0), previous_reply_at), 0.0)
        self.rate = self._bytes / self._seconds if self._seconds else None
