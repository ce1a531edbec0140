"""Ends a script silently if Ctrl-C comes while it is still being imported.

It has to be imported first. A script that has done its imports calls `from_now_on_raise`. This is a small copy of
raftkv/tools/console/startup.py, since these scripts run where nothing is installed.
"""

import os
import signal
from typing import Any


def _end(*_: Any) -> None:
    os._exit(130)


def from_now_on_raise() -> None:
    """Have Ctrl-C raise KeyboardInterrupt again."""
    if signal.getsignal(signal.SIGINT) is _end:
        signal.signal(signal.SIGINT, signal.default_int_handler)


if signal.getsignal(signal.SIGINT) is signal.default_int_handler:  # not if a shell wants it to be ignored
    signal.signal(signal.SIGINT, _end)
