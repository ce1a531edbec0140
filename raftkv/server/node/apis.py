"""Creates a node's APIs on top of its server, and registers them with its listener."""

__lazy_modules__ = ["raftkv.server.api.http.observation", "raftkv.server.api.http.service"]

import logging
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import cached_property
from importlib import import_module
from typing import Any

from raftkv.common.protocol.endpoints import split_list
from raftkv.common.rpc.connection import Http1Refusal, ServerConnection
from raftkv.common.system.packages import falls_back
from raftkv.server.api.authenticator import Authenticator
from raftkv.server.api.etcd.service import EtcdApi
from raftkv.server.api.http.exposition import Metric
from raftkv.server.api.http.metrics import Metrics
from raftkv.server.api.http.observation import Observation
from raftkv.server.api.http.service import HttpApi
from raftkv.server.api.listener import Listener
from raftkv.server.api.native.founding import FoundingCalls
from raftkv.server.api.native.service import NativeApi
from raftkv.server.api.relay.follower import Relays
from raftkv.server.api.standard.health import register_health
from raftkv.server.api.standard.reflection import register_reflection
from raftkv.server.api.state_gate import StateGate
from raftkv.server.config import NodeConfig
from raftkv.server.node.monitors.limit_metrics import LimitMetrics
from raftkv.server.peers.transport.receiver import PeerApi, PeerCalls
from raftkv.server.services.admission.states import State
from raftkv.server.services.parts import Part
from raftkv.server.services.server import Server
from raftkv.wire import raft_pb2 as wire

log = logging.getLogger("raftkv")

type Diagnose = Callable[[bool], Future[dict[str, Any]]]
"""Begins the checks of DOCTOR for the web page, with or without those of the quotas. The future's result is their
report, as a JSON object."""
type PageChecks = Callable[[Server, Metrics], Diagnose]
"""Creates a node's `Diagnose`. It is called when the page first asks for the report."""


