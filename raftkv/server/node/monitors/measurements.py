"""The metrics of the parts that only the node knows (api/http/metrics.py has the others), and the figures for the
client's command DOCTOR. All functions are safe from any thread."""

import dataclasses
import time
from collections.abc import Iterable, Iterator, Mapping

from raftkv.common.rpc import StatusCode
from raftkv.core.raft import reachability, stalls
from raftkv.core.raft.core import Raft
from raftkv.core.raft.member import Leader
from raftkv.core.raft.messages import Stall
from raftkv.core.replica.commit_times import CommitTimes
from raftkv.core.replica.snapshots import Snapshots
from raftkv.core.state.machine import StateMachine
from raftkv.core.storage.interface import LogStorage
from raftkv.server.api.http.exposition import Metric, histogram, labels, metric, values
from raftkv.server.api.listener import Listener
from raftkv.server.config import NodeConfig
from raftkv.server.config.budget import Budget
from raftkv.server.config.fitted_limits import FittedLimits
from raftkv.server.config.shared import describe_shared
from raftkv.server.node.checks_thread import ChecksThread
from raftkv.server.peers.bootstrap.cluster_identity import ClusterIdentity
from raftkv.server.peers.snapshot.sender import SnapshotSenders
from raftkv.server.peers.transport.receiver import PeerCalls
from raftkv.server.peers.transport.sender import PeerSender
from raftkv.server.services.failures import go_name
from raftkv.wire import raft_pb2 as wire


@dataclasses.dataclass(slots=True)
class RoundDelays:
    """Counts late heartbeats and slow applies. Only the thread that holds the replica's lock changes it."""

    late_heartbeats: int = 0
    slow_applies: int = 0


def of_rounds(delays: RoundDelays, commits: CommitTimes) -> Iterator[Metric]:
    yield metric("etcd_server_heartbeat_send_failures_total", delays.late_heartbeats)
    yield metric("etcd_server_slow_apply_total", delays.slow_applies)
    yield histogram("raftkv_commit_duration_seconds", commits.durations)


def of_space(storage: LogStorage) -> Iterator[Metric]:
    """Yield the metrics of the data directory. Blocks while the file system hangs. Raises OSError."""
    is_deleted = storage.is_deleted()
    yield metric("raftkv_data_directory_deleted", int(is_deleted))
    if is_deleted:
        return
    free, size = storage.space()
    yield metric("raftkv_disk_free_bytes", free)
    yield metric("raftkv_disk_size_bytes", size)
    yield metric("raftkv_damaged_folders", storage.damage.count_folders())


def of_limits(fitted: FittedLimits) -> Iterator[Metric]:
    """Yield the metrics that name the members whose memory or disk lowers a limit.

    Only the leader knows the budgets of the other members, so only its metrics page has samples.
    """
    for name, members in (
        ("raftkv_state_limited_by", fitted.state_shortage),
        ("raftkv_history_limited_by", fitted.history_shortage),
        ("raftkv_member_too_small", fitted.too_small),
    ):
        yield metric(name, {labels(member=id, resource=resource): 1 for id, resource in sorted(members.items())})
    yield metric("raftkv_state_budget_bytes", fitted.state_budget)


def of_overhead(budget: Budget | None) -> Metric:
    return metric("raftkv_memory_overhead_bytes", budget.overhead if budget else 0)


def of_disk(storage: LogStorage, snapshots: Snapshots) -> Iterator[Metric]:
    yield histogram("etcd_disk_wal_fsync_duration_seconds", storage.sync_times)
    yield metric("raftkv_snapshots_saved_total", snapshots.saved_count)
    yield metric("raftkv_snapshot_failures_total", snapshots.failed_count)
    yield metric("raftkv_snapshot_size_bytes", storage.snapshot_bytes)
    yield metric("raftkv_log_growth_bytes", snapshots.unsaved_bytes)


def of_stall(disk: wire.DiskStatus) -> Metric:
    return metric("raftkv_disk_stall_seconds", disk.stalled_ms / 1000)


def of_rivals(cluster: ClusterIdentity) -> Metric:
    return metric("raftkv_peers_in_other_cluster", len(cluster.errors))


def of_checks(checks: ChecksThread, storage: LogStorage) -> Iterator[Metric]:
    compared = checks.comparison
    damage = storage.damage
    yield metric("raftkv_peer_state_differs", {labels(peer=peer): 1 for peer in sorted(compared.differing)})
    yield metric("raftkv_state_disputed", int(compared.disputed_since is not None))
    yield metric("raftkv_state_agreed_index", compared.agreed_index)
    yield metric("raftkv_damaged_files_total", damage.count)
    yield histogram("raftkv_scheduling_delay_seconds", checks.scheduling_delays)


def of_backlog(raft: Raft) -> Metric:
    return metric("raftkv_apply_backlog_seconds", raft.backlog.ms / 1000)


def of_transfers(raft: Raft) -> Metric:
    return metric("raftkv_operator_transfers_total", raft.operator_transfers)


def of_failover(raft: Raft, now: float) -> Metric:
    """Return the time of this member's last failover. It is not a counter, since a killed leader may restart and win
    the election before the first scrape."""
    return metric("raftkv_failover_timestamp_seconds", round(max(time.time() - (now - raft.failover_at), 0)))


