"""A client's connection to the server.

A loop (loop.py) is a thread that reads many connections, and passes the clients' requests to the methods. The server's
acceptor loop reads each new connection. At the first call, the connection moves to the loop of the called method. The
first bytes of the connection show whether the client speaks TLS, HTTP/2 or HTTP/1.1.
"""

import socket
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import Any, Final, Protocol

from raftkv.common.rpc import StatusCode, frames
from raftkv.common.rpc.call import DISCARD, Call, Http2Connection, Receiver, fail_call
from raftkv.common.rpc.counting.limits import Limits
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.frames import ProtocolError, frame
from raftkv.common.rpc.headers import RequestHeaders, attach, begin_response, end_with
from raftkv.common.rpc.http2 import ERROR, Event
from raftkv.common.rpc.loop import Loop
from raftkv.common.rpc.sockets.accounts import Account
from raftkv.common.rpc.sockets.ports import SHARED, Audience, Port
from raftkv.common.rpc.tls.members import MEMBER
from raftkv.common.rpc.tls.secure_socket import SecureSocket
from raftkv.common.rpc.tls.server import ServerTls
from raftkv.common.system.portable import DONT_WAIT
from raftkv.common.system.sockets import AF_UNIX, tune

_IDLE_PROBES: Final = {"TCP_KEEPIDLE": 10, "TCP_KEEPINTVL": 10, "TCP_USER_TIMEOUT": 30_000}
"""These options end a connection about 30 s after the client's machine has failed."""
_READ_BYTES: Final = 1 << 16
_BULK_READ_BYTES: Final = 1 << 19
"""The number of bytes to ask for if the previous read has filled its buffer. Always using so large a buffer would make
small requests slower to read."""
_EARLY_BYTES: Final = 1000
"""A connection that sends more bytes than this before its first call is not from a member of the cluster. It moves to
the loop for clients (`ConnectionHost.default_loop`), because the server's acceptor loop is reserved for members."""
_MAX_PIPELINED_BYTES: Final = 1 << 20
"""How much an HTTP/1.1 client may send while it waits for a response. The server keeps this data in memory until it
has responded."""
_TOO_MANY: Final = "429 Too Many Requests"
_TLS_HANDSHAKE: Final = b"\x16\x03"
_METHODS: Final = "GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PATCH"
_HTTP1: Final = tuple(f"{empty_line}{method} ".encode() for empty_line in ("", "\r\n") for method in _METHODS)
"""How a request of HTTP/1.1 begins."""
PROBES: Final = {path: f"RAFTKV PROBE {path}\n".encode() for path in ("/livez", "/readyz")}
"""Path of a health check -> the bytes that a program on the server's machine sends to request that page. This works
even if clients need certificates, since a health check may have no certificate that the server accepts."""
_PROBE_REQUESTS: Final = {words: f"GET {path} HTTP/1.0\r\n\r\n".encode() for path, words in PROBES.items()}
"""Probe -> the request that it stands for. It uses HTTP/1.0, so that the server reads no further request."""
_BEGINNINGS: Final = (*_HTTP1, MEMBER, *_PROBE_REQUESTS)


@dataclass(frozen=True, slots=True)
class RpcMethod:
    """The handler for calls to one path."""

    begin: Callable[[Call], Receiver]
    """Handles a new call, on the thread that reads the connection. It may respond at once. Raises RpcError."""
    loop: Loop | None = None
    """The loop that reads its clients' connections; None: the server's acceptor loop."""
    is_long: bool = False
    """Whether its calls may stay open for as long as the client likes."""


