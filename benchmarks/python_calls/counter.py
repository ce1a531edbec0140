"""Counts the calls of Python functions in a process. As a program, it runs a node that reports its counts."""

import _thread
import os
import runpy
import sys
import threading
from collections import Counter, defaultdict
from collections.abc import Callable
from multiprocessing.connection import Client, Connection
from types import FrameType
from typing import Final

ADDRESS: Final = "PYTHON_CALLS_ADDRESS"
"""This environment variable names the socket to which a node reports."""
_calls: Final = defaultdict[tuple[str, str], int](int)


def start() -> None:
    """Count in this thread, and in those that start later. A generator counts each time that it is resumed."""
    threading.settrace(_count)
    sys.settrace(_count)
    start_thread = _thread.start_new_thread  # the client starts its threads without `threading`
    vars(_thread)["start_new_thread"] = lambda function, arguments: start_thread(_run_counted, (function, *arguments))


def _run_counted(function: Callable[..., object], *arguments: object) -> None:
    sys.settrace(_count)
    function(*arguments)


def _count(frame: FrameType, _event: str, _argument: object) -> None:
    code = frame.f_code
    _calls[code.co_filename, code.co_name] += 1


def counts() -> Counter[str]:
    """The calls so far, by file and function."""
    found = dict[str, int]()
    for (file, function), count in _calls.copy().items():
        found[f"{file.rpartition('/raftkv/')[2]}:{function}"] = count
    return Counter(found)


def _report(connection: Connection) -> None:
    connection.send(os.getpid())
    while connection.recv():
        connection.send(counts())


if __name__ == "__main__":
    threading.Thread(target=_report, args=(Client(os.environ[ADDRESS]),), daemon=True).start()
    start()
    runpy.run_module("raftkv.testing.node", run_name="__main__")
