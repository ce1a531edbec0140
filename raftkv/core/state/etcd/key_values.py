"""Encodes keys and their records as the KeyValue messages of etcd's API."""

from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Any, Final

from raftkv.common.protocol.protobuf import key_value_head, lease_field
from raftkv.common.protocol.revisions import to_etcd
from raftkv.core.state.pauses import let_others_run
from raftkv.core.state.record import (
    FLAGS_AT,
    LEASED,
    VALUE_AT,
    VERSION_MASK,
    lease_of,
    unpack_head,
    value_of,
    value_size_of,
)

KVS: Final = 0x12
"""The tag of the field `kvs` of a RangeResponse."""
PREV_KVS: Final = 0x1A
"""The tag of the field `prev_kvs` of a DeleteRangeResponse."""
PIECE_BYTES: Final = 1 << 19
"""A piece ends once its keys and records have this size, or with `_PIECE_KEYS` keys. So encoding it takes about a
millisecond."""
_PIECE_KEYS: Final = 1000
_COPIED_BYTES: Final = 1024
"""Up to this size, a copy of a value costs less than a view."""
_KEYS_BETWEEN_PAUSES: Final = 2000
"""Other threads get to run after this many keys. A read under the replica's lock returns fewer, so it never pauses."""


def encoded_key_value(tag: int, key: bytes, record: bytes, with_value: bool = True) -> bytes:
    """Encode a field with this tag whose message is the key's KeyValue. The record may be that of a deletion. The API
    counts revisions from 1, the store from 0."""
    if record[FLAGS_AT] < 0x80:  # the fast path, for a key without a lease
        created, modified, version = unpack_head(record)
        value = record[VALUE_AT:] if with_value else b""
        created = to_etcd(created) if version else 0
        return key_value_head(tag, key, created, to_etcd(modified), version, len(value), b"") + value
    value = value_of(record) if with_value else b""
    head, lease = _around_value(tag, key, record, len(value))
    return b"".join((head, value, lease))


def _around_value(tag: int, key: bytes, record: bytes, value_bytes: int) -> tuple[bytes, bytes]:
    created, modified, version = unpack_head(record)
    created = to_etcd(created) if version else 0
    lease = lease_field(lease_of(record)) if version >= LEASED else b""
    return key_value_head(tag, key, created, to_etcd(modified), version & VERSION_MASK, value_bytes, lease), lease


class KeyValues:
    """The field `kvs` of a RangeResponse, or another one with this `tag`. It only refers to its records, which never
    change, so any thread can encode it later, in pieces."""

    def __init__(
        self, items: Iterable[tuple[bytes, bytes]], with_value: bool, tag: int = KVS, max_bytes: int = 0
    ) -> None:
        """Once the pieces have `max_bytes`, the further items are left out; 0: no limit."""
        self.is_truncated = False
        self._tag = tag
        self._with_value = with_value
        keys: list[bytes] = []  # with a list of a million pairs, the garbage collector would stop all threads for 0.1 s
        records: list[bytes] = []
        self._keys = keys
        self._records = records
        self._bounds = [0]
        """The position of each piece, and the end of the last one."""
        self.size = 0
        """About the size of the encoding, in bytes."""
        self.largest_piece = 0
        size = 0
        count = 0
        for key, record in items:
            if size >= PIECE_BYTES or count == _PIECE_KEYS:
                self._end_piece(size)
                size = 0
                count = 0
                if 0 < max_bytes <= self.size:
                    self.is_truncated = True
                    break
            keys.append(key)
            records.append(record)
            size += len(key) + (len(record) if with_value else VALUE_AT)
            count += 1
        if count:
            self._end_piece(size)

    def _end_piece(self, size: int) -> None:
        end = len(self._keys)
        if end // _KEYS_BETWEEN_PAUSES > self._bounds[-1] // _KEYS_BETWEEN_PAUSES:
            let_others_run()
        self._bounds.append(end)
        self.size += size
        self.largest_piece = max(self.largest_piece, size)

    def __len__(self) -> int:
        return len(self._keys)

    def encode(self) -> list[Any]:
        """Encode all keys at once. Returns bytes and memoryviews that the caller has to join."""
        return self._encode(0, len(self._keys))

    def pieces(self) -> Iterator[bytes]:
        for begin, end in pairwise(self._bounds):
            yield b"".join(self._encode(begin, end))

    def sizes(self) -> Iterator[int]:
        """The exact size of each piece. This copies no values."""
        for begin, end in pairwise(self._bounds):
            total = 0
            for key, record in zip(self._keys[begin:end], self._records[begin:end], strict=True):
                value_bytes = value_size_of(record) if self._with_value else 0
                head, lease = _around_value(self._tag, key, record, value_bytes)
                total += len(head) + value_bytes + len(lease)
            yield total

    def _encode(self, begin: int, end: int) -> list[Any]:
        parts: list[Any] = []
        tag = self._tag
        with_value = self._with_value
        for key, record in zip(self._keys[begin:end], self._records[begin:end], strict=True):
            if record[FLAGS_AT] < 0x80:  # the fast path, in which a large range spends most of its time
                created, modified, version = unpack_head(record)
                size = len(record) - VALUE_AT if with_value else 0
                parts.append(key_value_head(tag, key, to_etcd(created), to_etcd(modified), version, size, b""))
                if size > _COPIED_BYTES:
                    parts.append(memoryview(record)[VALUE_AT:])
                elif size:
                    parts.append(record[VALUE_AT:])
            else:
                parts.append(encoded_key_value(tag, key, record, with_value))
        return parts
