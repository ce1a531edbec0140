"""Applies `raftkv.rpc.tls.trust` to the calls of a server on grpcio, which neither shows nor closes connections.

A connection is recognized by the client's address and port. In place of the connection, its calls are ended or refused.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from raftkv.rpc.grpcio.call import GrpcioCall
from raftkv.rpc.tls.der import parse_pem
from raftkv.rpc.tls.server import ClientAccess
from raftkv.rpc.tls.trust import Peer

_MAX_CONNECTIONS: Final = 4096


class GrpcioPeers:
    """Only for grpcio's thread."""

    def __init__(self, access: ClientAccess) -> None:
        self._access = access
        self._admitted: dict[tuple[str, bytes, bool], Peer] = {}
        """The connection with the latest call is last."""

    def refusal(self, call: GrpcioCall, auth_context: Mapping[str, Sequence[bytes]]) -> str:
        """Why the caller's certificate is not accepted; empty if it is."""
        pem = b"".join((*auth_context.get("x509_pem_cert", ()), *auth_context.get("x509_pem_cert_chain", ())))
        is_resumed = b"true" in auth_context.get("ssl_session_reused", ())
        connection, trust = (call.peer(), pem, is_resumed), self._access.trust
        peer = known = self._admitted.pop(connection, None)
        if peer is None:
            chain, host = parse_pem(pem), call.peer().rpartition(":")[0].strip("[]")
            peer = Peer(call.common_name, host, chain, trust.path_of(chain))
        reason = trust.admit(call, peer, is_resumed and known is None)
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
