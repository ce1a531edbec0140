"""Makes certificates and their keys."""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


class ExpiredCa(ValueError):
    pass


class CertifiedKey(NamedTuple):
    certificate: x509.Certificate
    key: PrivateKey

    def days_left(self) -> float:
        return (self.certificate.not_valid_after_utc - datetime.now(UTC)) / timedelta(days=1)

    def certificate_pem(self) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    def key_pem(self, password: bytes | None = None) -> bytes:
        encryption = serialization.BestAvailableEncryption(password) if password else serialization.NoEncryption()
        return self.key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)

    def save(self, certificate: Path, key: Path) -> None:
        """Write both files, which only their owner may read."""
        for path, content in (key, self.key_pem()), (certificate, self.certificate_pem()):
            with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
                file.write(content)


def load_key(pem: bytes) -> PrivateKey:
    """Load a private key for ECDSA or RSA, which must have no password. Raises ValueError."""
    with suppress(ValueError, TypeError, UnsupportedAlgorithm):
        if isinstance(key := serialization.load_pem_private_key(pem, None), PrivateKey):
            return key
    raise ValueError("it is not a key for ECDSA or RSA without a password, in PEM")


def common_name(certificate_pem: bytes) -> str:
    """Return a certificate's common name; empty if it has none, or is damaged."""
    with suppress(ValueError, IndexError, x509.InvalidVersion):
        subject = x509.load_pem_x509_certificate(certificate_pem).subject
        return str(subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value)
    return ""


def hosts_of(certificate: x509.Certificate) -> list[str]:
    lists = [each.value for each in certificate.extensions if isinstance(each.value, x509.SubjectAlternativeName)]
    return [
        str(name.value).lower() for each in lists for name in each if isinstance(name, x509.DNSName | x509.IPAddress)
    ]


def key_id(owner: x509.Certificate | PrivateKey) -> str:
    return x509.SubjectKeyIdentifier.from_public_key(owner.public_key()).digest.hex()


def as_pem(*parts: x509.Certificate | x509.CertificateRevocationList) -> bytes:
    return b"".join(each.public_bytes(serialization.Encoding.PEM) for each in parts)


def load_ca(certificate_pem: bytes, key_pem: bytes) -> CertifiedKey:
    """Load a CA's certificate and key. Raises ValueError unless they match, and the CA can sign."""
    try:
        certificate = x509.load_pem_x509_certificate(certificate_pem)
        key = serialization.load_pem_private_key(key_pem, None)
    except ValueError, TypeError, UnsupportedAlgorithm:
        raise ValueError("they are not a certificate and a key without a password, in PEM") from None
    if not isinstance(key, PrivateKey):
        raise ValueError("the key is neither for ECDSA nor for RSA")
    if key.public_key() != certificate.public_key():
        raise ValueError("the key belongs to another certificate")
    if not any(isinstance(each.value, x509.BasicConstraints) and each.value.ca for each in certificate.extensions):
        raise ValueError("the certificate is not a CA's")
    ca = CertifiedKey(certificate, key)
    if ca.days_left() <= 0:
        raise ExpiredCa(f"the certificate has expired on {certificate.not_valid_after_utc:%Y-%m-%d}")
    return ca


def new_ca(name: str, days: float, issuer: CertifiedKey | None = None, key: PrivateKey | None = None) -> CertifiedKey:
    """Create a CA. With `issuer`, it is an intermediate CA. Without `key`, a new key is generated."""
    signs = x509.KeyUsage(False, False, False, False, False, True, True, False, False)  # certificates and CRLs
    return _sign(name, days, issuer, key, critical=[x509.BasicConstraints(ca=True, path_length=None), signs])


def new_certificate(
    name: str, hosts: Sequence[str], days: float, issuer: CertifiedKey | None, key: PrivateKey | None = None
) -> CertifiedKey:
    """Create a certificate. Raises ValueError.

    With `hosts`, it is valid for a server and for a client; without, only for a client. Without `issuer`, it is
    self-signed. Without `key`, a new key is generated.
    """
    usages = [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if hosts else [])]
    others: list[x509.ExtensionType] = [x509.ExtendedKeyUsage(usages)]
    if hosts:
        others.append(x509.SubjectAlternativeName(map(_alternative_name, hosts)))
    return _sign(name, days, issuer, key, [x509.BasicConstraints(ca=False, path_length=None)], others)


def new_revocation_list(ca: CertifiedKey, revoked: Mapping[int, datetime]) -> x509.CertificateRevocationList:
    """Create a CA's revocation list. `revoked` maps each serial number to the time of its revocation.

    The list lasts as long as its CA, since OpenSSL refuses all certificates once the list has expired.
    """
    begin, end = datetime.now(UTC) - timedelta(days=1), ca.certificate.not_valid_after_utc
    entries = [x509.RevokedCertificateBuilder(serial, since).build() for serial, since in revoked.items()]
    builder = x509.CertificateRevocationListBuilder(ca.certificate.subject, begin, end, [], entries)
    for extension in (x509.CRLNumber(len(entries)), *_authority_key_ids(ca)):
        builder = builder.add_extension(extension, critical=False)
    return builder.sign(ca.key, hashes.SHA256())


def _authority_key_ids(ca: CertifiedKey) -> list[x509.ExtensionType]:
    ids = [each.value for each in ca.certificate.extensions if isinstance(each.value, x509.SubjectKeyIdentifier)]
    return [x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(id) for id in ids]


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host.encode("idna").decode())


def _sign(
    name: str,
    days: float,
    issuer: CertifiedKey | None,
    key: PrivateKey | None,
    critical: Sequence[x509.ExtensionType],
    others: Sequence[x509.ExtensionType] = (),
) -> CertifiedKey:
    key = key or ec.generate_private_key(ec.SECP256R1())
    now = datetime.now(UTC)
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    end = now + timedelta(days=days)
    others = [*others, x509.SubjectKeyIdentifier.from_public_key(key.public_key())]
    if issuer is not None:
        others += _authority_key_ids(issuer)
    begin = min(end, now) - timedelta(days=1)  # other machines' clocks may be behind
    signer = subject if issuer is None else issuer.certificate.subject
    builder = x509.CertificateBuilder(signer, subject, key.public_key(), x509.random_serial_number(), begin, end)
    for extension in (*critical, *others):
        builder = builder.add_extension(extension, critical=extension in critical)
    return CertifiedKey(builder.sign(key if issuer is None else issuer.key, hashes.SHA256()), key)
