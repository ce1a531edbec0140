"""Joins the algorithm, the storage and the state machine of one member.

A `Replica` passes inputs to the Raft algorithm. The algorithm returns a `Ready`: what to store, send and apply. The
replica carries this out in the order that makes it safe. It has no threads, clock or network, so that a node and the
simulator run the same code.
"""

import heapq
import math
import random
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from raftkv.common.protocol.operations import Operation
from raftkv.common.protocol.versions import GROUPS_VERSION
from raftkv.compiling import mypyc_attr
from raftkv.core.raft import catch_up, core, durability, incarnations, stalls
from raftkv.core.raft.configuration import ChangeRefused
from raftkv.core.raft.log import Diverged, InvariantBroken
from raftkv.core.raft.member import ROLE_NAMES, Leader
from raftkv.core.raft.messages import AppendEntries, AppendEntriesReply, Durability, Message, Stall
from raftkv.core.raft.transfer import TargetBehind, TransferRefused, require_log
from raftkv.core.raft.types import NO_MEMBERS, NOT_CAUGHT_UP, Config, Configuration, Entry, EntryKind, SnapshotMeta
from raftkv.core.replica.groups import grouped
from raftkv.core.replica.inputs import (
    Applied,
    ConfigurationChange,
    DirectoryLost,
    FollowerWaits,
    Housekeeping,
    Input,
    LocalQuery,
    NotLeader,
    NotTransferred,
    Paused,
    Query,
    Reachable,
    Refused,
    ReplicaCaller,
    SeemsStopped,
    Served,
    SnapshotReceived,
    SnapshotRequest,
    Transferred,
    TransferRequest,
    Unknown,
    Unreachable,
    Wake,
    Write,
    respond_not_leader,
)
from raftkv.core.replica.intake import Intake
from raftkv.core.replica.saving import Saver, SnapshotFailed, SnapshotSaved
from raftkv.core.replica.snapshots import SnapshotPolicy, Snapshots
from raftkv.core.replica.timekeeper import ReadAfterExpiry, Timekeeper, WallClocks
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import Contents
from raftkv.core.state.store import Found
from raftkv.core.state.term_starts import has_another_term_at, show_two_leaders
from raftkv.core.storage.interface import LogStorage, MustRestart

_WALL_TIME_INTERVAL_S: Final = 0.005
"""The interval at which rounds that serve no reads sample the wall clock. This shortens a lease by up to the same time.
"""
_LOST: Final = Durability.LOST  # cached, because reading a member of an Enum calls a function


@dataclass(frozen=True, slots=True)
class ReplicaStatus:
    role: str
    term: int
    leader_id: int
    commit_index: int
    applied_index: int
    last_log_index: int
    serving: bool
    log_syncs: int = 0
    """How often entries have been made durable since the start."""
    first_log_index: int = 1
    """The index of the first entry in the log; if the log is empty, of the next entry."""
    snapshot_index: int = 0
    """The last entry that the latest snapshot includes; 0: there is none."""
    configuration: Configuration = NO_MEMBERS
    is_removed: bool = False
    is_removal_committed: bool = False
    """Whether this member's removal is committed. Until it is, a new leader may still undo it."""
    committed_configuration: tuple[int, Configuration] = (0, NO_MEMBERS)
    """The index of the entry or snapshot with the latest committed configuration, and that configuration."""
    has_vote: bool = True
    """Whether this member, with its present data directory, is a voter of `configuration`."""
    wiped: frozenset[int] = frozenset()
    """The voters that have lost their data, and have not got their votes back yet."""
    lease_wait_ms: int = 0
    """How long this leader still has to wait for the end of an earlier leader's lease, as of its last input."""
    log_time_ms: int = 0
    """The log time (`Entry.time_ms`) of this leader, as of its last input; 0 if it does not lead."""
    has_caught_up: bool = True
    """Whether this member has caught up with a leader's commit index at least once since its data directory was new."""
    is_stalled: bool = False
    """Whether a write to the disk has run for seconds. node/monitors/disk_monitor.py sets this field and the next."""
    is_hung: bool = False
    """Whether the cluster has advanced during that stall."""
    replication_stall: Stall = Stall.NONE
    """Whether replication is stalled: the leader's heartbeats arrive, but its entries do not reach this member or a
    quorum.
    """
    has_lost_directory: bool = False
    reads: str = ""
    """How this member serves reads when it leads: "lease" or "quorum". `reads_reason` says why."""
    reads_reason: str = ""

    def membership_of(self, member: int) -> str:
        """A member's part in the latest configuration of this log: voter, learner or none."""
        if member in self.configuration.voters:
            return "voter"
        return "learner" if member in self.configuration.learners else "none"


