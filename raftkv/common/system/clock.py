"""The clock for leases. It never jumps, runs while the machine is suspended, and keeps its rate during NTP corrections.

A leader's lease (raft/tracker/lease.py) and a client's lock need all three. The wall clock can jump. On Linux,
CLOCK_MONOTONIC stops while the machine is suspended: after that, a leader would still trust a lease that has long
expired for its followers. CLOCK_BOOTTIME does not stop, and neither does CLOCK_MONOTONIC on macOS.

An NTP daemon slews CLOCK_BOOTTIME together with the wall clock: chrony by up to 8.3%, far more than CLOCK_DRIFT.
CLOCK_MONOTONIC_RAW is not slewed, but the oscillator's error would add up to minutes in a long time to live. So this
clock follows CLOCK_BOOTTIME, at a rate that stays within `MAX_SLEW` of the raw clock's.

On Windows, `time.perf_counter` reads QueryPerformanceCounter, which is precise and includes standby and hibernation.
"""

import math
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

MAX_SLEW: Final = 0.0025
"""How far this clock's rate may differ from the raw clock's. It is a quarter of the default CLOCK_DRIFT, and five times
the largest error of an oscillator that RFC 5905 corrects."""
_INTERVAL_S: Final = 0.005
"""How long a correction stays valid. Linux slews by at most 10%, which is 0.5 ms in this time."""
_PRECISION_S: Final = 0.0001
"""If reading the raw and the slewed clock together takes longer than this, the thread was interrupted, and reads them
again."""
_ATTEMPTS: Final = 5
_MAX_LAG_S: Final = 0.1
"""The most seconds of a forward slew that this clock catches up on later. Any excess is treated like a step of the wall
clock. Catching up on the excess would look as if the wall clock went back, and could hide a later outage
(state/deadlines/wall_settings.py)."""


class _Correction(NamedTuple):
    valid_until: float
    """Until when the correction is valid, by CLOCK_BOOTTIME."""
    offset: float
    """What to add to CLOCK_BOOTTIME. It is 0 unless there has been a fast slew."""
    floor: float
    """The earliest time that `now` may return. No time returned under an earlier correction is later than this, so the
    clock never goes back."""
    measured_at: float
    """When the slew was measured, by the raw clock."""
    followed_slew: float
    """How much of the system's total slew this clock has followed."""
    ignored_slew: float
    """How much of the system's total slew this clock will never follow."""


class _SlewLimitedClock:
    """Linux's CLOCK_BOOTTIME with a limit on its slew rate. It is thread-safe."""

    def __init__(self, system: Any) -> None:
        self._system = system
        self._boot_time: Callable[[], float] = partial(system.clock_gettime, system.CLOCK_BOOTTIME)
        self._correction = _Correction(-math.inf, 0.0, -math.inf, -math.inf, 0.0, 0.0)

    def now(self) -> float:
        correction = self._correction
        boot_time = self._boot_time()
        attempts = 0
        while boot_time >= correction.valid_until and attempts < _ATTEMPTS:
            renewed = self._renew(correction, boot_time)
            # If several threads renew the correction, keep the first result. There is no lock, since one could deadlock
            # in a signal handler, or after a fork.
            if self._correction is correction:
                self._correction = renewed
            correction = self._correction
            boot_time = self._boot_time()
            attempts += 1
        return max(boot_time + correction.offset, correction.floor)

    def _renew(self, old: _Correction, boot_time: float) -> _Correction:
        system = self._system
        for _ in range(_ATTEMPTS):
            before = system.clock_gettime(system.CLOCK_MONOTONIC_RAW)
            slewed = system.clock_gettime(system.CLOCK_MONOTONIC)  # like the raw clock, it stops during a suspend
            after = system.clock_gettime(system.CLOCK_MONOTONIC_RAW)
            if after - before < _PRECISION_S:
                break
        slew = slewed - (before + after) / 2
        allowed = MAX_SLEW * (after - old.measured_at)
        followed = min(max(slew - old.ignored_slew, old.followed_slew - allowed), old.followed_slew + allowed)
        ignored = max(old.ignored_slew, slew - followed - _MAX_LAG_S)
        floor = max(old.floor, old.valid_until + old.offset)
        return _Correction(boot_time + _INTERVAL_S, followed - slew, floor, after, followed, ignored)


def lease_clock(system: Any) -> Callable[[], float]:
    """Return a function that reads the clock. `system` is the module `time`, or a simulation of it."""
    if not hasattr(system, "clock_gettime"):
        return partial(system.perf_counter)
    if hasattr(system, "CLOCK_BOOTTIME") and hasattr(system, "CLOCK_MONOTONIC_RAW"):
        return _SlewLimitedClock(system).now
    return partial(system.clock_gettime, getattr(system, "CLOCK_BOOTTIME", system.CLOCK_MONOTONIC))


now: Final = lease_clock(time)
"""Returns the seconds since a fixed moment. Only differences have a meaning."""
wall_time: Final[Callable[[], float]] = (
    partial(time.clock_gettime, time.CLOCK_REALTIME) if hasattr(time, "clock_gettime") else partial(time.time)
)
"""Returns the system's wall clock, in seconds since 1970. Unlike `time.time`, freezegun does not replace it."""
