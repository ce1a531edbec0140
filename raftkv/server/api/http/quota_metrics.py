"""The metrics of quotas and evictions."""

from collections.abc import Iterator
from typing import Final

from raftkv.core.state.store import Store
from raftkv.server.api.http.exposition import Metric, labels, metric

MAX_LABELS: Final = 50


def of_quotas(store: Store, shows_names: bool) -> Iterator[Metric]:
    """Yield the metrics of the quotas. If there are too many, those that are closest to refusing writes get the labels.
    Unless `shows_names`, a label has only the quota's position, since its prefix would reveal a part of protected
    keys."""
    quotas = sorted(enumerate(store.quotas.all, 1), key=lambda each: -each[1].kept_bytes / each[1].max_bytes)
    shown = {
        labels(prefix=each.prefix.decode(errors="backslashreplace") if shows_names else f"(quota {at})"): each
        for at, each in quotas[:MAX_LABELS]
    }

    def series(attribute: str) -> dict[str, int]:
        return {label: getattr(quota, attribute) for label, quota in shown.items()}

    yield metric("raftkv_quotas", len(quotas))
    yield metric("raftkv_quota_limit_bytes", series("max_bytes"))
    yield metric("raftkv_quota_keys", series("keys"))
    yield metric("raftkv_quota_used_bytes", series("size"))
    yield metric("raftkv_quota_kept_bytes", series("kept_bytes"))
    yield metric("raftkv_quota_evicted_keys_total", series("evicted"))
    yield metric("raftkv_quota_refused_writes_total", series("refused"))
    refused = store.activity.refused_for_space
    yield metric("raftkv_state_refused_writes_total", refused)
