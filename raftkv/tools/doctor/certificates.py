"""Asks the members for their certificates, CAs, revocation lists and recent clients. Needs an administrator."""

__lazy_modules__ = ["raftkv.client.client"]

from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from raftkv.client.client import Client
from raftkv.common.rpc.tls.trust import is_signed_by
from raftkv.tools.doctor.view import ExaminedMember, examine_cluster
from raftkv.wire.raft_pb2 import Certificates


@dataclass(frozen=True, slots=True)
class TlsInUse:
    certificate: x509.Certificate
    cas: Sequence[x509.Certificate]
    revoked: frozenset[int] | None
    """The revoked serial numbers; None if the node was started without a revocation list."""
    crl_file: str = ""
    refused: Sequence[str] = ()
    """The reasons why the node has refused newer TLS files."""


@dataclass(frozen=True, slots=True)
class SeenClient:
    name: str
    host: str
    certificate: x509.Certificate
    is_connected: bool
    idle_s: float
    handshake_age_s: float = 0.0


@dataclass(frozen=True, slots=True)
class MemberCertificates:
    id: int
    name: str
    error: str = ""
    """Why there is no report. It continues a sentence that begins with `name`."""
    for_clients: TlsInUse | None = None
    for_members: TlsInUse | None = None
    clients: Sequence[SeenClient] = ()
    has_more_clients: bool = False


def ask_members(client: Client) -> list[MemberCertificates]:
    """Return each member's report of its certificates. Takes about a second, and needs no leader."""
    return [*map(reported_by, examine_cluster(client).members)]


def reported_by(member: ExaminedMember) -> MemberCertificates:
    report = member.reply.certificates
    if not member.reply.role:
        return MemberCertificates(member.id, member.name, f"does not respond: {member.error}")
    if report.is_denied:
        return MemberCertificates(member.id, member.name, "reports its certificates only to an administrator")
    clients = [
        SeenClient(each.name, each.host, certificate, each.is_connected, each.idle_s, each.handshake_age_s)
        for each in report.clients
        for certificate in load_certificates([each.certificate])
    ]
    sides = _in_use(report.for_clients), _in_use(report.for_members)
    return MemberCertificates(member.id, member.name, "", *sides, clients, report.has_more_clients)


def _in_use(side: Certificates.InUse) -> TlsInUse | None:
    own = load_certificates(side.chain[:1])
    revoked = frozenset(int(serial, 16) for serial in side.revoked) if side.crl_file else None
    return TlsInUse(own[0], load_certificates(side.cas), revoked, side.crl_file, [*side.refused]) if own else None


def load_certificates(encoded: Iterable[bytes]) -> list[x509.Certificate]:
    """Decode DER. Leaves out the malformed certificates that only OpenSSL accepts."""
    loaded = []
    for der in encoded:
        with suppress(ValueError, x509.InvalidVersion):
            loaded.append(x509.load_der_x509_certificate(der))
    return loaded


def recent_clients(members: Iterable[MemberCertificates]) -> list[SeenClient]:
    """Return the recent clients of all members, with each certificate once per host.

    A certificate is left out once the client has replaced it, even if only another member has seen the new one.
    """
    by_client: defaultdict[tuple[str, str], list[SeenClient]] = defaultdict(list)
    everywhere = (client for member in members for client in member.clients)
    for seen in sorted(everywhere, key=lambda each: (not each.is_connected, each.idle_s)):
        by_client[seen.name, seen.host].append(seen)
    merged: dict[tuple[x509.Certificate, str], SeenClient] = {}
    for client in sorted(by_client):
        for seen in by_client[client]:
            if not any(_replaces(other, seen) for other in by_client[client]):
                merged.setdefault((seen.certificate, seen.host), seen)
    return [*merged.values()]


def _replaces(new: SeenClient, old: SeenClient) -> bool:
    """Return whether the client has replaced its `old` certificate by the `new` one.

    The new handshake must be later than the last use of the old certificate. An open connection with the new one is not
    enough, since another job on the same host may have presented the old one since.
    """
    is_later = new.certificate.not_valid_before_utc >= old.certificate.not_valid_before_utc
    return new is not old and is_later and not old.is_connected and new.handshake_age_s < old.idle_s


def is_issued_by(certificate: x509.Certificate, ca: x509.Certificate) -> bool:
    """Return whether the CA has signed the certificate.

    This checks the signature, since a CA's successor may have the same name.
    """
    return is_signed_by(der_of(certificate), der_of(ca))


def der_of(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(Encoding.DER)
