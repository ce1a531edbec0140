"""The node's clock. It never jumps, and it also runs while the machine is suspended.

A leader's lease (raft/tracker/lease.py) needs both. The wall clock can jump. On Linux, CLOCK_MONOTONIC stops while the
machine is suspended: after that, a leader would still trust a lease that has long expired for its followers.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)

now: Callable[[], float] = partial(time.clock_gettime, _CLOCK)
"""Returns the seconds since a fixed moment. Only differences have a meaning. Each request reads the clock several
times, so this is no function in Python."""
