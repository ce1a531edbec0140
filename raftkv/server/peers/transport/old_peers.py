"""Recognizes peers that are older than OLDEST_PEER_RELEASE, so that this member forms no quorum with them.

This member refuses their requests, and ignores their replies. To Raft that is a network partition, so no acknowledged
write is at risk. Nothing is stored: the refusal ends when either side is restarted with a suitable release.
"""

from typing import Final

from raftkv.common.protocol.versions import OLDEST_PEER_VERSION, TOO_OLD
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.server.peers.membership import MisdirectedRequest
from raftkv.wire import raft_pb2 as wire

OLD_REPLY: Final = RpcError(StatusCode.FAILED_PRECONDITION, TOO_OLD)
"""The status with which a request fails if its reply comes from a peer that is too old."""


def refuse_old_peer(identity: wire.Identity) -> None:
    """Raise MisdirectedRequest if the sender is too old. A caller that sends no identity, such as a program with its
    own stubs, is never refused."""
    if identity.sender and identity.state_version < OLDEST_PEER_VERSION:
        raise MisdirectedRequest(f"node {identity.sender} {TOO_OLD}")
