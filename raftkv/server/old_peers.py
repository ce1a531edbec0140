"""Finds peers that are older than OLDEST_PEER_RELEASE, so that this member neither follows them nor votes for them.

Their requests look like those of that release, but they lack the method Identify. Until a peer has responded to
that, its requests are accepted, which is safe: an older leader proposes only entries that this member can apply.
"""

from __future__ import annotations

import time
from functools import partial
from typing import Final

from raftkv.peers.membership import PROTOCOL, MisdirectedRequest
from raftkv.protocol.versions import TOO_OLD
from raftkv.rpc import StatusCode
from raftkv.rpc.errors import RpcError
from raftkv.server.host import Host
from raftkv.server.member_calls import call_member
from raftkv.wire import raft_pb2 as wire

_INTERVAL_S: Final = 1.0


class OldPeers:
    """Safe from any thread: single operations on a set or a dict are atomic."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self.refused: set[int] = set()
        self._ask_at: dict[int, float] = {}

    def check(self, identity: wire.Identity) -> None:
        """Raise MisdirectedRequest if the sender is known to be too old. Never waits."""
        peer, now = identity.sender, time.monotonic()
        address = self._host.membership.address_of(peer)
        if identity.protocol == PROTOCOL or not address:
            self.refused.discard(peer)
        elif now >= self._ask_at.get(peer, now):
            self._ask_at[peer] = now + _INTERVAL_S
            call_member(self._host, address, "Identify", wire.IdentifyRequest(), partial(self._on_response, peer))
        if peer in self.refused:
            raise MisdirectedRequest(f"node {peer} {TOO_OLD}")

    def _on_response(self, peer: int, _message: bytes, status: RpcError) -> None:
        if status.code is StatusCode.UNIMPLEMENTED:
            self.refused.add(peer)
        elif status.code is StatusCode.OK:
            self.refused.discard(peer)