class ConnectionHost(Protocol):
    """The connection's server."""

    default_loop: Loop | None
    handshake_loop: Loop | None
    tls: ServerTls | None
    """None: the server has no certificate."""
    pinged: dict[ServerConnection, None]
    """Connections with a delayed response to a ping. The server sends these responses every 0.1 s."""

    def find(self, path: str) -> RpcMethod | None: ...

    def find_page(self, path: str) -> RpcMethod | None:
        """Return the handler for a request of HTTP/2 that is not gRPC; None if only gRPC is allowed at this path."""

    def refusal_at(self, audience: Audience, request: RequestHeaders) -> str:
        """Why a gRPC call is not served at a port for this audience; empty if it is."""

    def speak_http1(self, connection: ServerConnection) -> Receiver:
        """Return the handler for an HTTP/1.1 client. It gets the bytes as they arrive. If it has a method
        `half_closed`, that is called when the client sends no more, and the connection stays open until `leave`."""

    def note_bug(self, bug: Exception) -> None:
        """Report an exception that a request caused. The caller then closes the client's connection."""

    def admit(self, connection: ServerConnection, request: RequestHeaders | None) -> str:
        """Decide whether the connection may stay in the loop to which it has moved. `request` caused the move; it is
        None if the cause was another, such as a TLS handshake or HTTP/1.1. Returns why the connection has to be closed,
        or an empty string if it may stay."""

    def forget(self, connection: ServerConnection) -> None:
        """Remove a connection that has ended."""


class Http1Refusal:
    """Tells an HTTP/1.1 client why this port does not serve it."""

    def __init__(
        self,
        connection: ServerConnection,
        text: str = "This port speaks gRPC, which needs HTTP/2.",
        status: str = "400 Bad Request",
    ) -> None:
        self._connection = connection
        self._text = text
        self._status = status

    def received(self, data: bytes) -> None:
        self._connection.write(
            f"HTTP/1.1 {self._status}\r\nContent-Type: text/plain\r\nConnection: close\r\n"
            f"Content-Length: {len(self._text) + 1}\r\n\r\n{self._text}\n".encode()
        )
        self._connection.leave()

    def closed(self) -> None: ...


class _Refusing:
    """Takes the place of the server for a connection that is not accepted, and responds to each call with the reason.
    If it closed the connection instead, grpcio would connect again at once, without end."""

    tls: ServerTls | None = None
    handshake_loop: Loop | None = None

    def __init__(self, host: ConnectionHost, reason: str, attachment: bytes = b"") -> None:
        self.default_loop = host.default_loop
        self.speak_http1 = host.speak_http1
        self.pinged = host.pinged
        self.note_bug = host.note_bug
        self.admit = host.admit
        self.forget = host.forget
        self._reason = reason
        self._attachment = attachment

    def find(self, path: str) -> RpcMethod:
        return RpcMethod(self._refuse, self.default_loop)

    def find_page(self, path: str) -> RpcMethod:
        return self.find(path)

    def refusal_at(self, audience: Audience, request: RequestHeaders) -> str:
        return ""  # `find` refuses the call instead, and adds the attachment

    def _refuse(self, call: Call) -> Receiver:
        if call.request.is_grpc:
            call.finish_with(end_with(StatusCode.PERMISSION_DENIED, self._reason) + attach(self._attachment))
            return DISCARD
        body = b"" if call.metadata(":method") == "HEAD" else f"{self._reason}\n".encode()
        call.send_plain(begin_response(400, [("content-type", "text/plain")]), body, is_last=True)
        return DISCARD


