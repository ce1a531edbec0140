"""Serves one request of HTTP/2 that is not gRPC, with the same handler as a request of HTTP/1.1 (session.py)."""

from collections.abc import Callable

import h11

from raftkv.common.rpc.call import Call, at_end
from raftkv.common.rpc.frames import PROTOCOL_ERROR
from raftkv.common.rpc.headers import begin_response
from raftkv.common.rpc.sockets.accounts import Account
from raftkv.server.api.http.session import Cors, Handle, HttpRequest, Response


class Http2Exchange:
    """Receives the request's body (rpc.call.Receiver), and sends the response (session.Responder)."""

    def __init__(self, call: Call, handle: Handle, max_body_bytes: int, cors: Cors) -> None:
        self._call = call
        self._handle = handle
        self._max_body_bytes = max_body_bytes
        self._body = bytearray()
        self._cors = cors
        self._is_head = call.metadata(":method") == "HEAD"
        if call.metadata("expect").lower() == "100-continue":
            call.send_interim(begin_response(100))

    @property
    def account(self) -> Account:
        return self._call.account

    def received(self, data: bytes) -> None:
        if len(self._body) <= self._max_body_bytes:
            self._body += data

    def closed(self) -> None:
        """The whole request has arrived."""
        if self._call.is_ending:
            return  # it has been refused
        # Refuse only once the whole body has arrived: curl drops a response that interrupts its upload.
        if len(self._body) > self._max_body_bytes:
            self._refuse(413, "the request is too large")
            return
        fields = self._call.request.fields
        length = fields.get(b"content-length")
        if length is not None and length.lstrip(b"0") != (b"%d" % len(self._body)).lstrip(b"0"):
            self._call.cancel(PROTOCOL_ERROR)  # the request is malformed (RFC 9113, section 8.1.1)
            return
        headers = {name: value for name, value in fields.items() if not name.startswith(b":")}
        if b":authority" in fields:
            headers[b"host"] = fields[b":authority"]
        try:  # h11 checks the characters, which handlers may repeat in their response
            head = h11.Request(
                method=fields[b":method"], target=fields[b":path"], headers=[*headers.items()], http_version="2.0"
            )
        except h11.LocalProtocolError as error:
            self._refuse(400, str(error))
            return
        path, _, query = self._call.path.partition("?")
        body, self._body = bytes(self._body), bytearray()
        call = self._call
        request = HttpRequest(
            head.method.decode(), path, query, body, head.headers, call.common_name, call.return_ticket, call.source
        )
        self._handle(request, Response(self, self._is_head, self._cors(request)))

    def at_end(self, function: Callable[[], None]) -> None:
        at_end(self._call, function)

    def send(self, response: Response, *events: h11.Event, sent: Callable[[], None] | None = None) -> None:
        head = b""
        data = b""
        is_last = False
        for event in events:
            if isinstance(event, h11.Response):
                fields = [(name.decode(), value.decode("latin-1")) for name, value in event.headers]
                head = begin_response(event.status_code, fields)
            elif isinstance(event, h11.Data):
                data += event.data
            else:
                is_last = True
        self._call.send_plain(head, data, is_last, sent)

    def abort(self) -> None:
        self._call.cancel()

    def _refuse(self, status: int, text: str) -> None:
        Response(self, self._is_head, ()).respond(status, f"{text}\n".encode(), "text/plain")
