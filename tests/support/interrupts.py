"""Stops a thread at a chosen line of a call, as a signal does at any line, and does something there."""

import gc
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType, ModuleType
from typing import Any, NoReturn

import raftkv.client


class Interrupted(KeyboardInterrupt):
    """Told from a person's Ctrl-C."""


def interrupt() -> NoReturn:
    raise Interrupted


@contextmanager
def at_line(number: int, action: Callable[[], object], *packages: ModuleType) -> Iterator[None]:
    """Call `action` before the calling thread executes line number `number` from here on. Only lines in the packages
    count, by default those of the client library, each as often as it is executed."""
    folders = tuple(str(Path(package.__path__[0])) for package in packages or (raftkv.client,))
    lines_left = number

    def trace_calls(frame: FrameType, event: str, argument: Any) -> Callable[..., Any] | None:
        return trace_lines if frame.f_code.co_filename.startswith(folders) else None

    def trace_lines(frame: FrameType, event: str, argument: Any) -> Callable[..., Any]:
        nonlocal lines_left
        if event == "line":
            lines_left -= 1
            if lines_left == 0:
                action()
        return trace_lines

    former = sys.gettrace()
    gc.disable()  # a finalizer of earlier garbage would swallow the exception
    sys.settrace(trace_calls)
    try:
        yield
    finally:
        sys.settrace(former)
        gc.enable()
