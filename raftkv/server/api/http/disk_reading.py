"""Reads metrics in a thread of their own, since a hanging disk must not block the thread that serves all clients."""

import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from raftkv.common.system import timed_waits
from raftkv.common.system.threads import new_thread
from raftkv.server.api.http.exposition import Metric

_WAIT_S: Final = 0.5


class DiskReading:
    """The latest values of metrics whose reading may hang. Safe from any thread."""

    def __init__(self, read: Callable[[], Iterable[Metric]]) -> None:
        self._read = read
        self._latest: list[Metric] = []
        self._is_done = timed_waits.event()
        self._is_done.set()
        self._wait_until = 0.0
        self._lock = threading.Lock()

    def collect(self) -> list[Metric]:
        """Read anew, in another thread. While that takes long, return the previous values."""
        with self._lock:
            if self._is_done.is_set():
                is_done = timed_waits.event()
                with suppress(RuntimeError):  # the system can't start another thread
                    new_thread("metrics", self._update, is_done).start()
                    self._is_done = is_done
                    self._wait_until = time.monotonic() + _WAIT_S
            self._is_done.wait(max(self._wait_until - time.monotonic(), 0.0))
            return self._latest

    def _update(self, is_done: threading.Event) -> None:
        try:
            self._latest = [*self._read()]
        except OSError:
            self._latest = []
        is_done.set()
