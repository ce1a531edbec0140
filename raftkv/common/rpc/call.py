"""The server's side of a gRPC call. Any thread can send its responses; the thread that reads the connection delivers
its requests.

HTTP/2's flow-control window limits the bytes that a client may send in a call. The server extends it when the bytes
have arrived. But if the receiver can't process a message yet, it calls `Call.hold`, and the window is extended only
once it can. So a client that sends too many requests has to wait. On a node with little memory, the window is
small, and a client can send a larger request only when the `LargeRequestLimiter` admits it, or lends it a larger
window.

A Python function costs 0.5 us when the processor's caches are cold. So the path of a single call tests for a rare case
before it calls the function for that case, which makes a single read a tenth faster.
"""

import socket
import time
from collections.abc import Callable, Mapping
from typing import Final, Protocol

from raftkv.common.rpc import StatusCode, frames, headers, messages
from raftkv.common.rpc.channel import Channel
from raftkv.common.rpc.counting.limits import TOO_MUCH, LargeRequestLimiter, Limits, Loan, RequestTicket
from raftkv.common.rpc.errors import RpcError, no_effect
from raftkv.common.rpc.http2 import Http2, Http2Stream
from raftkv.common.rpc.loop import Loop
from raftkv.common.rpc.sockets.accounts import MEMBERS, Account
from raftkv.common.rpc.sockets.ports import SHARED, Port
from raftkv.common.rpc.sockets.sources import Source
from raftkv.common.rpc.tls.secure_socket import SecureSocket

STREAM_WINDOW: Final = 1 << 20
"""The flow-control window of a call, in bytes."""
WIDE_STREAM_WINDOW: Final = 16 << 20
"""The flow-control window of a call that has to fill a link with a long round trip (`Call.widen_window`)."""
CONNECTION_WINDOW: Final = 64 << 20
"""The flow-control window of a connection, for all its calls together."""
_PROGRESS_INTERVAL_S: Final = 0.25
_OK: Final = StatusCode.OK  # constants, because reading a member of an Enum calls a function
_CANCELLED: Final = StatusCode.CANCELLED
_UNAVAILABLE: Final = headers.begin_response(503)
_TOO_MUCH: Final = "too much arrives at once, from all clients or from this address (MAX_SHARE_PER_ADDRESS)"


class Http2Connection(Channel):
    """The part of a connection that its calls use."""

    def __init__(self, connected: socket.socket, peer: str, limits: Limits) -> None:
        super().__init__(connected)
        self.peer = peer
        self.limits = limits
        self.account = MEMBERS
        """Counts the memory that the calls use: `MEMBERS` until the connection proves to be a client's, then the
        account of the client's address."""
        self.port: Port = SHARED
        """Where the server has accepted the connection."""
        self._source: Source | None = None
        self._progress_due_at = 0.0
        self.stream_window = STREAM_WINDOW if limits.limiter is None else limits.limiter.window
        self.http2 = Http2[Call](
            self.out,
            headers.Reader().request,
            lambda id: Call(self, id),
            self.stream_window,
            CONNECTION_WINDOW,
            limits.max_calls,
        )

    @property
    def is_member(self) -> bool:
        """Whether the client has proved to be a member of the cluster, by its certificate."""
        return isinstance(self.socket, SecureSocket) and self.socket.is_member

    @property
    def common_name(self) -> str:
        """The common name in the client's certificate; empty if it has presented none."""
        return self.socket.common_name if isinstance(self.socket, SecureSocket) else ""

    @property
    def source(self) -> Source:
        """Where the client is. Ask only once a request has arrived, since the result is kept."""
        if self._source is None:
            connected = self.socket
            has_certificate = isinstance(connected, SecureSocket) and bool(connected.certificate)
            may_present = isinstance(connected, SecureSocket) and self.port.is_for_clients
            self._source = Source(self.peer.rpartition(":")[0], has_certificate, may_present and not has_certificate)
        return self._source

    def report_progress(self) -> None:
        """Send a window update, to show the client that the bytes of its long message are arriving. The client can't
        tell this from its own socket, since on a slow link buffers and proxies absorb many seconds' worth of data. Only
        the thread that reads the connection may call this."""
        now = time.monotonic()
        if now >= self._progress_due_at:
            self._progress_due_at = now + _PROGRESS_INTERVAL_S
            with self.lock:
                self.http2.update_window()

    def move(self, loop: Loop) -> None:
        """Let another loop read the connection from the next request on. Only the first `move` has an effect."""
        raise NotImplementedError

    def submit(self, work: Callable[[], None]) -> None:
        """Let the thread that reads the connection call `work` soon."""
        raise NotImplementedError


