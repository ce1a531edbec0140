"""Encodes keys and their records as the KeyValue messages of etcd's API."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from raftkv.protocol.protobuf import encode_key_value, size_with_value
from raftkv.state.pauses import let_others_run
from raftkv.state.record import FLAGS_AT, LEASED, VALUE_AT, lease_of, unpack_head, value_of, value_size_of

KVS: Final = 0x12
"""The tag of the field `kvs` of a RangeResponse."""
PREV_KVS: Final = 0x1A
"""The tag of the field `prev_kvs` of a DeleteRangeResponse."""
PIECE_BYTES: Final = 1 << 19
"""A piece ends once its keys and records have this size, or with `_PIECE_KEYS` keys. So it takes about a
millisecond."""
_PIECE_KEYS: Final = 1000
_KEYS_BETWEEN_PAUSES: Final = 2000
"""More than a read under the replica's lock returns."""


def encoded_key_value(tag: int, key: bytes, record: bytes, with_value: bool = True) -> bytes:
    """Encode a field with this tag whose message is the key's KeyValue. The record may be that of a deletion. The API
    counts revisions from 1, the store from 0."""
    created, modified, version = unpack_head(record)
    if record[FLAGS_AT] < 0x80:
        value = record[VALUE_AT:] if with_value else b""
        return encode_key_value(tag, key, value, created + 1 if version else 0, modified + 1, version, 0)
    value = value_of(record) if with_value else b""
    return encode_key_value(tag, key, value, created + 1, modified + 1, version - LEASED, lease_of(record))


class KeyValues:
    """The field `kvs` of a RangeResponse, or another one with this `tag`. It only refers to its records, which never
    change, so any thread can encode it later, in pieces."""

    def __init__(self, items: Iterable[tuple[bytes, bytes]], with_value: bool, tag: int = KVS) -> None:
        self._tag = tag
        self._with_value = with_value
        keys: list[bytes] = []  # with a list of a million pairs, the garbage collector would stop all threads for 0.1 s
        records: list[bytes] = []
        self._keys, self._records = keys, records
        self._ends: list[int] = []
        """The position after each piece."""
        self.size = 0
        """About the size of the encoding, in bytes."""
        self.largest_piece = 0
        size, count = 0, 0
        for key, record in items:
            if size >= PIECE_BYTES or count == _PIECE_KEYS:
                self._end_piece(size)
                size, count = 0, 0
            keys.append(key)
            records.append(record)
            size += len(key) + (len(record) if with_value else VALUE_AT)
            count += 1
        if count:
            self._end_piece(size)

    def _end_piece(self, size: int) -> None:
        end = len(self._keys)
        if self._ends and end // _KEYS_BETWEEN_PAUSES > self._ends[-1] // _KEYS_BETWEEN_PAUSES:
            let_others_run()
        self._ends.append(end)
        self.size += size
        self.largest_piece = max(self.largest_piece, size)

    def __len__(self) -> int:
        return len(self._keys)

    def encode(self) -> list[bytes]:
        """All of it at once: a field for each key."""
        return self._encode(0, len(self._keys), self._with_value)

    def pieces(self) -> Iterator[bytes]:
        begin = 0
        for end in self._ends:
            yield b"".join(self._encode(begin, end, self._with_value))
            begin = end

    def sizes(self) -> Iterator[int]:
        """The exact size of each piece. This copies no values."""
        begin = 0
        for end in self._ends:
            total = 0
            for position in range(begin, end):
                record = self._records[position]
                total += size_with_value(
                    encoded_key_value(self._tag, self._keys[position], record, False),
                    value_size_of(record) if self._with_value else 0,
                )
            yield total
            begin = end

    def _encode(self, begin: int, end: int, with_value: bool) -> list[bytes]:
        keys, records = self._keys, self._records
        return [encoded_key_value(self._tag, keys[at], records[at], with_value) for at in range(begin, end)]
