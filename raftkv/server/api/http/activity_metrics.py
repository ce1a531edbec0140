"""etcd's metrics of requests, watches, leases and health checks."""

from collections import Counter
from collections.abc import Iterator, Mapping

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.counting.tally import Tally
from raftkv.server.api.http.exposition import Metric, histogram, labels, metric, untyped_parts
from raftkv.server.services.server import Server


def of_activity(server: Server, tallies: Mapping[str, Tally]) -> Iterator[Metric]:
    def tally(method: str) -> Tally:
        return tallies.get(f"/etcdserverpb.{method}") or Tally("")

    def succeeded(*methods: str) -> int:
        return sum(tally(method).ended.get(StatusCode.OK, 0) for method in methods)

    applied = server.host.state.activity
    watches = server.watches
    leases = server.leases
    yield metric("etcd_mvcc_put_total", applied.puts)
    yield metric("etcd_mvcc_delete_total", applied.deletes)
    for name in "etcd_mvcc_range_total", "etcd_debugging_mvcc_range_total":
        yield metric(name, succeeded("KV/Range", "KV/RangeStream"))
    transactions = applied.transactions + server.kv.read_transactions
    yield metric("etcd_mvcc_txn_total", transactions)
    yield metric("etcd_server_read_indexes_failed_total", server.proposer.failed_read_indexes)
    promoted = succeeded("Cluster/MemberPromote")
    yield metric("etcd_server_learner_promote_successes", promoted)
    yield metric("etcd_debugging_auth_revision", server.host.state.auth.revision)

    streams = tally("Watch/Watch").started - sum(tally("Watch/Watch").ended.copy().values())
    yield metric("etcd_debugging_mvcc_watch_stream_total", max(streams, 0))
    yield metric("etcd_debugging_mvcc_watcher_total", watches.count)
    yield metric("etcd_debugging_mvcc_slow_watcher_total", watches.count_behind)
    yield metric("etcd_debugging_mvcc_events_total", watches.sent_events)
    yield metric("etcd_debugging_mvcc_pending_events_total", watches.pending_events)

    yield metric("etcd_debugging_lease_granted_total", sum(applied.granted_ttls.counts))
    yield metric("etcd_debugging_lease_revoked_total", applied.revoked_leases)
    yield metric("etcd_debugging_lease_renewed_total", leases.renewed)
    yield metric("etcd_debugging_server_lease_expired_total", leases.expired)
    yield from untyped_parts(histogram("etcd_debugging_lease_ttl_total", applied.granted_ttls))


class HealthChecks:
    """The results of health checks. A count may be slightly too low, since threads change it without a lock."""

    def __init__(self) -> None:
        self.health: Counter[bool] = Counter()
        """Whether /health has passed -> how often."""
        self._counts: Counter[tuple[str, str, bool]] = Counter()
        self._latest: dict[tuple[str, str], bool] = {}

    def add(self, probe: str, check: str, has_passed: bool) -> None:
        """Count the result of a check. `probe` is livez or readyz."""
        self._counts[probe, check, has_passed] += 1
        self._latest[probe, check] = has_passed

    def collect(self) -> Iterator[Metric]:
        yield metric("etcd_server_health_success", self.health[True])
        yield metric("etcd_server_health_failures", self.health[False])
        latest = {labels(type=probe, name=check): int(ok) for (probe, check), ok in [*self._latest.items()]}
        yield metric("etcd_server_healthcheck", latest)
        counts = {
            labels(type=probe, name=check, status="success" if ok else "error"): count
            for (probe, check, ok), count in [*self._counts.items()]
        }
        yield metric("etcd_server_healthchecks_total", counts)
