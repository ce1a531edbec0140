"""A gRPC server on grpcio, with the interface of `raftkv.common.rpc.server.RpcServer`.

grpcio has the port to itself, and speaks only gRPC there. The inherited built-in server contributes its loops, and
listens only if it is given a second port, for HTTP.
"""

import asyncio
import os
import socket
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, cast

import grpc

from raftkv.common.rpc.connection import ServerConnection
from raftkv.common.rpc.grpcio import LARGEST_MESSAGE
from raftkv.common.rpc.grpcio.call import GrpcioCall
from raftkv.common.rpc.grpcio.peers import GrpcioPeers
from raftkv.common.rpc.headers import trailers_for
from raftkv.common.rpc.server import SILENCE_S, RpcServer
from raftkv.common.rpc.sockets.listening import CannotListen, ServerSockets, bind, show_host
from raftkv.common.rpc.sockets.ports import SHARED, Port
from raftkv.common.rpc.tls.server import ClientAccess, ServerTls
from raftkv.common.system import timed_waits
from raftkv.common.system.sockets import limit_unsent

_UNTIL_CLOSE_S: Final = 3600.0
"""The grace period that `go_away` gives grpcio. It is long enough to last until `close` cuts it short."""
_CLOSE_TIMEOUT_S: Final = 0.25
"""In `close`, responses that are on their way get this much time."""
_events: asyncio.AbstractEventLoop | None = None
_events_lock: Final = threading.Lock()


def _submit[T](work: Coroutine[Any, Any, T]) -> Future[T]:
    """Run a coroutine in grpcio's thread. All servers share it: grpcio logs errors if several event loops use it."""
    global _events
    with _events_lock:
        if _events is None:
            _events = asyncio.new_event_loop()
            # grpcio closes its poller in the thread that drops the last server or call, even while this loop reads it.
            # This reference keeps the poller open.
            _events.call_soon(grpc.aio.init_grpc_aio)
            threading.Thread(target=_events.run_forever, name="grpcio", daemon=True).start()
    return asyncio.run_coroutine_threadsafe(work, _events)


class GrpcioSockets(ServerSockets):
    """grpcio can't take over a socket, so this object has grpcio's server, which binds the port itself."""

    def __init__(
        self, max_message_bytes: int, access: ClientAccess | None, http_address: str = "", max_unsent_bytes: int = 0
    ) -> None:
        """grpcio needs these before it binds. `http_address`: where the built-in server listens; empty: nowhere.
        `max_unsent_bytes`, unless 0, limits what the kernel buffers for a connection."""
        super().__init__()
        self._max_message_bytes = max_message_bytes
        self._access = access
        self._http_address = http_address
        self._max_unsent_bytes = max_unsent_bytes
        self._server: grpc.aio.Server | None = None
        self._tls: ServerTls | None = None
        self._is_started = False

    def listen(self, address: str, port: Port = SHARED) -> int:
        if self._http_address:
            super().listen(self._http_address)
        # Bind the addresses here first, as a test: grpcio does not tell why it can't listen, and reports success if
        # only one of a name's addresses works.
        places = [_close(opened) for opened in bind(address)]
        self.hosts += [(show_host(place), port) for place in places]
        try:
            _submit(self._listen([*map(_address_of, places)])).result()
        except RuntimeError:
            why = "grpcio fails to, although the address was free a moment ago; try again, or use TRANSPORT = builtin"
            raise CannotListen(f"cannot listen on {address}: {why}") from None
        return int(places[0][1])

    async def _listen(self, addresses: list[str]) -> None:
        options = {
            "grpc.so_reuseport": 0,
            "grpc.max_receive_message_length": min(self._max_message_bytes, LARGEST_MESSAGE),
            "grpc.keepalive_time_ms": int(SILENCE_S * 1000),
            "grpc.keepalive_timeout_ms": int(SILENCE_S * 1000),
            "grpc.http2.ping_timeout_ms": int(SILENCE_S * 1000),
            "grpc.http2.max_pings_without_data": 0,  # no limit
            "grpc.http2.max_ping_strikes": 0,  # clients may ping as often as they like
            # Keep grpcio's limits out of the way. Our methods refuse excess calls with an explicit error, whereas
            # grpcio would cancel them, which leaves their outcome unknown to the client.
            "grpc.server.max_pending_requests": 1 << 20,
            "grpc.server.max_pending_requests_hard_limit": 1 << 20,
            "grpc.server_max_unrequested_time_in_server": 3600,  # seconds
        }
        self._server = grpc.aio.server(options=[*options.items()])
        if any(address.startswith("[::]:") for address in addresses):  # for grpcio, this includes 0.0.0.0
            addresses = [address for address in addresses if not address.startswith("0.0.0.0:")]
        before = _open_sockets()
        for address in addresses:
            if self._access is not None:
                self._server.add_secure_port(address, self._credentials(self._access))
            else:
                self._server.add_insecure_port(address)
        if self._max_unsent_bytes:
            self._limit_send_buffers(_open_sockets() - before, {int(each.rpartition(":")[2]) for each in addresses})

    def _credentials(self, access: ClientAccess) -> grpc.ServerCredentials:
        """Return credentials that give grpcio the current TLS files. After `start`, it gets new files once they have
        been found and checked."""
        used = access.reloading.pem(access.ca_certs, access.pair)

        def configuration() -> grpc.ServerCertificateConfiguration:
            pair: Any = used.key, used.certificate
            return grpc.ssl_server_certificate_configuration([pair], used.ca_certs)

        def configuration_if_changed() -> Any:
            nonlocal used
            if self._tls is None or (current := self._tls.shared_pem()) == used:
                return None
            used = current
            return configuration()

        needs_certificates = access.ca_certs is not None
        return grpc.dynamic_ssl_server_credentials(configuration(), configuration_if_changed, needs_certificates)

    def _limit_send_buffers(self, descriptors: set[int], ports: set[int]) -> None:
        """Set the limit on those of these sockets that listen on the ports. Accepted connections inherit it. grpcio has
        no option for it."""
        for descriptor in descriptors:
            with suppress(OSError), socket.socket(fileno=os.dup(descriptor)) as opened:
                if opened.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) and opened.getsockname()[1] in ports:
                    limit_unsent(opened, self._max_unsent_bytes)

    def start(self, handlers: grpc.GenericRpcHandler, tls: ServerTls | None) -> None:
        """Serve calls from now on. `tls` follows the changes of the TLS files."""
        assert self._server is not None
        self._tls = tls
        self._server.add_generic_rpc_handlers([handlers])
        _submit(self._server.start()).result()
        self._is_started = True

    def go_away(self) -> None:
        if self._server is not None and self._is_started:
            _submit(self._server.stop(_UNTIL_CLOSE_S))

    def close(self) -> None:
        self.close_grpcio()
        super().close()

    def close_grpcio(self) -> None:
        """Release grpcio's port, and end its connections."""
        if self._server is not None:
            if not self._is_started:
                _submit(self._server.start()).result()  # grpcio releases the port only when it stops a server that runs
            _submit(self._server.stop(_CLOSE_TIMEOUT_S)).result()
            self._server = None


