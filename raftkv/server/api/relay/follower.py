"""Relays a client's call to the leader, if the client asks for that. Each relay has a connection and a thread.

No request is passed on before the leader has accepted the relay. If it does not, this member responds as if it had not
been asked to relay. A relay that breaks later ends with UNAVAILABLE, which means that the outcome is unknown.

Both directions have backpressure. Requests that the leader has not acknowledged count against the client's flow-control
window, and the relay's thread reads no further response while the client does not read.
"""

import threading
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.common.protocol.member_call import CONNECT_S, OpenedStream
from raftkv.common.protocol.relay import ENDED, HEADER, PATHS
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import DISCARD, Call, Receiver, at_end, fail_call
from raftkv.common.rpc.errors import RpcError, no_effect, reason_and_advice
from raftkv.common.rpc.headers import RequestHeaders
from raftkv.common.rpc.messages import HEAD_BYTES
from raftkv.common.rpc.server import TOO_MANY_CLIENTS
from raftkv.common.system import timed_waits
from raftkv.server.api.call_meter import origin_of
from raftkv.server.api.listener import Listener
from raftkv.server.api.ports import claims_membership
from raftkv.server.api.relay.leader import ACKNOWLEDGE_BYTES, PATH, IncomingRelay
from raftkv.server.services.member_calls import member_streams
from raftkv.server.services.server import Server
from raftkv.wire import raft_pb2 as wire

_HEADER: Final = HEADER.encode()
_STREAM: Final = "/RaftNode/ServeClientStream"
_STATUS: Final = "/RaftNode/Status"
_MAY_REPLACE_LEADER: Final = frozenset(["/RaftNode/TransferLeadership", "/RaftNode/ChangeMembership"])
"""The calls that may change the leader. This member may learn of the change before the response arrives, so their
relays stay open for the response."""
_CODES: Final = {code.value[0]: code for code in StatusCode}
_KEEPALIVE_S: Final = 2.0

type Begin = Callable[[Call], Receiver]


class Relays:
    """Registers the RPC Relay, and puts itself in front of the methods that can be relayed."""

    def __init__(self, server: Server, listener: Listener) -> None:
        """Create this after the methods that can be relayed have been registered."""
        self._server = server
        self._listener = listener
        self._open: dict[_OutgoingRelay, None] = {}
        """The open relays, oldest first. The dict needs no lock, since single operations on it are atomic."""
        methods = listener.methods
        methods.bidirectional(PATH, partial(IncomingRelay, server, listener), listener.client_loop)
        for path in PATHS:
            method = methods.find(path)
            assert method is not None
            methods.add(path, replace(method, begin=partial(self._begin, method.begin)))

    @property
    def has_work(self) -> bool:
        """Whether a relay is open."""
        return bool(self._open)

    def tick(self) -> None:
        """End the relays to a former leader, which would not end them if it is paused or partitioned, and those that
        exceed the file descriptors. Called several times a second."""
        leader = self._server.host.latest_leader_id()
        capacity = self._listener.free_connections
        now = time.monotonic()
        for position, relay in enumerate([*self._open]):
            if relay.leader == leader:
                relay.leader_seen_at = now
            if relay.leader != leader and now >= relay.leader_seen_at + relay.grace_period:
                relay.abort("the leader has changed")
            elif position >= capacity:  # the remaining file descriptors are for the disk and the peers
                relay.abort(TOO_MANY_CLIENTS)

    def close(self) -> None:
        for relay in [*self._open]:
            relay.abort("the node is stopping")

    def _begin(self, serve_here: Begin, call: Call) -> Receiver:
        request = call.request
        host = self._server.host
        is_asked = _HEADER in request.fields and isinstance(request, RequestHeaders) and request.is_grpc
        if not is_asked or call.is_member or claims_membership(request):
            return serve_here(call)
        leader = host.latest_leader_id()
        addresses = host.membership.all_addresses_of(leader)
        if leader == host.member_id or not addresses:
            return serve_here(call)
        if not host.state.auth.enabled:
            self._server.callers.refuse_untrusted(call)
        if len(self._open) >= self._listener.free_connections:
            raise no_effect(StatusCode.RESOURCE_EXHAUSTED, TOO_MANY_CLIENTS, "try again later")
        return _OutgoingRelay(self._server, self._listener, call, serve_here, leader, addresses, self._open)


