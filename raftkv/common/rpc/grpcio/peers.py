"""Checks the certificates of those who call a server on grpcio, which neither shows nor closes connections.

A connection is recognized by the client's address and port. In place of the connection, its calls are ended or refused.
"""

from typing import Final

from raftkv.common.rpc.errors import Refusal
from raftkv.common.rpc.grpcio.call import GrpcioCall
from raftkv.common.rpc.tls.der import is_for_servers, parse_pem
from raftkv.common.rpc.tls.members import CLAIM_HEADER
from raftkv.common.rpc.tls.server import ClientAccess, ServerTls
from raftkv.common.rpc.tls.trust import Peer, Trust

_MAX_CONNECTIONS: Final = 4096


class GrpcioPeers:
    """Checks the certificate of each call. Only grpcio's thread may use it."""

    def __init__(self, tls: ServerTls, access: ClientAccess) -> None:
        self._tls = tls
        self._access = access
        self._admitted: dict[tuple[str, bytes, bool], Peer] = {}
        """The accepted connections of clients, the most recently used last."""

    def refusal(self, call: GrpcioCall) -> Refusal:
        """Check the caller's certificate, and decide whether the call is a member's."""
        members = self._tls.members
        if members is None or not call.metadata(CLAIM_HEADER):
            return Refusal(self._refusal_of_client(call))
        call.is_member = True
        peer = _peer_of(call, members.trust)
        refusal = self._tls.refusal_of_member(call, peer)
        # On grpcio a member has one certificate for both sides. On the built-in transport it may have a second one
        # that is only for clients, so this check is not in `MemberTls`.
        if refusal.reason or all(map(is_for_servers, peer.path or peer.chain)):
            return refusal
        return Refusal("a member's certificate must also be valid for servers (serverAuth)")

    def _refusal_of_client(self, call: GrpcioCall) -> str:
        connection = call.peer(), call.chain_pem, call.is_resumed
        trust = self._access.trust
        known = self._admitted.pop(connection, None)
        peer = known or _peer_of(call, trust)
        reason = trust.admit(call, peer, call.is_resumed and known is None)
        if reason or not peer.chain:
            return reason
        if known is None:
            self._access.recent.add(peer)
        else:
            self._access.recent.keep([peer])
        self._admitted[connection] = peer
        if len(self._admitted) > _MAX_CONNECTIONS:
            del self._admitted[next(iter(self._admitted))]
        return ""


def _peer_of(call: GrpcioCall, trust: Trust) -> Peer:
    chain = parse_pem(call.chain_pem)
    host = call.peer().rpartition(":")[0].strip("[]")
    return Peer(call.common_name, host, chain, trust.path_of(chain))
