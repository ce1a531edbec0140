"""Carries the requests and replies with which members compare their states (replica/comparison.py)."""

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.transports import stream_type
from raftkv.common.system import timed_waits
from raftkv.core.replica.comparison import NO_REPLY, HashReply, HashRequest
from raftkv.core.state.state_hash import HASH_VERSION
from raftkv.server.peers.membership import Membership
from raftkv.wire import raft_pb2 as wire

COMPARE_STATE: Final = "/RaftNode/CompareState"
_MAX_REPLY_BYTES: Final = 1024


def hash_request_from_wire(request: wire.CompareStateRequest, membership: Membership) -> HashRequest | None:
    """Convert a request from protobuf. Returns None if the sender is of another cluster, uses another version of the
    hash, or meant the request for another member."""
    identity = request.identity
    is_of_cluster = bool(membership.cluster_id) and identity.cluster_id == membership.cluster_id
    if not is_of_cluster or identity.recipient != membership.me or request.hash_version != HASH_VERSION:
        return None
    return HashRequest(request.index, request.invites, request.stops, request.announces)


class HashSender:
    """Sends each request on a connection of its own, since there are only a few in several minutes."""

    def __init__(self, timeout: float, replied: Callable[[int, HashReply], None]) -> None:
        """`replied` gets a peer and its reply, or NO_REPLY. Any thread may call it, so it must not block."""
        self._timeout = timeout
        self._replied = replied
        self._ended: dict[int, threading.Event] = {}
        """Peer -> whether the last call to it has ended."""

    def ask(self, membership: Membership, peer: int, request: HashRequest) -> None:
        """Send a request to a peer, without blocking. While the peer's last call is pending, a request that neither
        `invites` nor `stops` is dropped."""
        if peer in self._ended and not self._ended[peer].is_set() and not (request.invites or request.stops):
            return
        if not membership.address_of(peer):
            self._replied(peer, NO_REPLY)
            return
        has_ended = self._ended[peer] = timed_waits.event()
        messages: list[bytes] = []

        def end(status: RpcError) -> None:
            reply = wire.CompareStateReply()
            if status.code == StatusCode.OK and messages:
                with suppress(DecodeError):
                    reply = wire.CompareStateReply.FromString(messages[0])
            has_ended.set()
            self._replied(peer, HashReply(reply.index, reply.hash, reply.is_busy))

        message = wire.CompareStateRequest(
            identity=membership.identity_for(peer),
            hash_version=HASH_VERSION,
            index=request.index,
            invites=request.invites,
            stops=request.stops,
            announces=request.announces,
        )
        address = membership.address_of(peer)
        timeout = self._timeout
        stream = stream_type(membership.transport)(
            address, COMPARE_STATE, messages.append, end, timeout, _MAX_REPLY_BYTES, timeout, membership.tls
        )
        stream.send(message.SerializeToString(), is_last=True)

    def wait(self) -> None:
        """Wait until all calls have ended, at most for the timeout."""
        deadline = time.monotonic() + self._timeout
        for has_ended in self._ended.values():
            has_ended.wait(deadline - time.monotonic())
