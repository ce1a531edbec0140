"""Accepts the node's connections, and has the event loops and limits for the calls of all APIs.

One thread reads the connections of all clients. It checks their requests and queues them. When it has read all data
that had arrived, it lets the replica process all queued requests together. Calls that may block run in other threads
(pools.py).

The number of clients' calls is limited. Some are processed at the same time, some more may wait, and all others are
refused before they have any effect. Calls with snapshots and backups are limited too, since each may need some
megabytes of memory.

A connection may have a limited number of calls in progress: 90% of MAX_WAITING_CALLS. Its client queues further calls.
Watches and waits for a lock stay open indefinitely. When they take half of that capacity, the node raises the
connection's limit, for up to 10,000 such calls (`keep_open` in rpc/http2.py).
"""

__lazy_modules__ = ["raftkv.common.rpc.grpcio.server"]

import math
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from raftkv.common.protocol.addresses import is_loopback
from raftkv.common.rpc import headers
from raftkv.common.rpc import server as rpc
from raftkv.common.rpc.call import AnyCall, Call, Receiver, at_end
from raftkv.common.rpc.connection import ServerConnection
from raftkv.common.rpc.counting.address_limit import AddressLimit
from raftkv.common.rpc.counting.calls import Calls
from raftkv.common.rpc.counting.limits import LargeRequestLimiter
from raftkv.common.rpc.grpcio.server import GrpcioServer, GrpcioSockets
from raftkv.common.rpc.methods import Methods
from raftkv.common.rpc.sockets.listening import ServerSockets
from raftkv.common.rpc.sockets.ports import Audience
from raftkv.common.rpc.tls.server import ServerTls
from raftkv.common.rpc.transports import BUILTIN
from raftkv.common.system import timed_waits
from raftkv.common.system.sockets import raise_descriptor_limit
from raftkv.server.api.pools import Pools
from raftkv.server.api.ports import refusal_at
from raftkv.server.peers.membership import CLUSTER_HEADER
from raftkv.server.services.server import Server

_OWN_DESCRIPTORS: Final = 1000
"""The number of file descriptors that are reserved for the disk and the peers. If the system allows fewer than twice
this number, half of them are reserved."""
_WAITING_FOR_EACH: Final = 4
"""How many client calls may wait for their turn, as a multiple of the limit on calls in progress. With 4 and the
default limits, five clients can each begin as many calls as one connection allows (900). With 10, a burst of 9,900
calls could make the leader lose its leadership on a busy machine."""
_LOGINS: Final = 100
"""The most pending calls with a name and a password. Each takes tens of milliseconds (users/passwords.py)."""
_LOGINS_AT_ONCE: Final = 10
"""The most logins that are processed at the same time. Further logins wait in `Listener.logins`, which limits how many
of them may come from one address."""
_OTHER_STREAMS_FOR_EACH: Final = 5
"""The limit on streams of watches, renewals and the like, as a multiple of MAX_CLIENT_STREAMS."""
_LAST_RESPONSES_S: Final = 1.0
"""When the node stops, it ends the remaining calls with errors, and waits at most this long until these are sent."""
_FIRST_RESPONSE_S: Final = 5.0
"""A stream without a response after this long counts as idle, and does not delay a stop. etcd's Go client keeps a
stream for renewals open even if it has no leases."""


@dataclass(frozen=True, slots=True)
class SmallNodeLimits:
    """The further limits for clients on a node with little memory. node/settings.py derives them."""

    processed_bytes: int
    """The most bytes of large requests that are processed at once."""
    window: int
    """How many bytes of a call may arrive before it is admitted, and may wait unsent in the kernel for a client."""
    min_queue_bytes: int
    max_queue_bytes: int
    """The bounds of `LargeRequestLimiter.queue_limit`, which follows the memory that the data leaves free."""
    calls_at_once: int
    """The most unary calls in progress. Correspondingly more may wait, so no further call is refused."""
    connections: int
    other_streams: int


@dataclass(frozen=True, slots=True)
class ListenerLimits:
    client_threads: int
    max_waiting_calls: int
    """The most client calls that are in progress, so that their clients wait for the responses. For each of them,
    `_WAITING_FOR_EACH` others may wait for their turn."""
    max_streams: int
    """The setting MAX_CLIENT_STREAMS: how many clients may have a stream open at the same time."""
    max_message_bytes: int
    """The largest request."""
    max_connections_per_address: int
    share_per_address: float = 1.0
    """The part of the connections, streams, waiting calls and incomplete requests that one address may have."""
    transport: str = BUILTIN
    http_address: str = ""
    """Where a server on grpcio serves HTTP; empty: nowhere."""
    call_timeout: float = math.inf
    """How long a call without a deadline may wait for its turn."""
    of_small_node: SmallNodeLimits | None = None


