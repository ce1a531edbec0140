"""The verdict of the ageing check."""

import pytest

from raftkv.core.state.coordination.job_times import RecentQueues
from tests.harness.ageing import probe
from tests.harness.ageing.check import ALLOWED_GROWTH, count_series, problems_in
from tests.support.long_tests import quick_test

pytestmark = quick_test


def samples(figure, *values):
    return [{"node 1": {figure: value, "types": {"Call": value, "dict": 5}, "cycles": {}}} for value in values]


@pytest.mark.parametrize(("figure", "noise"), ALLOWED_GROWTH.items())
def test_only_growth_in_both_phases_fails(figure, noise):
    step = noise + 1
    assert next(problems_in(samples(figure, 0, step, 2 * step))) == f"node 1: {figure} grew from 0 to {2 * step:,}"
    assert [*problems_in(samples(figure, 0, noise, 2 * noise))] == []
    assert [*problems_in(samples(figure, 0, 9 * step, 9 * step))] == []
    assert [*problems_in(samples(figure, 0, 0, 9 * step))] == []


def test_growing_objects_are_named():
    assert [*problems_in(samples("objects", 0, 5000, 10_000))][1:] == ["    10,000 more of Call"]


def test_a_single_cycle_fails():
    steady = samples("threads", 9, 9, 9)
    steady[1]["node 1"]["cycles"] = {"Call, list": 1}
    assert [*problems_in(steady)] == ["node 1: 1 reference cycles of Call, list"]


def test_one_leaked_entry_for_each_visit_fails():
    leaking, steady = RecentQueues(), samples("objects", 9, 9, 9)
    for phase, sample in enumerate(steady):
        leaking.expired.update({b"%d %d" % (phase, visit): (0, 0) for visit in range(500)})
        sample["node 1"]["entries"] = probe._count_entries()
    assert any("job_times.RecentQueues grew" in problem for problem in problems_in(steady))


def test_metrics_of_queues_count_only_beyond_their_limit():
    def page(queues):
        lines = 'raftkv_queue_jobs{{queue="{0}",state="waiting"}} 0\nraftkv_queue_most_attempts{{queue="{0}"}} 0\n'
        return "".join(map(lines.format, range(queues)))

    assert [count_series(page(queues)) for queues in (1, 51, 52)] == [2, 2, 104]
