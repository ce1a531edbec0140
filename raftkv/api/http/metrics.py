"""Collects a node's metrics for Prometheus.

A metric that etcd also has is named as in etcd, so that dashboards and alerts for etcd work.
"""

from __future__ import annotations

import os
import resource
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from raftkv.api.etcd_names import alarm_name, cluster_version
from raftkv.api.http.activity_metrics import HealthChecks, of_activity
from raftkv.api.http.exposition import Metric, counter, gauge, histogram, labels, page, untyped
from raftkv.api.http.quota_metrics import of_quotas
from raftkv.protocol.platforms import has_pure_python_protobuf
from raftkv.protocol.revisions import to_etcd
from raftkv.rpc.counting.tally import Tally
from raftkv.rpc.tls.server import ServerTls
from raftkv.server.failures import go_name
from raftkv.server.observation.traffic import Traffic
from raftkv.server.server import Server
from raftkv.storage.durations import FINE_LIMITS_S, Durations
from raftkv.version import __version__

_ALARMS: Final = (1, 2)
"""NOSPACE and CORRUPT. They are always shown, so that an alert can tell "not raised" from "not known"."""


class Metrics:
    def __init__(
        self,
        server: Server,
        tallies: Mapping[str, Tally],
        of_node: Callable[[], Iterable[Metric]],
        tls: ServerTls | None,
    ) -> None:
        """`tallies`: path of a gRPC method -> its tally. `of_node` returns the metrics of the parts that the server
        does not know."""
        self._server = server
        self._host = server.host
        self._tallies = tallies
        self._of_node = of_node
        self._tls = tls
        self._call_times: dict[str, Durations] = {}
        """Path of a unary method -> how long some of its calls took."""
        self.health_checks = HealthChecks()
        self._leader = 0
        self._leader_changes = 0
        self._started_at = time.time()

    def tick(self) -> None:
        """Count changes of the leader, and time the next call of each unary method. Called several times a second."""
        leader = self._host.status().leader_id
        if leader not in (0, self._leader):
            self._leader = leader
            self._leader_changes += 1
        for path, tally in self._tallies.items():
            if tally.kind == "unary":
                times = self._call_times.get(path) or self._call_times.setdefault(path, Durations(FINE_LIMITS_S))
                tally.time_next = times.add

    def text(self, shows_names: bool = False) -> str:
        return page(self.collect(shows_names))

    def collect(self, shows_names: bool = False) -> Iterator[Metric]:
        yield from self._of_raft()
        yield from self._of_state()
        yield from of_quotas(self._host.state, shows_names or self._server.callers.is_open)
        yield from of_activity(self._server, self._tallies)
        yield from self.health_checks.collect()
        yield from self._of_node()
        yield from self._of_calls()
        yield from _of_operations(self._server.traffic)
        yield from _of_certificates(self._tls)
        yield from _of_process(self._started_at, self._server.limits.etcd_version)

    def _of_raft(self) -> Iterator[Metric]:
        status = self._host.status()
        is_leader = status.leader_id == self._host.member_id
        yield gauge("etcd_server_has_leader", int(status.leader_id != 0), "1 if this member knows a leader, else 0.")
        yield gauge("etcd_server_is_leader", int(is_leader), "1 if this member leads, else 0.")
        is_learner = self._server.limits.members.is_learner(self._host.member_id, status.configuration)
        yield gauge("etcd_server_is_learner", int(is_learner), "1 if this member is a learner, else 0.")
        own_id = labels(server_id=f"{self._host.member_id:x}")
        yield gauge("etcd_server_id", {own_id: 1}, "1, with this member's id in hexadecimal.")
        yield counter(
            "etcd_server_leader_changes_seen_total",
            self._leader_changes,
            "How often this member has seen a new leader. The first one after its start counts too.",
        )
        yield gauge("raftkv_term", status.term, "The current term of the Raft algorithm.")
        yield counter(
            "etcd_server_proposals_committed_total",
            status.commit_index,
            "The last log entry that is known to be committed. An entry may hold many writes.",
        )
        yield counter(
            "etcd_server_proposals_applied_total", status.applied_index, "The last log entry that has been applied."
        )
        yield gauge(
            "etcd_server_proposals_pending",
            status.last_log_index - status.commit_index,
            "Log entries that are not known to be committed.",
        )
        yield counter(
            "etcd_server_proposals_failed_total",
            self._server.kv.failed_writes,
            "Writes through etcd's API that have failed, or whose outcome is unknown.",
        )

    def _of_state(self) -> Iterator[Metric]:
        database_bytes, machine = self._host.database_bytes(), self._host.state
        yield gauge("raftkv_state_bytes", machine.state_bytes, "The size of all keys and values, with their overhead.")
        for name in "etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes":
            size = "raftkv_state_bytes, plus raftkv_history_bytes if DB_SIZE_WITH_HISTORY is on, as in raftkv-etcd."
            yield gauge(name, database_bytes, size)
        yield gauge(
            "etcd_server_quota_backend_bytes",
            machine.max_state_bytes,
            "The limit on the size of all keys and values (MAX_STATE_BYTES); 0: none.",
        )
        yield gauge(
            "etcd_debugging_mvcc_current_revision", to_etcd(machine.revision), "The revision, as etcd's API shows it."
        )
        compacted = max(to_etcd(machine.history.compacted), 0)
        yield gauge("etcd_debugging_mvcc_compact_revision", compacted, "The revision of the last compaction; 0: none.")
        yield untyped("etcd_debugging_mvcc_keys_total", len(machine), "The number of keys.")
        history = self._server.retention.measure()
        yield gauge("raftkv_history_bytes", history.size, "The size of the history, as MAX_HISTORY_BYTES counts it.")
        yield gauge(
            "raftkv_history_seconds",
            round(history.seconds, 1),
            "How far back revisions can be read, counted up to HISTORY_RETENTION and from this member's start.",
        )
        yield gauge(
            "raftkv_history_cut_short",
            int(history.is_cut_short),
            "1 if a limit of the history has dropped revisions that are younger than HISTORY_RETENTION, else 0.",
        )
        yield gauge("raftkv_leases", len(machine.leases), "The number of leases.")
        yield gauge("raftkv_deadlines", machine.leases.deadlines.count, "The number of keys with a time to live.")
        applied = machine.activity
        yield counter("raftkv_expired_keys_total", applied.expired_keys, "Keys that were deleted at their deadlines.")
        yield counter("raftkv_expired_jobs_total", applied.expired_jobs, "Jobs that expired before a worker took them.")
        yield counter(
            "raftkv_expired_control_messages_total",
            applied.expired_control_messages,
            "Those of the expired jobs that were events of Celery, or replies to its remote control.",
        )
        yield gauge(
            "raftkv_sessions", machine.session_count, "The number of client sessions. They outlive their clients."
        )
        raised = {kind for _, kind in [*machine.alarms]}
        yield gauge(
            "raftkv_alarm",
            {labels(alarm=alarm_name(kind)): int(kind in raised) for kind in sorted({*_ALARMS, *raised})},
            "1 if any member has raised this alarm, else 0.",
        )

    def _of_calls(self) -> Iterator[Metric]:
        started: dict[str, int] = {}
        handled: dict[str, int] = {}
        measured: dict[str, Durations] = {}
        of_etcd = {"unary": 0, "stream": 0}
        for path, tally in self._tallies.items():
            _, service, method = path.split("/")
            if service.startswith(("etcdserverpb.", "v3lockpb.", "v3electionpb.")):
                of_etcd["unary" if tally.kind == "unary" else "stream"] += tally.started
            names = {"grpc_service": service, "grpc_method": method, "grpc_type": tally.kind}
            started[labels(**names)] = tally.started
            handled |= {labels(grpc_code=go_name(code), **names): count for code, count in [*tally.ended.items()]}
            times = self._call_times.get(path)
            if times is not None and times.total_s:
                measured[labels(**names)] = times
        yield counter(
            "etcd_server_client_requests_total",
            {labels(client_api_version="unknown", type=kind): count for kind, count in of_etcd.items()},
            "Calls of etcd's API that clients have begun.",
        )
        yield counter("grpc_server_started_total", started, "Calls that clients and members have begun.")
        yield counter("grpc_server_handled_total", handled, "Calls that have ended, by their status.")
        yield histogram(
            "grpc_server_handling_seconds",
            measured,
            "How long calls with one request and one response took. At most 10 calls of a method are measured each "
            "second. For the number of all calls see grpc_server_handled_total.",
        )


