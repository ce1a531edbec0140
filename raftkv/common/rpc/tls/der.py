"""Reads the few fields of a certificate or a revocation list that `ssl` does not expose (RFC 5280, 4.1 and 5.1).

The package `cryptography` would add 30 ms to the start of each client, and refuses some certificates that OpenSSL
accepts. Nothing is verified here.
"""

import re
from binascii import a2b_base64
from calendar import timegm
from contextlib import suppress
from typing import Final, NamedTuple

_BLOCK: Final = re.compile(rb"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----([^-]*)-----END")
_COMMENT: Final = re.compile(rb"^[ \t]*#.*", re.MULTILINE)
_INTEGER: Final = 0x02
_BIT_STRING: Final = 0x03
_SEQUENCE: Final = 0x30
_TIMES: Final = 0x17, 0x18
_VERSION: Final = 0xA0
_EXTENSIONS: Final = 0xA3
_MAX_HEAD_BYTES: Final = 10
"""The most bytes of an element's tag and length."""
_EXTENDED_KEY_USAGE: Final = bytes.fromhex("551d25")
"""The object identifier 2.5.29.37."""
_COMMON_NAME: Final = bytes.fromhex("0603550403")
"""The object identifier 2.5.4.3, with its tag and its length."""
_SERVER_AUTH: Final = bytes.fromhex("2b06010505070301")
"""The object identifier 1.3.6.1.5.5.7.3.1."""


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
    serial, _, _, validity, _, public_key, *_ = _signed_fields(data)
    not_before, not_after = map(_seconds, _contents(validity))
    whole = data[: _bounds(data)[1]]  # OpenSSL's trust settings may follow
    return Fields(whole, int.from_bytes(serial, "big", signed=True), not_before, not_after, public_key)


def issuer_of(certificate: Fields) -> bytes:
    """Return the issuer's name, still encoded."""
    return _signed_fields(certificate.der)[2]


def subject_of(certificate: Fields) -> bytes:
    """Return the subject's name, still encoded."""
    return _signed_fields(certificate.der)[4]


def is_self_issued(certificate: Fields) -> bool:
    return issuer_of(certificate) == subject_of(certificate)


def has_common_name(certificate: Fields) -> bool:
    return _COMMON_NAME in subject_of(certificate)


def is_for_servers(certificate: Fields) -> bool:
    """Return whether the certificate has the extended key usage `serverAuth`, or is not restricted to any usage."""
    rest = _signed_part(certificate.der)
    try:
        while rest and rest[0] != _EXTENSIONS:
            rest = rest[_bounds(rest)[1] :]
        for extension in _contents(_first(_first(rest))) if rest else ():
            name, *_, value = _contents(extension)
            if name == _EXTENDED_KEY_USAGE:
                return _SERVER_AUTH in _contents(_first(value))
    except ValueError, IndexError:
        return False
    return True


def revoked_serials(data: bytes) -> list[int]:
    """Return the serial numbers in a revocation list. Raises ValueError or IndexError if it is damaged or not a
    revocation list.
    """
    [(_, whole)] = _elements(data)
    (_, signed), _, (signature_tag, _) = _elements(whole)
    fields = _elements(signed)
    _, _, (issued_tag, _), *optional = fields[fields[0][0] == _INTEGER :]  # the version is optional too
    entries = [_elements(entry) for tag, each in optional if tag == _SEQUENCE for _, entry in _elements(each)]
    is_list = signature_tag == _BIT_STRING and issued_tag in _TIMES
    if not is_list or any(entry[0][0] != _INTEGER or entry[1][0] not in _TIMES for entry in entries):
        raise ValueError("not a revocation list")
    return [int.from_bytes(entry[0][1], "big", signed=True) for entry in entries]


def _elements(data: bytes) -> list[tuple[int, bytes]]:
    """Return the tag and the contents of each element. Raises ValueError or IndexError if the last is incomplete."""
    elements = []
    at = 0
    while at < len(data):
        start, end = _bounds(data[at : at + _MAX_HEAD_BYTES])
        if at + end > len(data):
            raise ValueError("an incomplete element")
        elements.append((data[at], data[at + start : at + end]))
        at += end
    return elements


def _signed_part(data: bytes) -> bytes:
    return _first(_first(data))


def _signed_fields(data: bytes) -> list[bytes]:
    """Return the fields of the TBSCertificate, from the serial number on."""
    signed = _signed_part(data)
    return _contents(signed)[signed[0] == _VERSION :]


def _first(data: bytes) -> bytes:
    start, end = _bounds(data)
    return data[start:end]


def _bounds(data: bytes) -> tuple[int, int]:
    """Return the start and end offsets of the first element's contents."""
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
