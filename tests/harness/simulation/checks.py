"""Checks the cluster's invariants at every step.

Each member checks its own invariants (raft/invariants.py). These checks compare members with one another, and with what
they had before a crash (Raft paper, figure 3). A check looks only at what the step has changed.

The checks keep what each `Storage` claims to have made durable. The claim itself is checked at the next start, against
what the disk really holds.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from raftkv.common.protocol.operations import Code, Operation
from raftkv.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
)
from raftkv.core.raft.types import Entry, EntryKind, HardState, SnapshotMeta
from raftkv.core.state.entries import parts_of
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.record import KEY_OVERHEAD_BYTES, ttl_of
from raftkv.core.state.snapshot_format import decode
from raftkv.core.state.text_commands import parse_text
from raftkv.core.storage.interface import LogStorage
from tests.harness.simulation.calls import describe, describe_entry, logged_batch
from tests.harness.simulation.etcd.committed import REWRITTEN
from tests.harness.simulation.leader_checks import LeaderChecks
from tests.harness.simulation.observed_members import UnfinishedAdoption, UnfinishedPersist, View
from tests.harness.simulation.world import Violation
from tests.support.machines import digest_of, record_of

_TAKES_AND_ACKS: Final = (Code.TAKE_JOB, Code.TAKE_ANY_JOB, Code.ACK_JOB)
_DEADLINE_BYTES = 40
_LEASE_BYTES: Final = 8
"""What the name of its lease adds to a key."""


class Checks(LeaderChecks):
    # ---- the disk ----------------------------------------------------------------------------------------------------

    def persisting(
        self, member: int, hard_state: HardState | None, entries: Sequence[Entry], commit_index: int
    ) -> None:
        """The member begins to make this durable."""
        view = self._views[member]
        if view.replica is not None and commit_index > len(self.committed):
            self._check_commit(member, view, view.replica)  # it is remembered with the entries
        view.under_way = UnfinishedPersist(hard_state, list(entries), commit_index, view.hard_state.term)

    def persisted(self, member: int) -> None:
        """The member claims that it is durable."""
        view = self._views[member]
        persist, view.under_way = view.under_way, None
        assert isinstance(persist, UnfinishedPersist)
        if persist.hard_state is not None:
            self._remember_hard_state(member, view, persist.hard_state)
        if persist.entries:
            self._remember_entries(member, view, persist)

    def marking(self, member: int, index: int) -> None:
        """The member begins to write this index to its commit mark."""
        view = self._views[member]
        assert view.replica is not None
        if index > len(self.committed):
            self._check_commit(member, view, view.replica)
        if index > len(view.durable):
            raise Violation(f"n{member} marks entry {index} as committed before it is durable")
        view.commit_marked = max(view.commit_marked, index)

    def adopting(self, member: int, meta: SnapshotMeta, content: bytes, is_repair: bool = False) -> None:
        """The member begins to use this snapshot for restarts. `is_repair`: it replaces a damaged file."""
        self._check_snapshot(member, meta, content, is_repair)
        view = self._views[member]
        view.under_way = UnfinishedAdoption(meta.last, view.durable)

    def installing(self, member: int, meta: SnapshotMeta, content: bytes) -> None:
        """The member begins to install a leader's snapshot."""
        self._check_snapshot(member, meta, content)
        view, index = self._views[member], meta.last.index
        if index <= view.commit_index:
            raise Violation(f"n{member} installs a snapshot up to {index}, but has committed up to {view.commit_index}")
        view.under_way = UnfinishedAdoption(meta.last, self.committed[:index])
        self._world.count("storage", "snapshots installed")

    def _check_snapshot(self, member: int, meta: SnapshotMeta, content: bytes, is_repair: bool = False) -> None:
        view, last = self._views[member], meta.last
        if last.index > len(self.committed) or self.committed[last.index - 1].term != last.term:
            raise Violation(f"n{member} adopts a snapshot up to {last}, which was never committed")
        if last.index < view.snapshot_index or (last.index == view.snapshot_index and not is_repair):
            raise Violation(f"n{member} adopts a snapshot up to {last} after one up to entry {view.snapshot_index}")
        found, state = decode(_InMemory(content))
        if found != meta:
            raise Violation(f"n{member} adopts a snapshot of {found} as one of {meta}")
        machine = StateMachine()
        machine.restore(state)
        self.compare(member, machine)

    def installed(self, member: int) -> None:
        """The member claims that it has installed the snapshot."""
        view = self._views[member]
        self._take_snapshot(view)
        view.applied_index = view.snapshot_index
        self._world.tell(f"n{member}", f"has installed the state after entry {view.snapshot_index}")

    def _take_snapshot(self, view: View) -> None:
        begun, view.under_way = view.under_way, None
        assert isinstance(begun, UnfinishedAdoption)
        view.snapshot_index, view.durable = begun.last.index, begun.log

    def adopted(self, member: int, first_index: int) -> None:
        """The member claims that restarts will use the snapshot."""
        view = self._views[member]
        self._take_snapshot(view)
        self._world.count("storage", "snapshots adopted")
        if first_index > 1:
            self._world.count("storage", "snapshots adopted, of a log that begins later than with entry 1")
        self._world.tell(f"n{member}", f"has saved its state after entry {view.snapshot_index}")

    def _remember_hard_state(self, member: int, view: View, new: HardState) -> None:
        old = view.hard_state
        if new.term < old.term:
            raise Violation(f"n{member}'s durable state goes back from {old} to {new}")
        if new.voted_for:
            self._vote(member, new.term, new.voted_for)
        view.hard_state = new

    def _remember_entries(self, member: int, view: View, persist: UnfinishedPersist) -> None:
        entries, log = persist.entries, view.durable
        first = entries[0].index
        replaced = log[first - 1 :]
        del log[first - 1 :]
        for entry in entries:
            self._match(member, log[-1].term if log else 0, entry)
            log.append(entry)
        view.commit_remembered = min(persist.commit_index, len(log))
        if replaced and not view.is_behind_itself:
            self._check_truncation(member, view, replaced, persist.term_before)

    def _check_truncation(self, member: int, view: View, replaced: Sequence[Entry], term_before: int) -> None:
        """Check that committed entries stay. The exception is a member that hears an earlier leader late: it has
        acknowledged them to no later leader, so they were committed without it, and it can't know that they are."""
        log = view.durable
        self._world.count("storage", "truncations")
        if self._world.is_traced:
            self._world.tell(f"n{member}", f"replaces its entries from {replaced[0].index} to {replaced[-1].index}")
        for entry in replaced:
            if entry.index > len(self.committed) or self.committed[entry.index - 1].term != entry.term:
                break
            if entry.index > len(log) or (term := log[entry.index - 1].term) != entry.term:
                committed_in = self.committed_in.get(entry.index, entry.term)
                if entry.index <= len(log) and max(term, term_before) < committed_in and self._is_kept(entry):
                    self._world.count("storage", "committed entries dropped for a leader of before")
                    break
                raise Violation(f"n{member} drops the committed entry {describe_entry(entry)}")
        for other, leader in self._views.items():
            if leader.leads_term != view.hard_state.term or leader.matches.get(member, 0) <= len(log):
                continue
            if leader.replica is None or self._meant(leader.replica.raft.configuration, member) is view:
                raise Violation(f"n{member} drops entries that n{other}, the leader of its term, counts on")

    def _match(self, member: int, previous_term: int, entry: Entry) -> None:
        """Log Matching: entries with the same index and term are equal, and so are the entries before them, which were
        checked earlier."""
        known = self.entries.setdefault((entry.index, entry.term), (previous_term, entry))
        if known[0] != previous_term or (known[1] is not entry and known[1] != entry):
            raise Violation(
                f"n{member} has {describe_entry(entry)} after one of term {previous_term}, "
                f"another member has {describe_entry(known[1])} after one of term {known[0]} (Log Matching)"
            )

    def recovered(self, member: int, storage: LogStorage) -> None:
        """Check what a start has found on the disk: all that was durable, and nothing that was never written."""
        view, first, last = self._views[member], storage.first_index(), storage.last_index()
        found = storage.entries(first, last, 1 << 60) if first <= last else []
        snapshot_index = storage.snapshot.last.index if storage.snapshot else 0
        if first > snapshot_index + 1:
            raise Violation(f"n{member} has a snapshot up to {snapshot_index}, and a log from {first} on")
        if first > 1 and storage.previous() != self.committed[first - 2].position:
            raise Violation(f"n{member} has forgotten {storage.previous()}, not {self.committed[first - 2].position}")
        possible = self._possible(view)
        if not any(
            (storage.hard_state, snapshot_index, found) == (state, snapshot, log[first - 1 :])
            and max(snapshot, commit) <= storage.commit_index <= max(snapshot, commit, view.commit_marked)
            for state, snapshot, commit, log in possible
        ):
            expected = " or ".join(
                f"{state}, snapshot to {snapshot}, log to {len(log)}, commit {commit}"
                for state, snapshot, commit, log in possible
            )
            raise Violation(
                f"n{member} recovers {storage.hard_state}, snapshot to {snapshot_index}, log from {first} to {last}, "
                f"commit {storage.commit_index}, but what it made durable was {expected}"
            )
        if storage.commit_index > len(self.committed):
            raise Violation(f"n{member} recovers commit index {storage.commit_index}, which was never committed")
        # The start has synced what it found, so that is durable now.
        self._finish(member, view, storage, last)

    def _possible(self, view: View) -> list[tuple[HardState, int, int, list[Entry]]]:
        """What a start may find: hard state, snapshot index, commit index, log."""
        begun, snapshot, commit, log = view.under_way, view.snapshot_index, view.commit_remembered, view.durable
        possible = [(view.hard_state, snapshot, commit, log)]
        if isinstance(begun, UnfinishedAdoption):
            possible.append((view.hard_state, begun.last.index, commit, begun.log))
        elif begun is not None:
            hard_state = begun.hard_state or view.hard_state
            possible.append((hard_state, snapshot, commit, log))
            if begun.entries:
                log = [*log[: begun.entries[0].index - 1], *begun.entries]
                possible.append((hard_state, snapshot, min(begun.commit_index, len(log)), log))
        return possible

    def _finish(self, member: int, view: View, storage: LogStorage, last: int) -> None:
        begun = view.under_way
        if (
            isinstance(begun, UnfinishedAdoption)
            and storage.snapshot is not None
            and storage.snapshot.last == begun.last
        ):
            self._take_snapshot(view)
        view.under_way = None
        if isinstance(begun, UnfinishedPersist):
            if storage.hard_state != view.hard_state:
                self._remember_hard_state(member, view, storage.hard_state)
            entries = begun.entries
            if entries and last == entries[-1].index and storage.term(last) == entries[-1].term:
                self._remember_entries(member, view, begun)

    # ---- messages ----------------------------------------------------------------------------------------------------

    def sending(self, member: int, message: Message) -> None:
        """Check that what a message depends on is durable."""
        view = self._views[member]
        if not (isinstance(message, RequestVote | RequestVoteReply) and message.pre_vote) and (
            message.term > view.hard_state.term
        ):
            raise Violation(f"n{member} sends before its term is durable: {describe(message)}")
        if isinstance(message, RequestVoteReply) and message.granted and not message.pre_vote:
            self._vote(member, message.term, message.recipient)
            # A later term may have begun in the same round, which also rules out another vote in this one.
            durable = view.hard_state
            if durable.term == message.term and durable.voted_for != message.recipient:
                raise Violation(f"n{member} grants a vote that is not durable: {describe(message)}")
        # In a later term, which may have begun in the same round, its leader may have replaced these entries.
        same_term = message.term == view.hard_state.term
        if (
            isinstance(message, AppendEntriesReply | InstallSnapshotReply)
            and message.success
            and same_term
            and message.match_index > len(view.durable)
        ):
            raise Violation(f"n{member} acknowledges what is not durable: {describe(message)}")
        if isinstance(message, AppendEntriesReply | InstallSnapshotReply) and view.is_excused:
            self._notice_deposed_leader(member, message.recipient, message.term)
        if isinstance(message, TimeoutNow):
            self._released.add((member, message.term))
            lease = view.replica.raft.lease if view.replica is not None else None
            if lease is not None:
                raise Violation(f"n{member} tells n{message.recipient} to take over, and still holds a lease")
        if (
            isinstance(message, AppendEntries | InstallSnapshot)
            and self._leaders.setdefault(message.term, member) != member
        ):
            raise Violation(
                f"n{member} acts as leader of term {message.term}, which n{self._leaders[message.term]} leads"
            )

    def _notice_deposed_leader(self, member: int, leader: int, term: int) -> None:
        replica = self._views[leader].replica
        is_over = any(term < before.term for before in self._views[member].forgotten)
        if is_over and replica is not None and replica.leads(term):
            self.broke_promise(f"n{member} follows n{leader} in term {term}, which it knew to be over")

    # ---- the state machine -------------------------------------------------------------------------------------------

    def applied(self, member: int, entry: Entry, machine: StateMachine, revision_before: int) -> None:
        """Check an applied entry: it is the same on every member, with the same effect."""
        view, index = self._views[member], entry.index
        if self._world.is_traced:
            self._world.tell(f"n{member}", f"applies {describe_entry(entry)}")
        if view.replica is not None and index != view.applied_index + 1:
            raise Violation(f"n{member} applies entry {index} after entry {view.applied_index}")
        view.applied_index = index
        if index > len(self.committed):
            # It was committed in this round, which is not checked yet.
            assert view.replica is not None
            self._check_commit(member, view, view.replica)
        if entry != self.committed[index - 1]:
            committed = describe_entry(self.committed[index - 1])
            raise Violation(
                f"n{member} applies {describe_entry(entry)}, but another {committed} (State Machine Safety)"
            )
        if index > self._executed_to:
            self._executed_to = index
            if entry.kind is EntryKind.GROUP:
                self._world.count("storage", "groups of writes")
                if any(operation.code in _TAKES_AND_ACKS for operation in _operations(entry)):
                    self._world.count("storage", "groups that take or acknowledge jobs")
            if self.committed_changes is not None:
                self.committed_changes.apply(entry)
            self._check_executed(entry, machine, revision_before)
        self._check_size(member, machine)
        self.compare(member, machine)

    def _check_size(self, member: int, machine: StateMachine) -> None:
        records = {key: record_of(machine, key) for key in machine.all_keys()}
        size = sum(
            len(key) + len(record.value) + KEY_OVERHEAD_BYTES + (_LEASE_BYTES if record.lease else 0)
            for key, record in records.items()
            if record
        )
        size += sum(_DEADLINE_BYTES - _LEASE_BYTES for record in machine.find_all([*records]) if ttl_of(record))
        if machine.state_bytes != size:
            raise Violation(f"n{member} counts {machine.state_bytes} bytes of state, and has {size}")
        # The limit may have been lowered below the size, but then the state must not grow.
        self._sizes[machine.applied_index] = size
        if 0 < machine.max_state_bytes < size > self._sizes.get(machine.applied_index - 1, 0):
            raise Violation(f"n{member}'s state of {size} bytes is larger than {machine.max_state_bytes}")

    def _check_executed(self, entry: Entry, machine: StateMachine, revision_before: int) -> None:
        """Check that no client's write is applied twice. It was applied now if its value has been there since this
        entry."""
        for operation in _operations(entry):
            record = record_of(machine, operation.key) if operation.value else None
            if operation.key.startswith(REWRITTEN):
                continue
            if record is not None and record.value == operation.value and record.mod_revision > revision_before:
                earlier = self._executed.setdefault(operation.value, entry.index)
                if earlier != entry.index:
                    raise Violation(
                        f"{operation.value!r} is written by entry {earlier} and by entry {entry.index} again"
                    )

    def restored(self, member: int, machine: StateMachine) -> None:
        """The member has loaded a snapshot."""
        self.compare(member, machine)

    def compare(self, member: int, machine: StateMachine) -> None:
        """Check that the same entries have led to the same state on every member."""
        digest = digest_of(machine)
        if self.digests.setdefault(machine.applied_index, digest) != digest:
            raise Violation(f"n{member}'s state after entry {machine.applied_index} is not that of the others")


@dataclass(frozen=True, slots=True)
class _InMemory:
    """A snapshot in the form that `decode` reads."""

    content: bytes
    name: str = "a snapshot"

    @property
    def size(self) -> int:
        return len(self.content)

    def read(self, offset: int, length: int) -> bytes:
        return self.content[offset : offset + length]


def _operations(entry: Entry) -> Sequence[Operation]:
    match entry.kind:
        case EntryKind.TEXT:
            return [parse_text(entry.payload.decode())]
        case EntryKind.GROUP:
            return [operation for part in parts_of(entry) for operation in _operations(part)]
        case EntryKind.BATCH:
            return logged_batch(entry.payload).operations
    return []
