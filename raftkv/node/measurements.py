"""The metrics of the parts that only the node knows (api/http/metrics.py has the others), and the figures for the
client's command DOCTOR. All functions are safe from any thread."""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Iterable, Iterator, Mapping

from raftkv.api.http.exposition import Metric, counter, gauge, histogram, labels, values
from raftkv.api.listener import Listener
from raftkv.api.peer_calls import PeerCalls
from raftkv.config import NodeConfig
from raftkv.node.checks_thread import ChecksThread
from raftkv.peers.cluster_identity import ClusterIdentity
from raftkv.peers.sender import PeerSender
from raftkv.peers.snapshot_sender import SnapshotSenders
from raftkv.raft.core import Raft
from raftkv.raft.member import Leader
from raftkv.replica.commit_times import CommitTimes
from raftkv.replica.snapshots import Snapshots
from raftkv.rpc import StatusCode
from raftkv.server.failures import go_name
from raftkv.state.machine import StateMachine
from raftkv.storage.interface import LogStorage
from raftkv.wire import raft_pb2 as wire


@dataclasses.dataclass(slots=True)
class RoundDelays:
    """Only the thread that holds the replica's lock changes it."""

    late_heartbeats: int = 0
    slow_applies: int = 0


def of_rounds(delays: RoundDelays, commits: CommitTimes) -> Iterator[Metric]:
    yield counter(
        "etcd_server_heartbeat_send_failures_total",
        delays.late_heartbeats,
        "How often this member, as the leader, was more than a heartbeat interval late with its heartbeats.",
    )
    yield counter(
        "etcd_server_slow_apply_total",
        delays.slow_applies,
        "How often it took more than 100 ms, without syncs, to process inputs and apply the committed entries.",
    )
    yield histogram(
        "raftkv_commit_duration_seconds",
        commits.durations,
        "On the leader: how long it took to append an entry to the log and commit it. At most 20 entries a second "
        "are measured.",
    )


def of_space(storage: LogStorage) -> Iterator[Metric]:
    """Blocks while the file system hangs. Raises OSError."""
    free, size = storage.space()
    yield gauge("raftkv_disk_free_bytes", free, "Free space in the file system of the data directory.")
    yield gauge("raftkv_disk_size_bytes", size, "The size of the file system of the data directory.")


def of_disk(storage: LogStorage, snapshots: Snapshots) -> Iterator[Metric]:
    yield histogram(
        "etcd_disk_wal_fsync_duration_seconds",
        storage.sync_times,
        "How long the disk took to make log entries durable. Each sync is measured.",
    )
    yield counter("raftkv_snapshots_saved_total", snapshots.saved_count, "Snapshots that this member has saved.")
    yield counter(
        "raftkv_snapshot_failures_total", snapshots.failed_count, "Snapshots that this member could not save."
    )
    yield gauge("raftkv_snapshot_size_bytes", storage.snapshot_bytes, "The size of the latest snapshot; 0: none.")
    yield gauge(
        "raftkv_log_growth_bytes", snapshots.unsaved_bytes, "How much the log has grown since the latest snapshot."
    )


def of_rivals(cluster: ClusterIdentity) -> Metric:
    text = "The number of peers' addresses at which a member of another cluster responds."
    return gauge("raftkv_peers_in_other_cluster", len(cluster.errors), text)


def of_checks(checks: ChecksThread, storage: LogStorage) -> Iterator[Metric]:
    compared, damage = checks.comparison, storage.damage
    yield gauge(
        "raftkv_peer_state_differs",
        {labels(peer=peer): 1 for peer in sorted(compared.differing)},
        "1 for each other member whose state differs from that of the majority, until it is repaired or removed.",
    )
    yield gauge(
        "raftkv_state_disputed",
        int(compared.disputed_since is not None),
        "1 if members' states differ and no majority agrees, else 0.",
    )
    yield gauge(
        "raftkv_state_agreed_index",
        compared.agreed_index,
        "The last log entry at which a majority had the same state as this member; 0: none since its start.",
    )
    yield counter("raftkv_damaged_files_total", damage.count, "Files that this member has found damaged while it ran.")
    yield gauge("raftkv_damaged_folders", damage.count_folders(), "Folders damaged-* in the data directory.")
    yield histogram(
        "raftkv_scheduling_delay_seconds",
        checks.scheduling_delays,
        "How long a thread that was ready had to wait until it ran, four times a second. Long delays mean a CPU "
        "limit, a busy machine or an overloaded node, and lengthen all other durations.",
    )


def of_backlog(raft: Raft) -> Metric:
    text = "How long this member expects to need to apply the log entries that it has; 0: it keeps up."
    return gauge("raftkv_apply_backlog_seconds", raft.backlog.ms / 1000, text)


def of_transfers(raft: Raft) -> Metric:
    text = "How often this member has voted in a transfer of the leadership that an operator has asked for."
    return counter("raftkv_operator_transfers_total", raft.operator_transfers, text)


def of_failover(raft: Raft, now: float) -> Metric:
    """Not a counter: a killed leader may restart and win the election before the first scrape."""
    return gauge(
        "raftkv_failover_timestamp_seconds",
        round(max(time.time() - (now - raft.failover_at), 0)),
        "When this member last replaced a leader that had not handed over, in seconds since 1970; 0: not since its "
        "start.",
    )


