"""Makes a certificate for the nodes of a test's cluster."""

__lazy_modules__ = ["raftkv.tools.certificates"]

from pathlib import Path

from raftkv.tools.certificates import new_certificate


def tls_settings(cert: Path) -> dict[str, str]:
    """The settings with which nodes use this certificate for connections with clients and with each other."""
    files = {"TLS_CERT": str(cert), "TLS_KEY": str(cert.with_suffix(".key")), "TLS_CA": str(cert)}
    return files | {"PEER_TLS_NAME": "localhost", "CLIENT_CERTS": "optional"}


def make_certificate(directory: Path) -> Path:
    """Create the self-signed certificate tls.crt and its key tls.key."""
    cert = directory / "tls.crt"
    new_certificate("raftkv-test", ["localhost", "127.0.0.1", "::1"], 3650, None).save(cert, cert.with_suffix(".key"))
    return cert
