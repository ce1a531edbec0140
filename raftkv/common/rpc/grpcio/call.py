"""The server's side of a gRPC call on grpcio, with the interface of `raftkv.common.rpc.call.Call`.

One thread runs grpcio's coroutines for all calls, and must never wait. So everything that a method does runs in the
method's loop (rpc/loop.py), as with the built-in transport: requests that arrive together share a write to the disk,
and a heartbeat does not wait for one.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, cast
from urllib.parse import unquote

import grpc

from raftkv.common.rpc import StatusCode, frames
from raftkv.common.rpc.call import DISCARD, Call, Receiver, fail_call
from raftkv.common.rpc.connection import RpcMethod
from raftkv.common.rpc.errors import TRAILER, RpcError
from raftkv.common.rpc.headers import RequestHeaders, shortened
from raftkv.common.rpc.loop import Loop
from raftkv.common.rpc.sockets.accounts import MEMBERS, Account
from raftkv.common.rpc.sockets.ports import SHARED
from raftkv.common.rpc.sockets.sources import Source
from raftkv.common.rpc.tls.names import Certificate

type _Response = tuple[bytes, Callable[[], None] | None]


class GrpcioCall:
    """One call on grpcio. Only grpcio's thread runs `run` and the other coroutines. For the other methods see
    `Call`."""

    port = SHARED

    def __init__(self, path: str, context: Any, loop: Loop, note_bug: Callable[[BaseException], None]) -> None:
        fields = {
            name.encode(): value if isinstance(value, bytes) else value.encode()
            for name, value in context.invocation_metadata() or ()
        }
        self.request = RequestHeaders(path, context.time_remaining(), "identity", fields)
        self.path = path
        self.account = MEMBERS
        self.code = StatusCode.CANCELLED
        self.receiver: Receiver = DISCARD
        self.is_member = False
        """Whether the caller has proved to be a member. Only `GrpcioPeers` sets this."""
        self._auth_context: Mapping[str, Sequence[bytes]] = context.auth_context()
        self.common_name = b"".join(self._shown("x509_common_name")).decode(errors="replace")
        self.is_ending = self.is_over = False
        self._peer = unquote(context.peer().partition(":")[2])
        has_certificate = bool(self._shown("x509_pem_cert"))
        has_tls = b"ssl" in self._shown("transport_security_type")
        self.source = Source(self._peer.rpartition(":")[0], has_certificate, has_tls and not has_certificate)
        self._began = time.monotonic()
        self._context = context
        self._loop = loop
        self._note_bug = note_bug
        self._events = asyncio.get_running_loop()
        self._task = asyncio.current_task()
        self._responses = asyncio.Queue[_Response | None]()
        """The responses to send. None marks the end of the call."""
        self._may_read = asyncio.Event()
        self._details = ""
        self._had_no_effect = False
        self._lock = threading.Lock()  # guards `is_ending`, `is_over` and the rest
        self._callbacks: list[Callable[[], None]] = []
        self._unsent = 0
        self._held = 0

    # ---- in grpcio's thread ------------------------------------------------------------------------------------------

    async def run(self, method: RpcMethod) -> None:
        """Serve the call until it ends: start `method`, read the requests, and send the responses."""
        self._submit(partial(self._begin, method))
        reading = asyncio.create_task(self._read())
        try:
            while (response := await self._responses.get()) is not None:
                data, sent = response
                await self._context.write(data)
                with self._lock:
                    self._unsent -= len(data)
                if sent is not None:
                    self._submit(sent)
        except asyncio.CancelledError, grpc.aio.BaseError:  # one side has cancelled it, or the connection has ended
            self.code = StatusCode.CANCELLED
        finally:
            reading.cancel()
            with self._lock:
                self.is_ending = self.is_over = True
            self._responses = asyncio.Queue()  # the functions of unsent responses would keep the call in a cycle
            self._submit(self._end)
        self._context.set_code(grpc.StatusCode[self.code.name])
        if self._details:
            self._context.set_trailing_metadata(((TRAILER, "none" if self._had_no_effect else "unknown"),))
        self._context.set_details(shortened(self._details))

    async def _read(self) -> None:
        """Read a request only when the receiver has processed the one before. Until then, grpcio's flow control makes
        the client wait."""
        with suppress(grpc.aio.BaseError):
            while isinstance(data := await self._context.read(), bytes):
                self._may_read.clear()
                self.hold(1)
                self._submit(partial(self._take, data))
                await self._may_read.wait()
            self._submit(lambda: self.receiver.closed())

    def _submit(self, work: Callable[[], None]) -> None:
        self._loop.submit(partial(self.attempt, work))

    # ---- in the method's loop ----------------------------------------------------------------------------------------

    def _begin(self, method: RpcMethod) -> None:
        try:
            self.receiver = method.begin(cast(Call, self))
        except RpcError as error:
            fail_call(self, error)

    def _take(self, data: bytes) -> None:
        if not self.is_ending:
            self.receiver.received(data)
        self.release(1)

    def _end(self) -> None:
        callbacks, self._callbacks = self._callbacks, []
        self.receiver = DISCARD
        for callback in callbacks:
            self.attempt(callback)

    def widen_window(self) -> None:
        """Do nothing, since grpcio adapts its flow-control windows to the link by itself."""

    def charge_to(self, account: Account) -> None:
        self.account = account

    def move(self, loop: Loop) -> None:
        self._loop = loop

    # ---- from any thread ---------------------------------------------------------------------------------------------

    def peer(self) -> str:
        return self._peer

    @property
    def certificate(self) -> Certificate:
        """The names in the client's verified certificate."""
        kinds = {"DNS": "peer_dns", "IP Address": "peer_ip"}
        names = [(kind, name.decode(errors="replace")) for kind, key in kinds.items() for name in self._shown(key)]
        return {"subject": [[("commonName", self.common_name)]], "subjectAltName": names}

    @property
    def chain_pem(self) -> bytes:
        """The certificates that the client has presented."""
        return b"".join((*self._shown("x509_pem_cert"), *self._shown("x509_pem_cert_chain")))

    @property
    def is_resumed(self) -> bool:
        return b"true" in self._shown("ssl_session_reused")

    def _shown(self, name: str) -> Sequence[bytes]:
        return self._auth_context.get(name, ())

    def metadata(self, name: str) -> str:
        return self.request.fields.get(name.encode(), b"").decode("latin-1")

    def time_remaining(self) -> float | None:
        timeout = self.request.timeout
        return None if timeout is None else self._began + timeout - time.monotonic()

    def is_active(self) -> bool:
        return not self.is_over

    @property
    def is_open(self) -> bool:
        return not self.is_over

    def sever(self) -> None:
        self.finish(StatusCode.UNAVAILABLE, "the client's certificate is no longer trusted")

    def attempt(self, work: Callable[[], None]) -> None:
        try:
            work()
        except Exception as bug:
            self._note_bug(bug)
            self.cancel()

    def add_callback(self, callback: Callable[[], None]) -> bool:
        with self._lock:
            if not self.is_over:
                self._callbacks.append(callback)
            return not self.is_over

    def hold(self, size: int) -> None:
        with self._lock:
            self._held += size

    def release(self, size: int) -> None:
        with self._lock:
            self._held -= size
            if not self._held:
                self._events.call_soon_threadsafe(self._may_read.set)

    def takes(self, size: int) -> bool:
        return self._unsent + size <= frames.EARLY_BYTES

    def send(self, data: bytes, sent: Callable[[], None] | None = None) -> None:
        with self._lock:
            if not self.is_ending:
                self._unsent += len(data)
                self._events.call_soon_threadsafe(self._responses.put_nowait, (data, sent))

    def respond(self, data: bytes) -> None:
        self._finish(StatusCode.OK, "", data)

    def finish(self, code: StatusCode = StatusCode.OK, details: str = "", had_no_effect: bool = False) -> None:
        self._finish(code, details, None, had_no_effect)

    def _finish(self, code: StatusCode, details: str, last: bytes | None, had_no_effect: bool = False) -> None:
        with self._lock:
            if not self.is_ending:
                self.is_ending = True
                self.code = code
                self._details = details
                self._had_no_effect = had_no_effect
                if last is not None:
                    self._events.call_soon_threadsafe(self._responses.put_nowait, (last, None))
                self._events.call_soon_threadsafe(self._responses.put_nowait, None)

    def cancel(self) -> None:
        self.is_ending = True
        self._events.call_soon_threadsafe(self._interrupt)

    def _interrupt(self) -> None:
        if self._task is not None and not self.is_over:
            self._task.cancel()
