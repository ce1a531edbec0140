"""The clock for the timeouts of outgoing calls, which a program's tests can't freeze.

freezegun replaces `time.monotonic` in every module, but only for some callers, and some versions of time-machine change
the function itself. A deadline from such a clock lies decades from the real ones, also after the test has ended.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from importlib.machinery import BuiltinImporter, ModuleSpec
from importlib.util import module_from_spec
from typing import Final


def _unpatched_monotonic() -> Callable[[], float]:
    for name in "CLOCK_UPTIME_RAW", "CLOCK_MONOTONIC":  # what time.monotonic reads on macOS, and on other systems
        if hasattr(time, name):
            return partial(time.clock_gettime, getattr(time, name))
    # Windows. A new instance of the module has the real function, even if the clock is frozen during this import.
    return partial(module_from_spec(ModuleSpec("time", BuiltinImporter())).monotonic)


monotonic: Final = _unpatched_monotonic()
"""Returns the same seconds as the real `time.monotonic`."""
