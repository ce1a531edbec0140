"""The operations of locks, elections and semaphores. protocol/lock_keys.py describes their keys.

An operation that takes a lock returns DONE if the client holds it, and NOT_DONE otherwise, with the revision at which
its ticket was created. Without `waits` it leaves no ticket unless the client holds the lock, and returns the revision
0. A client that has a ticket may send the operation again, and keeps its position.

A plain lock, a read-write lock and a semaphore of the same name would not exclude each other. So while one of them has
tickets, the others get none.
"""

from collections.abc import Iterator

from raftkv.common.protocol import errors
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.lock_keys import (
    HOLDERS,
    PERMIT,
    QUEUE,
    READER,
    SCHEDULE_MARK,
    WRITER,
    Claim,
    decode_claim,
    key_of,
)
from raftkv.common.protocol.operations import DONE, FOR_LOCKS, Result, Status
from raftkv.common.protocol.revisions import to_etcd
from raftkv.common.protocol.versions import LOCK_KINDS_VERSION
from raftkv.core.state.coordination.holders import check_lease, if_held, use_lease
from raftkv.core.state.record import LEASE_BYTES, create_revision_of, lease_of, ttl_of, value_of
from raftkv.core.state.store import MALFORMED, NOT_DONE, Store

_SMALL_KEYS = 1024
_SMALL_BYTES = 1024
"""Up to `_SMALL_KEYS` tickets and schedule markers of at most `_SMALL_BYTES` each are always admitted, even if the
store's limit was lowered or its reserve is exhausted."""


def lock(store: Store, op: ops.Lock) -> Result:
    check_lease(store, op.lease, op.ttl)
    key = key_of(op.name, op.lease)
    if _ticket(store, key, op.lease) is None:
        if store.cluster_version >= LOCK_KINDS_VERSION and _shared_kind(store, op.name) is not None:
            raise errors.NAME_OF_SHARED_LOCK.new()
        if not op.waits and store.tickets.of(op.name):
            return NOT_DONE
        _require_reserve(store, key, op.value)
        use_lease(store, op.lease, op.ttl, op.process)
        store.revision += 1
        store.put(key, op.value, op.lease, store.revision)
    return _position(store, key, store.tickets.of(op.name)[0][1] == key)


def unlock(store: Store, op: ops.Unlock) -> Result:
    key = key_of(op.name, op.lease)
    if (record := if_held(store, key, op.lease, op.revision)) is None:
        return NOT_DONE
    store.revision += 1
    store.delete(key, record, store.revision)
    return DONE


def mark(store: Store, op: ops.Mark) -> Result:
    """Write the key `<name>/<suffix>` while the client holds the lock. Schedules use this to record their runs."""
    if if_held(store, key_of(op.name, op.lease), op.lease, op.revision) is None:
        return NOT_DONE
    key = op.name + b"/" + op.suffix
    _require_reserve(store, key, op.value, is_counted=op.ttl > 0 and key.endswith(SCHEDULE_MARK))
    store.put(key, op.value, store.lease_for_key(op.ttl, store.revision + 1), store.revision + 1)
    store.revision += 1
    return DONE


def lock_shared(store: Store, op: ops.LockShared) -> Result:
    if (claim := decode_claim(op.claim)) is None:
        return MALFORMED
    check_lease(store, op.lease, op.ttl)
    waiting = key_of(op.name + QUEUE, op.lease)
    holding = key_of(op.name + HOLDERS, op.lease)
    if _ticket(store, holding, op.lease) is not None:
        return _position(store, holding, True)
    if _ticket(store, waiting, op.lease) is None:
        if store.cluster_version >= LOCK_KINDS_VERSION and store.tickets.of(op.name):
            raise errors.NAME_OF_PLAIN_LOCK.new()
        other_kinds = (READER, WRITER) if claim.kind == PERMIT else (PERMIT,)
        if store.cluster_version >= LOCK_KINDS_VERSION and _shared_kind(store, op.name) in other_kinds:
            raise errors.NAME_OF_OTHER_SHARED_LOCK.new()
        # A waiting client of 1.0.0 may be moving from the queue to the holders right now, so all waiters count as
        # holders.
        is_free = _has_capacity(store, claim, op.name + HOLDERS, op.name + QUEUE)
        if not (is_free or op.waits):
            return NOT_DONE
        key, value = (holding, claim.kind) if is_free else (waiting, op.claim)
        _require_reserve(store, key, value)
        use_lease(store, op.lease, op.ttl, op.process)
        store.revision += 1
        store.put(key, value, op.lease, store.revision)
        return _position(store, key, is_free)
    if next_holder(store, op.name) is not None:
        store.revision += 1
        _admit_waiters(store, op.name)
    is_held = _ticket(store, holding, op.lease) is not None
    return _position(store, holding if is_held else waiting, is_held)


