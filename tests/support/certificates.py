"""Makes authorities and certificates for tests of TLS, in milliseconds each."""

from __future__ import annotations

import ipaddress
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from raftkv.rpc.tls.files import Pair, PemFile
from raftkv.rpc.tls.server import ClientAccess, ServerTls

_SIGNS = x509.KeyUsage(
    digital_signature=False,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=True,
    crl_sign=True,
    encipher_only=False,
    decipher_only=False,
)
LOCAL = ("localhost", "127.0.0.1", "::1")


class Files(NamedTuple):
    """A certificate and its key."""

    cert: Path
    key: Path


class Authority:
    """Its own certificate is in the file `ca`."""

    def __init__(self, folder: Path, name: str = "test authority", issuer: Authority | None = None) -> None:
        """With `issuer`, it is an intermediate authority."""
        self._folder = folder
        self._name = _name(name)
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._count = 0
        issuer = issuer or self
        certificate = (
            _begin(self._name, issuer._name, self._key, valid_days=10)
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(self._key.public_key()), critical=False)
            .add_extension(_SIGNS, critical=True)
            .sign(issuer._key, hashes.SHA256())
        )
        self.ca = folder / f"{name.replace(' ', '-')}.pem"
        self.ca.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))

    def issue(
        self, name: str, names: tuple[str, ...] = LOCAL, valid_days: float = 5, password: bytes | None = None
    ) -> Files:
        """Write a certificate with the common name `name` and the alternative names `names`. It has ended already if
        `valid_days` is below 0."""
        key = ec.generate_private_key(ec.SECP256R1())
        certificate = (
            _begin(_name(name), self._name, key, valid_days)
            .add_extension(x509.SubjectAlternativeName([_alternative(each) for each in names]), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
            .sign(self._key, hashes.SHA256())
        )
        self._count += 1
        files = Files(*(self._folder / f"{name}-{self._count}.{end}" for end in ("crt", "key")))
        files.cert.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
        encryption = serialization.BestAvailableEncryption(password) if password else serialization.NoEncryption()
        form = serialization.PrivateFormat.PKCS8
        files.key.write_bytes(key.private_bytes(serialization.Encoding.PEM, form, encryption))
        return files


def server_tls(
    own: Files, ca: Path | None = None, needs_certificates: bool = False, accepts_plain: bool = False
) -> ServerTls:
    """For a server without members."""
    authorities = None if ca is None else PemFile("TLS_CA", ca)
    pair = Pair(PemFile("TLS_CERT", own.cert), PemFile("TLS_KEY", own.key))
    clients = ClientAccess(pair, authorities, needs_certificates, note=lambda line: None)
    return ServerTls(clients, None, accepts_plain)


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _alternative(text: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(text))
    except ValueError:
        return x509.DNSName(text)


def _begin(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, valid_days: float
) -> x509.CertificateBuilder:
    end = datetime.now(timezone.utc) + timedelta(days=valid_days)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(min(end, datetime.now(timezone.utc)) - timedelta(days=1))
        .not_valid_after(end)
    )
