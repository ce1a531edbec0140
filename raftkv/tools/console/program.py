"""Turns the errors of a program into one line on standard error and an exit status."""

__lazy_modules__ = ["raftkv.server.config"]

import os
import sys
from collections.abc import Callable

from raftkv.common.protocol.addresses import AddressError
from raftkv.server.config import ConfigError
from raftkv.tools.console.arguments import WrongUsage
from raftkv.tools.console.startup import INTERRUPTED, give_up_output, leave_ctrl_c


class Failed(Exception):
    """The program can't do its work. The text is one line: the file or address, the problem, and what to do."""


def exit_status(program: str, work: Callable[[], int]) -> int:
    """Return the result of `work`; or 1 if it has failed, 2 for wrong arguments or settings, 130 after Ctrl-C."""
    try:
        leave_ctrl_c()
        return work()
    except (AddressError, ConfigError, WrongUsage, Failed) as error:
        print(f"{program}: {error}", file=sys.stderr)
        return 1 if isinstance(error, Failed) else 2
    except KeyboardInterrupt:
        return INTERRUPTED


def print_result(text: str, if_failed: str) -> int:
    """Print the text, and return the exit status. If the text can't be written, the error begins with `if_failed`."""
    try:
        if sys.stdout is not None:  # None: the program was started with its standard output closed
            sys.stdout.flush()
            sys.stdout.buffer.write(os.fsencode(text) + b"\n")  # a file name can have any bytes
            sys.stdout.buffer.flush()
    except OSError as error:
        return int(give_up_output(if_failed, error))
    return 0
