"""Yields all changes that the state still has, encoded as in etcd's database, for hashes and snapshots.

etcd stores each change under the number of its revision, which is one higher than in `StateMachine`, and its position
within that revision. Of the revisions before the compacted one, only the records that were current at the compaction
remain. If one of these earlier revisions wrote several keys, their positions are lost, so they are numbered anew, in
sorted order.
"""

import struct
import time
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, groupby
from typing import Final, NamedTuple

from raftkv.common.protocol.checksum import crc32c
from raftkv.common.protocol.revisions import to_etcd
from raftkv.core.state.auth.auth import Auth
from raftkv.core.state.copy_on_write_dict import ShardedDict
from raftkv.core.state.deadlines.clock import Clock
from raftkv.core.state.etcd.leases import LeaseRecord
from raftkv.core.state.etcd.ranges import key_value, require_readable
from raftkv.core.state.history import Change, History
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.quotas.quota import QuotaRecord
from raftkv.core.state.record import lease_of, mod_revision_of, ttl_of, version_of
from raftkv.server.api.etcd.database.deadlines import Deadlines
from raftkv.wire.etcd.kv_pb2 import KeyValue

_REVISION: Final = struct.Struct(">Q1sQ")
_DELETION: Final = b"t"
_STEP_S: Final = 0.001
_PAUSE_S: Final = 0.0001


class DatabaseContents(NamedTuple):
    """An immutable copy of the state."""

    records: ShardedDict
    """The current records of all keys."""
    history: History
    revision: int
    leases: Mapping[int, LeaseRecord]
    auth: Auth
    time_ms: int
    clock: Clock
    quotas: tuple[QuotaRecord, ...]

    def deadlines(self) -> Deadlines:
        timed = (record for record in _with_pauses(self.records.values()) if ttl_of(record))
        ttls = {id: ttl_of(record) for record in timed if (id := lease_of(record)) not in self.leases}
        return Deadlines(ttls, self.time_ms, self.clock)


def copy_at(machine: StateMachine, revision: int) -> DatabaseContents:
    """Copy the state at a revision that is not compacted. The caller holds the replica's lock."""
    require_readable(machine, revision)
    return DatabaseContents(
        machine.copy_records(),
        machine.history.copy(),
        revision,
        machine.leases.frozen(),
        machine.auth,
        machine.time_ms,
        machine.clock,
        machine.quotas.records(),
    )


def changes_in(contents: DatabaseContents, has_overwritten: bool = False) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys and values of etcd's bucket `key`, in order.

    `has_overwritten`: include all that reads and watches from the compacted revision on need: the records that were
    current then and have been replaced since, and that revision's deletions. A hash does not include them, as in etcd.
    """
    history = contents.history
    compacted = history.compacted
    # A record of a compacted revision is either still current, or exactly one change has replaced it.
    later = history.changes(history.position_of((compacted if has_overwritten else contents.revision) + 1))
    records = chain(contents.records.items(), ((change.key, change.previous) for change in later))
    # The history lacks the changes of the compacted revision if the history began at that revision.
    first = compacted if has_overwritten and history.position_of(compacted + 1) else compacted + 1
    old = _sorted((key, record) for key, record in _with_pauses(records) if record and mod_revision_of(record) < first)
    recent = history.changes(history.position_of(first), history.position_of(contents.revision + 1))
    for changes in (old, recent):
        for revision, group in groupby(_with_pauses(changes), lambda change: mod_revision_of(change.record)):
            for place, change in enumerate(group):
                yield _encode(to_etcd(revision), place, change)


def _with_pauses[T](items: Iterable[T]) -> Iterator[T]:
    """Let other threads run every millisecond. A write needs the interpreter's lock several times, and would wait for
    5 ms each time."""
    until = time.perf_counter() + _STEP_S
    for item in items:
        yield item
        if time.perf_counter() >= until:
            time.sleep(_PAUSE_S)
            until = time.perf_counter() + _STEP_S


def _sorted(items: Iterable[tuple[bytes, bytes]]) -> Iterator[Change]:
    """Sort keys and records by revision and key, a thousand at a time. With a million at once, the sorting and the
    garbage collector, which visits all new objects, would stop all threads for a second."""
    keys: list[bytes] = []
    records: list[bytes] = []
    for key, record in items:
        keys.append(key)
        records.append(record)
    bounds = sorted(map(mod_revision_of, records[::100]))[10::10]
    parts: list[list[int]] = [[] for _ in range(len(bounds) + 1)]
    for place, record in enumerate(_with_pauses(records)):
        parts[bisect_right(bounds, mod_revision_of(record))].append(place)
    for part in parts:
        changes = [Change(keys[place], records[place], None) for place in part]
        yield from sorted(changes, key=lambda change: (mod_revision_of(change.record), change.key))


def encode_revision(revision: int, place: int = 0) -> bytes:
    """Encode a revision of etcd's API, and the position of a change within it."""
    return _REVISION.pack(revision, b"_", place)


def _encode(revision: int, place: int, change: Change) -> tuple[bytes, bytes]:
    name = encode_revision(revision, place)
    if not version_of(change.record):
        return name + _DELETION, KeyValue(key=change.key).SerializeToString()
    return name, key_value(change.key, change.record).SerializeToString()


def hash_of(contents: DatabaseContents) -> int:
    checksum = crc32c(b"key")
    for name, value in changes_in(contents):
        checksum = crc32c(value, crc32c(name, checksum))
    return checksum
