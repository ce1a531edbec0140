"""Deletes overdue keys in bounded steps. Each deletion is an ordinary one, with a revision of its own."""

from __future__ import annotations

from typing import Final

from raftkv.state.deadlines.clock import LateGap, Tick
from raftkv.state.deadlines.index import last_id_at
from raftkv.state.store import Store

KEYS_PER_TICK: Final = 1000
"""They take about 5 ms. All members must use the same number."""


def apply_tick(store: Store, tick: Tick) -> None:
    if tick.bounds is not None:
        store.clock = store.clock.at_tick(*tick.bounds, store.revision, store.leases.deadlines.last)
    for id in tick.deadlines:
        store.reap_lease(id)
    if not tick.deadlines:
        sweep(store, KEYS_PER_TICK)
        late = (_sweep_before(store, gap) for gap in store.clock.late)
        store.clock = store.clock._replace(late=tuple(filter(None, late)))


def sweep(store: Store, count: int) -> None:
    """Delete up to so many of the keys that are due first."""
    for _, key in store.leases.deadlines.between(0, last_id_at(store.time_ms + store.clock.skipped_ms), count):
        store.reap(key)


def needs_sweep(store: Store, log_time_ms: int) -> bool:
    """Whether a tick at this time would find work."""
    if store.leases.deadlines.first <= last_id_at(log_time_ms + store.clock.skipped_ms):
        return True
    return any(_due_before(store, gap, log_time_ms, 1) for gap in store.clock.late)


def _sweep_before(store: Store, gap: LateGap) -> LateGap | None:
    """In the index, the keys from before the gap lie among newer ones. Returns the gap unless none of them is left."""
    for id, key in _due_before(store, gap, store.time_ms, KEYS_PER_TICK):
        store.reap(key)
        gap = gap._replace(swept_id=id)
    return gap if store.leases.deadlines.between(gap.swept_id, gap.last_id, 1) else None


def _due_before(store: Store, gap: LateGap, log_time_ms: int, count: int) -> list[tuple[int, bytes]]:
    time_ms = log_time_ms + store.clock.skipped_ms + store.clock.lead_ms(gap.began_ms)
    return store.leases.deadlines.between(gap.swept_id, min(last_id_at(time_ms), gap.last_id), count)
