"""Tells systemd when the node is ready, that it is alive, and when it stops (the protocol of `sd_notify`).

Without systemd, or another service manager that sets NOTIFY_SOCKET, nothing is sent.
"""

import logging
import os
import socket
import time
from collections.abc import Callable, Mapping
from typing import Final

from raftkv.common.system.threads import new_thread

log = logging.getLogger("raftkv")

_SEND_S: Final = 2.0
"""The timeout for sending, which blocks while the service manager does not read its socket."""


class ServiceManager:
    def __init__(self, environment: Mapping[str, str]) -> None:
        address = environment.get("NOTIFY_SOCKET", "")
        self._address = "\0" + address[1:] if address.startswith("@") else address
        is_watched = environment.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        self._limit = float(environment.get("WATCHDOG_USEC") or 0) / 1e6 if is_watched else 0.0
        """The watchdog's timeout: the service manager restarts a node that has sent no heartbeat for this many
        seconds. 0 if there is no watchdog."""

    def tell(self, state: str) -> None:
        if not self._address:
            return
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify:
                notify.settimeout(_SEND_S)
                notify.sendto(state.encode(), self._address)
        except OSError as error:
            log.warning("the service manager can't be told %s: %s", state.partition("\n")[0], error.strerror or error)

    def watch(self, responds: Callable[[float], bool]) -> None:
        """Call `responds` regularly from now on, and send a heartbeat each time it returns True. Its argument is a
        timeout in seconds."""
        if self._limit and self._address:
            new_thread("watchdog", self._watch, responds).start()

    def _watch(self, responds: Callable[[float], bool]) -> None:
        interval = self._limit / 3  # a check and a pause then take two thirds of the limit at most
        while True:
            if responds(interval):
                self.tell("WATCHDOG=1")
            else:
                log.error("the node did not respond within %g s, so the service manager gets no heartbeat", interval)
            time.sleep(interval)
