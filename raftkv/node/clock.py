"""The node's clock. It never jumps, and it also runs while the machine is suspended.

A leader's lease (raft/tracker/lease.py) needs both. The wall clock can jump. On Linux, CLOCK_MONOTONIC stops while the
machine is suspended: after that, a leader would still trust a lease that has long expired for its followers.

On Windows, `time.monotonic` advances in steps of 15.6 ms before Python 3.13, which is more than the lease's margin.
`time.perf_counter` reads QueryPerformanceCounter there, which is precise and includes standby and hibernation.
"""

from __future__ import annotations

import time

_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))


def now() -> float:
    """Seconds since a fixed moment. Only differences have a meaning."""
    return time.perf_counter() if _CLOCK is None else time.clock_gettime(_CLOCK)
