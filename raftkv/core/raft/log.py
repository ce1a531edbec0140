"""The log as the algorithm sees it: entries that are durable, followed by entries that are not yet.

    1 ... previous | previous.index + 1 ..... durable_index | ............ last_index
    compacted      | in the store                           | in memory, until `persisted`

    previous.index <= committed_index <= last_index; entries up to committed_index never change.

`Log` reads the durable entries through `LogStore`, but does not write. The driver (the code that does the I/O, see
core.py) writes what `pending` returns, and then calls `Raft.advance`, which calls `persisted`.

Entries that a snapshot includes may be compacted, that is, deleted (Raft paper, section 7). The position of the last of
them, `previous`, stays known, because the consistency check of the next entry needs its term.

If the log lacks the last entry of a leader's snapshot, the snapshot replaces the whole log at once (`begin_install`).
The store still has the old log until the driver has installed the snapshot there (`end_install`). Until then, nothing
is read from the store.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from raftkv.core.raft.configuration import Configurations, decode_configuration
from raftkv.core.raft.types import NO_MEMBERS, ORIGIN, Configuration, Entry, LogPosition, SnapshotMeta, payload_bytes


class Compacted(IndexError):
    """The entry has been compacted: only a snapshot includes it."""


class InvariantBroken(Exception):
    """The algorithm is in a state that must never occur. The member has to stop, because it could lose data."""


class Diverged(InvariantBroken):
    """This member has committed entries that the leader lacks. This can happen only if another member has forgotten
    entries that it had acknowledged, without being able to notice the loss. This member has to stop, because it may
    hold the only copy."""

    def __init__(self, committed_index: int) -> None:
        super().__init__(f"holds committed entries, up to entry {committed_index}, that the other members lack")


class LogStore(Protocol):
    """The durable log, as the algorithm reads it. Indexes are inclusive."""

    @property
    def snapshot(self) -> SnapshotMeta | None:
        """The latest snapshot, which a restart loads; None: there is none. `last_index` is never below the index of the
        snapshot's last entry."""

    @property
    def has_damage(self) -> bool:
        """Whether the store has found damaged files, which a new snapshot is about to replace."""

    def previous(self) -> LogPosition:
        """The position before `first_index`; ORIGIN while nothing has been compacted."""

    def first_index(self) -> int:
        """The first entry that the store holds, or will hold: previous().index + 1."""

    def last_index(self) -> int:
        """The last durable entry; previous().index if there is none."""

    def term(self, index: int) -> int:
        """The term of the entry at `index`, which may be previous().index; 0 for index 0. Raises Compacted for a lower
        index, and IndexError beyond the log."""

    def entries(self, first: int, last: int, max_bytes: int) -> list[Entry]:
        """Entries first..last, cut off at max_bytes of payload, but at least one. Raises Compacted if `first` has been
        compacted, and StorageError if reading fails."""

    def log_bytes(self, first: int) -> int:
        """The approximate size of the entries from `first` on. first_index() <= first <= last_index() + 1."""

    def configurations(self) -> list[Entry]:
        """All CONFIGURATION entries in the store, in order. Raises StorageError if reading fails."""


def configuration_of(snapshot: SnapshotMeta, default: Configuration) -> Configuration:
    """The configuration as of a snapshot's last entry; `default` if the snapshot has none.

    A configuration without members counts as none. A member that was added does not know the founding members. So its
    snapshot has such a configuration if it ends before the log's first CONFIGURATION entry.
    """
    found = decode_configuration(snapshot.configuration) if snapshot.configuration else NO_MEMBERS
    return found if found.members else default


def configurations_of(store: LogStore, founding: Configuration) -> Configurations:
    """The configurations in a durable log; `founding` is valid until the first of them."""
    snapshot = store.snapshot
    if snapshot is None:
        configurations = Configurations(founding, store.previous().index)
    else:
        configurations = Configurations(configuration_of(snapshot, founding), snapshot.last.index)
    configurations.append(e for e in store.configurations() if e.index > configurations.latest_index)
    return configurations


def limit_size(entries: Iterable[Entry], max_bytes: int) -> list[Entry]:
    """The first entries, up to `max_bytes` of payload together, but at least one."""
    kept: list[Entry] = []
    size = 0
    for entry in entries:
        size += len(entry.payload)
        if kept and size > max_bytes:
            break
        kept.append(entry)
    return kept


