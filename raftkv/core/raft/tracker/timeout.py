"""A timeout that follows the delays of the network, the disks and the processors.

Raft makes progress only if its timeouts are well above the time that a message takes (Raft paper, 5.6). A fixed timeout
that is too short fails in the same way at each attempt. So a failed attempt doubles this one, and repeated delays raise
it before it expires. Once the delays have ended, it returns to the configured value.
"""

import math
from typing import Final

MAX_GROWTH: Final = 16
"""The longest timeout, as a multiple of the configured one. It bounds the time to notice a real failure."""
MARGIN: Final = 3
"""The timeout, as a multiple of a delay that has occurred repeatedly."""
PERIOD: Final = 20
"""The timeout is halved at most once in this many configured timeouts."""


class AdaptiveTimeout:
    """A timeout that grows with delays, and returns to its minimum afterwards. All times are in seconds."""

    def __init__(self, minimum: float) -> None:
        self.seconds = self._minimum = minimum
        self._longest_delay = 0.0
        self._delay_ended_at = -math.inf
        self._needed = minimum
        """The timeout that the delays of the current period call for."""
        self._period_ends_at = -math.inf

    def back_off(self, waited: float, now: float) -> None:
        """Allow the next attempt twice the time that the last one has waited."""
        self.seconds = max(self.seconds, min(2 * waited, MAX_GROWTH * self._minimum))
        self._begin_period(now)

    def observe(self, due_at: float, now: float) -> None:
        """Record that a message has arrived which, without any delay, would have arrived at `due_at`.

        A single delay, such as a pause of a process, changes nothing: it would only slow down the next failover.
        Messages that were delayed at the same time count as one.
        """
        self.age(now)
        if MARGIN * (now - due_at) > self._minimum and due_at >= self._delay_ended_at:
            # Count no more than the present timeout: a longer delay may have been an outage.
            delay = min(now - due_at, self.seconds)
            repeated = min(delay, self._longest_delay)
            self._longest_delay = max(delay, self._longest_delay)
            self._delay_ended_at = now
            self._needed = max(self._needed, min(MARGIN * repeated, MAX_GROWTH * self._minimum))
            self.seconds = max(self.seconds, self._needed)

    def age(self, now: float) -> None:
        """At the end of each period, halve the timeout, but not below what the delays of that period require."""
        if now >= self._period_ends_at:
            self.seconds = max(self.seconds / 2, self._needed)
            self._longest_delay /= 2
            self._begin_period(now)

    def _begin_period(self, now: float) -> None:
        self._needed = self._minimum
        self._period_ends_at = now + max(PERIOD * self._minimum, MARGIN * self.seconds)