class Receiver(Protocol):
    """Handles a call's requests. The thread that reads the connections calls the methods, so they must not block."""

    def received(self, data: bytes) -> None:
        """A message has arrived, or a piece of the body of a request that is not gRPC."""

    def closed(self) -> None:
        """The client has sent its last message."""


class HasFields(Protocol):
    @property
    def fields(self) -> Mapping[bytes, bytes]: ...


class AnyCall(Protocol):
    """The part of a `Call` that most gRPC methods use. Other classes also have these methods, for example the class for
    calls in JSON. A function compiled by mypyc accepts their objects only if its parameter is declared as `AnyCall`,
    not as `Call`."""

    @property
    def request(self) -> HasFields: ...
    @property
    def account(self) -> Account: ...
    @property
    def code(self) -> StatusCode: ...
    def is_active(self) -> bool: ...
    def time_remaining(self) -> float | None: ...
    def add_callback(self, callback: Callable[[], None]) -> bool: ...
    def hold(self, size: int) -> None: ...
    def release(self, size: int) -> None: ...
    def send(self, data: bytes, sent: Callable[[], None] | None = None) -> None: ...
    def respond(self, data: bytes) -> None: ...
    def finish(self, code: StatusCode = StatusCode.OK, details: str = "", had_no_effect: bool = False) -> None: ...


def at_end(call: AnyCall, function: Callable[[], None]) -> None:
    """Call this function once: when the call ends, or now if it has already ended."""
    if not call.add_callback(function):
        function()


def fail_call(call: AnyCall, error: RpcError) -> None:
    call.finish(error.code, error.details, error.had_no_effect)


def send_all(call: AnyCall, several: list[bytes], sent: Callable[[], None] | None = None) -> None:
    """Like `Call.send`, for one or more messages. With the built-in transport, they share frames and a system call."""
    if isinstance(call, Call) and len(several) > 1:
        joined = b"".join([messages.head(len(data)) + data for data in several])
        call.send_plain(call.head, joined, False, sent, is_partial=False)
    else:
        for data in several[:-1]:
            call.send(data)
        call.send(several[-1], sent)


class Discard:
    """Ignores the rest of a call that has ended or has its response already."""

    def received(self, data: bytes) -> None: ...

    def closed(self) -> None: ...


DISCARD: Final = Discard()


