"""Tracks how long the syncs of this member's log take, for two decisions of a leader.

* On a slow disk, it finishes what is committed before it starts the next sync (`Raft.ready`).
* If its disk stays much slower than those of a quorum, it hands over (`transfer_if_disk_lags` in transfer.py).

These are syncs of milliseconds. own_delays.py is about delays that come close to the election timeout.
"""

import math
from collections import deque
from typing import Final

_SYNCS_TO_SWITCH: Final = 8
"""The disk counts as slow once a counter of slow syncs reaches this number, and until fast syncs have brought the
counter back to 0."""
_FAST_SYNC_WEIGHT: Final = 4
"""A fast sync cancels this many slow ones. On a busy machine many syncs only seem slow, as the thread awaits a CPU."""
_LAG_TIMEOUTS: Final = 120
"""For how many configured election timeouts the disk has to lag before the first handover."""
_FEWEST_COMPARISONS: Final = 12
"""However rare writes are, a handover needs this many comparisons in which the disk lagged."""
_RECOVERY_WEIGHT: Final = 2
"""A second without lag cancels this many seconds with lag, so that recurring spikes do not add up."""
_RESIGNATION_FACTOR: Final = 5
"""After a handover, the member declines the leadership for this many times as long as its disk had to lag."""
_MAX_DOUBLINGS: Final = 6
"""A disk may be slow only because of the load on a leader. So each handover doubles the time for which the disk has to
lag before the next one, up to about an hour by default."""
_BACKOFF_TIMEOUTS: Final = 1440 * _LAG_TIMEOUTS
"""After this many configured election timeouts without a handover, a day by default, the back-off ends."""


class DiskSpeed:
    """The speed of this member's syncs, and how long it has lagged behind the others. All times are in seconds."""

    def __init__(self, slow_sync: float, election_timeout: float) -> None:
        self._slow_sync = slow_sync
        self._timeout = election_timeout
        self.is_slow = False
        """Whether nearly all recent syncs took at least `slow_sync`."""
        self._slow_count = 0
        self._recent = deque([0.0] * 3, maxlen=3)
        self.sync_time = 0.0
        """The shortest of the last three syncs, so that a single slow one does not count."""
        self.has_new_sync = False
        """Whether there has been a sync since the last call of `compared`."""
        self._compared_at = -math.inf
        self._lag_term = 0
        self._lagged_for = 0.0
        self._doublings = 0
        self._resigned_at = -math.inf
        self._recovered_below = 0.0
        """After a handover: the sync time that shows that the disk has recovered. 0 once it has."""
        self._declines_for = 0.0
        self.declines_until = -math.inf
        """Until when this member asks not to be handed the leadership; inf until its disk has recovered."""

    def add_sync(self, seconds: float) -> None:
        """Record the duration of a sync."""
        self._recent.append(seconds)
        self.sync_time = min(self._recent)
        self.has_new_sync = True
        count = self._slow_count + (1 if seconds >= self._slow_sync else -_FAST_SYNC_WEIGHT)
        self._slow_count = min(max(count, 0), _SYNCS_TO_SWITCH)
        self.is_slow = count >= _SYNCS_TO_SWITCH or (self.is_slow and count > 0)
        if self._recovered_below and max(self._recent) < self._recovered_below:
            self._recovered_below = 0.0
            self.declines_until = self._resigned_at + self._declines_for

    def compared(self, lags: bool, term: int, now: float) -> bool:
        """Record whether this leader's disk is much slower than a quorum's. Returns whether it is time to hand over."""
        if term != self._lag_term:
            self._lag_term = term
            self._lagged_for = 0.0
            self._compared_at = now
        if now - self._resigned_at > _BACKOFF_TIMEOUTS * self._timeout:
            self._doublings = 0
        seconds = min(now - self._compared_at, _LAG_TIMEOUTS * self._timeout / _FEWEST_COMPARISONS)
        lagged_for = self._lagged_for + (seconds if lags else -_RECOVERY_WEIGHT * seconds)
        self._lagged_for = min(max(lagged_for, 0.0), self.tolerated_lag)
        self._compared_at = now
        self.has_new_sync = False
        return lags and lagged_for >= self.tolerated_lag

    @property
    def tolerated_lag(self) -> float:
        """For how long the disk has to lag before a handover. Each handover doubles this, since a leader's load may be
        what slows it."""
        return math.ldexp(_LAG_TIMEOUTS * self._timeout, self._doublings)

    def resigned(self, now: float) -> None:
        """Record that this leader has begun to hand over because of its disk."""
        self._resigned_at = now
        self._declines_for = _RESIGNATION_FACTOR * self.tolerated_lag
        self._recovered_below = self.sync_time / 2
        self.declines_until = math.inf
        self._doublings = min(self._doublings + 1, _MAX_DOUBLINGS)
        self._lagged_for = 0.0
