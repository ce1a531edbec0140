"""TLS between the members of a cluster, on both sides.

Each member presents its certificate, and accepts only certificates that the members' CA has signed. If that
CA signs other certificates too, a member's must have a name that all members share, or be for a member's host.

A caller counts as a member if it claims to be one (MEMBER, MEMBER_PROTOCOL or CLAIM_HEADER), and `MemberTls.refusal`
accepts its certificate. Without the claim it is a client, whatever its certificate.
"""

import logging
import socket
import ssl
import time
from collections.abc import Iterable
from typing import Final, Protocol

from raftkv.common.rpc.errors import Refusal
from raftkv.common.rpc.tls.contexts import (
    DEFAULT_POLICY,
    Policy,
    certificates_of,
    client_context,
    explain,
    raise_if_early,
    server_context,
    why_refused,
)
from raftkv.common.rpc.tls.files import Note, Pair, Pem, PemFile, Reloading, add_ca_certs, add_pair, wrong
from raftkv.common.rpc.tls.names import NAME_KINDS, Certificate, has_name, host_of, is_for_host, refused, require_name
from raftkv.common.rpc.tls.secure_socket import SecureSocket
from raftkv.common.rpc.tls.trust import Peer, Severable, Trust

MEMBER: Final = b"RAFTKV MEMBER\n"
"""The first bytes of a member's connection, before the TLS handshake. Members with a port of their own send none."""
MEMBER_PROTOCOL: Final = "raftkv-member"
"""The ALPN protocol that a member offers beside h2 if it does not send MEMBER. By this offer, a shared port
distinguishes the member from clients."""
CLAIM_HEADER: Final = "raftkv-member-certificate"
"""The header with which a caller on grpcio claims to be a member. grpcio can neither send nor see MEMBER and
MEMBER_PROTOCOL. The built-in server ignores this header."""
SAME_TRANSPORT: Final = "with TLS, all members need the same TRANSPORT"
"""The advice for members with different transports. Neither transport understands the other's claim to be a member."""
_CLOSED_HANDSHAKES: Final = 3
_IN_A_ROW_S: Final = 10.0
"""A warning is logged if a member closes _CLOSED_HANDSHAKES connections during the handshake, each within this time of
the previous one. A single closed connection may only mean that the member has just stopped."""
UNKNOWN_HOST: Final = (
    "the certificate is not for the host of any member (a new member needs MEMBER ADD id=address first)"
)


class Members(Protocol):
    """Knows where the members are. The methods must not wait."""

    def addresses(self) -> Iterable[str]: ...

    def refresh(self) -> None:
        """Update the addresses. Called when a certificate fits none of them, since it may be a new member's."""

    def describe(self) -> bytes:
        """Return the attachment for the refusal of a certificate that fits no member's address. A former member learns
        of its removal from it."""


class Claimant(Severable, Protocol):
    """A connection, or on grpcio a call, whose TLS handshake has ended."""

    is_member: bool
    """Whether the caller claims to be a member. `MemberTls.refusal` may clear this flag."""

    @property
    def certificate(self) -> Certificate: ...

    @property
    def is_resumed(self) -> bool: ...


