"""A key's record: its revisions, its value and its lease in one bytes object.

    create revision u64 | mod revision u64 | version u64 | value | ttl i64, if TIMED | lease i64, if LEASED

The two flags are the highest bits of the version. A key with a deadline has both: in place of a lease it has the id of
the deadline (deadlines/index.py), after the seconds for which it was written.

Revisions count from 0, so each is one less than etcd's. The version is the number of writes since the key was created,
including the first. A deletion has version 0; only the history has such records.

An object with five fields would take a quarter more memory (360 MB instead of 280 for a million keys of 16 bytes with
values of 100). The garbage collector would also visit each object, which stops the node for 200 ms at a million keys.
Snapshots contain the records in this encoding.
"""

import struct
from collections.abc import Iterable
from typing import Final

_HEAD: Final = struct.Struct("<QQQ")
_LEASE: Final = struct.Struct("<q")
_MOD_REVISION: Final = struct.Struct("<8xQ")

VALUE_AT: Final = _HEAD.size
LEASED: Final = 1 << 63
"""The highest bit of the version, which is set if the record ends with a lease."""
TIMED: Final = LEASED | 1 << 62
TIMED_FLAGS: Final = TIMED >> 56
VERSION_MASK: Final = (1 << 62) - 1
FLAGS_AT: Final = VALUE_AT - 1
"""The position of the byte that has the flags LEASED and TIMED."""
LEASE_AT: Final = -_LEASE.size
TTL_AT: Final = 2 * LEASE_AT

KEY_OVERHEAD_BYTES: Final = 160
"""Added to `Store.state_bytes` for each key. It is about the memory that a node needs for a key, besides the key and
the value themselves. All members must use the same number, so it can never change."""

LEASE_BYTES: Final = -LEASE_AT
"""The bytes that a lease adds to a key's size."""

INDEX_BYTES: Final = 24
DEADLINE_BYTES: Final = INDEX_BYTES - TTL_AT
"""The bytes that a deadline adds to a key's size: for the end of its record, and for its place in the index."""

pack_deadline: Final = struct.Struct("<qq").pack
pack_head: Final = _HEAD.pack
unpack_head: Final = _HEAD.unpack_from


def encode_record(value: bytes, created: int, modified: int, version: int, lease: int, ttl: int = 0) -> bytes:
    if ttl:
        return pack_head(created, modified, version | TIMED) + value + pack_deadline(ttl, lease)
    if lease:
        return pack_head(created, modified, version | LEASED) + value + _LEASE.pack(lease)
    return pack_head(created, modified, version) + value


def is_record(data: bytes) -> bool:
    """Whether the bytes are long enough for the fields that they claim to have."""
    size = len(data)
    return size >= VALUE_AT - TTL_AT or (size >= VALUE_AT and value_size_of(data) >= 0)


def value_of(record: bytes) -> bytes:
    flags = record[FLAGS_AT]
    return record[VALUE_AT:] if flags < 0x80 else record[VALUE_AT : LEASE_AT if flags < TIMED_FLAGS else TTL_AT]


def value_size_of(record: bytes) -> int:
    flags = record[FLAGS_AT]
    return len(record) - VALUE_AT + (0 if flags < 0x80 else LEASE_AT if flags < TIMED_FLAGS else TTL_AT)


def ttl_of(record: bytes) -> int:
    """Return the seconds for which a key with a deadline was written; 0 for other keys."""
    ttl: int = 0 if record[FLAGS_AT] < TIMED_FLAGS else _LEASE.unpack_from(record, len(record) + TTL_AT)[0]
    return ttl


def lease_of(record: bytes) -> int:
    """Return the id of the lease; 0: none."""
    if record[FLAGS_AT] < 0x80:
        return 0
    lease: int = _LEASE.unpack_from(record, len(record) + LEASE_AT)[0]
    return lease


def possible_leases(records: list[bytes]) -> tuple[int, ...]:
    """Like `lease_of` for each record, in a third of the time. The number is arbitrary for a record without a lease."""
    return struct.unpack(f"<{len(records)}q", b"".join([record[LEASE_AT:] for record in records]))


def version_of(record: bytes) -> int:
    _, _, version = unpack_head(record)
    return int(version) & VERSION_MASK


def create_revision_of(record: bytes) -> int:
    revision: int = unpack_head(record)[0]
    return revision


def mod_revision_of(record: bytes) -> int:
    revision: int = _MOD_REVISION.unpack_from(record)[0]
    return revision


def deletion_at(revision: int) -> bytes:
    return pack_head(0, revision, 0)


def size_of(key: bytes, record: bytes) -> int:
    """The share of a key in `Store.state_bytes`."""
    size = len(key) + len(record) + KEY_OVERHEAD_BYTES - VALUE_AT
    return size + INDEX_BYTES if record[FLAGS_AT] >= TIMED_FLAGS else size


def size_of_all(keys: list[bytes], records: list[bytes]) -> int:
    return count_state_bytes(len(keys), sum(map(len, keys)) + sum(map(len, records))) + count_index_bytes(records)


def count_state_bytes(count: int, size: int) -> int:
    """How much `count` records add to `Store.state_bytes`. `size`: the bytes of these records and their keys."""
    return size + count * (KEY_OVERHEAD_BYTES - VALUE_AT)


def count_index_bytes(records: Iterable[bytes]) -> int:
    """What the deadlines of these records add to `count_state_bytes`."""
    return INDEX_BYTES * len([record for record in records if record[FLAGS_AT] >= TIMED_FLAGS])
