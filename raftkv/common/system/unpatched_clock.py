"""The clocks for outgoing calls, which a program's tests can't freeze.

freezegun replaces `time.monotonic` in every module, but only for some callers, and some versions of time-machine change
the function itself. A deadline from such a clock lies decades from the real ones, also after the test has ended.
"""

import time
from collections.abc import Callable
from functools import partial
from importlib.machinery import BuiltinImporter, ModuleSpec
from importlib.util import module_from_spec
from typing import Final

_time: Final = module_from_spec(ModuleSpec("time", BuiltinImporter()))
"""A new instance of the module has the real functions, even if the clock is frozen during this import."""


def _unpatched_monotonic() -> Callable[[], float]:
    for name in "CLOCK_UPTIME_RAW", "CLOCK_MONOTONIC":  # what time.monotonic reads on macOS, and on other systems
        if hasattr(time, name):
            return partial(time.clock_gettime, getattr(time, name))
    return partial(_time.monotonic)  # Windows


monotonic: Final = _unpatched_monotonic()
"""Returns the same seconds as the real `time.monotonic`."""
wall_clock: Final[Callable[[], float]] = partial(_time.time)
"""Returns the same seconds as `time.time`. Unlike `monotonic`, it shows how long a virtual machine was paused."""
