"""Asks peers for their status, for cluster_identity.py.

The algorithm's messages do not suffice: learners and members without a vote send no requests.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.peers.membership import JOINING, MEMBER_HEADER, Membership
from raftkv.rpc import StatusCode
from raftkv.rpc.errors import RpcError
from raftkv.rpc.transports import OpenedStream, stream_type
from raftkv.wire import raft_pb2 as wire

INTERVAL_S: Final = 1.0
_MAX_REPLY_BYTES: Final = 1 << 20
_METADATA: Final = ((MEMBER_HEADER, JOINING),)
"""An empty or removed member has no valid proof of membership."""
_MEMBERS: Final = re.compile(r", as of entry ([0-9]{1,19}) cluster ([0-9a-f]{32}) has the members((?: [0-9]{1,19})+)$")


def describe_members(cluster_id: bytes, index: int, members: Collection[int]) -> str:
    """The end of the text with which TLS refuses a host that has no member. A removed member gets no other response,
    so it reads the committed members from here."""
    if not cluster_id or not members:
        return ""
    return f", as of entry {index} cluster {cluster_id.hex()} has the members {' '.join(map(str, sorted(members)))}"


def _status_in_refusal(details: str) -> wire.StatusReply | None:
    if (found := _MEMBERS.search(details)) is None:
        return None
    index, cluster_id, members = int(found[1]), bytes.fromhex(found[2]), map(int, found[3].split())
    return wire.StatusReply(cluster_id=cluster_id, committed_members=members, committed_members_index=index)


class StatusPoll:
    """One thread at a time may call the methods."""

    def __init__(self, timeout: float, on_status: Callable[[int, wire.StatusReply | None], None]) -> None:
        """`on_status` gets a peer and its status, or None. Any thread may call it, so it must not block."""
        self._timeout = timeout
        self._on_status = on_status
        self._streams: dict[int, OpenedStream] = {}
        self._waiting: set[int] = set()

    def ask(self, membership: Membership, addresses: Mapping[int, str]) -> None:
        """Call those of the peers whose last call has ended. Never blocks."""
        for peer, address in addresses.items():
            if address and peer not in self._waiting:
                self._call(membership, peer, address)

    def close(self) -> None:
        for stream in [*self._streams.values()]:
            stream.cancel()

    def _call(self, membership: Membership, peer: int, address: str) -> None:
        messages: list[bytes] = []

        def end(status: RpcError) -> None:
            reply = _status_in_refusal(status.details) if status.code is StatusCode.PERMISSION_DENIED else None
            if status.code is StatusCode.OK and messages:
                with suppress(DecodeError):
                    reply = wire.StatusReply.FromString(messages[0])
            self._on_status(peer, reply)
            self._waiting.discard(peer)

        self._waiting.add(peer)
        timeout, tls = self._timeout, membership.tls
        stream = self._streams[peer] = stream_type(membership.transport)(
            address, "/RaftNode/Status", messages.append, end, timeout, _MAX_REPLY_BYTES, timeout, tls, _METADATA
        )
        stream.send(b"")
