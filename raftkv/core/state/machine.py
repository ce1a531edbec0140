"""The state machine: applies the log's entries to the keys and to the clients' sessions.

`apply` depends on the state and the entry alone, so members that have applied the same log have the same state. Time
comes from the log (`Entry.time_ms`), and so do the limits (from NO_OP and SETTINGS entries) and the ids of sessions
(from positions in the log). No result depends on hashes, which differ between processes. An entry that can't be decoded
gets an error as its result. If `apply` raised instead, every member would fail at this entry at every start.

Sessions are in the order of their last use. Log time never goes back, so the expired sessions are at the front, and so
is the one to evict if there are too many. Writes of an unknown session are refused, because it is no longer known
whether they were applied before.
"""

from collections import OrderedDict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import (
    DONE,
    GUARDED,
    NEED_HISTORY,
    Code,
    Fields,
    Malformed,
    Result,
    Status,
    has_any,
)
from raftkv.common.protocol.versions import (
    DEADLINES_VERSION,
    GUARDS_VERSION,
    LIMITS_VERSION,
    ORDER_VERSION,
    QUEUES_VERSION,
    STATE_VERSION,
)
from raftkv.compiling import mypyc_attr
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.state.auth.auth import Auth
from raftkv.core.state.coordination.guards import Execute, GuardedBatch
from raftkv.core.state.coordination.queues import settle_orders
from raftkv.core.state.copy_on_write_dict import PARTS, ShardedDict
from raftkv.core.state.deadlines.clock import NEW_CLOCK, Clock, decode_clock_entry
from raftkv.core.state.deadlines.expiry import apply_clock_entry, sweep
from raftkv.core.state.entries import UNCHECKED, decode_writes, parts_of
from raftkv.core.state.etcd.leases import LeaseRecord, Leases, decode_renewals
from raftkv.core.state.history import History
from raftkv.core.state.hooks import NO_HOOKS, Hooks
from raftkv.core.state.operations import execute_batch, recall
from raftkv.core.state.pauses import in_pieces
from raftkv.core.state.profiles import Profiles, Schemes, with_announced, without_removed
from raftkv.core.state.quotas.quota import QuotaRecord
from raftkv.core.state.revision_times import RevisionTimes, with_time
from raftkv.core.state.sessions import SessionRecord, consecutive_numbers
from raftkv.core.state.store import MALFORMED, Alarm, Store
from raftkv.core.state.term_settings import TermSettings, decode_settings, decode_version
from raftkv.core.state.term_starts import TermStarts, with_start
from raftkv.core.storage.interface import OtherVersion

BEFORE_SETTINGS: Final = TermSettings(cluster_id=b"", max_sessions=0, session_timeout_ms=0, max_unanswered=0)
"""The settings that apply until the log provides some. They allow no sessions. All members must use the same ones, so
no later version may change them.
"""

_POSITIONS_PER_ENTRY: Final = 1 << 16
"""A session's id is the index of the entry that opened it, times this number, plus the operation's position in the
batch. So ids are unique, and fit into a u64 up to index 2**48."""

_SESSION_UNKNOWN: Final = Result(Status.SESSION_UNKNOWN)
_SEQUENCE_STALE: Final = Result(Status.SEQUENCE_STALE)
_TOO_MANY_UNANSWERED: Final = Result(Status.TOO_MANY_UNANSWERED)
_UNCHECKED: Final = Result(Status.FAILED, errors.USER_EMPTY.number)
_OUTDATED: Final = Result(Status.FAILED, errors.OLD_AUTH_REVISION.number)
# Plain ints, because a comparison with a member of an Enum takes as long as looking up a key in the store.
_OPEN_SESSION: Final = int(Code.OPEN_SESSION)
_CLOSE_SESSION: Final = int(Code.CLOSE_SESSION)


