"""Runs the replica's rounds: everything that a node does with the replica's lock held.

    lock (replica_lock.py) -> `Rounds.run_round` -> `Intake.admit`, `Replica.run_round` -> outbox.py, callers, watches

A round calls back into the lock only to take the reads and heartbeats that must not wait for its end.
"""

import math
from dataclasses import dataclass
from typing import Any, Final

from raftkv.common.rpc.channel import SentTogether
from raftkv.common.system import clock
from raftkv.core.raft.log import Diverged
from raftkv.core.raft.member import Leader
from raftkv.core.raft.messages import AppendEntries
from raftkv.core.replica.inputs import Input, SnapshotRequest, is_read, respond_not_leader
from raftkv.core.replica.replica import Replica
from raftkv.core.state.pauses import let_others_run
from raftkv.core.storage.interface import LogStorage
from raftkv.server.config import NodeConfig
from raftkv.server.node.leader_lease import LeaseGuard
from raftkv.server.node.monitors.disk_monitor import STALL_S
from raftkv.server.node.monitors.message_log import MessageLog
from raftkv.server.node.monitors.monitor import Monitor
from raftkv.server.node.replica_lock import ReplicaLock
from raftkv.server.node.settings import first_settings
from raftkv.server.peers.bootstrap import types as bootstrap
from raftkv.server.peers.bootstrap.drivers.founding import Founding
from raftkv.server.peers.delivery import report_deliveries
from raftkv.server.peers.registry import PeerRegistry
from raftkv.server.peers.snapshot.receiver import SnapshotReceiver
from raftkv.server.peers.snapshot.sender import SnapshotSenders
from raftkv.server.peers.transport.control_stream import PING_INTERVAL_S
from raftkv.server.peers.transport.receiver import PeerCalls
from raftkv.server.services.admission.states import State
from raftkv.server.services.host import RunInBackground
from raftkv.server.services.server import Server

_LONG_ROUND: Final = 0.02
_BETWEEN_PAUSES: Final = 0.005
"""A round of the replica pauses for heartbeats after `_LONG_ROUND` seconds, and then every `_BETWEEN_PAUSES`
seconds."""
_SLOW_APPLY: Final = 0.1
"""An apply that takes longer than this many seconds counts as slow, as in etcd."""
_VERY_LONG_ROUND: Final = 1.0
_GRACE_PERIOD: Final = 1.0
"""Once a round has taken `_VERY_LONG_ROUND` seconds, no call times out until `_GRACE_PERIOD` seconds after its last
pause. The round makes progress, unlike one that waits for a disk, and its callers should learn the outcome."""


