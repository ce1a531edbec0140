"""Recognizes peers that are older than OLDEST_PEER_RELEASE, so that this member follows none of them.

This member refuses their requests. It also ignores the replies of those that cannot apply OLDEST_PEER_VERSION. To Raft
that is a network partition, so no acknowledged write is at risk. Nothing is stored: the refusal ends when either side
is restarted with a suitable release.

Requests name no release, so this member asks each sender for its status, until that shows a suitable release. It
accepts the requests meanwhile, which is safe: an older leader proposes only entries that this member can apply. A
caller that sends no identity, such as a program with its own stubs, is never refused.
"""

import threading
from collections.abc import Callable
from typing import Final

from raftkv.common.protocol.versions import OLDEST_PEER_VERSION, TOO_OLD, is_too_old
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.server.peers.membership import Membership, MisdirectedRequest
from raftkv.server.peers.transport.status_poll import INTERVAL_S, StatusPoll
from raftkv.wire import raft_pb2 as wire

OLD_REPLY: Final = RpcError(StatusCode.FAILED_PRECONDITION, TOO_OLD)
"""The status with which a request fails if its reply comes from a peer that is too old."""


class OldPeers:
    """Refuses the requests of peers that are too old. Safe from any thread."""

    def __init__(self, timeout: float, clock: Callable[[], float]) -> None:
        self.refused: set[int] = set()
        self._accepted: set[int] = set()
        self._clock = clock
        self._lock = threading.Lock()  # guards the rest
        self._poll = StatusPoll(timeout, self._on_status)
        self._ask_at: dict[int, float] = {}

    def check(self, membership: Membership, identity: wire.Identity) -> None:
        """Raise MisdirectedRequest if the sender is known to be too old. Never waits for the network."""
        peer = identity.sender
        is_accepted = identity.state_version >= OLDEST_PEER_VERSION and peer in self._accepted
        if is_accepted or peer not in membership.addresses:
            self.refused.discard(peer)
            return
        with self._lock:
            now = self._clock()
            if now >= self._ask_at.get(peer, now):
                self._ask_at[peer] = now + INTERVAL_S
                self._poll.ask(membership, {peer: membership.addresses[peer]})
        if peer in self.refused:
            raise MisdirectedRequest(f"node {peer} {TOO_OLD}")

    def _on_status(self, peer: int, status: wire.StatusReply | None) -> None:
        if status is not None and status.id == peer and is_too_old(status.version):
            self.refused.add(peer)
        else:
            # Also stop refusing a peer that has not responded, since it may have been upgraded.
            self.refused.discard(peer)
            if status is not None and status.id == peer:
                self._accepted.add(peer)
