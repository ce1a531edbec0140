"""The server's side of TLS: chooses the certificates for each connection by its port and its first bytes.

Clients and members may have different CAs, and OpenSSL does not tell which one has vouched for a certificate.
So at a port for both, a member shows what it is before the handshake (MEMBER), or in its first message
(MEMBER_PROTOCOL).
"""

import logging
import socket
import ssl
import time
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import Final

from raftkv.common.rpc.errors import Refusal
from raftkv.common.rpc.sockets.ports import SHARED, Audience, Port
from raftkv.common.rpc.tls.contexts import (
    DEFAULT_POLICY,
    HAS_EXPIRED,
    Policy,
    hint_for,
    own_certificate,
    server_context,
    why_refused,
)
from raftkv.common.rpc.tls.der import Fields, parse_der
from raftkv.common.rpc.tls.expiry import Expiry, first_expiry, last_expiry
from raftkv.common.rpc.tls.files import Note, Pair, Pem, PemFile, Reloading, TlsError, add_ca_certs
from raftkv.common.rpc.tls.members import MEMBER, MEMBER_PROTOCOL, Claimant, Members, MemberTls
from raftkv.common.rpc.tls.names import is_for_host
from raftkv.common.rpc.tls.paths import cas_in_use
from raftkv.common.rpc.tls.recent_clients import RecentClients
from raftkv.common.rpc.tls.secure_socket import SecureSocket, peer_host
from raftkv.common.rpc.tls.trust import Peer, Trust
from raftkv.common.system import timed_waits
from raftkv.common.system.threads import new_thread

_HANDSHAKE: Final = b"\x16"
"""The first byte that a TLS client sends."""
_RECORD_HEAD_BYTES: Final = 5
_MAX_RECORD_BYTES: Final = 1 << 14
_OFFER: Final = b"\x02h2" + bytes([len(MEMBER_PROTOCOL)]) + MEMBER_PROTOCOL.encode()
"""A member's list of protocols, as it stands in the ClientHello (RFC 7301)."""
_CHECK_INTERVAL_S: Final = 1.0
"""How often the files are checked for changes."""
_NEEDS_TLS: Final = "this port needs TLS"
_CERTIFICATE_ALERTS: Final = {
    "UNKNOWN_CA": "it does not trust the node's CA",
    # OpenSSL sends this one if it trusts a CA with the same name, but with another key.
    "DECRYPT_ERROR": "it does not trust the node's CA",
    # Go sends this one for every cause.
    "BAD_CERTIFICATE": "it does not accept the node's certificate",
    "CERTIFICATE_EXPIRED": "the node's certificate or a CA has expired for it",
}
"""The alerts with which a client refuses the node's certificate -> the reason for DOCTOR. The names lack
OpenSSL's prefix, which differs between its versions: SSLV3_ALERT_ is TLS_ALERT_ in OpenSSL 4."""


