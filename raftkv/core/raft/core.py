"""`Raft`, the algorithm's interface to its driver.

`Raft` does no I/O and has no clock, threads or randomness of its own. The driver (`raftkv.core.replica`, or a test)
calls one or more of its inputs: `step` (a message has arrived), `tick` (time has passed), `propose`, `read`,
`change_configuration`, `transfer`, `unreachable`, `was_paused` or `seems_stopped`. Then it carries out what `ready`
returns, until that is None, and reports with `carried_out` how long that took. During long work of its own, it calls
`heartbeat_during_apply`. Further inputs pass on what the driver has measured, or has learned about the cluster. The
driver may read a member's state, but changes it only through the methods of `Raft`.

The rest of the algorithm consists of functions on a `Member`: elections.py, replication.py, reads.py, transfer.py,
priority.py, stalls.py, reachability.py, durability.py, configuration_change.py, incarnations.py, founders.py and
catch_up.py. Numbers in comments are sections of the Raft paper, unless they say "dissertation".
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field, replace
from typing import Any, Final

from raftkv.core.raft import (
    catch_up,
    configuration_change,
    durability,
    elections,
    incarnations,
    priority,
    reachability,
    reads,
    replication,
    stalls,
    transfer,
)
from raftkv.core.raft.configuration import Change
from raftkv.core.raft.invariants import check_state, check_transition
from raftkv.core.raft.log import InvariantBroken
from raftkv.core.raft.member import Candidate, Follower, Leader, Member
from raftkv.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
    TimeoutNowReply,
)
from raftkv.core.raft.tracker.confirmation import Confirmation
from raftkv.core.raft.tracker.own_delays import Delay
from raftkv.core.raft.tracker.timeout import AdaptiveTimeout
from raftkv.core.raft.types import Entry, HardState, LogPosition, Proposal, SnapshotMeta, payload_bytes

_VOTERS_SYNC: Final = 1.5
"""The time that a candidate allows for the voters' syncs, as a multiple of its own sync time, since sync times vary."""


@dataclass(slots=True)
class Ready:
    """What the driver has to do now, in this order:

    1. Send `urgent`.
    2. Make durable: `hard_state`; then `snapshot`, which replaces the log and the state machine; then `entries`.
    3. Call `advance`. Before that, the algorithm treats none of it as durable.
    4. Send `messages`.
    5. Apply `committed`.
    6. Respond to the clients whose entries have been applied, and serve the `reads`.

    So a crash loses nothing that a message or a response depends on.

    A leader with a slow disk may leave its new entries to a later Ready, so that steps 5 and 6 do not wait for their
    sync (`Raft.is_sync_deferred`).
    """

    urgent: list[AppendEntries | InstallSnapshot] = field(default_factory=list)
    """The messages that need not wait for this member's own disk (see `Raft.ready`)."""
    hard_state: HardState | None = None
    """The hard state to store; None if it has not changed."""
    snapshot: SnapshotMeta | None = None
    """A snapshot to install; the driver has received it with an InstallSnapshot."""
    entries: list[Entry] = field(default_factory=list)
    """The entries to store. They replace all entries in the durable log from the first one's index on."""
    commit_index: int = 0
    """The commit index, which is never above the last index that is durable after step 2. The driver may store it with
    the entries, but need not."""
    messages: list[Message] = field(default_factory=list)
    committed: list[Entry] = field(default_factory=list)
    reads: list[int] = field(default_factory=list)
    """The tokens of the reads to serve."""
    lost_reads: list[int] = field(default_factory=list)
    """The tokens of reads that this member can't serve, because it is no longer the leader."""
    notes: list[str] = field(default_factory=list)
    """Lines for the node's own log."""


class NotLeaderError(Exception):
    """This member is not the leader, or is transferring its leadership. Nothing has been done."""

    def __init__(self, leader_id: int) -> None:
        super().__init__(f"not the leader; the leader is {leader_id or 'not known'}")
        self.leader_id = leader_id
        """The probable leader; 0: not known."""