class Listener:
    """Owns the node's RPC server, and the loops, pools and limits with which the APIs register in `methods`."""

    def __init__(
        self,
        limits: ListenerLimits,
        sockets: ServerSockets,
        pools: Pools,
        server: Server,
        tls: ServerTls | None = None,
    ) -> None:
        """`sockets` come from `new_sockets`. The listener closes them, and starts and stops the pools."""
        self.has_tls = tls is not None and tls.needs_clients
        """Whether all clients need TLS."""
        self.tls = tls
        self.pools = pools
        self.pool = pools.runner
        self.run_in_background = pools.runner("client")
        """Does work for a client. An exception stops the node."""
        self.hosts = [*dict.fromkeys(host for host, port in sockets.hosts if port.is_for_members)]
        """The IP addresses on which this node listens for members. A host name may have several."""
        reachable = {port for host, port in sockets.hosts if not is_loopback(f"{host}:1")}
        self.open_ports = {port for port in reachable if port.audience is not Audience.MONITORING}
        """The ports for clients and members to which other machines can connect."""
        self._transfers = 4 * pools.peers
        """The most concurrent calls with snapshots. Calls with backups have a separate limit of the same size. The
        limit is higher than the number of threads, since a new call may begin before the node notices the end of the
        old one."""
        self.methods = Methods(pools.note_bug)
        descriptors = raise_descriptor_limit()
        connections = descriptors - min(descriptors // 2, _OWN_DESCRIPTORS)
        others = _OTHER_STREAMS_FOR_EACH * limits.max_streams
        why_no_streams = f"{_OTHER_STREAMS_FOR_EACH} times MAX_CLIENT_STREAMS"
        limiter = None
        if small := limits.of_small_node:
            connections = min(connections, small.connections)
            if small.other_streams < others:
                others, why_no_streams = small.other_streams, "the node's memory allows no more"
            queue_limit = partial(_queue_limit, small, server.response_budget.free_memory)
            limiter = LargeRequestLimiter(
                small.processed_bytes, small.window, queue_limit, lambda work: self.client_loop.submit(work)
            )
        self._max_connections = connections
        per_address = min(limits.max_connections_per_address, max(int(connections * limits.share_per_address), 1))
        self._per_address = AddressLimit(per_address, connections, lambda: server.host.state.auth.enabled)
        self._rpc = _server_type(limits)(
            sockets,
            self.methods.find,
            pools.note_bug,
            limits.max_message_bytes,
            limits.max_waiting_calls,
            connections,
            tls,
            self._per_address,
            limits.share_per_address,
            self._is_member,
            partial(refusal_at, client_address=lambda: server.profiles.client_address(server.host.member_id)),
            server.proposer.run_round,
            limiter,
        )
        self.responds = self._rpc.responds
        self.account_of = self._rpc.account_of
        assert self._rpc.default_loop is not None
        self.client_loop = self._rpc.default_loop
        self.entries_loop = self._rpc.add_loop("entries", server.proposer.run_round)
        calls = limits.max_waiting_calls
        streams = limits.max_streams
        more = _WAITING_FOR_EACH * calls
        submit = self.client_loop.submit
        too_many = f"{calls} calls are in progress and {more} wait already (MAX_WAITING_CALLS)"
        share = limits.share_per_address
        at_once = min(calls, small.calls_at_once) if small else calls
        in_queue = calls + more - at_once
        self.calls = Calls(at_once, too_many, in_queue, submit, share, limits.call_timeout, limiter=limiter)
        self.statuses = Calls(calls, too_many, more, submit, share, limits.call_timeout)
        user_of: Callable[[Any], str] = server.callers.name_for_limits
        lasting = partial(Calls, share=share, user_of=user_of, connections=self._per_address)
        self.long_calls = lasting(calls, f"{calls} calls are in progress already (MAX_WAITING_CALLS)")
        """Calls without a time limit. They are counted separately, so that no other call has to wait for their end."""
        waiting = _LOGINS - _LOGINS_AT_ONCE
        self.logins = Calls(_LOGINS_AT_ONCE, f"{_LOGINS} clients are logging in already", waiting, submit, share=share)
        self.streams = lasting(streams, f"{streams} clients are connected already (MAX_CLIENT_STREAMS)")
        self._other_streams = lasting(others, f"{others} streams are open already ({why_no_streams})")
        self._unanswered: dict[AnyCall, float] = {}
        """Stream that has had no response yet -> when it was opened."""
        self._answered = timed_waits.condition()

    def serve_http(
        self, speak_http1: Callable[[ServerConnection], Receiver], speak_http2: Callable[[Call], Receiver] | None
    ) -> None:
        """Register the handlers of the requests that are not gRPC. They run in the clients' loop."""

        def begin_http1(connection: ServerConnection) -> Receiver:
            connection.move(self.client_loop)
            return speak_http1(connection)

        self._rpc.serve_http(begin_http1, speak_http2)

    def limit_other_streams(self) -> None:
        """Count the streams of all APIs but the native one. Call this once they have registered their methods."""

        def begin(serve: Callable[[Any], Receiver], call: Any) -> Receiver:
            self._other_streams.admit(call)
            return serve(call)

        for path, tally in [*self.methods.tallies.items()]:
            if tally.kind == "bidi_stream" and not path.startswith("/RaftNode/") and (found := self.methods.find(path)):
                self.methods.add(path, replace(found, begin=partial(begin, found.begin)))

    def await_first_response(self, call: AnyCall) -> Callable[[], None]:
        """Let `drain` wait for this stream until it ends or the returned function is called, unless it is idle."""

        def release() -> None:
            if call in self._unanswered:
                with self._answered:
                    self._unanswered.pop(call, None)
                    self._answered.notify_all()

        with self._answered:
            self._unanswered[call] = time.monotonic()
        at_end(call, release)
        return release

    def usage(self) -> dict[str, tuple[int, int]]:
        """Name of a limit -> how much of it is used, and the limit."""
        counted = {
            "calls": self.calls,
            "long_calls": self.long_calls,
            "logins": self.logins,
            "client_streams": self.streams,
            "other_streams": self._other_streams,
        }
        return self._rpc.usage() | {name: (calls.count, calls.max_calls) for name, calls in counted.items()}

    def refusals(self) -> dict[str, int]:
        """How often the limits on connections and streams have refused a client."""
        of_streams = {"client_streams": self.streams.refused, "other_streams": self._other_streams.refused}
        refused = self._rpc.refused | of_streams
        refused["connections_per_address"] += self._per_address.refused
        return refused

    def needs_proof(self) -> bool:
        """Whether only connections with a member's certificate may make the calls of members."""
        return self.tls is not None and self.tls.needs_proof

    @property
    def free_connections(self) -> int:
        """How many file descriptors for clients are not used by accepted connections."""
        return self._max_connections - self._rpc.connection_count

    def start(self) -> None:
        """Serve calls from now on."""
        self.pools.start()
        self._rpc.start()

    def traffic(self) -> tuple[int, int, int]:
        """The bytes received from clients, the bytes sent to them, and the number of all connections."""
        return *self._rpc.traffic(self.client_loop), self._rpc.connection_count

    def pending_handshakes(self) -> int:
        """The number of clients that are in their TLS handshake."""
        return self._rpc.pending_handshakes()

    def count_transfers(self) -> Calls:
        """Create a limit for calls with snapshots or backups."""
        return Calls(self._transfers, f"{self._transfers} calls of this kind are under way already")

    def drain(self, seconds: float, close_streams: Callable[[], None] = lambda: None) -> None:
        """Accept no more connections, and wait until the calls of clients have ended, at most for `seconds`. Calls
        between members continue."""
        deadline = time.monotonic() + seconds
        self._rpc.go_away()
        close_streams()
        # Refuse new calls before waiting: a call that began after the wait would find the replica stopped.
        self._rpc.refuse_calls(seconds / 2)
        self._wait_idle(deadline - time.monotonic())

    def stop(self) -> None:
        """Close all connections, after `drain`. By now, the node has ended the remaining calls with errors: wait
        until these are sent."""
        self._wait_idle(_LAST_RESPONSES_S)
        self._rpc.close()
        self.pools.stop()

    def _wait_idle(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        for calls in (self.calls, self.logins, self.long_calls, self.streams):
            calls.wait_idle(deadline - time.monotonic())
        with self._answered:
            idle_before = time.monotonic() - _FIRST_RESPONSE_S
            self._unanswered = {call: at for call, at in self._unanswered.items() if at > idle_before}
            self._answered.wait_for(lambda: not self._unanswered, max(deadline - time.monotonic(), 0.0))

    def _is_member(self, connection: ServerConnection, request: headers.RequestHeaders) -> bool:
        """Whether another member has passed on this request of a client. If members need no certificates, a header
        shows this."""
        names_cluster = CLUSTER_HEADER.encode() in request.fields
        return connection.is_member or (names_cluster and not self.needs_proof() and connection.port.is_for_members)


def _queue_limit(limits: SmallNodeLimits, free_memory: Callable[[], float]) -> int:
    """Return the limit of a queue, which is a third of the free memory. Arriving requests and complete requests may
    each fill one queue, and the last third is for admitted requests.
    """
    return int(min(max(free_memory() / 3, limits.min_queue_bytes), limits.max_queue_bytes))


def _server_type(limits: ListenerLimits) -> Callable[..., rpc.RpcServer]:
    if limits.transport == BUILTIN:
        return rpc.RpcServer
    return GrpcioServer


def new_sockets(limits: ListenerLimits, tls: ServerTls | None) -> ServerSockets:
    """Return the sockets for a listener with these limits. They have no address yet."""
    if limits.transport == BUILTIN:
        return ServerSockets()
    window = limits.of_small_node.window if limits.of_small_node else 0
    return GrpcioSockets(limits.max_message_bytes, tls.clients if tls else None, limits.http_address, window)
