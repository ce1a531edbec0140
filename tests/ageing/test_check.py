"""The verdict of the ageing check."""

import pytest

from tests.ageing.check import ALLOWED_GROWTH, problems_in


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
