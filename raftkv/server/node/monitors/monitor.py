"""Measures a running node, for its metrics, DOCTOR and the live view. It only reads the node's parts."""

import time
from collections.abc import Callable
from dataclasses import dataclass

from raftkv.common.system.packages import OF_NODE, describe_fallbacks
from raftkv.core.replica.commit_times import CommitTimes
from raftkv.core.replica.replica import Replica
from raftkv.core.state.auth.rights import Rights
from raftkv.core.storage.interface import LogStorage
from raftkv.server.api.http.disk_reading import DiskReading
from raftkv.server.api.http.exposition import Metric, labels, readable
from raftkv.server.api.listener import Listener
from raftkv.server.config import NodeConfig
from raftkv.server.config.fitted_limits import FittedLimits
from raftkv.server.node.apis import Apis
from raftkv.server.node.checks_thread import ChecksThread
from raftkv.server.node.monitors import measurements
from raftkv.server.node.monitors.deployment import describe_deployment
from raftkv.server.node.monitors.disk_monitor import DiskMonitor
from raftkv.server.node.monitors.recent import LATEST_S, RECENT_S, Histograms, RecentCounts
from raftkv.server.node.ports import correct_port
from raftkv.server.node.sizing.sizer import Sizer
from raftkv.server.peers.bootstrap.drivers.founding import Founding
from raftkv.server.peers.registry import PeerRegistry
from raftkv.server.peers.snapshot.sender import SnapshotSenders
from raftkv.server.peers.transport.receiver import PeerCalls
from raftkv.server.services.auth.trust import TrustPolicy
from raftkv.server.services.server import Server
from raftkv.server.web.member_view import encode_view
from raftkv.server.web.recorder import Recorder
from raftkv.wire import raft_pb2 as wire


@dataclass(eq=False, repr=False, kw_only=True)
class Monitor:
    """Collects the measurements of a node's parts. The methods are safe from any thread.

    The rounds update `delays`, `commit_times` and `recorder` themselves, with the replica's lock held, so that a round
    in which nothing is measured costs no call.
    """

    config: NodeConfig
    now: Callable[[], float]
    storage: LogStorage
    disk: DiskMonitor
    sizer: Sizer
    replica: Replica
    checks: ChecksThread
    listener: Listener
    server: Server
    apis: Apis
    peers: PeerRegistry
    peer_calls: PeerCalls
    snapshots: SnapshotSenders
    founding: Founding
    trust: TrustPolicy

    def __post_init__(self) -> None:
        self.delays = measurements.RoundDelays()
        self.commit_times = CommitTimes()
        self._first_address = self.peers.membership.address_of(self.replica.raft.id)
        self.recorder = Recorder(self.replica)
        self._space = DiskReading(lambda: measurements.of_space(self.storage))
        self._backup_time = 0.0
        self.recent = RecentCounts(self._histograms, self._events, self.now)

    def _histograms(self) -> Histograms:
        senders = self.peers.senders_in_use.items()
        return {
            "etcd_disk_wal_fsync_duration_seconds": {"": self.storage.sync_times},
            "raftkv_scheduling_delay_seconds": {"": self.checks.scheduling_delays},
            "etcd_network_peer_round_trip_time_seconds": {labels(To=id): peer.round_trips for id, peer in senders},
        }

    def _events(self) -> dict[str, int]:
        return {
            # The first leader after the start is no change.
            "etcd_server_leader_changes_seen_total": max(self.apis.metrics.leader_changes - 1, 0),
            "raftkv_operator_transfers_total": self.replica.raft.operator_transfers,
            "raftkv_internal_errors_total": self.listener.pools.bugs,
            "raftkv_damaged_files_total": self.storage.damage.count,
        }

    def collect(self) -> list[Metric]:
        raft = self.replica.raft
        senders = self.peers.senders_in_use
        id_format = "x" if self.server.limits.members.scheme else "d"
        return [
            *measurements.of_rounds(self.delays, self.commit_times),
            *measurements.of_disk(self.storage, self.replica.snapshots),
            measurements.of_stall(self.disk.describe()),
            *self._space.collect(),
            *measurements.of_limits(self.sizer.limits.fitted if self.server.host.is_leader else FittedLimits()),
            measurements.of_overhead(self.sizer.monitor.budget),
            *measurements.of_checks(self.checks, self.storage),
            measurements.of_rivals(self.founding.identity),
            measurements.of_backlog(raft),
            measurements.of_transfers(raft),
            measurements.of_failover(raft, self.now()),
            *measurements.of_followers(raft, senders, self.disk.is_hung),
            measurements.of_catching_up(raft, self.replica.snapshots),
            *measurements.of_replication_stalls(raft, self.now()),
            *measurements.of_links(senders, self.snapshots, self.peer_calls, raft.id, id_format),
            *measurements.of_clients(self.listener, self.apis.native.context.refused),
        ]

    def reachability(self) -> wire.Reachability:
        senders = self.peers.senders_in_use if self.server.host.is_leader else {}
        return wire.Reachability(followers=[peer for peer, sender in senders.items() if sender.is_reachable])

    def examine(self, rights: Rights) -> wire.Examination:
        metrics = readable(self.apis.metrics.collect(), rights)
        mode = self.founding.mode
        found = measurements.examine(self.config, self.listener, self.replica.machine, metrics, self.now())
        found.latest.update(self.recent.durations(LATEST_S))
        found.recent.update(self.recent.durations(RECENT_S) | self.recent.events())
        found.recent.update(measurements.recent_rates(self.peers.senders_in_use, self.now()))
        found.two_clusters.extend(self.founding.identity.errors)
        # The text has paths, which need not be valid UTF-8.
        found.missing_packages = describe_fallbacks(*OF_NODE).encode(errors="replace").decode()
        found.untrusted_members.update(self.trust.refused_members())
        found.ignored_force = mode.ignored_force
        address = self.peers.membership.addresses.get(self.replica.raft.id, "")
        open_ports = self.listener.open_ports
        found.deployment.CopyFrom(describe_deployment(self.config, mode.joins, address, open_ports, self._backup_time))
        found.deployment.correct_port = correct_port(self.config, self._first_address, address)
        return found

    def describe_disk(self) -> wire.DiskStatus:
        return self.disk.describe()

    def note_backup(self) -> None:
        self._backup_time = time.time()

    def view(self, request: wire.ViewRequest) -> bytes:
        address = self.server.profiles.client_address(self.replica.raft.id)
        return encode_view(self.replica, self.recorder, address, self.now(), request, self.disk.status())
