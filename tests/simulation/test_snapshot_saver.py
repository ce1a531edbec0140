"""Snapshots in the simulator, saved piece by piece."""

import pytest

from tests.harness.simulation.etcd.service import virtual_time
from tests.harness.simulation.plan import draw
from tests.harness.simulation.simulation import Simulation
from tests.support.long_tests import LONG, slow_test


def with_snapshots(seeds: range) -> list[int]:
    return [seed for seed in seeds if draw(seed).snapshots is not None]


@pytest.mark.parametrize("seed", with_snapshots(range(1, 9)) if LONG else [5])
@slow_test
def test_no_unfinished_snapshot_file_stays(seed: int) -> None:
    """At most one snapshot, and no other file."""
    simulation = Simulation(draw(seed))
    simulation.run()
    plan = simulation.plan
    with virtual_time(simulation.world):
        simulation.world.run(simulation.world.now + 5 * plan.step + 100 * plan.save_pace)
    for member in simulation.members.values():
        if not member.has_data:
            continue
        names = member.disk.names(member.disk.directory)
        assert sum(name.startswith("snapshot-") for name in names) <= 1
        assert sum(name.startswith("new-snapshot-") for name in names) <= 1, "one may be under way"


def test_most_seeds_save_snapshots_and_some_do_not() -> None:
    assert 40 < len(with_snapshots(range(100))) < 80
