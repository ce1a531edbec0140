"""Passes the requests that are not gRPC to the JSON gateway, or to a page: the version, the health or the metrics."""

import json
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import Call, Receiver
from raftkv.common.rpc.connection import ServerConnection
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.methods import Methods
from raftkv.common.rpc.sockets.ports import Audience, Port
from raftkv.common.rpc.tls.secure_socket import SecureSocket
from raftkv.common.system.sockets import descriptor_limit
from raftkv.server.api.etcd_names import cluster_version
from raftkv.server.api.http import exposition
from raftkv.server.api.http.disk_reading import DiskReading
from raftkv.server.api.http.gateway import PREFIXES, Gateway
from raftkv.server.api.http.http2_exchange import Http2Exchange
from raftkv.server.api.http.metrics import Metrics
from raftkv.server.api.http.origins import Origins, is_from_browser, names_one_of
from raftkv.server.api.http.probes import Probes
from raftkv.server.api.http.queue_metrics import MAX_LABELS, of_locks, of_queues, read_locks, read_outcomes, read_queues
from raftkv.server.api.http.schedule_metrics import of_schedules, read_schedules
from raftkv.server.api.http.session import MAX_BODY_BYTES, Handle, Http1Connection, HttpCaller, HttpRequest, Response
from raftkv.server.api.ports import ONLY_FOR_MEMBERS
from raftkv.server.api.state_gate import KINDS
from raftkv.server.services.auth.callers import NO_RIGHTS
from raftkv.server.services.observation.request_log import REFUSED
from raftkv.server.services.server import Server

_WITHOUT_USER: Final = frozenset(["/", "/metrics", "/debug/vars"])
"""The pages that do not check their caller themselves, and are closed to untrusted callers. The health checks are open
to all, and so is /version, which etcd's clients read before they log in."""