class GrpcioServer(RpcServer):
    def __init__(self, sockets: GrpcioSockets, *arguments: Any) -> None:
        """The arguments are those of `RpcServer`."""
        super().__init__(sockets, *arguments)
        self._sockets = sockets
        self._calls: set[asyncio.Task[Any] | None] = set()
        self._peers = GrpcioPeers(self.tls, self.tls.clients) if self.tls and self.tls.clients else None

    def start(self) -> None:
        super().start()
        self._sockets.start(_Handlers(self._serve), self.tls)

    def responds(self, seconds: float) -> bool:
        response = _submit(asyncio.sleep(0))
        return super().responds(seconds / 2) and timed_waits.is_done(response, seconds / 2)

    def go_away(self) -> None:
        super().go_away()
        self._sockets.go_away()

    def close(self) -> None:
        self._sockets.close_grpcio()
        _submit(self._await_calls()).result()
        super().close()

    async def _await_calls(self) -> None:
        if calls := [task for task in self._calls if task is not None]:
            await asyncio.wait(calls, timeout=_CLOSE_TIMEOUT_S)

    async def _serve(self, path: str, context: Any) -> None:
        method = self.find(path)
        if method is None:
            _refuse(context, grpc.StatusCode.UNIMPLEMENTED, f"there is no method {path}")
            return
        call = GrpcioCall(path, context, method.loop or self._acceptor_loop, self.note_bug)
        if self._peers is not None and (refusal := self._peers.refusal(call)).reason:
            context.set_trailing_metadata(trailers_for(refusal.attachment))
            _refuse(context, grpc.StatusCode.PERMISSION_DENIED, refusal.reason)
            return
        if method.loop is self.default_loop and not self.is_member(cast(ServerConnection, call), call.request):
            host = call.peer().rpartition(":")[0]
            call.account = self.account_of(host)
        self._calls.add(asyncio.current_task())
        try:
            await call.run(method)
        finally:
            self._calls.discard(asyncio.current_task())


def _refuse(context: Any, code: grpc.StatusCode, details: str) -> None:
    """Set the status of a call. The exception of `context.abort` would keep the call in a reference cycle."""
    context.set_code(code)
    context.set_details(details)


class _Handlers(grpc.GenericRpcHandler):
    """On the wire all kinds of methods are alike, so each is served as a bidirectional one."""

    def __init__(self, serve: Callable[[str, Any], Coroutine[Any, Any, None]]) -> None:
        self._serve = serve

    def service(self, details: grpc.HandlerCallDetails) -> Any:
        async def serve(_: object, context: Any) -> None:
            await self._serve(details.method, context)

        return grpc.stream_stream_rpc_method_handler(serve)


def _open_sockets() -> set[int]:
    """The descriptors of this process's sockets; none except on Linux."""
    found = set()
    for path in Path("/proc/self/fd").glob("*"):
        with suppress(OSError):
            if path.is_socket():
                found.add(int(path.name))
    return found


def _address_of(place: tuple[Any, ...]) -> str:
    """A socket's address as `host:port`, with the zone if it is a link-local one."""
    if len(place) == 4 and place[3]:
        return f"[{place[0]}%{place[3]}]:{place[1]}"
    return f"{show_host(place)}:{place[1]}"


def _close(opened: socket.socket) -> tuple[Any, ...]:
    """Close the socket, and return its address."""
    with opened:
        return tuple(opened.getsockname())
