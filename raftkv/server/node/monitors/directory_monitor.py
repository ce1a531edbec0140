"""Notices within seconds that the data directory has left its path, or that it or some of its files were deleted.

The node's writes still succeed then, since they go to what it has opened. But a restart would not find them.

The check reads no contents and writes nothing. It has a thread of its own, since it hangs if the file system does.
"""

import logging
from collections.abc import Callable
from typing import Final

from raftkv.common.protocol.shortages import DIRECTORY_DELETED, DIRECTORY_DELETED_ADVICE
from raftkv.common.system import timed_waits
from raftkv.common.system.threads import new_thread
from raftkv.core.replica.inputs import DirectoryLost, Input, Wake
from raftkv.core.storage.interface import DirectoryMoved, LogStorage

log = logging.getLogger("raftkv")

_INTERVAL_S: Final = 1.0


class DirectoryMonitor:
    """Acts only on what two checks in a row have found. So it lets `rm -r` finish, which would fail if the node made
    its files again, and it tolerates a mount or a symbolic link that is renewed."""

    def __init__(self, storage: LogStorage, delegate: Callable[[Input], None]) -> None:
        self._storage = storage
        self._delegate = delegate
        self._had_moved = False
        self._had_lost_files = False
        self._stopped = timed_waits.event()

    def start(self) -> None:
        new_thread("directory", self._run).start()

    def close(self) -> None:
        """End the checks, without waiting for one that may hang."""
        self._stopped.set()

    def _run(self) -> None:
        while not self._stopped.wait(_INTERVAL_S):
            if self._storage.is_deleted():
                # The node keeps running, since its memory may be the last copy of the data.
                self._delegate(DirectoryLost())
                log.critical("%s; %s", DIRECTORY_DELETED, DIRECTORY_DELETED_ADVICE)
                return
            self._check()

    def _check(self) -> None:
        try:
            self._storage.refuse_moved()
        except DirectoryMoved:
            if self._had_moved:
                raise
            self._had_moved = True
            return
        self._had_moved = False
        has_lost_files = self._storage.damage.has_lost_files()
        if has_lost_files and self._had_lost_files:
            self._storage.damage.report_lost_files()
            self._delegate(Wake())
        self._had_lost_files = has_lost_files
