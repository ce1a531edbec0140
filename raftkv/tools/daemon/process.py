"""Adjusts and restarts the process of a node, as far as the system allows. Windows allows none of it."""

import ctypes
import os
import sys
import threading
from contextlib import suppress
from typing import Final

from raftkv.server.node.sizing.memory import LARGEST_STACK, read_ulimits

CAN_RESTART: Final = sys.platform != "win32"
"""Whether a node can restart itself by exec. On Windows, exec starts a new process and ends this one, so the node would
go on running unknown to its parent."""
_M_ARENA_MAX: Final = -8


def share_freed_memory() -> None:
    """Let all threads allocate from one arena of glibc.

    By default each thread has its own arena, and reuses only memory that was allocated there. If one thread loads
    values from a snapshot and another overwrites them, the values would take twice their memory. Separate arenas gain
    little, since Python's threads take turns anyway.
    """
    if sys.platform != "win32":
        with suppress(AttributeError, OSError):  # another C library
            ctypes.CDLL(None).mallopt(_M_ARENA_MAX, 1)


def limit_stacks() -> None:
    """Give new threads the usual stack size if `ulimit -s` is larger and `ulimit -v` or `-d` would count the excess."""
    ulimits = read_ulimits()
    if ulimits.memory and ulimits.stack > LARGEST_STACK:
        threading.stack_size(LARGEST_STACK)


def restart() -> None:
    """Run this process's command line again, in the same process. Returns only if that fails."""
    with suppress(OSError):
        os.execv(sys.executable, [sys.executable, *_own_command_line()])


def _own_command_line() -> list[str]:
    """The interpreter's arguments. If a program has replaced `sys.argv`, `sys.orig_argv` would not start this node."""
    words = sys.argv[1:]
    given = sys.orig_argv[1:]
    return given if given[len(given) - len(words) :] == words else sys.argv
