"""Encodes keys and their records as the KeyValue messages of etcd's API."""

from __future__ import annotations

from typing import Final

from raftkv.protocol.protobuf import encode_key_value
from raftkv.state.record import FLAGS_AT, LEASED, VALUE_AT, lease_of, unpack_head, value_of

KVS: Final = 0x12
"""The tag of the field `kvs` of a RangeResponse."""


def encoded_key_value(tag: int, key: bytes, record: bytes, with_value: bool = True) -> bytes:
    """Encode a field with this tag whose message is the key's KeyValue. The record may be that of a deletion. The API
    counts revisions from 1, the store from 0."""
    created, modified, version = unpack_head(record)
    if record[FLAGS_AT] < 0x80:
        value = record[VALUE_AT:] if with_value else b""
        return encode_key_value(tag, key, value, created + 1 if version else 0, modified + 1, version, 0)
    value = value_of(record) if with_value else b""
    return encode_key_value(tag, key, value, created + 1, modified + 1, version - LEASED, lease_of(record))
