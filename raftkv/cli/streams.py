"""How consoles and pipes differ on Windows. Programs import this module first, so it imports little."""

from __future__ import annotations

import errno
import io
import os
import sys

from raftkv.protocol.platforms import IS_WINDOWS


def use_utf8() -> None:
    """Write UTF-8 to pipes and files, as the client does with values, unless PYTHONIOENCODING names an encoding.
    Before Python 3.15, the default on Windows is a legacy code page, which lacks most characters."""
    if IS_WINDOWS and not os.environ.get("PYTHONIOENCODING"):
        for stream in sys.stdout, sys.stderr:
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(encoding="utf-8", errors=stream.errors)


def is_broken_pipe(error: OSError) -> bool:
    """Whether a write has failed because the reader has closed the pipe. Windows reports that as EINVAL."""
    return isinstance(error, BrokenPipeError) or (IS_WINDOWS and error.errno == errno.EINVAL)