@dataclass(frozen=True, slots=True)
class FrozenState:
    """The whole replicated state after the entry at `applied_index`: the content of a snapshot. It does not change
    until `thaw`."""

    applied_index: int
    applied_term: int
    time_ms: int
    revision: int
    cluster_id: bytes
    settings: TermSettings
    state_bytes: int
    records: ShardedDict
    sessions: Sequence[tuple[int, SessionRecord]]
    """(id, session) in the order of their last use."""
    history: History
    leases: Mapping[int, LeaseRecord]
    alarms: frozenset[Alarm]
    auth: Auth
    cluster_version: int = 0
    term_starts: TermStarts = ()
    has_renewals: bool = False
    profiles: Profiles = field(default_factory=dict)
    schemes: Schemes = field(default_factory=dict)
    revision_times: RevisionTimes = ()
    clock: Clock = NEW_CLOCK
    quotas: tuple[QuotaRecord, ...] = ()
    ancestors: tuple[bytes, ...] = ()
    """As in `Identity`. No entry changes them: snapshots carry them to later members and into backups."""

    @property
    def total_bytes(self) -> int:
        """The size of the keys and the history."""
        return self.state_bytes + self.history.size


def require_known_version(version: int, where: str) -> None:
    if version > STATE_VERSION:
        raise OtherVersion(where, f"state machine {version}, known here are versions 1 to {STATE_VERSION}")


