"""Lets a job that may kill its process run alone among that process's `work` loops.

A crash costs the jobs of all loops an attempt. They return to the queue together, and would die together for ever. So a
job becomes a *suspect* after its second crash in a row (crashes.py), or after one crash if only one attempt is left.

A process runs one suspect at a time, and returns the others without counting an attempt. Its other loops finish their
jobs first, and take no new ones meanwhile. Both waits have a limit, since a job may take hours, or wait for another.

Nothing here has a lock (interrupts.py). A loop marks itself as busy before it looks for a suspect, and a suspect's loop
announces it before it looks for busy loops. So at least one of the two sees the other.
"""

from typing import Final

from raftkv.client.inheritance import forks
from raftkv.client.runtime.atomics import Role
from raftkv.client.runtime.clock import now

_PAUSE_S: Final = 30.0
"""How long a suspect waits for the jobs of other loops, and how long these loops then wait for the suspect."""


def is_suspect(crashes: int, attempts: int, max_attempts: int) -> bool:
    return crashes >= (1 if attempts == max_attempts else 2)


class _Loops:
    """What the loops of one process share."""

    def __init__(self) -> None:
        self.began = now()
        self.busy: dict[Isolation, None] = {}
        """The loops that hold jobs, or are taking some."""
        self.isolated = Role()
        """The loop that has the suspect."""
        self.paused_until = 0.0


_BY_FORKS: Final[dict[int, _Loops]] = {}


def _loops_of_process() -> _Loops:
    return _BY_FORKS.setdefault(forks(), _Loops())


class Isolation:
    """One loop's part in the isolation of suspects."""

    def __init__(self) -> None:
        self._loops = _loops_of_process()

    @property
    def uptime(self) -> float:
        """The seconds since this process first called `work`."""
        return now() - self._loops.began

    def is_paused(self) -> bool:
        """Whether this loop must take no job, because another one has a suspect."""
        return self._loops.isolated.holder() not in (None, self) and now() < self._loops.paused_until

    def mark_busy(self) -> bool:
        """Announce that this loop is about to take a job. Returns False if it is paused instead."""
        self._loops.busy[self] = None
        if is_paused := self.is_paused():
            self.mark_idle()
        return not is_paused

    def mark_idle(self) -> None:
        self._loops.busy.pop(self, None)

    def begin(self) -> bool:
        """Pause the other loops for this loop's suspect, from now on. Returns False if another loop has a suspect."""
        if is_own := self._loops.isolated.claim(self) is self:
            self._loops.paused_until = now() + _PAUSE_S
        return is_own

    def awaits_others(self) -> bool:
        """After `begin`: whether the suspect has to wait for the jobs of other loops."""
        return now() < self._loops.paused_until and any(loop is not self for loop in self._loops.busy.copy())

    def end(self) -> None:
        """Let the other loops go on, if this one has paused them."""
        self._loops.isolated.resign(self)
