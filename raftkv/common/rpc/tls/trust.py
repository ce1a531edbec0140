"""Checks a peer's certificate after the handshake, and again whenever the CAs or the revocation lists change.

A revocation or a dropped CA ends the open connections that it concerns. An expiry does not: the peer is as trustworthy
as a minute before, and could not connect again.

OpenSSL checks nothing when a client resumes a session of TLS 1.2, and `ssl` can't turn the session cache off. So the
dates of such a connection are checked here.
"""

__lazy_modules__ = ["cryptography"]

import logging
import time
import weakref
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple, Protocol

from cryptography import exceptions, x509

from raftkv.common.rpc.tls.der import Fields, parse_pem
from raftkv.common.rpc.tls.files import Note, PemFile, Reloading
from raftkv.common.rpc.tls.revocation import REVOKED, RevocationReader
from raftkv.common.rpc.tls.secure_socket import SecureSocket

EXPIRED: Final = "the certificate has expired"
DROPPED: Final = "the certificate's CA is no longer trusted"


class Peer(NamedTuple):
    """The other end of a connection."""

    name: str
    """The common name."""
    host: str
    chain: tuple[Fields, ...]
    """The certificates that it has presented, its own first."""
    path: tuple[Fields, ...]
    """The certificates from its own to that of the CA by which it was accepted; empty if they are not known."""

    def has_expired(self) -> bool:
        return any(each.not_after < time.time() for each in self.path or self.chain)


class Severable(Protocol):
    @property
    def is_open(self) -> bool: ...

    def sever(self) -> None:
        """End the connection at once. Safe from any thread."""


class Trust:
    """Tracks the open connections with their peers' certificates. Safe from any thread, since single operations on a
    dict are atomic."""

    def __init__(
        self,
        contexts: Reloading[Any],
        ca_certs: PemFile | None,
        crl: PemFile | None,
        note: Note,
        inherited: Trust | None = None,
    ) -> None:
        """`ca_certs` is one of the files of `contexts`. `inherited` is as for `Reloading`. Raises TlsError."""
        self._contexts = contexts
        self.ca_certs = ca_certs
        self.crl = crl
        self._note = note
        earlier = None if inherited is None else inherited.revoked
        reader = RevocationReader(crl, frozenset() if earlier is None else earlier.current)
        self.revoked: Reloading[frozenset[int]] = Reloading(reader.read, [crl] if crl else [], note, inherited=earlier)
        self._open: dict[weakref.ref[Severable], Peer] = {}
        self._unidentified: dict[weakref.ref[Severable], None] = {}
        self._enforced = self.cas, self.revoked.current
        self._former_cas: frozenset[Fields] = frozenset()

    @property
    def cas(self) -> tuple[Fields, ...]:
        return () if self.ca_certs is None else self._contexts.certificates(self.ca_certs)

    def peer_of(self, connected: SecureSocket) -> Peer:
        """Return the peer of a connection, whose handshake must have ended."""
        chain, path = map(parse_pem, connected.chains())
        return Peer(connected.common_name, connected.peer_host, chain, path or self.path_of(chain))

    def path_of(self, chain: Sequence[Fields]) -> tuple[Fields, ...]:
        """Build the path from the first certificate of a chain to a trusted CA; empty if there is none. Only for a
        chain that an earlier handshake, or grpcio, has verified."""
        cas = {*self.cas, *self._enforced[0], *self._former_cas}
        path = [*chain[:1]]
        unused = sorted({*cas, *chain[1:]}, key=lambda each: (each not in cas, -each.not_after))
        while path and path[-1] not in cas:
            issuer = next((each for each in unused if is_signed_by(path[-1].der, each.der)), None)
            if issuer is None:
                return ()
            path.append(issuer)
            unused.remove(issuer)
        return tuple(path)

    def admit(self, connection: Severable, peer: Peer, is_resumed: bool = False) -> str:
        """Return why the peer is refused; empty if it is accepted. Then its connection is tracked, and is ended when
        the peer is no longer trusted."""
        if not peer.chain:
            return ""
        connections = self._open
        key = weakref.ref(connection, lambda dead: connections.pop(dead, None))
        # Track the connection before checking it. In the other order, a change of the CAs or revocation lists between
        # the two steps would be missed.
        connections[key] = peer
        if reason := self.objection(peer) or (EXPIRED if is_resumed and peer.has_expired() else ""):
            connections.pop(key, None)
        return reason

    def admit_unidentified(self, connection: Severable) -> None:
        """For a transport that does not show the peer's certificate: end the connection when any CA is dropped. Call
        this before the transport gets the CAs."""
        connections = self._unidentified
        connections[weakref.ref(connection, lambda dead: connections.pop(dead, None))] = None

    def objection(self, peer: Peer) -> str:
        """Why a peer that a handshake has accepted is not trusted; empty if it is."""
        if any(each.serial in self.revoked.current for each in peer.chain):
            return REVOKED
        keys = {ca.public_key for ca in self.cas}
        if not keys or not peer.path or any(each.public_key in keys for each in peer.path):
            return ""
        # The peer's path ends at the first certificate that was trusted at the handshake. The CA file may now have the
        # issuer of that certificate instead, so check the signature.
        presented = [each for each in peer.chain if each.public_key == peer.path[-1].public_key]
        with suppress(ImportError, OSError):  # without a free descriptor, cryptography can't be loaded
            if any(is_signed_by(each.der, ca.der) for each in presented for ca in self.cas):
                return ""
        return DROPPED

    def connections(self) -> list[tuple[Severable, Peer]]:
        known = ((key(), peer) for key, peer in self._open.copy().items())
        return [(connection, peer) for connection, peer in known if connection is not None and connection.is_open]

    def refresh(self) -> None:
        """Read the files again if they have changed, and end the connections that are no longer trusted."""
        self._contexts.refresh()
        self.revoked.refresh()
        cas, revoked = self.cas, self.revoked.current
        if (cas, revoked) == self._enforced:
            return
        if {ca.public_key for ca in self._enforced[0]} - {ca.public_key for ca in cas}:
            for key in self._unidentified.copy():
                if (unidentified := key()) is not None and unidentified.is_open:
                    unidentified.sever()
        self._former_cas |= {*self._enforced[0]}
        self._enforced = cas, revoked
        ended = {}
        for connection, peer in self.connections():
            if reason := self.objection(peer):
                connection.sever()
                ended[peer.name] = reason
        for name, reason in ended.items():
            self._note(logging.WARNING, f"ends its connections with {name!r}: {reason}")


def is_signed_by(certificate: bytes, ca: bytes) -> bool:
    """Whether this CA has signed the certificate. Both are in DER."""
    with suppress(
        ValueError, TypeError, x509.InvalidVersion, exceptions.InvalidSignature, exceptions.UnsupportedAlgorithm
    ):
        x509.load_der_x509_certificate(certificate).verify_directly_issued_by(x509.load_der_x509_certificate(ca))
        return True
    return False
