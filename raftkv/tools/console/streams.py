"""How consoles and pipes differ on Windows. Programs import this module first, so it imports little."""

__lazy_modules__ = ["collections.abc", "contextlib", "select", "typing"]

import errno
import io
import os
import select
import stat
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import TextIO

from raftkv.common.system.platforms import IS_WINDOWS


def is_broken_pipe(error: OSError) -> bool:
    """Whether a write has failed because the reader has closed the pipe. Windows reports that as EINVAL."""
    return isinstance(error, BrokenPipeError) or (IS_WINDOWS and error.errno == errno.EINVAL)


def is_terminal(stream: TextIO) -> bool:
    """Like `isatty`, which on Windows is also true of NUL."""
    if sys.platform == "win32" and stream.isatty():
        from raftkv.tools.console.windows_console import mode_of

        try:
            return mode_of(stream.fileno()) is not None
        except OSError:  # IDLE's streams have no descriptor
            return True
    return stream.isatty()


def has_all_arrived(source: TextIO) -> bool:
    """Whether the input can be read to its end without waiting: it is a file, or a pipe whose writer has closed it."""
    try:
        if stat.S_ISREG(os.fstat(source.fileno()).st_mode):
            return True
    except io.UnsupportedOperation:  # it has no descriptor
        return source.seekable()
    is_closed = False
    if sys.platform != "win32":  # which has no poll
        ends = select.poll()
        ends.register(source.fileno(), select.POLLIN)
        is_closed = any(events & select.POLLHUP for _, events in ends.poll(0))
    return is_closed


def enable_escape_sequences(terminal: TextIO) -> None:
    """Make the terminal obey the sequences for colours and the cursor. Windows' classic console would print them."""
    if sys.platform == "win32":
        from raftkv.tools.console import windows_console

        with suppress(OSError):
            windows_console.enable_escape_sequences(terminal.fileno())


def read_typed_line() -> bytes:
    """Read a line from the terminal. Raises KeyboardInterrupt."""
    # Poll before reading: if Ctrl-C arrives just before a blocking read, Python handles it only after the read returns.
    # On Windows, `select` works only for sockets.
    while not IS_WINDOWS and not select.select([sys.stdin], [], [], 0.1)[0]:
        pass
    return sys.stdin.buffer.readline()


def open_keyboard(at_end: ExitStack) -> Callable[[float], bytes | None]:
    """Let each key arrive at once and without an echo, until `at_end` is closed. Returns a function that waits up to
    some seconds, and returns the pressed keys: None if there are none, and empty bytes if the terminal has gone."""
    if sys.stdin is None or not is_terminal(sys.stdin):
        return time.sleep
    if sys.platform == "win32":
        from raftkv.tools.console.windows_console import keys_after

        return lambda seconds: keys_after(seconds) or None
    else:  # noqa: RET505 (mypy skips only this branch when it checks for Windows)
        import termios

        keyboard = sys.stdin.fileno()
        at_end.callback(termios.tcsetattr, keyboard, termios.TCSADRAIN, termios.tcgetattr(keyboard))
        input_, output, control, local, *speeds, characters = termios.tcgetattr(keyboard)
        local &= ~(termios.ICANON | termios.ECHO)
        # Ctrl-Z is turned off, since it would return to the shell without restoring the terminal.
        characters[termios.VSUSP] = os.fpathconf(keyboard, "PC_VDISABLE").to_bytes(1, "little")
        termios.tcsetattr(keyboard, termios.TCSADRAIN, [input_, output, control, local, *speeds, characters])
        return lambda seconds: os.read(keyboard, 64) if select.select([keyboard], [], [], seconds)[0] else None
