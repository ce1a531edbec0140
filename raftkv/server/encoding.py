"""Encodes the most frequent responses of etcd's API as protobuf does (wire/etcd/rpc.proto), but without its library,
which looks up each field by its name and so takes several times as long.

Before each field stands its tag: the field's number times 8, plus 2 for bytes or a message. In the functions below, the
argument `header` is a ResponseHeader that is already encoded.
"""

from __future__ import annotations

from typing import Final

from raftkv.state.record import LEASED, lease_of, unpack_head, value_of

_COUNT_OF_ONE: Final = b"\x20\x01"


def field_head(tag: int, number: int) -> bytes:
    """Encode the tag, then `number`, which must not be negative. For an integer field, it is the value. For bytes or a
    message, it is the length, and the caller appends the contents."""
    encoded = [tag]
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def only_header(header: bytes) -> bytes:
    """Encode a response whose other fields have their defaults, such as that of a put without `prev_kv`."""
    return field_head(0x0A, len(header)) + header


def range_of_one_key(header: bytes, key: bytes, record: bytes | None) -> bytes:
    """Encode a RangeResponse with the key's record. None: there is no such key."""
    if record is None:
        return only_header(header)
    found = _key_value(key, record)
    return b"".join((only_header(header), field_head(0x12, len(found)), found, _COUNT_OF_ONE))


def _key_value(key: bytes, record: bytes) -> bytes:
    """Encode the KeyValue that `key_value` in state/etcd/ranges.py builds."""
    created, modified, version = unpack_head(record)
    parts = [field_head(0x0A, len(key)), key, field_head(0x10, created + 1), field_head(0x18, modified + 1)]
    parts.append(field_head(0x20, version & ~LEASED))
    if value := value_of(record):
        parts += field_head(0x2A, len(value)), value
    if lease := lease_of(record):
        parts.append(field_head(0x30, lease % (1 << 64)))  # protobuf encodes a negative id as its two's complement
    return b"".join(parts)