class Apis:
    def __init__(
        self,
        config: NodeConfig,
        server: Server,
        listener: Listener,
        peer_calls: PeerCalls,
        of_node: Callable[[], list[Metric]],
        reachability: Callable[[], wire.Reachability],
        page_checks: PageChecks,
    ) -> None:
        """`of_node` returns the metrics that only the node knows, as for `Metrics`."""
        self._config = config
        self._server = server
        self._listener = listener
        self._page_checks = page_checks
        self.authenticator = authenticator = Authenticator(server)
        self._has_users = False
        self._announced: dict[int, str] = {}
        """Member -> the client address that was last announced, for the members with separate addresses for clients."""
        self.peers = PeerApi(peer_calls, listener, server.profiles.respond)
        self.native = NativeApi(server, authenticator, listener, reachability)
        FoundingCalls(server, authenticator, listener)
        self.etcd = EtcdApi(server, authenticator, listener)
        self._health = register_health(listener.methods, listener.client_loop)
        register_reflection(listener.methods, listener.client_loop)
        authenticator.close_to_untrusted_callers(listener.methods, "/grpc.reflection.")
        self.relays = Relays(server, listener)
        listener.limit_other_streams()
        self.gate = StateGate(
            server.serving_state, listener.methods, listener.client_loop.submit, authenticator.note_limit
        )
        limit_metrics = LimitMetrics(server, listener, server.leader_only.budget)
        self.metrics = Metrics(
            server, listener.methods.tallies, lambda: [*of_node(), *limit_metrics.collect()], listener.tls
        )
        self._http: HttpApi | None = None
        self._http_lock = threading.Lock()
        self._close_observation: Callable[[], None] = lambda: None
        if falls_back("h11"):
            listener.serve_http(_refuse_http, None)
        else:
            listener.serve_http(lambda opened: self.http.begin_http1(opened), lambda call: self.http.begin_http2(call))
        self.parts = [
            Part(self._follow_schemes),
            Part(self._warn_of_open_port),
            Part(self.metrics.tick),
            Part(limit_metrics.tick),
            # Calls are refused first, so that the later parts get no new ones when they stop.
            Part(self._tick_serving_state, stop=self._refuse_calls),
            Part(self.native.tick, stop=self.native.context.stop),
            Part(self.relays.tick, lambda: self.relays.has_work, stop=self.relays.close),
            Part(self.etcd.large_responses.tick),
            Part(self._announce_client_addresses),
            Part(stop=lambda: self._close_observation()),
            Part(stop=self.peers.close),
        ]

    @property
    def http(self) -> HttpApi:
        """The HTTP API. It is built at the first request, so that a member joins its cluster before it imports HTTP."""
        with self._http_lock:
            self._http = self._http or self._build_http()
            return self._http

    def _build_http(self) -> HttpApi:
        config = self._config
        server = self._server
        methods = self._listener.methods
        observation = Observation(server, lambda shows_quotas: self._diagnose(shows_quotas))
        self._close_observation = observation.close
        web_page = observation.pages if config.web_page else {}
        hosts = split_list(config.http_hosts)
        return HttpApi(server, methods, self.metrics, web_page, config.cors, config.json_gateway, hosts)

    def import_deferred(self) -> None:
        """Import the modules that were deferred at startup.

        Call this soon after the start. Otherwise an event loop would have to wait for the imports, and during an
        upgrade it would find the files of the next release.
        """
        with suppress(OSError, ImportError):  # for example, no descriptor is free; the first request tries again
            import_module("raftkv.server.api.http.observation")
            import_module("raftkv.server.api.http.service")
            if self._listener.tls is not None:
                import_module("cryptography.x509")

    def start(self) -> None:
        self.native.context.start()
        self._follow_schemes()
        self._warn_of_open_port()
        self._listener.start()

    def _announce_client_addresses(self) -> None:
        profiles = self._server.profiles
        known = {id: address for id, address in profiles.client_addresses().items() if profiles.endpoints_of(id)}
        if new := [wire.Member(id=id, address=address) for id, address in known.items() - self._announced.items()]:
            self.announce(new)
        self._announced = known

    def _tick_serving_state(self) -> None:
        """Update which calls the member admits, and keep it able to report its status while its disk is stalled.

        On a fast disk, the thread that reads the clients' connections also syncs, so it may be the one that is blocked.
        A substitute thread then serves the status and the probes. Other calls are held back until the disk responds or
        the member is hung: if they were served, they would only time out.
        """
        status = self._server.host.status()
        loop = self._listener.client_loop
        needs_substitute = status.is_stalled and loop.is_blocked
        self._server.serving_state.delays_calls = needs_substitute
        self._server.proposer.extend_timeouts(needs_substitute and not status.is_hung)  # for requests of open streams
        self._health.update(is_serving=not status.is_hung)
        self.gate.tick()
        if needs_substitute:
            loop.start_substitute()

    def _follow_schemes(self) -> None:
        """Accept connections from members without TLS for as long as any member has an http URL."""
        server = self._server
        tls = self._listener.tls.members if self._listener.tls else None
        addresses = server.host.membership.addresses
        recorded = server.host.state.schemes
        # Ignore the addresses in the log of a node without a vote: that log may end before the present members were
        # added.
        if not (recorded or server.host.status().has_vote):
            addresses = {}
        if tls is None or server.limits.members.has_plain_members(addresses, recorded) == tls.has_plain_members:
            return
        tls.has_plain_members = not tls.has_plain_members
        if tls.has_plain_members:
            log.warning("accepts members without TLS until all peer URLs in `etcdctl member list` have https")
        else:
            log.info("refuses members without TLS from now on, since all peer URLs have https")

    def announce(self, members: list[wire.Member]) -> None:
        """Tell clients of members that are new or have moved. Where members have client addresses of their own, one
        whose address is not known yet is announced later."""
        profiles = self._server.profiles

        def announce() -> None:
            known = [m for m in members if not profiles.has_client_urls or profiles.profile_of(m.id) is not None]
            if known:
                self.native.announce(profiles.for_clients(known))

        self._listener.run_in_background(announce)

    def drain(self, seconds: float) -> None:
        self._listener.drain(seconds, self._close_streams)

    def _close_streams(self) -> None:
        self.native.close_streams()
        self.relays.close()

    def _refuse_calls(self) -> None:
        self._server.serving_state.end_in(State.STOPPING)
        self.gate.tick()

    def _warn_of_open_port(self) -> None:
        had_users, self._has_users = self._has_users, self._server.host.state.auth.enabled
        if self._has_users and not had_users and not self._listener.needs_proof():
            log.warning(
                "users have to log in now, but TLS between members is off or optional (PEER_TLS_CA, PLAIN), so "
                "anyone who reaches this port can act as a member"
            )

    @cached_property
    def _diagnose(self) -> Diagnose:
        return self._page_checks(self._server, self.metrics)


def _refuse_http(connection: ServerConnection) -> Http1Refusal:
    text = "HTTP is off, since this node runs without the package h11: install that, and restart the node."
    return Http1Refusal(connection, text, "501 Not Implemented")
