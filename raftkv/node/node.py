"""One member of a cluster: puts a `Replica`, the server, the APIs and the senders to peers together.

The algorithm itself is in raftkv/raft. This module gives it threads, the network, a clock and a disk.
founding.py finds the member's cluster, and monitor.py measures the node.

No thread owns the replica. A thread with an input takes the replica's lock if it is free, and lets the replica process
the input. Otherwise it leaves the input to the thread that holds the lock (replica_lock.py). Other shared state has
locks of its own, or is changed by single atomic operations. __init__.py lists all threads.

An exception in any thread stops the whole node (`fail`), unless a call or a connection has caused it. Without one of
its threads, or after a failed write to the disk, the node's responses could be wrong.
"""

from __future__ import annotations

import logging
import math
import os
import random
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from raftkv.api.listener import Listener
from raftkv.api.peer_calls import PeerCalls
from raftkv.compiling import mypyc_attr
from raftkv.config import NodeConfig
from raftkv.node import start_and_stop
from raftkv.node.apis import Apis
from raftkv.node.budget_monitor import BudgetMonitor
from raftkv.node.checks_thread import ChecksThread
from raftkv.node.clock_steps import log_steps
from raftkv.node.disk_monitor import STALL_S, DiskMonitor
from raftkv.node.founding import DEFAULT_START, Founding, StartMode
from raftkv.node.limit_fitter import LimitFitter
from raftkv.node.loading import recover
from raftkv.node.member_addresses import MemberAddresses
from raftkv.node.memory import memory_limit
from raftkv.node.memory_release import MemoryRelease
from raftkv.node.message_log import MessageLog
from raftkv.node.monitor import Monitor
from raftkv.node.ports import own_profile
from raftkv.node.replica_lock import ReplicaLock
from raftkv.node.settings import (
    SettingsProposer,
    core_config,
    first_settings,
    lowered_buffers,
    sending_limits,
    service_limits,
    snapshot_policy,
)
from raftkv.node.snapshot_thread import SnapshotThread
from raftkv.peers.belonging import types as belonging
from raftkv.peers.control_stream import PING_INTERVAL_S
from raftkv.peers.conversion import WireRequest, encode_budget
from raftkv.peers.delivery import report_deliveries
from raftkv.peers.membership import Membership
from raftkv.peers.registry import PeerRegistry
from raftkv.peers.sender import PeerSender
from raftkv.peers.snapshot_protocol import IncomingSnapshot
from raftkv.peers.snapshot_receiver import SnapshotReceiver
from raftkv.peers.snapshot_sender import SnapshotSenders
from raftkv.protocol import clock
from raftkv.protocol.addresses import is_loopback
from raftkv.protocol.cluster_ids import etcd_id_of
from raftkv.protocol.versions import cluster_supports, version_of_operations
from raftkv.raft.log import Diverged
from raftkv.raft.member import Leader
from raftkv.raft.messages import AppendEntries, InstallSnapshot, Message, Reply, RequestVote, TimeoutNow
from raftkv.raft.stalls import WarningNote
from raftkv.raft.types import Configuration, SnapshotMeta
from raftkv.replica.gathering import Gathering
from raftkv.replica.inputs import (
    Housekeeping,
    Input,
    LocalQuery,
    Paused,
    Reachable,
    SnapshotRequest,
    Unreachable,
    Wake,
    is_read,
    respond_not_leader,
)
from raftkv.replica.replica import Replica
from raftkv.replica.throttle import Throttle
from raftkv.rpc import timed_waits
from raftkv.rpc.channel import SentTogether
from raftkv.server.host import BlockingCaller
from raftkv.server.server import Server
from raftkv.server.states import State
from raftkv.server.ticker import TICK_S
from raftkv.state.deadlines.clock import Clock
from raftkv.state.hooks import Hooks, SessionObserver
from raftkv.state.machine import StateMachine
from raftkv.state.pauses import let_others_run
from raftkv.storage.interface import LogStorage, SnapshotReader
from raftkv.wire import raft_pb2 as wire

log = logging.getLogger("raftkv")

Fail = Callable[[BaseException], None]