def unlock_shared(store: Store, op: ops.UnlockShared) -> Result:
    result = unlock(store, ops.Unlock(op.name + HOLDERS, op.lease, op.revision))
    if result is DONE:
        _admit_waiters(store, op.name)
    return result


def next_holder(store: Store, name: bytes) -> tuple[bytes, bytes, Claim] | None:
    """Return the key, the record and the claim of the first waiter for a shared lock, if the lock can admit it."""
    for _, key in store.tickets.of(name + QUEUE)[:1]:
        record = store.find(key) or b""
        claim = decode_claim(value_of(record))
        if claim is not None and _has_capacity(store, claim, name + HOLDERS):
            return key, record, claim
    return None


def _admit_waiters(store: Store, name: bytes) -> None:
    """Admit the first waiters as holders. Each gets its own revision as its fencing token, beginning with the current
    revision."""
    count = 0
    while (found := next_holder(store, name)) is not None:
        key, record, claim = found
        store.revision += count > 0
        store.put(key_of(name + HOLDERS, lease_of(record)), claim.kind, lease_of(record), store.revision)
        store.delete(key, record, store.revision)
        count += 1
        if not count % 100:
            store.pause()


def _has_capacity(store: Store, claim: Claim, holders: bytes, queue: bytes = b"") -> bool:
    holding = store.tickets.of(holders)
    waiting = store.tickets.of(queue) if queue else ()

    def values() -> Iterator[bytes]:
        # Of the holders, only the oldest has to be read. A writer is admitted only while nobody holds the lock, so a
        # writer that holds it is the oldest holder.
        for tickets in (holding[:1], waiting):
            for _, key in tickets:
                yield store.get(key) or b""

    return claim.has_capacity(len(holding) + len(waiting), values())


def _shared_kind(store: Store, name: bytes) -> bytes | None:
    """Return the kind of claim of the first client that holds a shared lock of this name, or else waits for it; None if
    there is none. The values tell such tickets from those of a plain lock or an election named `<name>/queue`."""
    if (holding := store.tickets.of(name + HOLDERS)) and (kind := store.get(holding[0][1])) in (READER, WRITER, PERMIT):
        return kind
    waiting = store.tickets.of(name + QUEUE)
    claim = decode_claim(store.get(waiting[0][1]) or b"") if waiting else None
    return None if claim is None else claim.kind


def _ticket(store: Store, key: bytes, lease: int) -> bytes | None:
    """Return the key's record if it is a ticket of this lease, or else None.

    A key that was written with a deadline is no ticket and not in `Store.tickets`, even if its deadline has since
    become this lease.
    """
    record = store.find(key)
    return record if record is not None and lease_of(record) == lease and not ttl_of(record) else None


def _position(store: Store, key: bytes, is_held: bool) -> Result:
    return Result(Status.DONE if is_held else Status.NOT_DONE, to_etcd(create_revision_of(store.find(key) or b"")))


def _require_reserve(store: Store, key: bytes, value: bytes, is_counted: bool = True) -> None:
    if is_counted and store.tickets.count < _SMALL_KEYS and len(key) + len(value) <= _SMALL_BYTES:
        return
    if not store.fits(key, len(value) + LEASE_BYTES, FOR_LOCKS):
        raise errors.NO_SPACE.new()
