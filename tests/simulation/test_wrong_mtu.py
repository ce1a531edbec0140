"""Links that lose large packets violate nothing, and keep no intact majority from serving."""

import pytest

from raftkv.core.raft import stalls
from tests.harness.simulation.liveness import LivenessSimulation
from tests.harness.simulation.plan import WRONG_MTU_EVERY, WRONG_MTU_FROM, Fault
from tests.harness.simulation.simulation import Simulation, simulate
from tests.harness.simulation.summary import replay_command
from tests.support.long_tests import LONG, slow_test

SEEDS = range(WRONG_MTU_FROM, WRONG_MTU_FROM + WRONG_MTU_EVERY * (100 if LONG else 13), WRONG_MTU_EVERY)


@slow_test
@pytest.mark.timeout(1200)  # the long form simulates for several minutes
@pytest.mark.parametrize("kind", [Simulation, LivenessSimulation])
def test_stalled_leaders_step_down_and_violate_nothing(kind):
    reports = [simulate(seed, kind=kind) for seed in SEEDS]
    for report in reports:
        command = replay_command(report.seed, is_liveness=kind is LivenessSimulation)
        assert not report.violation, f"{report.violation}\nreplay with: {command}"
    assert any(report.counts["faults", Fault.WRONG_MTU] for report in reports)
    assert any(report.counts["faults", "leaders that step down after a stall"] for report in reports)


@slow_test
@pytest.mark.timeout(1200)  # it takes three minutes of CPU time on a slow machine
def test_stalled_leader_that_stays_is_reported(monkeypatch):
    monkeypatch.setattr(stalls, "_resign", lambda member, leader: None)
    assert any("does not serve" in simulate(seed, kind=LivenessSimulation).violation for seed in SEEDS)
