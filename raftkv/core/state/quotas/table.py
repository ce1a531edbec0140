"""The quotas of a store. Their prefixes do not overlap, so a key has at most one.

A write to an evicting prefix is admitted if there are enough keys to evict. These are deleted at the end of the entry,
or before their quota changes, at a revision of their own, so no operation or transaction loses a key while it runs.

Counting the keys of a new quota, and evicting after one was lowered, may take seconds. So each entry does a bounded
step of that work, and the leader proposes entries while `has_work`. All members must use the same sizes of steps.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, Protocol

from raftkv.common.protocol import errors
from raftkv.core.state.activity import Activity
from raftkv.core.state.coordination.job_index import JobIndex
from raftkv.core.state.copy_on_write_dict import PARTS, part_of
from raftkv.core.state.etcd.leases import Leases
from raftkv.core.state.pauses import let_others_run
from raftkv.core.state.quotas.quota import PrefixQuota, QuotaRecord, are_ordinary
from raftkv.core.state.quotas.quoting import quoted
from raftkv.core.state.record import KEY_OVERHEAD_BYTES, size_of, size_of_all

MAX_QUOTAS: Final = 1000
_COUNTED_KEYS: Final = 4000
_EVICTED_KEYS: Final = 500
_FEW_KEYS: Final = 3


class LimitedStore(Protocol):
    """What this package uses of the `Store`."""

    revision: int
    state_bytes: int
    max_state_bytes: int
    cluster_version: int
    leases: Leases
    jobs: JobIndex
    quotas: Quotas
    activity: Activity
    pause: Callable[[], None]

    def __len__(self) -> int: ...
    def find(self, key: bytes) -> bytes | None: ...
    def find_all(self, keys: list[bytes]) -> list[bytes]: ...
    def copy_parts(self, first: int = 0) -> Iterator[dict[bytes, bytes]]: ...
    def delete_all(self, keys: list[bytes], revision: int, *, by_quota: bool) -> list[bytes]: ...


class Quotas:
    """All quotas of a store. Only the thread that holds the replica's lock may use it, except that any thread may use
    `all` and `of`."""

    def __init__(self) -> None:
        self.all: list[PrefixQuota] = []
        """Sorted by prefix, and replaced as a whole."""
        self._lookup: tuple[list[bytes], list[PrefixQuota]] = [], []
        self._touched: list[PrefixQuota] = []
        """The evicting quotas whose keys the current entry has changed."""
        self._unsettled: list[PrefixQuota] = []
        """The quotas that still have keys to count or to evict, sorted by prefix."""
        self.has_work = False

    def restore(self, store: LimitedStore, records: Iterable[QuotaRecord]) -> None:
        """Replace all quotas by those of a snapshot whose keys the store has."""
        self._use([PrefixQuota(record) for record in records])
        for number, part in enumerate(store.copy_parts() if self.all else []):
            for key, record in part.items():
                if (quota := self.of(key)) is not None and number >= quota.uncounted_parts:
                    quota.add(key, record, store.leases)
            if len(part) > 100:
                let_others_run()
        self._find_unsettled(self.all)

    def records(self) -> tuple[QuotaRecord, ...]:
        return tuple(quota.record() for quota in self.all)

    def of(self, key: bytes) -> PrefixQuota | None:
        prefixes, quotas = self._lookup
        at = bisect_right(prefixes, key) - 1
        return quotas[at] if at >= 0 and key.startswith(prefixes[at]) else None

    def overlapping(self, prefix: bytes) -> list[PrefixQuota]:
        return [quota for quota in self.all if quota.prefix.startswith(prefix) or prefix.startswith(quota.prefix)]

    def between(self, first: bytes, last: bytes) -> list[PrefixQuota]:
        """The quotas that the keys from `first` to `last` may have."""
        prefixes = self._lookup[0]
        return self.all[bisect_right(prefixes, first) - (self.of(first) is not None) : bisect_right(prefixes, last)]

    def change(self, store: LimitedStore, prefix: bytes, max_bytes: int, evicts: bool, by_user: bool) -> bool:
        """Set a quota, or remove it if `max_bytes` is 0. Returns False if it has no effect until later entries have
        counted the keys. Raises RpcError."""
        overlapping = self.overlapping(prefix)
        quota = overlapping[0] if overlapping and overlapping[0].prefix == prefix else None
        if quota is None and max_bytes:
            if overlapping:
                text = f"the prefix overlaps {quoted(overlapping[0].prefix)}, which has a quota: remove that one first"
                raise errors.QUOTA_OVERLAPS.new(details=text)
            if len(self.all) >= MAX_QUOTAS:
                raise errors.TOO_MANY_QUOTAS.new()
        # Evict before the quota changes: this entry's earlier writes were admitted only on the condition that other
        # keys are evicted for them.
        if quota is not None and quota.ceiling >= 0:
            self._touched.remove(quota)
            self._evict(store, [quota], None)
        if quota is not None and by_user and not quota.by_user:
            if (max_bytes, evicts) != (quota.max_bytes, quota.evicts):
                raise errors.QUOTA_OF_ROOT.new()
        elif not max_bytes:
            self._use([each for each in self.all if each is not quota])
            return True
        elif quota is not None and evicts == quota.evicts:
            quota.max_bytes = max_bytes
            quota.by_user = by_user
        else:
            others = [each for each in self.all if each is not quota]
            quota = PrefixQuota(QuotaRecord(prefix, max_bytes, evicts, by_user, PARTS))
            self._count_some(store, quota)
            self._use([*others, quota])
        self._find_unsettled(self.all)
        return not quota.uncounted_parts

    def _use(self, quotas: list[PrefixQuota]) -> None:
        self.all = sorted(quotas, key=_prefix_of)
        self._lookup = [quota.prefix for quota in self.all], self.all
        self._find_unsettled(self.all)

    def _find_unsettled(self, quotas: list[PrefixQuota]) -> None:
        self._unsettled = [quota for quota in quotas if quota.uncounted_parts or quota.must_evict()]
        self.has_work = bool(self._unsettled)

    def _count_some(self, store: LimitedStore, quota: PrefixQuota) -> None:
        prefix = quota.prefix
        for _ in range(min(quota.uncounted_parts, max(1, PARTS * _COUNTED_KEYS // max(len(store), 1)))):
            quota.uncounted_parts -= 1
            for key, record in next(store.copy_parts(quota.uncounted_parts)).items():
                if key.startswith(prefix):
                    quota.add(key, record, store.leases)
        store.pause()

    # ---- writes ------------------------------------------------------------------------------------------------------

    def update(self, key: bytes, old: bytes | None, new: bytes | None, leases: Leases) -> None:
        """Update the usage of a key's quota. Call this after each change of a key, with its records before and
        after."""
        quota = self.of(key)
        if quota is None:
            return
        if quota.uncounted_parts:
            if part_of(key) < quota.uncounted_parts:
                return
        elif quota.evicts and quota.ceiling < 0:
            self.set_ceiling(quota, max(quota.size, quota.max_bytes))
        if old is not None:
            quota.remove(key, old)
        if new is not None:
            quota.add(key, new, leases)

    def update_all(
        self, keys: list[bytes], old: Sequence[bytes | None], new: Sequence[bytes | None], leases: Leases
    ) -> None:
        if len(keys) <= _FEW_KEYS or self.between(min(keys), max(keys)):
            for at, key in enumerate(keys):
                self.update(key, old[at], new[at], leases)

    def update_for_sets(self, keys: list[bytes], old: list[bytes | None], new: list[bytes], leases: Leases) -> None:
        """A faster `update_all` for the changes of `Store.set_all`."""
        quota = self.of(min(keys)) if len(keys) > _FEW_KEYS else None
        if quota is None or quota.uncounted_parts or self.of(max(keys)) is not quota or not are_ordinary(keys):
            self.update_all(keys, old, new, leases)
            return
        if quota.evicts and quota.ceiling < 0:
            self.set_ceiling(quota, max(quota.size, quota.max_bytes))
        for key, record in zip(keys, old, strict=True):
            if record is not None:
                quota.remove(key, record)
        quota.add_all(keys, new)

    def set_ceiling(self, quota: PrefixQuota, size: int) -> None:
        if quota.ceiling < 0:
            self._touched.append(quota)
        quota.ceiling = size

    def excess(self) -> int:
        """The least number of bytes that the current entry will evict, over all quotas."""
        return sum([quota.excess() for quota in self._touched])

    def finish_entry(self, store: LimitedStore) -> None:
        """Evict keys to make room for the current entry's writes. Also do one step of counting or evicting for the
        first quota that has such work left."""
        if not (self._touched or self._unsettled):
            return
        first = self._unsettled[0] if self._unsettled else None
        quotas = sorted({*self._touched, *self._unsettled}, key=_prefix_of)
        if first is not None and first.uncounted_parts:
            self._count_some(store, first)
        self._evict(store, quotas, first)
        self._touched = []
        self._find_unsettled(quotas)

    def _evict(self, store: LimitedStore, quotas: list[PrefixQuota], first: PrefixQuota | None) -> None:
        victims: list[bytes] = []
        for quota in quotas:
            if quota.must_evict() or quota.excess():
                victims += self._choose_victims(store, quota, _EVICTED_KEYS if quota is first else 0)
            quota.ceiling = -1
        if victims:
            store.delete_all(sorted(victims), store.revision + 1, by_quota=True)
            store.revision += 1

    def _choose_victims(self, store: LimitedStore, quota: PrefixQuota, spare_keys: int) -> list[bytes]:
        """Choose the keys to evict, and subtract them from the quota's usage: enough to cover its `excess`, and up to
        `spare_keys` more while it is above its limit."""
        victims: list[bytes] = []
        size = quota.size
        find = store.find
        pop = quota.order.pop
        at_most = size - quota.excess()
        enough = max(quota.max_bytes, quota.kept_bytes)
        # A group that is evicted as a whole needs no sorting.
        while size > at_most and len(quota.order.oldest_group()) * KEY_OVERHEAD_BYTES <= size - at_most:
            keys = list(quota.order.oldest_group())
            left = size - size_of_all(keys, store.find_all(keys))
            if left < at_most:
                break
            quota.order.drop_oldest_group()
            victims += keys
            size = left
        while size > at_most or (size > enough and spare_keys):
            spare_keys -= size <= at_most
            victims.append(key := pop())
            size -= size_of(key, find(key) or b"")
        quota.size = size
        quota.keys -= len(victims)
        quota.evicted += len(victims)
        return victims


def _prefix_of(quota: PrefixQuota) -> bytes:
    return quota.prefix