class ClientAccess:
    """How clients connect with TLS."""

    def __init__(
        self,
        pair: Pair,
        ca_certs: PemFile | None,
        needs_certificates: bool,
        note: Note,
        policy: Policy = DEFAULT_POLICY,
        crl: PemFile | None = None,
        names: Sequence[str] = (),
    ) -> None:
        """`pair` is the server's certificate and its key. Clients may present certificates that `ca_certs` have
        signed; if `needs_certificates` is true, they must. A certificate must not be on the revocation list `crl`, and
        must be for one of the hosts in `names`, if there are any. `note` gets lines for the log. Raises TlsError."""

        def create(checks_time: bool = True) -> ssl.SSLContext:
            own_certificate(pair, checks_time)
            context = server_context(pair, policy)
            if ca_certs is not None:
                add_ca_certs(context, ca_certs)
                context.verify_mode = ssl.CERT_REQUIRED if needs_certificates else ssl.CERT_OPTIONAL
            return context

        self.pair = pair
        self.ca_certs = ca_certs
        files = [*pair, *([ca_certs] if ca_certs else [])]
        self.reloading = Reloading(create, files, note, lambda: create(checks_time=False))
        self.trust = Trust(self.reloading, ca_certs, crl, note)
        self.recent = RecentClients(self.trust)
        self._names = names
        self._note = note
        self._next_note = 0.0

    def note_failure(self, host: str, error: ssl.SSLError) -> None:
        """Log an expiry, and the causes that a client can't tell from the alert that it gets, at most once a minute."""
        if isinstance(error, ssl.SSLCertVerificationError):
            self.recent.add_refusal(host, why_refused(error))
        elif (alert := str(error.reason).partition("_ALERT_")[2]) in _CERTIFICATE_ALERTS:
            self.recent.add_refusal(host, _CERTIFICATE_ALERTS[alert])
        if has_expired := getattr(error, "verify_code", 0) == HAS_EXPIRED:
            self.recent.keep_expired(host)
        if (has_expired or hint_for(error)) and time.monotonic() >= self._next_note:
            self._next_note = time.monotonic() + 60
            origin = f" (from {host})" if has_expired and host else ""
            self._note(logging.WARNING, f"refuses a client's certificate: {why_refused(error)}{origin}")

    def refusal(self, connected: SecureSocket) -> str:
        """Why the client is not accepted after its handshake; empty if it is."""
        peer = self.trust.peer_of(connected)
        if reason := self.trust.admit(connected, peer, connected.is_resumed):
            self.recent.add_refusal(peer.host, reason)
            return reason
        if self._names and not any(is_for_host(connected.certificate, name) for name in self._names):
            return "the client's certificate is for none of the allowed hosts"
        if peer.chain:
            self.recent.add(peer)
        return ""

    def is_apart_from(self, members: MemberTls) -> bool:
        """Whether no client's certificate can be signed by a CA of the members."""
        return _are_apart(self.reloading.current, members.reloading.current[0])

    def keep_apart(self, members: MemberTls) -> None:
        """From now on, refuse new TLS files with which a client could be accepted as a member. This is needed if
        members accept any certificate that their CA has signed."""

        def check(for_clients: ssl.SSLContext, for_members: ssl.SSLContext) -> None:
            if not _are_apart(for_clients, for_members):
                raise TlsError(
                    "clients and members could have certificates of the same CA; restart the node, with a "
                    "certificate for its host or with PEER_TLS_NAME"
                )

        self.reloading.check = lambda new: check(new, members.reloading.current[0])
        members.reloading.check = lambda new: check(self.reloading.current, new[0])


def _are_apart(for_clients: ssl.SSLContext, for_members: ssl.SSLContext) -> bool:
    if for_clients.verify_mode == ssl.CERT_NONE:
        return True
    sides = for_clients, for_members
    ours, theirs = ({parse_der(each).public_key for each in side.get_ca_certs(True)} for side in sides)
    return ours.isdisjoint(theirs) and _has_roots(for_clients) and _has_roots(for_members)


def _has_roots(context: ssl.SSLContext) -> bool:
    """Whether the issuer of each of the context's CAs is among those CAs. If not, a CA for clients may descend from a
    CA for members, or the reverse."""
    ca_certs = context.get_ca_certs()
    return {each["issuer"] for each in ca_certs} <= {each["subject"] for each in ca_certs}


