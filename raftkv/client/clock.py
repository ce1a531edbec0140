"""The clock with which the client measures leases. The cluster counts a lease's time even while the client's machine is
suspended, so this clock must not stop then."""

from __future__ import annotations

import time
from typing import Final

from raftkv.client.inheritance import forks
from raftkv.rpc.clock import monotonic

_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
"""A clock that runs during suspend. On macOS, that is CLOCK_MONOTONIC, while time.monotonic stops. None on Windows,
where time.monotonic itself runs during suspend."""
_LONG_S: Final = 1e10
"""The jump at a fork. It ends all leases from before, because no thread renews them in the new process."""


def now() -> float:
    """Seconds on a clock that also runs while the machine is suspended, if the system has one. It jumps far ahead in a
    forked process."""
    return forks() * _LONG_S + (monotonic() if _CLOCK is None else time.clock_gettime(_CLOCK))
