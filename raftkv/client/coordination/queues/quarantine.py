"""Quarantines a poison job: one that may kill its process runs alone among that process's loops.

A crash uses up an attempt of every job that the process holds. These jobs return to the queue together, and would keep
dying together. So a job becomes a *suspect* after its second crash in a row (crashes.py), or after one crash if only
one attempt is left.

A process runs one suspect at a time, and returns the others without counting an attempt. Its other loops finish their
jobs first, and take no new ones meanwhile. This pause has a limit, since a job may take hours, or wait for another.

Nothing here has a lock (interrupts.py). A loop marks itself as busy before it looks for a suspect, and a loop announces
its suspect before it looks for busy loops. So at least one of the two sees the other.
"""

import math
from typing import Final

from raftkv.client.inheritance import forks
from raftkv.client.runtime.atomics import Role
from raftkv.client.runtime.clock import now

_PAUSE_S: Final = 10.0
"""The longest pause of the other loops. The suspect waits for their running jobs for at most half of it."""


class _Loops:
    """What the loops of one process share."""

    def __init__(self) -> None:
        self.began = now()
        self.busy: dict[Quarantine, None] = {}
        """The loops that hold jobs, or are taking some."""
        self.with_suspect = Role()
        self.paused_until = 0.0


_BY_FORKS: Final[dict[int, _Loops]] = {}


class Quarantine:
    """One work loop's handle on the quarantine, which all loops of the process share."""

    def __init__(self) -> None:
        self._loops = _BY_FORKS.setdefault(forks(), _Loops())
        self._waits_until = math.inf
        """The end of the pause in which this loop began to wait. Further suspects do not prolong its wait."""

    @property
    def uptime(self) -> float:
        """The seconds since this process began its first loop."""
        return now() - self._loops.began

    def is_paused(self) -> bool:
        """Whether this loop must take no job, because another one has a suspect."""
        loops = self._loops
        return loops.with_suspect.holder() not in (None, self) and now() < min(loops.paused_until, self._waits_until)

    def mark_busy(self) -> bool:
        """Announce that this loop is about to take a job. Returns False if it is paused instead."""
        self._loops.busy[self] = None
        if is_paused := self.is_paused():
            self.mark_idle()
        self._waits_until = min(self._waits_until, self._loops.paused_until) if is_paused else math.inf
        return not is_paused

    def mark_idle(self) -> None:
        self._loops.busy.pop(self, None)

    def begin(self) -> bool:
        """Pause the other loops for this loop's suspect. Returns False if another loop has a suspect."""
        if is_own := self._loops.with_suspect.claim(self) is self:
            self._loops.paused_until = now() + _PAUSE_S
        return is_own

    def awaits_others(self) -> bool:
        """After `begin`: whether the suspect has to wait for the jobs of other loops."""
        loops = self._loops
        return now() < loops.paused_until - _PAUSE_S / 2 and any(loop is not self for loop in loops.busy.copy())

    def end(self) -> None:
        """Let the other loops go on, if this one has paused them."""
        self._loops.with_suspect.resign(self)
