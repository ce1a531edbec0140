"""Wakes a thread when the rate of a queue allows the next job (waits.py).

The member's ticks would be too coarse: a queue that is limited to one job per second would lose 10% of its rate.
"""

import math
import time
from typing import Final

from raftkv.common.system import timed_waits

_LONGEST_WAIT_S: Final = 3600.0


class RefillTimer:
    """One thread calls `wait`. The other methods are safe from any thread."""

    def __init__(self) -> None:
        self._condition = timed_waits.condition()
        self._due = math.inf
        self._is_stopped = False

    def set(self, due: float) -> None:
        """Let `wait` return at this time of `time.monotonic`, unless an earlier time is set."""
        with self._condition:
            if due < self._due:
                self._due = due
                self._condition.notify()

    def wait(self) -> bool:
        """Wait until the timer is due, and clear it. Returns False after `stop`."""
        with self._condition:
            while not self._is_stopped and (seconds := self._due - time.monotonic()) > 0:
                self._condition.wait(min(seconds, _LONGEST_WAIT_S))
            self._due = math.inf
            return not self._is_stopped

    def stop(self) -> None:
        with self._condition:
            self._is_stopped = True
            self._condition.notify()
