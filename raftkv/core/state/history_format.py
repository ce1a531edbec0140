"""Encodes and decodes the history and the leases in a snapshot. docs/maintaining/formats.md has the format.

A record is a value with its revisions and its lease. In memory, the same record can be a key's current record and also
appear in changes of this key. The file holds such a record only once. Elsewhere, the mark _SHARED replaces the record's
length, and tells `HistoryDecoder` to share the record again.
"""

import struct
from collections.abc import Iterator, Mapping
from typing import Final

from raftkv.core.state.copy_on_write_dict import SLOT_SHIFT, ShardedDict
from raftkv.core.state.etcd.leases import LeaseRecord
from raftkv.core.state.history import History
from raftkv.core.state.record import is_record, mod_revision_of

_COUNT: Final = struct.Struct("<I")
_CHANGE: Final = struct.Struct("<III")
_LEASE: Final = struct.Struct("<qqI")
_RENEWAL: Final = struct.Struct("<Q?")

_NONE: Final = 0xFFFFFFFF
"""Stored instead of the previous record's length if there is no such record (see `Change.previous`)."""
_SHARED: Final = 0xFFFFFFFE
"""Stored instead of a record's length if the file has this record elsewhere. A change's `record` may be the key's
current record, and its `previous` may be the `record` of an earlier change of the key."""
_PIECE_CHANGES: Final = 1000
_PIECE_BYTES: Final = 128 << 10
_PIECE_PARTS: Final = 4000


def encode_changes(history: History, records: ShardedDict) -> Iterator[bytes]:
    """Encode the history in pieces. `records` has the current record of each key."""
    if not len(history):
        return
    oldest = history.revision_at(0)
    slots = records.slots
    pack = _CHANGE.pack
    heads: list[bytes] = []
    data: list[bytes] = []
    size = 0
    for columns in history.columns(0, len(history)):
        for key, record, previous in zip(*columns, strict=True):
            data.append(key)
            size += len(key)
            if slots[hash(key) >> SLOT_SHIFT].get(key) is record:
                record_length = _SHARED
            else:
                record_length = len(record)
                data.append(record)
                size += record_length
            if previous is None:
                previous_length = _NONE
            elif mod_revision_of(previous) >= oldest:  # `previous` is the record of an earlier change in the history
                previous_length = _SHARED
            else:
                previous_length = len(previous)
                data.append(previous)
                size += previous_length
            heads.append(pack(len(key), record_length, previous_length))
            if len(heads) >= _PIECE_CHANGES or size >= _PIECE_BYTES:
                yield b"".join([_COUNT.pack(len(heads)), *heads, *data])
                heads = []
                data = []
                size = 0
    if heads:
        yield b"".join([_COUNT.pack(len(heads)), *heads, *data])


class HistoryDecoder:
    """Decodes the pieces of `encode_changes`. Raises ValueError or struct.error for anything else."""

    def __init__(self, compacted: int, records: ShardedDict) -> None:
        """`records` has the current record of each key. It must be complete before the first `add`."""
        self.history = History(compacted)
        self._records = records
        self._replaced = ShardedDict()
        """Key -> the record of its last change, unless that is the key's current record."""

    def add(self, body: bytes) -> None:
        (count,) = _COUNT.unpack_from(body)
        end = _COUNT.size + count * _CHANGE.size
        current = self._records.slots
        replaced = self._replaced.slots
        add = self.history.add
        record: bytes | None
        previous: bytes | None
        for key_length, record_length, previous_length in _CHANGE.iter_unpack(body[_COUNT.size : end]):
            key = body[end : end + key_length]
            end += key_length
            slot = hash(key) >> SLOT_SHIFT
            last = replaced[slot].pop(key, None)
            if record_length == _SHARED:
                record = current[slot].get(key)
            else:
                record = replaced[slot][key] = body[end : end + record_length]
                end += record_length
            if previous_length == _NONE:
                previous = None
            elif previous_length == _SHARED:
                previous = last or b""
            else:
                previous = body[end : end + previous_length]
                end += previous_length
            if record is None or not is_record(record) or not (previous is None or is_record(previous)):
                raise ValueError
            add(key, record, previous)
        if end != len(body):
            raise ValueError


def encode_leases(leases: Mapping[int, LeaseRecord], has_renewals: bool = False) -> Iterator[bytes]:
    """Encode the leases in pieces. `decode_leases` needs all pieces joined, and the same `has_renewals`."""
    parts: list[bytes] = []
    size = 0
    for part in _parts_of_leases(leases, has_renewals):
        parts.append(part)
        size += len(part)
        if len(parts) >= _PIECE_PARTS or size >= _PIECE_BYTES:
            yield b"".join(parts)
            parts = []
            size = 0
    yield b"".join(parts)


def _parts_of_leases(leases: Mapping[int, LeaseRecord], has_renewals: bool) -> Iterator[bytes]:
    for id, lease in leases.items():
        yield _LEASE.pack(id, lease.ttl, len(lease.keys))
        if has_renewals:
            yield _RENEWAL.pack(lease.renewed_ms, lease.ends_with_keys)
        for key in lease.keys:
            yield _COUNT.pack(len(key))
            yield key


def decode_leases(body: bytes, has_renewals: bool = False) -> dict[int, LeaseRecord]:
    leases: dict[int, LeaseRecord] = {}
    offset = 0
    while offset < len(body):
        id, ttl, count = _LEASE.unpack_from(body, offset)
        offset += _LEASE.size
        renewed_ms, ends_with_keys = _RENEWAL.unpack_from(body, offset) if has_renewals else (0, False)
        offset += _RENEWAL.size * has_renewals
        keys = set()
        for _ in range(count):
            (length,) = _COUNT.unpack_from(body, offset)
            offset += _COUNT.size + length
            keys.add(body[offset - length : offset])
        leases[id] = LeaseRecord(ttl, keys, renewed_ms, ends_with_keys)
    if offset != len(body):
        raise ValueError
    return leases
