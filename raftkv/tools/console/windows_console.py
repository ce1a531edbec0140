"""The calls of Windows' console, which has no termios."""

import ctypes
import msvcrt
import sys
import time
from ctypes.wintypes import DWORD, HANDLE
from typing import Final

assert sys.platform == "win32"  # on other systems, mypy skips the rest

_kernel32: Final = ctypes.WinDLL("kernel32")
_ENABLE_VIRTUAL_TERMINAL_PROCESSING: Final = 4


def mode_of(descriptor: int) -> int | None:
    """The console's mode, or None if the descriptor is not a console."""
    mode = DWORD()
    is_console = _kernel32.GetConsoleMode(HANDLE(msvcrt.get_osfhandle(descriptor)), ctypes.byref(mode))
    return mode.value if is_console else None


def enable_escape_sequences(descriptor: int) -> None:
    if (mode := mode_of(descriptor)) is not None:
        _kernel32.SetConsoleMode(HANDLE(msvcrt.get_osfhandle(descriptor)), mode | _ENABLE_VIRTUAL_TERMINAL_PROCESSING)


def keys_after(seconds: float) -> bytes:
    """Wait, and return the characters that the user has typed meanwhile."""
    time.sleep(seconds)
    keys = b""
    while msvcrt.kbhit():
        if (key := msvcrt.getch()) in (b"\0", b"\xe0") and msvcrt.kbhit():
            msvcrt.getch()  # the code of a key such as Page Down, which looks like a letter
        else:
            keys += key
    return keys
