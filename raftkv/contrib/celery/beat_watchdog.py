"""Makes a beat that cannot send its due tasks resign, if another beat stands by.

This takes a thread, because Celery blocks beat's own thread while it connects to the broker, and because a broker that
does not respond can block it for many minutes.
"""

import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from raftkv import Error
from raftkv.client.internal import new_thread, timed_waits

_HUNG_SEND: Final = 5
"""How many further timeouts a send may take that is in progress. It may still succeed, and the next leader would then
repeat its task."""


class Watchdog:
    def __init__(self, timeout: float, has_standby: Callable[[], bool], resign: Callable[[], None]) -> None:
        self._timeout = timeout
        self._has_standby = has_standby
        self._resign = resign
        self._disarmed: threading.Event | None = None
        self.sending = threading.Lock()
        """Beat holds this lock from its last check of the leadership until it has recorded the run."""

    def arm(self) -> None:
        """Start the timeout, unless it is running."""
        if self._disarmed is None:
            self._disarmed = timed_waits.event()
            new_thread("raftkv-beat", self._watch, self._disarmed).start()

    def disarm(self) -> None:
        if self._disarmed is not None:
            self._disarmed.set()
            self._disarmed = None

    def _watch(self, disarmed: threading.Event) -> None:
        while not disarmed.wait(self._timeout):
            with suppress(Error):  # without the cluster, the leadership ends anyway
                if self._has_standby():
                    self._resign_between_sends(disarmed)

    def _resign_between_sends(self, disarmed: threading.Event) -> None:
        is_idle = timed_waits.acquire(self.sending, _HUNG_SEND * self._timeout)
        try:
            if not disarmed.is_set() and self._has_standby():
                self._resign()
        finally:
            if is_idle:
                self.sending.release()
