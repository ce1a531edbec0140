"""Shows the progress of a long command on a terminal."""

__lazy_modules__ = ["shutil"]

import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from time import monotonic
from typing import Final, TextIO

_FIRST_UPDATE_S: Final = 1.0
_NEXT_UPDATE_S: Final = 0.2
_CTRL_C: Final = "^C"


class TransientLine:
    """One line on a terminal that each new text replaces, and that is erased at the end. If the output is no terminal,
    it writes nothing."""

    def __init__(self, out: TextIO | None) -> None:
        self._out = out if out is not None and out.isatty() else None
        self.is_visible = self._out is not None
        self._shown = ""

    def show(self, text: str) -> None:
        if self._out is not None and text != self._shown:
            # Shorten the text, because a wrapped line can't be replaced. Leave space for the ^C that the terminal adds
            # when the user presses Ctrl-C.
            text = text[: max(0, shutil.get_terminal_size().columns - 1 - len(_CTRL_C))]
            self._out.write(f"\r{text:{len(self._shown) + len(_CTRL_C)}}\r{text}")
            self._out.flush()
            self._shown = text

    def close(self) -> None:
        self.show("")


@contextmanager
def counting(what: str, is_wanted: bool = True) -> Iterator[Callable[[int], None]]:
    """Yield a function that shows a number and `what`, as in "5,000 keys deleted", if standard error is a terminal.
    A command that ends within a second shows nothing, and one whose terminal has gone continues."""
    line = TransientLine(sys.stderr if is_wanted else None)
    update_at = monotonic() + _FIRST_UPDATE_S

    def show(count: int) -> None:
        nonlocal update_at
        if line.is_visible and monotonic() >= update_at:
            update_at = monotonic() + _NEXT_UPDATE_S
            with suppress(OSError):
                line.show(f"{count:,} {what}")

    try:
        yield show
    finally:
        with suppress(OSError):
            line.close()
