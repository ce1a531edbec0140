"""Leaders that gather writes, and workers that prefetch jobs, violate nothing under faults."""

import pytest

from tests.harness.simulation.plan import BATCHING_FROM, draw
from tests.harness.simulation.simulation import simulate
from tests.harness.simulation.summary import replay_command
from tests.support.long_tests import LONG, slow_test


@slow_test
@pytest.mark.timeout(1200)  # the long form simulates for several minutes
@pytest.mark.parametrize(
    ("feature", "count"),
    [
        ("has_slow_syncs", ("storage", "rounds with gathered writes")),
        ("programs", ("jobs and times to live", "prefetched jobs done")),
    ],
)
def test_batching_violates_nothing(feature, count):
    seeds = [
        seed for seed in range(BATCHING_FROM, BATCHING_FROM + (1000 if LONG else 100)) if getattr(draw(seed), feature)
    ]
    reports = [simulate(seed) for seed in seeds]
    for report in reports:
        assert not report.violation, f"{report.violation}\nreplay with: {replay_command(report.seed)}"
    assert any(report.counts[count] for report in reports)
