"""The client side of a long bidirectional gRPC call, on a connection of its own.

`send` never blocks. Messages sent before the connection is established wait until then. The stream's thread passes
incoming messages to a function at once. A slow function keeps the thread from reading, so TCP's flow control slows down
the server. After `hand_over` the stream has no thread, and its user reads.
"""

import errno
import math
import select
import socket
import ssl
import struct
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from types import BuiltinFunctionType
from typing import TYPE_CHECKING, Any, Final, cast

from raftkv.common.rpc import StatusCode, frames, headers, http2, messages
from raftkv.common.rpc.channel import Channel, ConnectionLost
from raftkv.common.rpc.errors import RpcError, no_effect
from raftkv.common.rpc.frames import frame
from raftkv.common.rpc.hpack import Decoder
from raftkv.common.rpc.http2 import ERROR, Http2
from raftkv.common.rpc.sockets import connecting
from raftkv.common.rpc.tls.secure_socket import Incomplete, SecureSocket
from raftkv.common.system.portable import (
    DONT_WAIT,
    PolledSocket,
    is_from_handler,
    is_green,
    needs_polling,
    release_if_held,
    start_thread,
    take_interrupts,
    wait_for,
)
from raftkv.common.system.sockets import allow_rebinding, describe, shut_down, tune
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.compiling import IS_COMPILED
from raftkv.version import __version__

if TYPE_CHECKING:
    from raftkv.common.rpc.tls.client import Connector

type Ended = Callable[[RpcError], None]
"""Gets the status with which a call has ended. It may be a constant: raise only `status.new()`."""

_NOT_CONNECTED: Final = socket.socket()
"""The socket of a stream that is not connected yet. It is closed, so that creating a stream needs no file descriptor,
and can't fail if there is none left."""
_NOT_CONNECTED.close()
_HANDED_OVER: Final[set[object]] = set()
"""Keeps the sockets of streams without a thread alive. Otherwise the garbage collector would close the socket of a
dropped client, which still needs it to end its session."""
_READ_BYTES: Final = 1 << 16
_MAX_READS: Final = 16
"""A `read` returns after this many pieces, so that a large response does not block an event loop."""
_CUT_S: Final = 3.0
_CUT_ROUND_TRIPS: Final = 8
"""The connection is closed if the other machine's TCP acknowledges no data for _CUT_S seconds plus this many round
trips."""
_HUNG_S: Final = 1.0
"""A server that accepts a connection and sends nothing for this long is avoided, if its name has other addresses."""
_PING_INTERVAL_S: Final = 300.0
"""The shortest time between two pings without a message in between. Servers and proxies close connections that ping
more often."""
_PROBES: Final = {"TCP_KEEPIDLE": 1, "TCP_KEEPALIVE": 1, "TCP_KEEPINTVL": 1, "TCP_KEEPCNT": 10}
"""TCP keep-alive, which is used while a response is late: it probes the other machine every second. Servers do not
count these probes as pings. Some systems lack some of these options."""
SLOWEST_BYTES_PER_S: Final = 64 << 10
"""If a transport does not show how much of a message has arrived, a long one gets the time that it needs at this
rate."""
_SLOWEST_FRAME_BYTES_PER_S: Final = 8 << 10
"""Even the built-in transport shows only whole frames. A frame gets the time that it needs at this rate."""
_WINDOW: Final = frames.LARGEST_WINDOW
_MAX_UNCLAIMED: Final = _WINDOW // 4
connect: Callable[[tuple[str, int], float], socket.socket] = connecting.connect
route: Callable[[str, float, Any], str] | None = None
"""See `set_dialer`."""
_TIMEVAL: Final = struct.Struct("@ll")
"""The system's struct timeval: seconds and microseconds."""
_NO_STATUS: Final = RpcError(StatusCode.INTERNAL, "the call was ended without a status")
_REASONS: Final = {
    frames.NO_ERROR: _NO_STATUS,
    frames.REFUSED_STREAM: no_effect(StatusCode.UNAVAILABLE, "the call was refused"),
    frames.CANCEL: RpcError(StatusCode.CANCELLED, "the call was cancelled by the server"),
    frames.ENHANCE_YOUR_CALM: RpcError(StatusCode.RESOURCE_EXHAUSTED, "the server is overloaded"),
    frames.INADEQUATE_SECURITY: RpcError(StatusCode.PERMISSION_DENIED, "the server wants a more secure connection"),
}


