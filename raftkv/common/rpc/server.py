"""A gRPC server: listens on its addresses, and manages its connections and the threads that read them.

The acceptor loop (loop.py) accepts connections and begins to read them. It never blocks, so connections with urgent
calls, such as heartbeats, stay there. Any other connection moves to the loop of the method that it calls first, or to
one that this method chooses (`Call.move`). Clients' TLS handshakes have a loop of their own.
"""

import socket
import time
from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice
from typing import Final
from weakref import WeakValueDictionary

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import Call, Receiver
from raftkv.common.rpc.connection import Http1Refusal, RpcMethod, ServerConnection
from raftkv.common.rpc.counting.address_limit import AddressLimit
from raftkv.common.rpc.counting.limits import Arriving, Deadlines, LargeRequestLimiter, Limits
from raftkv.common.rpc.headers import RequestHeaders
from raftkv.common.rpc.loop import Loop
from raftkv.common.rpc.sockets.accounts import Account
from raftkv.common.rpc.sockets.connecting import close_after_fork
from raftkv.common.rpc.sockets.listening import BoundSocket, ServerSockets, show_host
from raftkv.common.rpc.sockets.ports import Audience
from raftkv.common.rpc.sockets.reserved_files import ReservedFiles
from raftkv.common.rpc.tls.server import ServerTls
from raftkv.common.system import timed_waits
from raftkv.common.system.sockets import OUT_OF_FILES, limit_unsent, tune

_ARRIVING_BYTES: Final = 256 << 20
"""The limit on messages that are incomplete or wait to be processed, for all connections together."""
_ACCEPT_AT_ONCE: Final = 100
_TICK_S: Final = 0.1
SILENCE_S: Final = 10.0
"""If a client with a call in progress sends nothing for this long, it gets a ping, and has the same time to respond."""
_CROSSING_S: Final = 0.1
"""When the server stops, it still accepts calls for this long, since clients may have sent them before they learned of
the stop. Not every client can repeat a refused call: a proxy may have passed on its request already."""
_GRACE_PERIOD_S: Final = 0.25
"""When the server stops, idle clients get this much time to close their connections themselves. A client with grpcio
may notice the stop only about 0.1 s later. If the server closed the connection before, the client's next call would
fail, although another server may be available."""
_CLOSE_TIMEOUT_S: Final = 2.0
"""When the server stops, the loops get this much time to process the end of all connections."""
_ENDED_AT_ONCE: Final = 16
"""The number of idle connections to close if there are no file descriptors left. The node needs some itself, to connect
to other nodes."""
_HANDSHAKE_S: Final = 2.0
"""How long a new connection above a limit may be silent before its first call. After that, it may be closed as idle."""
_FOR_MONITORING: Final = 8
"""This many connections to ports for monitoring are served even if clients use all other connections."""
TOO_MANY_CLIENTS: Final = "too many clients are connected for the node's memory or its limit of open files (ulimit -Hn)"
_NO_FILES: Final = "the node is out of open files (ulimit -Hn)"


