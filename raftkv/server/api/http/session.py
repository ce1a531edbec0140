"""Serves the requests of an HTTP/1.1 connection, one after the other."""

import re
import threading
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple, Protocol

import h11

from raftkv.common.rpc.connection import ServerConnection
from raftkv.common.rpc.counting.limits import TOO_MUCH, LargeRequestLimiter, RequestTicket
from raftkv.common.rpc.sockets.accounts import Account
from raftkv.common.rpc.sockets.sources import Source

MAX_BODY_BYTES: Final = 4 << 20
_PAUSED_BYTES: Final = 192 << 10
"""The most memory of a paused connection: one read, and the kernel's buffer."""
_ABSOLUTE_TARGET: Final = re.compile(rb"https?://([^/?#@]+)(?:/|(?=\?|$))(.*)", re.IGNORECASE)
"""Matches a whole URL. The groups are the host with its port, and the path without its first slash."""


class HttpRequest(NamedTuple):
    method: str
    path: str
    """The path without the query."""
    query: str
    body: bytes
    headers: Iterable[tuple[bytes, bytes]] = ()
    """The names are in lower case."""
    common_name: str = ""
    """The common name in the client's certificate; empty if it has presented none."""
    release_body: Callable[[], None] = lambda: None
    """Reports that the body has been converted, before the response. Other large requests may then arrive."""
    source: Source = Source("")


class HttpCaller:
    """The part of a request that identifies the user (server.access.callers.CallCredentials): the token in the
    header `Authorization`, or else the client's certificate."""

    is_member = False

    def __init__(self, request: HttpRequest) -> None:
        self._headers = dict(request.headers)
        self.source = request.source
        # Ignore the certificate if a web page makes the request, since a browser presents its user's certificate for
        # the pages of any site. Requests of pages have the header `Origin`. A GET of the node's own page has none, so
        # that page sends the header `Raftkv-Page` with all its requests.
        is_page = b"origin" in self._headers or b"raftkv-page" in self._headers
        self.common_name = "" if is_page else request.common_name

    def metadata(self, name: str) -> str:
        return self._headers.get(b"authorization", b"").decode("latin-1") if name == "authorization" else ""


type Headers = Sequence[tuple[str, str]]
_PREFLIGHT: Final = (
    ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
    ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
)


class Responder(Protocol):
    """Sends responses in one version of HTTP. Their parts are h11's events for both versions."""

    @property
    def account(self) -> Account:
        """Counts the connections and the memory of all clients at this client's address."""

    def send(self, response: Response, *events: h11.Event, sent: Callable[[], None] | None = None) -> None: ...

    def abort(self) -> None:
        """End at once, and drop what is unsent. The client notices that the response is incomplete."""

    def at_end(self, function: Callable[[], None]) -> None:
        """Call the function if the client disconnects before the end of the response. With HTTP/2, also after it."""


class Response:
    """Sends the response to one request, either whole (`respond`) or as a stream of pieces (`begin`, `send`, `end`).
    Safe from any thread."""

    def __init__(self, session: Responder, is_head: bool, cors_headers: Headers) -> None:
        """`cors_headers` tell browsers which sites' pages may read the response."""
        self.session = session
        self.may_never_end = False
        """The handler sets this if the response may wait for ever, like that of a watch or a lock."""
        self._is_head = is_head
        self._cors_headers = cors_headers

    def respond(
        self, status: int, body: bytes, content_type: str = "application/json", headers: Headers | None = None
    ) -> None:
        """`headers` are sent besides Content-Type and Content-Length. None means `cors_headers`."""
        headers = self._cors_headers if headers is None else headers
        self.session.send(
            self,
            h11.Response(
                status_code=status,
                headers=[*headers, ("Content-Type", content_type), ("Content-Length", str(len(body)))],
            ),
            *([] if self._is_head or not body else [h11.Data(data=body)]),
            h11.EndOfMessage(),
        )

    def allow(self) -> None:
        """Respond to a browser that asks whether a page may send a request (the method OPTIONS)."""
        self.respond(200, b"", headers=[*self._cors_headers, *_PREFLIGHT])

    def refuse_method(self, allowed: str, body: bytes, content_type: str = "application/json") -> None:
        self.respond(405, body, content_type, [*self._cors_headers, ("Allow", allowed)])

    def begin(self) -> None:
        """Begin a stream of pieces. Each is sent at once, as an HTTP chunk."""
        headers = [*self._cors_headers, ("Content-Type", "application/json")]
        self.session.send(self, h11.Response(status_code=200, headers=headers))

    def send(self, piece: bytes, sent: Callable[[], None] | None = None) -> None:
        """Send a piece. `sent` is called at once if few bytes are unsent, otherwise when the socket has accepted the
        piece, which takes longer if the client reads slowly."""
        self.session.send(self, h11.Data(data=piece), sent=sent)

    def end(self) -> None:
        self.session.send(self, h11.EndOfMessage())


