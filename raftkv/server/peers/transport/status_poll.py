"""Asks peers for their status.

The algorithm's messages do not suffice: learners and members without a vote send no requests, and a member that
waits for its disk processes none.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.transports import OpenedStream, stream_type
from raftkv.core.replica.replica import ReplicaStatus
from raftkv.server.peers.membership import JOINING, MEMBER_HEADER, Membership, members_to_wire
from raftkv.wire import raft_pb2 as wire

INTERVAL_S: Final = 1.0
_MAX_REPLY_BYTES: Final = 1 << 20
_METADATA: Final = ((MEMBER_HEADER, JOINING),)
"""The headers of a poll. They say JOINING, since an empty or removed member has no valid proof of membership."""


def status_for_peers(membership: Membership, status: ReplicaStatus) -> wire.StatusReply:
    """The fields of a member's status by which other nodes decide where they belong."""
    index, committed = status.committed_configuration
    return wire.StatusReply(
        id=membership.me,
        role=status.role,
        leader_id=status.leader_id,
        serving=status.serving,
        commit_index=status.commit_index,
        last_log_index=status.last_log_index,
        cluster_id=membership.cluster_id,
        members=members_to_wire(membership, status.configuration, status.wiped),
        members_digest=membership.digest,
        committed_members=sorted(committed.members),
        committed_members_index=index,
        token=membership.token,
        former_peers=membership.former_peers,
        rivals=membership.rivals,
        ancestors=membership.ancestors,
        former_lists=membership.former_lists,
    )


class StatusPoll:
    """Polls the peers for their status, with at most one call to each. One thread at a time may call the methods."""

    def __init__(self, timeout: float, on_status: Callable[[int, wire.StatusReply | None], None] | None = None) -> None:
        """`on_status` gets a peer and its status, or None. Any thread may call it, so it must not block."""
        self._timeout = timeout
        self._on_status = on_status
        self._streams: dict[int, OpenedStream] = {}
        self._waiting: set[int] = set()
        self.outcomes: dict[int, wire.StatusReply | RpcError] = {}
        """Peer -> the result of the latest call that has ended. The dict needs no lock, since each operation on it is
        atomic."""

    def ask(self, membership: Membership, addresses: Mapping[int, str]) -> None:
        """Ask these peers for their status, except those whose last call is still pending. Never blocks."""
        for peer, address in addresses.items():
            if address and peer not in self._waiting:
                self._call(membership, peer, address)

    def close(self) -> None:
        for stream in [*self._streams.values()]:
            stream.cancel()

    def _call(self, membership: Membership, peer: int, address: str) -> None:
        messages: list[bytes] = []

        def end(status: RpcError) -> None:
            reply = None
            # With TLS, a peer may refuse this host because it has no member here. It then attaches its status to the
            # refusal.
            if data := messages[0] if status.code is StatusCode.OK and messages else status.attachment:
                with suppress(DecodeError):
                    reply = wire.StatusReply.FromString(data)
            self.outcomes[peer] = status if reply is None else reply
            if self._on_status is not None:
                self._on_status(peer, reply)
            self._waiting.discard(peer)

        self._waiting.add(peer)
        timeout = self._timeout
        tls = membership.tls
        stream = self._streams[peer] = stream_type(membership.transport)(
            address, "/RaftNode/Status", messages.append, end, timeout, _MAX_REPLY_BYTES, timeout, tls, _METADATA
        )
        stream.send(b"", is_last=True)
