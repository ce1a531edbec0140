"""Responds to the requests of a bidirectional call in order, until the client has ended its side."""

import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from google.protobuf.message import DecodeError, Message

from raftkv.common.rpc.call import AnyCall, fail_call
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.messages import HEAD_BYTES
from raftkv.server.services import failures
from raftkv.server.services.methods import Respond


class OrderedStreamHandler:
    """Calls `method` for each request of a stream, and sends the responses in order. A request begins only when fewer
    than `at_once` earlier ones are pending or unsent, so unsent responses can't accumulate."""

    def __init__(
        self, call: AnyCall, request_type: type[Message], method: Callable[[Any, Respond], object], at_once: int = 1
    ) -> None:
        self._call = call
        self._request_type = request_type
        self._method = method
        self._at_once = at_once
        self._lock = threading.Lock()  # guards the rest
        self._waiting: deque[bytes] = deque()
        self._outcomes: deque[list[object]] = deque()
        """For each request that has begun, and whose response was not passed to the call: its outcome, or nothing
        yet."""
        self._unsent = 0
        """The number of requests that have begun, and whose responses have not been sent."""
        self._is_running = False
        """Whether a thread is in the loop of `_go_on`. Other calls of `_go_on` leave their work to that loop. So a new
        request begins neither inside `method`, where calls would nest ever deeper, nor inside `Call.send`, which may
        hold a lock."""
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
        with self._lock:
            if self._is_running:
                return
            self._is_running = True
        while (step := self._next_step()) is not None:
            step()

    def _next_step(self) -> Callable[[], None] | None:
        with self._lock:
            if self._has_ended:
                return None
            if self._outcomes and self._outcomes[0]:
                return partial(self._send, self._outcomes.popleft()[0])
            if self._waiting and self._unsent < self._at_once:
                self._unsent += 1
                self._outcomes.append([])
                return partial(self._begin, self._waiting.popleft(), self._outcomes[-1])
            if self._is_closed and not self._unsent:
                self._has_ended = True
                return self._call.finish
            self._is_running = False
            return None

    def _begin(self, data: bytes, outcome: list[object]) -> None:
        def respond(response: object) -> None:
            outcome.append(response)
            self._go_on()

        self._call.release(len(data) + HEAD_BYTES)
        try:
            self._method(self._request_type.FromString(data), respond)
        except DecodeError:
            respond(failures.MALFORMED)
        except RpcError as error:
            respond(error)

    def _send(self, outcome: object) -> None:
        if isinstance(outcome, RpcError):
            with self._lock:
                self._has_ended = True
            fail_call(self._call, outcome)
        else:
            assert isinstance(outcome, Message)
            self._call.send(outcome.SerializeToString(), self._sent)

    def _sent(self) -> None:
        with self._lock:
            self._unsent -= 1
        self._go_on()