@mypyc_attr(allow_interpreted_subclasses=True)
class StateMachine(Store):
    """Keys and sessions after the log's entries up to `applied_index`."""

    def __init__(self, hooks: Hooks = NO_HOOKS) -> None:
        super().__init__(hooks)
        self._auth_changed = hooks.auth_changed
        self._session_observer = hooks.session_observer
        self.applied_index = 0
        self.applied_term = 0
        self.term_starts: TermStarts = ()
        self.ancestors: tuple[bytes, ...] = ()
        self.cluster_id = b""
        """The cluster's id, from the first settings in the log; b"" until then."""
        self.profiles: Profiles = {}
        self.schemes: Schemes = {}
        """Replaced as a whole, so any thread may read it."""
        self.revision_times: RevisionTimes = ()
        """The times of sampled revisions, from which the ages of jobs are computed. Kept only while there are jobs."""
        self.largest_bytes = 0
        """The highest `total_bytes` so far. The node lowers it when it returns the memory of a deletion to the system.
        Not part of the replicated state."""
        self._settings = BEFORE_SETTINGS
        self._sessions: OrderedDict[int, SessionRecord] = OrderedDict()

    def apply(self, entry: Entry) -> list[Result]:
        """Apply the log's next entry, and return the results of its operations.

        Raises AssertionError if the entry is out of order, and OtherVersion if it records a later version of the state
        machine: this program would not know the operations that may follow. No other payload makes it raise.
        """
        assert entry.index == self.applied_index + 1, f"entry {entry.index} after {self.applied_index}"
        assert entry.term >= self.applied_term, f"term {entry.term} after {self.applied_term}"
        self.time_ms = max(self.time_ms, entry.time_ms)
        if entry.kind in (EntryKind.NO_OP, EntryKind.SETTINGS):
            self._adopt_settings(entry.payload)
            self._advance_clock(entry)
        elif entry.kind is EntryKind.CONFIGURATION and self.profiles:
            self.profiles = without_removed(self.profiles, entry.payload)
        self._drop_sessions()
        self.jobs.handed_out = 0
        if self.jobs.turns:
            self.jobs.turns = {}
        before = self.revision
        results = self._apply_operations(entry)
        if self.jobs.orphans:  # the ordering keys of jobs that have expired outside of an operation
            settle_orders(self)
        if self.quotas.all:
            self.quotas.finish_entry(self)
        self.activity.job_outcomes.changes.clear()  # as in `execute_batch`
        if self.revision != before and self.cluster_version >= QUEUES_VERSION:
            self.revision_times = with_time(self.revision_times, before + 1, self.time_ms) if self.jobs.queues else ()
        if self.leases.emptied or self.leases.replaced:
            self.leases.drop_emptied()
        self._limit_history()
        if (size := self.total_bytes) > self.largest_bytes:
            self.largest_bytes = size
        if entry.term != self.applied_term:
            self.term_starts = with_start(self.term_starts, entry)
        # Set these last: a thread that reads this index without the lock must also see all effects of the entry.
        self.applied_term = entry.term
        self.applied_index = entry.index
        return results

    @property
    def total_bytes(self) -> int:
        """The size of the keys and the history."""
        return self.state_bytes + self.history.size

    # ---- snapshots ---------------------------------------------------------------------------------------------------

    @property
    def can_freeze(self) -> bool:
        """Whether all keys that were written since the last `freeze` are merged into the state that was frozen. Only
        then is another `freeze` allowed."""
        return self._records.is_merged

    def freeze(self) -> FrozenState:
        """Return the current state, which any thread may read until `thaw`. The keys and the history are not copied,
        so the time hardly depends on their size. The sessions are copied, but their number is limited."""
        sessions = [(key, session.copy()) for key, session in self._sessions.items()]
        return FrozenState(
            self.applied_index,
            self.applied_term,
            self.time_ms,
            self.revision,
            self.cluster_id,
            self._settings,
            self.state_bytes,
            self._records.freeze(),
            sessions,
            self.history.copy(),
            self.leases.frozen(),
            frozenset(self.alarms),
            self.auth,
            self.cluster_version,
            self.term_starts,
            self.has_renewals,
            self.profiles,
            self.schemes,
            self.revision_times,
            self.clock,
            self.quotas.records(),
            self.ancestors,
        )

    def thaw(self) -> None:
        """Allow changes of the frozen state. The thread that got it from `freeze` must not read it any more."""
        self._records.thaw()

    def merge(self, count: int) -> None:
        """After `thaw`: merge up to `count` of the keys that were written since `freeze` into the state that was
        frozen. All must be merged before the next `freeze`."""
        self._records.merge(count)

    def shrink_tables(self) -> None:
        """Free the memory that the tables of the keys have kept after a large deletion."""
        for number in range(PARTS):
            self._records.shrink_part(number)
            self.pause()

    def restore(self, state: FrozenState) -> None:
        """Replace the whole state by one from a snapshot. The caller must not use `state` afterwards."""
        self.cluster_version = state.cluster_version
        self.restore_keys(state.records, state.revision, state.state_bytes, state.history, Leases(state.leases))
        self.largest_bytes = max(self.largest_bytes, self.total_bytes)
        self.jobs.finish_restore(state.time_ms)
        self.tickets.finish_restore(state.time_ms)
        self.quotas.restore(self, state.quotas)
        self.alarms = set(state.alarms)
        self.auth = state.auth
        self.has_renewals = state.has_renewals
        self.profiles = state.profiles
        self.schemes = state.schemes
        self.revision_times = state.revision_times
        self._sessions = OrderedDict(state.sessions)
        self.time_ms = state.time_ms
        self.clock = state.clock
        self.cluster_id = state.cluster_id
        self._use_settings(state.settings)
        self.term_starts = state.term_starts
        self.ancestors = state.ancestors
        self.applied_term = state.applied_term
        self.applied_index = state.applied_index
        if (observer := self._session_observer()) is not None:
            observer.missed()
        self._auth_changed()

    def _adopt_settings(self, payload: bytes) -> None:
        version = decode_version(payload)
        require_known_version(version, "the cluster's log")
        self.cluster_version = max(self.cluster_version, version)
        if self.cluster_version >= ORDER_VERSION:
            self.jobs.enable_control_keys()
        if self.cluster_version >= LIMITS_VERSION:
            self.jobs.enable_limits()
        self.profiles, self.schemes = with_announced(self.profiles, self.schemes, payload)
        try:
            settings = decode_settings(payload)
        except Malformed:
            return  # a NO-OP is empty if the leader's `Config` has no settings, as in tests
        if self.etcd_api_enabled and not settings.max_history_changes:
            # A leader's first entry never has the limits of the history (term_settings.py), so the present ones stay.
            kept = self._settings
            settings = replace(
                settings, max_history_changes=kept.max_history_changes, max_history_bytes=kept.max_history_bytes
            )
        elif settings.max_history_changes and not self.etcd_api_enabled and self.revision:
            # The history begins here. A client may ask for the changes of the oldest readable revision. The changes of
            # the current revision were not kept, so a new revision without changes becomes the oldest one.
            self.revision += 1
            self.history.clear(self.revision)
        self._use_settings(settings)
        self.cluster_id = self.cluster_id or settings.cluster_id

    def _advance_clock(self, entry: Entry) -> None:
        if entry.kind is EntryKind.NO_OP:
            self.clock = self.clock.at_new_term(self.time_ms, self.revision)
        elif self.cluster_version >= DEADLINES_VERSION and (decoded := decode_clock_entry(entry.payload)) is not None:
            apply_clock_entry(self, decoded)

    def _use_settings(self, settings: TermSettings) -> None:
        self._settings = settings
        self.max_state_bytes = settings.max_state_bytes

    @property
    def session_count(self) -> int:
        return len(self._sessions)

    @property
    def max_unanswered(self) -> int:
        return self._settings.max_unanswered

    @property
    def history_limits(self) -> tuple[int, int]:
        """The most changes and bytes in the history; (0, 0) while there is no history."""
        return self._settings.max_history_changes, self._settings.max_history_bytes

    @property
    def etcd_api_enabled(self) -> bool:
        """Whether the history has begun, which the requests of etcd's API need."""
        return self._settings.max_history_changes > 0

    def _limit_history(self) -> None:
        limits = self._settings
        if limits.max_history_changes:
            self.history.trim(limits.max_history_changes, limits.max_history_bytes, self.before_compaction)
        elif len(self.history):
            self.history.clear(self.revision)

    def _drop_sessions(self) -> None:
        """Drop expired sessions, and the least recently used ones if there are too many."""
        sessions = self._sessions
        limits = self._settings
        while sessions:
            idle_ms = self.time_ms - next(iter(sessions.values())).last_active_ms
            if idle_ms <= limits.session_timeout_ms and len(sessions) <= limits.max_sessions:
                return
            sessions.popitem(last=False)

    def _apply_operations(self, entry: Entry) -> list[Result]:
        try:
            if entry.kind is EntryKind.GROUP:
                return [result for part in parts_of(entry) for result in self._apply_operations(part)]
            if entry.kind is EntryKind.RENEWALS:
                self._renew_leases(entry.payload)
                return []
            if entry.kind in (EntryKind.NO_OP, EntryKind.CONFIGURATION, EntryKind.SETTINGS):
                return []
            auth_revision, guards, session, lowest_pending, codes, operations = decode_writes(entry)
        except Malformed, UnicodeDecodeError:
            return [MALFORMED]
        if not self.etcd_api_enabled and has_any(codes, NEED_HISTORY):
            return [MALFORMED]
        if guards is not None and self.cluster_version < GUARDS_VERSION:
            return [MALFORMED]
        execute: Execute
        if self.auth.enabled and auth_revision == UNCHECKED:
            execute = partial(self._refuse, _UNCHECKED)
        elif self.auth.enabled and auth_revision < self.auth.restricted_at:
            execute = partial(self._refuse, _OUTDATED)
        else:
            execute = self._execute if auth_revision == UNCHECKED else partial(self._execute, is_checked=True)
            if guards:
                execute = GuardedBatch(self, guards, execute).execute
        if session:
            observer = self._session_observer()
            if observer is not None and observer.session != session:
                observer = None
            self.needs_responses = self.needs_responses or observer is not None
            results = self._apply_in_session(session, lowest_pending, codes, operations, execute)
            if observer is not None:
                numbered = [(each[4], result) for each, result in zip(operations, results, strict=True)]
                observer.applied(session, numbered)
            return results
        if _OPEN_SESSION not in codes:
            return execute(codes, operations)
        return [
            self._open_session(entry.index, position)
            if operation[0] == _OPEN_SESSION
            else execute(codes, [operation])[0]
            for position, operation in enumerate(operations)
        ]

    def _renew_leases(self, payload: bytes) -> None:
        # The log's first RENEWALS entry renews all leases, since their earlier renewals were not logged.
        ids = decode_renewals(payload) if self.has_renewals else [*self.leases]
        for some in in_pieces(list(ids), self.pause):
            for id in some:
                if id not in self.leases:
                    self.reap_lease(id)
                    self.make_lease(id)
                self.leases.renew(id, self.time_ms)
        self.has_renewals = True

    def _execute(self, codes: bytes, operations: list[Fields], is_checked: bool = False) -> list[Result]:
        if not self.has_renewals and has_any(codes, GUARDED):
            # Before the first renewals, a snapshot would not record which leases end with their keys.
            self._renew_leases(b"")
        self._delete_overdue(operations)
        before = self.auth
        self.is_checked = is_checked
        results = execute_batch(self, codes, operations)
        if self.auth is not before:
            self._auth_changed()
        return results

    def _delete_overdue(self, operations: list[Fields]) -> None:
        if self.may_have_overdue:
            sweep(self, len(operations))  # so keys are deleted as fast as they are written, even between clock entries
            for operation in operations if self.may_have_overdue else ():
                self.reap(operation[1])
            if self.jobs.orphans:
                settle_orders(self)

    def _refuse(self, result: Result, _: bytes, operations: list[Fields]) -> list[Result]:
        return [result] * len(operations)

    def _open_session(self, index: int, position: int) -> Result:
        if position >= _POSITIONS_PER_ENTRY:
            return MALFORMED
        session_id = index * _POSITIONS_PER_ENTRY + position
        self._sessions[session_id] = SessionRecord(last_active_ms=self.time_ms)
        self._drop_sessions()
        return Result(Status.DONE, session_id)

    def _apply_in_session(
        self, session_id: int, lowest_pending: int, codes: bytes, operations: list[Fields], execute: Execute
    ) -> list[Result]:
        """Apply the operations that were not applied before. The others get their first result again."""
        session = self._sessions.get(session_id)
        if session is None:
            return [_SESSION_UNKNOWN] * len(operations)
        self._sessions.move_to_end(session_id)
        session.last_active_ms = self.time_ms
        session.forget_below(lowest_pending)
        lowest_pending = session.lowest_pending
        # The limit applies to the sequence numbers, not to the count of results. Otherwise the results of later
        # operations could reach the limit, and the lowest pending one would be refused for ever.
        end = lowest_pending + self._settings.max_unanswered
        row = consecutive_numbers(operations)
        are_new = lowest_pending <= row.start and row.stop <= end and session.has_none_of(row)
        if are_new and _CLOSE_SESSION not in codes:
            # The usual case. The loop below would have the same outcome, more slowly.
            results = execute(codes, operations)
            session.keep(row, results)
            return results
        results = []
        for operation in operations:
            code = operation[0]
            sequence = operation[4]
            result = session.result_of(sequence)
            if result is None:
                if code == _CLOSE_SESSION:
                    del self._sessions[session_id]
                    return [*results, DONE] + [_SESSION_UNKNOWN] * (len(operations) - len(results) - 1)
                if sequence < lowest_pending:
                    result = _SEQUENCE_STALE
                elif sequence >= end:
                    result = _TOO_MANY_UNANSWERED
                else:
                    [result] = execute(codes, [operation])
                    session.results[sequence] = result.without_response()
            else:
                result = recall(self, operation, result)
            results.append(result)
        return results
