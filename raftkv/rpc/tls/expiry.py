"""Reads the expiry times of the certificates in PEM files, for the metrics."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

_BEGIN: Final = b"-----BEGIN CERTIFICATE-----"


def expiry_times(path: Path) -> Iterator[float]:
    """Yield the expiry time of each certificate in the file, in seconds since 1970. Raises OSError."""
    from cryptography import x509  # here, because the import takes 30 ms

    for rest in path.read_bytes().split(_BEGIN)[1:]:
        with suppress(ValueError, x509.InvalidVersion):  # a damaged certificate does not hide the others
            yield x509.load_pem_x509_certificate(_BEGIN + rest).not_valid_after_utc.timestamp()
