"""Serves the playground's page on this machine, and carries out the page's actions.

Any website that the user's browser shows can send requests to 127.0.0.1. So the server serves only requests to one of
its own host names, which prevents DNS rebinding. It carries out actions only for its own page, which knows a secret.
"""

import json
import secrets
import sys
from collections.abc import Callable
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import TCPServer
from typing import Any, Final
from urllib.parse import urlsplit

from raftkv.common.system.sockets import allow_rebinding
from raftkv.server.web.document import security_headers
from raftkv.server.web.observer import parse_query
from raftkv.tools.playground.actions import ActionError

HOST: Final = "127.0.0.1"
_HOST_NAMES: Final = frozenset({HOST, "localhost"})
SECRET_HEADER: Final = "Raftkv-Playground"
_MAX_BODY: Final = 100_000
_MAX_DIGITS: Final = 18
"""Longer numbers are refused, because `int` raises ValueError for more than 4300 digits."""
_IDLE_SECONDS: Final = 60


class _RequestRefused(Exception):
    def __init__(self, status: HTTPStatus, reason: str) -> None:
        super().__init__(reason)
        self.status = status


type ShowCluster = Callable[[str, int, float | None], object]


class PageServer(ThreadingHTTPServer):
    allow_reuse_address = False  # `server_bind` sets the socket option for this platform

    def __init__(self, port: int, page: Callable[[str], str], view: ShowCluster, act: Callable[[object], None]) -> None:
        """Listen on `port`, or on any free port if it is 0. Raises OSError if the port can't be used.

        `page` returns the HTML document, given the secret that the page's requests need. `act` carries out an action,
        or raises ActionError.

        `view` returns the present state of the cluster, with the events and messages that the page lacks. It gets the
        id of a run, the number of the last event that the page has from that run, and the time of the page's last
        state.
        """
        super().__init__((HOST, port), _Handler)
        self.secret = secrets.token_urlsafe()
        self.html = page(self.secret)
        self.view = view
        self.act = act
        self.url = f"http://{HOST}:{self.server_address[1]}/"

    def server_bind(self) -> None:
        allow_rebinding(self.socket)
        # HTTPServer.server_bind would also look up the host's name, which can take half a minute on macOS.
        TCPServer.server_bind(self)

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Print the exception, unless the browser has only closed the connection."""
        if not isinstance(sys.exception(), ConnectionError | TimeoutError):
            super().handle_error(request, client_address)


class _Handler(BaseHTTPRequestHandler):
    server: PageServer
    protocol_version = "HTTP/1.1"
    server_version = "raftkv"
    sys_version = ""
    timeout = _IDLE_SECONDS
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        self._respond(self._get)

    def do_POST(self) -> None:
        self._respond(self._post)

    def _get(self) -> None:
        target = urlsplit(self.path)
        if target.path == "/":
            self._send(HTTPStatus.OK, "text/html; charset=utf-8", self.server.html, security_headers(self.server.html))
        elif target.path == "/raft.json":
            try:
                asked = parse_query(target.query)
            except ValueError:
                raise _RequestRefused(HTTPStatus.BAD_REQUEST, "after and since are numbers") from None
            self._send_json(HTTPStatus.OK, self.server.view(*asked))
        else:
            raise _RequestRefused(HTTPStatus.NOT_FOUND, "there is only / and /raft.json")

    def _post(self) -> None:
        length = self.headers.get("Content-Length", "")
        if not length.isdecimal() or len(length) > _MAX_DIGITS or int(length) > _MAX_BODY:
            self.close_connection = True  # the body is not read
            raise _RequestRefused(
                HTTPStatus.REQUEST_ENTITY_TOO_LARGE, f"an action needs a Content-Length of at most {_MAX_BODY} bytes"
            )
        body = self.rfile.read(int(length))
        if not secrets.compare_digest(self.headers.get(SECRET_HEADER, "").encode(), self.server.secret.encode()):
            raise _RequestRefused(HTTPStatus.FORBIDDEN, "reload the page: it belongs to an earlier playground")
        if self.path != "/do":
            raise _RequestRefused(HTTPStatus.NOT_FOUND, "there is only /do")
        try:
            self.server.act(json.loads(body))
        except ValueError, RecursionError:
            raise _RequestRefused(HTTPStatus.BAD_REQUEST, "the action is no JSON") from None
        except ActionError as error:
            raise _RequestRefused(HTTPStatus.CONFLICT, str(error)) from None
        self._send_json(HTTPStatus.OK, {})

    def _respond(self, handle: Callable[[], None]) -> None:
        try:
            self._check_origin()
            handle()
        except _RequestRefused as refusal:
            self._send_json(refusal.status, {"error": str(refusal)})

    def _check_origin(self) -> None:
        host = self.headers.get("Host", "")
        name = host.partition(":")[0]
        origin = self.headers.get("Origin", f"http://{host}")
        if name not in _HOST_NAMES or origin != f"http://{host}":
            self.close_connection = True  # the body is not read
            raise _RequestRefused(HTTPStatus.FORBIDDEN, "only the playground's own page may ask")

    def _send_json(self, status: HTTPStatus, content: object) -> None:
        self._send(status, "application/json", json.dumps(content), {"X-Content-Type-Options": "nosniff"})

    def _send(self, status: HTTPStatus, kind: str, text: str, headers: dict[str, str]) -> None:
        data = text.encode()
        self.send_response(status)
        for name, value in {
            "Content-Type": kind,
            "Content-Length": str(len(data)),
            "Cache-Control": "no-store",
            **headers,
        }.items():
            self.send_header(name, value)
        if self.close_connection:
            self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, *_: object) -> None:
        """Log no requests: the terminal shows only messages for the user."""
