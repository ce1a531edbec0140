"""Serves the RPC Relay: gives a relayed call to its method, as if the client had connected to this member."""

from collections.abc import Callable
from typing import Any, Final, cast

from google.protobuf.message import DecodeError

from raftkv.common.protocol.client_identity import HEADER
from raftkv.common.protocol.relay import PATHS
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import DISCARD, Call, Receiver, fail_call
from raftkv.common.rpc.errors import RpcError, no_effect
from raftkv.common.rpc.headers import RequestHeaders
from raftkv.common.rpc.messages import HEAD_BYTES
from raftkv.common.rpc.sockets.ports import Audience, Port
from raftkv.common.rpc.sockets.sources import Source
from raftkv.server.api.listener import Listener
from raftkv.server.peers.membership import MisdirectedRequest
from raftkv.server.services.admission.limits import ONLY_MEMBERS, invalid
from raftkv.server.services.server import Server
from raftkv.wire import raft_pb2 as wire

PATH: Final = "/RaftNode/Relay"
ACKNOWLEDGE_BYTES: Final = 32 << 10
"""The leader acknowledges requests once this many bytes of them have arrived."""


class IncomingRelay:
    """Receives the messages of one call of Relay (rpc.call.Receiver)."""

    def __init__(self, server: Server, listener: Listener, call: Call) -> None:
        """Raises RpcError unless a member of this cluster calls."""
        self._may_vouch = server.callers.is_member(call)
        if not self._may_vouch and (server.callers.needs_proof() or server.host.state.auth.enabled):
            raise ONLY_MEMBERS.new()
        server.callers.admit_member(call)
        try:
            server.host.membership.check_cluster(call.request.fields)
        except MisdirectedRequest as error:
            raise no_effect(StatusCode.UNAVAILABLE, str(error)) from None
        self._host = server.host
        self._listener = listener
        self._call = call
        self._receiver: Receiver | None = None
        self._unacknowledged = 0

    def received(self, data: bytes) -> None:
        try:
            request = wire.RelayRequest.FromString(data)
        except DecodeError:
            self._refuse(invalid("this is no RelayRequest"))
            return
        if self._receiver is None:
            self._begin(request.begin)
        elif request.HasField("message"):
            message = request.message
            self._unacknowledged += len(message) + HEAD_BYTES
            if self._unacknowledged >= ACKNOWLEDGE_BYTES:
                self._call.send(wire.RelayReply(acknowledged=self._unacknowledged).SerializeToString())
                self._unacknowledged = 0
            self._receiver.received(message)
        elif request.half_close:
            self._receiver.closed()

    def closed(self) -> None:
        self._refuse(RpcError(StatusCode.CANCELLED, "the member has ended the relay"))

    def _refuse(self, error: RpcError) -> None:
        self._receiver = DISCARD
        fail_call(self._call, error)

    def _begin(self, begin: wire.RelayRequest.Begin) -> None:
        call = self._call
        method = self._listener.methods.find(begin.path)
        if method is None or begin.path not in PATHS:
            self._refuse(no_effect(StatusCode.UNIMPLEMENTED, "this method is not relayed"))
            return
        if not self._host.is_leader:
            self._refuse(no_effect(StatusCode.FAILED_PRECONDITION, "does not lead"))
            return
        call.charge_to(self._listener.account_of(begin.host))
        # Accept the name only from a proven member. Without users and certificates, anyone can call Relay, and
        # authentication may be enabled before the method checks the name.
        relayed = _RelayedCall(call, begin, begin.common_name if self._may_vouch else "")
        call.send(wire.RelayReply().SerializeToString())
        try:
            self._receiver = method.begin(cast(Call, relayed))
        except RpcError as error:
            self._receiver = DISCARD
            fail_call(relayed, error)


class _RelayedCall:
    """The client's call inside a member's, with the interface of `Call`. It has none of the member's credentials. Nor
    has it the header that asks for a relay, so there is no second hop."""

    is_member = False
    port = Port(Audience.CLIENTS)

    def __init__(self, call: Call, begin: wire.RelayRequest.Begin, common_name: str) -> None:
        self._call = call
        self.path = begin.path
        self.common_name = common_name
        self.source = Source(begin.host, relayed_refusal=begin.refusal)
        fields = {b"token": begin.token, HEADER.encode(): begin.client, b"user-agent": begin.user_agent}
        self.request = RequestHeaders(begin.path, None, "identity", fields)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._call, name)

    def metadata(self, name: str) -> str:
        return self.request.fields.get(name.encode(), b"").decode("latin-1")

    def send(self, data: bytes, sent: Callable[[], None] | None = None) -> None:
        self._call.send(wire.RelayReply(message=data).SerializeToString(), sent)

    def respond(self, data: bytes) -> None:
        self._call.respond(wire.RelayReply(message=data, end=wire.RelayReply.End()).SerializeToString())

    def finish(self, code: StatusCode = StatusCode.OK, details: str = "", had_no_effect: bool = False) -> None:
        end = wire.RelayReply.End(code=code.value[0], details=details, had_no_effect=had_no_effect)
        self._call.send(wire.RelayReply(end=end).SerializeToString())
        self._call.finish(code, details, had_no_effect)
