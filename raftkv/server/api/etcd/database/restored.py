"""Reads the log beside etcd's database, to prove that the database has all writes.

etcd writes its database with a delay, so only its write-ahead log (WAL) has all committed writes. After a restore, the
WAL has one entry of term 1 for each member, and a snapshot record that covers them. A leader's entries have later
terms.
"""

import json
import struct
from collections.abc import Iterator
from hashlib import blake2b
from typing import Any, BinaryIO, Final, NamedTuple

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from raftkv.common.protocol.json_fields import MALFORMED, text
from raftkv.server.api.etcd.database.bolt_file import Database

FIRST_WAL: Final = "0000000000000000-0000000000000000.wal"
_METADATA, _ENTRY, _SNAPSHOT = 1, 2, 5
"""Types of records (etcd's walpb.Record)."""
_NORMAL, _CONF_CHANGE = 0, 1
_MAX_RECORD_BYTES: Final = 1 << 30
_STATE_BUCKETS: Final = (b"key", b"lease", b"auth", b"authUsers", b"authRoles")


class Restored(NamedTuple):
    name: str
    """The member for which the directory was made."""
    peer_urls: dict[str, list[str]]
    """The name of each member -> its URLs."""
    fingerprint: bytes
    """A hash of the data and of etcd's cluster id, which depends on the members and on --initial-cluster-token. It is
    the same for all members of one restore, although their files differ."""


def read_restored(wal: BinaryIO, database: Database) -> Restored | None:
    """Describe the restore that made these two files; None unless both are as a restore leaves them. Raises ValueError
    if the database is damaged."""
    members: dict[int, Any] = {}
    metadata: dict[int, Any] = {}
    snapshot_index = 0
    try:
        for kind, data in _records(wal):
            if kind == _METADATA:
                metadata = _fields(data)
            elif kind == _SNAPSHOT:
                snapshot_index = _fields(data)[1]
            elif kind == _ENTRY:
                entry = _fields(data)
                if (entry[1], entry[2]) != (_CONF_CHANGE, 1):
                    return None
                member = json.loads(_fields(entry[4])[4])
                members[member["id"]] = member
        name = members[metadata[1]]["name"]
        cluster_id = struct.pack(">Q", metadata[2])
        peer_urls = {text(each["name"]): [*map(text, each["peerURLs"])] for each in members.values()}
    except (DecodeError, *MALFORMED):
        return None
    meta = dict(database.items(b"meta"))
    if not snapshot_index == len(members) == _applied_index(database):
        return None
    hasher = blake2b(cluster_id + meta.get(b"scheduledCompactRev", b""), digest_size=16)
    for bucket in _STATE_BUCKETS:
        for key, value in database.items(bucket):
            hasher.update(b"%b %d %d %b%b" % (bucket, len(key), len(value), key, value))
    return Restored(name, peer_urls, hasher.digest())


def has_later_writes(wal: BinaryIO, database: Database) -> bool:
    """Whether this file of the WAL may have a write that the database lacks. Raises ValueError if the database is
    damaged."""
    applied = _applied_index(database)
    try:
        for kind, data in _records(wal):
            if kind == _SNAPSHOT and _fields(data)[1] > applied:
                return True
            if kind == _ENTRY and (entry := _fields(data))[3] > applied and entry[1] == _NORMAL:
                request = _fields(entry.get(4, b""))
                # Ignore PUTs of the v2 API. A member publishes its name with such a PUT at each start, and etcd 3.4
                # does not count that entry in the applied index.
                if request and request.get(2) != b"PUT":
                    return True
    except (DecodeError, *MALFORMED):
        return True
    return False


def _applied_index(database: Database) -> int:
    return int.from_bytes(dict(database.items(b"meta")).get(b"consistent_index", b""), "big")


def _records(wal: BinaryIO) -> Iterator[tuple[int, bytes]]:
    """Yield the type and the data of each record. The top byte of a frame's length has the size of its padding."""
    while frame := int.from_bytes(wal.read(8), "little"):
        size, padding = frame & (1 << 56) - 1, frame >> 56 & 7
        if size > _MAX_RECORD_BYTES:
            raise ValueError("etcd writes no such record")
        record = _fields(wal.read(size + padding)[:size])
        yield record[1], record.get(3, b"")


def _fields(message: bytes) -> dict[int, Any]:
    """Field number -> value, for a message whose type this package does not have."""
    fields: Any = UnknownFieldSet(Empty.FromString(message))
    return {field.field_number: field.data for field in fields}