def of_followers(raft: Raft, senders: Mapping[int, PeerSender], is_hung: bool) -> Iterator[Metric]:
    """Yield whether each follower is reachable, and how far it is behind.

    Only the leader knows the state of the other members, so only its metrics page has samples.
    """
    role = raft.role
    members = raft.configuration.members
    last_index = raft.log.last_index
    known = sorted([*role.progress.items()]) if isinstance(role, Leader) and not is_hung else []
    matched = {peer: progress.match_index for peer, progress in known if peer in members}
    yield metric(
        "raftkv_peer_reachable",
        {labels(peer=peer): int(peer in senders and senders[peer].is_reachable) for peer in matched},
    )
    yield metric(
        "raftkv_peer_behind_entries", {labels(peer=peer): max(last_index - index, 0) for peer, index in matched.items()}
    )


def of_catching_up(raft: Raft, snapshots: Snapshots) -> Metric:
    role = raft.role
    peers = sorted([*role.progress]) if isinstance(role, Leader) else []
    outrun = {labels(peer=peer): int(snapshots.kept_log.is_outrun(peer)) for peer in peers}
    return metric("raftkv_peer_cannot_catch_up", outrun)


def of_replication_stalls(raft: Raft, now: float) -> Iterator[Metric]:
    role = raft.role
    known = sorted([*role.progress.items()]) if isinstance(role, Leader) else []
    yield metric("raftkv_replication_stalled", int(stalls.known_stall(raft) is Stall.QUORUM))
    yield metric(
        "raftkv_peer_replication_stalled",
        {labels(peer=peer): int(progress.delivery.is_stalled) for peer, progress in known},
    )
    resignation = raft.stall_resignation
    yield metric("raftkv_resigned_after_stall", int(resignation.cause is Stall.QUORUM and now < resignation.until))
    yield metric("raftkv_leader_unreachable", int(reachability.is_leader_unreachable(raft)))


def of_links(
    senders: Mapping[int, PeerSender], snapshots: SnapshotSenders, calls: PeerCalls, own_id: int, id_format: str
) -> Iterator[Metric]:
    """Yield the metrics of the links to the peers.

    `id_format` formats the peer's id in the two metrics in which `raftkv-node` has always had decimal ids. etcd's are
    hexadecimal.
    """
    peers = sorted(senders.items())
    sent = {id: peer.sent_bytes + snapshots.sent_bytes[id] + calls.sent_bytes.get(id, 0) for id, peer in peers}
    yield metric(
        "etcd_network_active_peers",
        {labels(Local=f"{own_id:x}", Remote=f"{id:x}"): int(peer.is_connected) for id, peer in peers},
    )
    yield metric("etcd_network_peer_sent_bytes_total", {labels(To=f"{id:x}"): size for id, size in sent.items()})
    yield metric(
        "etcd_network_peer_received_bytes_total",
        {labels(From=f"{id:x}"): peer.received_bytes + calls.received_bytes.get(id, 0) for id, peer in peers},
    )
    yield histogram(
        "etcd_network_peer_round_trip_time_seconds",
        {labels(To=format(id, id_format)): peer.round_trips for id, peer in peers},
    )
    yield metric(
        "etcd_network_peer_sent_failures_total", {labels(To=format(id, id_format)): peer.failures for id, peer in peers}
    )
    yield metric(
        "raftkv_peer_round_trip_seconds",
        {labels(peer=id): seconds for id, peer in peers if (seconds := peer.link.round_trip) is not None},
    )
    yield metric(
        "raftkv_peer_send_rate_bytes_per_second",
        {labels(peer=id): round(rate) for id, peer in peers if (rate := peer.link.rate) is not None},
    )


def recent_rates(senders: Mapping[int, PeerSender], now: float) -> dict[str, float]:
    """Return the rates of the links that have carried large requests lately, with keys as on the page /metrics."""
    links = {id: peer.link for id, peer in senders.items() if now < peer.link.rate_expires_at}
    rates = {labels(peer=id): round(link.rate or 0) for id, link in links.items()}
    return values([metric("raftkv_peer_send_rate_bytes_per_second", rates)])


def of_clients(listener: Listener, refused: Mapping[StatusCode, int]) -> Iterator[Metric]:
    """Yield the metrics of the clients' connections. `refused` counts the requests in streams that were refused."""
    received, sent, connections = listener.traffic()
    yield metric("etcd_network_client_grpc_received_bytes_total", received)
    yield metric("etcd_network_client_grpc_sent_bytes_total", sent)
    yield metric("raftkv_connections", connections)
    yield metric("raftkv_client_streams", listener.streams.count)
    yield metric(
        "raftkv_stream_requests_refused_total",
        {labels(grpc_code=go_name(code)): count for code, count in [*refused.items()]},
    )
    yield metric("raftkv_internal_errors_total", listener.pools.bugs)


def examine(
    config: NodeConfig, listener: Listener, machine: StateMachine, metrics: Iterable[Metric], now: float
) -> wire.Examination:
    """Return this node's figures for DOCTOR. `now` is the result of `raftkv.common.system.clock.now`."""
    settings, other_settings = describe_shared(config)
    return wire.Examination(
        metrics=values(metrics),
        time_us=time.time_ns() // 1000,
        steady_us=int(now * 1e6),
        settings=settings,
        other_settings=other_settings,
        is_open=bool(listener.open_ports),
        has_client_tls=listener.has_tls and all(port.has_tls is not False for port in listener.open_ports),
        has_member_tls=listener.needs_proof(),
        has_users=machine.auth.enabled,
        awaits_users=config.founding == "init" and not machine.auth.enabled,
    )