class Log:
    def __init__(self, store: LogStore, committed_index: int, configuration: Configuration = NO_MEMBERS) -> None:
        """`configuration` is valid until the first one in the log or in the store's snapshot."""
        self._store = store
        self.configurations = configurations_of(store, configuration)
        self._tail: list[Entry] = []
        """The entries that are not durable yet. They replace any entries of the store with the same or a higher
        index."""
        self.installing: SnapshotMeta | None = None
        """A snapshot that the store has yet to install. Until then, the store's entries do not belong to this log."""
        self.on_event: Callable[..., None] = lambda kind, **details: None
        """Called for the events "truncation" and "configuration". In a member's log, this is `Member.report`."""
        self.committed_index = committed_index
        self.last_index = store.last_index()
        """The last entry, durable or not; `previous.index` if there is none."""
        if not store.previous().index <= committed_index <= store.last_index():
            held = f"{store.previous().index}..{store.last_index()}"
            raise InvariantBroken(f"commit index {committed_index} is not within the durable log ({held})")

    @property
    def previous(self) -> LogPosition:
        """The position before the first entry that has not been compacted."""
        installing = self.installing  # read once: threads without the replica's lock call this, too
        return self._store.previous() if installing is None else installing.last

    @property
    def snapshot(self) -> SnapshotMeta | None:
        return self.installing or self._store.snapshot

    @property
    def durable_index(self) -> int:
        """The last durable entry. Entries of the store that are about to be replaced do not count."""
        return self._tail[0].index - 1 if self._tail else self.last_index

    @property
    def last(self) -> LogPosition:
        """The position of the last entry, which elections compare (5.4.1)."""
        return self.position(self.last_index)

    @property
    def last_time_ms(self) -> int:
        """The log time (`Entry.time_ms`) of the last entry; 0 if there was never one."""
        last = self.last_index
        if last > self.previous.index:
            return self.entries(last, last, 0)[0].time_ms
        # Everything has been compacted, so the snapshot includes the last entry.
        return self.snapshot.time_ms if self.snapshot else 0

    def term(self, index: int) -> int:
        """The term of the entry at `index`; 0 for index 0. Raises Compacted before `previous`, and IndexError after the
        last entry."""
        if self._tail and index >= self._tail[0].index:
            return self._tail[index - self._tail[0].index].term
        if self.installing is None:
            return self._store.term(index)
        if index == self.installing.last.index:
            return self.installing.last.term
        raise Compacted(f"entry {index} of a log that begins after {self.installing.last.index}")

    def position(self, index: int) -> LogPosition:
        return LogPosition(self.term(index), index) if index else ORIGIN

    def holds(self, position: LogPosition) -> bool:
        """Whether the log has an entry with this index and term: the consistency check of AppendEntries (5.3).

        A position among the compacted entries matches unless its term is higher than that of the last compacted entry.
        These entries were committed, so every later leader has the same ones (5.4.3)."""
        if position.index < self.previous.index:
            return position.term <= self.previous.term
        return position.index <= self.last_index and self.term(position.index) == position.term

    def entries(self, first: int, last: int, max_bytes: int) -> list[Entry]:
        """Entries first..last, cut off at max_bytes of payload, but at least one."""
        if not 1 <= first <= last <= self.last_index:
            raise InvariantBroken(f"entries {first}..{last} asked of a log that ends at {self.last_index}")
        durable = self.durable_index
        found: list[Entry] = []
        if first <= durable:
            if first <= self.previous.index:
                raise Compacted(f"entry {first} asked of a log that begins after {self.previous.index}")
            found = self._store.entries(first, min(last, durable), max_bytes)
            if len(found) == last + 1 - first:
                return found
        start = first + len(found)
        if start <= durable:
            return found  # the store has reached the limit
        return limit_size(found + self._tail[start - durable - 1 : last - durable], max_bytes)

    def entries_unless_damaged(self, first: int, last: int, max_bytes: int) -> list[Entry]:
        """Like `entries`, but none if they can't be read from a damaged store."""
        try:
            return self.entries(first, last, max_bytes)
        except Exception:
            if self._store.has_damage:
                return []
            raise

    def bytes_after(self, index: int) -> int:
        """The approximate size of the entries after `index`, which is at least `previous.index`."""
        durable = self.durable_index
        stored = self._store.log_bytes(index + 1) if index < durable else 0
        return stored + payload_bytes(self._tail[max(index - durable, 0) :])

    def append(self, entries: Sequence[Entry]) -> None:
        """Add entries at the end. A leader does nothing else to its log (Leader Append-Only, 5.3)."""
        if entries[0].index != self.last_index + 1:
            raise InvariantBroken(f"entry {entries[0].index} does not follow the log's last, {self.last_index}")
        self._tail.extend(entries)
        self.last_index = entries[-1].index
        if self.configurations.append(entries):
            self._report_configurations(entries[0].index)

    def _report_configurations(self, first: int) -> None:
        for index, changes in self.configurations.changes_after(first - 1):
            self.on_event("configuration", index=index, **changes)

    def merge(self, entries: Sequence[Entry]) -> None:
        """Add a leader's entries, which follow an entry that this log holds.

        Entries are deleted only from the first conflict on: an entry with the same index, but another term (5.3). If
        there is no conflict, entries after the given ones stay, because a newer request may have added them.
        """
        for offset, entry in enumerate(entries):
            if entry.index > self.last_index:
                self.append(entries[offset:])
                return
            if not self.holds(entry.position) or self._has_another(entry):
                self._replace(entries[offset:])
                return

    def _has_another(self, entry: Entry) -> bool:
        """Whether this log's entry with the same index and term differs. This can happen only with two leaders in one
        term, which means that a voter has forgotten its vote. Without this check, the member would acknowledge an entry
        that it lacks."""
        if entry.index <= self.previous.index:
            return False
        [own] = self.entries(entry.index, entry.index, 0)
        return own.time_ms != entry.time_ms or own.payload != entry.payload

    def _replace(self, entries: Sequence[Entry]) -> None:
        """Replace everything from the first of these entries on. The store does the same when it writes them."""
        index = entries[0].index
        if index <= self.committed_index:
            raise Diverged(self.committed_index)
        self.on_event("truncation", first=index, last=self.last_index)
        self._tail = [*(entry for entry in self._tail if entry.index < index), *entries]
        self.last_index = entries[-1].index
        self.configurations.truncate(index)
        if self.configurations.append(entries):
            self._report_configurations(index)

    @property
    def committed_configuration(self) -> tuple[int, Configuration]:
        """The index of the entry or snapshot with the latest committed configuration, and that configuration. Safe from
        any thread."""
        committed_index = self.committed_index  # read first: a snapshot may replace both
        return self.configurations.committed(committed_index)

    @property
    def is_durable(self) -> bool:
        """Whether the store has the whole log: no entry is pending, and no snapshot has to be installed."""
        return not self._tail and self.installing is None

    def pending(self) -> list[Entry]:
        """The entries to write. They replace all entries of the store from the index of the first one on."""
        return list(self._tail)

    def persisted(self, entries: Sequence[Entry]) -> None:
        """Call this when the store has written these entries, which `pending` returned. They count as durable now."""
        if entries:
            if self._store.last_index() != entries[-1].index:
                raise InvariantBroken(f"the store ends at {self._store.last_index()}, not at {entries[-1].index}")
            self._tail = self._tail[len(entries) :]

    def begin_install(self, snapshot: SnapshotMeta) -> None:
        """Replace the whole log by a snapshot whose last entry this log does not hold. Any later entries of this log
        conflict with the leader's, so they are dropped, too (section 7)."""
        if snapshot.last.index <= self.committed_index:
            raise Diverged(self.committed_index)
        committed = self.configurations.at(self.committed_index)
        self.configurations = Configurations(configuration_of(snapshot, committed), snapshot.last.index)
        self._tail = []
        self.installing = snapshot
        self.committed_index = self.last_index = snapshot.last.index

    def end_install(self, snapshot: SnapshotMeta) -> None:
        if self._store.previous() != snapshot.last:
            raise InvariantBroken(f"the store begins after {self._store.previous()}, not after {snapshot.last}")
        self.installing = None

    def conflict(self, index: int) -> tuple[int, int]:
        """Describe the conflict if this log does not hold the leader's entry at `index`. Returns the term of this log's
        own entry at `index` and the first uncommitted index of that term, or 0 and the first missing index if this log
        ends before `index`. With this, the leader can skip a whole term with each request (5.3, end)."""
        if index > self.last_index:
            return 0, self.last_index + 1
        term = self.term(index)
        # Terms never decrease along a log, so bisection works. Up to the commit index nothing can conflict.
        start = self.committed_index + 1
        return term, start + bisect_left(range(start, index), term, key=self.term)

    def next_index_after(self, rejected_index: int, conflicting_term: int, conflicting_index: int) -> int:
        """The next index that a leader should try after a follower has reported a `conflict` (5.3, end): the one after
        the leader's last entry of the conflicting term, or `conflicting_index` if the leader has no such entry."""
        at_most = min(rejected_index, self.last_index)
        if conflicting_term:
            shared = self.last_index_of_term(conflicting_term, at_most)
            if shared:
                return min(shared + 1, at_most)
        return max(1, min(conflicting_index, at_most))

    def last_index_of_term(self, term: int, at_most: int) -> int:
        """The last index <= at_most whose entry has `term`; 0 if there is none from `previous` on."""
        first = self.previous.index
        if at_most < first:
            return 0
        found = bisect_right(range(first, min(at_most, self.last_index) + 1), term, key=self.term)
        index = first + found - 1
        return index if found and self.term(index) == term else 0
