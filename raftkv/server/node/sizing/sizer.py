"""Measures the member's memory and disk, returns freed memory, and proposes the limits that fit the members.

docs/maintaining/architecture.md ("Fitting the machine") defines the terms.
"""

import math
import threading
from typing import Final

from raftkv.common.system import clock, timed_waits
from raftkv.common.system.threads import new_thread
from raftkv.core.replica.inputs import Housekeeping, LocalQuery
from raftkv.core.replica.replica import Replica
from raftkv.core.storage.interface import FileSystem, LogStorage
from raftkv.server.config import NodeConfig
from raftkv.server.node.host import MemberHost
from raftkv.server.node.settings import SettingsProposer
from raftkv.server.node.sizing.budget_monitor import BudgetMonitor
from raftkv.server.node.sizing.limit_fitter import LimitFitter
from raftkv.server.node.sizing.memory_release import MemoryRelease
from raftkv.server.peers.snapshot.receiver import SnapshotReceiver
from raftkv.server.peers.transport.conversion import encode_budget
from raftkv.server.peers.transport.receiver import PeerCalls
from raftkv.server.services.ticker import Ticker
from raftkv.server.waiting import BlockingCaller

_FIRST_MEASUREMENT_S: Final = 1.0
"""How long a starting node waits for the first measurement of its free disk space, which its first save should know."""


class Sizer:
    """The thread *budget* measures, and the thread *ticks* calls `tick`. The rest is safe from any thread."""

    def __init__(
        self,
        config: NodeConfig,
        storage: LogStorage,
        replica: Replica,
        host: MemberHost,
        receiver: SnapshotReceiver,
        file_system: FileSystem,
    ) -> None:
        self._raft = replica.raft
        self._snapshots = replica.snapshots
        self._host = host
        self._receiver = receiver
        self.monitor = BudgetMonitor(storage, host.state, self._snapshots.headroom, file_system, host.file_systems)
        self.limits = LimitFitter(config, replica.machine)
        self._proposer = SettingsProposer(host, config, storage.identity.cluster_id)
        self._release = MemoryRelease(
            replica.machine, storage, lambda work: host.delegate(LocalQuery(work, BlockingCaller()))
        )

    def start(self, ticker: Ticker, peer_calls: PeerCalls) -> None:
        """Measure at each tick, and let `peer_calls` report the budget to the leader."""
        is_measured = timed_waits.event()
        new_thread("budget", self._run, ticker, peer_calls, is_measured).start()
        is_measured.wait(_FIRST_MEASUREMENT_S)

    def must_hurry(self) -> bool:
        """Whether memory or disk space is so short that no job of the snapshot thread may pause."""
        return self._snapshots.headroom.must_hurry or self.monitor.must_clean or self._snapshots.is_making_space

    @property
    def has_work(self) -> bool:
        """Whether the use of memory and disk is changing, because a state is being saved, hashed or received."""
        return not self._host.state.can_freeze or self._receiver.has_snapshot or self.monitor.has_temporary_files

    def tick(self) -> None:
        """Fit the limits to the latest budgets. A leader proposes them, with the other settings that the log lacks."""
        raft = self._raft
        peers = self._host.peers
        own = self.monitor.budget
        is_leader = raft.is_serving
        # Only a leader gets replies, so a follower knows no budget but its own.
        budgets = peers.reported_budgets() if is_leader else {}
        if own is not None:
            budgets[raft.id] = own
        self.limits.update(budgets, raft.configuration.voters if is_leader else {raft.id}, is_leader)
        if is_leader:
            self._proposer.propose(peers.reported_versions, self._host.founding.saw_founding, self.limits.fitted)

    def _run(self, ticker: Ticker, peer_calls: PeerCalls, is_measured: threading.Event) -> None:
        host = self._host
        monitor = self.monitor
        release = self._release
        while True:
            monitor.measure(clock.now(), host.membership.addresses, release.overhead)
            peer_calls.budget = encode_budget(monitor.budget)
            is_measured.set()
            if not ticker.wait():
                return
            release.tick(clock.now(), monitor.usable_memory)
            if host.founding.mode.owns_process:
                second_state = math.inf if self._receiver.has_snapshot else monitor.second_state_memory
                release.measure_overhead(clock.now(), monitor.usable_memory, monitor.expected_memory, second_state)
            if self._snapshots.needs_housekeeping:
                host.delegate(Housekeeping())
