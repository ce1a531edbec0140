"""Makes a certificate for the nodes of a test's cluster, with the program `openssl`, which most systems have."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Final

_COMMAND: Final = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 3650 -subj /CN=raftkv-test "
    "-addext subjectAltName=DNS:localhost,IP:127.0.0.1,IP:::1"
)


def tls_settings(cert: Path) -> dict[str, str]:
    """The settings with which nodes use this certificate for connections with clients and with each other."""
    files = {"TLS_CERT": str(cert), "TLS_KEY": str(cert.with_suffix(".key")), "TLS_CA": str(cert)}
    return files | {"PEER_TLS_NAME": "localhost"}


def make_certificate(directory: Path) -> Path:
    """Create the self-signed certificate tls.crt and its key tls.key. Raises RuntimeError."""
    cert, key = directory / "tls.crt", directory / "tls.key"
    try:
        command = [*_COMMAND.split(), "-out", str(cert), "-keyout", str(key)]
        subprocess.run(command, check=True, capture_output=True, stdin=subprocess.DEVNULL)
    except FileNotFoundError:
        raise RuntimeError("a cluster with TLS needs the program openssl, which is not installed") from None
    except subprocess.CalledProcessError as error:
        raise RuntimeError(f"openssl makes no certificate: {error.stderr.decode(errors='replace').strip()}") from None
    return cert