def of_followers(raft: Raft, senders: Mapping[int, PeerSender]) -> Iterator[Metric]:
    """Only the leader knows the state of the other members, so only its page has samples of these metrics."""
    role, members, last_index = raft.role, raft.configuration.members, raft.log.last_index
    known = sorted([*role.progress.items()]) if isinstance(role, Leader) else []
    matched = {peer: progress.match_index for peer, progress in known if peer in members}
    yield gauge(
        "raftkv_peer_reachable",
        {labels(peer=peer): int(peer in senders and senders[peer].is_reachable) for peer in matched},
        "On the leader: 1 if the other member responds, else 0.",
    )
    yield gauge(
        "raftkv_peer_behind_entries",
        {labels(peer=peer): max(last_index - index, 0) for peer, index in matched.items()},
        "On the leader: log entries that are not known to be on the other member's disk.",
    )


def of_links(
    senders: Mapping[int, PeerSender], snapshots: SnapshotSenders, calls: PeerCalls, own_id: int, id_format: str
) -> Iterator[Metric]:
    """`id_format` is for two metrics in which `raftkv-node` has always had decimal ids. etcd's are hexadecimal."""
    peers = sorted(senders.items())
    sent = {id: peer.sent_bytes + snapshots.sent_bytes[id] + calls.sent_bytes.get(id, 0) for id, peer in peers}
    yield gauge(
        "etcd_network_active_peers",
        {labels(Local=f"{own_id:x}", Remote=f"{id:x}"): int(peer.is_connected) for id, peer in peers},
        "1 if this member is connected to the other one, else 0.",
    )
    yield counter(
        "etcd_network_peer_sent_bytes_total",
        {labels(To=f"{id:x}"): size for id, size in sent.items()},
        "Bytes of entries, heartbeats, their replies and snapshots that this member has sent to the other one.",
    )
    yield counter(
        "etcd_network_peer_received_bytes_total",
        {labels(From=f"{id:x}"): peer.received_bytes + calls.received_bytes.get(id, 0) for id, peer in peers},
        "The same for those that it has received.",
    )
    yield histogram(
        "etcd_network_peer_round_trip_time_seconds",
        {labels(To=format(id, id_format)): peer.round_trips for id, peer in peers},
        "How long other members took to respond to the heartbeats of this one while it led.",
    )
    yield counter(
        "etcd_network_peer_sent_failures_total",
        {labels(To=format(id, id_format)): peer.failures for id, peer in peers},
        "How often requests to another member have failed. If a connection is lost, all its requests count as one.",
    )
    yield gauge(
        "raftkv_peer_round_trip_seconds",
        {labels(peer=id): seconds for id, peer in peers if (seconds := peer.link.round_trip) is not None},
        "How long the other member takes to respond to a ping, which waits for no disk: the median of the last few.",
    )
    yield gauge(
        "raftkv_peer_send_rate_bytes_per_second",
        {labels(peer=id): round(rate) for id, peer in peers if (rate := peer.link.rate) is not None},
        "How fast the other member has acknowledged large entries while this one led, its syncs included.",
    )


def of_clients(listener: Listener, refused: Mapping[StatusCode, int]) -> Iterator[Metric]:
    """`refused` counts the requests in streams that were refused."""
    received, sent, connections = listener.traffic()
    yield counter(
        "etcd_network_client_grpc_received_bytes_total",
        received,
        "Bytes received from clients, and from members that forward requests.",
    )
    yield counter(
        "etcd_network_client_grpc_sent_bytes_total",
        sent,
        "Bytes sent to clients, and to members that forward requests.",
    )
    yield gauge("raftkv_connections", connections, "Open connections, those of other members included.")
    yield gauge(
        "raftkv_client_streams",
        listener.streams.count,
        "Connected clients of the Python library, and members that forward requests.",
    )
    yield counter(
        "raftkv_stream_requests_refused_total",
        {labels(grpc_code=go_name(code)): count for code, count in [*refused.items()]},
        "Refused requests of the Python library, and of members that forward requests. For other calls see "
        "grpc_server_handled_total.",
    )
    yield counter(
        "raftkv_internal_errors_total", listener.bugs, "Calls that have failed because of a bug. See the node's log."
    )


def examine(
    config: NodeConfig, listener: Listener, machine: StateMachine, metrics: Iterable[Metric], now: float
) -> wire.Examination:
    """`now` is the result of `raftkv.node.clock.now`."""
    return wire.Examination(
        metrics=values(metrics),
        time_us=time.time_ns() // 1000,
        steady_us=int(now * 1e6),
        settings=dict(_shared_settings(config)),
        is_open=bool(listener.open_ports),
        has_client_tls=listener.has_tls and all(port.has_tls is not False for port in listener.open_ports),
        has_member_tls=listener.needs_proof(),
        has_users=machine.auth.enabled,
        awaits_users=config.founding == "init" and not machine.auth.enabled,
    )


def _shared_settings(config: NodeConfig) -> Iterator[tuple[str, str]]:
    """The numbers and switches that do not have their default values. DOCTOR warns if members differ in them. Other
    settings are left out: most name files or addresses, in which members differ anyway, as in their priority."""
    for field in dataclasses.fields(config):
        value = getattr(config, field.name)
        if isinstance(value, int | float) and value != field.default and field.name != "leader_priority":
            yield field.name.upper(), {True: "on", False: "off"}[value] if isinstance(value, bool) else f"{value:.15g}"
