"""Declares every metric: its name, type, help text and labels. Nodes report them, and DOCTOR reads them.

A metric that etcd also has is named as in etcd, so that dashboards and alerts for etcd work. The others follow
Prometheus' conventions: base units, and `_total` for counters and for nothing else. A released name never changes.
scripts/generate_monitoring.py copies the rows to the manual.
"""

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

COUNTER: Final = "counter"
GAUGE: Final = "gauge"
HISTOGRAM: Final = "histogram"
UNTYPED: Final = "untyped"
"""The type for etcd's metrics whose names break Prometheus' conventions. `promtool check metrics` accepts such names
only as untyped.
"""


class Row(NamedTuple):
    """One metric."""

    kind: str
    help: str
    labels: str = ""
    """The names of its labels, separated by spaces."""


TOPICS: Final[Mapping[str, Mapping[str, Row]]] = {
    "Raft": {
        "etcd_server_has_leader": Row(GAUGE, "1 if this member knows a leader, else 0."),
        "etcd_server_is_leader": Row(GAUGE, "1 if this member is the leader, else 0."),
        "etcd_server_is_learner": Row(GAUGE, "1 if this member is a learner, else 0."),
        "etcd_server_id": Row(GAUGE, "Always 1. The label has this member's id in hexadecimal.", labels="server_id"),
        "etcd_server_leader_changes_seen_total": Row(
            COUNTER,
            "The number of leader changes that this member has seen, including the first leader after its start.",
        ),
        "raftkv_term": Row(GAUGE, "The current term of the Raft algorithm."),
        "etcd_server_proposals_committed_total": Row(
            COUNTER, "The index of the last log entry that is known to be committed. An entry may hold many writes."
        ),
        "etcd_server_proposals_applied_total": Row(COUNTER, "The index of the last log entry that has been applied."),
        "etcd_server_proposals_pending": Row(GAUGE, "Log entries that are not known to be committed."),
        "etcd_server_proposals_failed_total": Row(
            COUNTER, "Writes through etcd's API that have failed, or whose outcome is unknown."
        ),
        "etcd_server_read_indexes_failed_total": Row(
            COUNTER, "Linearizable reads for which this member did not get the leader's read index."
        ),
        "etcd_server_learner_promote_successes": Row(
            UNTYPED, "Calls of MemberPromote that have succeeded on this member."
        ),
        "etcd_server_heartbeat_send_failures_total": Row(
            COUNTER,
            "How often this member, as the leader, was more than a heartbeat interval late with its heartbeats.",
        ),
        "etcd_server_slow_apply_total": Row(
            COUNTER,
            "How often processing inputs and applying committed entries took more than 100 ms, excluding disk syncs.",
        ),
        "raftkv_commit_duration_seconds": Row(
            HISTOGRAM,
            "On the leader: the latency from appending an entry to committing it. At most 20 entries a second are "
            "measured.",
        ),
        "raftkv_apply_backlog_seconds": Row(
            GAUGE, "The estimated time that this member needs to apply its backlog of log entries, or 0 if it keeps up."
        ),
        "raftkv_operator_transfers_total": Row(
            COUNTER, "How often this member has voted in a leadership transfer that an operator requested."
        ),
        "raftkv_failover_timestamp_seconds": Row(
            GAUGE,
            "The Unix time when this member last replaced a leader without a leadership transfer, or 0 if it has not "
            "done so since its start.",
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
            GAUGE,
            "The limit on the size of all keys and values, or 0 if there is no limit. It is MAX_STATE_BYTES, or less "
            "on small machines.",
        ),
        "raftkv_state_limited_by": Row(
            GAUGE,
            "On the leader: 1 for each voter whose memory or disk keeps the limit of the store from being higher. "
            "There are no samples if a majority can hold a higher MAX_STATE_BYTES.",
            labels="member resource",
        ),
        "raftkv_state_budget_bytes": Row(
            GAUGE,
            "On the leader: the size of keys and values that the machines of a majority can hold, whatever "
            "MAX_STATE_BYTES is. It is 0 on other members.",
        ),
        "raftkv_memory_overhead_bytes": Row(
            GAUGE,
            "The memory that the node holds beyond what its data explains, and that a restart returns. It is 0 unless "
            "the node is near its memory limit.",
        ),
        "raftkv_history_limited_by": Row(
            GAUGE,
            "On the leader: 1 for each voter whose memory or disk keeps the limit on the history's size from being "
            "higher. There are no samples if a majority can hold a higher MAX_HISTORY_BYTES.",
            labels="member resource",
        ),
        "raftkv_member_too_small": Row(
            GAUGE,
            "On the leader: 1 for each member whose memory or disk is too small for the present keys and history.",
            labels="member resource",
        ),
        "etcd_debugging_mvcc_current_revision": Row(GAUGE, "The revision, as etcd's API shows it."),
        "etcd_debugging_mvcc_compact_revision": Row(
            GAUGE, "The revision of the last compaction, or 0 if there was none."
        ),
        "etcd_debugging_mvcc_keys_total": Row(UNTYPED, "The number of keys."),
        "raftkv_history_bytes": Row(GAUGE, "The size of the history, as MAX_HISTORY_BYTES counts it."),
        "raftkv_history_seconds": Row(
            GAUGE,
            "How far back in time revisions can be read. The value is at most HISTORY_RETENTION, and at most this "
            "member's uptime.",
        ),
        "raftkv_history_cut_short": Row(
            GAUGE, "1 if a history limit has forced the compaction of revisions newer than HISTORY_RETENTION, else 0."
        ),
        "etcd_debugging_auth_revision": Row(GAUGE, "The revision of users and roles."),
    },
    "Clients and requests": {
        "raftkv_sessions": Row(
            GAUGE, "The number of client sessions. A session remains for some time after its client has exited."
        ),
        "etcd_server_client_requests_total": Row(
            COUNTER, "Calls of etcd's API that clients have started.", labels="client_api_version type"
        ),
        "grpc_server_started_total": Row(
            COUNTER, "Calls that clients and members have started.", labels="grpc_method grpc_service grpc_type"
        ),
        "grpc_server_handled_total": Row(
            COUNTER, "Completed calls, by status code.", labels="grpc_code grpc_method grpc_service grpc_type"
        ),
        "grpc_server_handling_seconds": Row(
            HISTOGRAM,
            "The latency of unary calls. At most 10 calls of a method are measured each second. For the number of all "
            "calls see grpc_server_handled_total.",
            labels="grpc_method grpc_service grpc_type",
        ),
        "raftkv_operations_total": Row(
            COUNTER,
            "Operations of the Python library, including those of Celery and Django. For other clients see "
            "grpc_server_handled_total.",
            labels="kind outcome",
        ),
        "raftkv_operation_duration_seconds": Row(
            HISTOGRAM,
            "The latency of successful operations of the Python library. At most 10 operations of each kind are "
            "measured each second.",
            labels="kind",
        ),
        "raftkv_denied_operations_total": Row(
            COUNTER,
            "Operations and logins of any API that were refused because of a missing permission or a wrong password.",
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
        "raftkv_connections": Row(GAUGE, "Open connections, including those of other members."),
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
        "etcd_debugging_mvcc_watch_stream_total": Row(UNTYPED, "The number of open Watch streams."),
        "etcd_debugging_mvcc_watcher_total": Row(UNTYPED, "The number of watches at this member."),
        "etcd_debugging_mvcc_slow_watcher_total": Row(UNTYPED, "Watches that lag behind the current revision."),
        "etcd_debugging_mvcc_events_total": Row(
            COUNTER, "Events for watches, counted before the watches' filters are applied."
        ),
        "etcd_debugging_mvcc_pending_events_total": Row(UNTYPED, "Watch events that are waiting to be sent."),
    },
    "Leases and times to live": {
        "raftkv_leases": Row(GAUGE, "The number of leases."),
        "raftkv_deadlines": Row(GAUGE, "The number of keys with a time to live."),
        "raftkv_expired_keys_total": Row(COUNTER, "Keys that were deleted because their TTL expired."),
        "etcd_debugging_lease_granted_total": Row(COUNTER, "Leases that were granted."),
        "etcd_debugging_lease_revoked_total": Row(COUNTER, "Leases that were revoked or expired."),
        "etcd_debugging_lease_renewed_total": Row(COUNTER, "Lease renewals while this member was the leader."),
        "etcd_debugging_server_lease_expired_total": Row(
            COUNTER, "Leases that expired while this member was the leader."
        ),
        "etcd_debugging_lease_ttl_total": Row(HISTOGRAM, "The TTLs of granted leases."),
    },
    "Disk and snapshots": {
        "raftkv_disk_free_bytes": Row(GAUGE, "Free space in the file system of the data directory."),
        "raftkv_disk_stall_seconds": Row(
            GAUGE, "How long the current sync has taken, once that is 5 s or more; else 0."
        ),
        "raftkv_disk_size_bytes": Row(GAUGE, "The size of the file system of the data directory."),
        "etcd_disk_wal_fsync_duration_seconds": Row(
            HISTOGRAM, "The latency of syncing log entries to disk. Each sync is measured."
        ),
        "raftkv_snapshots_saved_total": Row(COUNTER, "Snapshots that this member has saved."),
        "raftkv_snapshot_failures_total": Row(COUNTER, "Snapshots that this member could not save."),
        "raftkv_snapshot_size_bytes": Row(GAUGE, "The size of the latest snapshot, or 0 if there is none."),
        "raftkv_log_growth_bytes": Row(GAUGE, "How much the log has grown since the latest snapshot."),
    },
    "Links between members": {
        "raftkv_peer_reachable": Row(GAUGE, "On the leader: 1 if the other member responds, else 0.", labels="peer"),
        "raftkv_peer_behind_entries": Row(
            GAUGE,
            "On the leader: the other member's replication lag, as the number of log entries not known to be on "
            "its disk.",
            labels="peer",
        ),
        "raftkv_peer_cannot_catch_up": Row(
            GAUGE,
            "On the leader: 1 if the other member needs another snapshot, because the leader could not keep the "
            "entries after the last one for long enough; else 0.",
            labels="peer",
        ),
        "raftkv_replication_stalled": Row(
            GAUGE, "1 if the leader's entries do not arrive at a majority, although its heartbeats do; else 0."
        ),
        "raftkv_peer_replication_stalled": Row(
            GAUGE,
            "On the leader: 1 if its entries or its snapshot do not arrive at the other member, although its "
            "heartbeats do; else 0.",
            labels="peer",
        ),
        "raftkv_resigned_after_stall": Row(
            GAUGE, "1 for an hour after this member has stepped down because its entries did not arrive; else 0."
        ),
        "raftkv_leader_unreachable": Row(
            GAUGE,
            "1 if the members cannot open new connections to the leader, and no other member can take over; else 0.",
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
            HISTOGRAM,
            "How long other members took to respond to heartbeats while this member was the leader.",
            labels="To",
        ),
        "etcd_network_peer_sent_failures_total": Row(
            COUNTER,
            "How often requests to another member have failed. If a connection is lost, all its requests count as one.",
            labels="To",
        ),
        "raftkv_peer_round_trip_seconds": Row(
            GAUGE,
            "The network round-trip time to the other member: the median of the last few pings, which involve no disk "
            "access.",
            labels="peer",
        ),
        "raftkv_peer_send_rate_bytes_per_second": Row(
            GAUGE,
            "The throughput of replicating large entries to the other member, including its disk syncs, while this "
            "member was the leader.",
            labels="peer",
        ),
    },
    "Health and integrity": {
        "raftkv_alarm": Row(GAUGE, "1 if any member has raised this alarm, else 0.", labels="alarm"),
        "etcd_server_health_success": Row(UNTYPED, "Requests for /health that have passed."),
        "etcd_server_health_failures": Row(UNTYPED, "Requests for /health that have failed."),
        "etcd_server_healthcheck": Row(GAUGE, "1 if this check passed when it last ran, else 0.", labels="name type"),
        "etcd_server_healthchecks_total": Row(
            COUNTER, "How often each check of /livez and /readyz has run, by result.", labels="name status type"
        ),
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
            GAUGE,
            "The last log index at which a majority had the same state as this member, or 0 if none is known "
            "since its start.",
        ),
        "raftkv_damaged_files_total": Row(COUNTER, "Files that this member has found damaged while it ran."),
        "raftkv_damaged_folders": Row(GAUGE, "The number of damaged-* folders in the data directory."),
        "raftkv_data_directory_deleted": Row(
            GAUGE, "1 if the data directory was deleted while the member ran, else 0."
        ),
    },
    "Queues and locks": {
        "raftkv_expired_jobs_total": Row(COUNTER, "Jobs that expired before a worker took them."),
        "raftkv_expired_control_messages_total": Row(
            COUNTER, "Expired jobs that were Celery events or replies to Celery's remote control commands."
        ),
        "raftkv_queue_jobs": Row(
            GAUGE,
            "On the leader: the number of jobs in each long-lived queue that has had jobs in the last hour.",
            labels="queue state",
        ),
        "raftkv_queue_ready_jobs": Row(
            GAUGE,
            "On the leader: the waiting jobs that workers could take now. Jobs that an ordering key, a pause or a "
            "limit holds back do not count.",
            labels="queue",
        ),
        "raftkv_queue_finished_jobs_total": Row(
            COUNTER, "On the leader: the jobs that workers have acknowledged.", labels="queue"
        ),
        "raftkv_queue_failed_jobs_total": Row(
            COUNTER,
            "On the leader: the jobs that were moved to the failed jobs. A failed attempt that is retried does not "
            "count.",
            labels="queue",
        ),
        "raftkv_queue_oldest_age_seconds": Row(
            GAUGE,
            "On the leader: the longest time that a job has been waiting since it was enqueued, its delay ended, or "
            "it was last attempted. It is 0 while the queue is paused. `(others)` leaves out the queues that are at "
            "their limit.",
            labels="queue",
        ),
        "raftkv_queue_paused": Row(
            GAUGE,
            "On the leader: 1 if the queue is paused, and otherwise 0. For `(others)`, the number of paused queues.",
            labels="queue",
        ),
        "raftkv_queue_running_limit": Row(
            GAUGE, "On the leader: the most jobs that may run at once. Absent without this limit.", labels="queue"
        ),
        "raftkv_queue_rate_limit": Row(
            GAUGE, "On the leader: the most jobs that may begin per second. Absent without this limit.", labels="queue"
        ),
        "raftkv_queue_at_limit": Row(
            GAUGE,
            "On the leader: 1 if jobs wait and the workers have reached a limit of the queue in the last minute, and "
            "otherwise 0. For `(others)`, the number of such queues.",
            labels="queue",
        ),
        "raftkv_queue_longest_hold_seconds": Row(
            GAUGE,
            "On the leader: the longest time that a job has been held, excluding Celery's countdowns and rate limits.",
            labels="queue",
        ),
        "raftkv_queue_most_attempts": Row(
            GAUGE,
            "On the leader: the highest number of attempts of any job in the queue, or 0 if no job has had more than "
            "one.",
            labels="queue",
        ),
        "raftkv_lock_longest_hold_seconds": Row(
            GAUGE,
            "On the leader: the longest time that a lock with waiting clients has been held. Elections do not count. "
            "A schedule's run counts once it is [too long](../programming/schedules.md#long-runs), with or without a "
            "standby.",
        ),
    },
    "Schedules": {
        "raftkv_schedules": Row(
            GAUGE,
            "On the leader: the number of schedules that are waiting, running, overdue or unknown.",
            labels="state",
        ),
        "raftkv_schedule_last_run_failed": Row(
            GAUGE,
            "On the leader: 1 if the last run has failed, or was lost or missed. For (others), the number of such "
            "schedules.",
            labels="schedule",
        ),
        "raftkv_schedule_overdue_seconds": Row(
            GAUGE, "On the leader: how late the next run is, if it is over a minute late; else 0.", labels="schedule"
        ),
        "raftkv_schedule_last_run_timestamp_seconds": Row(
            GAUGE, "On the leader: when the last run began, in seconds since the epoch.", labels="schedule"
        ),
        "raftkv_schedule_last_run_duration_seconds": Row(
            GAUGE, "On the leader: how long the last run took. Absent for a lost run.", labels="schedule"
        ),
        "raftkv_schedule_next_due_timestamp_seconds": Row(
            GAUGE, "On the leader: when the next run is due, in seconds since the epoch.", labels="schedule"
        ),
    },
    "Quotas and limits": {
        "raftkv_quotas": Row(GAUGE, "The number of quotas. Only the fullest quotas have metrics of their own."),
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
        "raftkv_limit_max": Row(GAUGE, "The value of this limit, or 0 if there is no limit.", labels="limit"),
        "raftkv_limit_refusals_total": Row(COUNTER, "How often this limit has refused a client.", labels="limit"),
        "raftkv_limit_reached": Row(
            GAUGE, "1 if this limit has refused a client in the last minute, else 0.", labels="limit"
        ),
    },
    "Certificates": {
        "raftkv_certificate_expiry_timestamp_seconds": Row(
            GAUGE,
            "The Unix time when the certificates that the node has loaded for this setting expire. For a CA file, it "
            "is the first expiry among the CAs on which the node's own certificate depends.",
            labels="certificate",
        ),
        "raftkv_client_certificate_expiry_timestamp_seconds": Row(
            GAUGE, "The earliest expiry among the certificates of this member's recent clients, as a Unix time."
        ),
        "raftkv_certificate_threshold_timestamp_seconds": Row(
            GAUGE,
            "The Unix time from which DOCTOR reports this setting's certificates at this level: warning or critical.",
            labels="certificate level",
        ),
        "raftkv_client_certificate_threshold_timestamp_seconds": Row(
            GAUGE, "The same for the certificates of this member's recent clients.", labels="level"
        ),
    },
    "Process": {
        "raftkv_build_info": Row(GAUGE, "Always 1. The label has the version of raftkv.", labels="version"),
        "raftkv_pure_python_protobuf": Row(
            GAUGE, "1 if protobuf runs without its C extension, which is many times slower, else 0."
        ),
        "etcd_server_version": Row(
            GAUGE, "Always 1. The label has the version of etcd whose API this member serves.", labels="server_version"
        ),
        "etcd_cluster_version": Row(
            GAUGE, "Always 1. The label has the cluster version that etcd's clients see.", labels="cluster_version"
        ),
        "process_cpu_seconds_total": Row(COUNTER, "The CPU time of this process."),
        "process_start_time_seconds": Row(GAUGE, "The Unix time when this process started."),
        "process_max_fds": Row(GAUGE, "The maximum number of file descriptors that this process may open."),
        "os_fd_limit": Row(GAUGE, "The maximum number of file descriptors that this process may open."),
        "process_resident_memory_bytes": Row(GAUGE, "The resident memory of this process."),
        "process_virtual_memory_bytes": Row(GAUGE, "The virtual memory size of this process."),
        "process_open_fds": Row(GAUGE, "The file descriptors that this process has open."),
        "os_fd_used": Row(GAUGE, "The file descriptors that this process has open."),
        "raftkv_scheduling_delay_seconds": Row(
            HISTOGRAM,
            "How long a runnable thread had to wait before it ran, sampled four times a second. Long delays indicate "
            "a CPU limit, a busy machine or an overloaded node, and increase all other latencies.",
        ),
        "raftkv_internal_errors_total": Row(COUNTER, "Calls that have failed because of a bug. See the node's log."),
    },
    "Backups": {
        "raftkv_backup_timestamp_seconds": Row(GAUGE, "The Unix time when the last backup was completed."),
    },
}
"""A heading in the manual -> its metrics."""

METRICS: Final[Mapping[str, Row]] = {name: row for rows in TOPICS.values() for name, row in rows.items()}


def check_declared(name: str, labels: Collection[str] = ()) -> None:
    """Raise LookupError unless a metric has this name and exactly these labels."""
    if name not in METRICS or {*labels} != {*METRICS[name].labels.split()}:
        raise LookupError(f"metric_table.py declares no metric {name} with the labels {sorted(labels)}")
