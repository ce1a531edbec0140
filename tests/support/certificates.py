"""Makes CAs and certificates for tests of TLS, in milliseconds each."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from raftkv.common.rpc.tls.files import Pair, PemFile
from raftkv.common.rpc.tls.server import ClientAccess, ServerTls
from raftkv.tools.certificates import new_ca, new_certificate

LOCAL = ("localhost", "127.0.0.1", "::1")


class Files(NamedTuple):
    """A certificate and its key."""

    cert: Path
    key: Path


class Authority:
    """Its own certificate is in the file `ca`."""

    def __init__(self, folder: Path, name: str = "test CA", issuer: Authority | None = None, days: float = 10) -> None:
        """With `issuer`, it is an intermediate CA."""
        self._folder = folder
        self._count = 0
        self.own = new_ca(name, days, issuer and issuer.own)
        self.ca = folder / f"{name.replace(' ', '-')}.pem"
        self.ca.write_bytes(self.own.certificate_pem())

    def issue(
        self, name: str, names: tuple[str, ...] = LOCAL, valid_days: float = 5, password: bytes | None = None
    ) -> Files:
        """Write a certificate with the common name `name` and the alternative names `names`. It has ended already if
        `valid_days` is below 0."""
        made = new_certificate(name, names, valid_days, self.own)
        self._count += 1
        files = Files(*(self._folder / f"{name}-{self._count}.{end}" for end in ("crt", "key")))
        files.cert.write_bytes(made.certificate_pem())
        files.key.write_bytes(made.key_pem(password))
        return files

    def revocation_list(self, *certificates: Path) -> bytes:
        now = datetime.now(UTC)
        serials = [x509.load_pem_x509_certificate(each.read_bytes()).serial_number for each in certificates]
        entries = [x509.RevokedCertificateBuilder(serial, now).build() for serial in serials]
        builder = x509.CertificateRevocationListBuilder(self.own.certificate.subject, now, now, [], entries)
        return builder.sign(self.own.key, SHA256()).public_bytes(Encoding.PEM)

    def issue_early(self, name: str, seconds: float = 3600) -> Files:
        """Write a certificate that becomes valid after this time, as if the clock were behind."""
        files = self.issue(name)
        old = x509.load_pem_x509_certificate(files.cert.read_bytes())
        times = datetime.now(UTC) + timedelta(seconds=seconds), old.not_valid_after_utc
        builder = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), 1, *times, [*old.extensions])
        files.cert.write_bytes(builder.sign(self.own.key, SHA256()).public_bytes(Encoding.PEM))
        return files

    def issue_aged(self, name: str, age_days: float, days_left: float, names=(), usages=None) -> Files:
        """Write a certificate that became valid `age_days` ago. `usages` replaces its extended key usages."""
        files = self.issue(name, names)
        old = x509.load_pem_x509_certificate(files.cert.read_bytes())
        times = (datetime.now(UTC) + timedelta(days) for days in (-age_days, days_left))
        kept = [each for each in old.extensions if usages is None or not isinstance(each.value, x509.ExtendedKeyUsage)]
        builder = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), old.serial_number, *times, kept)
        if usages:
            builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        files.cert.write_bytes(builder.sign(self.own.key, SHA256()).public_bytes(Encoding.PEM))
        return files

    def write_secret(self, folder: Path, files: Files) -> Path:
        """Give the folder the files of a Secret of cert-manager."""
        folder.mkdir(parents=True, exist_ok=True)
        for name, file in {"tls.key": files.key, "tls.crt": files.cert, "ca.crt": self.ca}.items():
            (folder / name).write_bytes(file.read_bytes())
        return folder

    def issue_without_digital_signature(self, name: str) -> Files:
        files = self.issue(name)
        old = x509.load_pem_x509_certificate(files.cert.read_bytes())
        kept = [each for each in old.extensions if not isinstance(each.value, x509.KeyUsage)]
        times = old.not_valid_before_utc, old.not_valid_after_utc
        builder = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), old.serial_number, *times, kept)
        builder = builder.add_extension(x509.KeyUsage(False, False, True, True, *[False] * 5), critical=False)
        files.cert.write_bytes(builder.sign(self.own.key, SHA256()).public_bytes(Encoding.PEM))
        return files


def server_tls(
    own: Files, ca: Path | None = None, needs_certificates: bool = False, accepts_plain: bool = False
) -> ServerTls:
    """For a server without members."""
    ca_certs = None if ca is None else PemFile("TLS_CA", ca)
    pair = Pair(PemFile("TLS_CERT", own.cert), PemFile("TLS_KEY", own.key))
    clients = ClientAccess(pair, ca_certs, needs_certificates, note=lambda level, line: None)
    return ServerTls(clients, None, accepts_plain)
