"""The methods of a server, by path. There are three kinds:

bidirectional   gets each request at once, on the loop that reads the client's connection, and may respond at any time
unary           has one request and one response; runs on the loop, where it must not block, or in a worker thread
streaming       runs in a worker thread, iterates over the requests, and yields the responses
"""

import threading
from collections import deque
from collections.abc import Callable, Generator
from contextlib import closing
from queue import SimpleQueue
from typing import Any, Final, Self

from google.protobuf.message import DecodeError, Message

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import AnyCall, Call, Receiver, at_end, fail_call
from raftkv.common.rpc.connection import RpcMethod
from raftkv.common.rpc.counting.calls import Calls, Handler
from raftkv.common.rpc.counting.tally import Tally
from raftkv.common.rpc.errors import RpcError, no_effect
from raftkv.common.rpc.loop import Loop
from raftkv.common.rpc.messages import HEAD_BYTES
from raftkv.compiling import mypyc_attr

type Run = Callable[[Callable[[], None]], None]
"""Runs a function in a worker thread."""
_MAX_QUEUED: Final = 10_000
"""The most calls of a method that may wait for a thread, including cancelled ones."""
type Admit = Callable[[Call], None]
"""Counts a new call, or raises RpcError to reject it."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Methods:
    def __init__(self, note_bug: Callable[[BaseException], None]) -> None:
        """`note_bug` gets the exceptions that methods raise, except RpcError and DecodeError."""
        self._note_bug = note_bug
        self._methods: dict[str, RpcMethod] = {}
        self.find = self._methods.get
        self.tallies: dict[str, Tally] = {}
        """Path of a method -> the counts of its calls."""

    def add(self, path: str, method: RpcMethod) -> None:
        """Register a ready-made `RpcMethod`, replacing any other at this path. Its calls are not counted in
        `tallies`."""
        self._methods[path] = method

    def bidirectional(self, path: str, begin: Callable[[Call], Receiver], loop: Loop | None = None) -> None:
        """Register a bidirectional method. `begin` may raise RpcError. For `loop` see `RpcMethod`."""
        self._add(path, begin, loop, "bidi_stream")

    def _add(self, path: str, begin: Callable[[Call], Receiver], loop: Loop | None, kind: str) -> None:
        tally = self._tally(path, kind)

        def count(call: Any) -> Receiver:
            tally.count(call)
            return begin(call)

        self._methods[path] = RpcMethod(count, loop, is_long=True)

    def _tally(self, path: str, kind: str) -> Tally:
        return self.tallies.setdefault(path, Tally(kind))

    def unary[Request: Message](
        self,
        path: str,
        request_type: type[Request],
        handler: Callable[[Request, Call], Message | None],
        run: Run | None = None,
        calls: Calls | None = None,
        loop: Loop | None = None,
        kind: str = "unary",
    ) -> None:
        """Register a unary method. `handler` may raise RpcError. If it returns None, it responds later with
        `Call.respond`. Without `run`, it runs on the loop. `calls` limits the number of concurrent calls. `kind`
        is for metrics: `handler` may also send several messages."""
        method = _Unary(request_type, handler, run, calls, self._tally(path, kind), self.settle)
        self._methods[path] = RpcMethod(method.begin, loop, is_long=calls is not None and calls.are_long)

    def streaming(
        self,
        path: str,
        request_type: type[Message],
        handler: Callable[[BlockingStream, Call], Generator[Message]],
        run: Run,
        admit: Admit,
        loop: Loop | None = None,
    ) -> None:
        """Register a streaming method. `handler` may raise RpcError."""

        def carry_out(stream: BlockingStream, call: Any) -> None:
            try:
                with closing(handler(stream, call)) as responses:
                    for response in responses:
                        if not stream.send(response.SerializeToString()):
                            return
                call.finish()
            except BaseException as error:
                self.settle(call, request_type, error)

        queue = _bounded(run)

        def begin(call: Any) -> Receiver:
            admit(call)
            stream = BlockingStream(call)
            queue(lambda: carry_out(stream, call))
            return stream

        self._add(path, begin, loop, "server_stream")

    def settle(self, call: AnyCall, request_type: type[Message], error: BaseException) -> None:
        """End a call whose method has raised an exception."""
        match error:
            case DecodeError():
                call.finish(StatusCode.INVALID_ARGUMENT, f"this is no {request_type.DESCRIPTOR.name}")
            case RpcError():
                fail_call(call, error)
            case _:
                call.finish(StatusCode.UNKNOWN, "an unexpected error; the node's log has the details")
                self._note_bug(error)


def _bounded(run: Run) -> Run:
    """Limit the queue of `run`: raise RpcError if too many calls wait for a thread. A cancelled call no longer counts
    towards other limits, but stays in this queue. Without this limit, a client could fill the memory by cancelling its
    calls."""
    waiting: deque[None] = deque()

    def submit(work: Callable[[], None]) -> None:
        def start() -> None:
            waiting.pop()
            work()

        if len(waiting) >= _MAX_QUEUED:
            raise no_effect(StatusCode.RESOURCE_EXHAUSTED, "too many calls wait for a thread", "try again later")
        waiting.append(None)
        run(start)

    return submit


class _Unary:
    """A method with one request and one response. Most calls are of this kind. So, to save time, this class calls few
    functions and creates only one object for each call."""

    def __init__(
        self,
        request_type: type[Message],
        handler: Callable[[Any, Any], Message | None],
        run: Run | None,
        calls: Calls | None,
        tally: Tally,
        settle: Callable[[AnyCall, type[Message], BaseException], None],
    ) -> None:
        """For the arguments see `Methods.unary`. `settle` ends a call whose method has raised an exception."""
        self._request_type = request_type
        self._decode = request_type.FromString
        self._handler = handler
        self._queue = None if run is None else _bounded(run)
        self.calls = calls
        self.tally = tally
        self._settle = settle
        self.take: Handler = self._carry_out if run is None else self._submit

    def begin(self, call: AnyCall) -> Receiver:
        once = _Once(self, call)
        self.tally.begin(call)
        try:
            if self.calls is not None:
                self.calls.enter(call)
                once.is_counted = True
        finally:
            at_end(call, once.end)
        return once

    def _submit(self, data: bytes, call: AnyCall) -> None:
        assert self._queue is not None
        try:
            self._queue(lambda: self._carry_out(data, call))
        except RpcError as error:
            fail_call(call, error)

    def _carry_out(self, data: bytes, call: AnyCall) -> None:
        if not call.is_active():
            return  # it has ended while it waited, for example because the client has cancelled it
        try:
            response = self._handler(self._decode(data), call)
            if response is not None:
                call.respond(response.SerializeToString())
        except BaseException as error:
            self._settle(call, self._request_type, error)


class _Once:
    """Receives the request of a unary call, and counts the end of the call."""

    __slots__ = ("_call", "_has_request", "_method", "is_counted")

    def __init__(self, method: _Unary, call: AnyCall) -> None:
        self._method = method
        self._call = call
        self._has_request = False
        self.is_counted = False
        """The method's `Calls` object has counted this call."""

    def received(self, data: bytes) -> None:
        if self._has_request:
            return
        self._has_request = True
        method = self._method
        call = self._call
        if method.calls is None or not method.calls.has_to_wait(data, call, method.take):
            method.take(data, call)

    def closed(self) -> None:
        if not self._has_request:
            self._call.finish(StatusCode.UNIMPLEMENTED, "a call without a message")

    def end(self) -> None:
        """Count the end of the call."""
        method = self._method
        method.tally.end(self._call)
        if self.is_counted and method.calls is not None:
            method.calls.leave(self._call)


class BlockingStream:
    """An iterator over a call's requests, for one thread. It ends with the client's last request, or with the call.
    `send` waits until the response is sent, so that unsent responses can't accumulate."""

    def __init__(self, call: AnyCall) -> None:
        self._call = call
        self._requests: SimpleQueue[bytes | None] = SimpleQueue()
        self._sent = threading.Semaphore(0)
        at_end(call, self._call_ended)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> bytes:
        data = self._requests.get()
        if data is None:
            self._requests.put(None)  # for the next call of `__next__`
            raise StopIteration
        self._call.release(len(data) + HEAD_BYTES)
        return data

    def send(self, data: bytes) -> bool:
        """Send a response, and wait until `Call.send` reports it as sent. Returns False if the call has ended."""
        self._call.send(data, self._sent.release)
        self._sent.acquire()
        return self._call.is_active()

    def _call_ended(self) -> None:
        self._requests.put(None)
        self._sent.release()

    # ---- as the call's receiver --------------------------------------------------------------------------------------

    def received(self, data: bytes) -> None:
        self._call.hold(len(data) + HEAD_BYTES)  # the head is included, so that empty requests count too
        self._requests.put(data)

    def closed(self) -> None:
        self._requests.put(None)