def _ignore() -> None: ...


@mypyc_attr(allow_interpreted_subclasses=True)
class Replica:
    """One member. Only the thread that holds the replica's lock (node/replica_lock.py) may call its methods, unless
    they say otherwise."""

    def __init__(
        self,
        configuration: Configuration,
        me: int,
        config: Config,
        storage: LogStorage,
        machine: StateMachine,
        rng: random.Random,
        now: float,
        send: Callable[[Message], None],
        note: Callable[[str], None],
        policy: SnapshotPolicy,
        saver: Saver,
        index_reached: Callable[[], None] = _ignore,
        state_replaced: Callable[[], None] = _ignore,
        wall_clocks: WallClocks = dict,
        cpu_time: Callable[[], float] = float,
        expects_history: bool = False,
        wall_time: Callable[[], float] = float,
    ) -> None:
        """`machine` has loaded the storage's snapshot (`load_snapshot`) and has applied the log up to
        `storage.commit_index` (`LogStorage.replay`). `note` adds a line to the node's log. For `index_reached` and
        `state_replaced` see the methods of `Comparison`. `cpu_time` returns the calling thread's CPU time. For
        `expects_history` see `Intake`. `wall_time` reads this machine's wall clock."""
        if machine.applied_index != storage.commit_index:
            raise ValueError(f"applied index {machine.applied_index} differs from commit index {storage.commit_index}")
        self.machine = machine
        identity = storage.identity
        self.raft = core.Raft(
            config,
            me,
            configuration,
            storage,
            storage.hard_state,
            storage.commit_index,
            rng,
            now,
            identity.joined,
            identity.incarnation,
            knows_cluster=bool(identity.cluster_id),
        )
        self.raft.recover(identity.removed_by, identity.caught_up_at)
        self._is_catching_up = self.raft.caught_up_at == NOT_CAUGHT_UP
        self._snapshots = Snapshots(policy, storage, machine, self.raft, saver, note)
        self.intake = Intake(self.raft, machine, self._snapshots.headroom, expects_history)
        self.deadline = self.intake.deadline
        """A function that returns when to call `run_round` next, if there is no input before."""
        self._timekeeper = Timekeeper(self.raft, machine, wall_clocks)
        self._storage = storage
        self._damage = storage.damage
        self.send = send
        """Sends a message to another member. In a node, this is `Outbox.send` (node/outbox.py)."""
        self.cpu_time = cpu_time
        self.wall_time = wall_time
        self._wall_time_due = -math.inf
        self._note = note
        self._writers: dict[int, tuple[int, ReplicaCaller]] = {}
        """Log index -> (term, caller). All have the same term, because a leader that steps down responds to all of
        them."""
        self._readers: dict[int, Query] = {}
        """Token -> query. The algorithm returns the token when the query may be served."""
        self._local_readers: list[tuple[int, int, LocalQuery]] = []
        """A heap of (index, number, query): the query waits until the entry at `index` is applied."""
        self._received: list[SnapshotReceived] = []
        """Received snapshots. The next Ready says which of them to install."""
        self._saved: list[SnapshotSaved] = []
        """This member's own snapshots, which the next round adopts."""
        self._wants_housekeeping = False
        self._next_token = 1
        self._transfer: TransferRequest | None = None
        """The leadership transfer in progress, with the target that the algorithm has chosen."""
        self._log_syncs = 0
        self.awaited_index = 0
        self._index_reached = index_reached
        self._state_replaced = state_replaced

    @property
    def snapshots(self) -> Snapshots:
        return self._snapshots

    def status(self) -> ReplicaStatus:
        """Return the member's status. Safe from any thread, but without the lock, the values may come from slightly
        different moments."""
        raft = self.raft
        role = raft.role
        config = raft.config
        lease_wait = max(role.serve_from - raft.now, 0.0) if isinstance(role, Leader) else 0.0
        return ReplicaStatus(
            role=ROLE_NAMES[type(role)],
            term=raft.current_term,
            leader_id=raft.leader_id,
            commit_index=raft.committed_index,
            applied_index=self.machine.applied_index,
            last_log_index=raft.log.last_index,
            serving=raft.is_serving,
            log_syncs=self._log_syncs,
            first_log_index=self._storage.first_index(),
            snapshot_index=self._storage.snapshot.last.index if self._storage.snapshot else 0,
            configuration=raft.configuration,
            is_removed=raft.is_removed,
            is_removal_committed=raft.is_removal_committed,
            committed_configuration=raft.log.committed_configuration,
            has_vote=raft.has_vote,
            wiped=incarnations.wiped(raft),
            lease_wait_ms=math.ceil(lease_wait * 1000),
            log_time_ms=role.log_time(raft.now) if isinstance(role, Leader) else 0,
            has_caught_up=self.machine.applied_index >= raft.caught_up_at,
            replication_stall=stalls.known_stall(raft),
            has_lost_directory=raft.has_lost_directory,
            reads="lease" if config.lease_duration else "quorum",
            reads_reason=config.lease_reason,
        )

    # ---- inputs ------------------------------------------------------------------------------------------------------

    def run_round(self, inputs: Iterable[Input], now: float) -> bool:
        """Process the inputs that `intake` has admitted, and carry out one Ready, with one write to the disk for all.

        Returns whether another round has to follow at once. If `raft.is_sync_deferred`, that round gets no inputs. If
        this raises StorageError or InvariantBroken, the member has to stop without sending anything more.
        """
        while self._saved:
            self._snapshots.saved(self._saved.pop(0))
        # Process inputs before timeouts: after a stall, the inputs may include the messages whose absence would cause a
        # timeout.
        self.step(grouped(inputs) if self._may_group() else inputs, now)
        if self.raft.is_sync_deferred:
            self.raft.resume(now)
        else:
            self.raft.tick(now)
        self._timekeeper.keep_time(now)
        awaited_history = False
        if self.intake.blocked or self.intake.paused_until:
            self.step(self.intake.unblock(now), now)
            awaited_history = self.intake.awaits_history()
        ready = self.raft.ready()
        is_more = False
        if ready is not None:
            self._carry_out(ready)
            self._snapshots.after_round(ready.committed, now)
            if ready.committed and (self.machine.leases.deadlines.count or self.machine.quotas.has_work):
                self._timekeeper.keep_time(self.raft.now)
            is_more = self.raft.has_ready() or (awaited_history and not self.intake.awaits_history())
        if self.raft.is_sync_deferred or self._saved:
            return True
        if self._wants_housekeeping:
            self._wants_housekeeping = False
            self._snapshots.keep_house(now)
        if self._damage.is_pending:
            is_more = self._snapshots.repair(now) or is_more
        return is_more or (bool(self._snapshots.requests) and self._snapshots.work_for_requests(now))

    def step(self, inputs: Iterable[Input], now: float) -> None:
        """Process inputs, but leave the resulting Ready to the next round. Unless the next round follows at once, pass
        only messages for which `Raft.can_wait` is true."""
        if now >= self._wall_time_due:
            self._wall_time_due = now + _WALL_TIME_INTERVAL_S
            self.raft.note_wall_time(self.wall_time())
        for item in inputs:
            process = _PROCESSED_BY.get(type(item))
            if process is None:
                self.raft.step(item, now)  # type: ignore[arg-type]  # all others are messages
                continue
            try:
                process(self, item, now)
            except core.NotLeaderError as error:
                respond_not_leader(item, error.leader_id)

    def serve_reads(self, queries: Iterable[Input], now: float) -> None:
        """Process inputs for which `is_read` is true, and serve those that need no further round. Call this while
        `raft.is_sync_deferred`, so that the reads that have arrived during the last round do not wait for the sync."""
        self.step(queries, now)
        for token in self.raft.release_reads():
            self._serve(self._readers.pop(token))

    def heartbeat_during_apply(self, heartbeats: list[AppendEntries], now: float) -> None:
        """Process inputs for which `Raft.is_heartbeat` is true, and send heartbeats, in a pause of a long round."""
        self.raft.note_wall_time(self.wall_time())
        self._send_all(self.raft.heartbeat_during_apply(heartbeats, now))

    def _process_housekeeping(self, item: Housekeeping, now: float) -> None:
        # Leave the work to the end of the round: another input of this round may have begun to replace the log.
        self._wants_housekeeping = True

    def _process_saved(self, item: SnapshotSaved, now: float) -> None:
        if self.raft.disk_speed.is_slow:
            # Leave the snapshot to the next round. Adopting it takes five syncs, and reads under the lease can go on
            # meanwhile only if this round's commits have been applied.
            self._saved.append(item)
        else:
            self._snapshots.saved(item)

    def _process_snapshot(self, item: SnapshotReceived, now: float) -> None:
        log = self.raft.log
        state = item.state
        committed = log.position(log.committed_index)
        last = item.message.snapshot.last.index
        lacks_committed = committed.index <= last and has_another_term_at(state.term_starts, committed)
        if lacks_committed or show_two_leaders(self.machine.term_starts, state.term_starts):
            raise Diverged(log.committed_index)
        self._received.append(item)
        self.raft.step(item.message, now)

    def _process_write(self, write: Write, now: float) -> None:
        if not write.caller.is_waiting():
            write.caller.respond(NotLeader(self.raft.leader_id))
            return
        if self.intake.blocks(write):
            return
        role = self.raft.role
        if isinstance(role, Leader) and role.durability is _LOST and write.proposal.kind is not EntryKind.SETTINGS:
            write.caller.respond(Refused(durability.NO_MAJORITY, try_again=True))
            return
        self._timekeeper.keep_time(now)
        position = self.raft.propose(write.proposal, now)
        self._writers[position.index] = (position.term, write.caller)

    def _may_group(self) -> bool:
        """Whether writes may be joined into groups now. They may not while the intake holds writes back or is paused,
        since a caller may give up while its write is held.
        """
        machine = self.machine
        is_holding = self.intake.blocked or self.intake.paused_until
        return machine.cluster_version >= GROUPS_VERSION and machine.revision > 0 and not is_holding

    def _process_follower_waits(self, item: FollowerWaits, now: float) -> None:
        self.raft.follower_waits(item.peer, now)
        self.intake.blocks(item)  # if so, it is processed again after the blocked writes

    def _process_change(self, item: ConfigurationChange, now: float) -> None:
        try:
            position = self.raft.change_configuration(item.change, now)
        except ChangeRefused as refusal:
            item.caller.respond(Refused(str(refusal), refusal.try_again))
        else:
            self._writers[position.index] = (position.term, item.caller)

    def _process_query(self, query: Query, now: float) -> None:
        token = self._next_token
        self._next_token += 1
        self.raft.note_wall_time(self.wall_time())
        self.raft.read(token, now, query.confirmed_in)
        self._readers[token] = query

    def _process_local_query(self, query: LocalQuery, now: float) -> None:
        if query.index <= self.machine.applied_index:
            query.caller.respond(Served(query.read(self.machine)))
        else:
            number = self._next_token
            self._next_token += 1
            heapq.heappush(self._local_readers, (query.index, number, query))

    def _process_transfer(self, request: TransferRequest, now: float) -> None:
        try:
            if request.can_wait:
                require_log(self.raft, request.target)
            target = self.raft.transfer(request.target, now, request.by_operator)
        except TransferRefused as error:
            request.respond(NotTransferred(str(error), was_refused=True, is_behind=isinstance(error, TargetBehind)))
        else:
            self._transfer = TransferRequest(target, request.respond)

    # ---- output ------------------------------------------------------------------------------------------------------

    def _carry_out(self, ready: core.Ready) -> None:
        """Carry out the steps of `Ready`, in their order."""
        for note in ready.notes:
            self._note(note)
        if ready.urgent:
            self._send_all(ready.urgent)
        self._persist(ready)
        self.raft.advance(ready)
        if ready.messages:
            self._send_all(ready.messages)
        if ready.committed:
            self._storage.mark_committed(ready.committed[-1].index)
            began = self.cpu_time()
            for entry in ready.committed:
                self._apply(entry)
            self.machine.activity.apply_cpu_s += self.cpu_time() - began
        if self._local_readers:
            self._serve_local_readers()
        for token in ready.reads:
            self._serve(self._readers.pop(token))
        for token in ready.lost_reads:
            self._readers.pop(token).caller.respond(NotLeader(self.raft.leader_id))
        if self._writers and not self.leads(next(iter(self._writers.values()))[0]):
            self._abandon_writers("leadership was lost before the write was committed")
        if self._transfer is not None:
            self._respond_to_transfer(self._transfer)

    def _send_all(self, messages: Sequence[Message]) -> None:
        for message in messages:
            if self.intake.throttled and isinstance(message, AppendEntriesReply):
                # Report the throttling, or the leader would assume that its entries were lost (raft/stalls.py).
                message = replace(message, is_busy=True)
            self.send(message)

    def _serve(self, query: Query) -> None:
        machine = self.machine
        now = self.raft.now
        overdue: list[int] = []
        if machine.leases.deadlines.count:
            records = [*map(machine.find, query.keys), *map(machine.find_by_deadline, query.deadlines)]
            overdue = self._timekeeper.overdue(records, now)
        if not overdue:
            query.caller.respond(Served(query.read(machine)))
            return
        try:
            position = self._timekeeper.propose_deletion(overdue, now)
        except core.NotLeaderError as error:
            query.caller.respond(NotLeader(error.leader_id))
        else:
            self._writers[position.index] = (position.term, ReadAfterExpiry(query, machine))

    def _serve_local_readers(self) -> None:
        while self._local_readers and self._local_readers[0][0] <= self.machine.applied_index:
            _, _, query = heapq.heappop(self._local_readers)
            query.caller.respond(Served(query.read(self.machine)))

    def _persist(self, ready: core.Ready) -> None:
        if self._is_catching_up:
            self._persist_catch_up()
        hard_state = ready.hard_state
        if ready.snapshot is not None:
            if hard_state is not None:
                # Store the term first, so that a crash in between can't leave a log whose last term is above the stored
                # term.
                self._storage.persist(hard_state, [], self._storage.commit_index)
                hard_state = None
            self._install(ready.snapshot)
        if hard_state is not None or ready.entries:
            self._storage.persist(hard_state, ready.entries, ready.commit_index)
            self._log_syncs += bool(ready.entries)
        received, self._received = self._received, []
        for item in received:
            item.writer.discard()

    def _persist_catch_up(self) -> None:
        identity = self._storage.identity
        index = catch_up.to_store(self.raft, identity.caught_up_at)
        if index != identity.caught_up_at:
            self._storage.change_identity(replace(identity, caught_up_at=index))
        self._is_catching_up = self.raft.caught_up_at == NOT_CAUGHT_UP

    def _install(self, snapshot: SnapshotMeta) -> None:
        """Replace the log and the state machine's state by a received snapshot."""
        received = next((item for item in self._received if item.message.snapshot == snapshot), None)
        if received is None:
            raise InvariantBroken(
                f"the snapshot up to {snapshot.last.index} was not received, so it can't be installed"
            )
        self._received.remove(received)
        self._storage.install_snapshot(snapshot, received.writer)
        if isinstance(received.state, Contents):
            # The reply has not been sent, so this is like a crash at this point.
            raise MustRestart("has stored the leader's snapshot, and lacks the memory to load it beside its old state")
        self.machine.restore(received.state)
        self._snapshots.installed()
        self._state_replaced()

    def _apply(self, entry: Entry) -> None:
        self.machine.needs_responses = entry.index in self._writers
        results = self.machine.apply(entry)
        if entry.index == self.awaited_index:
            self._index_reached()
        term, caller = self._writers.pop(entry.index, (0, None))
        if caller is None:
            return
        if term != entry.term:
            caller.respond(Unknown(f"another leader's entry has taken the write's place at index {entry.index}"))
        elif entry.index <= self.raft.unstored_index and entry.kind is not EntryKind.SETTINGS:
            caller.respond(Unknown(durability.NO_MAJORITY))
        else:
            caller.respond(Applied(results))

    def _respond_to_transfer(self, request: TransferRequest) -> None:
        """Respond to the request once the transfer has ended and a leader is known."""
        raft = self.raft
        if not raft.leader_id or raft.is_transferring:
            return
        self._transfer = None
        if raft.leader_id != raft.id:
            request.respond(Transferred(raft.leader_id))
        else:
            reason = f"node {request.target} has not taken over in time, node {raft.id} goes on leading"
            progress = raft.role.progress.get(request.target) if isinstance(raft.role, Leader) else None
            is_behind = progress is not None and progress.backlog > 0
            request.respond(NotTransferred(reason, was_refused=False, is_behind=is_behind))

    def leads(self, term: int) -> bool:
        """Whether this member is the leader of that term. Safe from any thread."""
        return self.raft.current_term == term and self.raft.leader_id == self.raft.id

    def refuses_writes(self) -> bool:
        """Whether no majority can store a write (raft/durability.py). Only the members' own settings and clock entries
        are proposed then. Safe from any thread."""
        return durability.refuses_writes(self.raft)

    def abandon(self, reason: str) -> None:
        """Respond to all callers that still wait. Call this once the member has stopped."""
        self._abandon_writers(reason)
        self.intake.abandon()
        self._snapshots.refuse_requests(reason)
        readers, self._readers = self._readers, {}
        for query in readers.values():
            query.caller.respond(NotLeader(0))
        local_readers, self._local_readers = self._local_readers, []
        for _, _, local_query in local_readers:
            local_query.caller.respond(NotLeader(0))
        transfer, self._transfer = self._transfer, None
        if transfer is not None:
            transfer.respond(Unknown(reason))

    def _abandon_writers(self, reason: str) -> None:
        """Respond with Unknown to all callers with writes: these may still be committed."""
        writers, self._writers = self._writers, {}
        for _, caller in writers.values():
            caller.respond(Unknown(reason))

    # ---- without the replica's lock ----------------------------------------------------------------------------------

    def read_without_lock(
        self, keys: Sequence[bytes], clock: Callable[[], float], confirmed_in: int = 0
    ) -> Found | None:
        """Read keys at the leader. This needs a valid lease, or a term in `confirmed_in`. With `confirmed_in`, the
        caller may use the result only after a quorum has confirmed that term for this read. Returns None if the read is
        not possible now, in which case the caller must send a `Query`. Safe from any thread.

        Each key is read by itself, not all of them atomically. As with `StateMachine.find_each`, the last keys are
        missing if all values together would exceed MAX_READ_BYTES.
        """
        raft = self.raft
        term = confirmed_in or self._term_of_lease(clock)
        if not term:
            return None
        transaction_count = self.machine.transaction_count
        # The result must include everything that was committed when the read arrived.
        if self.machine.applied_index < raft.log.committed_index:
            return None
        found = self.machine.find_each(keys)
        if self.machine.has_renewals and self._timekeeper.overdue(found.records, clock()):
            return None
        if self.machine.transaction_count != transaction_count:
            return None  # the transaction may have deleted a key and not put it again yet
        # Check again: this thread may have been suspended, and the member may have stepped down meanwhile.
        if confirmed_in:
            quorum = raft.read_quorum
            return found if quorum is not None and quorum.term == term else None
        lease = raft.lease
        return found if lease is not None and lease.term == term and lease.is_valid(clock(), self.wall_time()) else None

    def _term_of_lease(self, clock: Callable[[], float]) -> int:
        """The term of the leader's lease; 0 if it has none, or if that has ended by the monotonic clock."""
        lease = self.raft.lease
        return lease.term if lease is not None and clock() < lease.until else 0

    def read_with_revision(
        self, key: bytes, clock: Callable[[], float], confirmed_in: int = 0
    ) -> tuple[bytes | None, int] | None:
        """Like `read_without_lock`, but return one key's record, and the revision at which the key had it."""
        applied_index = self.machine.applied_index
        found = self.read_without_lock((key,), clock, confirmed_in)
        revision = self.machine.revision
        # An entry is committed before it is applied, so the same index shows that the state has not begun to change.
        if found is None or self.raft.log.committed_index != applied_index:
            return None
        return found.records[0], revision

    def lacks_space_for(self, operation: Operation) -> bool:
        """Whether this member leads, and the operation would fail now for lack of space. Then the caller may respond
        with NO_SPACE without proposing the operation. Safe from any thread."""
        raft = self.raft
        applied_index = self.machine.applied_index
        if not raft.is_serving or applied_index < raft.committed_index or self.machine.has_space_for(operation):
            return False
        # If an entry was applied meanwhile, `has_space_for` may have read the key before it, and the size after.
        return raft.committed_index == applied_index