def _of_operations(traffic: Traffic) -> Iterator[Metric]:
    yield counter(
        "raftkv_operations_total",
        {labels(kind=kind, outcome=outcome): count for (kind, outcome), count in traffic.operations.copy().items()},
        "Operations of the Python library, and so of Celery and Django. For other clients see "
        "grpc_server_handled_total.",
    )
    yield histogram(
        "raftkv_operation_duration_seconds",
        {labels(kind=kind): durations for kind, durations in traffic.durations.copy().items()},
        "How long successful operations of the Python library took. At most 10 of a kind are measured each second.",
    )
    denied = "Operations and logins of any API that were refused for lack of a right, or for a wrong password."
    yield counter("raftkv_denied_operations_total", traffic.denied, denied)


def _of_certificates(tls: ServerTls | None) -> Iterator[Metric]:
    """Monitoring has no login, so no client is named."""
    yield gauge(
        "raftkv_certificate_expiry_timestamp_seconds",
        {labels(certificate=setting): end for setting, end in (tls.expiry_times() if tls else {}).items()},
        "When the certificates of this setting that are in use expire, in seconds since 1970.",
    )
    seen = tls.clients.recent.sightings() if tls and tls.clients else []
    yield gauge(
        "raftkv_client_certificate_expiry_timestamp_seconds",
        min(each.peer.chain[0].not_after for each in seen) if seen else {},
        "When the first certificate of this member's recent clients expires, in seconds since 1970.",
    )


