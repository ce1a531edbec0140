"""Builds the state from etcd's database: a snapshot, or the file member/snap/db of a member.

A snapshot is the database with its SHA-256 at the end. The database has no current values of its own: they follow from
the changes in the bucket `key` (contents.py), which are read once, in order.
"""

import hashlib
import struct
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from raftkv.common.protocol.operations import MAX_TTL_S
from raftkv.common.protocol.queue_keys import CONTROL, LIMITS
from raftkv.common.protocol.revisions import from_etcd, to_etcd
from raftkv.common.protocol.versions import (
    CORRECTIONS_VERSION,
    DEADLINES_VERSION,
    LIMITS_VERSION,
    ORDER_VERSION,
    QUOTAS_VERSION,
)
from raftkv.core.state.copy_on_write_dict import SLOT_SHIFT, ShardedDict
from raftkv.core.state.etcd.leases import LeaseRecord
from raftkv.core.state.history import NOTHING_COMPACTED, History
from raftkv.core.state.machine import FrozenState
from raftkv.core.state.record import (
    VERSION_MASK,
    count_index_bytes,
    count_state_bytes,
    deletion_at,
    encode_record,
    lease_of,
    ttl_of,
    unpack_head,
    value_of,
    version_of,
)
from raftkv.core.state.term_settings import TermSettings
from raftkv.core.storage.disk import READ_BYTES
from raftkv.core.storage.interface import SnapshotContent, StorageError
from raftkv.server.api.etcd.database.auth_buckets import read_auth
from raftkv.server.api.etcd.database.bolt_file import Database
from raftkv.server.api.etcd.database.deadlines import read_deadlines
from raftkv.server.api.etcd.database.quotas import read_quotas
from raftkv.wire.etcd.kv_pb2 import KeyValue
from raftkv.wire.etcd.rpc_pb2 import LeaseGrantRequest

_HASH_BYTES: Final = 32
_REVISION: Final = struct.Struct(">Q")
_REVISION_BYTES: Final = 17
"""The length of a key in the bucket `key`, as `encode_revision` returns it. The key of a deletion is one byte
longer."""
_MAX_REVISION: Final = 1 << 62
NOT_A_SNAPSHOT: Final = (
    "this is a member's own database, not a snapshot: it has no hash to check, and etcd's newest writes may be missing"
)

Progress = Callable[[str, int, int], None]
"""Called with the name of a step, the bytes that are done, and the most bytes that it may take."""


class Converted(NamedTuple):
    state: FrozenState
    """The state, as if the first entry of a log had created it."""
    warnings: list[str]


def read_database(file: SnapshotContent, settings: TermSettings, token_key: bytes, progress: Progress) -> Converted:
    """Convert a database to a state. The state gets these settings, but with limits that fit its whole history. Raises
    StorageError."""
    try:
        database = Database(file)
        warnings = []
        if file.size % database.page_bytes:
            _check_hash(file, database, progress)
        else:
            warnings.append(NOT_A_SNAPSHOT)
        if not {b"key", b"meta"} <= database.buckets.keys():
            raise ValueError("it is a bbolt database of another program")
        deadlines = read_deadlines(database)
        ttls = deadlines.ttls if deadlines else {}
        records, history, revision = _read_keys(database, ttls, progress)
        leases = {id: lease for id, lease in _read_leases(database).items() if id not in ttls}
        if orphans := _attach_keys(records, leases):
            warnings.append(f"keys whose lease does not exist never expire, as in etcd: {orphans}")
        if any(database.items(b"alarm")):
            warnings.append("etcd had an alarm (`etcdctl alarm list`), which is not restored")
        auth = read_auth(database, token_key)
        quotas = read_quotas(database)
    except DecodeError, UnicodeDecodeError:
        raise StorageError(f"{file.name}: not a usable database of etcd: a record can't be decoded") from None
    except ValueError as error:
        raise StorageError(f"{file.name}: not a usable database of etcd: {error}") from None
    settings = replace(
        settings,
        max_history_changes=max(settings.max_history_changes, len(history)),
        max_history_bytes=max(settings.max_history_bytes, history.size),
    )
    size = count_state_bytes(len(records), sum(map(len, records)) + sum(map(len, records.values())))
    state = FrozenState(1, 1, 0, revision, b"", settings, size, records, [], history, leases, frozenset(), auth)
    if deadlines:
        state = replace(state, cluster_version=DEADLINES_VERSION, has_renewals=True, clock=deadlines.clock)
        state = replace(state, time_ms=deadlines.time_ms, state_bytes=size + count_index_bytes(records.values()))
    if quotas:
        state = replace(state, cluster_version=QUOTAS_VERSION, has_renewals=True, quotas=quotas)
    if state.clock.settings:
        state = replace(state, cluster_version=CORRECTIONS_VERSION)
    # Without this, pauses and ordering keys would be ignored until the leader raises the version.
    if any(CONTROL in key for key in records):
        state = replace(state, cluster_version=ORDER_VERSION, has_renewals=True)
    if any(key.endswith(LIMITS) for key in records):
        state = replace(state, cluster_version=LIMITS_VERSION)
    return Converted(state, warnings)


