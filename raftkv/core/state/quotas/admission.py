"""Decides whether writes fit into the store and into their quotas. Writes that need no more space always do.

Workers have to write to empty a full store, so their writes may exceed either limit by a reserve. The reserve has
several levels. Each level allows more than the one below it, so writes of a lower level can't use up the space of a
higher one. All members must use the same numbers.
"""

from typing import Final

from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import FOR_LOCKS, Fields
from raftkv.common.protocol.spared_keys import SPARED_KINDS
from raftkv.common.protocol.versions import QUOTAS_VERSION
from raftkv.common.system.units import show_bytes
from raftkv.core.state.quotas.quota import PrefixQuota
from raftkv.core.state.quotas.quoting import quoted
from raftkv.core.state.quotas.table import LimitedStore
from raftkv.core.state.record import DEADLINE_BYTES, KEY_OVERHEAD_BYTES, count_state_bytes, size_of

RESERVE_BYTES: Final = (0, 256 << 10, 512 << 10, 1 << 20)
"""How far a write may exceed a limit, by reserve level. `_reserve` adds to this for large limits. Level 1 is for the
results of jobs."""
_MOST_FOR_RESULTS: Final = 64 << 20


def admit(store: LimitedStore, puts: list[tuple[bytes, int]], level: int) -> bool:
    """Whether the store has space for all these keys with values of these sizes. Raises RpcError if they would exceed a
    quota.

    Only `apply` may call this function, because it can change the state: if the store is full, it may make room by
    having a prefix evict keys even though that prefix is within its quota.
    """
    growth = 0
    growths: dict[PrefixQuota, int] = {}
    replaced: dict[PrefixQuota, int] = {}
    for key, value_bytes in puts:
        old = store.find(key)
        quota = store.quotas.of(key)
        more = len(key) + value_bytes + KEY_OVERHEAD_BYTES - (0 if old is None else size_of(key, old))
        growth += more
        if quota is not None and not quota.uncounted_parts:
            growths[quota] = growths.get(quota, 0) + more
            replaced[quota] = replaced.get(quota, 0) + quota.evictable_bytes(key, old)
    for quota, more in growths.items():
        after_eviction = quota.kept_bytes + replaced[quota] + more
        if more > 0 and after_eviction > quota.max_bytes + _reserve(store, quota.max_bytes, level):
            quota.refused += 1
            raise errors.QUOTA_EXCEEDED.new(details=_refusal(quota))
    limit = store.max_state_bytes
    missing = store.state_bytes + growth - limit - _reserve(store, limit, level, level == FOR_LOCKS)
    if not limit or growth <= 0 or missing <= 0:
        return True
    displaced = sum([quota.excess(more) - quota.excess() for quota, more in growths.items()])
    needed = min(growth, missing - store.quotas.excess()) - displaced
    if needed <= 0:
        return True
    for quota, more in growths.items():
        ceiling = quota.size + more - quota.excess(more) - needed
        # A prefix evicts only to make up for its own growth, and only if the new keys would not be evicted too.
        if quota.evicts and ceiling >= max(quota.size - quota.excess(), quota.kept_bytes + replaced[quota] + more):
            store.quotas.set_ceiling(quota, ceiling)
            return True
    store.activity.refused_for_space += 1
    return False


def result_fits(store: LimitedStore, key: bytes, value_bytes: int) -> bool:
    """Whether a job's kept result stays within `reserve_for_results` of the store and of its quota.

    Results are keys in `.taken`, whose size `_reserve` adds. Results must not benefit from that addition, whose purpose
    is to keep the reserve free for the writes of handlers, which would otherwise wait for space until the results
    expire.
    """
    size = len(key) + value_bytes + KEY_OVERHEAD_BYTES
    quota = store.quotas.of(key)
    if (
        quota is not None
        and not quota.uncounted_parts
        and quota.kept_bytes + size > quota.max_bytes + reserve_for_results(quota.max_bytes)
    ):
        return False
    limit = store.max_state_bytes
    return not limit or store.state_bytes - store.quotas.excess() + size <= limit + reserve_for_results(limit)


def surely_fit(store: LimitedStore, sets: list[Fields]) -> bool:
    """A quick test for a batch of SETs. If it holds, `admit` would admit each of them."""
    size = len(sets) * (KEY_OVERHEAD_BYTES + DEADLINE_BYTES)
    first = last = sets[0][1] if sets else b""
    for _, key, value, _, _ in sets:
        size += len(key) + len(value)
        if key < first:
            first = key
        elif key > last:
            last = key
    for quota in store.quotas.between(first, last):
        if quota.uncounted_parts or quota.kept_bytes + size > quota.max_bytes:
            return False
    return not store.max_state_bytes or store.state_bytes + size <= store.max_state_bytes


def _reserve(store: LimitedStore, limit: int, level: int, is_above_all_jobs: bool = False) -> int:
    """Return the bytes by which a write of this reserve level may exceed `limit`.

    The keys by which workers hold jobs have no limit, so their size is added to the reserve. But a transaction can
    write such keys too, and must not raise its own limit without end. So the addition is capped unless
    `is_above_all_jobs`.
    """
    if not level:
        return 0
    of_jobs = count_state_bytes(store.jobs.taken_keys, store.jobs.taken_bytes)
    if store.cluster_version < QUOTAS_VERSION:
        return RESERVE_BYTES[level] + of_jobs if level == FOR_LOCKS else 0
    for_results = reserve_for_results(limit)
    above_results = RESERVE_BYTES[level] - RESERVE_BYTES[1]
    return for_results + above_results + (of_jobs if is_above_all_jobs else min(of_jobs, for_results))


def reserve_for_results(limit: int) -> int:
    """How far the results of jobs may exceed this limit."""
    return max(RESERVE_BYTES[1], min(limit // 8, _MOST_FOR_RESULTS))


def _refusal(quota: PrefixQuota) -> str:
    problem = f"the prefix {quoted(quota.prefix)} would exceed its quota of {show_bytes(quota.max_bytes)}"
    if quota.evicts and quota.kept_bytes:
        spared = f"{show_bytes(quota.kept_bytes)} ({SPARED_KINDS})"
        return f"{problem} even after eviction, which spares {spared}: delete such keys, or raise the quota"
    return problem + (" even after eviction: raise the quota" if quota.evicts else ": delete keys, or raise the quota")