_PROCESSED_BY: Final[dict[type[Input], Callable[[Replica, Any, float], None]]] = {
    Write: Replica._process_write,
    Query: Replica._process_query,
    LocalQuery: Replica._process_local_query,
    ConfigurationChange: Replica._process_change,
    TransferRequest: Replica._process_transfer,
    Unreachable: lambda replica, item, now: replica.raft.unreachable(item.peer, now),
    Reachable: lambda replica, item, now: replica.raft.reachable(item.peer, now),
    FollowerWaits: Replica._process_follower_waits,
    SeemsStopped: lambda replica, item, now: replica.raft.seems_stopped(item.peer, now),
    Paused: lambda replica, item, now: replica.raft.was_paused(item.seconds, now),
    DirectoryLost: lambda replica, item, now: replica.raft.lost_directory(now),
    Wake: lambda replica, item, now: None,
    Housekeeping: Replica._process_housekeeping,
    SnapshotReceived: Replica._process_snapshot,
    SnapshotRequest: lambda replica, item, now: replica._snapshots.request(item),
    SnapshotSaved: Replica._process_saved,
    SnapshotFailed: lambda replica, item, now: replica._snapshots.failed(item, now),
}
"""The function that processes each type of input. Messages are not listed: they go to `Raft.step`."""
