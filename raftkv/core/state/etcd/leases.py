"""Leases and the keys attached to them. The state machine ends no lease because of its time: the leader revokes it
through the log (services/leases/lessor.py)."""

import struct
from builtins import object  # noqa: UP029, since mypyc looks this name up only in the module
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from raftkv.common.protocol.celery_jobs import has_heartbeat_lease
from raftkv.core.state.auth.lease_rights import Allows, LeaseRights, allows_all
from raftkv.core.state.deadlines.index import DeadlineIndex

_ID_BYTES: Final = 8
_FEW_KEYS: Final = 200
"""A lease with at most this many keys gets no `LeaseRights`: checking its keys is too fast to be worth the memory."""


@dataclass(slots=True)
class LeaseRecord:
    ttl: int
    """The granted time to live, in seconds."""
    keys: set[bytes] = field(default_factory=set)
    """Changed only by `Leases.attach` and `Leases.detach`."""
    renewed_ms: int = 0
    """The log time of the grant or of the last renewal; 0 until `Store.has_renewals`."""
    ends_with_keys: bool = False
    """Whether the lease ends when it loses its last key. Such a lease was granted only to give keys a time to live."""
    grant: object = field(default_factory=object, compare=False, repr=False)
    """An identity that distinguishes this lease from a later one with the same id. Not part of the replicated state."""
    owner: object = field(default=None, compare=False, repr=False)
    """If this is not `Leases._owner`, a copy made by `Leases.frozen` may share the lease. Then `Leases._own` copies the
    lease before `keys` changes."""
    process: bytes = field(default=b"", compare=False, repr=False)
    """The host and process that asked for the lease, for people. Not part of the replicated state: a member that has
    loaded the lease from a snapshot learns it only if it serves a renewal."""
    is_for_election: bool = field(default=False, compare=False, repr=False)
    """Whether the lease is used for an election, as its last renewal at this member has said. Not part of the
    replicated state."""
    report: object = field(default=None, compare=False, repr=False)
    """The holder's last report of what it is doing. Not part of the replicated state. Only
    services/observation/hold_reports.py reads it."""


