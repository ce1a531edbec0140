"""Linux's futex: a word of memory on which a thread can sleep, with a timeout on the monotonic clock.

Unlike a pipe, it needs no descriptor, and a forked child shares nothing of it. Unlike `sem_clockwait`, it also exists
with musl and old versions of glibc. Only timed_waits.py imports this module, and only if the interpreter needs it.
"""

import ctypes
import os
import struct
from typing import Final

from raftkv.common.system.unpatched_clock import monotonic

_NUMBERS_64: Final = {"x86_64": 202, "aarch64": 98, "riscv64": 98, "loongarch64": 98, "ppc64le": 221, "s390x": 238}
"""The kernel's machine -> the number of the system call, for a 64-bit interpreter."""
_NUMBERS_32: Final = dict.fromkeys(("i686", "x86_64", "armv6l", "armv7l", "armv8l", "aarch64"), 240)
"""The same for a 32-bit interpreter, which may also run on a 64-bit kernel."""
_FUTEX: Final = ctypes.c_long((_NUMBERS_64 if struct.calcsize("P") == 8 else _NUMBERS_32).get(os.uname().machine, 0))
_WAIT: Final = 128
"""FUTEX_WAIT_PRIVATE"""
_WAKE_OP: Final = 133
"""FUTEX_WAKE_OP_PRIVATE"""
_SET_TO_ONE: Final = 1 << 12
"""FUTEX_OP(FUTEX_OP_SET, 1, FUTEX_OP_CMP_EQ, 0)"""
_ALL_THREADS: Final = 2**31 - 1
_LONGEST_S: Final = 86_400.0
"""Limits one system call, so that any timeout fits into a timespec."""

_timespec: Final = struct.Struct("ll").pack
_call_releasing_gil: Final = ctypes.CDLL(None).syscall
_call_holding_gil: Final = ctypes.PyDLL(None).syscall


class Futex:
    """A flag for which a thread can wait."""

    __slots__ = ("_address", "_word")

    def __init__(self) -> None:
        self._word = ctypes.c_int()
        self._address = ctypes.byref(self._word)

    def is_set(self) -> bool:
        return self._word.value != 0

    def set(self) -> None:
        if not self._word.value:
            # One system call sets the flag and wakes the waiter, so that no signal handler can come in between.
            _call_holding_gil(_FUTEX, self._address, _WAKE_OP, _ALL_THREADS, None, self._address, _SET_TO_ONE)

    release = set
    """What `threading.Condition.notify` calls on a waiter."""

    def wait(self, seconds: float) -> bool:
        """Wait until the flag is set, and clear it. Returns False if the time is over first."""
        word = self._word
        until = monotonic() + seconds
        while not word.value:  # a signal ends the system call, and its handler runs in this loop
            if seconds <= 0:
                return False
            timeout = _timespec(*divmod(int(min(seconds, _LONGEST_S) * 1e9), 1_000_000_000))
            _call_releasing_gil(_FUTEX, self._address, _WAIT, 0, timeout)
            seconds = until - monotonic()
        word.value = 0
        return True


def is_available() -> bool:
    """Whether the system call's number is known for this machine, and the call works."""
    if not _FUTEX.value:
        return False
    trial = Futex()
    trial.set()
    return trial.is_set()