@dataclass(eq=False, repr=False)
class Rounds:
    """Implements `replica_lock.InputProcessor`."""

    config: NodeConfig
    storage: LogStorage
    replica: Replica
    lock: ReplicaLock[Input]
    peers: PeerRegistry
    peer_calls: PeerCalls
    snapshots: SnapshotSenders
    receiver: SnapshotReceiver
    founding: Founding
    server: Server
    monitor: Monitor
    message_log: MessageLog
    run_in_background: RunInBackground
    nonce: bytes
    """As for `first_settings`."""

    def __post_init__(self) -> None:
        self.deadline = self.replica.deadline
        self._sync_times = self.storage.sync_times
        self._lease_guard = LeaseGuard(self.config, self.replica.raft, self.peers)
        self._began_at = self._ping_at = 0.0
        self._pause_at = math.inf
        """The time at which the current round next pauses for heartbeats."""
        self._repeated_limit = self.replica.machine.max_state_bytes
        """The value of `max_state_bytes` from which the payload of this member's NO-OP was last made."""

    def run_round(self, inputs: list[Input], now: float) -> bool:
        self._began_at = now
        self._pause_at = first_pause = now + _LONG_ROUND
        peers = self.peers
        raft = self.replica.raft
        try:
            self.founding.identity.update(now)
        except bootstrap.Superseded as reason:
            self.server.serving_state.end_in(State.STOPPING)
            raise self.storage.mark_superseded(str(reason)) from None
        if peers.new_addresses:
            peers.record_new_addresses(now)
        role = raft.role
        if isinstance(role, Leader) and now > role.heartbeat_due + self.config.heartbeat_interval:
            self.monitor.delays.late_heartbeats += 1

        inputs = self.replica.intake.admit(inputs, now)
        if self.message_log.is_enabled:
            self.message_log.received(inputs)
        more = self._run_replica(inputs, now)
        while raft.is_sync_deferred:
            if reads := self.lock.take(is_read):
                with SentTogether():
                    self.replica.serve_reads(reads, clock.now())
            more = self._run_replica([], clock.now())
        self.replica.intake.end_round(clock.now)

        self.lock.is_timer_only = raft.disk_speed.is_slow and isinstance(raft.role, Leader)
        self.receiver.committed(raft.log.committed_index, self.run_in_background)
        if (limit := self.replica.machine.max_state_bytes) != self._repeated_limit:
            self._repeated_limit = limit
            raft.set_term_settings(first_settings(self.config, self.nonce, limit))
        peers.follow_configuration()
        self._lease_guard.review()
        self.founding.learn_cluster()
        if now >= self._ping_at:
            self._ping_at = now + PING_INTERVAL_S
            peers.keep_connected()
            if isinstance(raft.role, Leader):
                report_deliveries(raft, peers.senders_in_use, self.snapshots)
            self.message_log.tick(now)
        return more or self._pause_at != first_pause  # a heartbeat during a pause may have committed entries

    def _run_replica(self, inputs: list[Input], now: float) -> bool:
        """Let the replica carry out one Ready, send its responses, and notify the watches."""
        replica = self.replica
        monitor = self.monitor
        sync_times = self._sync_times
        applied = replica.machine.applied_index
        total_sync_s = sync_times.total_s
        try:
            with SentTogether():
                more = replica.run_round(filter(self._accepts, inputs), now)
        except Diverged as error:
            self.server.serving_state.end_in(State.DIVERGED)
            raise self.storage.mark_diverged(f"this member {error}, since another member has forgotten them") from None
        ended = clock.now()
        sync_s = sync_times.total_s - total_sync_s
        replica.raft.carried_out(ended, sync_s)
        if sync_s >= STALL_S:
            replica.intake.pause(ended)
        if replica.raft.backlog.size:
            replica.raft.applied_in(ended - now - sync_s)
        if ended - now - sync_s > _SLOW_APPLY and replica.machine.applied_index != applied:
            monitor.delays.slow_applies += 1
        if now >= monitor.commit_times.due_at:
            monitor.commit_times.after_round(replica.raft, now, ended)
        self.server.applied()
        return more

    def _accepts(self, item: Input) -> bool:
        is_accepted = self.peers.accepts(item) and self.founding.identity.accepts(item)
        if not is_accepted and isinstance(item, AppendEntries):
            self.peer_calls.abandon(item.call)
        return is_accepted

    def step(self, inputs: list[Input], now: float) -> None:
        if self.message_log.is_enabled:
            self.message_log.received(inputs)
        self.replica.step(filter(self.peers.accepts, inputs), now)

    def heartbeat_during_apply(self) -> None:
        """Keep the heartbeats going during a long round, so that it causes no election."""
        if clock.now() < self._pause_at:
            return
        let_others_run()  # other threads read the heartbeats
        heartbeats: list[Any] = [*filter(self._accepts, self.lock.take(self.replica.raft.is_heartbeat))]
        if self.message_log.is_enabled:
            self.message_log.received(heartbeats)
        self.replica.heartbeat_during_apply(heartbeats, clock.now())
        self._pause_at = clock.now() + _BETWEEN_PAUSES
        if self._pause_at > self._began_at + _VERY_LONG_ROUND:
            self.server.grace_period_end = self._pause_at + _GRACE_PERIOD


class StoppedRounds:
    """Replaces `Rounds` when the node has stopped. It only refuses the inputs that still arrive."""

    def __init__(self, replica: Replica) -> None:
        replica.abandon("the node is stopping")

    def run_round(self, inputs: list[Input], now: float) -> bool:
        for item in inputs:
            respond_not_leader(item, 0)
            if isinstance(item, SnapshotRequest):
                item.respond("the node is stopping")
        return False

    def step(self, inputs: list[Input], now: float) -> None: ...

    def deadline(self) -> float:
        return float("inf")
