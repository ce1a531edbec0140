"""Collects a node's metrics for Prometheus. protocol/metric_table.py declares them."""

import mmap
import os
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from raftkv.common.protocol.revisions import to_etcd
from raftkv.common.rpc.counting.tally import Tally
from raftkv.common.rpc.tls.expiry import Expiry
from raftkv.common.rpc.tls.server import ServerTls
from raftkv.common.system.platforms import has_pure_python_protobuf
from raftkv.common.system.sockets import descriptor_limit
from raftkv.core.storage.durations import FINE_LIMITS_S, Durations
from raftkv.server.api.etcd_names import alarm_name, cluster_version
from raftkv.server.api.http.activity_metrics import HealthChecks, of_activity
from raftkv.server.api.http.exposition import Metric, histogram, labels, metric
from raftkv.server.api.http.quota_metrics import of_quotas
from raftkv.server.services.failures import go_name
from raftkv.server.services.observation.traffic import Traffic
from raftkv.server.services.server import Server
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
        self.leader_changes = 0
        """How many leaders this member has seen in turn, including the first."""
        self._started_at = time.time()

    def tick(self) -> None:
        """Count changes of the leader, and time the next call of each unary method. Called several times a second."""
        leader = self._host.status().leader_id
        if leader not in (0, self._leader):
            self._leader = leader
            self.leader_changes += 1
        for path, tally in self._tallies.items():
            if tally.kind == "unary":
                times = self._call_times.get(path) or self._call_times.setdefault(path, Durations(FINE_LIMITS_S))
                tally.time_next = times.add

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
        yield metric("etcd_server_has_leader", int(status.leader_id != 0))
        yield metric("etcd_server_is_leader", int(is_leader))
        is_learner = self._server.limits.members.is_learner(self._host.member_id, status.configuration)
        yield metric("etcd_server_is_learner", int(is_learner))
        own_id = labels(server_id=f"{self._host.member_id:x}")
        yield metric("etcd_server_id", {own_id: 1})
        yield metric("etcd_server_leader_changes_seen_total", self.leader_changes)
        yield metric("raftkv_term", status.term)
        yield metric("etcd_server_proposals_committed_total", status.commit_index)
        yield metric("etcd_server_proposals_applied_total", status.applied_index)
        yield metric("etcd_server_proposals_pending", status.last_log_index - status.commit_index)
        yield metric("etcd_server_proposals_failed_total", self._server.kv.failed_writes)

    def _of_state(self) -> Iterator[Metric]:
        database_bytes = self._host.database_bytes()
        machine = self._host.state
        yield metric("raftkv_state_bytes", machine.state_bytes)
        for name in "etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes":
            yield metric(name, database_bytes)
        yield metric("etcd_server_quota_backend_bytes", machine.max_state_bytes)
        yield metric("etcd_debugging_mvcc_current_revision", to_etcd(machine.revision))
        compacted = max(to_etcd(machine.history.compacted), 0)
        yield metric("etcd_debugging_mvcc_compact_revision", compacted)
        yield metric("etcd_debugging_mvcc_keys_total", len(machine))
        history = self._server.retention.measure()
        yield metric("raftkv_history_bytes", history.size)
        yield metric("raftkv_history_seconds", round(history.seconds, 1))
        yield metric("raftkv_history_cut_short", int(history.is_cut_short))
        yield metric("raftkv_leases", len(machine.leases))
        yield metric("raftkv_deadlines", machine.leases.deadlines.count)
        applied = machine.activity
        yield metric("raftkv_expired_keys_total", applied.expired_keys)
        yield metric("raftkv_expired_jobs_total", applied.expired_jobs)
        yield metric("raftkv_expired_control_messages_total", applied.expired_control_messages)
        yield metric("raftkv_sessions", machine.session_count)
        raised = {kind for _, kind in [*machine.alarms]}
        yield metric(
            "raftkv_alarm",
            {labels(alarm=alarm_name(kind)): int(kind in raised) for kind in sorted({*_ALARMS, *raised})},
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
        yield metric(
            "etcd_server_client_requests_total",
            {labels(client_api_version="unknown", type=kind): count for kind, count in of_etcd.items()},
        )
        yield metric("grpc_server_started_total", started)
        yield metric("grpc_server_handled_total", handled)
        yield histogram("grpc_server_handling_seconds", measured)


def _of_operations(traffic: Traffic) -> Iterator[Metric]:
    yield metric(
        "raftkv_operations_total",
        {labels(kind=kind, outcome=outcome): count for (kind, outcome), count in traffic.operations.copy().items()},
    )
    yield histogram(
        "raftkv_operation_duration_seconds",
        {labels(kind=kind): durations for kind, durations in traffic.durations.copy().items()},
    )
    yield metric("raftkv_denied_operations_total", traffic.denied)


def _of_certificates(tls: ServerTls | None) -> Iterator[Metric]:
    """Yield the metrics of when certificates expire. They name no client, because the metrics need no login."""
    own = tls.expiry_times() if tls else {}
    yield metric(
        "raftkv_certificate_expiry_timestamp_seconds",
        {labels(certificate=setting): expiry.end for setting, expiry in own.items()},
    )
    yield metric(
        "raftkv_certificate_threshold_timestamp_seconds",
        {
            labels(certificate=setting, level=level): at
            for setting, expiry in own.items()
            for level, at in _thresholds(expiry).items()
        },
    )
    of_clients = tls.clients.recent.expiry() if tls and tls.clients else None
    yield metric("raftkv_client_certificate_expiry_timestamp_seconds", of_clients.end if of_clients else {})
    yield metric(
        "raftkv_client_certificate_threshold_timestamp_seconds",
        {labels(level=level): at for level, at in _thresholds(of_clients).items()} if of_clients else {},
    )


def _thresholds(expiry: Expiry) -> dict[str, int]:
    return {"warning": int(expiry.warning), "critical": int(expiry.critical)}


def _of_process(started_at: float, etcd_version: str) -> Iterator[Metric]:
    yield metric("raftkv_build_info", {labels(version=__version__): 1})
    yield metric("raftkv_pure_python_protobuf", int(has_pure_python_protobuf()))
    yield metric("etcd_server_version", {labels(server_version=etcd_version): 1})
    yield metric("etcd_cluster_version", {labels(cluster_version=cluster_version(etcd_version)): 1})
    yield metric("process_cpu_seconds_total", time.process_time())
    yield metric("process_start_time_seconds", started_at)
    limit = descriptor_limit()
    for name in "process_max_fds", "os_fd_limit":
        yield metric(name, limit)
    try:
        with open("/proc/self/statm", encoding="ascii") as file:
            virtual, resident = (int(pages) * mmap.PAGESIZE for pages in file.read().split()[:2])
        descriptors = len(os.listdir("/proc/self/fd"))
    except OSError:
        return  # this system has no /proc
    yield metric("process_resident_memory_bytes", resident)
    yield metric("process_virtual_memory_bytes", virtual)
    for name in "process_open_fds", "os_fd_used":
        yield metric(name, descriptors)
