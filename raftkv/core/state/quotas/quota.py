"""One quota: the rule that the log has set, and the usage that each member derives from the keys."""

from collections.abc import Iterable
from typing import Any, NamedTuple

from raftkv.common.protocol.json_fields import number
from raftkv.common.protocol.lock_keys import key_of
from raftkv.common.protocol.spared_keys import SPARED_PARTS, is_spared, may_be_spared
from raftkv.core.state.etcd.leases import LeaseRecord, Leases
from raftkv.core.state.quotas.eviction_order import EvictionOrder
from raftkv.core.state.record import FLAGS_AT, TIMED_FLAGS, lease_of, mod_revision_of, size_of, size_of_all, value_of


class QuotaRecord(NamedTuple):
    """The replicated part of a quota. `PrefixQuota` explains the fields."""

    prefix: bytes
    max_bytes: int
    evicts: bool
    by_user: bool
    uncounted_parts: int


def quotas_to_json(quotas: Iterable[QuotaRecord]) -> list[Any]:
    return [[each.prefix.hex(), each.max_bytes, each.evicts, each.by_user, each.uncounted_parts] for each in quotas]


def quotas_from_json(quotas: Any) -> tuple[QuotaRecord, ...]:
    return tuple(
        QuotaRecord(bytes.fromhex(prefix), number(max_bytes), bool(evicts), bool(by_user), number(uncounted))
        for prefix, max_bytes, evicts, by_user, uncounted in quotas
    )


class PrefixQuota:
    """The quota of one prefix, and its usage. Any thread may read its numbers."""

    def __init__(self, record: QuotaRecord) -> None:
        self.prefix = record.prefix
        self.max_bytes = record.max_bytes
        self.evicts = record.evicts
        self.by_user = record.by_user
        """Whether a user without the role root has set it. Otherwise only root may change it."""
        self.uncounted_parts = record.uncounted_parts
        """How many parts of the store (copy_on_write_dict.py), from the first on, are not counted yet. Until this is 0,
        the usage differs between members, and the quota has no effect."""
        self.keys = 0
        self.size = 0
        self.kept_bytes = 0
        """The size of the keys that can't be evicted."""
        self.ceiling = -1
        """The size down to which the current entry evicts. It is -1 until the entry writes to this prefix, and always
        if the quota does not evict."""
        self.order = EvictionOrder()
        self.evicted = 0
        self.refused = 0
        """How many keys this member has evicted, and how many writes it has refused, for metrics."""

    def record(self) -> QuotaRecord:
        return QuotaRecord(self.prefix, self.max_bytes, self.evicts, self.by_user, self.uncounted_parts)

    def must_evict(self) -> bool:
        return self.size > self.max_bytes and self.size > self.kept_bytes and not self.uncounted_parts

    def add(self, key: bytes, record: bytes, leases: Leases) -> None:
        size = size_of(key, record)
        self.keys += 1
        self.size += size
        if self.evicts and is_dispensable(key, record, leases):
            self.order.add(key, mod_revision_of(record))
        else:
            self.kept_bytes += size

    def add_all(self, keys: list[bytes], records: list[bytes]) -> None:
        """Like `add`, for keys that `are_ordinary`, with consecutive revisions and without leases."""
        size = size_of_all(keys, records)
        self.keys += len(keys)
        self.size += size
        if self.evicts:
            self.order.add_all(keys, mod_revision_of(records[0]))
        else:
            self.kept_bytes += size

    def remove(self, key: bytes, record: bytes) -> None:
        size = size_of(key, record)
        self.keys -= 1
        self.size -= size
        if not (self.evicts and self.order.remove(key, mod_revision_of(record))):
            self.kept_bytes -= size

    def evictable_bytes(self, key: bytes, record: bytes | None) -> int:
        return size_of(key, record) if record is not None and self.order.has(key, mod_revision_of(record)) else 0

    def excess(self, growth: int = 0) -> int:
        """The least number of bytes that the current entry will evict if the prefix grows by another `growth` bytes."""
        ceiling = max(self.size, self.max_bytes) if self.ceiling < 0 else self.ceiling
        return max(0, min(self.size + growth - ceiling, self.size - self.kept_bytes))


def are_ordinary(keys: list[bytes]) -> bool:
    """Return True only if the keys are distinct, and none has a name that protects it from eviction."""
    names = b"".join(keys)
    return len(set(keys)) == len(keys) and not any(part in names for part in SPARED_PARTS)


def is_dispensable(key: bytes, record: bytes, leases: dict[int, LeaseRecord]) -> bool:
    """Whether a quota may evict the key.

    The result must not change while the key keeps its record, since a member that loads a snapshot computes it later
    than the others.
    """
    if 0x80 <= record[FLAGS_AT] < TIMED_FLAGS:
        lease = lease_of(record)
        if not leases[lease].ends_with_keys or key.endswith(key_of(b"", lease)):
            return False  # a holder renews this lease
    return not (may_be_spared(key) and is_spared(key, value_of(record), lease_of(record) != 0))