def set_dialer(
    connect_to: Callable[[tuple[str, int], float], socket.socket], route_to: Callable[[str, float, Any], str] | None
) -> None:
    """Say how all streams of this process connect, so that a test's cluster can cut connections. `connect_to` is like
    `connecting.connect`. grpcio connects by itself: `route_to` gets the address, the timeout and the `GrpcioStream`,
    and returns the address to connect to, or raises OSError."""
    global connect, route
    connect = connect_to
    route = route_to


def unseen_s(size: int, hides_progress: bool) -> float:
    """For how many seconds a message of `size` bytes may travel before its sender sees any of it arrive."""
    first_frame_s = min(size, http2.MAX_FRAME_BYTES) / _SLOWEST_FRAME_BYTES_PER_S
    return max(first_frame_s, size / SLOWEST_BYTES_PER_S) if hides_progress else first_frame_s


def ignore(*_: object) -> None:
    """Replaces the callbacks of a call that has ended. They refer to the call's owner, so only the garbage collector
    could free a call that kept them."""


class Stream(Channel):
    """Any thread may call `send` and `cancel`, which never block. The stream's own thread calls the functions
    `received` and `ended`, which should not raise. But if the system can't start this thread, the constructor calls
    `ended`."""

    _listen_s = 2.0
    _max_silent_intervals = 6
    """A response is late if this side waits for it and nothing has arrived for `_listen_s` seconds. Then the server
    gets a ping. If the silence lasts `_max_silent_intervals * _listen_s` seconds, the connection is closed."""

    def __init__(
        self,
        address: str,
        method: str,
        received: Callable[[bytes], None],
        ended: Ended,
        connect_s: float = 2.0,
        max_message_bytes: int = frames.LARGEST_WINDOW,
        silence_s: float | None = None,
        tls: Connector | None = None,
        metadata: Sequence[tuple[str, str]] = (),
        responds_late: bool = False,
    ) -> None:
        """Begin a call of `method` at `address` (`host:port`). `received` gets each message. `ended` is called once,
        with the status with which the call ended.

        `connect_s` is the timeout for TCP's handshake. `silence_s`: close the connection if nothing arrives for this
        long while this side waits for a response, or for the TLS handshake. A node reports the progress of a long
        message (`Http2Connection.report_progress`), so its length does not matter. By default, the server first gets a
        ping, and more time.

        Without `tls`, the connection is plain. `metadata` has further headers of the call, with names in lower case.
        `responds_late`: the server may send the result of the call minutes after it has responded to the last message.
        During this time, TCP keep-alive detects a failure of the server's machine. The server gets no pings then,
        because it may be too busy to respond to them in time."""
        super().__init__(_NOT_CONNECTED, threading.RLock())
        self.silence_s = silence_s
        self.proxy_silence_s = math.inf
        """How long a response may be late if the stream `is_proxied`."""
        if silence_s is not None:
            self._listen_s = silence_s / math.ceil(silence_s)
        self._address = address
        self._connect_s = connect_s
        self._tls = tls
        self.received = received
        self.ended = ended
        self._responds_late = responds_late
        self._max_message_bytes = max_message_bytes
        self._assembly: messages.Assembly | None = None
        self._unclaimed = 0
        """Bytes of received messages that have not been reported to `http2.consumed` yet."""
        self._status: RpcError | None = None
        """The status with which the call ended."""
        self._is_cancelled = False
        self._has_writer = False
        """While the socket's buffer is full, a thread waits until it has space."""
        self._polls: set[object] = set()
        """One object for each `wait` in progress. After `finish`, the last wait to end closes the socket. If the socket
        were closed during a wait, a new connection could get its descriptor, and gevent aborts the process if it finds
        the descriptor closed."""
        self._poller: Any = None
        """After `hand_over`, the system's poll object for reading. Only one `wait` at a time can use it."""
        self.ends_wait = False
        """Any thread may set this flag to make a `wait` return at its next check (see `tick_s`). The waiting thread
        clears the flag before it waits."""
        self._unread: bytes | None = None
        """What `read_response` has received and left to `read`."""
        self._sent = self._response_count = 0
        """The number of messages sent, and how many of them have their responses."""
        self._asked_at = 0.0
        """When this side last began to wait for a response, or the server last read data (time.monotonic)."""
        self._pings_from = 0.0
        """When the next ping may be sent."""
        self._plain = _NOT_CONNECTED
        """The socket beneath TLS."""
        self._successor: Callable[[], object] | None = None
        self._has_heard = self._has_response = self._is_finished = self._probes = self._is_pinged = False
        self._silences = self._arrivals = 0
        self._peer = ""
        self._connected_at = math.inf
        self._silent_since = 0.0
        self.out.is_blocked = True  # all data waits until there is a connection
        self._http2 = Http2[http2.Http2Stream](self.out, Decoder().decode, None, _WINDOW, _WINDOW)
        self._http2.greet(frames.PREFACE)
        scheme = "http" if tls is None else "https"
        begin = headers.begin_call(method, address, f"raftkv/{__version__}", scheme, metadata)
        self._call = http2.Http2Stream(1, begin)
        self._http2.begin(self._call)
        try:
            start_thread("stream", self._run)
        except RuntimeError as error:  # the system cannot start another thread
            self._end(RpcError(StatusCode.UNAVAILABLE, str(error)))
            self.finish()

    def send(self, data: bytes, is_last: bool = False) -> None:
        """Send a message, after those that wait. If the call has ended, the message is dropped. `is_last` ends the
        request, as gRPC requires of a unary call: some proxies hold the response back until then."""
        if self.is_broken:
            return
        try:
            with self.lock:
                self._http2.send(self._call, data, b"" if is_last else None)
                if self._response_count >= self._sent:
                    self._asked_at = monotonic()
                self._sent += 1
            self.push()
        except BaseException:
            self._discard()
            raise

    def ping(self) -> bool:
        """Send a ping, unless it is too early for another. Returns whether a ping is outstanding: nothing has arrived
        since it was sent."""
        if not (self._is_pinged or self.is_broken) and (now := monotonic()) >= self._pings_from:
            self._pings_from = now + _PING_INTERVAL_S
            self._is_pinged = True
            with self.lock:
                self.out.write(frame(frames.PING, 0, 0, b"alive ? "))
            self.push()
        return self._is_pinged

    @property
    def is_proxied(self) -> bool:
        """Whether the connection leads to a proxy. A proxy responds to pings itself, so its responses do not prove that
        the node is alive."""
        return self._http2.is_foreign

    @property
    def has_heard(self) -> bool:
        """Whether the server has sent anything after the TLS handshake."""
        return self._has_heard

    @property
    def progress(self) -> int:
        """A counter that grows while a long message is being sent or received. Window updates count only in units of a
        whole frame, because a proxy also sends them for small requests that it has merely buffered."""
        return self._arrivals + self._http2.granted // frames.DEFAULT_FRAME

    @property
    def delivered_frames(self) -> int:
        """A counter that grows while the server reports that a long message is arriving. Handshakes, pings and small
        messages do not count."""
        return self._http2.delivered // frames.DEFAULT_FRAME

    def unseen_s(self, size: int) -> float:
        """For how long a message of this size may travel on the slowest link before a response, or `delivered_frames`,
        shows progress."""
        return unseen_s(size, self._http2.hides_progress)

    def cancel(self) -> None:
        """End the call. `ended` will be called."""
        try:
            self._is_cancelled = True
            self.break_off()
        except BaseException:
            self._discard()
            raise

    def _discard(self) -> None:
        """End the connection after a signal handler's exception. A message may be incomplete, and the stream's threads
        may wait for a lock that the calling thread still holds."""
        self.is_broken = True
        shut_down(self._plain)
        release_if_held(self.lock)
        if isinstance(secure := self.socket, SecureSocket):
            secure.release_lock()

    # ---- without the stream's thread ---------------------------------------------------------------------------------

    def hand_over(self, successor: Callable[[], object]) -> None:
        """Let the thread call `successor` and end, unless the call ends first. Only `received` may call this. From then
        on one thread at a time has to `read`, and to `finish` after `cancel`."""
        self._successor = successor

    def send_now(self, data: bytes) -> None:
        """Like `send`, but only for the thread that may call `read`. It bypasses the lock and the queue as long as the
        socket accepts the whole message."""
        try:
            framed = None if self.is_broken or self._has_writer else self._http2.frame_message(self._call, data)
            if framed is None:
                self.send(data)
                return
            if self._response_count >= self._sent:
                self._asked_at = monotonic()
                self._silent_since = self._silent_since or self._asked_at
            self._sent += 1
            size = 0
            try:
                size = self.socket.send(framed, DONT_WAIT)
            except OSError as error:
                if is_from_handler(error):
                    raise
                if not isinstance(error, BlockingIOError):
                    self.break_off()
            if size < len(framed):
                self.out.write(framed[size:])
                self.push()
        except BaseException:
            self._discard()
            raise

    def wait(self, seconds: float, tick_s: float = math.inf, to_write: bool = False) -> bool:
        """Wait until the socket can be read (or written), or the call has ended. Any thread may call this.

        The thread returns to the interpreter after `tick_s`, and again whenever the time waited has doubled. This lets
        it receive interrupts that do not end a system call: Ctrl-C on Windows, or an exception sent by another
        thread."""
        poll = object()
        polls = self._polls
        began = monotonic()
        try:
            polls.add(poll)
            # gevent and eventlet may have replaced or removed `poll` since the stream began.
            is_native = self._poller is not None and type(getattr(select, "poll", None)) is BuiltinFunctionType
            part_s = tick_s if tick_s < seconds else seconds
            while True:
                if self._is_finished:
                    is_ready = True
                elif is_native and len(polls) == 1 and not to_write:
                    is_ready = bool(self._poller.poll(part_s * 1000))
                else:
                    descriptor = self._plain.fileno()
                    is_ready = descriptor < 0 or bool(wait_for((descriptor,), part_s, to_write))
                if is_ready or self.ends_wait or (waited := monotonic() - began) >= seconds:
                    break
                part_s = min(waited, seconds - waited)
                if IS_COMPILED:
                    take_interrupts()
            polls.discard(poll)
            if self._is_finished:
                self._end_poll(poll)
        except BaseException as error:
            self._end_poll(poll)
            if self.is_broken and isinstance(error, (OSError, ValueError)):  # another thread has closed the socket
                return True
            raise
        return is_ready

    def _end_poll(self, poll: object) -> None:
        self._polls.discard(poll)
        if self._is_finished and not self._polls:
            self.close()

    def duplicate_socket(self) -> socket.socket | None:
        """Return a duplicate of the socket, for an event loop to watch. If duplicating fails, end the call and return
        None."""
        try:
            duplicate = socket.socket(fileno=socket.dup(self._plain.fileno()))
        except OSError:
            self.break_off()
            return None
        connecting.close_after_fork(duplicate)
        return duplicate

    def read_response(self) -> bytes | None:
        """If exactly one whole message has arrived, return it instead of passing it to `received`. Otherwise return
        None, and `read` has to follow. It does not block."""
        if self._assembly is not None or self._has_writer or self._probes or self._unclaimed > _MAX_UNCLAIMED:
            return None
        try:
            data = self.socket.recv(_READ_BYTES)
        except Incomplete:
            self._is_pinged = False
            self._silent_since = 0.0
            self._arrivals += 1
            return None
        except BlockingIOError:
            return None
        except BaseException as error:
            if not isinstance(error, OSError) or is_from_handler(error):
                self._discard()
                raise
            self._end(RpcError(StatusCode.UNAVAILABLE, str(self._lost(error))))
            data = b""
        message = self._http2.receive_message(self._call, data) if len(data) <= self._max_message_bytes else None
        if message is None:
            self._unread = data
            return None
        self._unclaimed += len(data) - frames.HEAD_BYTES
        if self._response_count < self._sent:
            self._response_count += 1
        self._silences = 0
        self._is_pinged = False
        self._silent_since = self._pings_from = 0.0
        return message

    def read(self) -> None:
        """Process what has arrived, without blocking. Call this regularly while a response is due."""
        try:
            is_due = self._response_count < self._sent and self._unread is None
            if is_due and (message := self.read_response()) is not None:
                self.received(message)
                return
            size = self._receive()
            if size:
                self._silent_since = 0.0
            elif not self._silent_since:
                self._silent_since = monotonic()
            elif monotonic() - self._silent_since >= self._listen_s:
                self._silent_since = monotonic()
                self._silences = self._count_silence(self._silences)
            # Read again: the server may have closed the connection right after a ping or other unrequested data.
            for _ in range(_MAX_READS):
                if self._is_finished or not size or (self._has_response and size < _READ_BYTES // 2):
                    break
                size = self._receive()
        except ConnectionLost as error:
            self._end(RpcError(StatusCode.UNAVAILABLE, str(error)))
            self.finish()
        except BaseException:
            self._discard()
            raise

    # ---- waiting for space in the socket's buffer --------------------------------------------------------------------

    def _await_writable(self) -> None:
        with self.lock:
            if not (self._has_writer or self.is_broken):
                try:
                    start_thread("write", self._write_rest)
                    self._has_writer = True
                except RuntimeError:  # the system cannot start another thread
                    self.break_off()

    def _write_rest(self) -> None:
        while True:
            with self.lock:
                if self.is_broken or not self.out.is_blocked:
                    self._has_writer = False
                    return
            if self.wait(self._listen_s, to_write=True) and not self.is_broken:
                self._asked_at = monotonic()  # the server reads, so it is alive
                self.resume()

    # ---- the stream's thread -----------------------------------------------------------------------------------------

    def _run(self) -> None:
        successor: Callable[[], object] = self.finish
        try:
            self._connect()
            while self._successor is None:
                if not self._receive():
                    self._silences = self._count_silence(self._silences)
            self._plain.setblocking(False)
            if type(getattr(select, "poll", None)) is BuiltinFunctionType:
                poller: Any = cast(Any, select).poll()
                poller.register(self._plain.fileno(), select.POLLIN)
                self._poller = poller
            _HANDED_OVER.add(self._plain)
            successor = self._successor
        except ConnectionLost as error:
            self._end(RpcError(StatusCode.UNAVAILABLE, str(error)))
        finally:
            successor()
        if self._successor is None:
            with self.lock:
                self._http2.close(self._call)  # frees the unsent messages
        else:
            self._successor = ignore  # it refers to the stream; not None, which means that there was no `hand_over`

    def finish(self) -> None:
        """Close the connection, and call `ended` once. It waits for no lock and no thread, and may be repeated."""
        self.break_off()
        was_finished, self._is_finished = self._is_finished, True
        if not self._polls:
            self.close()
        _HANDED_OVER.discard(self._plain)
        if was_finished:
            return
        if not self._has_heard and monotonic() - self._connected_at >= 0.9 * _HUNG_S:
            connecting.avoid(self._address, self._peer)
        status = self._status or RpcError(StatusCode.UNKNOWN, "")
        ended = self.ended
        self.received = self.ended = ignore
        self._http2.disconnect()
        ended(RpcError(StatusCode.CANCELLED, "cancelled") if self._is_cancelled else status)

    def _end(self, status: RpcError) -> None:
        self._status = self._status or status

    def _connect(self) -> None:
        connected = self._open()
        tls = self._tls
        if tls is not None:
            try:
                self._secure(tls, connected)
            except OSError as error:
                if self._is_cancelled or not tls.may_be_plain(self._address, error):
                    raise self._lost(error) from None
                connected.close()
                self._open()
        if self.is_broken:
            raise ConnectionLost("cancelled")
        self._asked_at = monotonic()
        self.resume()

    def _secure(self, tls: Connector, connected: socket.socket) -> None:
        """Wrap the connection in TLS, and do the handshake. Raises OSError."""
        self.socket = secure = tls.secure(connected, self._address.rpartition(":")[0].strip("[]"))
        for _ in range(self._silent_periods):
            with suppress(BlockingIOError):
                return secure.shake_hands(monotonic() + self._listen_s)
        raise TimeoutError(errno.ETIMEDOUT, "no response to the TLS handshake in time")

    @property
    def _silent_periods(self) -> int:
        """For how many periods of `_listen_s` seconds a response may be late. Periods are counted instead of seconds,
        so that a pause of this process does not count as the server's silence."""
        return self._max_silent_intervals if self.silence_s is None else max(round(self.silence_s / self._listen_s), 1)

    def _lost(self, error: OSError) -> ConnectionLost:
        if not isinstance(error, ssl.SSLError):
            return ConnectionLost(describe(error) or str(error))
        from raftkv.common.rpc.tls.contexts import explain  # imported here, because mypyc ignores `__lazy_modules__`

        details = explain(error)
        self._end(RpcError(StatusCode.PERMISSION_DENIED, details))  # another attempt would fail too
        return ConnectionLost(details)

    def _open(self) -> socket.socket:
        host, _, port = self._address.rpartition(":")
        began = monotonic()
        try:
            connected = connect((host.strip("[]"), int(port)), self._connect_s)
        except connecting.Blocked as blocked:
            self._end(RpcError(StatusCode.PERMISSION_DENIED, str(blocked.strerror)))  # another attempt would fail too
            raise ConnectionLost(connecting.BLOCKED) from None
        except socket.gaierror as failure:
            raise ConnectionLost(f"cannot resolve {host}: {failure.strerror}") from None
        except ValueError:  # the port is not a number, or the host name is invalid
            raise ConnectionLost(f"cannot resolve {self._address}: it is no address") from None
        except OSError as error:
            raise ConnectionLost(describe(error) or "no response in time") from None
        self.socket = connected  # from now on `close` closes it
        try:
            self._peer = connected.getpeername()[0]
            self._connected_at = monotonic()
            if not is_green(connected):
                connecting.close_after_fork(connected)
            if needs_polling(connected):
                self.socket = connected = cast(socket.socket, PolledSocket(connected, self._listen_s))
            else:  # a blocking socket with a timeout saves a system call for each read
                connected.setblocking(True)
                timeout = _TIMEVAL.pack(*divmod(int(self._listen_s * 1e6), 10**6))
                connected.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, timeout)
            # The system may have chosen a local port on which a node will later listen. This option lets that node bind
            # the port.
            allow_rebinding(connected)
            tune(connected, socket.IPPROTO_TCP, "TCP_NODELAY", 1)
            if self.silence_s is None or self._responds_late:
                seconds = max(_CUT_S + _CUT_ROUND_TRIPS * (monotonic() - began), self.silence_s or 0.0)
                tune(connected, socket.IPPROTO_TCP, "TCP_USER_TIMEOUT", int(1000 * seconds))
            for option, value in _PROBES.items():
                tune(connected, socket.IPPROTO_TCP, option, value)
        except OSError as error:  # on some systems, if the server has closed the connection already
            raise ConnectionLost(describe(error) or str(error)) from None
        self._plain = connected
        return connected

    def _receive(self) -> int:
        """Read from the socket once, and process the data. Returns 0 if nothing has arrived, else about its size."""
        self._has_response = False
        responses = self._response_count
        try:
            data = self.socket.recv(_READ_BYTES) if self._unread is None else self._unread
            self._unread = None
        except Incomplete:
            self._is_pinged = False
            self._arrivals += 1
            return 1
        except BlockingIOError:
            return 0
        except OSError as error:
            if is_from_handler(error):
                raise
            raise self._lost(error) from None
        if not data:
            raise ConnectionLost("the connection was closed")
        if not self._has_heard and data.startswith(b"HTTP/"):
            line = data.partition(b"\r\n")[0].decode("latin-1")
            raise ConnectionLost(f"not a gRPC server: it responds with {line!r}")
        self._has_heard = True
        self._silences = 0
        self._is_pinged = False
        # Switch the keep-alive probes off now: after `hand_over`, no thread would do it while the stream is idle.
        if self._probes and self._successor is not None:
            self._set_probes(False)
        with self.lock:
            events = self._http2.receive(data)
        if events or self._http2.is_mid_frame:
            self._arrivals += 1
        if self.out.parts:
            self.push()
        for kind, _, value, is_end in events:
            if kind == frames.DATA:
                self._take_data(value)
                if is_end:
                    self._abort(_NO_STATUS)
            else:
                self._take(kind, value, is_end)
        self._has_response = self._response_count > responses
        return len(data)

    def _set_probes(self, is_on: bool) -> None:
        self._probes = is_on
        with suppress(OSError):  # on some systems, if the connection has ended
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, is_on)

    def _count_silence(self, silences: int) -> int:
        """Nothing has arrived for `_listen_s` seconds. If a response is late, return the number of such periods in a
        row, and send a ping after the first. Return 0 if no response is late, or while it is too early for another ping
        and only TCP keep-alive checks the server."""
        now = monotonic()
        is_late = self._response_count < self._sent and now - self._asked_at >= 0.9 * self._listen_s
        self._set_probes(is_late or self._responds_late)
        if not is_late:
            return 0
        if self.is_proxied and now - self._asked_at >= 0.9 * self.proxy_silence_s:
            raise ConnectionLost("no response through the proxy in time")
        if not silences and self.silence_s is None and not self.ping():
            return 0
        if silences + 1 >= self._silent_periods:
            raise ConnectionLost("the connection carries nothing any more")
        return silences + 1

    # ---- receiving ---------------------------------------------------------------------------------------------------

    def _take(self, kind: int, value: Any, is_end: bool) -> None:
        """Process an event other than DATA."""
        if kind == frames.HEADERS:
            status = headers.status_in(value)
            if status is None and is_end:
                status = _NO_STATUS
            if status is not None:
                self._abort(status)
        elif kind == frames.RST_STREAM:
            who = "a proxy or the server" if self.is_proxied else "the server"
            self._abort(_REASONS.get(value, RpcError(StatusCode.INTERNAL, f"{who} ended the call: error {value}")))
        elif kind == frames.GOAWAY and value[0] < self._call.id:
            reason = value[2] or "the server takes no more calls"
            self._abort(no_effect(StatusCode.UNAVAILABLE, reason))
        elif kind == ERROR:
            self._abort(RpcError(StatusCode.INTERNAL, str(value)))

    def _take_data(self, data: bytes) -> None:
        self._pings_from = 0.0
        self._unclaimed += len(data)
        if self._unclaimed > _MAX_UNCLAIMED:
            with self.lock:
                self._http2.consumed(self._call, self._unclaimed)
            self.push()
            self._unclaimed = 0
        if self._assembly is None and messages.is_one_message(data, self._max_message_bytes):
            if self._response_count < self._sent:  # the server may also send messages without a request
                self._response_count += 1
            self.received(data[messages.HEAD_BYTES :])
            return
        self._assembly = self._assembly or messages.Assembly(self._max_message_bytes)
        try:
            for message in self._assembly.add(data):
                self._response_count = min(self._response_count + 1, self._sent)
                self.received(message)
        except messages.TooLarge as error:
            self._abort(RpcError(StatusCode.RESOURCE_EXHAUSTED, f"Received {error}"))
        except messages.Damaged as damage:
            self._abort(RpcError(StatusCode.INTERNAL, str(damage)))
        if not self._assembly.size:
            self._assembly = None

    def _abort(self, status: RpcError) -> Any:
        """End the call with this status, and the connection too, by raising ConnectionLost."""
        self._end(status)
        raise ConnectionLost(status.details)