class Call(Http2Stream):
    """The server's side of a call. All methods are safe from any thread, unless they say otherwise."""

    __slots__ = (
        "_assembly",
        "_callbacks",
        "_connection",
        "_has_capacity",
        "_has_requests",
        "_is_paused",
        "_loan",
        "_low_window",
        "_unreported",
        "_window_size",
        "_withheld",
        "account",
        "code",
        "deadline",
        "held",
        "is_over",
        "part",
        "receiver",
        "request",
        "step",
        "ticket",
    )

    request: headers.RequestHeaders
    receiver: Receiver
    account: Account
    """Counts the connections and the memory that all clients at this client's address use. The calls of members share
    the account `MEMBERS`."""

    def __init__(self, connection: Http2Connection, id: int) -> None:
        super().__init__(id, headers.BEGIN_RESPONSE)
        self.code = _CANCELLED
        """The status in the server's response. It stays CANCELLED if the call ends without one, for example because the
        client cancels it."""
        self.deadline: float | None = None
        """The time (time.monotonic) at which the client gives up; None if it has set no deadline."""
        self.step = 0
        """The result of `Deadlines.add`, which `Deadlines.remove` needs; 0: the call has no deadline."""
        self.is_over = False
        """The response has been sent, except for at most `frames.EARLY_BYTES`, or one side has cancelled the call, or
        the connection has ended."""
        self.part = 0
        """The bytes of an incomplete message that are counted in `limits.arriving`."""
        self.held = 0
        self._connection = connection
        self._assembly: messages.Assembly | None = None
        """Set while a message is incomplete."""
        self._unreported = 0
        """Received bytes that have not been reported to `http2.consumed` yet."""
        self._withheld = 0
        """Bytes that the next report leaves out, since `hold` has kept them and `release` reports them."""
        self._window_size = connection.stream_window
        self._low_window = self._window_size // 2
        """The window is extended when it has shrunk to this size."""
        self._loan: Loan | None = None
        self.ticket: RequestTicket | None = None
        """The place of the arriving request at the `LargeRequestLimiter`. Its bytes are not counted in `part`."""
        self._is_paused = False
        """The arriving request is not admitted yet, so the window is not extended."""
        self._has_requests = False
        """The receiver has got a request."""
        self._has_capacity = True
        """False if a request exceeded the limit of `limits.arriving`."""
        self._callbacks: list[Callable[[], None]] | None = None

    @property
    def path(self) -> str:
        return self.request.path

    def peer(self) -> str:
        """The client's address."""
        return self._connection.peer

    @property
    def common_name(self) -> str:
        """The common name in the client's certificate; empty if it has presented none."""
        return self._connection.common_name

    @property
    def is_member(self) -> bool:
        """Whether the client has proved to be a member of the cluster, by its certificate."""
        return self._connection.is_member

    @property
    def source(self) -> Source:
        return self._connection.source

    @property
    def port(self) -> Port:
        return self._connection.port

    def metadata(self, name: str) -> str:
        """A header of the call; empty if it has none with this name."""
        return self.request.fields.get(name.encode(), b"").decode("latin-1")

    def time_remaining(self) -> float | None:
        """Seconds until the client gives up; None if it has set no deadline."""
        return None if self.deadline is None else self.deadline - time.monotonic()

    def is_active(self) -> bool:
        return not self.is_over

    def move(self, loop: Loop) -> None:
        """Let another loop read the call's connection from the next request on. Only the first `move` of a connection
        has an effect. Only the thread that reads the connection may call this."""
        self._connection.move(loop)

    def charge_to(self, account: Account) -> None:
        """Count the call's memory for another address from now on."""
        with self._connection.lock:
            if not self.is_over:
                self._connection.limits.arriving.transfer(self.part + self.held, self.account, account)
            self.account = account

    def attempt(self, work: Callable[[], None]) -> None:
        """Call `work`, which processes a part of the call. If `work` raises an exception, this client's connection is
        closed, and the server keeps running. Use this in all threads except the one that reads the connection, which
        handles exceptions itself."""
        self._connection.call(work)

    def add_callback(self, callback: Callable[[], None]) -> bool:
        """Call this function once, when the call ends. Returns False if the call has already ended; then the function
        is not called."""
        with self._connection.lock:
            if self._callbacks is None:
                self._callbacks = []
            if not self.is_over:
                self._callbacks.append(callback)
            return not self.is_over

    # ---- responses ---------------------------------------------------------------------------------------------------

    def takes(self, size: int) -> bool:
        """Whether the client reads its responses so fast that `send` would call `sent` at once for a message of this
        size. Another thread may change this at any time."""
        connection = self._connection
        out = connection.out
        whole = size + messages.HEAD_BYTES
        return (
            out.written + whole - out.taken <= frames.EARLY_BYTES
            and whole <= self.send_window
            and whole <= connection.http2.send_window
            and not (self.waiting or out.is_blocked)
        )

    def send(self, data: bytes, sent: Callable[[], None] | None = None) -> None:
        """Send a message after the earlier ones. `sent` is called at once if few bytes are unsent, otherwise when the
        socket has accepted the last byte, which takes longer if the client reads slowly. If the call ends before that,
        `sent` may never be called."""
        connection = self._connection
        with connection.lock:
            connection.http2.send(self, data, sent=sent)
        connection.push()

    def respond(self, data: bytes) -> None:
        """Respond with one message, and end the call with OK. Within a `SentTogether` block, it is sent at the end of
        the block."""
        connection = self._connection
        with connection.lock:
            if not self.is_ending:
                self.code = _OK
            connection.http2.send(self, data, headers.END_WELL, self.end)
        connection.push(may_wait=True)

    def send_piece(self, data: bytes, sent: Callable[[], None]) -> None:
        """Like `send`, for a piece of a message. The first one begins with `messages.head`."""
        self.send_plain(self.head, data, False, sent)

    def send_plain(
        self, head: bytes, data: bytes, is_last: bool, sent: Callable[[], None] | None = None, is_partial: bool = True
    ) -> None:
        """Send a piece of the response to a request that is not gRPC. `head` has the headers (`headers.begin_response`)
        for the first piece, and is empty for later ones. The last piece ends the call. For the other pieces, `sent` is
        called as in `send`."""
        connection = self._connection
        with connection.lock:
            connection.http2.send_plain(self, head, data, is_last, self.end if is_last else sent, is_partial)
        connection.push()

    def send_interim(self, head: bytes) -> None:
        """Send the headers of an informational response (1xx). Only before the final response has begun."""
        connection = self._connection
        with connection.lock:
            connection.http2.send_interim(self, head)
        connection.push()

    def finish(self, code: StatusCode = StatusCode.OK, details: str = "", had_no_effect: bool = False) -> None:
        """End the call. Earlier messages that still wait are sent first."""
        if not self.is_ending:
            self.code = code
        self.finish_with(headers.end_with(code, details, had_no_effect))

    def finish_with(self, block: bytes) -> None:
        connection = self._connection
        with connection.lock:
            connection.http2.end(self, block, self.end)
        connection.push(may_wait=True)

    def cancel(self, code: int = frames.CANCEL) -> None:
        """Reset the stream of the call. If the socket's buffer is full, end the whole connection instead."""
        connection = self._connection
        with connection.lock:
            is_there = not self.is_over
            is_blocked = connection.out.is_blocked
            if is_there and not is_blocked:
                connection.http2.reset(self, code)
        if is_there and is_blocked:
            connection.break_off()  # else the waiting data would stay in memory
        connection.push()
        self.end()

    def end_early(self, code: StatusCode, details: str) -> None:
        """End the call without sending the responses that still wait, because the client may never read them. In the
        middle of a message, reset the stream: after trailers, the client would report a broken message instead."""
        connection = self._connection
        with connection.lock:
            if self.is_mid_message and (self.waiting or not self.is_ending):
                self.code = code
                connection.http2.drop(self)
                connection.out.write(frames.reset(self.id, frames.CANCEL), self.end)
            if self.waiting:
                connection.http2.drop(self)
                self.is_ending = False
            if not self.is_ending:
                self.code = code
            connection.http2.end(self, headers.end_with(code, details), self.end)
        connection.push(may_wait=True)

    def give_up(self) -> None:
        """End the call after the client has cancelled it. If the socket's buffer is full, the call ends only after the
        data written so far has been sent. If it ended at once, it would no longer count towards the limits, and the
        server could accumulate responses for a client that does not read them."""
        connection = self._connection
        with connection.lock:
            is_blocked = connection.out.is_blocked
            if is_blocked:
                connection.out.after(self.end)
        if not is_blocked:
            self.end()

    def end(self) -> None:
        """Mark the call as ended, and call its callbacks."""
        connection = self._connection
        with connection.lock:
            if self.is_over:
                return
            self.is_over = True
            connection.http2.close(self)
            if self.part or self.held:
                connection.limits.arriving.change(-self.part - self.held, self.account)
                self.held = 0
        if self.ticket is not None:
            self.return_ticket()
        if self._loan is not None and connection.limits.limiter is not None:
            connection.limits.limiter.repay(self._loan)
        if self.step:
            connection.limits.deadlines.remove(self, self.step)
        # The receiver and the callbacks refer to the call. Dropping them breaks this cycle of references, so the call's
        # memory is freed at once, not by the garbage collector, and the next call finds it in the processor's caches.
        callbacks, self._callbacks = self._callbacks, None
        self.receiver = DISCARD
        for callback in callbacks or ():
            connection.call(callback)

    # ---- requests ----------------------------------------------------------------------------------------------------

    def widen_window(self) -> None:
        """Let the client have WIDE_STREAM_WINDOW bytes in flight, unless its requests have to pass the limiter. Only
        for the thread that reads the connection."""
        if self._connection.limits.limiter is None or not self._connection.account.is_limited:
            self._widen_to(WIDE_STREAM_WINDOW)

    def _widen_to(self, size: int) -> None:
        increment = size - self._window_size
        self._set_window_size(size)
        connection = self._connection
        with connection.lock:
            if increment and not self.is_ending:
                connection.http2.widen(self, increment)
        connection.push(may_wait=True)

    def _set_window_size(self, size: int) -> None:
        self._window_size = size
        self._low_window = size - min(size, STREAM_WINDOW) // 2

    def _resize_loan(self, limiter: LargeRequestLimiter) -> None:
        """Let the window of a client's stream follow its traffic. The caller holds the connection's lock, and then
        reports `_unreported`."""
        if self._has_requests and self._unreported > 0 and self._connection.account.is_limited and not self.is_ending:
            self._loan = loan = self._loan or Loan()
            change = limiter.resize(loan, self._unreported, time.monotonic())
            self._set_window_size(self._window_size + change)
            self._unreported += change

    def hold(self, size: int) -> None:
        """Report that `size` bytes of requests can't be processed yet, so that the window is not extended by them. If
        too many bytes are held (`limits.arriving`), the call ends, but only when `Receiver.received` next returns,
        since the functions of `add_callback` may need a lock that the receiver holds."""
        connection = self._connection
        with connection.lock:
            self._withheld += size
            has_capacity = self.is_over or connection.limits.arriving.change(size, self.account)
            if has_capacity and not self.is_over:
                self.held += size
        self._has_capacity = self._has_capacity and has_capacity

    def release(self, size: int) -> None:
        """Report that `size` held bytes have been processed."""
        connection = self._connection
        with connection.lock:
            counted = min(size, self.held)
            self.held -= counted
            connection.limits.arriving.change(-counted, self.account)
            connection.http2.consumed(self, size)
            is_due = self._is_paused and counted > 0 and not self.held
        connection.push()
        if is_due:
            connection.submit(self._resume_asking)

    def take(self, data: bytes, is_end: bool) -> None:
        """Process a piece of the requests. Only the thread that reads the connection calls this."""
        if self.is_ending:
            return  # the call has its response already
        limit = self._connection.limits.max_message_bytes
        if not self.request.is_grpc:
            self._take_plain(data)
        elif self._assembly is None and messages.is_one_message(data, limit):
            self._has_requests = True
            self.receiver.received(data[messages.HEAD_BYTES :])
        elif data:
            self._put_together(data, limit)
        if not self._has_capacity:
            self._refuse()
        if is_end:
            if self._assembly is not None:
                self._count_part(0)
                self.finish(StatusCode.INTERNAL, "the last message ends early")
            self.receiver.closed()
        else:
            self._unreported += len(data)
            if self.window <= self._low_window and not self._is_paused:  # else the window is not extended yet
                connection = self._connection
                with connection.lock:
                    self._unreported -= self._withheld
                    self._withheld = 0
                    if connection.limits.limiter is not None:
                        self._resize_loan(connection.limits.limiter)
                    connection.http2.consumed(self, self._unreported)
                connection.push(may_wait=True)
                self._unreported = 0

    def _take_plain(self, data: bytes) -> None:
        """Pass a piece of a non-gRPC request's body to the receiver. The receiver collects the pieces, so they count
        towards `limits.arriving` until the call ends, unless the request has a ticket."""
        connection = self._connection
        is_limited = connection.limits.limiter is not None and connection.account.is_limited
        if is_limited and self.ticket is None and self.part + len(data) >= self._low_window:
            length = self.metadata("content-length")
            largest = connection.limits.max_message_bytes
            size = min(int(length), largest) if length.isdecimal() and len(length) < 20 else largest
            if size > self._window_size and not self._take_ticket(size):
                return
        self._has_capacity = self._count_part(0 if self.ticket is not None else self.part + len(data))
        if self._has_capacity:
            self.receiver.received(data)

    def _put_together(self, data: bytes, limit: int) -> None:
        assembly = self._assembly or messages.Assembly(limit, self.request.encoding)
        self._assembly = None
        try:
            for message in assembly.add(data):
                self._has_requests = True
                self.receiver.received(message)
                if self.ticket is not None or self._is_paused:
                    self.return_ticket()
        except messages.TooLarge as error:
            self.finish(StatusCode.RESOURCE_EXHAUSTED, f"Received {error}")
        except messages.Damaged as damage:
            self.finish(StatusCode.INTERNAL, str(damage))
        else:
            # The window limits what arrives, but not `held`: decompressed messages may be much larger.
            part = assembly.size if self.ticket is None else 0
            if self._count_part(part) and self.held <= self._window_size + 2 * limit:
                if assembly.size:
                    self._assembly = assembly
                    self._connection.report_progress()
                    if self._connection.limits.limiter is not None:
                        self._ask_limiter()
                return
            self._refuse()
        self._count_part(0)

    def _ask_limiter(self) -> None:
        """Get a ticket for the incomplete message, if it exceeds the window. A member gets the usual window instead."""
        connection = self._connection
        assembly = self._assembly
        if assembly is None or self.ticket is not None or self.is_ending:
            return
        size = assembly.size + assembly.missing
        if not connection.account.is_limited:
            if self._window_size < STREAM_WINDOW:
                self._widen_to(STREAM_WINDOW)
        elif size > self._window_size:
            # While the receiver can't process earlier requests, the client has to wait anyway. `release` asks again.
            with connection.lock:
                self._is_paused = True
                is_holding = self.held > 0
            if not is_holding and self._take_ticket(size):
                self._count_part(0)

    def _resume_asking(self) -> None:
        self.attempt(self._ask_limiter)

    def _take_ticket(self, size: int) -> bool:
        """Queue the arriving request at the limiter. Returns False if it is refused, which ends the call."""
        connection = self._connection
        limiter = connection.limits.limiter
        assert limiter is not None
        ticket = RequestTicket(size, limiter.window, False, self._let_arrive)
        with connection.lock:
            has_entered = not self.is_over and limiter.enter(ticket)
            if has_entered:
                self.ticket = ticket
                self._is_paused = True
        if not has_entered:
            self._refuse(TOO_MUCH)
        elif ticket.is_admitted_at_once:
            self._let_arrive()
        return has_entered

    def _let_arrive(self) -> None:
        """Extend the window by the rest of the admitted request."""
        connection = self._connection
        with connection.lock:
            if self.ticket is not None and self._is_paused and not (self.is_ending or self.has_ended):
                self._is_paused = False
                connection.http2.lend(self, self.ticket.size if self._assembly is None else self._assembly.missing)
        connection.push(may_wait=True)

    def return_ticket(self) -> None:
        """Report that the arriving request has been passed on, so that the limiter can admit others."""
        connection = self._connection
        with connection.lock:
            ticket, self.ticket = self.ticket, None
            self._is_paused = False
        if ticket is not None and connection.limits.limiter is not None:
            connection.limits.limiter.leave(ticket)

    def _refuse(self, problem: str = _TOO_MUCH) -> None:
        """End the call because too many bytes are arriving."""
        if self._has_requests:
            in_doubt = f"{problem}; pending requests may have been carried out: try again later"
            self.finish(StatusCode.RESOURCE_EXHAUSTED, in_doubt)
        else:
            fail_call(self, no_effect(StatusCode.RESOURCE_EXHAUSTED, problem, "try again later"))

    def _count_part(self, size: int) -> bool:
        """Set the counted size of the incomplete message. Returns False if that would exceed the limit."""
        if size == self.part:
            return True
        connection = self._connection
        with connection.lock:
            is_admitted = self.is_over or connection.limits.arriving.change(size - self.part, self.account)
            if is_admitted and not self.is_over:
                self.part = size
            return is_admitted

    def begin(self, request: headers.RequestHeaders) -> None:
        """Set the request's headers. The thread that reads the connection calls this before all other methods."""
        self.request = request
        # Read the connection's account only now: until a connection proves to be a client's, its account is `MEMBERS`.
        self.account = self._connection.account
        if not request.is_grpc:
            # If `finish` ends this request, it must respond with 503: the HTTP status 200 of gRPC's errors would pass
            # for a success.
            self.head = _UNAVAILABLE
        if request.timeout is not None:
            now = time.monotonic()
            self.deadline = now + request.timeout
            self.step = self._connection.limits.deadlines.add(self, self.deadline, now)