class Leases(dict[int, LeaseRecord]):
    """All leases, by id. A key's record names its lease, and the lease knows its keys.

    A copy made by `frozen` shares the `LeaseRecord` objects. Each is copied only when its keys change next, because
    copying 100,000 leases at once would hold the replica's lock for 0.1 s.
    """

    def __init__(self, leases: Mapping[int, LeaseRecord] | None = None) -> None:
        super().__init__(leases or {})
        self._owner = object()
        self.emptied: list[int] = []
        """The leases with `ends_with_keys` that have lost their last key, for `drop_emptied`. They can't end at once,
        since a write may detach a key and attach it again."""
        self.replaced: list[int] = []
        """The leases whose keys have got a deadline in place of the lease. `drop_emptied` ends these too."""
        self.deadlines = DeadlineIndex()
        """The deadlines of keys. etcd's clients see them as leases too, so no id is both a lease's and a deadline's."""
        self.granted: list[int] | None = None
        """The ids of new leases. None unless the lessor has put a list here to collect them. Not part of the replicated
        state."""
        self._bounded = {id for id, each in self.items() if each.keys and _is_bounded(each, next(iter(each.keys)))}
        """The ids of the leases that exist only for the sake of their keys, and have at least one key. They do not
        count towards the limit on leases. No result of an operation may depend on this set."""
        self._rights: dict[int, LeaseRights] = {}

    @property
    def counted(self) -> int:
        """The number of leases that count towards the limit on leases. Each of the other leases has a key, so the
        store's size limit bounds their number. Safe from any thread."""
        return max(len(self) - len(self._bounded), 0)

    def is_counted(self, id: int) -> bool:
        return id in self and id not in self._bounded

    def remove(self, id: int) -> LeaseRecord | None:
        """End a lease without detaching its keys."""
        self._bounded.discard(id)
        self._rights.pop(id, None)
        return self.pop(id, None)

    def grant(self, id: int, ttl: int, time_ms: int, process: bytes, ends_with_keys: bool = False) -> None:
        self[id] = LeaseRecord(ttl, set(), time_ms, ends_with_keys, object(), self._owner, process)
        if (granted := self.granted) is not None:  # read once: the lessor's thread may replace the attribute
            granted.append(id)

    def is_in_use(self, id: int) -> bool:
        """Whether a lease or a deadline has this id."""
        return id in self or self.deadlines.key_of(id) is not None

    def keys_of(self, id: int) -> tuple[bytes, ...]:
        """The keys of a lease or a deadline. Safe from any thread."""
        # Look among the deadlines first: another thread may be turning this deadline into a lease, and it adds the
        # lease before it removes the deadline.
        if (key := self.deadlines.key_of(id)) is not None:
            return (key,)
        lease = self.get(id)
        return () if lease is None else tuple(lease.keys)  # this copy is atomic

    def is_covered_by(self, id: int, allows: Allows) -> bool:
        """Whether a right covers all keys of a lease or a deadline. Safe from any thread."""
        lease = self.get(id)
        if lease is None or len(lease.keys) <= _FEW_KEYS:
            return allows_all(allows, self.keys_of(id))
        rights = self._rights.setdefault(id, LeaseRights())
        if id not in self:  # another thread has just ended the lease
            self._rights.pop(id, None)
        return rights.cover(allows, lambda: self.keys_of(id))

    def attach(self, lease: int, key: bytes) -> None:
        found = self._own(lease)
        found.keys.add(key)
        if lease in self._rights:
            self._rights[lease].note_attached(key)
        if _is_bounded(found, key):
            self._bounded.add(lease)

    def detach(self, lease: int, key: bytes) -> None:
        if lease not in self:  # a deadline, or a lease that is being revoked
            self.deadlines.remove(lease)
            return
        found = self._own(lease)
        found.keys.discard(key)
        if not found.keys:
            self._bounded.discard(lease)
            if found.ends_with_keys:
                self.emptied.append(lease)

    def detach_all(self, leases: list[int], keys: list[bytes]) -> None:
        """Detach each key from its lease; 0: it has none."""
        others: set[int] = set()
        for lease, key in zip(leases, keys, strict=True):
            if lease and lease in self:
                self.detach(lease, key)
            elif lease:
                others.add(lease)
        self.deadlines.remove_all(sorted(others))

    def drop_emptied(self) -> None:
        """End the leases that end with their keys, and have lost the last one."""
        for id in self.emptied + self.replaced:
            if (lease := self.get(id)) and lease.ends_with_keys and not lease.keys:
                del self[id]
                self._rights.pop(id, None)
        self.emptied.clear()
        self.replaced.clear()

    def renew(self, id: int, time_ms: int) -> None:
        """Record the time of a renewal. Does nothing if there is no such lease."""
        if lease := self.get(id):
            self[id] = replace(lease, renewed_ms=time_ms)

    def _own(self, id: int) -> LeaseRecord:
        lease = self[id]
        if lease.owner is not self._owner:
            lease = self[id] = replace(lease, keys=lease.keys.copy(), owner=self._owner)
        return lease

    def frozen(self) -> dict[int, LeaseRecord]:
        """Return a copy that never changes. Any thread may read it."""
        self._owner = object()
        return self.copy()


def _is_bounded(lease: LeaseRecord, key: bytes) -> bool:
    return lease.ends_with_keys or has_heartbeat_lease(key)


def encode_renewals(ids: Sequence[int]) -> bytes:
    """The payload of an entry of the kind RENEWALS."""
    return struct.pack(f"<{len(ids)}q", *ids)


def decode_renewals(payload: bytes) -> Sequence[int]:
    return struct.unpack_from(f"<{len(payload) // _ID_BYTES}q", payload)