STOP_GRACE: Final = 1.0
"""When the node stops, calls in flight have this many seconds to succeed."""
_LONG_ROUND: Final = 0.02
_BETWEEN_PAUSES: Final = 0.005
"""A round of the replica pauses for heartbeats after `_LONG_ROUND` seconds, and then every `_BETWEEN_PAUSES`
seconds."""
_FIRST_MEASUREMENT_S: Final = 1.0
"""How long a starting node waits for the first measurement of its free disk space, which its first save should know."""
_SLOW_APPLY: Final = 0.1
"""An apply that takes longer than this many seconds counts as slow, as in etcd."""
_VERY_LONG_ROUND: Final = 1.0
_GRACE_PERIOD: Final = 1.0
"""Once a round has taken `_VERY_LONG_ROUND` seconds, no call times out until `_GRACE_PERIOD` seconds after its last
pause. The round makes progress, unlike one that waits for a disk, and its callers should learn the outcome."""


def _show_nothing(done: int, total: int) -> None: ...


def _log_note(note: str) -> None:
    log.log(logging.WARNING if isinstance(note, WarningNote) else logging.INFO, note)


@mypyc_attr(allow_interpreted_subclasses=True)
class NodeRuntime:
    """One member, running in this process from `start` to `stop`."""

    def __init__(
        self,
        config: NodeConfig,
        storage: LogStorage,
        listener: Listener,
        fail: Fail,
        progress: Callable[[int, int], None] = _show_nothing,
        mode: StartMode = DEFAULT_START,
        warn: Callable[[str], None] = log.warning,
    ) -> None:
        """Recover the state machine from `storage`; for `progress` and `warn` see `recover`. `listener` listens already
        (`opening.listener_for`). `fail` gets an exception that has to stop the node; `fail` should not return."""
        self.now: Callable[[], float] = clock.now
        self._config = config
        self._storage = storage
        self._listener = listener
        self._fail = fail
        self._has_started = False
        self._round_began_at = self._grace_period_end = self._ping_at = 0.0
        self._pause_at = math.inf
        """The time at which the current round of the replica next pauses for heartbeats."""
        self._sync_times = storage.sync_times
        self._file_system = storage.file_system()
        self._messages = MessageLog(self.now())
        self._build_replica(progress, warn)
        if mode.is_new:
            self._replica.raft.expect_no_leader(self.now())
        self._build_server(mode)
        self._build_peers(mode)
        self._build_monitor()

    def _build_replica(self, progress: Callable[[int, int], None], warn: Callable[[str], None]) -> None:
        storage = self._storage
        hooks = Hooks(
            self._heartbeat_during_apply,
            self._before_compaction,
            self._auth_changed,
            self._session_observer,
            self._clock_advanced,
        )
        machine = recover(storage, progress, hooks, warn)
        self._nonce = os.urandom(16)
        self._repeated_limit = machine.max_state_bytes
        """The value of `max_state_bytes` from which the payload of this member's NO-OP was last made."""
        self._snapshot_thread = SnapshotThread(storage, self.submit, self._fail, must_hurry=self._must_hurry)
        self._replica: Replica = Replica(
            configuration=Configuration(frozenset(storage.identity.members), addresses=storage.identity.members),
            me=storage.identity.member_id,
            config=core_config(self._config, self._nonce, self._repeated_limit),
            storage=storage,
            machine=machine,
            rng=random.Random(os.urandom(16)),
            now=self.now(),
            send=self._send,
            note=_log_note,
            policy=snapshot_policy(self._config),
            saver=self._snapshot_thread,
            index_reached=lambda: self._checks.comparison.index_reached(),
            state_replaced=lambda: self._checks.comparison.state_replaced(),
            wall_clocks=self._wall_clocks,
        )
        self._disk = DiskMonitor(
            storage,
            self._replica.status,
            lambda: self._replica.raft.log.durable_index,
            lambda: self.membership,
            2 * self._config.peer_timeout,
        )
        self._headroom = self._replica.snapshots.headroom
        self._throttle = Throttle(self._headroom)
        self._gathering = Gathering()
        self._budget: BudgetMonitor = BudgetMonitor(storage, machine, self._headroom, self._file_system)
        self._fitter = LimitFitter(self._config, machine)
        self.status = self._disk.status
        self.lacks_space_for = self._replica.lacks_space_for
        self.read_under_lease = partial(self._replica.read_under_lease, clock=self.now)
        self.read_with_revision = partial(self._replica.read_with_revision, clock=self.now)
        self._replica_lock: ReplicaLock[Input] = ReplicaLock(self, self.now, self._fail)
        self.delegate = self._replica_lock.delegate
        self.enqueue = self._replica_lock.enqueue
        self.is_batching = self._replica_lock.is_batching

    def _build_server(self, mode: StartMode) -> None:
        config = self._config
        storage = self._storage
        listener = self._listener
        incoming = IncomingSnapshot(partial(storage.begin_snapshot, at_disks_pace=True))
        self._receiver = SnapshotReceiver(self, incoming, log.info, self._replica.snapshots, mode.can_restart)
        limits = service_limits(config, memory_limit())
        profile = own_profile(config)
        self.server = Server(
            self,
            limits,
            config.election_timeout,
            listener.run_call,
            listener.needs_proof,
            profile,
            listener.pending_handshakes,
            lambda: self._fitter.fitted,
            # Spare memory counts only with the default limit: one that the operator has set may rely on swap space.
            lambda: self._headroom.spare_memory if limits.default_state_bytes else math.inf,
        )
        self._peer_calls = PeerCalls(self, config.peer_timeout, self._receiver, listener.needs_proof)
        self.apis = Apis(
            config,
            self.server,
            listener,
            self._peer_calls,
            lambda: self.monitor.collect(),
            lambda: self.monitor.reachability(),
        )
        self._checks: ChecksThread = ChecksThread(self.server, self._replica, storage, config, self._fail)
        self.compare_state = self._checks.respond
        self._settings = SettingsProposer(self, config, storage.identity.cluster_id)

    def _build_peers(self, mode: StartMode) -> None:
        config = self._config
        storage = self._storage
        raft = self._replica.raft
        self._snapshots = SnapshotSenders(self, config.peer_timeout, log.info, self._fail)
        self._peers = PeerRegistry(
            storage,
            raft,
            connect=self._connect,
            announce=self._announce,
            is_placed=mode.is_placed,
            listens_apart=bool(config.listen),
            tls=self._listener.member_tls,
            transport=config.transport,
        )
        self.member_addresses = MemberAddresses(lambda: self.membership, self.status, mode.others)
        self.founding = Founding(config, mode, storage, self._replica, self._peers, self.delegate)

    def _build_monitor(self) -> None:
        self.monitor: Monitor = Monitor(
            config=self._config,
            now=self.now,
            storage=self._storage,
            disk=self._disk,
            budget=self._budget,
            fitter=self._fitter,
            replica=self._replica,
            checks=self._checks,
            listener=self._listener,
            server=self.server,
            apis=self.apis,
            peers=self._peers,
            peer_calls=self._peer_calls,
            snapshots=self._snapshots,
            founding=self.founding,
        )

    def start(self) -> None:
        """Begin to serve calls and to take part in the cluster."""
        self._has_started = True
        if line := lowered_buffers(self._config, self.server.limits, memory_limit()):
            log.info(line)
        if timed_waits.follow_wall_clock():
            log.warning(
                "runs on a Python whose timeouts follow the wall clock, so elections and expiry stop if that clock is "
                "set back: use a Python with the module ctypes, or one that was built with sem_clockwait"
            )
        is_measured = timed_waits.event()
        threading.Thread(target=self._run_measurements, args=[is_measured], name="budget", daemon=True).start()
        is_measured.wait(_FIRST_MEASUREMENT_S)
        self._snapshot_thread.start()
        if self._replica.raft.configuration.voters == {self.member_id}:
            # The only voter elects itself in its first round. A request before that would be forwarded to the node's
            # advertised address, where it need not listen: launchers of etcd change only the port at which it listens.
            self.submit(Wake())
        self.apis.start()
        self._replica_lock.start()
        self.server.start()
        self.server.directory.introduce([*self.membership.addresses.values(), *self.founding.mode.others])
        self.founding.start()
        threading.Thread(target=self._run_ticks, name="ticks", daemon=True).start()
        self._checks.start()

    def await_vote(self) -> None:
        self.founding.await_vote(self.server)

    def decline_leadership(self) -> None:
        """From now on, do not take over from a leader that stops, since this node is about to stop too."""
        self._peer_calls.is_stopping = True

    def hand_over(self) -> bool:
        return start_and_stop.hand_over(self._replica.raft, self._config, self._peers, self.submit)

    def responds(self, seconds: float) -> bool:
        """Whether all threads that read connections respond, and the replica responds to a query. Takes at most
        `seconds` to find out."""
        caller = BlockingCaller()
        self.delegate(LocalQuery(lambda _: None, caller))
        return self._listener.responds(seconds / 2) and caller.wait(seconds / 2) is not None

    def stop(self, grace: float = STOP_GRACE) -> None:
        """Stop for good. Calls in flight have `grace` seconds to succeed. After that, writes that are in the log get a
        response with *unknown*, since they may still be committed. Other writes and all reads get "not the leader"."""
        self.decline_leadership()
        self._checks.close()
        self._receiver.close()
        self._snapshots.close()
        self.apis.drain(grace)
        self._replica_lock.finish(lambda: _StoppedReplica(self._replica, self._throttle, self._gathering))
        self.server.ticker.stop()
        self.apis.stop()
        self.server.stop()
        self._listener.stop()
        self._snapshot_thread.stop()
        self.founding.close()
        self._disk.close()
        self._peers.close()
        self._storage.close()

    def _run_ticks(self) -> None:
        due_at = self.now() + TICK_S
        ticker = self.server.ticker
        has_work = True
        while ticker.sleep(TICK_S):
            now = self.now()
            if (late := now - due_at) > self._config.heartbeat_interval:
                self.delegate(Paused(late))
            self._disk.tick(now)
            if ticker.is_due(now, self._activity(), has_work or self._storage.current_write != 0):
                self._tick()
                has_work = self._has_work()
            due_at = self.now() + TICK_S

    def _activity(self) -> object:
        """Return a value that changes with each request of a client, each entry and each election."""
        raft = self._replica.raft
        indexes = raft.log.last_index, self._replica.machine.applied_index
        return self._listener.client_loop.woke_at, indexes, raft.current_term, raft.leader_id

    def _has_work(self) -> bool:
        """Whether the member needs frequent ticks even without `_activity`."""
        return (
            not self._replica.raft.leader_id
            or self.founding.identity.needs_update
            or self.server.has_work
            or self.apis.relays.has_work
            # The use of memory and disk changes while a state is saved, hashed or received.
            or not self.state.can_freeze
            or self._receiver.has_snapshot
            or self._budget.has_temporary_files
        )

    def _run_measurements(self, is_measured: threading.Event) -> None:
        release = MemoryRelease(
            self.state, self._storage, lambda work: self.delegate(LocalQuery(work, BlockingCaller()))
        )
        while True:
            self._budget.measure(self.now(), self.membership.addresses, release.overhead)
            self._peer_calls.budget = encode_budget(self._budget.budget)
            is_measured.set()
            if not self.server.ticker.wait():
                return
            release.tick(self.now(), self._budget.usable_memory)
            if self.founding.mode.owns_process:
                budget = self._budget
                second_state = math.inf if self._receiver.has_snapshot else budget.second_state_memory
                release.measure_overhead(self.now(), budget.usable_memory, budget.expected_memory, second_state)
            if self._replica.snapshots.needs_housekeeping:
                self.delegate(Housekeeping())

    def _must_hurry(self) -> bool:
        return self._headroom.must_hurry or self._budget.must_clean or self._replica.snapshots.is_making_space

    def _tick(self) -> None:
        self.propose_settings()
        self.apis.tick()
        self.founding.tick(self.now())
        self.founding.log_wait(self.status(), self.now())
        if self.now() >= self._grace_period_end:
            self.server.tick()

    # ---- the interface for the server and the APIs (server.host.Host) ------------------------------------------------

    @property
    def membership(self) -> Membership:
        return self._peers.membership

    @property
    def state(self) -> StateMachine:
        return self._replica.machine

    @property
    def wants_commits(self) -> bool:
        return self.server.wants_commits

    def submit(self, item: Input) -> None:
        self._replica_lock.submit(item)

    def run_queued(self) -> None:
        """Process the queued inputs. The event loops call this when they have read all that has arrived."""
        self.server.backend.flush()
        self._replica_lock.run_queued()

    def database_bytes(self) -> int:
        machine = self._replica.machine
        return machine.state_bytes + (machine.history.size if self._config.db_size_with_history else 0)

    def propose_settings(self) -> None:
        raft = self._replica.raft
        own = self._budget.budget
        is_leader = raft.is_serving
        # Only a leader gets replies, so a follower knows no budget but its own.
        budgets = self._peers.reported_budgets() if is_leader else {}
        if own is not None:
            budgets[raft.id] = own
        self._fitter.update(budgets, raft.configuration.voters if is_leader else {raft.id}, is_leader)
        if is_leader:
            self._settings.propose(self._peers.reported_versions, self.founding.saw_founding, self._fitter.fitted)

    @property
    def member_id(self) -> int:
        return self._replica.raft.id

    @property
    def cluster_id(self) -> int:
        return etcd_id_of(self._replica.machine.cluster_id)

    @property
    def term(self) -> int:
        return self._replica.raft.current_term

    @property
    def revision(self) -> int:
        return self._replica.machine.revision

    @property
    def etcd_api_enabled(self) -> bool:
        return self._replica.machine.etcd_api_enabled

    def supports(self, version: int) -> bool | None:
        # Only a leader uses the versions that its peers have reported. A former leader's reports may be out of date.
        reported = self._peers.reported_versions() if self.is_leader else {}
        return cluster_supports(version, self._replica.machine.cluster_version, reported.values())

    @property
    def is_leader(self) -> bool:
        raft = self._replica.raft
        return raft.leader_id == raft.id and not self._disk.is_hung

    def leads(self, term: int) -> bool:
        return self._replica.leads(term) and not self._disk.is_hung

    @property
    def awaits_init(self) -> bool:
        return self._has_started and self.founding.identity.awaits_init

    def note_admitted(self, request: WireRequest | wire.InstallSnapshotRequest) -> None:
        self.founding.identity.admitted(request)
        if isinstance(request, wire.RequestVoteRequest) and not request.last_log_index:
            self.note_reachable(request.candidate_id)  # a new member has no vote until the leader has reached it

    def note_reachable(self, peer: int) -> None:
        if sender := self._peers.senders.get(peer):
            sender.resume()
            if self.is_leader and not sender.is_reachable:
                self.delegate(Reachable(peer))

    def note_ping(self, request: wire.RequestVoteRequest, is_admitted: bool) -> None:
        self.founding.identity.pinged(request, is_admitted)
        if is_admitted:
            self._budget.note_file_system(request.candidate_id, request.file_system)

    def note_misdirected(self, claimed_id: int, where: str, why: str) -> None:
        self.founding.identity.refused(claimed_id)
        self.founding.identity.log_refusal(claimed_id, where, why, self.now())

    # ---- with the replica's lock held (replica_lock.InputProcessor) --------------------------------------------------

    def deadline(self) -> float:
        deadline = self._replica.deadline()
        if self._gathering.held:
            deadline = min(deadline, self._gathering.deadline)
        return min(deadline, self._throttle.deadline) if self._throttle.delayed else deadline

    def run_round(self, inputs: list[Input], now: float) -> bool:
        self._round_began_at = now
        self._pause_at = first_pause = now + _LONG_ROUND
        peers = self._peers
        monitor = self.monitor
        raft = self._replica.raft
        try:
            self.founding.identity.update(now)
        except belonging.Superseded as reason:
            self.server.admission.end_in(State.STOPPING)
            raise self._storage.mark_superseded(str(reason)) from None
        if peers.new_addresses:
            peers.record_new_addresses(now)
        role = raft.role
        if isinstance(role, Leader) and now > role.heartbeat_due + self._config.heartbeat_interval:
            monitor.delays.late_heartbeats += 1
        leads_with_slow_disk = self._replica_lock.is_timer_only
        if leads_with_slow_disk or self._gathering.held:
            inputs = self._gathering.admit(inputs, now)
        if self._headroom.is_frozen or self._throttle.delayed:
            inputs = self._throttle.admit(inputs, now)
        if self._messages.is_enabled:
            self._messages.received(inputs)
        durable_index = raft.log.durable_index
        more = self._run_replica(inputs, now)
        if raft.is_sync_deferred:
            more = self._replica.finish_deferred_sync(self._serve_queued_reads, self._run_replica, self.now)
        if leads_with_slow_disk and raft.log.durable_index != durable_index:
            self._gathering.synced(self.now(), raft.disk_speed.sync_time)
        self._replica_lock.is_timer_only = raft.disk_speed.is_slow and isinstance(raft.role, Leader)
        self._receiver.committed(raft.log.committed_index, self._listener.run_in_background)
        if (limit := self._replica.machine.max_state_bytes) != self._repeated_limit:
            self._repeated_limit = limit
            raft.set_term_settings(first_settings(self._config, self._nonce, limit))
        peers.follow_configuration()
        self.founding.learn_cluster()
        if now >= self._ping_at:
            self._ping_at = now + PING_INTERVAL_S
            peers.keep_connected()
            if isinstance(raft.role, Leader):
                report_deliveries(raft, peers.senders_in_use, self._snapshots)
            self._messages.tick(now)
        return more or self._pause_at != first_pause  # a heartbeat during a pause may have committed entries

    def _serve_queued_reads(self) -> None:
        if reads := self._replica_lock.take(is_read):
            with SentTogether():
                self._replica.serve_reads(reads, self.now())

    def _run_replica(self, inputs: list[Input], now: float) -> bool:
        """Let the replica carry out one Ready, send its responses, and notify the watches."""
        replica = self._replica
        monitor = self.monitor
        sync_times = self._sync_times
        applied = replica.machine.applied_index
        total_sync_s = sync_times.total_s
        try:
            with SentTogether():
                more = replica.run_round(filter(self._accepts, inputs), now)
        except Diverged as error:
            self.server.admission.end_in(State.DIVERGED)
            raise self._storage.mark_diverged(f"this member {error}, since another member has forgotten them") from None
        ended = self.now()
        sync_s = sync_times.total_s - total_sync_s
        replica.raft.carried_out(ended, sync_s)
        if sync_s >= STALL_S:
            replica.pause_writes(ended)
        if replica.raft.backlog.size:
            replica.raft.applied_in(ended - now - sync_s)
        if ended - now - sync_s > _SLOW_APPLY and replica.machine.applied_index != applied:
            monitor.delays.slow_applies += 1
        if now >= monitor.commit_times.due_at:
            monitor.commit_times.after_round(replica.raft, now, ended)
        self.server.applied()
        return more

    def _wall_clocks(self) -> dict[int, tuple[float, float]]:
        before = self.now()
        wall = time.time()
        now = self.now()
        clocks = {self.member_id: (wall - now, wall - before)}
        for peer, sender in self._peers.senders_in_use.items():
            if ahead := sender.wall_clock.ahead(self.term, now):
                clocks[peer] = ahead
        return clocks

    def _accepts(self, item: Input) -> bool:
        is_accepted = self._peers.accepts(item) and self.founding.identity.accepts(item)
        if not is_accepted and isinstance(item, AppendEntries):
            self._peer_calls.abandon(item.call)
        return is_accepted

    def step(self, inputs: list[Input], now: float) -> None:
        if self._messages.is_enabled:
            self._messages.received(inputs)
        self._replica.step(filter(self._peers.accepts, inputs), now)

    def _send(self, message: Message) -> None:
        if self._messages.is_enabled:
            self._messages.sent(message)
        if self.monitor.recorder.is_counting:
            self.monitor.recorder.count(message)
        if isinstance(message, InstallSnapshot):
            self._peers.follow_configuration()  # the follower may have been added just now
            sender = self._peers.sender(message.recipient)
            if sender is not None and message.recipient in self._peers.membership.addresses:
                self._snapshots.send(message, sender.address)
            else:
                self.unreachable(message.recipient)  # else the leader would wait for a snapshot that is never sent
        elif not isinstance(message, (AppendEntries, RequestVote, TimeoutNow)):
            self._peer_calls.deliver(self._throttle.marked(message) if self._throttle.delayed else message)
        elif sender := self._peers.sender(message.recipient):
            sender.send(message)

    def _connect(self, peer: int, membership: Membership) -> PeerSender:
        is_comparable = self._file_system.is_id_unique or is_loopback(membership.addresses[peer])
        return PeerSender(
            peer,
            membership,
            sending_limits(self._config),
            self.now,
            self._replied,
            self.unreachable,
            log.warning,
            self._fail,
            needed_version=lambda: version_of_operations(self.state.cluster_version),
            file_system=self._file_system.id if is_comparable else b"",
        )

    # ---- the state machine's hooks. They do nothing while the constructor replays the log. ---------------------------

    def _heartbeat_during_apply(self) -> None:
        """Keep the heartbeats going during a long round, so that it causes no election."""
        if self.now() < self._pause_at:
            return
        let_others_run()  # other threads read the heartbeats
        raft = self._replica.raft
        heartbeats: list[Any] = [*filter(self._accepts, self._replica_lock.take(raft.is_heartbeat))]
        if self._messages.is_enabled:
            self._messages.received(heartbeats)
        for message in raft.heartbeat_during_apply(heartbeats, self.now()):
            self._replica.send(message)
        self._pause_at = self.now() + _BETWEEN_PAUSES
        if self._pause_at > self._round_began_at + _VERY_LONG_ROUND:
            self._grace_period_end = self._pause_at + _GRACE_PERIOD

    def _before_compaction(self) -> None:
        if self._has_started:
            self.server.applied()

    def _auth_changed(self) -> None:
        if self._has_started:
            self.apis.guard.check_open_calls()

    def _clock_advanced(self, before: Clock, after: Clock) -> None:
        if self._has_started:  # do not log the old steps again while the log is being replayed
            log_steps(before, after, self.state.leases.deadlines.count > 0)

    def _session_observer(self) -> SessionObserver | None:
        return self.server.link if self._has_started else None

    # ---- safe from any thread ----------------------------------------------------------------------------------------

    def _replied(self, reply: Reply) -> None:
        if self._replica.raft.can_wait(reply):
            self._replica_lock.step_only(reply)
        else:
            self._replica_lock.submit(reply)

    def _announce(self, members: list[wire.Member]) -> None:
        if self._has_started:
            self.apis.announce(members)

    def unreachable(self, peer: int) -> None:
        """Tell the replica that a request to the peer, or a snapshot for it, has failed. Safe from any thread."""
        self.submit(Unreachable(peer))

    # ---- the interface for sending snapshots (snapshot_sender.SenderHost) --------------------------------------------

    def open_snapshot(self, meta: SnapshotMeta) -> SnapshotReader | None:
        return self._replica.snapshots.open_for_follower() if self._storage.snapshot == meta else None


class _StoppedReplica:
    """Replaces the replica when the node has stopped. It only refuses the inputs that still arrive."""

    def __init__(self, replica: Replica, throttle: Throttle, gathering: Gathering) -> None:
        replica.abandon("the node is stopping")
        while throttle.delayed:
            respond_not_leader(throttle.delayed.popleft(), 0)
        while gathering.held:
            respond_not_leader(gathering.held.pop(0), 0)

    def run_round(self, inputs: list[Input], now: float) -> bool:
        for item in inputs:
            respond_not_leader(item, 0)
            if isinstance(item, SnapshotRequest):
                item.respond("the node is stopping")
        return False

    def step(self, inputs: list[Input], now: float) -> None: ...

    def deadline(self) -> float:
        return float("inf")
