"""The delays that a member causes itself: its syncs, and the times in which its process could not run.

Timeouts adapt to a leader that gets slowly worse, so no election replaces it. Therefore followers report their own
delays, and the leader compares them with its own (`transfer_if_slow` in transfer.py). A member judges itself by the
shortest of its last delays, and reports the longest: members that are equally slow never seem faster than their leader.
"""

import math
from collections import deque
from typing import Final, NamedTuple

from raftkv.core.raft.tracker.timeout import MAX_GROWTH, PERIOD

_SYNCS_IN_TIMEOUT: Final = 6
"""The election timeout should last this many syncs. A leader sends no heartbeat during a sync, and needs five to adopt
a snapshot."""
_STALL_MEMORY: Final = 40
"""For how many configured election timeouts a long sync or pause counts."""


class Delay(NamedTuple):
    seconds: float
    ended_at: float
    last_index: int
    """The last index of the member's log when the delay ended."""


class OwnDelays:
    """The recent syncs and pauses of one member. All times are in seconds."""

    def __init__(self, election_timeout: float) -> None:
        self._timeout = election_timeout
        self._shortest_stall = election_timeout / 4
        self._syncs = deque([Delay(0.0, -math.inf, 0)] * 3, maxlen=3)
        self._stalls: deque[Delay] = deque(maxlen=100)
        """The long syncs and pauses."""

    def add_sync(self, delay: Delay) -> None:
        self._syncs.append(delay)
        self.add_pause(delay)  # the member does nothing else during a sync

    def add_pause(self, delay: Delay) -> None:
        if delay.seconds >= self._shortest_stall:
            self._stalls.append(delay)

    def timeout_for_syncs(self, now: float) -> float:
        """The election timeout that members need if all disks are as slow as this one. A single slow sync does not
        count. While there are no syncs, the result is halved after every PERIOD configured election timeouts. One more
        slow sync restores the full value."""
        latest = self._syncs[2]
        needed = _SYNCS_IN_TIMEOUT * min(self._syncs[1].seconds, latest.seconds)
        if needed <= self._timeout:
            return self._timeout
        periods = int(max(now - latest.ended_at, 0.0) / (PERIOD * self._timeout))
        return math.ldexp(min(needed, MAX_GROWTH * self._timeout), -periods)

    def longest_ms(self, now: float) -> int:
        """The longest of the last delays, in milliseconds."""
        longest = max(self._syncs[1].seconds, self._syncs[2].seconds)
        if self._stalls:
            longest = max([longest, *(stall.seconds for stall in self._recent_stalls(now))])
        return int(longest * 1000)

    def lasting(self, since: float, now: float) -> tuple[float, int]:
        """Find three delays after `since` that show that this member is slow.

        These are three syncs in a row of at least half an election timeout, or three recent delays of at least a whole
        one. Returns the length of the shortest of the three delays, and the log's last index when the second of them
        ended. Returns zeros if the member is not slow.
        """
        delays = [sync for sync in self._syncs if sync.ended_at > since and sync.seconds >= self._timeout / 2]
        if len(delays) < 3:
            delays = [
                each for each in self._recent_stalls(now) if each.ended_at > since and each.seconds >= self._timeout
            ]
        return (min(delays[-3:]).seconds, delays[-2].last_index) if len(delays) >= 3 else (0.0, 0)

    def _recent_stalls(self, now: float) -> deque[Delay]:
        while self._stalls and now - self._stalls[0].ended_at > _STALL_MEMORY * self._timeout:
            self._stalls.popleft()
        return self._stalls