def _check_hash(file: SnapshotContent, database: Database, progress: Progress) -> None:
    size = file.size - _HASH_BYTES
    if size % database.page_bytes:
        raise ValueError("it is cut off, or other data follows its end")
    digest = hashlib.sha256()
    for offset in range(0, size, READ_BYTES):
        progress("checking the hash", offset, size)
        digest.update(file.read(offset, min(READ_BYTES, size - offset)))
    if digest.digest() != file.read(size, _HASH_BYTES):
        raise ValueError("it is damaged, since its SHA-256 differs from the one at its end")


def _revision_in(name: bytes) -> int:
    """Decode a revision, and count it from 0, as the state does."""
    if name[8:9] != b"_" or len(name) < _REVISION_BYTES or name[_REVISION_BYTES:] not in (b"", b"t"):
        raise ValueError("a revision is damaged")
    revision: int = _REVISION.unpack_from(name)[0]
    if revision > _MAX_REVISION:
        raise ValueError("a revision is damaged")
    return from_etcd(revision)


def _read_compacted(database: Database) -> int:
    """Return the compacted revision. A compaction that has only begun counts too: it may have removed some changes, and
    etcd would complete it."""
    names = (b"finishedCompactRev", b"scheduledCompactRev")
    compacted = max((_revision_in(value) for name, value in database.items(b"meta") if name in names), default=-1)
    return compacted if compacted >= 0 else NOTHING_COMPACTED


def _read_keys(database: Database, ttls: Mapping[int, int], progress: Progress) -> tuple[ShardedDict, History, int]:
    """Return the current records, the history and the revision."""
    compacted = _read_compacted(database)
    records = ShardedDict()
    history = History(compacted)
    revision = 0
    for count, (name, value) in enumerate(database.items(b"key")):
        if not count % 1024:
            progress("reading", database.read_bytes, database.size)
        revision = _revision_in(name)
        if not value:
            continue  # `etcdutl snapshot restore --bump-revision` writes a revision without a change
        change = KeyValue.FromString(value)
        key = change.key
        part = records.slots[hash(key) >> SLOT_SHIFT]
        if len(name) > _REVISION_BYTES:
            record = deletion_at(max(revision, 0))
            previous = part.pop(key, None)
            is_valid = previous is not None or revision <= compacted
        else:
            created = from_etcd(change.create_revision)
            version = change.version
            is_valid = 0 <= created <= revision == from_etcd(change.mod_revision) and 0 < version <= VERSION_MASK
            ttl = ttls.get(change.lease, 0)
            record = encode_record(change.value, created, revision, version, change.lease, ttl) if is_valid else b""
            previous, part[key] = part.get(key), record
        if not (key and is_valid):
            raise ValueError(f"a change of revision {to_etcd(revision)} is damaged")
        if revision >= compacted:
            history.add(key, record, previous if revision > compacted else None)
    return records, history, max(revision, compacted, 0)


def _read_leases(database: Database) -> dict[int, LeaseRecord]:
    leases = {}
    for name, value in database.items(b"lease"):
        swapped = LeaseGrantRequest.FromString(value)  # etcd's record has the same two fields in the other order
        id, ttl = swapped.TTL, swapped.ID
        if not id or name != struct.pack(">q", id) or not 0 < ttl <= MAX_TTL_S:
            raise ValueError("a lease is damaged")
        leases[id] = LeaseRecord(ttl)
    return leases


def _attach_keys(records: ShardedDict, leases: dict[int, LeaseRecord]) -> int:
    """Attach each key to its lease. A key whose lease does not exist becomes a key without a lease. Returns the number
    of such keys."""
    orphans = []
    for key, record in records.items():
        if (id := lease_of(record)) and not ttl_of(record):
            if id in leases:
                leases[id].keys.add(key)
            else:
                created, modified, _ = unpack_head(record)
                orphans.append((key, encode_record(value_of(record), created, modified, version_of(record), lease=0)))
    records.update(orphans)
    return len(orphans)