type Handle = Callable[[HttpRequest, Response], None]
type Cors = Callable[[HttpRequest], Headers]
"""Returns the CORS headers of the response to a request."""


class Http1Connection:
    """Receives the connection's bytes (rpc.call.Receiver)."""

    def __init__(
        self,
        connection: ServerConnection,
        handle: Handle,
        max_body_bytes: int = MAX_BODY_BYTES,
        cors: Cors = lambda _: (),
    ) -> None:
        self.connection = connection
        self._handle = handle
        self._cors = cors
        self._max_body_bytes = max_body_bytes
        self._lock = threading.RLock()
        """Guards `_http`, `_is_reading` and the sending of responses. Reentrant, since `write` may call `sent`, which
        sends more."""
        self._http = h11.Connection(h11.SERVER)
        self._request: h11.Request | None = None
        self._body = bytearray()
        self._is_reading = False
        """Whether a thread is reading requests. It stays true once the connection has to be closed, so that no further
        request is read."""
        self._response: Response | None = None
        self._at_end: list[Callable[[], None]] = []
        self._limiter = connection.limits.limiter
        self._ticket: RequestTicket | None = None
        """The latest request's place at the limiter."""
        self._is_paused = False
        self._is_half_closed = False
        self._is_last_request = False

    @property
    def account(self) -> Account:
        return self.connection.origin

    def received(self, data: bytes) -> None:
        with self._lock:
            self._http.receive_data(data)
        self._go_on()

    def half_closed(self) -> None:
        """The client sends no more. The connection is closed after the responses to the requests that have arrived."""
        with self._lock:
            self._is_half_closed = True
            self._http.receive_data(b"")
        self._cancel_if_abandoned()
        self._go_on()

    def _cancel_if_abandoned(self) -> None:
        """Cancel a request that may wait for ever, once its client sends no more. TCP does not tell whether that client
        has gone, and one that has gone must not get a lock."""
        response = self._response
        if self._is_half_closed and response is not None and response.may_never_end:
            self.closed()
            self.connection.leave()

    def closed(self) -> None:
        """The client has disconnected."""
        with self._lock:
            self._http.send_failed()  # h11 then begins no further request
            self._response = None
            functions, self._at_end = self._at_end, []
            self._release(self._ticket)
            self._ticket = None  # it refers to this object
        for function in functions:
            function()

    def at_end(self, function: Callable[[], None]) -> None:
        with self._lock:
            if self._http.our_state is not h11.ERROR:
                self._at_end.append(function)
                return
        function()  # the client has disconnected already

    def send(self, response: Response, *events: h11.Event, sent: Callable[[], None] | None = None) -> None:
        """Send a part of a response. Does nothing if the response has ended: one thread may end a stream while another
        one sends a piece."""
        is_over = h11.EndOfMessage in map(type, events)
        with self._lock:
            if response is not self._response:
                return
            if (self.connection.is_going_away or self._is_last_request) and isinstance(head := events[0], h11.Response):
                # Close the connection. Otherwise the client would send its next request on it, and could not tell
                # whether that was carried out.
                headers = [*head.headers.raw_items(), (b"Connection", b"close")]
                events = (h11.Response(status_code=head.status_code, headers=headers), *events[1:])
            try:
                data = b"".join([self._http.send(event) or b"" for event in events])
            except h11.LocalProtocolError:
                return  # the client has disconnected
            # End the response before `write`, after which the client may begin its next request.
            if is_over:
                self._response = None
                self._at_end = []
                self._release(self._ticket)
                self.connection.set_responding(False)
            self.connection.write(data, sent)
        if is_over:
            self._go_on()

    def abort(self) -> None:
        self.connection.break_off()

    def _go_on(self) -> None:
        """Process the received requests. Each has to wait until the response to the one before it has ended."""
        with self._lock:
            if self._is_reading:
                return  # another thread, or an outer call of this method, continues
            self._is_reading = True
        while (event := self._next_event()) is not None:
            if isinstance(event, h11.Request):
                self._request = event
                self._ticket = None
                headers = dict(event.headers)
                # With both, a proxy may disagree on where the next request begins (RFC 9112, section 6.1).
                self._is_last_request = b"content-length" in headers and b"transfer-encoding" in headers
                if self._limiter is not None and not self._is_last_request:
                    size = int(headers.get(b"content-length", 0))
                    if size > self._limiter.window and not self._take_ticket(self._limiter, size):
                        return
            elif isinstance(event, h11.Data):
                self._body += event.data
                if len(self._body) > self._max_body_bytes:
                    with self._lock:
                        self._refuse(413, "the request is too large")
                    return
                # A chunked request does not announce its size, and most are small.
                limiter = self._limiter if self._ticket is None else None
                size = len(self._body)
                if limiter and size > limiter.window and not self._take_ticket(limiter, self._max_body_bytes):
                    return
            elif isinstance(event, h11.EndOfMessage):
                self._respond()

    def _take_ticket(self, limiter: LargeRequestLimiter, size: int) -> bool:
        """Queue a large request at the limiter, and pause the connection until it is admitted. Returns False if it is
        refused."""
        ticket = RequestTicket(min(size, self._max_body_bytes), min(size, _PAUSED_BYTES), False, self._resume)
        with self._lock:
            if self._http.our_state is h11.ERROR:
                return False  # the client has disconnected
            if not limiter.enter(ticket):
                self._refuse(429, f"{TOO_MUCH}; nothing has been done: try again later")
                return False
            self._ticket = ticket
            if not ticket.is_admitted_at_once:
                self._is_paused = True
                self.connection.set_paused(True)
        return True

    def _resume(self) -> None:
        with self._lock:
            if self._is_paused:
                self._is_paused = False
                self.connection.set_paused(False)

    def _release(self, ticket: RequestTicket | None) -> None:
        if self._limiter is not None and ticket is not None:
            self._limiter.leave(ticket)

    def _next_event(self) -> h11.Event | None:
        """Return the next event. None: there is none, and this thread has to stop reading."""
        with self._lock:
            if self._http.our_state is h11.DONE and self._http.their_state is h11.DONE:
                self._http.start_next_cycle()
            if self._http.our_state is h11.MUST_CLOSE:
                self.connection.leave()
                return None
            self._skip_empty_lines()
            try:
                # Read on only after the response. If the request has `Connection: close`, h11 raises an error for any
                # bytes after it, and `_refuse` would send this error in place of the response.
                event = h11.PAUSED if self._response is not None else self._http.next_event()
            except h11.RemoteProtocolError as error:
                error.__traceback__ = None  # h11 raises it from its own method, which makes a reference cycle
                self._refuse(error.error_status_hint, str(error))
                return None
            if self._http.they_are_waiting_for_100_continue:
                go_ahead = h11.InformationalResponse(status_code=100, headers=[])
                self.connection.write(self._http.send(go_ahead) or b"")
            if isinstance(event, h11.ConnectionClosed):
                self.connection.leave()
                return None
            if isinstance(event, h11.Event):
                return event
            self._is_reading = False
            return None

    def _skip_empty_lines(self) -> None:
        """Drop empty lines before a request (RFC 9112, section 2.2), which h11 would refuse. The caller holds the
        lock."""
        if self._http.our_state is h11.IDLE and self._http.their_state is h11.IDLE:
            unread, has_ended = self._http.trailing_data
            if unread.startswith((b"\r", b"\n")):
                self._http = h11.Connection(h11.SERVER)
                if rest := unread.lstrip(b"\r\n"):
                    self._http.receive_data(rest)
                if has_ended:
                    self._http.receive_data(b"")

    def _respond(self) -> None:
        assert self._request is not None
        method = self._request.method.decode()
        target, headers = _target_and_headers(self._request)
        path, _, query = target.decode("latin-1").partition("?")
        self.connection.set_responding(True)
        self._resume()  # a short body may have arrived with its head
        body, self._body = bytes(self._body), bytearray()
        release = partial(self._release, self._ticket)
        client = self.connection
        request = HttpRequest(method, path, query, body, headers, client.common_name, release, client.source)
        response = Response(self, method == "HEAD", self._cors(request))
        with self._lock:
            if self._http.our_state is not h11.ERROR:  # after `closed`, nothing would end this reference cycle
                self._response = response
        self._handle(request, response)
        self._cancel_if_abandoned()

    def _refuse(self, status: int, text: str) -> None:
        """Respond with an error, and close the connection. The caller holds the lock."""
        self._body = bytearray()
        self._release(self._ticket)
        self._resume()
        body = f"{text}\n".encode()
        state = self._http.our_state
        request = self._request
        if state in (h11.IDLE, h11.SEND_RESPONSE):
            head = h11.Response(
                status_code=status,
                headers=[("Content-Type", "text/plain"), ("Content-Length", str(len(body))), ("Connection", "close")],
            )
            # In the state IDLE, `request` is the previous request, since the head of the current one is invalid.
            is_head = state is h11.SEND_RESPONSE and request is not None and request.method == b"HEAD"
            for event in (head, *([] if is_head else [h11.Data(data=body)]), h11.EndOfMessage()):
                self.connection.write(self._http.send(event) or b"")
        self.connection.leave()


def _target_and_headers(request: h11.Request) -> tuple[bytes, Iterable[tuple[bytes, bytes]]]:
    """Return the path with its query, and the headers. If the target is a whole URL, its host replaces the header
    `Host` (RFC 9112, section 3.2.2)."""
    url = _ABSOLUTE_TARGET.fullmatch(request.target)
    if url is None:
        return request.target, request.headers
    others = [(name, value) for name, value in request.headers if name != b"host"]
    return b"/" + url[2], [(b"host", url[1]), *others]