class Raft(Member):
    """One member of the cluster. Only one thread at a time may call it; `can_wait` and the properties are
    exceptions."""

    _outstanding: Ready | None = None
    """What `ready` has returned and `advance` has not confirmed yet."""
    _has_synced = False
    """Whether the last Ready had anything to make durable."""
    _longest_step = 0.0
    """The longest time between two calls of `heartbeat_during_apply` for the last Ready. The first interval includes
    the sync."""
    is_sync_deferred = False
    """Whether the last Ready has left new entries unsynced, although it may have sent them. The driver then has to go
    on with `resume` and `ready`, and must not call `step`: the replies to those entries have to wait for the sync."""
    _deferred_at = 0.0

    # ---- inputs ------------------------------------------------------------------------------------------------------

    def step(self, message: Message, now: float) -> None:
        """Process a message from a peer. Every request gets one reply, even if the sender is not a member, because this
        member's configuration may be out of date (dissertation, 4.1).
        """
        self._begin_input(now)
        if message.sender in (0, self.id) or message.recipient != self.id:
            raise ValueError(f"message from {message.sender} to {message.recipient} reached member {self.id}")
        if self.is_sync_deferred:
            raise InvariantBroken("a message between sending entries and syncing them")
        if message.term == self.hard_state.term or self._settle_term(message):
            _HANDLERS[type(message)](self, message)

    def tick(self, now: float) -> None:
        """Do what is due by now, such as an election or heartbeats. The driver calls this at `deadline()`; an earlier
        call does no harm."""
        self._begin_input(now)
        role = self.role
        if isinstance(role, Leader):
            self._tick_leader(role)
        elif self.now >= role.election_deadline:
            elections.time_out(self)

    def resume(self, now: float) -> None:
        """Advance the time without any timeout. Call this in place of `tick` while `is_sync_deferred`. The time until
        now does not count as part of the sync. Nothing times out, since the replies that would prevent it have to
        wait."""
        self._begin_input(now)

    def deadline(self) -> float:
        """When to call `tick` next, if there is no other input before."""
        role = self.role
        if not isinstance(role, Leader):
            return role.election_deadline
        deadline = min(role.heartbeat_due, role.quorum_first.check_at)
        if role.serve_from > self.now:
            deadline = min(deadline, role.serve_from)
        if role.transfer is not None:
            deadline = min(deadline, role.transfer.deadline)
        return deadline

    def propose(self, proposal: Proposal, now: float) -> LogPosition:
        """Append an entry to the leader's log. Raises NotLeaderError, also during a leadership transfer: the target
        could not catch up with a growing log (dissertation, 3.10)."""
        self._begin_input(now)
        leader = self._require_leader()
        if leader.transfer is not None:
            raise NotLeaderError(leader.transfer.target)
        index = self.log.last_index + 1
        time_ms = leader.log_time(self.now)
        entry = Entry(index, self.hard_state.term, proposal.kind, proposal.payload, time_ms)
        self.log.append([entry])
        if leader.quorum_first.delayed:
            leader.quorum_first.appended(index, len(entry.payload), self.now)
        return LogPosition(entry.term, index)

    def read(self, token: int, now: float, confirmed_in: int = 0) -> None:
        """Begin a linearizable read. `Ready.reads` returns its token when it can be served, or `Ready.lost_reads` if
        this member loses its leadership first. `confirmed_in` is the term in which a quorum has confirmed this leader
        since the read arrived, if any. Raises NotLeaderError."""
        self._begin_input(now)
        reads.accept_read(self, self._require_leader(), token, confirmed_in)

    def confirmation(self) -> Confirmation:
        """Respond to a leader that asks for a confirmation. This changes nothing, and is safe from any thread."""
        return reads.confirmation_of(self)

    def change_configuration(self, change: Change, now: float) -> LogPosition:
        """Append the changed configuration, which is in force from now on. Raises NotLeaderError, or ChangeRefused."""
        self._begin_input(now)
        return configuration_change.change_configuration(self, self._require_leader(), change)

    def transfer(self, target: int, now: float, by_operator: bool = False) -> int:
        """Begin to transfer the leadership to `target`, or to the most up-to-date voter if that is 0. Returns the
        target. Raises NotLeaderError, or TransferRefused. The transfer has ended when `is_transferring` is false. After
        an operator's transfer, the new leader ignores priorities for `Config.transfer_hold`. A transfer that has
        neither an operator nor a target comes from a leader that is stopping. Only that kind may go to a voter with a
        backlog."""
        self._begin_input(now)
        is_forced = not target and not by_operator
        return transfer.begin_transfer(self, self._require_leader(), target, by_operator, is_forced)

    def unreachable(self, peer: int, now: float) -> None:
        """Call this when a call to the peer has failed. Requests in flight may be lost, so a leader sends their entries
        again once the peer responds to a heartbeat."""
        self._begin_input(now)
        if isinstance(self.role, Leader) and peer in self.role.progress:
            self.role.progress[peer].call_failed()
            self.role.progress[peer].failed_at = self.now
            if self.role.transfer is not None and self.role.transfer.target == peer:
                transfer.lose_target(self, self.role, self.role.transfer)
            if peer in self.configuration.voters - self.role.quorum_first.delayed:
                self.role.quorum_first.send_to_all()

    def reachable(self, peer: int, now: float) -> None:
        """Call this when a peer has been heard from after a failed call. A leader then sends its next heartbeats at
        once, so that the peer catches up sooner. This is only a hint."""
        self._begin_input(now)
        if isinstance(self.role, Leader) and peer in self.role.progress:
            replication.begin_round(self, self.role)

    def follower_waits(self, peer: int, now: float) -> None:
        """Call this when a client of the peer waits for what the leader's log has now, for example for a forwarded
        write. This is only a hint: it decides when the peer gets the entries and learns that they are committed."""
        self._begin_input(now)
        if isinstance(self.role, Leader):
            replication.follower_waits(self, self.role, peer)

    def seems_stopped(self, peer: int, now: float) -> None:
        """Call this when the peer's process seems to have ended: its connections are closed, and its port refuses new
        ones. If the peer is the leader, the next election begins earlier. This is only a hint: a leader that still
        sends heartbeats stays the leader."""
        self._begin_input(now)
        if isinstance(self.role, Follower) and self.role.leader_id == peer:
            elections.replace_stopped_leader(self, self.role)

    def was_paused(self, seconds: float, now: float) -> None:
        """Call this when the process could not run for longer than a heartbeat interval. This is only a hint: a leader
        that is paused again and again transfers its leadership."""
        self._begin_input(now)
        self.own_delays.add_pause(Delay(seconds, self.now, self.log.last_index))

    def lost_directory(self, now: float) -> None:
        """Call this when the member's data directory has been deleted (durability.py)."""
        self._begin_input(now)
        self.has_lost_directory = True
        if isinstance(self.role, Leader):
            durability.review_durability(self, self.role)

    def measured_round_trip(self, peer: int, seconds: float) -> None:
        """Call this with the round-trip time to the peer. The timeouts that depend on this peer allow for it."""
        self.round_trips[peer] = seconds

    def measured_delivery(self, peer: int, has_progress: bool, allowance: float) -> None:
        """Call this about once a second, so that a leader does not take a slow link for a stall (stalls.py).

        `has_progress`: whether bytes of entries or of a snapshot have arrived at the peer since the last call, or
        something other than the link holds them up. `allowance`: for how many seconds the pending bytes may travel
        before the driver can see any of them arrive."""
        if isinstance(self.role, Leader) and peer in self.role.progress:
            delivery = self.role.progress[peer].delivery
            if has_progress:
                delivery.restart()
            delivery.allowance = max(delivery.allowance, allowance)

    def connections_to_open(self) -> list[int]:
        """Return the members to which the driver should open a new connection now, to see whether they respond
        (reachability.py). Call this about once a second."""
        role = self.role
        return reachability.begin_attempt(self, role) if isinstance(role, Follower) and role.leader_id else []

    def responded_on_new_connection(self, peer: int, could_be_elected: bool) -> None:
        """Call this when the peer has sent anything on such a connection, even an error. `could_be_elected`: the
        call has succeeded, as a vote for the peer requires, and the peer's own connection to this member works too."""
        if isinstance(self.role, Follower):
            reachability.record_response(self, self.role, peer, could_be_elected)

    def set_term_settings(self, settings: bytes) -> None:
        """Replace the payload of the NO-OP that this member appends when it next becomes the leader."""
        self.config = replace(self.config, term_settings=settings)

    def give_up_lease(self, reason: str) -> None:
        """End this member's lease, and hold none from now on. It no longer asks for promises, but still honours those
        that it has made.
        """
        self.lease = None
        self.config = replace(self.config, lease_duration=0.0, lease_reason=reason)

    def snapshot_saved(self, index: int) -> None:
        """Call this when the storage has adopted this member's own snapshot of the entries up to `index`."""
        self.log.configurations.compact(index)
        self.report("snapshot saved", index=index)

    def can_wait(self, message: Message) -> bool:
        """Whether the driver may process the message later, together with the next input.

        A follower's reply may wait if it commits no entry, does not let the leader send another message, and
        acknowledges no new round (a round is one request to every follower). But if the follower wants to know the
        commit index, and lacks the latest one, the reply must not wait, because the leader sends the index only after
        it has processed the reply.

        Any thread may call this. If the state changes at the same time, the result can be wrong, which costs at most a
        heartbeat interval.
        """
        leader = self.role
        last_index = self.log.last_index
        return (
            isinstance(message, AppendEntriesReply)
            and isinstance(leader, Leader)
            and message.success
            and message.match_index == last_index == self.log.committed_index
            and not leader.catching_up
            and not leader.has_unsettled_votes
            and not (leader.durability or message.has_lost_directory)
            and not leader.reads
            and leader.transfer is None
            and leader.rounds.has_acknowledged(message.sender, message.round)
            and not self._lacks_commit(leader, message)
        )

    def _lacks_commit(self, leader: Leader, reply: AppendEntriesReply) -> bool:
        progress = leader.progress.get(reply.sender)
        return (
            progress is not None
            and (reply.wants_commits or progress.is_waiting)
            and progress.commit_sent < self.log.committed_index
        )

    # ---- inputs: the member's place in its cluster -------------------------------------------------------------------

    def recover(self, removed_by: int, caught_up_at: int) -> None:
        """Call this at the start with what the driver has stored: `removed_by` after `learn_of_removal`, and the last
        result of `catch_up.to_store`."""
        self.removed_by = removed_by
        catch_up.recover(self, caught_up_at)

    def listen_for_cluster(self, is_listening: bool) -> None:
        """Set whether this empty member is still listening for an existing cluster. Meanwhile it does not stand for
        election.
        """
        self.is_listening = is_listening

    def await_founders(self, awaits: bool) -> None:
        """Set whether this empty member has yet to hear from some founder. Until it has, it does not vote for a first
        leader.
        """
        self.awaits_founders = awaits

    def note_wall_time(self, wall_time: float) -> None:
        """Set the wall clock's time, which can end this member's own lease. Call this before each `read`."""
        self.wall_time = wall_time

    def expect_cluster(self, exists: bool) -> None:
        """Say whether a cluster may exist already. While it may, a member with an empty log neither stands for election
        nor votes for an empty candidate. An election that it has begun ends."""
        self.knows_cluster = exists
        if exists and not self.log.last_index and not isinstance(self.role, Follower):
            self.become_follower(self.current_term)

    def expect_no_leader(self, now: float) -> None:
        """Call this when there is probably no leader to wait for. A follower then times out at its next tick."""
        if isinstance(self.role, Follower):
            self.role.election_deadline = now

    def abstain(self, abstains: bool, now: float) -> None:
        """Say whether this member's cluster may have been replaced. Meanwhile it neither votes nor stands for election.
        Afterwards, the only voter of a cluster stands at once."""
        is_released = self.abstains and not abstains
        self.abstains = abstains
        if is_released and self.configuration.voters == {self.id}:
            self.expect_no_leader(now)

    def learn_of_removal(self, members: Collection[int], index: int) -> bool:
        """Call this with the members as of an entry that a peer has committed. Returns whether they show that this
        member has been removed. An entry from before this member's addition shows nothing."""
        known = [c.joined.get(self.id, 0) for c in self.log.configurations.all if self.id in c.members]
        if not members or self.id in members or (self.joined == 1 and not known):
            return False
        if index < max(self.joined, *known, self.log.committed_index + 1):
            return False
        self.removed_by = index
        return True

    def leave_cluster(self) -> None:
        """Call this when an empty member gives up its cluster. The indexes of its addition and removal mean nothing in
        the log of another one."""
        self.joined = self.removed_by = 0

    # ---- inputs: timers that a person controls, as in the playground -------------------------------------------------

    def set_election_deadline(self, deadline: float | None, now: float) -> None:
        """Set when the election timer runs out; None: after a new random timeout. A leader has no such timer."""
        self._begin_input(now)
        if not isinstance(self.role, Leader):
            self.role.election_deadline = self.draw_election_deadline() if deadline is None else deadline

    def reset_election_timeout(self) -> None:
        """Forget the failed elections and late messages that have lengthened the election timeout."""
        self.timeout = AdaptiveTimeout(self.config.election_timeout)

    def skip_heartbeat(self) -> None:
        """If this member leads, it sends its next heartbeats one interval later."""
        if isinstance(self.role, Leader):
            self.role.heartbeat_due += self.config.heartbeat_interval

    def campaign(self, now: float) -> None:
        """Begin an election without pre-votes (5.2), unless this member leads or has no vote."""
        self._begin_input(now)
        if self.has_vote and not isinstance(self.role, Leader):
            elections.start_election(self)

    # ---- output ------------------------------------------------------------------------------------------------------

    def report_to(self, on_event: Callable[[str, int, dict[str, Any]], None]) -> None:
        """From now on, pass each event to this function (`Member.on_event`)."""
        self.on_event = on_event

    def has_ready(self) -> bool:
        """Whether `ready` has more to return before the next input. Call this after `advance`."""
        return (
            bool(self.outbox or self.lost_reads or self.notes or self.has_unsent)
            or self.applying_index != self.log.committed_index
            or not self.log.is_durable
            or self.hard_state is not self.durable_hard_state
        )

    def ready(self) -> Ready | None:
        """What the driver has to do now; None: nothing. The driver must call `advance` before the next input."""
        if self._outstanding is not None:
            raise InvariantBroken("ready() before advance()")
        log = self.log
        role = self.role
        committed: list[Entry] = []
        released: list[int] = []
        self.has_unsent = False
        if self.applying_index != log.committed_index:
            committed = log.entries(self.applying_index + 1, log.committed_index, self.config.max_apply_bytes)
        if self.backlog.size or (committed and committed[-1].index < log.committed_index):
            self._update_backlog(committed)
        if isinstance(role, Leader):
            applied_index = committed[-1].index if committed else self.applying_index
            replication.send_new_entries(self, role)
            if role.transfer is not None:
                transfer.continue_transfer(self, role, role.transfer, applied_index)
            if role.reads:
                released = reads.release_reads(self, role, applied_index)
        if not (released or self.has_ready()):
            return None
        ready = Ready(
            hard_state=None if self.hard_state is self.durable_hard_state else self.hard_state,
            snapshot=log.installing,
            entries=log.pending(),
            commit_index=log.committed_index,
            committed=committed,
            reads=released,
            lost_reads=self.lost_reads,
            notes=self.notes,
        )
        # Except for a leader's AppendEntries and snapshots, all messages wait for the disk (dissertation, 10.2.1).
        # Their term has been durable since before the election was won, and the leader's own copy of the entries counts
        # only after `advance`.
        for message in self.outbox:
            if not isinstance(message, (AppendEntries, InstallSnapshot)):
                ready.messages.append(message)
            elif message.term <= self.durable_hard_state.term:
                ready.urgent.append(message)
            else:
                raise InvariantBroken("a leader's message would leave before its term is durable")
        self.outbox = []
        self.lost_reads = []
        self.notes = []
        self.is_sync_deferred = self.disk_speed.is_slow and self._defer_sync(ready)
        self._outstanding = ready
        return ready

    def _defer_sync(self, ready: Ready) -> bool:
        """Take the new entries out of `ready` if that is safe, together with the messages that wait for the disk.
        Returns whether it has done so.

        What remains depends only on what is durable already, since a leader commits no entry before its own sync
        (`commit_by_quorum`). A follower does commit such entries, so it never defers.
        """
        if not (ready.entries and self.is_serving) or ready.hard_state is not None:
            return False
        if not self.is_sync_deferred:
            self._deferred_at = self.now
        elif not ready.committed or self.now - self._deferred_at >= self.disk_speed.sync_time:
            return False  # a backlog of committed entries must not hold up new writes for long
        self.outbox = ready.messages
        ready.messages = []
        ready.entries = []
        return True

    def release_reads(self) -> list[int]:
        """Return the tokens of the reads that can be served now, between two Readys. No Ready returns them again."""
        return reads.release_reads(self, self.role, self.applying_index) if isinstance(self.role, Leader) else []

    def _update_backlog(self, applying: list[Entry]) -> None:
        leaves_some = bool(applying) and applying[-1].index < self.log.committed_index
        self.backlog.update(payload_bytes(applying), self.log.bytes_after(applying[-1].index) if leaves_some else 0)
        # Update the backlog in the queued replies, so that it includes the entries that they acknowledge. Otherwise the
        # leader would assume that this member has no backlog.
        for at, message in enumerate(self.outbox):
            if isinstance(message, AppendEntriesReply) and message.success:
                self.outbox[at] = replace(message, backlog_ms=self.backlog.ms)

    def advance(self, ready: Ready) -> None:
        """Call this when the hard state, snapshot and entries of `ready` are durable. From then on, this member's vote
        for itself and its copies of the entries count towards a majority."""
        if ready is not self._outstanding:
            raise InvariantBroken("advance() without its ready()")
        self._outstanding = None
        self._has_synced = bool(ready.entries) or ready.hard_state is not None
        self._longest_step = 0.0
        if ready.snapshot is not None:
            self.log.end_install(ready.snapshot)
        self.log.persisted(ready.entries)
        if ready.hard_state is not None:
            self.durable_hard_state = ready.hard_state
        if ready.committed:
            self.applying_index = ready.committed[-1].index
        role = self.role
        if isinstance(role, Candidate) and self.durable_hard_state == self.hard_state:
            elections.count_vote(self, role, self.id)
        if isinstance(self.role, Leader):
            replication.commit_by_quorum(self, self.role)
            configuration_change.finish_removal(self, self.role)
        check_state(self)
        before, self.observed = self.observed, self.observe()
        check_transition(before, self.observed)

    def carried_out(self, now: float, log_sync: float = 0.0) -> None:
        """Call this when a Ready has been carried out. The time of this member's own sync does not count against the
        others: a candidate's requests and a voter's reply have left only now, and a leader has sent no heartbeats.

        `log_sync` is how many seconds of that time the disk took to sync the entries; 0: none, or not measured."""
        if log_sync:
            self.disk_speed.add_sync(log_sync)
        if not self._has_synced:
            return
        self._has_synced = False
        role = self.role
        seconds = max(now - self.now, 0.0)
        self._begin_input(now)
        self.own_delays.add_sync(Delay(max(seconds, self._longest_step), now, self.log.last_index))
        if isinstance(role, Leader):
            role.last_sync = now, seconds
            return
        role.election_deadline += seconds
        if isinstance(role, Follower):
            role.leader_heard_at += seconds
        elif isinstance(role, Candidate):
            role.election_deadline += _VOTERS_SYNC * seconds

    def applied_in(self, seconds: float) -> None:
        """Record how long a Ready took to carry out, without its syncs. Call this after each Ready that leaves a
        `backlog`."""
        self.backlog.applied_in(seconds)

    # ---- while the driver is busy ------------------------------------------------------------------------------------

    def is_heartbeat(self, message: object) -> bool:
        """Whether `heartbeat_during_apply` takes this input."""
        return isinstance(message, AppendEntries) and not message.entries and message.term == self.current_term

    def heartbeat_during_apply(self, heartbeats: Iterable[AppendEntries], now: float) -> list[Message]:
        """Send and respond to heartbeats while the driver can't carry out a Ready, because it applies a long entry, for
        example. Returns the messages to send. All else waits for the next Ready, timeouts included."""
        self._longest_step = max(self._longest_step, now - self.now)
        if isinstance(self.role, Leader):
            self.role.rounds.allow_for(max(now - self.now, 0.0))  # the driver reads no replies meanwhile
        self._begin_input(now)
        for heartbeat in heartbeats:
            self.step(heartbeat, now)
        role = self.role
        if isinstance(role, Leader) and self.now >= role.heartbeat_due:
            # The next Ready may follow further inputs, so replies to new entries could arrive before their sync.
            replication.begin_round(self, role, may_send_entries=self.log.is_durable)
        is_durable = self.log.is_durable and self.hard_state is self.durable_hard_state
        durable_term = self.durable_hard_state.term
        sent: list[Message] = []
        kept: list[Message] = []
        for message in self.outbox:
            is_urgent = isinstance(message, AppendEntries) and message.term <= durable_term  # as in `ready`
            if isinstance(message, AppendEntriesReply):
                message = replace(message, is_busy=True)
            (sent if is_durable or is_urgent else kept).append(message)
        self.outbox = kept
        return sent

    # ---- how inputs are processed ------------------------------------------------------------------------------------

    def _begin_input(self, now: float) -> None:
        if self._outstanding is not None:
            raise InvariantBroken("an input between ready() and advance()")
        if now > self.now:
            self.now = now

    def _require_leader(self) -> Leader:
        if not isinstance(self.role, Leader):
            raise NotLeaderError(self.leader_id)
        return self.role

    def _settle_term(self, message: Message) -> bool:
        """Process a message whose term is not the current one (5.1): adopt a later term, except from a disruptive
        candidate, and refuse a request of an earlier term. Returns whether a handler has to process the message."""
        if isinstance(message, RequestVoteReply) and not self.configuration.allows_incarnation(
            message.sender, message.incarnation
        ):
            # Ignore the term of a reply from an incarnation that has no vote. The handler does not count its vote
            # either.
            return True
        if isinstance(message, RequestVote | RequestVoteReply) and message.pre_vote:
            # A pre-vote request and its granted reply name a term that has not begun. A refusal has the voter's
            # current term.
            if isinstance(message, RequestVoteReply) and not message.granted and message.term > self.current_term:
                self.become_follower(message.term)
            return True
        if message.term > self.current_term:
            if isinstance(message, RequestVote) and elections.is_disruptive(self, message):
                elections.reply_to_request(self, message, granted=False)
                return False
            self.become_follower(message.term)
            return True
        if isinstance(message, AppendEntries):
            # Reply with round 0. The sender may be the leader again by now, and must not count this reply for a round
            # of its new term.
            self.send(replace(message.rejected(self.current_term), round=0))
        elif isinstance(message, RequestVote):
            elections.reply_to_request(self, message, granted=False)
        elif isinstance(message, InstallSnapshot):
            self.send(message.refused(self.current_term))
        elif isinstance(message, TimeoutNow):
            transfer.respond_to_timeout_now(self, message, accepted=False)
        return False  # replies to requests of an earlier term are ignored

    def _tick_leader(self, leader: Leader) -> None:
        if self.now >= leader.has_quorum_until and replication.has_lost_quorum(self, leader):
            reason = f"no majority has responded for {self.election_timeout:.3g} s (CheckQuorum)"
            if not self.is_serving:  # the first replies may still be on their way
                self.back_off()
            # An overdue heartbeat shows that this leader itself was delayed. Record that now: once it has stepped down,
            # it ignores the late replies. Otherwise it may be elected again, and step down after each such delay.
            self.timeout.observe(leader.heartbeat_due, self.now)
            self.become_follower(self.current_term, reason)
            return
        if leader.durability:
            durability.review_durability(self, leader)
        if leader.transfer is not None and self.now >= leader.transfer.deadline:
            transfer.time_out(self, leader, leader.transfer)
        if self.now >= leader.quorum_first.check_at:
            leader.quorum_first.check(self.log.committed_index, self.log.last_index, self.now)
        if self.now >= leader.heartbeat_due:
            transfer.transfer_if_slow(self, leader)
            if self.now >= leader.heartbeat_due + self.election_timeout - self.config.heartbeat_interval:
                transfer.transfer_after_stall(self, leader)
            replication.begin_round(self, leader)
        if self.log.committed_index < leader.term_start_index:
            # This leader commits nothing until an earlier leader's lease has ended, which may be the case by now.
            replication.commit_by_quorum(self, leader)
        if leader.has_unsettled_votes:
            incarnations.review_incarnations(self, leader)
        if self.now >= leader.stalls_reviewed_at + self.config.election_timeout and self.role is leader:
            stalls.review_stalls(self, leader)
            reachability.review_reachability(self, leader)


def _handle_append_reply(member: Member, reply: AppendEntriesReply) -> None:
    if replication.handle_append_reply(member, reply) and isinstance(member.role, Leader) and member.role.catching_up:
        configuration_change.promote_if_caught_up(member, member.role, reply.sender)
    # Review the disk's speed and the priorities after a reply, not when a heartbeat is due: while reads keep beginning
    # new rounds, no heartbeat ever becomes due.
    if isinstance(member.role, Leader) and member.now >= member.role.review_due:
        transfer.transfer_if_disk_lags(member, member.role)
        priority.review_priorities(member, member.role)


_HANDLERS: Final[dict[type[Message], Callable[[Member, Any], None]]] = {
    AppendEntries: replication.handle_append_entries,
    AppendEntriesReply: _handle_append_reply,
    RequestVote: elections.handle_request_vote,
    RequestVoteReply: elections.handle_vote_reply,
    InstallSnapshot: replication.handle_install_snapshot,
    InstallSnapshotReply: replication.handle_install_reply,
    TimeoutNow: transfer.handle_timeout_now,
    TimeoutNowReply: transfer.handle_timeout_now_reply,
}
