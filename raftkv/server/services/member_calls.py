"""Calls other members for this one, with its transport, its certificate and its proof of membership."""

from functools import partial

from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from raftkv.common.protocol.member_call import Done, MemberCall, OpenStream
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.transports import stream_type
from raftkv.server.services.auth.callers import proof_of_membership
from raftkv.server.services.host import Host
from raftkv.wire import raft_pb2 as wire


def member_streams(host: Host) -> OpenStream:
    membership = host.membership
    headers = (*membership.headers, *proof_of_membership(host.state.auth))
    return partial(stream_type(membership.transport), tls=membership.tls, metadata=headers)


def call_member(
    host: Host, address: str, method: str, request: Message, done: Done, silence_s: float | None = None
) -> MemberCall:
    """Call a method of the service RaftNode. `done` only gets a reply that can be decoded: another program may have
    taken the member's address, and an exception in the call's thread would stop this node."""
    reply_type = GetMessageClass(wire.DESCRIPTOR.services_by_name["RaftNode"].methods_by_name[method].output_type)

    def check(reply: bytes, status: RpcError) -> None:
        try:
            reply_type.FromString(reply)
        except DecodeError:
            reply, status = b"", RpcError(StatusCode.UNAVAILABLE, f"{address} does not respond like a raftkv node")
        done(reply, status)

    data = request.SerializeToString()
    return MemberCall(address, method, data, check, silence_s=silence_s, open_stream=member_streams(host))
