"""The keys: their values, their revisions, and the limit on their size.

`state_bytes` counts keys, values and an overhead for each key, and must not exceed `max_state_bytes`. A write that
would exceed it fails with NO_SPACE and changes nothing. quotas/admission.py decides that.

Only the thread that holds the replica's lock may use the store. Methods that any thread may call say so: they find
records with `CopyOnWriteDict.get`, and records never change.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from raftkv.common.protocol import errors
from raftkv.common.protocol.lock_keys import SCHEDULE_RECORD, name_of
from raftkv.common.protocol.operations import DONE, MAX_TTL_S, Code, Fields, Operation, Result, Status
from raftkv.common.protocol.queue_keys import IN_QUEUES, PRIORITY, RESULT, TAKEN
from raftkv.common.protocol.versions import DEADLINES_VERSION, LIMITS_VERSION, ORDER_VERSION
from raftkv.compiling import mypyc_attr
from raftkv.core.state.activity import Activity
from raftkv.core.state.auth.auth import NO_AUTH
from raftkv.core.state.coordination.job_index import JobIndex
from raftkv.core.state.coordination.schedule_index import ScheduleIndex
from raftkv.core.state.coordination.ticket_index import TicketIndex
from raftkv.core.state.copy_on_write_dict import CopyOnWriteDict, ShardedDict
from raftkv.core.state.deadlines.clock import NEW_CLOCK
from raftkv.core.state.deadlines.index import DeadlineIndex
from raftkv.core.state.etcd.leases import Leases
from raftkv.core.state.history import History, size_of_changes
from raftkv.core.state.hooks import NO_HOOKS, Hooks
from raftkv.core.state.key_index import KeyIndex
from raftkv.core.state.pauses import in_pieces, let_others_run
from raftkv.core.state.quotas.admission import admit, result_fits
from raftkv.core.state.quotas.table import Quotas
from raftkv.core.state.record import (
    DEADLINE_BYTES,
    FLAGS_AT,
    INDEX_BYTES,
    KEY_OVERHEAD_BYTES,
    LEASE_BYTES,
    LEASED,
    TIMED,
    TIMED_FLAGS,
    VALUE_AT,
    VERSION_MASK,
    count_index_bytes,
    deletion_at,
    encode_record,
    lease_of,
    pack_deadline,
    pack_head,
    possible_leases,
    size_of,
    size_of_all,
    ttl_of,
    unpack_head,
    value_of,
)

_NO_LIMIT: Final = 1 << 64
"""More bytes than a setting can allow."""

_FIRST_LEASE: Final = 1 << 62
"""The ids of the leases that the state machine grants are above this. All members must use the same number."""

_SCANS_PER_REMOVAL: Final = 10
"""Removing one deadline by its id takes at least as long as scanning this many deadlines."""

_RECORD_BYTES: Final = len(SCHEDULE_RECORD)

Alarm = tuple[int, int]
"""(id of the member that has raised the alarm, kind of the alarm: etcd's AlarmType)"""

NO_SPACE: Final = Result(Status.NO_SPACE)
MALFORMED: Final = Result(Status.MALFORMED)
NOT_DONE: Final = Result(Status.NOT_DONE)


MAX_READ_BYTES: Final = 8 << 20
"""Limit on the values that one read of several keys returns."""


class Found(NamedTuple):
    """What a read of several keys finds. The values are copied later, once the limit on unsent responses
    (`ResponseBudget`) allows it."""

    records: list[bytes | None]
    """The record of each key; None for a key that does not exist."""
    size: int
    """The size of all values in bytes."""

    def first(self, max_bytes: int) -> Found:
        """Return the first records whose values fit into `max_bytes`, but at least one that exists."""
        size = 0
        for position, record in enumerate(self.records):
            length = len(record) - VALUE_AT if record else 0
            if size and size + length > max_bytes:
                return Found(self.records[:position], size)
            size += length
        return self

    def values(self) -> list[bytes | None]:
        """Copies of the values; None for a key that does not exist."""
        return [record and value_of(record) for record in self.records]


@mypyc_attr(allow_interpreted_subclasses=True)
class Store:
    def __init__(self, hooks: Hooks = NO_HOOKS) -> None:
        self.pause = hooks.pause
        self.before_compaction = hooks.before_compaction
        self.clock_advanced = hooks.clock_advanced
        self.revision = 0
        """Increases by 1 with each operation that changes a key. All changes by one request of etcd's API count as one
        operation. It also increases by 1 when the cluster begins to keep a history, if keys have changed before
        (`StateMachine._adopt_settings`)."""
        self.state_bytes = 0
        """The size of all keys and values, plus KEY_OVERHEAD_BYTES for each key."""
        self.max_state_bytes = 0
        """The limit on `state_bytes`; 0: none."""
        self.history = History()
        self.activity = Activity()
        self.time_ms = 0
        """The log time (`Entry.time_ms`) of the latest entry."""
        self.clock = NEW_CLOCK
        self.expects_deadline = False
        """Set before a write with a time to live is proposed, so that a clock entry precedes it. Not part of the
        replicated state."""
        self.cluster_version = 0
        """The highest version of the state machine that all members have supported; 0: none is recorded. Only the
        effects from version 9 on depend on it, since old logs do not record it."""
        self.is_checked = False
        """Whether the rights of the current entry's caller were checked, so that it may change users and roles."""
        self.leases = Leases()
        self.has_renewals = False
        """Whether the log has had an entry of the kind RENEWALS. Every leader since has recorded all renewals of
        leases."""
        self.alarms: set[Alarm] = set()
        self.auth = NO_AUTH
        """Users and roles. Any thread may read it."""
        self.transaction_count = 0
        """Grows when a transaction with a put begins. Such a transaction may delete a key and then put it again. A
        thread that reads without the lock could miss the key in between, so it discards its result if this number has
        changed. Not part of the replicated state."""
        self.needs_responses = True
        """Whether the responses to the transactions of the current log entry are needed. If not, their reads are left
        out, since a member may apply thousands of entries for which nobody waits. No other result depends on this."""
        self._records = CopyOnWriteDict(ShardedDict())
        self._key_count = 0
        self.index = KeyIndex((), self.find, self.pause)
        """The sorted keys. Not part of the replicated state."""
        self.jobs = JobIndex(self.find, self.pause, self.process_of)
        self.jobs.outcomes = self.activity.job_outcomes
        self.tickets = TicketIndex()
        self.schedules = ScheduleIndex()
        """`jobs`, `tickets` and `schedules` are derived from the keys, and current after each write."""
        self.delays = DeadlineIndex()
        """The deadlines in `leases.deadlines` that delay a job. Only the leader's proposals depend on this index."""
        self.quotas = Quotas()
        self._all_keys: list[bytes] = []
        self._all_keys_at = 0
        """The revision of the copy that `all_keys` made last. Not part of the replicated state."""

    def __len__(self) -> int:
        return self._key_count

    def has_space_for(self, operation: Operation) -> bool:
        """Whether a SET or SET_IF_ABSENT would not fail with NO_SPACE now. Always True for other operations, such as
        COMPARE_AND_SET, whose comparison may fail first. Safe from any thread."""
        if operation.code not in (Code.SET, Code.SET_IF_ABSENT):
            return True
        if operation.code is Code.SET_IF_ABSENT and self.find(operation.key) is not None:
            return True
        if self.quotas.all or not self._overflows(operation.key, len(operation.value)):  # quotas need the lock
            return True
        self.activity.refused_for_space += 1
        return False

    def _overflows(self, key: bytes, value_bytes: int) -> bool:
        size = len(key) + value_bytes + KEY_OVERHEAD_BYTES
        left = max(self._limit - self.state_bytes, 0)
        return size > left and ((old := self.find(key)) is None or size - size_of(key, old) > left)

    def fits(self, key: bytes, value_bytes: int, reserve: int = 0) -> bool:
        """Whether the store has space for a value of this size, with this level of the reserve. Raises RpcError if the
        value would exceed the key's quota."""
        size = len(key) + value_bytes + KEY_OVERHEAD_BYTES
        quota = self.quotas.of(key) if self.quotas.all else None
        is_easy = quota is None or quota.kept_bytes + size <= quota.max_bytes
        if is_easy and self.state_bytes + size <= (self.max_state_bytes or _NO_LIMIT):
            return True
        return admit(self, [(key, value_bytes)], reserve)

    def fits_all(self, puts: list[tuple[bytes, int]]) -> bool:
        """Like `fits`, for several keys that may come under different quotas."""
        return admit(self, puts, 0)

    def fits_result(self, key: bytes, value_bytes: int) -> bool:
        """Like `fits`, for a job's kept result. Returns False instead of raising if it exceeds a quota."""
        return result_fits(self, key, value_bytes)

    def require_space(self, puts: list[tuple[bytes, int]], reserve: int = 0) -> None:
        """Raise RpcError unless all these writes fit. `puts` has each key and the size of its new value."""
        left = self._limit - self.state_bytes
        for key, value_bytes in puts:
            left -= len(key) + value_bytes + KEY_OVERHEAD_BYTES
        if (left < 0 or self.quotas.all) and not admit(self, puts, reserve):
            raise errors.NO_SPACE.new()

    @property
    def _limit(self) -> int:
        return self.max_state_bytes or _NO_LIMIT

    def get(self, key: bytes) -> bytes | None:
        """The key's value, None if there is no such key. Safe from any thread."""
        record = self.find(key)
        return None if record is None else value_of(record)

    def find(self, key: bytes) -> bytes | None:
        """The key's record, encoded as in record.py. None if there is no such key. Safe from any thread."""
        return self._records.get(key)

    def find_all(self, keys: list[bytes]) -> list[bytes]:
        """Return the records of these keys, which must all exist."""
        return self._records.get_all(keys)

    def find_each(self, keys: Iterable[bytes]) -> Found:
        """Look up several keys, without copying their values. Stops before the values exceed MAX_READ_BYTES, but always
        returns the first one. Safe from any thread; without the lock, it is not atomic."""
        records: list[bytes | None] = []
        size = 0
        find = self.find
        overhead = VALUE_AT
        for key in keys:
            record = find(key)
            if record is not None:
                length = len(record) - overhead
                if size and size + length > MAX_READ_BYTES:
                    break
                size += length
            records.append(record)
        return Found(records, size)

    def all_keys(self) -> list[bytes]:
        """Return all keys, unsorted. Call this with the replica's lock. All readers between two changes get the same
        list, and should filter and sort it without the lock."""
        if self._all_keys_at != self.revision:
            self._all_keys_at, self._all_keys = self.revision, self._records.keys()
        return self._all_keys

    def forget_all_keys(self) -> None:
        """Free the list that `all_keys` keeps for its next caller."""
        self._all_keys, self._all_keys_at = [], -1

    def copy_records(self) -> ShardedDict:
        """Copy the records of all keys, for a thread without the lock. This takes 20 ms for a million keys."""
        return self._records.copy()

    def copy_parts(self, first: int = 0) -> Iterator[dict[bytes, bytes]]:
        """Copy the records part by part, each when it is needed. Safe from any thread."""
        return map(self._records.copy_part, range(first, len(self._records.below.parts)))

    def restore_keys(
        self, records: ShardedDict, revision: int, state_bytes: int, history: History, leases: Leases
    ) -> None:
        """Replace all keys. The store keeps the arguments, so the caller must not change them afterwards."""
        self._records = CopyOnWriteDict(records)
        self.history = history
        self.leases = leases
        self.index = KeyIndex(records, self.find, self.pause)
        self._key_count = len(records)
        self.state_bytes = state_bytes
        self.revision = revision
        self.forget_all_keys()
        self.jobs = JobIndex(self.find, self.pause, self.process_of)
        if self.cluster_version >= ORDER_VERSION:
            self.jobs.enable_control_keys()
        if self.cluster_version >= LIMITS_VERSION:
            self.jobs.enable_limits()
        self.tickets = TicketIndex()
        self.schedules = ScheduleIndex()
        self.delays = DeadlineIndex()
        for part in records.parts:
            if leases or count_index_bytes(part.values()) or IN_QUEUES in b"".join(part):
                # Do not use `self.pause`: the Raft algorithm takes no input while a snapshot is being installed.
                for some in in_pieces(list(part), let_others_run):
                    for key in some:
                        self._update_indexes(key, None, record := part[key])
                        if self.has_deadline(record):
                            leases.deadlines.add(lease_of(record), key)
        self.jobs.outcomes = self.activity.job_outcomes

    def _update_indexes(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """Update the indexes of jobs, delays, schedules and tickets. Call this after each change of a key, with its
        records before and after."""
        if key.find(IN_QUEUES) >= 0:  # `in` takes twice as long
            self.jobs.update(key, old, new, self.time_ms)
            if old is not None and old[FLAGS_AT] >= TIMED_FLAGS and self.delays.count:
                self.delays.remove(lease_of(old))
            if new is not None and new[FLAGS_AT] >= TIMED_FLAGS:
                self._index_if_delay(key, new)
            if key[-_RECORD_BYTES:] == SCHEDULE_RECORD:
                self.schedules.update(name_of(key), new is not None)
        if old is not None and old[FLAGS_AT] == 0x80:
            self.tickets.remove(key, old, new, self.time_ms)
        if new is not None and new[FLAGS_AT] == 0x80:
            self.tickets.add(key, new, self.time_ms)

    def _index_if_delay(self, key: bytes, record: bytes) -> None:
        is_delay = key.find(TAKEN) >= 0 and key.find(PRIORITY) < 0 and key.find(RESULT) < 0
        if is_delay and (id := lease_of(record)) not in self.leases:
            self.delays.add(id, key)

    def set_all(self, operations: list[Fields], ttls: Mapping[bytes, int]) -> list[Result]:
        """Apply a batch of SETs that no quota refuses. `ttls` maps each encoded time to live in the batch to seconds.

        The outcome is the same as if each SET were applied by its effect, which would double the time of a batch on
        every member. So the loop only writes records and notes the changes, and `_settle` does the rest for all of them
        at once.
        """
        records = self._records
        history = self.history
        limit = self._limit
        revision = self.revision
        state_bytes = self.state_bytes
        has_detached = False
        results: list[Result] = []
        leases = self.leases
        now_ms = self.time_ms + self.clock.skipped_ms
        for _, key, value, encoded_ttl, _ in operations:
            old = records.get(key)
            ttl = ttls[encoded_ttl] if ttls else 0
            if old is None:
                created = revision + 1
                version = 0
                growth = len(key) + len(value) + KEY_OVERHEAD_BYTES
            else:
                created, _, version = unpack_head(old)
                growth = len(value) + VALUE_AT - len(old) - (INDEX_BYTES if version >= TIMED else 0)
            if ttl:
                growth += DEADLINE_BYTES
            if growth > 0 and state_bytes + growth > limit:
                results.append(NO_SPACE)
                self.activity.refused_for_space += 1
                continue
            revision += 1
            state_bytes += growth
            if old is not None and (ttl or version >= LEASED):
                has_detached = has_detached or LEASED <= version < TIMED
                key = self._detach(key, old)
                version &= VERSION_MASK
            if ttl:
                id = leases.deadlines.add_new(key, now_ms + 1000 * ttl, revision, leases)
                record = pack_head(created, revision, version + 1 + TIMED) + value + pack_deadline(ttl, id)
            else:
                record = pack_head(created, revision, version + 1) + value
            records.put(key, record)
            if old is None:
                self._key_count += 1
                self.index.changed.append(key)
            history.new_keys.append(key)
            history.new_records.append(record)
            history.new_previous.append(old)
            results.append(DONE)
        if changes := revision - self.revision:
            self.revision = revision
            self.state_bytes = state_bytes
            self._settle(changes, has_detached)
        return results

    def _settle(self, changes: int, has_detached: bool) -> None:
        """Update the counts and the indexes for the last `changes` changes in the history."""
        history = self.history
        keys = history.new_keys[-changes:]
        previous = history.new_previous[-changes:]
        history.size += size_of_changes(previous)
        self.activity.puts += changes
        if self.quotas.all:
            self.quotas.update_for_sets(keys, previous, history.new_records[-changes:], self.leases)
        if has_detached or IN_QUEUES in b"".join(keys):
            for key, record, old in history.changes(len(history) - changes):
                self._update_indexes(key, old, record)

    def delete_each(self, keys: list[bytes]) -> list[Result]:
        """Apply a batch of DELETEs of keys outside queues. Like `set_all`, this has the outcome of applying each by its
        effect, in half the time."""
        find = self._records.get
        existing = {key: DONE for key in keys if find(key) is not None}
        self.delete_all([*existing], self.revision + 1, one_by_one=True)
        self.activity.deletes += len(existing)
        self.revision += len(existing)
        return [existing.pop(key, NOT_DONE) for key in keys]  # only the first DELETE of a key finds it

    # ---- what effects use --------------------------------------------------------------------------------------------

    @property
    def ttl_bytes(self) -> int:
        """The bytes that a time to live from `put_with_ttl` adds to a key's size."""
        return DEADLINE_BYTES if self.cluster_version >= DEADLINES_VERSION else LEASE_BYTES

    def stays_leased(self, key: bytes, value_bytes: int) -> bool:
        """Whether a write with a time to live must give the key a lease again, instead of a deadline. This is the case
        if the key's present time to live is a lease, as before version 9, and the store has no space for a deadline."""
        if not self._overflows(key, value_bytes + DEADLINE_BYTES) or (old := self.find(key)) is None:
            return False
        return old[FLAGS_AT] == 0x80 and self.leases[lease_of(old)].ends_with_keys

    def lease_bytes(self, lease: int) -> int:
        """The bytes that this lease adds to a key's size when `put_for_etcd` writes the key."""
        if not lease:
            return 0
        return DEADLINE_BYTES if lease not in self.leases or self._stands_for_ttl(lease) else LEASE_BYTES

    def _stands_for_ttl(self, id: int) -> bool:
        """Whether a lease was granted only to give a key a time to live, and is still unused.

        A transaction has no field for a time to live, so a client grants a lease that ends with its keys instead.
        """
        lease = self.leases[id]
        is_unused = lease.ends_with_keys and not lease.keys and id not in self.leases.emptied
        return is_unused and 0 < lease.ttl <= MAX_TTL_S and self.cluster_version >= DEADLINES_VERSION

    def put_for_etcd(self, key: bytes, value: bytes, lease: int, revision: int) -> None:
        """Like `put`, but the key gets a deadline in place of a lease that stands for a time to live. The keys of
        locks, jobs and schedules must keep their leases."""
        if lease and lease in self.leases and self._stands_for_ttl(lease):
            self.leases.replaced.append(lease)
            self.put_with_ttl(key, value, self.leases[lease].ttl, revision)
        else:
            self.put(key, value, lease, revision)

    def put_with_ttl(self, key: bytes, value: bytes, ttl: int, revision: int) -> None:
        """Write a key that ends after `ttl` seconds; never if that is 0."""
        if ttl and self.cluster_version < DEADLINES_VERSION:
            self.put(key, value, self.lease_for_key(ttl, revision), revision)
        else:
            self.put(key, value, 0, revision, 1, ttl)

    def put(self, key: bytes, value: bytes, lease: int, revision: int, step: int = 1, ttl: int = 0) -> None:
        """Write a key, and attach it to this lease (0: to none) instead of its previous one. If `lease` is the id of
        the key's own deadline, the key keeps the deadline. The key's version grows by `step`. `ttl` is for
        `put_with_ttl`."""
        old = self._records.get(key)
        leases = self.leases
        created = revision
        version = 0
        growth = len(key) + KEY_OVERHEAD_BYTES - VALUE_AT
        if old is None:
            self._key_count += 1
            self.index.changed.append(key)
        else:
            created, _, version = unpack_head(old)
            growth = -len(old) - (INDEX_BYTES if version >= TIMED else 0)
            if lease and lease not in leases:
                ttl = ttl_of(old)
            elif ttl or version >= LEASED:
                key = self._detach(key, old)
        if ttl:
            deadline_ms = self.time_ms + self.clock.skipped_ms + 1000 * ttl
            lease = lease or leases.deadlines.add_new(key, deadline_ms, revision, leases)
            growth += INDEX_BYTES
        elif lease:
            leases.attach(lease, key)
        record = encode_record(value, created, revision, (version & VERSION_MASK) + step, lease, ttl)
        self.state_bytes += growth + len(record)
        self._records.put(key, record)
        self.history.add(key, record, old)
        self.activity.puts += 1
        if self.quotas.all:
            self.quotas.update(key, old, record, leases)
        self._update_indexes(key, old, record)

    def _detach(self, key: bytes, old: bytes) -> bytes:
        """Detach a key that is being overwritten from its lease or deadline. Returns the store's own bytes object for
        the key, since a copy in an index would take memory that is not counted.
        """
        lease = lease_of(old)
        if lease and lease not in self.leases:
            return self.leases.deadlines.remove(lease) or key
        if lease:
            self.leases.detach(lease, key)
        return self._records.stored_key(key)

    def delete(self, key: bytes, old: bytes, revision: int) -> None:
        """Delete a key whose record is `old`."""
        self._records.delete(key)
        self.state_bytes -= size_of(key, old)
        self._key_count -= 1
        if lease := lease_of(old):
            self.leases.detach(lease, key)
        self.history.add(key, deletion_at(revision), old)
        self.index.changed.append(key)
        self.activity.deletes += 1
        if self.quotas.all:
            self.quotas.update(key, old, None, self.leases)
        self._update_indexes(key, old, None)

    def process_of(self, lease: int) -> bytes:
        """As `LeaseRecord.process`; empty if there is no such lease."""
        record = self.leases.get(lease)
        return b"" if record is None else record.process

    def grant(self, id: int, ttl: int, process: bytes = b"", ends_with_keys: bool = False) -> None:
        self.leases.grant(id, ttl, self.time_ms if self.has_renewals else 0, process, ends_with_keys)
        self.activity.granted_ttls.add(ttl)

    def lease_for_key(self, ttl: int, revision: int) -> int:
        """Grant a lease for one key of this revision, and return its id. It ends when it loses this key. Returns 0
        if `ttl` is 0."""
        if not ttl:
            return 0
        id = _FIRST_LEASE + revision - 1
        while self.leases.is_in_use(id):  # a client has chosen this id for a lease of its own
            id += 1
        self.grant(id, ttl, ends_with_keys=True)
        return id

    def delete_all(
        self,
        keys: list[bytes],
        revision: int,
        is_range: bool = False,
        by_quota: bool = False,
        emptied: tuple[bytes, bytes | None] | None = None,
        one_by_one: bool = False,
    ) -> list[bytes]:
        """Delete these keys, which must all exist, and return their records.

        `is_range` says that the keys are a whole range, which `index.keys` has just returned. `by_quota` says that they
        are evicted, and already subtracted from their quotas. `emptied` enables a faster path for the keys of queues,
        and requires sorted keys. It is the start and the end of a range in which no key remains after this call, and
        into which the operation writes nothing. The start may equal the end. With `one_by_one`, each key has a revision
        of its own, beginning with `revision`.
        """
        deleted: list[bytes] = []
        leases = self.leases
        # The order of the keys says little about that of their deadlines, so removing many by their ids is slow.
        in_one_pass = is_range and 0 < leases.deadlines.count < _SCANS_PER_REMOVAL * len(keys)
        has_deadlines = False
        for some in in_pieces(keys, self.pause):
            records = self._records.pop_all(some)
            self.state_bytes -= size_of_all(some, records)
            self._key_count -= len(some)
            if in_one_pass:
                has_deadlines = has_deadlines or count_index_bytes(records) > 0
                self._detach_from_leases(some, records)
            elif leases or leases.deadlines.count:
                leases.detach_all([lease_of(record) for record in records], some)
            if IN_QUEUES in b"".join(some) or self.tickets.has_any(some):
                self.jobs.outcomes = None if is_range else self.activity.job_outcomes
                self._remove_from_indexes(some, records, emptied)
                self.jobs.outcomes = self.activity.job_outcomes
            if self.quotas.all and not by_quota:
                self.quotas.update_all(some, records, [None] * len(some), self.leases)
            if one_by_one:
                deletions = [deletion_at(each) for each in range(revision, revision + len(some))]
                revision += len(some)
            else:
                deletions = [deletion_at(revision)] * len(some)
            self.history.add_all(some, deletions, records)
            deleted += records
        if has_deadlines:
            leases.deadlines.remove_range(keys[0], keys[-1], self.pause)
        if is_range:
            self.index.remove_range(keys)
        else:
            self.index.changed += keys
        return deleted

    def _remove_from_indexes(
        self, keys: list[bytes], records: list[bytes], emptied: tuple[bytes, bytes | None] | None
    ) -> None:
        if emptied is None:
            for key, record in zip(keys, records, strict=True):
                self._update_indexes(key, record, None)
            return
        for key, record in self.jobs.remove_in_bulk(keys, records, emptied, self.time_ms):
            self._update_indexes(key, record, None)
        for record in records if self.delays.count else ():
            if record[FLAGS_AT] >= TIMED_FLAGS:
                self.delays.remove(lease_of(record))

    def _detach_from_leases(self, keys: list[bytes], records: list[bytes]) -> None:
        """Detach deleted keys from their leases, but leave their deadlines in the index."""
        leases = self.leases
        if leases and not leases.keys().isdisjoint(possible_leases(records)):
            for key, record in zip(keys, records, strict=True):
                if (lease := lease_of(record)) and lease in leases:
                    leases.detach(lease, key)

    # ---- deadlines ---------------------------------------------------------------------------------------------------

    def has_deadline(self, record: bytes) -> bool:
        """Whether the record has a deadline that has not been turned into a lease. Safe from any thread."""
        return record[FLAGS_AT] >= TIMED_FLAGS and lease_of(record) not in self.leases

    def left_ms(self, record: bytes, log_time_ms: int) -> int:
        """The time that a record with a deadline has left. Safe from any thread."""
        return self.clock.left_ms(lease_of(record), ttl_of(record), log_time_ms)

    def find_by_deadline(self, id: int) -> bytes | None:
        """The record that has the deadline with this id."""
        key = self.leases.deadlines.key_of(id)
        return None if key is None else self.find(key)

    @property
    def may_have_overdue(self) -> bool:
        deadlines = self.leases.deadlines
        clock = self.clock
        return deadlines.count > 0 and (bool(clock.late) or deadlines.has_due(self.time_ms + clock.skipped_ms))

    def is_overdue(self, record: bytes) -> bool:
        return self.has_deadline(record) and self.left_ms(record, self.time_ms) <= 0

    def reap(self, key: bytes) -> None:
        """Delete the key if it is overdue, in a revision of its own."""
        record = self._records.get(key)
        if record is not None and self.is_overdue(record):
            self.delete(key, record, self.revision + 1)
            self.revision += 1
            self.activity.count_expired(key)
            if key.find(IN_QUEUES) >= 0:
                self.jobs.recent.note_expired(key, self.time_ms)

    def reap_lease(self, id: int) -> None:
        if (key := self.leases.deadlines.key_of(id)) is not None:
            self.reap(key)

    def make_lease(self, id: int) -> None:
        """If the id belongs to a deadline, convert it to a lease with the same remaining time, because a client is
        using it as a lease. The key's record stays as it is.
        """
        leases = self.leases
        if id not in leases and (key := leases.deadlines.key_of(id)) is not None and (record := self.find(key)):
            ttl = ttl_of(record)
            leases.grant(id, ttl, max(self.time_ms + self.left_ms(record, self.time_ms) - 1000 * ttl, 0), b"", True)
            leases.attach(id, key)
            leases.deadlines.remove(id)
            self.delays.remove(id)
