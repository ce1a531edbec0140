"""Answers the requests of a bidirectional call in order, until the client has ended its side."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from typing import Any

from google.protobuf.message import DecodeError, Message

from raftkv.rpc.call import AnyCall
from raftkv.rpc.messages import HEAD_BYTES
from raftkv.server import failures
from raftkv.server.failures import Failure
from raftkv.server.methods import Reply


class OneByOne:
    """The next request begins when the answer is sent, so unsent answers can't accumulate."""

    def __init__(self, call: AnyCall, request_type: type[Message], method: Callable[[Any, Reply], object]) -> None:
        self._call = call
        self._request_type = request_type
        self._method = method
        self._lock = threading.Lock()  # guards the rest
        self._waiting: deque[bytes] = deque()
        self._steps = 0
        """The number of steps left of the current request. There are three, in any order: the method returns,
        `Call.send` returns, and the answer has been sent. After the last one, the next request begins. So it begins
        neither inside the method, where calls would nest ever deeper, nor inside `Call.send`, which may hold a lock."""
        self._is_closed = False
        self._has_ended = False

    def received(self, data: bytes) -> None:
        with self._lock:
            self._waiting.append(data)
            self._call.hold(len(data) + HEAD_BYTES)  # a client that sends too many requests has to wait
        self._go_on()

    def closed(self) -> None:
        with self._lock:
            self._is_closed = True
        self._go_on()

    def _go_on(self) -> None:
        """Process the waiting requests, unless one is in progress."""
        while (data := self._next()) is not None:
            self._call.release(len(data) + HEAD_BYTES)
            try:
                self._method(self._request_type.FromString(data), self._answered)
            except DecodeError:
                self._answered(failures.MALFORMED)
            with self._lock:
                self._steps -= 1  # the loop goes on if this was the last one

    def _next(self) -> bytes | None:
        with self._lock:
            if self._steps or self._has_ended:
                return None
            if self._waiting:
                self._steps = 3
                return self._waiting.popleft()
            self._has_ended = has_ended = self._is_closed
        if has_ended:
            self._call.finish()
        return None

    def _answered(self, outcome: object) -> None:
        if isinstance(outcome, Failure):
            with self._lock:
                self._has_ended = True
            self._call.finish(failures.STATUSES[outcome.status], outcome.text)
            return
        assert isinstance(outcome, Message)
        self._call.send(outcome.SerializeToString(), self._end_step)
        self._end_step()

    def _end_step(self) -> None:
        with self._lock:
            self._steps -= 1
        self._go_on()
