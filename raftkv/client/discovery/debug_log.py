"""Logs a client's search for the leader, its retries and its reconnections at the level DEBUG.

Most of these events happen under the client's lock, where the program's log handlers must not run. So the lines wait in
a queue for the worker's thread. A call that succeeds at its first attempt never gets here.

A line may have addresses, numbers and status codes, but no text of a refusal: that can name a key or a user.
"""

import logging
from collections import deque
from contextlib import suppress
from typing import Final

from raftkv.client.access.relay import RelayAddress
from raftkv.client.runtime.worker import Worker
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError

_LOG: Final = logging.getLogger("raftkv.client.connection")


class DebugLog:
    """Queues log lines, which the worker's thread passes to `logging`. Safe from any thread."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._lines: deque[tuple[str, tuple[object, ...]]] = deque()

    def add(self, text: str, *arguments: object) -> None:
        """Queue a line. The arguments are those of `logging.debug`."""
        if _LOG.isEnabledFor(logging.DEBUG):
            shown = (f"{each} (relay)" if isinstance(each, RelayAddress) else each for each in arguments)
            self._lines.append((text, tuple(shown)))
            self._worker.post(self.flush)

    def flush(self) -> None:
        """Pass the queued lines to the handlers. The caller must not hold the client's lock."""
        with suppress(IndexError):  # another thread has taken the last line
            while self._lines:
                text, arguments = self._lines.popleft()
                _LOG.debug(text, *arguments)


def loggable(status: RpcError) -> str:
    """Describe how a stream has ended. Only a failure of the connection or the member is given with its details."""
    if status.code is StatusCode.UNAVAILABLE:
        return f"UNAVAILABLE ({' '.join(status.details.split())})"
    return status.code.name
