"""Counts the calls of a method for metrics."""

import threading
import time
from collections.abc import Callable
from functools import partial

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import AnyCall, at_end


class Tally:
    """The calls of one method."""

    def __init__(self, kind: str) -> None:
        self.kind = kind
        """"unary", "server_stream" or "bidi_stream"."""
        self.started = 0
        self.ended: dict[StatusCode, int] = {}
        self._lock = threading.Lock()
        """Guards `started` and `ended`, and lets only one thread at a time report a duration."""
        self.time_next: Callable[[float], None] | None = None
        """If set, this function gets the duration of the next call, in seconds. It is used for one call only, because
        measuring every call would slow down all calls."""

    def count(self, call: AnyCall) -> None:
        """Count a call that begins, and its end."""
        self.begin(call)
        at_end(call, partial(self.end, call))

    def begin(self, call: AnyCall) -> None:
        """Count a call that begins. `end` has to follow."""
        with self._lock:
            self.started += 1
        if self.time_next is not None:
            self._measure(call, self.time_next)

    def end(self, call: AnyCall) -> None:
        code = call.code
        with self._lock:
            self.ended[code] = self.ended.get(code, 0) + 1

    def _measure(self, call: AnyCall, report: Callable[[float], None]) -> None:
        self.time_next = None
        began = time.monotonic()

        def end() -> None:
            with self._lock:
                report(time.monotonic() - began)

        call.add_callback(end)
