"""Declares every metric: its name, type, help text and labels. Nodes report them, and DOCTOR reads them.

A metric that etcd also has is named as in etcd, so that dashboards and alerts for etcd work. The others follow
Prometheus' conventions: base units, and `_total` for counters and for nothing else. A released name never changes.
scripts/generate_monitoring.py copies the rows to the manual.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

COUNTER: Final = "counter"
GAUGE: Final = "gauge"
HISTOGRAM: Final = "histogram"
UNTYPED: Final = "untyped"
"""For those of etcd's names that break the conventions, which `promtool check metrics` accepts with no other type."""


class Row(NamedTuple):
    """One metric."""

    kind: str
    help: str
    labels: str = ""
    """The names of its labels, separated by spaces."""


TOPICS: Final[Mapping[str, Mapping[str, Row]]] = {
    "Raft": {
        "etcd_server_has_leader": Row(GAUGE, "1 if this member knows a leader, else 0."),
        "etcd_server_is_leader": Row(GAUGE, "1 if this member leads, else 0."),
        "etcd_server_is_learner": Row(GAUGE, "1 if this member is a learner, else 0."),
        "etcd_server_id": Row(GAUGE, "1, with this member's id in hexadecimal.", labels="server_id"),
        "etcd_server_leader_changes_seen_total": Row(
            COUNTER, "How often this member has seen a new leader. The first one after its start counts too."
        ),
        "raftkv_term": Row(GAUGE, "The current term of the Raft algorithm."),
        "etcd_server_proposals_committed_total": Row(
            COUNTER, "The last log entry that is known to be committed. An entry may hold many writes."
        ),
        "etcd_server_proposals_applied_total": Row(COUNTER, "The last log entry that has been applied."),
        "etcd_server_proposals_pending": Row(GAUGE, "Log entries that are not known to be committed."),
        "etcd_server_proposals_failed_total": Row(
            COUNTER, "Writes through etcd's API that have failed, or whose outcome is unknown."
        ),
        "etcd_server_read_indexes_failed_total": Row(
            COUNTER, "Linearizable reads for which this member did not get the leader's index."
        ),
        "etcd_server_learner_promote_successes": Row(UNTYPED, "Calls of MemberPromote that have succeeded here."),
        "etcd_server_heartbeat_send_failures_total": Row(
            COUNTER,
            "How often this member, as the leader, was more than a heartbeat interval late with its heartbeats.",
        ),
        "etcd_server_slow_apply_total": Row(
            COUNTER,
            "How often it took more than 100 ms, without syncs, to process inputs and apply the committed entries.",
        ),
        "raftkv_commit_duration_seconds": Row(
            HISTOGRAM,
            "On the leader: how long it took to append an entry to the log and commit it. At most 20 entries a second"
            " are measured.",
        ),
        "raftkv_apply_backlog_seconds": Row(
            GAUGE, "How long this member expects to need to apply the log entries that it has; 0: it keeps up."
        ),
        "raftkv_operator_transfers_total": Row(
            COUNTER, "How often this member has voted in a transfer of the leadership that an operator has asked for."
        ),
        "raftkv_failover_timestamp_seconds": Row(
            GAUGE,
            "When this member last replaced a leader that had not handed over, in seconds since 1970; 0: not since "
            "its start.",
        ),
    },
    "Keys and history": {
        "raftkv_state_bytes": Row(GAUGE, "The size of all keys and values, with their overhead."),
        "etcd_mvcc_db_total_size_in_bytes": Row(
            GAUGE, "raftkv_state_bytes, plus raftkv_history_bytes if DB_SIZE_WITH_HISTORY is on, as in raftkv-etcd."
        ),
        "etcd_mvcc_db_total_size_in_use_in_bytes": Row(
            GAUGE, "raftkv_state_bytes, plus raftkv_history_bytes if DB_SIZE_WITH_HISTORY is on, as in raftkv-etcd."
        ),
        "etcd_server_quota_backend_bytes": Row(
            GAUGE, "The limit on the size of all keys and values (MAX_STATE_BYTES); 0: none."
        ),
        "etcd_debugging_mvcc_current_revision": Row(GAUGE, "The revision, as etcd's API shows it."),
        "etcd_debugging_mvcc_compact_revision": Row(GAUGE, "The revision of the last compaction; 0: none."),
        "etcd_debugging_mvcc_keys_total": Row(UNTYPED, "The number of keys."),
        "raftkv_history_bytes": Row(GAUGE, "The size of the history, as MAX_HISTORY_BYTES counts it."),
        "raftkv_history_seconds": Row(
            GAUGE, "How far back revisions can be read, counted up to HISTORY_RETENTION and from this member's start."
        ),
        "raftkv_history_cut_short": Row(
            GAUGE, "1 if a limit of the history has dropped revisions that are younger than HISTORY_RETENTION, else 0."
        ),
        "etcd_debugging_auth_revision": Row(GAUGE, "The revision of users and roles."),
    },
    "Clients and requests": {
        "raftkv_sessions": Row(GAUGE, "The number of client sessions. They outlive their clients."),
        "etcd_server_client_requests_total": Row(
            COUNTER, "Calls of etcd's API that clients have begun.", labels="client_api_version type"
        ),
        "grpc_server_started_total": Row(
            COUNTER, "Calls that clients and members have begun.", labels="grpc_method grpc_service grpc_type"
        ),
        "grpc_server_handled_total": Row(
            COUNTER, "Calls that have ended, by their status.", labels="grpc_code grpc_method grpc_service grpc_type"
        ),
        "grpc_server_handling_seconds": Row(
            HISTOGRAM,
            "How long calls with one request and one response took. At most 10 calls of a method are measured each "
            "second. For the number of all calls see grpc_server_handled_total.",
            labels="grpc_method grpc_service grpc_type",
        ),
        "raftkv_operations_total": Row(
            COUNTER,
            "Operations of the Python library, and so of Celery and Django. For other clients see "
            "grpc_server_handled_total.",
            labels="kind outcome",
        ),
        "raftkv_operation_duration_seconds": Row(
            HISTOGRAM,
            "How long successful operations of the Python library took. At most 10 of a kind are measured each second.",
            labels="kind",
        ),
        "raftkv_denied_operations_total": Row(
            COUNTER, "Operations and logins of any API that were refused for lack of a right, or for a wrong password."
        ),
        "etcd_mvcc_put_total": Row(COUNTER, "Writes of a key that this member has applied."),
        "etcd_mvcc_delete_total": Row(COUNTER, "Deletions of a key or a range that this member has applied."),
        "etcd_mvcc_range_total": Row(COUNTER, "Calls of Range that this member has served."),
        "etcd_debugging_mvcc_range_total": Row(COUNTER, "Calls of Range that this member has served."),
        "etcd_mvcc_txn_total": Row(COUNTER, "Transactions that this member has applied or served."),
        "etcd_network_client_grpc_received_bytes_total": Row(
            COUNTER, "Bytes received from clients, and from members that forward requests."
        ),
        "etcd_network_client_grpc_sent_bytes_total": Row(
            COUNTER, "Bytes sent to clients, and to members that forward requests."
        ),
        "raftkv_connections": Row(GAUGE, "Open connections, those of other members included."),
        "raftkv_client_streams": Row(
            GAUGE, "Connected clients of the Python library, and members that forward requests."
        ),
        "raftkv_stream_requests_refused_total": Row(
            COUNTER,
            "Refused requests of the Python library, and of members that forward requests. For other calls see "
            "grpc_server_handled_total.",
            labels="grpc_code",
        ),
    },
    "Watches": {
        "etcd_debugging_mvcc_watch_stream_total": Row(UNTYPED, "The number of open calls of Watch."),
        "etcd_debugging_mvcc_watcher_total": Row(UNTYPED, "The number of watches at this member."),
        "etcd_debugging_mvcc_slow_watcher_total": Row(UNTYPED, "Watches that are behind."),
        "etcd_debugging_mvcc_events_total": Row(COUNTER, "Events for watches, before their filters."),
        "etcd_debugging_mvcc_pending_events_total": Row(UNTYPED, "Changes that wait to be sent."),
    },
    "Leases and times to live": {
        "raftkv_leases": Row(GAUGE, "The number of leases."),
        "raftkv_deadlines": Row(GAUGE, "The number of keys with a time to live."),
        "raftkv_expired_keys_total": Row(COUNTER, "Keys that were deleted at their deadlines."),
        "etcd_debugging_lease_granted_total": Row(COUNTER, "Leases that were granted."),
        "etcd_debugging_lease_revoked_total": Row(COUNTER, "Leases that were revoked or expired."),
        "etcd_debugging_lease_renewed_total": Row(COUNTER, "Renewals of leases while this member led."),
        "etcd_debugging_server_lease_expired_total": Row(COUNTER, "Leases that expired while this member led."),
        "etcd_debugging_lease_ttl_total": Row(HISTOGRAM, "The TTLs of granted leases."),
    },
    "Disk and snapshots": {
        "raftkv_disk_free_bytes": Row(GAUGE, "Free space in the file system of the data directory."),
        "raftkv_disk_size_bytes": Row(GAUGE, "The size of the file system of the data directory."),
        "etcd_disk_wal_fsync_duration_seconds": Row(
            HISTOGRAM, "How long the disk took to make log entries durable. Each sync is measured."
        ),
        "raftkv_snapshots_saved_total": Row(COUNTER, "Snapshots that this member has saved."),
        "raftkv_snapshot_failures_total": Row(COUNTER, "Snapshots that this member could not save."),
        "raftkv_snapshot_size_bytes": Row(GAUGE, "The size of the latest snapshot; 0: none."),
        "raftkv_log_growth_bytes": Row(GAUGE, "How much the log has grown since the latest snapshot."),
    },
    "Links between members": {
        "raftkv_peer_reachable": Row(GAUGE, "On the leader: 1 if the other member responds, else 0.", labels="peer"),
        "raftkv_peer_behind_entries": Row(
            GAUGE, "On the leader: log entries that are not known to be on the other member's disk.", labels="peer"
        ),
        "etcd_network_active_peers": Row(
            GAUGE, "1 if this member is connected to the other one, else 0.", labels="Local Remote"
        ),
        "etcd_network_peer_sent_bytes_total": Row(
            COUNTER,
            "Bytes of entries, heartbeats, their replies and snapshots that this member has sent to the other one.",
            labels="To",
        ),
        "etcd_network_peer_received_bytes_total": Row(
            COUNTER,
            "Bytes of entries, heartbeats, their replies and snapshots that this member has received from the other "
            "one.",
            labels="From",
        ),
        "etcd_network_peer_round_trip_time_seconds": Row(
            HISTOGRAM, "How long other members took to respond to the heartbeats of this one while it led.", labels="To"
        ),
        "etcd_network_peer_sent_failures_total": Row(
            COUNTER,
            "How often requests to another member have failed. If a connection is lost, all its requests count as one.",
            labels="To",
        ),
        "raftkv_peer_round_trip_seconds": Row(
            GAUGE,
            "How long the other member takes to respond to a ping, which waits for no disk: the median of the last "
            "few.",
            labels="peer",
        ),
        "raftkv_peer_send_rate_bytes_per_second": Row(
            GAUGE,
            "How fast the other member has acknowledged large entries while this one led, its syncs included.",
            labels="peer",
        ),
    },
    "Health and integrity": {
        "raftkv_alarm": Row(GAUGE, "1 if any member has raised this alarm, else 0.", labels="alarm"),
        "etcd_server_health_success": Row(UNTYPED, "Requests for /health that have passed."),
        "etcd_server_health_failures": Row(UNTYPED, "Requests for /health that have failed."),
        "etcd_server_healthcheck": Row(GAUGE, "1 if this check has passed the last time, else 0.", labels="name type"),
        "etcd_server_healthchecks_total": Row(COUNTER, "The checks of /livez and /readyz.", labels="name status type"),
        "raftkv_peers_in_other_cluster": Row(
            GAUGE, "The number of peers' addresses at which a member of another cluster responds."
        ),
        "raftkv_peer_state_differs": Row(
            GAUGE,
            "1 for each other member whose state differs from that of the majority, until it is repaired or removed.",
            labels="peer",
        ),
        "raftkv_state_disputed": Row(GAUGE, "1 if members' states differ and no majority agrees, else 0."),
        "raftkv_state_agreed_index": Row(
            GAUGE, "The last log entry at which a majority had the same state as this member; 0: none since its start."
        ),
        "raftkv_damaged_files_total": Row(COUNTER, "Files that this member has found damaged while it ran."),
        "raftkv_damaged_folders": Row(GAUGE, "Folders damaged-* in the data directory."),
    },
    "Queues and locks": {
        "raftkv_expired_jobs_total": Row(COUNTER, "Jobs that expired before a worker took them."),
        "raftkv_expired_control_messages_total": Row(
            COUNTER, "Those of the expired jobs that were events of Celery, or replies to its remote control."
        ),
        "raftkv_queue_jobs": Row(
            GAUGE,
            "On the leader, the jobs of each long-lived queue that has had any in the last hour.",
            labels="queue state",
        ),
        "raftkv_queue_oldest_age_seconds": Row(
            GAUGE,
            "On the leader, the longest wait of a job: since its put, the end of its delay, or its last attempt.",
            labels="queue",
        ),
        "raftkv_queue_longest_hold_seconds": Row(
            GAUGE,
            "On the leader, the longest hold of a job, without Celery's countdowns and rate limits.",
            labels="queue",
        ),
        "raftkv_queue_most_attempts": Row(
            GAUGE,
            "On the leader, the most attempts of a job that is still in the queue; 0 if none has had several.",
            labels="queue",
        ),
        "raftkv_lock_longest_hold_seconds": Row(
            GAUGE, "On the leader, the longest hold of a lock for which another client waits. Elections do not count."
        ),
    },
    "Quotas and limits": {
        "raftkv_quotas": Row(GAUGE, "The number of quotas. Only the fullest have metrics of their own."),
        "raftkv_quota_limit_bytes": Row(GAUGE, "The quota of a prefix.", labels="prefix"),
        "raftkv_quota_keys": Row(GAUGE, "The number of keys with this prefix.", labels="prefix"),
        "raftkv_quota_used_bytes": Row(GAUGE, "The size of the keys with this prefix.", labels="prefix"),
        "raftkv_quota_kept_bytes": Row(
            GAUGE, "The size of the keys with this prefix that can't be evicted.", labels="prefix"
        ),
        "raftkv_quota_evicted_keys_total": Row(COUNTER, "Keys that this quota has evicted.", labels="prefix"),
        "raftkv_quota_refused_writes_total": Row(COUNTER, "Writes that this quota has refused.", labels="prefix"),
        "raftkv_state_refused_writes_total": Row(COUNTER, "Writes that did not fit into MAX_STATE_BYTES."),
        "raftkv_limit_used": Row(GAUGE, "How much of this limit is in use.", labels="limit"),
        "raftkv_limit_max": Row(GAUGE, "The limit; 0: none.", labels="limit"),
        "raftkv_limit_refusals_total": Row(COUNTER, "How often this limit has refused a client.", labels="limit"),
        "raftkv_limit_reached": Row(
            GAUGE, "1 if this limit has refused a client in the last minute, else 0.", labels="limit"
        ),
    },
    "Certificates": {
        "raftkv_certificate_expiry_timestamp_seconds": Row(
            GAUGE,
            "When the certificates of this setting that are in use expire, in seconds since 1970.",
            labels="certificate",
        ),
        "raftkv_client_certificate_expiry_timestamp_seconds": Row(
            GAUGE, "When the first certificate of this member's recent clients expires, in seconds since 1970."
        ),
    },
    "Process": {
        "raftkv_build_info": Row(GAUGE, "1, with the version of this program.", labels="version"),
        "raftkv_pure_python_protobuf": Row(
            GAUGE, "1 if protobuf runs without its C extension, and takes many times as long; else 0."
        ),
        "etcd_server_version": Row(
            GAUGE, "1, with the version of etcd whose API this member serves.", labels="server_version"
        ),
        "etcd_cluster_version": Row(
            GAUGE, "1, with the cluster version that etcd's clients see.", labels="cluster_version"
        ),
        "process_cpu_seconds_total": Row(COUNTER, "The CPU time of this process."),
        "process_start_time_seconds": Row(GAUGE, "When this process started, in seconds since 1970."),
        "process_max_fds": Row(GAUGE, "The most file descriptors that this process may open."),
        "os_fd_limit": Row(GAUGE, "The most file descriptors that this process may open."),
        "process_resident_memory_bytes": Row(GAUGE, "The memory of this process."),
        "process_virtual_memory_bytes": Row(GAUGE, "The address space of this process."),
        "process_open_fds": Row(GAUGE, "The file descriptors that this process has open."),
        "os_fd_used": Row(GAUGE, "The file descriptors that this process has open."),
        "raftkv_scheduling_delay_seconds": Row(
            HISTOGRAM,
            "How long a thread that was ready had to wait until it ran, four times a second. Long delays mean a CPU "
            "limit, a busy machine or an overloaded node, and lengthen all other durations.",
        ),
        "raftkv_internal_errors_total": Row(COUNTER, "Calls that have failed because of a bug. See the node's log."),
    },
    "Backups": {
        "raftkv_backup_timestamp_seconds": Row(GAUGE, "When the last backup was completed, in seconds since 1970."),
    },
}
"""A heading in the manual -> its metrics."""

METRICS: Final[Mapping[str, Row]] = {name: row for rows in TOPICS.values() for name, row in rows.items()}


def check_declared(name: str, labels: Collection[str] = ()) -> None:
    """Raise LookupError unless a metric has this name and exactly these labels."""
    if name not in METRICS or {*labels} != {*METRICS[name].labels.split()}:
        raise LookupError(f"metric_table.py declares no metric {name} with the labels {sorted(labels)}")
