"""The node's clock. It never jumps, and it also runs while the machine is suspended.

A leader's lease (raft/tracker/lease.py) needs both. The wall clock can jump. On Linux, CLOCK_MONOTONIC stops while the
machine is suspended: after that, a leader would still trust a lease that has long expired for its followers.
"""

from __future__ import annotations

import time

_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def now() -> float:
    """Seconds since a fixed moment. Only differences have a meaning."""
    return time.clock_gettime(_CLOCK)