class _OutgoingRelay:
    """Receives the requests of one call (rpc.call.Receiver), and holds its responses (`ResponseHolder`)."""

    def __init__(
        self,
        server: Server,
        listener: Listener,
        call: Call,
        serve_here: Begin,
        leader: int,
        addresses: list[str],
        registry: dict[_OutgoingRelay, None],
    ) -> None:
        """`addresses`: where the leader may listen. The relay is in `registry` while it is open. Raises RpcError."""
        self.leader = leader
        self.leader_seen_at = time.monotonic()
        self.account = call.account
        self._server = server
        self._call = call
        self._serve_here = serve_here
        self._addresses = addresses
        self._registry = registry
        self._submit = listener.client_loop.submit
        self._limit = listener.streams if call.path == _STREAM else listener.long_calls
        self._sent = timed_waits.event()
        self._unsent = 0, 0.0
        self._keepalive_at = 0.0
        self._lock = threading.RLock()  # guards the rest; the call may be read by another loop than that for clients
        self._is_accepted = self._is_half_closed = False
        self._early: list[bytes] = []
        """The requests that wait until the leader accepts the relay."""
        self._unacknowledged = self._held = 0
        self._local: Receiver | None = None
        """The method's receiver, if this member serves the call itself after all."""
        self._limit.enter(call)
        with self._lock:
            self._upstream = self._connect()
            registry[self] = None
        at_end(call, self._close)
        at_end(call, self._sent.set)

    def _connect(self) -> OpenedStream:
        call = self._call
        server = self._server
        _, _, client, user_agent = origin_of(call, "")
        begin = wire.RelayRequest.Begin(
            path=call.path,
            token=(call.metadata("token") or call.metadata("authorization")).encode("latin-1"),
            common_name=call.common_name if server.limits.cert_login else "",
            host=call.account.host,
            client=client,
            user_agent=user_agent,
            refusal=server.callers.refusal(call),
        )
        ended = partial(self._in_loop, self._upstream_ended)
        upstream = member_streams(server.host)(self._addresses.pop(0), PATH, self._take_reply, ended, CONNECT_S)
        upstream.send(wire.RelayRequest(begin=begin).SerializeToString())
        return upstream

    @property
    def grace_period(self) -> float:
        """Seconds for which the relay stays open after the leader has changed."""
        may_be_the_cause = self._is_accepted and self._call.path in _MAY_REPLACE_LEADER
        return self._server.limits.call_timeout if may_be_the_cause else 0.0

    def abort(self, reason: str) -> None:
        self._in_loop(self._fail, RpcError(StatusCode.UNAVAILABLE, reason))

    def _close(self) -> None:
        try:
            del self._registry[self]
        except KeyError:
            return
        self._upstream.cancel()
        self._limit.leave(self._call)

    def _in_loop(self, function: Callable[..., None], *arguments: object) -> None:
        def run() -> None:
            with self._lock:
                if self in self._registry:
                    function(*arguments)

        self._submit(partial(self._call.attempt, run))

    # ---- in the loop -------------------------------------------------------------------------------------------------

    def received(self, data: bytes) -> None:
        with self._lock:
            if self._local is not None:
                self._local.received(data)
                return
            size = len(data) + HEAD_BYTES
            self._unacknowledged += size
            if self._unacknowledged >= ACKNOWLEDGE_BYTES:
                self._held += size
                self._call.hold(size)
            if self._is_accepted:
                self._pass_on(data)
            else:
                self._early.append(data)

    def closed(self) -> None:
        with self._lock:
            self._is_half_closed = True
            if self._local is not None:
                self._local.closed()
            elif self._is_accepted:
                self._upstream.send(wire.RelayRequest(half_close=True).SerializeToString())

    def _pass_on(self, data: bytes) -> None:
        self._upstream.send(wire.RelayRequest(message=data).SerializeToString())

    def _acknowledge(self, size: int) -> None:
        self._unacknowledged -= size
        self._release(self._held if self._unacknowledged < ACKNOWLEDGE_BYTES else self._held - self._unacknowledged)
        if not self._is_accepted:
            self._is_accepted = True
            self._replay(self._pass_on)

    def _release(self, size: int) -> None:
        if size > 0:
            self._held -= size
            self._call.release(size)

    def _replay(self, take: Callable[[bytes], None]) -> None:
        early, self._early = self._early, []
        for data in early:
            take(data)
        if self._is_half_closed:
            self.closed()

    def _upstream_ended(self, status: RpcError) -> None:
        if self._addresses and not self._is_accepted:
            self._upstream = self._connect()
            if self not in self._registry:  # another thread has just ended the call
                self._upstream.cancel()
        else:
            self._fail(status)

    def _fail(self, cause: RpcError) -> None:
        call = self._call
        self._close()
        if self._is_accepted or call.path == _STATUS:
            # Keep RESOURCE_EXHAUSTED, after which the client splits a batch that is too large for the leader's
            # transport. Replace any other code by UNAVAILABLE: the client could take the transport's code for the
            # method's, and wrongly conclude that nothing was done.
            keeps_code = cause.code is StatusCode.RESOURCE_EXHAUSTED and call.path == _STREAM
            code = cause.code if keeps_code else StatusCode.UNAVAILABLE
            call.finish(code, f"{ENDED} {self.leader} has ended: {reason_and_advice(cause.details)[0]}")
            return
        self._release(self._held)
        try:
            self._local = self._serve_here(call)
        except RpcError as refusal:
            self._local = DISCARD
            fail_call(call, refusal)
        self._replay(self._local.received)

    # ---- the relay's thread ------------------------------------------------------------------------------------------

    def _take_reply(self, data: bytes) -> None:
        try:
            reply = wire.RelayReply.FromString(data)
        except DecodeError:
            self.abort("its response cannot be decoded")
            return
        has_message = reply.HasField("message")
        if has_message:
            self._deliver(reply.message)
        if reply.HasField("end"):
            code = _CODES.get(reply.end.code, StatusCode.UNKNOWN)
            self._in_loop(self._call.finish, code, reply.end.details, reply.end.had_no_effect)
        elif not has_message:
            self._in_loop(self._acknowledge, reply.acknowledged)

    def _deliver(self, message: bytes) -> None:
        call = self._call
        budget = self._server.response_budget
        size = len(message)
        if call.takes(size):
            call.send(message)
            return
        self._unsent = size, time.monotonic()
        budget.charge(size, 0, self.account)
        budget.watch(self)
        self._sent.clear()
        call.send(message, self._sent.set)
        while call.is_active():
            # Send keep-alives, since this thread does not read the leader's pings now. This member, not the leader, has
            # to notice a dead client.
            if time.monotonic() >= self._keepalive_at:
                self._keepalive_at = time.monotonic() + _KEEPALIVE_S
                self._upstream.send(wire.RelayRequest().SerializeToString())
            if self._sent.wait(_KEEPALIVE_S):
                break
        budget.forget(self)
        budget.release(size, self.account)

    # ---- as a ResponseHolder (services/admission/budgets.py)
    # ---------------------------------------------------------------------

    def unsent(self) -> tuple[int, float]:
        return self._unsent

    def disconnect(self) -> None:
        self._call.cancel()
