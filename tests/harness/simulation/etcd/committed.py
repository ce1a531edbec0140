"""The state after each committed entry, by revision. The responses, watches and leases of clients are compared with it.

A state machine of its own applies each entry, one operation after the other, and every change is found by a comparison
of all keys before and after. So nothing here relies on the history that members keep.
"""

from collections.abc import Callable, Iterable, Mapping

from raftkv.common.protocol.lock_keys import HOLDERS
from raftkv.common.protocol.operations import Code, Fields, Result
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.state.etcd.leases import decode_renewals
from raftkv.core.state.machine import StateMachine
from tests.harness.simulation.world import Violation, World
from tests.support.machines import Record, record_of

type State = Mapping[bytes, Record]
REWRITTEN = b"rewritten/"
"""Keys with this prefix may get a value again. For others that shows a write that is applied twice."""


class CommittedChanges(StateMachine):
    def __init__(self, world: World) -> None:
        super().__init__()
        self.states: list[State] = [{}]
        """By revision."""
        self.changes: list[dict[bytes, Record | None]] = [{}]
        """By revision. None: the key was deleted."""
        self.ended_leases: dict[int, float] = {}
        """When each was revoked."""
        self.renewed_leases: dict[int, float] = {}
        """When the last renewal of each was committed."""
        self.compactions: list[int] = []
        """Every revision that was the oldest one that can be read."""
        self.revisions_of: dict[bytes, list[int]] = {}
        """By the bytes of a request that has changed something."""
        self.at_change: list[Callable[[], None]] = []
        """Called after each new revision."""
        self.at_entry: list[Callable[[Entry], None]] = []
        self.evicting: dict[bytes, int] = {}
        """The sizes of the evicting quotas at the last deletion. An operation may evict, and then change them."""
        self._world = world
        self._writes: dict[tuple[bytes, bytes], int] = {}
        """By key and value: the revision that wrote it."""
        self._known_leases: set[int] = set()

    def apply(self, entry: Entry) -> list[Result]:
        results = super().apply(entry)
        self._compare()
        if entry.kind is EntryKind.RENEWALS:
            self.renewed_leases |= dict.fromkeys(decode_renewals(entry.payload), self._world.now)
        if not self.compactions or self.compactions[-1] != self.history.compacted:
            self.compactions.append(self.history.compacted)
        for check in self.at_entry:
            check(entry)
        return results

    def _execute(self, codes: bytes, operations: list[Fields], is_checked: bool = False) -> list[Result]:
        results = []
        super()._delete_overdue(operations)
        for operation in operations:
            before = self.revision
            results += super()._execute(bytes([operation[0]]), [operation], is_checked)
            self._compare()
            if self.revision > before and operation[0] == Code.REQUEST:
                self.revisions_of.setdefault(operation[2], []).append(self.revision)
        return results

    def _delete_overdue(self, operations: list[Fields]) -> None:
        """`_execute` has done it for the whole batch."""

    def reap(self, key: bytes) -> None:
        super().reap(key)
        self._compare()

    def delete_all(
        self,
        keys: list[bytes],
        revision: int,
        is_range: bool = False,
        by_quota: bool = False,
        emptied: tuple[bytes, bytes | None] | None = None,
    ) -> list[bytes]:
        self.evicting = {each.prefix: each.max_bytes for each in self.quotas.all if each.evicts and by_quota}
        return super().delete_all(keys, revision, is_range, by_quota, emptied)

    def put(self, key: bytes, value: bytes, lease: int, revision: int, step: int = 1, ttl: int = 0) -> None:
        if HOLDERS in key and revision == self.revision == len(self.states) + 1:
            # An operation that admits several holders gives each a revision of its own.
            self.revision -= 1
            self._compare()
            self.revision += 1
        super().put(key, value, lease, revision, step, ttl)

    def _compare(self) -> None:
        """Note what the last operation has changed."""
        records = {key: record for key in self.all_keys() if (record := record_of(self, key)) is not None}
        before = self.states[-1]
        changed: dict[bytes, Record | None] = {key: r for key, r in records.items() if before.get(key) != r}
        changed |= {key: None for key in before if key not in records}
        if self.revision == len(self.states) - 1:
            if changed:
                raise Violation(f"{sorted(changed)} change without a new revision")
        elif self.revision != len(self.states):
            raise Violation(f"revision {self.revision} follows revision {len(self.states) - 1}")
        else:
            self.states.append(records)
            self.changes.append(dict(sorted(changed.items())))
            self._check_changes(changed)
            for check in self.at_change:
                check()
        for lease in self._known_leases - self.leases.keys():
            self.ended_leases[lease] = self._world.now
        self._known_leases = set(self.leases)

    def _check_changes(self, changed: Mapping[bytes, Record | None]) -> None:
        for key, record in changed.items():
            if record is None:
                continue
            if record.mod_revision != self.revision:
                raise Violation(f"{key!r} changes at revision {self.revision} to one of {record.mod_revision}")
            if record.lease and not self.leases.is_in_use(record.lease):
                raise Violation(f"{key!r} belongs to lease {record.lease}, which there is not")
            is_unique = record.value and not key.startswith(REWRITTEN)
            if is_unique and self._writes.setdefault((key, record.value), self.revision) != self.revision:
                earlier = self._writes[key, record.value]
                raise Violation(f"{record.value!r} is written at revision {earlier} and again at {self.revision}")
        for key, record in self.states[-1].items():
            if record.lease and not self.leases.is_in_use(record.lease):
                raise Violation(f"{key!r} has outlived its lease {record.lease}")

    def changes_in(self, first: int, last: int, keys: KeyRange) -> list[tuple[int, bytes, Record | None]]:
        """What changed in a range from one revision to another, both included."""
        return [
            (revision, key, record)
            for revision in range(max(first, 0), last + 1)
            for key, record in self.changes[revision].items()
            if key in keys
        ]


class KeyRange:
    """As in requests: an empty end for a single key, b"\\0" for everything behind."""

    def __init__(self, start: bytes, end: bytes = b"") -> None:
        self._start = start
        self._end = end

    def __contains__(self, key: bytes) -> bool:
        if not self._end:
            return key == self._start
        return self._start <= key and (self._end == b"\0" or key < self._end)

    def of(self, keys: Iterable[bytes]) -> list[bytes]:
        return sorted(key for key in keys if key in self)
