"""Reads single keys of a state machine, and computes a hash of its whole state, to compare members."""

from collections.abc import Iterator
from hashlib import blake2b
from typing import NamedTuple

from raftkv.core.state.auth.auth import NO_AUTH
from raftkv.core.state.auth.auth_format import encode_auth
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.record import VERSION_MASK, lease_of, unpack_head, value_of
from raftkv.core.state.store import Store


class Record(NamedTuple):
    """A decoded record. Revisions count from 0, so each is one less than etcd's."""

    value: bytes
    create_revision: int
    """The store's revision after the key was created."""
    mod_revision: int
    """The store's revision after the key was last written."""
    version: int
    """The number of writes since the key was created, including the first. 0: the key was deleted; only the
    history has such records."""
    lease: int = 0
    """0: none."""


def decode_record(record: bytes) -> Record:
    created, modified, version = unpack_head(record)
    return Record(value_of(record), created, modified, version & VERSION_MASK, lease_of(record))


def record_of(store: Store, key: bytes) -> Record | None:
    """The key's value and revisions; None if there is no such key."""
    record = store.find(key)
    return None if record is None else decode_record(record)


def digest_of(machine: StateMachine) -> bytes:
    """A hash of the whole replicated state, 16 bytes."""
    hasher = blake2b(digest_size=16)
    for part in _canonical_form(machine):
        hasher.update(repr(part).encode())
    return hasher.digest()


def _canonical_form(machine: StateMachine) -> Iterator[tuple[object, ...]]:
    limits = machine._settings
    yield machine.applied_index, machine.applied_term, machine.revision, machine.cluster_id, machine.time_ms
    yield limits.max_sessions, limits.session_timeout_ms, limits.max_unanswered
    if limits.max_state_bytes:  # without a limit, the digest must be that of earlier versions
        yield limits.max_state_bytes, machine.state_bytes
    yield len(machine), len(machine._sessions)
    # Not `copy_records`, whose fixed cost would dominate the simulator, which calls this after each entry.
    yield from sorted((key, machine.find(key)) for key in machine._records.keys())  # noqa: SIM118
    if machine.etcd_api_enabled:  # members of an earlier version have none of this
        yield limits.max_history_changes, limits.max_history_bytes, machine.history.compacted
        yield from machine.history.changes(0)
        yield from ((id, lease.ttl, sorted(lease.keys)) for id, lease in sorted(machine.leases.items()))
        yield (*sorted(machine.alarms),)
    if machine.has_renewals:
        yield ([(id, lease.renewed_ms, lease.ends_with_keys) for id, lease in sorted(machine.leases.items())],)
    if machine.cluster_version >= 9:
        yield machine.clock, machine.state_bytes, [*machine.leases.deadlines]
    for quota in machine.quotas.all:
        yield quota.record(), quota.uncounted_parts or (quota.keys, quota.size, quota.kept_bytes)
    if machine.auth != NO_AUTH:
        yield (encode_auth(machine.auth),)
    for session_id, session in machine._sessions.items():
        responses = [(sequence, int(a.status), a.value) for sequence, a in sorted(session.all_results().items())]
        yield session_id, session.last_active_ms, session.lowest_pending, responses