class ServerTls:
    def __init__(
        self,
        clients: ClientAccess | None,
        members: MemberTls | None,
        accepts_plain: bool,
        monitoring: ClientAccess | None = None,
        known_members: Members | None = None,
    ) -> None:
        """If `clients` is None, clients connect without TLS; if `members` is None, members do. `accepts_plain`:
        connections without TLS are accepted in any case. `monitoring` has the TLS settings of the ports for
        monitoring."""
        self._monitoring = monitoring
        self._known_members = known_members
        self.clients = clients
        self.members = members
        self.needs_clients = clients is not None and not accepts_plain
        """Whether all clients need TLS."""
        self._accepts_plain = accepts_plain
        self._stopping = timed_waits.event()

    def with_members(self, known_members: Members) -> ServerTls:
        """Return a `ServerTls` with the same files that can also accept members by their hosts."""
        return ServerTls(self.clients, self.members, self._accepts_plain, self._monitoring, known_members)

    @property
    def needs_members(self) -> bool:
        """Whether members need TLS."""
        return self.members is not None and not (self._accepts_plain or self.members.has_plain_members)

    @property
    def needs_proof(self) -> bool:
        """Whether only connections with a member's certificate may make the calls of members."""
        return self.needs_members and self.members is not None and self.members.authenticates

    @property
    def warnings(self) -> list[str]:
        """The warnings about the TLS files, for the log of a node that starts."""
        return sorted({side.reloading.warning for side in (self.clients, self.members) if side} - {""})

    def start(self) -> None:
        """Check the files for changes from now on, in a thread of its own, since a disk may hang."""
        new_thread("tls", self._follow_files).start()

    def stop(self) -> None:
        self._stopping.set()

    def _follow_files(self) -> None:
        while not self._stopping.wait(_CHECK_INTERVAL_S):
            self.refresh()

    def refresh(self) -> None:
        """Read the files again if they have changed."""
        for side in (self.clients, self.members, self._monitoring):
            if side is not None:
                side.trust.refresh()
        if self.clients is not None:
            self.clients.recent.tick()

    def expiry_times(self) -> dict[str, Expiry]:
        """Setting -> when its certificates in use expire. A certificate with its intermediate ones expires when the
        first of them does, since peers check all. A CA file expires with the first of its CAs on which the node's own
        certificates depend. If they depend on none, it expires with its last CA."""
        times = {}
        in_use: defaultdict[str, list[Fields]] = defaultdict(list)  # both sides may use TLS_CA
        for side in (self.clients, self.members):
            if side is None:
                continue
            cas = side.trust.cas
            needed = []
            for file, _ in (side.pair, side.client_pair) if isinstance(side, MemberTls) else (side.pair,):
                chain = side.reloading.certificates(file)
                times[file.name] = first_expiry(chain)
                needed += cas_in_use(chain, cas)
            if side.trust.ca_certs is not None:
                setting = side.trust.ca_certs.name
                in_use[setting] += needed
                times[setting] = first_expiry(in_use[setting]) or last_expiry(cas)
        return {setting: expiry for setting, expiry in times.items() if expiry}

    def needs_more(self, connected: socket.socket | SecureSocket, beginning: bytes, port: Port) -> bool:
        """Whether `accept` has to wait for the rest of the ClientHello, to see whether it is a member's."""
        is_hello = beginning.startswith(_HANDSHAKE) and not isinstance(connected, SecureSocket)
        if not is_hello or self.members is None or port.audience is not Audience.ALL:
            return False
        size = int.from_bytes(beginning[3:_RECORD_HEAD_BYTES], "big")
        return size <= _MAX_RECORD_BYTES and len(beginning) < _RECORD_HEAD_BYTES + size

    def accept(self, connected: socket.socket | SecureSocket, beginning: bytes, port: Port) -> SecureSocket | None:
        """Return the secure form of a connection that begins with these bytes; None if it is secure already, or does
        not use TLS as this port offers it."""
        if isinstance(connected, SecureSocket):
            return None
        is_hello = beginning.startswith(_HANDSHAKE)
        if self.members is not None and port.is_for_members:
            if beginning.startswith(MEMBER):
                return self.members.accept(connected, beginning[len(MEMBER) :])
            if is_hello and (not port.is_for_clients or _OFFER in beginning):
                return self.members.accept(connected, beginning)
        access = self._access_at(port)
        if not is_hello or access is None or port.has_tls is False or port.audience is Audience.MEMBERS:
            return None
        failed = partial(access.note_failure, peer_host(connected))
        return SecureSocket(connected, access.reloading.current, is_server=True, early=beginning, failed=failed)

    def _access_at(self, port: Port) -> ClientAccess | None:
        return self._monitoring if port.audience is Audience.MONITORING else self.clients

    def is_needed(self, port: Port = SHARED) -> bool:
        """Whether the port refuses connections without TLS."""
        if port.has_tls is not None:
            return port.has_tls
        return self.needs_clients if port.is_for_clients else self.needs_members

    def refusal(self, connected: socket.socket | SecureSocket, port: Port) -> Refusal:
        """Why a connection is not accepted at this port. If it uses TLS, the handshake must have ended."""
        if not isinstance(connected, SecureSocket):
            return Refusal(_NEEDS_TLS if self.is_needed(port) else "")
        if connected.is_member:
            assert self.members is not None, "`accept` has made the connection"
            return self.refusal_of_member(connected, self.members.trust.peer_of(connected))
        access = self._access_at(port)
        return Refusal("" if access is None else access.refusal(connected))

    def refusal_of_member(self, claimant: Claimant, peer: Peer) -> Refusal:
        """See `MemberTls.refusal`."""
        assert self.members is not None
        return self.members.refusal(claimant, peer, self._known_members)

    def shared_pem(self) -> Pem:
        """The files for a transport that has one certificate for clients and members. A node with peers keeps the files
        that its peers accept, even if newer ones would do for clients."""
        assert self.clients is not None
        known = self._known_members
        has_peers = known is not None and len({*known.addresses()}) > 1
        side = self.members if self.members is not None and has_peers else self.clients
        return side.reloading.pem(side.trust.ca_certs, side.pair)
