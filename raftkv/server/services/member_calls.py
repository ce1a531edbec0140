"""Calls other members for this one, with its transport, its certificate and its proof of membership."""

from __future__ import annotations

from functools import partial

from google.protobuf.message import Message

from raftkv.common.protocol.member_call import Done, MemberCall, OpenStream
from raftkv.common.rpc.transports import stream_type
from raftkv.server.services.auth.callers import proof_of_membership
from raftkv.server.services.host import Host


def member_streams(host: Host) -> OpenStream:
    membership = host.membership
    headers = (*membership.headers, *proof_of_membership(host.state.auth))
    return partial(stream_type(membership.transport), tls=membership.tls, metadata=headers)


def call_member(
    host: Host, address: str, method: str, request: Message, done: Done, silence_s: float | None = None
) -> MemberCall:
    data = request.SerializeToString()
    return MemberCall(address, method, data, done, silence_s=silence_s, open_stream=member_streams(host))
