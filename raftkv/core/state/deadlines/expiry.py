"""Deletes overdue keys in bounded steps. Each deletion is an ordinary one, with a revision of its own."""

from typing import Final

from raftkv.common.protocol.versions import CORRECTIONS_VERSION
from raftkv.core.state.deadlines.clock import ClockEntry, LateGap
from raftkv.core.state.deadlines.index import last_id_at
from raftkv.core.state.store import Store

KEYS_PER_ENTRY: Final = 1000
"""The most keys that one sweep of a clock entry deletes, which takes about 5 ms. All members must use the same
number."""


def apply_clock_entry(store: Store, entry: ClockEntry) -> None:
    if entry.bounds is not None:
        before = store.clock
        advance = before.at_entry if store.cluster_version >= CORRECTIONS_VERSION else before.at_entry_of_version_9
        store.clock = advance(*entry.bounds, store.revision, store.leases.deadlines.last)
        store.clock_advanced(before, store.clock)
    for id in entry.deadlines:
        store.reap_lease(id)
    if not entry.deadlines:
        sweep(store, KEYS_PER_ENTRY)
        late = (_sweep_before(store, gap) for gap in store.clock.late)
        store.clock = store.clock._replace(late=tuple(filter(None, late)))


def sweep(store: Store, count: int) -> None:
    """Delete up to `count` overdue keys, those with the earliest deadlines first."""
    for _, key in store.leases.deadlines.between(0, last_id_at(store.time_ms + store.clock.skipped_ms), count):
        store.reap(key)


def needs_sweep(store: Store, log_time_ms: int) -> bool:
    """Whether a clock entry at this time would find overdue keys to delete."""
    if store.leases.deadlines.has_due(log_time_ms + store.clock.skipped_ms):
        return True
    return bool(store.clock.late) and any(_due_before(store, gap, log_time_ms, 1) for gap in store.clock.late)


def delays_behind_sweep(store: Store, log_time_ms: int, count: int) -> list[int]:
    """Return the ids of up to `count` job delays that have ended, but that the next sweep will not reach."""
    time_ms = log_time_ms + store.clock.skipped_ms
    if not store.delays.has_due(time_ms):
        return []
    last_due = last_id_at(time_ms)
    swept = store.leases.deadlines.between(0, last_due, KEYS_PER_ENTRY)
    if len(swept) < KEYS_PER_ENTRY:
        return []
    last_swept, _ = swept[-1]
    return [id for id, _ in store.delays.between(last_swept, last_due, count)]


def _sweep_before(store: Store, gap: LateGap) -> LateGap | None:
    """Delete some of the overdue keys from before a late gap. They need their own sweep, since they lie among newer
    keys in the index. Returns the updated gap, or None if none of its keys is left."""
    for id, key in _due_before(store, gap, store.time_ms, KEYS_PER_ENTRY):
        store.reap(key)
        gap = gap._replace(swept_id=id)
    return gap if store.leases.deadlines.between(gap.swept_id, gap.last_id, 1) else None


def _due_before(store: Store, gap: LateGap, log_time_ms: int, count: int) -> list[tuple[int, bytes]]:
    time_ms = log_time_ms + store.clock.skipped_ms + store.clock.lead_ms(gap.began_ms)
    return store.leases.deadlines.between(gap.swept_id, min(last_id_at(time_ms), gap.last_id), count)
