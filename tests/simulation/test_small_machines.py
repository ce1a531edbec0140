"""Runs with changing limits, delayed writes and snapshots that are installed by a restart."""

from collections import Counter

from tests.harness.simulation.plan import SMALL_MACHINES_EVERY, SMALL_MACHINES_FROM, Fault, draw
from tests.harness.simulation.simulation import simulate
from tests.harness.simulation.summary import EXPECTED, replay_command
from tests.support.long_tests import slow_test


@slow_test
def test_runs_on_small_machines_violate_nothing():
    counts = Counter()
    for seed in range(SMALL_MACHINES_FROM, SMALL_MACHINES_FROM + 1000, SMALL_MACHINES_EVERY):
        if draw(seed).has(Fault.LAGGING_FOLLOWER):
            report = simulate(seed)
            assert not report.violation, f"{report.violation}\nreplay with: {replay_command(seed)}"
            counts += report.counts
        if all(counts["small machines", row] for row in EXPECTED["small machines"]):
            return
    raise AssertionError(f"some case has never occurred: {counts}")