_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")


def _of_process(started_at: float, etcd_version: str) -> Iterator[Metric]:
    yield gauge("raftkv_build_info", {labels(version=__version__): 1}, "1, with the version of this program.")
    slow = "1 if protobuf runs without its C extension, and takes many times as long; else 0."
    yield gauge("raftkv_pure_python_protobuf", int(has_pure_python_protobuf()), slow)
    served = "1, with the version of etcd whose API this member serves."
    yield gauge("etcd_server_version", {labels(server_version=etcd_version): 1}, served)
    seen = "1, with the cluster version that etcd's clients see."
    yield gauge("etcd_cluster_version", {labels(cluster_version=cluster_version(etcd_version)): 1}, seen)
    usage = resource.getrusage(resource.RUSAGE_SELF)
    yield counter("process_cpu_seconds_total", usage.ru_utime + usage.ru_stime, "The processor time of this process.")
    yield gauge("process_start_time_seconds", started_at, "When this process started, in seconds since 1970.")
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    for name in "process_max_fds", "os_fd_limit":
        yield gauge(name, limit, "The most file descriptors that this process may open.")
    try:
        with open("/proc/self/statm", encoding="ascii") as file:
            virtual, resident = (int(pages) * _PAGE_BYTES for pages in file.read().split()[:2])
        descriptors = len(os.listdir("/proc/self/fd"))
    except OSError:
        return  # this system has no /proc
    yield gauge("process_resident_memory_bytes", resident, "The memory of this process.")
    yield gauge("process_virtual_memory_bytes", virtual, "The address space of this process.")
    for name in "process_open_fds", "os_fd_used":
        yield gauge(name, descriptors, "The file descriptors that this process has open.")