class RpcServer:
    def __init__(
        self,
        sockets: ServerSockets,
        find: Callable[[str], RpcMethod | None],
        note_bug: Callable[[BaseException], None],
        max_message_bytes: int,
        max_calls: int,
        max_connections: int,
        tls: ServerTls | None = None,
        per_address: AddressLimit | None = None,
        share_per_address: float = 1.0,
        is_member: Callable[[ServerConnection, RequestHeaders], bool] = lambda connection, request: (
            connection.is_member
        ),
        refusal_at: Callable[[Audience, RequestHeaders], str] = lambda audience, request: "",
        run_queued: Callable[[], None] | None = None,
        limiter: LargeRequestLimiter | None = None,
    ) -> None:
        """`find` returns the method of a path. `note_bug` gets an exception that has only ended a connection.
        `max_calls` limits the concurrent calls of a connection. `max_message_bytes` limits the size of a request.
        Without `tls`, all connections are plain. With `run_queued`, clients get a loop of their own, which calls it
        after it has read all data that had arrived. A node with little memory has a `limiter`."""
        least = 2 * max_message_bytes
        of_clients = 0 if limiter is None else max(8 * limiter.limit, least)
        arriving = Arriving(max(_ARRIVING_BYTES, least), share_per_address, max_message_bytes, of_clients)
        self.limits = Limits(max_message_bytes, max_calls, arriving, Deadlines(), limiter)
        self.find = find
        self.note_bug = note_bug
        self.speak_http1: Callable[[ServerConnection], Receiver] = Http1Refusal
        self.tls = tls
        self._max_connections = max_connections
        self._per_address = per_address or AddressLimit(1 << 20)
        self._accounts: WeakValueDictionary[str, Account] = WeakValueDictionary()
        """IP address -> the `Account` that counts what the clients at this address use. It exists as long as one of
        their connections or calls refers to it."""
        self.is_member = is_member
        """Whether the first request on a connection of `default_loop`, the loop for clients, was passed on by another
        member. Then the limits per address do not apply to this connection."""
        self.refusal_at = refusal_at
        """Why a gRPC call is not served at a port for this audience; empty if it is."""
        self._listening = [_Listening(bound, self._accept) for bound in sockets.bound]
        self._connections: dict[ServerConnection, None] = {}
        """The open connections, in the order in which they were accepted."""
        self.pinged: dict[ServerConnection, None] = {}
        """The connections on which the response to a ping is delayed (`Http2._acknowledge_ping`)."""
        self._past_traffic: Counter[tuple[Loop, str]] = Counter()
        """(loop, direction) -> bytes on connections that have ended."""
        self._ended = timed_waits.condition()
        self._acceptor_loop = Loop("acceptor", lambda: None, self._tick)
        self._loops = [self._acceptor_loop]
        self.handshake_loop = None if tls is None else self.add_loop("handshakes")
        """Does only the TLS handshakes of clients. In a shared loop, many at once would delay heartbeats and calls."""
        self.default_loop = None if run_queued is None else self.add_loop("clients", run_queued, max_connections)
        """The loop for clients' connections. It also gets connections that have sent much data without a call, or have
        called an unknown method."""
        self._pages: RpcMethod | None = None
        """Handles the requests of HTTP/2 that are not gRPC."""
        self._reserved_files = ReservedFiles()
        self.refused = {"connections": 0, "connections_per_address": 0, "open_files": 0}
        """How often each limit has kept a client out. A count may be slightly too low, since it has no lock."""
        self._checked_at = 0.0
        self._is_pausing = True
        """Whether no connections are accepted at the moment."""

    def find_page(self, path: str) -> RpcMethod | None:
        return self._pages if self.find(path) is None else None

    def add_loop(self, name: str, work: Callable[[], None] = lambda: None, max_connections: int | None = None) -> Loop:
        """Create another loop for the connections of methods that are registered with it. Call this before `start`."""
        self._loops.append(Loop(name, work, max_connections=max_connections))
        return self._loops[-1]

    def serve_http(
        self, speak_http1: Callable[[ServerConnection], Receiver], speak_http2: Callable[[Call], Receiver] | None
    ) -> None:
        """Pass the requests that are not gRPC to these functions, and do not refuse them. Call this before `start`."""
        self.speak_http1 = speak_http1
        self._pages = None if speak_http2 is None else RpcMethod(speak_http2, self.default_loop)

    # ---- starting and stopping ---------------------------------------------------------------------------------------

    def start(self) -> None:
        """Serve calls from now on."""
        self._is_pausing = False
        self._reserved_files.reserve()
        if self.tls is not None:
            self.tls.start()
        for loop in self._loops:
            loop.start()
        for listening in self._listening:
            self._acceptor_loop.submit(partial(self._acceptor_loop.watch, listening))

    def responds(self, seconds: float) -> bool:
        """Whether each thread that reads connections does some work within this time."""
        deadline = time.monotonic() + seconds
        responses = [timed_waits.wakeup() for _ in self._loops]
        for loop, response in zip(self._loops, responses, strict=True):
            loop.submit(response.set)
        return all(response.wait(deadline - time.monotonic()) for response in responses)

    def go_away(self) -> None:
        """Accept no more connections, and ask clients to begin no more calls. Calls in progress continue."""
        self._acceptor_loop.run(self._stop_listening)
        for connection in [*self._connections]:
            connection.go_away(is_last=False)

    def refuse_calls(self, seconds: float) -> None:
        """After `go_away`: tell clients which of their calls is the last to be accepted, so that they repeat later ones
        elsewhere. Returns when the accepted calls have reached their methods, or after `seconds`."""
        deadline = time.monotonic() + seconds
        self._await_end(
            min(seconds, _CROSSING_S), lambda: all(c.loop is not self.default_loop for c in self._connections)
        )
        for connection in [*self._connections]:
            connection.go_away(is_last=True)
        for _ in range(2):  # a connection's first call passes through two loops
            self.responds(max(deadline - time.monotonic(), 0.0))

    def close(self) -> None:
        """End all connections. Call `go_away` first."""
        if self.tls is not None:
            self.tls.stop()
        for connection in [*self._connections]:
            connection.go_away(is_last=True)
        self._await_end(_GRACE_PERIOD_S, lambda: all(connection.has_calls for connection in self._connections))
        for connection in [*self._connections]:
            connection.break_off()
        self._await_end(_CLOSE_TIMEOUT_S, lambda: not self._connections)
        for loop in self._loops:
            loop.stop()
        for connection in self._connections:  # those that their loops have not closed in time
            connection.close()
        self._reserved_files.release()

    def _await_end(self, seconds: float, is_done: Callable[[], bool]) -> None:
        with self._ended:
            self._ended.wait_for(is_done, seconds)

    def forget(self, connection: ServerConnection) -> None:
        """Remove a connection that has ended."""
        with self._ended:
            if connection in self._connections:
                del self._connections[connection]
                connection.origin.connections.pop(connection, None)
                self._past_traffic.update(_traffic_of(connection))
            self._ended.notify_all()

    @property
    def connection_count(self) -> int:
        return len(self._connections)

    def usage(self) -> dict[str, tuple[int, int]]:
        """Name of a limit -> how much of it is used, and the limit."""
        of_busiest = max((len(connection.origin.connections) for connection in [*self._connections]), default=0)
        usage = {
            "connections": (len(self._connections), self._max_connections),
            "connections_per_address": (of_busiest, self._per_address.limit),
            "arriving_bytes": self.limits.arriving.usage(),
        }
        if self.limits.limiter is not None:
            usage["large_request_bytes"] = self.limits.limiter.usage()
        return usage

    def pending_handshakes(self) -> int:
        return 0 if self.tls is None else sum(connection.is_in_handshake for connection in [*self._connections])

    def account_of(self, host: str) -> Account:
        """What the clients at this IP address use."""
        return self._accounts.setdefault(host, Account(host))

    def traffic(self, loop: Loop) -> tuple[int, int]:
        """Return the number of bytes received and sent on the connections of a loop."""
        with self._ended:
            total = self._past_traffic.copy()
            for connection in [*self._connections]:
                total.update(_traffic_of(connection))
        return total[loop, "received"], total[loop, "sent"]

    # ---- in the acceptor loop ----------------------------------------------------------------------------------------

    def _stop_listening(self) -> None:
        self._pause()
        for listening in self._listening:
            listening.bound.close()
        self._listening.clear()

    def _pause(self) -> None:
        """Accept no connections until the next tick."""
        if self._is_pausing:
            return  # before the start, or already called for another socket in the same pass of the loop
        self._is_pausing = True
        for listening in self._listening:
            self._acceptor_loop.forget(listening)

    def _accept(self, listening: BoundSocket, now: float) -> None:
        for accepted in range(_ACCEPT_AT_ONCE):
            try:
                connected, place = listening.socket.accept()
            except OSError as error:
                # Only the first attempt counts: Linux reports a lack of descriptors even if no further client is
                # waiting.
                if error.errno in OUT_OF_FILES and not accepted:
                    self._free_files(now)
                return
            close_after_fork(connected)
            if self._reserved_files.are_released and not self._reserved_files.reserve():
                self._close_idle_connections(_ENDED_AT_ONCE, now - _HANDSHAKE_S, self._connections)
            host, number = ("unix", connected.fileno()) if listening.path else (show_host(place), place[1])
            origin = self.account_of(host)
            if len(origin.connections) >= self._per_address.ceiling:
                self._close_idle_connections(1, now, origin.connections)
            elif len(self._connections) >= self._max_connections:
                self._close_idle_connections(1, now, self._connections)
            elif len(origin.connections) >= self._per_address.limit:
                # Close only a connection that has been silent for a while: a recent one may be another user's login.
                self._close_idle_connections(1, now - _HANDSHAKE_S, origin.connections)
            try:
                connected.setblocking(False)
            except OSError:  # on some systems, if the client has disconnected already
                connected.close()
                continue
            tune(connected, socket.IPPROTO_TCP, "TCP_NODELAY", 1)
            # So the system will detect that the client's machine has failed, even if there are no calls.
            tune(connected, socket.SOL_SOCKET, "SO_KEEPALIVE", 1)
            peer = f"{host}:{number}"
            loop = self._acceptor_loop
            connection = ServerConnection(connected, peer, origin, listening.port, self.limits, self, loop, now)
            self._connections[connection] = origin.connections[connection] = None
            self._acceptor_loop.watch(connection)

    def _free_files(self, now: float) -> None:
        self.refused["open_files"] += 1
        if all(connection.has_calls for connection in [*self._connections]):
            self._reserved_files.release()
        # Keep the connections that were active within the last tick: they may be about to begin a call.
        self._close_idle_connections(_ENDED_AT_ONCE, now - _TICK_S, self._connections)
        self._pause()

    def _close_idle_connections(self, count: int, silent_since: float, among: Iterable[ServerConnection]) -> None:
        """Close up to `count` of these connections, the oldest first, that have no calls and were silent since
        `silent_since`."""
        idle = (one for one in [*among] if not one.has_calls and not one.is_broken and one.heard_at <= silent_since)
        for connection in islice(idle, count):
            if connection.dismiss():
                connection.origin.connections.pop(connection, None)

    def admit(self, connection: ServerConnection, request: RequestHeaders | None) -> str:
        """Decide whether a connection may stay in the loop to which it has moved. Returns the reason if it may not,
        else an empty text."""
        if not connection.loop.has_capacity():
            return self._refuse(connection, "connections", TOO_MANY_CLIENTS)
        if connection.loop is not self.default_loop or (request is not None and self.is_member(connection, request)):
            return ""
        connection.account = origin = connection.origin
        if self.limits.limiter is not None:
            # On a node with little memory, keep the kernel from buffering megabytes for a client that does not read.
            # The responses then wait in the node, which counts them.
            limit_unsent(connection.socket, self.limits.limiter.window)
        if self._reserved_files.are_released:
            return self._refuse(connection, "open_files", _NO_FILES)
        if len(origin.connections) <= self._per_address.ceiling:
            return ""
        return self._refuse(connection, "connections_per_address", self._per_address.refusal(origin))

    def _refuse(self, connection: ServerConnection, limit: str, reason: str) -> str:
        """Count a connection as refused by this limit, and return the reason. A few connections for monitoring are
        exempt, and get "": otherwise the metrics would be missing just when they are needed, and a failed probe would
        restart the node."""
        audience = connection.port.audience
        if audience is Audience.MONITORING and (
            sum(each.port.audience is audience for each in [*self._connections]) <= _FOR_MONITORING
        ):
            return ""
        self.refused[limit] += 1
        return reason

    # ---- regularly ---------------------------------------------------------------------------------------------------

    def _tick(self, now: float) -> float:
        for call in self.limits.deadlines.expired(now):
            call.end_early(StatusCode.DEADLINE_EXCEEDED, "no response before the call's deadline")
        if self.pinged:
            (self.default_loop or self._acceptor_loop).submit(self._acknowledge_late_pings)
        if self._is_pausing:
            self._is_pausing = False
            for listening in self._listening:
                self._acceptor_loop.watch(listening)
        if now >= self._checked_at + SILENCE_S / 4:
            self._checked_at = now
            for connection in [*self._connections]:
                connection.check_liveness(now, SILENCE_S)
        return now + _TICK_S

    def _acknowledge_late_pings(self) -> None:
        for connection in [*self.pinged]:
            # Remove the connection before responding: after the response, the client's next ping may add it again.
            del self.pinged[connection]
            connection.acknowledge_late_ping()


def _traffic_of(connection: ServerConnection) -> dict[tuple[Loop, str], int]:
    loop = connection.loop
    return {(loop, "received"): connection.received_bytes, (loop, "sent"): connection.out.taken}


class _Listening:
    """A socket that accepts connections."""

    def __init__(self, bound: BoundSocket, accept: Callable[[BoundSocket, float], None]) -> None:
        self.bound = bound
        self._accept = accept

    def fileno(self) -> int:
        return self.bound.socket.fileno()

    def can_read(self, now: float) -> None:
        self._accept(self.bound, now)

    def can_write(self) -> None: ...
