"""The metrics of quotas and evictions."""

from collections.abc import Iterator
from typing import Final

from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.core.state.store import Store
from raftkv.server.api.http.exposition import Metric, labels, metric

MAX_LABELS: Final = 50


def of_quotas(store: Store, shows_names: bool) -> Iterator[Metric]:
    """Yield the metrics of the quotas. If there are too many, those that are closest to refusing writes get labels.
    Unless `shows_names`, a label has only the quota's position, since its prefix would reveal a part of protected keys.
    """
    quotas = sorted(enumerate(store.quotas.all, 1), key=lambda each: -each[1].kept_bytes / each[1].max_bytes)
    shown = {
        labels(prefix=each.prefix.decode(errors="backslashreplace") if shows_names else f"(quota {at})"): each
        for at, each in quotas[:MAX_LABELS]
    }
    key_ranges = {label: [prefix_range(quota.prefix)] for label, quota in shown.items()}

    def by_quota(name: str, attribute: str) -> Metric:
        return metric(name, {label: getattr(quota, attribute) for label, quota in shown.items()}, key_ranges)

    yield metric("raftkv_quotas", len(quotas))
    yield by_quota("raftkv_quota_limit_bytes", "max_bytes")
    yield by_quota("raftkv_quota_keys", "keys")
    yield by_quota("raftkv_quota_used_bytes", "size")
    yield by_quota("raftkv_quota_kept_bytes", "kept_bytes")
    yield by_quota("raftkv_quota_evicted_keys_total", "evicted")
    yield by_quota("raftkv_quota_refused_writes_total", "refused")
    refused = store.activity.refused_for_space
    yield metric("raftkv_state_refused_writes_total", refused)
