"""Reads the few fields of a certificate that `ssl` does not tell (RFC 5280, 4.1).

The package `cryptography` would add 30 ms to the start of each client, and refuses some certificates that OpenSSL
accepts. Nothing is verified here.
"""

from __future__ import annotations

import re
from binascii import a2b_base64
from calendar import timegm
from contextlib import suppress
from typing import Final, NamedTuple

WARNING_DAYS: Final = 30
"""How long before a certificate expires the library and DOCTOR warn. The alert rules have the same figure."""
_BLOCK: Final = re.compile(rb"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----([^-]*)-----END")
_COMMENT: Final = re.compile(rb"^[ \t]*#.*", re.MULTILINE)
_VERSION: Final = 0xA0


class Fields(NamedTuple):
    der: bytes
    """The whole certificate."""
    serial: int
    not_before: int
    """In seconds since 1970."""
    not_after: int
    public_key: bytes
    """The public key, which identifies a CA across renewals: a renewed CA has a new certificate, but still verifies
    everything that was signed before."""


def parse_pem(data: bytes) -> tuple[Fields, ...]:
    """All certificates in the contents of a file. A damaged one does not hide the others."""
    found = []
    for block in _BLOCK.findall(_COMMENT.sub(b"", data)):
        with suppress(ValueError, IndexError):
            found.append(parse_der(a2b_base64(block)))
    return tuple(found)


def parse_der(data: bytes) -> Fields:
    """Raises ValueError or IndexError if the certificate is damaged."""
    start, end = _bounds(data)  # OpenSSL's trust settings may follow
    signed = _contents(data[start:end])[0]
    serial, _, _, validity, _, public_key, *_ = _contents(signed)[signed[0] == _VERSION :]
    not_before, not_after = map(_seconds, _contents(validity))
    return Fields(data[:end], int.from_bytes(serial, "big", signed=True), not_before, not_after, public_key)


def _bounds(data: bytes) -> tuple[int, int]:
    """Where the contents of the first element are."""
    start = 2 + (data[1] & 0x7F if data[1] > 0x7F else 0)
    return start, start + (int.from_bytes(data[2:start], "big") if start > 2 else data[1])


def _contents(data: bytes) -> list[bytes]:
    contents = []
    while data:
        start, end = _bounds(data)
        contents.append(data[start:end])
        data = data[end:]
    return contents


def _seconds(text: bytes) -> int:
    if len(text) == len(b"YYMMDDHHMMSSZ"):
        text = (b"20" if text < b"50" else b"19") + text
    return timegm((int(text[:4]), *(int(text[at : at + 2]) for at in range(4, 14, 2))))
