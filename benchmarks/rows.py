"""Pools the rounds of one system and one kind of work into a row. No round is left out."""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import Any

from benchmarks.work import Work

type Row = dict[str, Any]
"""As `--json` writes it."""


@dataclass(slots=True)
class Round:
    seconds: float
    operations: int
    latencies_ms: Mapping[float, int]
    """How many calls had each latency."""
    cpu_s: Mapping[str, float]
    """By process: "leader", "follower 1", "follower 2" and "client"."""
    acknowledged: int = 0
    """The writes that were read again after kill -9 of all members."""
    missing: int = 0


def percentile(ordered: Sequence[float], share: float) -> float:
    """The smallest value that at least this share of the values does not exceed (nearest rank); 0 if there are none."""
    if not ordered:
        return 0.0
    return ordered[max(math.ceil(share * len(ordered)) - 1, 0)]


def _percentile_of_counts(counts: Counter[float], share: float) -> float:
    ordered, rank = sorted(counts), share * counts.total()
    return next(ms for ms, total in zip(ordered, accumulate(map(counts.get, ordered)), strict=True) if total >= rank)


def pool(work: Work, rounds: Sequence[Round]) -> Row:
    """The rate is that of all operations over the whole time, and the percentiles are those of all latencies."""
    operations = sum(done.operations for done in rounds)
    latencies = sum((Counter(done.latencies_ms) for done in rounds), Counter())
    return {
        "name": work.name,
        "work": work.kind,
        "api": work.api,
        "in_flight": work.in_flight,
        "value_bytes": work.value_bytes,
        "ops_per_s": operations / sum(done.seconds for done in rounds),
        "p50_ms": _percentile_of_counts(latencies, 0.5),
        "p99_ms": _percentile_of_counts(latencies, 0.99),
        "cpu_us_per_op": {
            process: sum(done.cpu_s[process] for done in rounds) / operations * 1e6 for process in rounds[0].cpu_s
        },
        "rounds": [round(done.operations / done.seconds) for done in rounds],
        "acknowledged": sum(done.acknowledged for done in rounds),
        "missing": sum(done.missing for done in rounds),
    }