class MemberTls:
    """Secures connections to other members, as a `Connector` (client.py), and accepts theirs."""

    def __init__(
        self,
        pair: Pair,
        ca_certs: PemFile | None,
        name: str,
        may_be_plain: bool,
        note: Note,
        checks_hosts: bool = False,
        is_standard: bool = False,
        policy: Policy = DEFAULT_POLICY,
        client_pair: Pair | None = None,
        crl: PemFile | None = None,
        has_plain_members: bool = False,
    ) -> None:
        """`name` is the name that the certificate of each member must have. In its place, `checks_hosts` demands that
        each member's certificate is for the host in its address. Without either, any certificate signed by the
        CAs will do. `may_be_plain`: if the TLS handshake with a member fails, for example because the member
        does not speak TLS yet, connect to it without TLS. `note` gets lines for the log. `is_standard`: connect without
        sending MEMBER. `client_pair` replaces `pair` in the connections that this member
        opens. `crl` lists revoked certificates. Without `ca_certs`, nobody is authenticated. Raises TlsError."""
        self.authenticates = ca_certs is not None
        self._is_standard = is_standard
        self.checks_hosts = checks_hosts
        self._own_address = ""
        self._may_be_plain = may_be_plain
        self.has_plain_members = has_plain_members
        """Whether the cluster is changing to TLS one member at a time. Meanwhile, plain connections are allowed as with
        `may_be_plain`."""
        self._note = note
        self._noted: dict[str, str] = {}
        """Address -> the failure that was last logged."""
        self._closed_handshakes: dict[str, tuple[int, float]] = {}
        """Address -> how many handshakes in a row the member there has closed, and when it closed the last
        (time.monotonic)."""
        self.pair = pair
        self.client_pair = client_pair or pair
        self._ca_certs = ca_certs
        self._name = name
        self._server_name = "" if name.startswith(NAME_KINDS) else name
        """`name` if OpenSSL can check it; else empty."""
        self._policy = policy
        files = filter(None, [*pair, *(client_pair or ()), ca_certs])
        self.reloading = Reloading(self._create, files, note, lambda: self._create(checks_time=False))
        self.trust = Trust(self.reloading, ca_certs, crl, note)

    def _create(self, checks_time: bool = True) -> tuple[ssl.SSLContext, ssl.SSLContext]:
        """Return the contexts for the server's and for the client's side."""
        server = server_context(self.pair, self._policy)
        client = client_context(self._policy)
        add_pair(client, self.client_pair)
        if self._is_standard:
            client.set_alpn_protocols(["h2", MEMBER_PROTOCOL])
        client.check_hostname = bool(self._server_name)
        if self._ca_certs is None:
            client.verify_mode = ssl.CERT_NONE
            return server, client
        for context in (server, client):
            add_ca_certs(context, self._ca_certs)
            context.verify_mode = ssl.CERT_REQUIRED
        try:
            own = certificates_of(server, client, self._server_name, checks_time)
            for certificate in own if self._name else ():
                require_name(certificate, self._name)
        except ssl.SSLError as error:
            raise_if_early(error, self.pair.certificate)
            fix = f"name a valid certificate for server and client use, of a CA in {self._ca_certs.name}"
            if "local issuer" in why_refused(error):
                fix += ", or append its intermediate CAs to the file"
            text = f"other members would refuse the certificate: {why_refused(error)}; {fix}"
            if self.client_pair != self.pair:
                text += f" (the fault may also be in {self.client_pair.certificate.name})"
            raise wrong(self.pair.certificate, text) from None
        for certificate, pair in zip(own, (self.client_pair, self.pair), strict=True):
            self._check_own(certificate, pair.certificate)
        if self.checks_hosts:
            client.check_hostname = True
            client.hostname_checks_common_name = False
        return server, client

    def require_fit(self, own_address: str) -> None:
        """Check that other members accept this node's certificate at its address, now and whenever the files change.
        Raises TlsError."""
        if self.checks_hosts:
            self._own_address = own_address
            self._create(checks_time=False)

    def _check_own(self, certificate: Certificate, file: PemFile) -> None:
        host = host_of(self._own_address)
        if host and not is_for_host(certificate, host):
            raise wrong(
                file,
                f"other members would refuse the certificate: it is not for this member's host {host}; add the host "
                "to its subjectAltName, or set PEER_TLS_NAME (not on grpcio) to a name that only the members' "
                "certificates have",
            )

    def secure(self, connected: socket.socket, host: str) -> SecureSocket:
        if not self._is_standard:
            connected.send(MEMBER)  # the buffer of a new connection takes it whole
        name = host_of(f"{host}:") if self.checks_hosts else self._server_name

        def check(server: SecureSocket) -> None:
            if self._name and not name:
                require_name(server.certificate, self._name)
            if self.authenticates and (reason := self.trust.admit(server, self.trust.peer_of(server))):
                raise refused(reason)

        return SecureSocket(connected, self.reloading.current[1], name or None, check=check)

    def pem_for(self, connection: Severable) -> Pem:
        """Like `secure`, for a transport that does TLS itself. That transport has to check that the server's
        certificate is for the server's host, and to send CLAIM_HEADER."""
        self.trust.admit_unidentified(connection)
        return self.reloading.pem(self._ca_certs, self.client_pair)

    @property
    def _allows_plain(self) -> bool:
        return self._may_be_plain or self.has_plain_members

    def may_be_plain(self, address: str, error: OSError) -> bool:
        # During a change to TLS, a closed connection is expected: that member does not speak TLS yet.
        if self._allows_plain and isinstance(error, ssl.SSLError):
            reason = explain(error)
            if self._noted.get(address) != reason:
                self._noted[address] = reason
                self._note(logging.WARNING, f"connects to {address} without TLS, because {reason}")
        elif not self._allows_plain and isinstance(error, ConnectionResetError):
            self._count_closed_handshake(address)
        return self._allows_plain

    def _count_closed_handshake(self, address: str) -> None:
        now = time.monotonic()
        count, last_at = self._closed_handshakes.get(address, (0, now))
        count = count + 1 if now < last_at + _IN_A_ROW_S else 1
        self._closed_handshakes[address] = count, now
        if count == _CLOSED_HANDSHAKES:
            advice = f"if a node runs there, it has no TLS or uses grpcio; {SAME_TRANSPORT}"
            self._note(logging.WARNING, f"{address} closes connections during the TLS handshake: {advice}")

    def accept(self, connected: socket.socket, early: bytes) -> SecureSocket:
        """Return the server's side of a connection. `early` has the bytes of the handshake that have arrived."""
        return SecureSocket(connected, self.reloading.current[0], is_server=True, early=early, is_member=True)

    def refusal(self, connected: Claimant, peer: Peer, members: Members | None) -> Refusal:
        """Check a caller that claims to be a member, on either transport. `checks_hosts` needs `members`."""
        if not self.authenticates:
            connected.is_member = False  # the caller keeps only the rights that it would have without TLS
            return Refusal()
        if reason := self.trust.admit(connected, peer, connected.is_resumed):
            return Refusal(reason)
        certificate = connected.certificate
        if self._name and not has_name(certificate, self._name):
            return Refusal(f"a member's certificate must have the name {self._name}")
        if not self.checks_hosts or (members is not None and _is_for_one_of(members, certificate)):
            return Refusal()
        if self._allows_plain:
            connected.is_member = False  # the caller keeps only the rights that it would have without TLS
            return Refusal()
        return Refusal(UNKNOWN_HOST, b"" if members is None else members.describe())


def _is_for_one_of(members: Members, certificate: Certificate) -> bool:
    if any(is_for_host(certificate, host_of(address)) for address in members.addresses()):
        return True
    members.refresh()
    return False