class HttpApi:
    def __init__(
        self,
        server: Server,
        methods: Methods,
        metrics: Metrics,
        more_pages: Mapping[str, Handle],
        cors: str,
        has_gateway: bool,
        hosts: Sequence[str],
    ) -> None:
        """`cors`: the origins whose pages may use this API. `hosts`: the setting HTTP_HOSTS."""
        self._has_gateway = has_gateway
        self._hosts = () if "*" in hosts else hosts
        self._server = server
        self._gateway = Gateway(methods.find, server.run_in_background)
        self._origins = Origins(cors, self._hosts, self._own_addresses)
        self._web_pages = more_pages
        self._metrics = metrics
        self._named_queues = DiskReading(partial(self._of_holds, MAX_LABELS))
        self._unnamed_queues = DiskReading(partial(self._of_holds, 0))
        self._public_holds = DiskReading(self._of_public_holds)
        probes = Probes(server, metrics.health_checks)
        self._monitoring: dict[str, Handle] = {"/metrics": self._show_metrics, **probes.pages}
        self.pages = {"/version": self._show_version, "/debug/vars": _show_variables, **self._monitoring, **more_pages}
        self._monitoring["/metrics"] = partial(self._show_metrics, is_for_operators=True)
        self._max_body_bytes = max(MAX_BODY_BYTES, 2 * server.limits.max_request_bytes)  # base64 and JSON take more

    def begin_http1(self, connection: ServerConnection) -> Http1Connection:
        handle = self._handler_at(connection.port, has_tls=isinstance(connection.socket, SecureSocket))
        return Http1Connection(connection, handle, self._max_body_bytes, self._origins.cors_headers)

    def begin_http2(self, call: Call) -> Receiver:
        handle = self._handler_at(call.port, has_tls=call.metadata(":scheme") == "https")
        return Http2Exchange(call, handle, self._max_body_bytes, self._origins.cors_headers)

    def _is_call(self, request: HttpRequest) -> bool:
        return self._has_gateway and request.path.startswith(PREFIXES)

    def _own_addresses(self) -> list[str]:
        addresses = self._server.host.membership.addresses
        profiles = self._server.profiles
        endpoints = [each for member in addresses for each in profiles.endpoints_of(member) if not each.is_unix]
        return [*addresses.values(), *(each.address for each in endpoints)]

    def _handler_at(self, port: Port, has_tls: bool) -> Handle:
        if port.is_for_clients:
            handle = self._handle_allowed_host if self._hosts and not port.has_tls else self._handle
        elif port.audience is Audience.MONITORING:
            handle = partial(self._show_page, self._monitoring)
        else:
            return _refuse
        return partial(self._keep_out_other_sites, handle, has_tls)

    def _keep_out_other_sites(self, handle: Handle, has_tls: bool, request: HttpRequest, response: Response) -> None:
        """Pass the request to `handle`, unless a page of another site could use it to read or change data."""
        shows_names = request.path in self._web_pages or (request.path == "/metrics" and is_from_browser(request))
        if self._is_call(request) and (refusal := self._origins.refusal_of_origin(request)):
            response.respond(403, json.dumps({"error": refusal, "message": refusal, "code": 7}).encode())
        elif shows_names and (refusal := self._origins.refusal_of_host(request, has_tls)):
            response.respond(421, f"{refusal}\n".encode(), "text/plain")
        else:
            handle(request, response)
            return
        traffic = self._server.traffic
        client = traffic.clients.find(("", response.session.account.host, b"", b""))
        traffic.log.add(REFUSED, client, "web page" if shows_names else "JSON gateway", refusal)

    def _handle_allowed_host(self, request: HttpRequest, response: Response) -> None:
        if names_one_of(request, self._hosts):
            self._handle(request, response)
        else:
            response.respond(421, b"the host name in the request is not allowed (HTTP_HOSTS)\n", "text/plain")

    def _handle(self, request: HttpRequest, response: Response) -> None:
        if request.method == "OPTIONS":
            response.allow()
        elif self._is_call(request):
            self._gateway.handle(request, response)
        else:
            self._show_page(self.pages, request, response)

    def _show_page(self, pages: Mapping[str, Handle], request: HttpRequest, response: Response) -> None:
        page = pages.get(request.path)
        kind = KINDS.get(request.path)
        if page is None or kind is None:
            response.respond(404, b"404 page not found\n", "text/plain")
        elif request.method not in ("GET", "HEAD"):
            response.refuse_method("GET, HEAD", b"Method Not Allowed\n", "text/plain")
        elif (refusal := self._server.serving_state.refusal(kind)) is not None:
            response.respond(503, json.dumps({"error": refusal.details}).encode())
        elif request.path not in _WITHOUT_USER or self._admit(request, response):
            page(request, response)

    def _admit(self, request: HttpRequest, response: Response) -> bool:
        """Check a request for a page that needs no login. Returns True if its source is trusted, and otherwise refuses
        it.
        """
        callers = self._server.callers
        caller = HttpCaller(request)
        try:
            callers.admit_observer(caller)
            if request.path == "/" and not callers.state.auth.enabled:  # the page would only ask for a login
                callers.refuse_untrusted(caller)
        except RpcError as refusal:
            status = 503 if refusal.code is StatusCode.UNAVAILABLE else 403
            response.respond(status, f"{refusal.details}\n".encode(), "text/plain")
            return False
        return True

    def _show_metrics(self, request: HttpRequest, response: Response, is_for_operators: bool = False) -> None:
        callers = self._server.callers
        caller = HttpCaller(request)
        if is_for_operators or callers.is_open_to(caller):
            metrics = self._collect(self._named_queues, shows_names=True)
        elif callers.state.auth.enabled or callers.needs_init:
            rights = callers.rights_of(caller)
            holds = self._public_holds if rights is NO_RIGHTS else self._named_queues
            metrics = exposition.readable(self._collect(holds, shows_names=rights is not NO_RIGHTS), rights)
        else:
            # The caller lacks a certificate, and the name of a queue or schedule would reveal a part of protected keys.
            metrics = self._collect(self._unnamed_queues, shows_names=False)
        response.respond(200, exposition.page(metrics).encode(), "text/plain; version=0.0.4; charset=utf-8")

    def _collect(self, holds: DiskReading, shows_names: bool) -> Iterator[exposition.Metric]:
        yield from self._metrics.collect(shows_names)
        yield from holds.collect()

    def _of_holds(self, named: int) -> list[exposition.Metric]:
        server = self._server
        queues = of_queues(read_queues(server), named, partial(read_outcomes, server, named))
        return [*queues, of_locks(read_locks(server)), *of_schedules(read_schedules(server), named)]

    def _of_public_holds(self) -> list[exposition.Metric]:
        """Like `_of_holds`, for a caller without a login. It may see no queue or schedule, so none is read."""
        queues = of_queues((), 0, partial(read_outcomes, self._server, 0))
        return [*queues, of_locks(read_locks(self._server)), *of_schedules((), 0)]

    def _show_version(self, _: HttpRequest, response: Response) -> None:
        version = self._server.limits.etcd_version
        versions = {"etcdserver": version, "etcdcluster": cluster_version(version)}
        response.respond(200, json.dumps(versions, separators=(",", ":")).encode())


def _show_variables(_: HttpRequest, response: Response) -> None:
    """Serve /debug/vars, like Go's expvar. The page needs no login, so `cmdline` omits the arguments: they could be
    those of a program that embeds the node.
    """
    limit = descriptor_limit()
    response.respond(200, json.dumps({"cmdline": ["raftkv"], "file_descriptor_limit": limit}).encode())


def _refuse(_: HttpRequest, response: Response) -> None:
    # Do not respond with 403. An etcd member that is still running would then stop, and log that it was removed and its
    # data must be deleted.
    response.respond(421, f"{ONLY_FOR_MEMBERS}\n".encode(), "text/plain")
