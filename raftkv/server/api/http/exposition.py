"""Writes metrics in Prometheus' text format. protocol/metric_table.py declares them."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import NamedTuple

from raftkv.common.protocol.metric_table import METRICS, UNTYPED
from raftkv.common.system.control_characters import escape_controls
from raftkv.core.state.auth.rights import ALL_KEYS, KeyRange, Rights
from raftkv.core.storage.durations import Durations

type Series = float | Mapping[str, float]
"""A single value, or a value for each result of `labels`."""
type KeyRanges = Mapping[str, Sequence[KeyRange]]
"""A result of `labels` -> the keys that its series describes. A series that is not listed describes all keys."""


class Metric(NamedTuple):
    name: str
    kind: str
    """counter, gauge, histogram or untyped"""
    help: str
    samples: Mapping[str, float]
    """The value of each sample. The key is the text that follows the metric's name in the sample's line, such as its
    labels."""
    key_ranges: KeyRanges | None = None
    """None if the metric describes no application's keys, so that every caller may see it."""


def metric(name: str, series: Series, key_ranges: KeyRanges | None = None) -> Metric:
    """Return a declared metric with these values. Raises KeyError if the name is unknown."""
    row = METRICS[name]
    return Metric(name, row.kind, row.help, series if isinstance(series, Mapping) else {"": series}, key_ranges)


def readable(metrics: Iterable[Metric], rights: Rights) -> Iterator[Metric]:
    """Yield the metrics, omitting each series that describes keys which the caller may not read."""
    for each in metrics:
        if each.key_ranges is None:
            yield each
            continue
        samples = {
            label: value
            for label, value in each.samples.items()
            if all(rights.may_read(*keys) for keys in each.key_ranges.get(label, [ALL_KEYS]))
        }
        yield each._replace(samples=samples)


def private_names(metrics: Iterable[Metric]) -> set[str]:
    """Return the names of the metrics that `readable` hides from a caller without rights."""
    return {each.name for each in metrics if each.key_ranges is not None}


def histogram(name: str, series: Durations | Mapping[str, Durations]) -> Metric:
    """Like `metric`, for a histogram. The keys of its samples begin with `_bucket`, `_sum` or `_count`."""
    samples: dict[str, float] = {}
    for own_labels, durations in series.items() if isinstance(series, Mapping) else [("", series)]:
        totals = [*accumulate(durations.counts)]
        others = f"{own_labels[1:-1]}," if own_labels else ""
        for limit, total in zip([*durations.limits_s, "+Inf"], totals, strict=True):
            samples[f'_bucket{{{others}le="{limit}"}}'] = total
        samples |= {f"_sum{own_labels}": durations.total_s, f"_count{own_labels}": totals[-1]}
    return metric(name, samples)


def untyped_parts(whole: Metric) -> Iterator[Metric]:
    """Split a histogram into three metrics with the same samples. promtool refuses a histogram named `*_total`."""
    for suffix in "_bucket", "_sum", "_count":
        samples = {key.removeprefix(suffix): n for key, n in whole.samples.items() if key.startswith(suffix)}
        yield Metric(whole.name + suffix, UNTYPED, whole.help, samples)


def labels(**values: object) -> str:
    """Format labels, sorted by name."""
    return f"{{{','.join(f'{name}={_quoted(str(value))}' for name, value in sorted(values.items()))}}}"


def _quoted(text: str) -> str:
    # The format has an escape only for the newline. For other control characters, the escape becomes part of the value.
    text = "\n".join(map(escape_controls, text.split("\n")))
    escaped = text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    return f'"{escaped}"'


def page(metrics: Iterable[Metric]) -> str:
    lines: list[str] = []
    for each in metrics:
        lines += (f"# HELP {each.name} {each.help}", f"# TYPE {each.name} {each.kind}")
        lines += [f"{name} {value}" for name, value in values([each]).items()]
    return "\n".join([*lines, ""])


def values(metrics: Iterable[Metric]) -> dict[str, float]:
    """Map each sample's name, with its labels, to its value."""
    return {each.name + key: value for each in metrics for key, value in each.samples.items()}
