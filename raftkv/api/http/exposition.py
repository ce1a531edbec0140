"""Writes metrics in Prometheus' text format.

Names and types follow its conventions: base units, `_total` for counters and for nothing else. A few of etcd's names
break this rule. Their type is "untyped", which `promtool check metrics` accepts.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from itertools import accumulate
from typing import NamedTuple

from raftkv.storage.durations import Durations

Series = float | Mapping[str, float]
"""A single value, or a value for each result of `labels`."""


class Metric(NamedTuple):
    name: str
    kind: str
    """counter, gauge, histogram or untyped"""
    help: str
    samples: Mapping[str, float]
    """What follows the name in a line, such as labels -> the value."""


def _metric(kind: str, name: str, series: Series, help: str) -> Metric:
    return Metric(name, kind, help, series if isinstance(series, Mapping) else {"": series})


gauge = partial(_metric, "gauge")
counter = partial(_metric, "counter")
untyped = partial(_metric, "untyped")


def histogram(name: str, series: Durations | Mapping[str, Durations], help: str) -> Metric:
    """The keys of its samples begin with `_bucket`, `_sum` or `_count`."""
    samples: dict[str, float] = {}
    for own_labels, durations in series.items() if isinstance(series, Mapping) else [("", series)]:
        totals = [*accumulate(durations.counts)]
        others = f"{own_labels[1:-1]}," if own_labels else ""
        for limit, total in zip([*durations.limits_s, "+Inf"], totals, strict=True):
            samples[f'_bucket{{{others}le="{limit}"}}'] = total
        samples |= {f"_sum{own_labels}": durations.total_s, f"_count{own_labels}": totals[-1]}
    return Metric(name, "histogram", help, samples)


def labels(**values: object) -> str:
    """Format labels, sorted by name."""
    return f"{{{','.join(f'{name}={_quoted(str(value))}' for name, value in sorted(values.items()))}}}"


def _quoted(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    return f'"{escaped}"'


def page(metrics: Iterable[Metric]) -> str:
    lines: list[str] = []
    for metric in metrics:
        lines += (f"# HELP {metric.name} {metric.help}", f"# TYPE {metric.name} {metric.kind}")
        lines += [f"{name} {value}" for name, value in values([metric]).items()]
    return "\n".join([*lines, ""])


def values(metrics: Iterable[Metric]) -> dict[str, float]:
    """Name with labels -> value."""
    return {metric.name + key: value for metric in metrics for key, value in metric.samples.items()}
