"""The clock with which the client measures leases. The cluster counts a lease's time even while the client's machine is
suspended, so this clock must not stop then."""

import time
from typing import Final

from raftkv.client.inheritance import forks
from raftkv.common.system import clock
from raftkv.common.system.unpatched_clock import monotonic

_read: Final = clock.now if hasattr(time, "clock_gettime") else monotonic
"""The underlying clock. On Windows, a program's tests could freeze `clock.now`, so `monotonic` is used instead. On that
system it also runs while the machine is suspended."""
_LONG_S: Final = 1e10
"""How far the clock jumps at a fork. The jump ends all earlier leases, since no thread renews them in the child."""


def now() -> float:
    """Seconds on a clock that also runs while the machine is suspended, if the system has one. It jumps far ahead in a
    forked process."""
    return forks() * _LONG_S + _read()
