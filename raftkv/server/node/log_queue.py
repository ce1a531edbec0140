"""Writes the log in a thread of its own, so that an output that blocks, such as a pipe that nobody reads, blocks no
thread of the node. If too many lines wait, further ones are dropped, and a line in their place says how many.
"""

import logging
import os
import threading
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from raftkv.common.system import timed_waits
from raftkv.common.system.threads import new_thread

CAPACITY: Final = 10_000
_PUT_S: Final = 0.01
"""How long a thread waits for its line to be written, if no earlier line is pending. So while the output works, a line
is written before the event that it announces can be seen, and survives a kill."""
_FLUSH_S: Final = 2.0
_CHANGING_FILTERS: Final = threading.Lock()
_writing: Final = threading.local()


@dataclass(slots=True)
class _Gap:
    lines: int = 1


class LogQueue[Line]:
    """The lines that wait for one output. Its thread runs only while there are some."""

    def __init__(self, write: Callable[[Line], object], from_record: Callable[[logging.LogRecord], Line]) -> None:
        """`write` may block. If it raises, the line counts as dropped."""
        self._write = write
        self._from_record = from_record
        self._changed = timed_waits.condition()
        self._lines: deque[Line | _Gap] = deque()
        self._is_writing = False
        self._progress_at = 0.0
        """When the current write began."""
        self._dropped = 0
        """The number of dropped lines that are not reported yet. Only the thread that writes uses this."""

    def put(self, line: Line) -> None:
        with self._changed:
            if len(self._lines) < CAPACITY:
                self._lines.append(line)
            elif isinstance(gap := self._lines[-1], _Gap):
                gap.lines += 1
            else:
                self._lines.append(_Gap())
            if self._is_writing:
                return
            self._progress_at = time.monotonic()
            self._is_writing = True
        try:
            new_thread("log", self._write_all).start()
        except RuntimeError:  # the process can't start threads, and this line may be the one that says so
            self._write_all()
        self._wait(_PUT_S)

    def flush(self) -> bool:
        """Wait a little until all lines are written, and return whether they are. Returns at once if the output has
        been blocked for long."""
        return self._wait(min(self._progress_at + _FLUSH_S - time.monotonic(), _FLUSH_S))

    def _wait(self, seconds: float) -> bool:
        with self._changed:
            return self._changed.wait_for(lambda: not self._is_writing, max(seconds, 0.0))

    def _write_all(self) -> None:
        while True:
            with self._changed:
                if not self._lines:
                    self._is_writing = False
                    self._changed.notify_all()
                    return
                line = self._lines.popleft()
                self._progress_at = time.monotonic()
            if isinstance(line, _Gap):
                self._dropped += line.lines
            if self._dropped and self._try_write(self._notice()):
                self._dropped = 0
            if not isinstance(line, _Gap) and not self._try_write(line):
                self._dropped += 1

    def _notice(self) -> Line:
        text = f"has dropped {self._dropped} lines of its log, which could not be written"
        return self._from_record(logging.LogRecord("raftkv", logging.WARNING, __file__, 0, text, None, None))

    def _try_write(self, line: Line) -> bool:
        try:
            self._write(line)
        except Exception:  # a failure of the log can't be logged, and must not stop the node
            return False
        return True


class QueuedLogger(logging.Filter):
    """Until `close`, a logger's records reach its filters and handlers through a `LogQueue`. This is for a node inside
    a program, which owns the handlers. The records of the logger's children take the usual way."""

    def __init__(self, logger: logging.Logger) -> None:
        super().__init__()
        self._logger = logger
        self._process = os.getpid()
        self._queue = LogQueue[logging.LogRecord](self._handle, lambda record: record)
        with _CHANGING_FILTERS:
            logger.filters = [self, *logger.filters]  # a new list, since other threads iterate over the old one

    def filter(self, record: logging.LogRecord) -> bool:
        if getattr(_writing, "is_active", False) or os.getpid() != self._process:
            return True
        self._queue.put(record)
        return False

    def _handle(self, record: logging.LogRecord) -> None:
        _writing.is_active = True  # also for the filters of other nodes in this process
        try:
            self._logger.handle(record)
        finally:
            _writing.is_active = False

    def close(self) -> None:
        with _CHANGING_FILTERS:
            self._logger.filters = [each for each in self._logger.filters if each is not self]
        self._queue.flush()
