"""Reads the expiry times of the certificates in PEM files, for the metrics."""

from __future__ import annotations

import re
import ssl
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime, timezone
from pathlib import Path
from typing import Final

_CERTIFICATE: Final = re.compile(r"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)
_TIME: Final = rb"(?:\x17\x0d|\x18\x0f)(\d{12,14})Z"
_VALIDITY: Final = re.compile(rb"\x30[\x1e-\x22]" + _TIME + _TIME)
"""Finds a certificate's period of validity: the first sequence of two times in its DER encoding. `ssl` has no public
function that returns the fields of a certificate in a file."""


def expiry_times(path: Path) -> Iterator[float]:
    """Yield the expiry time of each certificate in the file, in seconds since 1970. Raises OSError."""
    for text in _CERTIFICATE.findall(path.read_text(encoding="ascii", errors="replace")):
        with suppress(ValueError):  # damaged
            found = _VALIDITY.search(ssl.PEM_cert_to_DER_cert(text))
            if found:
                yield _seconds(found[2].decode())


def _seconds(digits: str) -> float:
    if len(digits) == 12:  # two digits for the year, which is from 1950 to 2049
        digits = ("19" if digits >= "5" else "20") + digits
    return datetime.strptime(digits, "%Y%m%d%H%M%S").replace(tzinfo=timezone.utc).timestamp()
