"""Lets a member's periodic threads wake less often while the member is idle.

One thread keeps waking every TICK_S seconds, since only that reveals a pause of the process or a hung disk. It looks
for activity each time, and wakes the others. So they react as soon as if they had not rested, and a request does no
work to wake them.
"""

import math
from typing import Final

from raftkv.common.system import timed_waits

TICK_S: Final = 0.1
IDLE_TICK_S: Final = 1.0
"""The seconds between the ticks of an active member, and of an idle one."""
_LINGER_S: Final = 1.0
"""A member counts as active for this long after its last activity."""


class Ticker:
    """One thread calls `is_due`. The other methods are safe from any thread."""

    def __init__(self) -> None:
        self._stopping = timed_waits.event()
        self._active = timed_waits.event()
        self._active.set()
        self._activity: object = None
        self._idle_at = math.inf
        self._ticked_at = -math.inf

    @property
    def is_idle(self) -> bool:
        return not self._active.is_set()

    def is_due(self, now: float, activity: object, has_work: bool) -> bool:
        """Whether the calling thread has to tick now. Call this every TICK_S seconds. The member is active if
        `activity` differs from the last value, or if it `has_work`."""
        if has_work or activity != self._activity:
            self._activity = activity
            self._idle_at = now + _LINGER_S
            self._active.set()
        elif now >= self._idle_at:
            self._active.clear()
            if now < self._ticked_at + IDLE_TICK_S:
                return False
        self._ticked_at = now
        return True

    def wait(self, has_work: bool = False) -> bool:
        """Wait for the calling thread's next tick, which comes soon if the thread `has_work`. Returns False after
        `stop`."""
        if has_work or not self.is_idle:
            return self.sleep(TICK_S)
        self._active.wait(IDLE_TICK_S)
        return not self._stopping.is_set()

    def sleep(self, seconds: float) -> bool:
        """Wait for this time, whether or not the member is idle. Returns False after `stop`."""
        return not self._stopping.wait(seconds)

    def stop(self) -> None:
        self._stopping.set()
        self._active.set()