class ServerConnection(Http2Connection):
    def __init__(
        self,
        connected: socket.socket,
        peer: str,
        origin: Account,
        port: Port,
        limits: Limits,
        host: ConnectionHost,
        loop: Loop,
        now: float,
    ) -> None:
        super().__init__(connected, peer, limits)
        self.loop = loop
        self.heard_at = now
        """When the client last sent or took data, or an HTTP/1.1 response began or ended (time.monotonic)."""
        self.received_bytes = 0
        self._read_bytes = _READ_BYTES
        self.asked_at = 0.0
        """When the client was last pinged."""
        self.is_going_away = False
        """The server is about to stop."""
        self._host = host
        self.port = port
        self.origin = origin
        """Counts the connections and the memory of all clients at this client's address (sockets/accounts.py)."""
        self._opening: RequestHeaders | None = None
        """The request for which the connection moves to another loop."""
        self._is_settled = False
        """The connection's final loop has been chosen."""
        self._next_loop: Loop | None = None
        """The loop that takes over from the next event on."""
        self._is_moving = False
        """The old loop no longer watches the connection, and the next one does not yet."""
        self._beginning: bytes | None = b""
        """The bytes received so far; None once they have shown which protocol the client speaks."""
        self._plain: Receiver | None = None
        """The handler of an HTTP/1.1 client."""
        self._early_bytes = 0
        """The number of bytes that arrived before the first call or, with HTTP/1.1, while the client waits for a
        response."""
        self._is_leaving = False
        """The server is closing the connection, and ignores what still arrives."""
        self._is_responding = False
        self._is_paused = False
        """Whether the connection is not read, because its HTTP/1.1 request waits at the `LargeRequestLimiter`."""
        self._is_half_closed = False
        """The HTTP/1.1 client sends no more, but may still read its responses (RFC 9112, section 9.6)."""

    def fileno(self) -> int:
        return self.socket.fileno()

    # ---- from any thread ---------------------------------------------------------------------------------------------

    @property
    def has_calls(self) -> bool:
        """Whether the client waits for the server. If not, the connection may be closed to make room for another.
        A half-closed connection does not count: most are from clients that have given up, and they would pile up in
        an outage."""
        return bool(self.http2.streams) or ((self._is_responding or self._is_paused) and not self._is_half_closed)

    @property
    def speaks_http2(self) -> bool:
        return self._beginning is None and self._plain is None

    def write(self, data: bytes, sent: Callable[[], None] | None = None) -> None:
        """Send bytes as they are. For `sent` see `Call.send`."""
        with self.lock:
            self.out.write(data, sent)
        self.push()

    def set_responding(self, is_responding: bool) -> None:
        """Set whether an HTTP/1.1 client waits for a response. Meanwhile its silence does not end the connection."""
        self._is_responding = is_responding
        self.heard_at = time.monotonic()

    def set_paused(self, is_paused: bool) -> None:
        """Stop or resume reading an HTTP/1.1 connection."""
        self._is_paused = is_paused
        self.heard_at = time.monotonic()
        # The kernel's buffer takes the node's memory too, and may have grown to several megabytes.
        size = _READ_BYTES if is_paused else _BULK_READ_BYTES
        tune(self.socket, socket.SOL_SOCKET, "SO_RCVBUF", size)
        self._await_writable()

    def submit(self, work: Callable[[], None]) -> None:
        self.loop.submit(work)

    def check_liveness(self, now: float, silence_s: float) -> None:
        """Ping a silent client if it has open calls, or if data for it is still unsent. If it does not respond, end its
        calls, and if there is such data, close the connection. An HTTP/2 connection without calls stays open, so that a
        client can use it again after a long suspension. With HTTP/1.1, or before the protocol is known, an idle
        connection is closed after `2 * silence_s`. Calls that are all idle stay while the client's machine responds."""
        silence = now - self.heard_at
        is_greeted = self.speaks_http2 and not self._is_leaving
        if silence < silence_s or (is_greeted and not self.has_calls and not self.out.is_blocked):
            return
        if self._is_half_closed:
            if silence > 2 * silence_s:  # a client that has gone looks the same
                self.submit(self.end)
        elif not is_greeted:
            may_end = self._is_leaving or not (self._is_responding or self._is_paused or self._has_unread())
            if silence > 2 * silence_s and may_end:
                self.break_off()
        elif self.asked_at <= self.heard_at:  # on a coarse clock, the response has the same time as the ping
            self.asked_at = now
            if self._has_only_idle_calls():
                for option, value in _IDLE_PROBES.items():
                    tune(self.socket, socket.IPPROTO_TCP, option, value)
            self.write(frame(frames.PING, 0, 0, b"alive ? "))
        elif now - self.asked_at >= silence_s and not (self._has_only_idle_calls() or self._has_unread()):
            if self.out.is_blocked:
                self.break_off()
            for call in [*self.http2.streams.values()]:
                call.end_early(StatusCode.UNAVAILABLE, "the client has not responded to a ping")

    def _has_only_idle_calls(self) -> bool:
        """Whether all calls are idle, so that they may stay open without a response to a ping. A blocking client reads
        nothing between its requests, so it can't respond to one."""
        if self.out.is_blocked or not hasattr(socket, "TCP_USER_TIMEOUT"):
            return False
        calls = [*self.http2.streams.values()]
        if any(call.part or call.ticket for call in calls):
            return False
        return all(getattr(getattr(call, "receiver", None), "is_idle", False) for call in calls)

    def _has_unread(self) -> bool:
        """Whether data has arrived that the loop has not read. Without this check, all clients would seem silent after
        a hanging disk has blocked the loop for long."""
        with suppress(OSError):
            return bool(self.socket.recv(1, socket.MSG_PEEK | DONT_WAIT))
        return False

    def go_away(self, is_last: bool) -> None:
        """Ask the client to begin no more calls. Calls that it has already sent are still accepted, unless
        `is_last`."""
        self.is_going_away = True
        if not self.speaks_http2:
            return
        with self.lock:
            if self.http2.is_leaving:
                # The final GOAWAY has been written. Refused calls may have raised `last_id` since, and a later GOAWAY
                # must not name a higher id.
                return
            self.http2.is_leaving = is_last
            last = self.http2.last_id if is_last else frames.LARGEST_WINDOW
            self.out.write(frames.goaway(last, frames.NO_ERROR))
        self.push()

    def dismiss(self, last_id: int | None = None, why: str = "") -> bool:
        """Tell the client that no call after `last_id` was accepted, and close the connection when this message has
        been sent, perhaps after this method has returned. If the client does not read, or does not speak HTTP/2, close
        the connection at once. Without `last_id`, dismiss the client only if it has no open calls. Returns whether the
        client was dismissed."""
        with self.lock:
            if last_id is None:
                if self.has_calls:  # the connection's loop has just received a call
                    return False
                last_id = self.http2.last_id
            is_heard = self.speaks_http2 and not self.out.is_blocked
            if is_heard:
                self.http2.is_leaving = True
                self.out.write(frames.goaway(last_id, frames.NO_ERROR, why))
                self.out.after(self.break_off)
        if is_heard:
            self.push()
        else:
            self.break_off()
        return True

    def acknowledge_late_ping(self) -> None:
        with self.lock:
            self.http2.acknowledge_late_ping()
        self.push()

    def leave(self) -> None:
        """Send the remaining data, then shut down the sending side, so that the client can read all of it."""
        self._is_leaving = True
        with self.lock:
            self.out.after(self._shut)
        self.push()

    def _shut(self) -> None:
        with suppress(OSError):
            self.socket.shutdown(socket.SHUT_WR)
        if self._is_half_closed:
            self.submit(self.end)

    def _await_writable(self) -> None:
        loop = self.loop
        loop.submit(lambda: self._watch_writing(loop))

    # ---- by the loop's thread ----------------------------------------------------------------------------------------

    def _watch_writing(self, loop: Loop) -> None:
        # If the connection is moving, `_arrive` calls this method again in the next loop.
        if loop is self.loop and not self._is_moving and not self._is_closed:
            loop.watch_writing(self, self.out.is_blocked, not (self._is_paused or self._is_half_closed))

    def can_write(self) -> None:
        self.heard_at = time.monotonic()  # the client reads, even if its response to a ping takes long
        self.loop.watch_writing(self, False, not (self._is_paused or self._is_half_closed))
        self.resume()

    def can_read(self, now: float) -> None:
        loop = self.loop
        try:
            data = self.socket.recv(self._read_bytes)
        except BlockingIOError:
            return
        except OSError:
            self.end()
            return
        if not data:
            self._take_end_of_input()
            return
        self.received_bytes += len(data)
        # Only for members: a client could send thousands of requests at once, and delay the others.
        is_bulk = len(data) >= _READ_BYTES and not self.account.is_limited
        self._read_bytes = _BULK_READ_BYTES if is_bulk else _READ_BYTES
        if self._is_leaving or self.is_broken:
            return  # data is read only to notice the end of the connection
        self.heard_at = now
        self.is_reading = True
        # While `is_reading` is set, responses that may wait (see `push`) are only written to `out`, and sent below.
        # `before` is the number of bytes written so far, without responses to pings and the like. If this number has
        # grown afterwards, there is a response to send. Data that is already in `out` may be a response too, and -1
        # makes sure that it is sent.
        before = -1 if self.out.parts else self.out.written - self.http2.acknowledged
        try:
            if self._beginning is None:
                self._take(data)
            else:
                self._greet(data)
        except Exception as bug:
            self._handle_bug(bug)
        self.is_reading = False
        if self.http2.late_ping_ack:
            self._host.pinged[self] = None
        if self.out.parts or self.out.due:
            if self.out.due or self.out.written - self.http2.acknowledged > before:
                self.push()
            else:  # only acknowledgements: sent after the loop's work, which may add a response to them
                loop.after_work.append(self.push)

    def _take_end_of_input(self) -> None:
        half_closed = getattr(self._plain, "half_closed", None)
        if half_closed is None or self._is_half_closed or self.is_broken:
            self.end()
            return
        self._is_half_closed = True
        self._watch_writing(self.loop)
        self.call(self.leave if self._is_leaving else half_closed)

    def call(self, function: Callable[..., None], *arguments: Any) -> None:
        """Call the function. An exception in it ends only this client's connection."""
        try:
            function(*arguments)
        except Exception as bug:
            self._handle_bug(bug)

    def _handle_bug(self, bug: Exception) -> None:
        self._host.note_bug(bug)
        self.break_off()

    def end(self) -> None:
        """Close the connection, and end all its calls."""
        if self._is_closed:
            return
        self.loop.forget(self)
        self.close()
        self._host.forget(self)
        with self.lock:
            self.http2.disconnect()
        for call in [*self.http2.streams.values()]:
            call.end()
        if (plain := self._plain) is not None:
            self._plain = DISCARD  # the handler refers to the connection
            self.call(plain.closed)

    @property
    def is_in_handshake(self) -> bool:
        """Whether a client has begun TLS, and sent nothing through it yet."""
        return self._beginning is not None and isinstance(self.socket, SecureSocket) and not self.is_member

    def _greet(self, data: bytes) -> None:
        assert self._beginning is not None
        beginning = self._beginning + data
        size = len(frames.PREFACE)
        tls = self._host.tls
        if tls is not None and tls.needs_more(self.socket, beginning, self.port):
            self._beginning = beginning
        elif tls is not None and (secure := tls.accept(self.socket, beginning, self.port)) is not None:
            self._beginning = b""
            self.socket = secure
            if not secure.is_member:
                self._next_loop = self._host.handshake_loop  # only until the first request
            self._go_on(lambda: self.can_read(self.heard_at))
        elif beginning[:size] == frames.PREFACE:
            self._beginning = None
            with self.lock:
                self.http2.greet()
            if tls is not None and (refusal := tls.refusal(self.socket, self.port)).reason:
                self._host = _Refusing(self._host, refusal.reason, refusal.attachment)
            self._take(beginning[size:])
            self.push()
        elif beginning in _PROBE_REQUESTS:
            if self._is_local():
                self._speak_http1(_PROBE_REQUESTS[beginning], "")
            else:
                self.end()
        elif frames.PREFACE.startswith(beginning) or any(word.startswith(beginning) for word in _BEGINNINGS):
            self._beginning = beginning
        elif beginning.startswith(_HTTP1):
            self._speak_http1(beginning, "" if tls is None else tls.refusal(self.socket, self.port).reason)
        elif beginning.startswith(_TLS_HANDSHAKE) and self.port.is_for_clients:
            # Respond with an error instead of closing: the client could not tell a closed connection from a proxy that
            # has lost its node.
            self._speak_http1(beginning, "this port has no TLS")
        else:
            self.end()

    def _speak_http1(self, data: bytes, refusal: str) -> None:
        self._beginning = None
        self._plain = plain = Http1Refusal(self, refusal) if refusal else self._host.speak_http1(self)
        self._go_on(lambda: plain.received(data))

    def _is_local(self) -> bool:
        """Whether the client is on this machine and uses no TLS: the socket is a Unix socket, or both of its ends have
        the same IP address."""
        with suppress(OSError):
            if isinstance(self.socket, socket.socket):
                is_unix = self.socket.family == AF_UNIX
                return is_unix or bool(self.socket.getpeername()[0] == self.socket.getsockname()[0])
        return False

    def _take(self, data: bytes) -> None:
        if self._plain is not None:
            self._early_bytes = self._early_bytes + len(data) if self._is_responding else 0
            if self._early_bytes > _MAX_PIPELINED_BYTES:
                self.end()
            else:
                self._plain.received(data)
            return
        with self.lock:
            events = self.http2.receive(data)
        self._dispatch(iter(events))
        if not self.http2.last_id and not self._is_closed:
            self._early_bytes += len(data)
            if self._early_bytes > _EARLY_BYTES and self._host.default_loop is not None:
                self.move(self._host.default_loop)
                self._go_on(lambda: None)

    def _dispatch(self, events: Iterator[Event]) -> None:
        for event in events:
            kind, call, value, is_end = event
            if kind == frames.DATA:
                call.take(value, is_end)
            elif kind == frames.HEADERS:
                method = self._find(value)
                loop = self._host.default_loop if method is None else method.loop
                if not self._is_settled and loop is not None:
                    events = chain((event,), events)
                    self._opening = value
                    self.move(loop)
                else:
                    call.begin(value)
                    call.receiver = self._begin(call, method)
                    if call.is_over:  # `Call.end` may have dropped the receiver before it was set
                        call.receiver = DISCARD
                    if is_end:
                        call.receiver.closed()
            elif kind == frames.RST_STREAM:
                call.give_up()
            elif kind == ERROR:
                self._refuse(value)
            if self._next_loop is not None:
                self._go_on(partial(self._dispatch, events))
                return

    def _find(self, request: RequestHeaders) -> RpcMethod | None:
        host = self._host
        if not request.is_grpc:
            return host.find_page(request.path)
        if self.port is not SHARED and (refusal := host.refusal_at(self.port.audience, request)):
            host = _Refusing(host, refusal)
        return host.find(request.path)

    def _refuse(self, error: ProtocolError) -> None:
        """Close the connection of a client that violates the protocol."""
        if self.out.is_blocked:
            self.end()
        else:
            self.write(frames.goaway(self.http2.last_id, error.code, str(error)))
            self.leave()
        for call in [*self.http2.streams.values()]:
            call.end()

    def _begin(self, call: Call, method: RpcMethod | None) -> Receiver:
        refusal = call.request.refusal
        if refusal:
            call.head = b""
            call.finish_with(refusal)
        elif refusal is not None:
            call.cancel(frames.PROTOCOL_ERROR)
        elif method is None and not call.request.is_grpc:
            call.head = b""
            call.finish_with(begin_response(415))
        elif method is None:
            call.finish(StatusCode.UNIMPLEMENTED, f"there is no method {call.path}")
        else:
            try:
                if method.is_long:
                    self._keep_open(call)
                return method.begin(call)
            except RpcError as error:
                fail_call(call, error)
        return DISCARD

    def _keep_open(self, call: Call) -> None:
        """Count a call that may stay open for long. If long calls take up much of the connection's limit on calls, the
        limit grows. Raises RpcError if the connection has too many long calls."""
        with self.lock:
            has_capacity = self.http2.keep_open(call)
        if not has_capacity:
            raise RpcError(StatusCode.RESOURCE_EXHAUSTED, "too many streams are open on this connection")

    def move(self, loop: Loop) -> None:
        """Let another loop take over the connection after the current event. A second `move` has no effect."""
        if not self._is_settled:
            self._is_settled = True
            self._next_loop = loop

    def _go_on(self, work: Callable[[], None]) -> None:
        """Call `work` in the next loop if the connection moves, and otherwise at once."""
        if self._next_loop is None:
            work()
        else:
            self.loop.forget(self)
            self._is_moving = True
            self.loop, self._next_loop = self._next_loop, None
            self.loop.submit(lambda: self._arrive(work))

    def _arrive(self, work: Callable[[], None]) -> None:
        if self._is_closed:
            return
        refusal = self._host.admit(self, self._opening)
        loop = self.loop
        loop.watch(self)
        self._is_moving = False
        if not refusal:
            self.call(work)
            self._watch_writing(loop)  # does nothing if the connection has moved again
        elif self._plain is not None:
            Http1Refusal(self, refusal, _TOO_MANY).received(b"")
        else:
            self.dismiss(0, refusal)
