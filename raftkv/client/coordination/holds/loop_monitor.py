"""Measures from the background thread for how long an event loop has not run a callback."""

import asyncio
from typing import Final

from raftkv.client.runtime.atomics import Flag
from raftkv.client.runtime.waiting import call_soon

_LONGEST_INTERVAL_S: Final = 0.5
"""The most time between two checks that counts as a stall. A longer gap is a pause of the whole process."""


class LoopMonitor[T]:
    def __init__(self, loop: asyncio.AbstractEventLoop, at: float) -> None:
        self.leases: dict[T, None] = {}
        """The leases that are renewed only while this loop runs."""
        self.stalled_s = 0.0
        self._loop = loop
        self._checked_at = at
        self._awaits_callback = Flag()
        """Set until the loop has run the latest callback."""
        self._task_id = 0

    def check(self, at: float) -> None:
        """Update `stalled_s`. Call this several times a second."""
        if self._awaits_callback:
            # The callback has to wait behind all tasks that are ready. So the loop also counts as making progress if it
            # runs another task than at the last check.
            before, self._task_id = self._task_id, id(asyncio.current_task(self._loop))
            earlier_s = self.stalled_s if self._task_id == before else 0.0
            self.stalled_s = earlier_s + min(at - self._checked_at, _LONGEST_INTERVAL_S)
        else:
            self.stalled_s = 0.0
            self._awaits_callback = Flag(is_set=True)
            for _ in range(2):  # interrupts.py, rule 6
                call_soon(self._loop, self._awaits_callback.clear)
        self._checked_at = at
