"""Passes the requests that are not gRPC to the JSON gateway or to the pages."""

from __future__ import annotations

from collections.abc import Callable

from raftkv.api.http.gateway import Gateway
from raftkv.api.http.http2_exchange import Http2Exchange
from raftkv.api.http.origins import Origins
from raftkv.api.http.pages import Pages
from raftkv.api.http.session import MAX_BODY_BYTES, Connection, Http1Connection, Request, Response
from raftkv.rpc.call import Call, Receiver
from raftkv.rpc.methods import Methods
from raftkv.server.server import Server


class HttpApi:
    def __init__(self, server: Server, methods: Methods, pages: Pages, cors: str) -> None:
        """`cors`: the origins whose pages may use the JSON gateway."""
        self._server = server
        self._gateway = Gateway(methods.find, self._begin_in_background)
        self._origins = Origins(cors, lambda: server.host.membership.addresses.values())
        self._pages = pages
        self._max_body_bytes = max(MAX_BODY_BYTES, 2 * server.limits.max_request_bytes)  # base64 and JSON take more

    def begin_http1(self, connection: Connection) -> Http1Connection:
        return Http1Connection(connection, self._handle, self._max_body_bytes)

    def begin_http2(self, call: Call) -> Receiver:
        return Http2Exchange(call, self._handle, self._max_body_bytes)

    def _handle(self, request: Request, response: Response) -> None:
        is_call = self._gateway.serves(request.path)
        if is_call and not self._origins.admit(request, response):
            return
        if request.method == "OPTIONS":
            response.allow()
        elif is_call:
            self._gateway.handle(request, response)
        else:
            self._pages.handle(request, response)
        self._server.backend.run()

    def _begin_in_background(self, begin: Callable[[], None]) -> None:
        def work() -> None:
            begin()
            self._server.backend.run()

        self._server.run_in_background(work)
