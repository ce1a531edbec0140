"""Firewalls that block new connections to a member violate nothing, and keep no intact majority from serving."""

import pytest

from raftkv.core.raft import reachability
from tests.harness.simulation.liveness import LivenessSimulation
from tests.harness.simulation.plan import FIREWALLS_EVERY, FIREWALLS_FROM, Fault
from tests.harness.simulation.simulation import Simulation, simulate
from tests.harness.simulation.summary import replay_command
from tests.support.long_tests import LONG, slow_test

SEEDS = range(FIREWALLS_FROM, FIREWALLS_FROM + FIREWALLS_EVERY * (100 if LONG else 13), FIREWALLS_EVERY)


@slow_test
@pytest.mark.timeout(1200)  # the long form simulates for several minutes
@pytest.mark.parametrize("kind", [Simulation, LivenessSimulation])
def test_unreachable_leaders_hand_over_and_violate_nothing(kind, monkeypatch):
    hand_over, successors = reachability._hand_over, []
    monkeypatch.setattr(reachability, "_hand_over", lambda *words: successors.append(words[-1]) or hand_over(*words))
    reports = [simulate(seed, kind=kind) for seed in SEEDS]
    for report in reports:
        command = replay_command(report.seed, is_liveness=kind is LivenessSimulation)
        assert not report.violation, f"{report.violation}\nreplay with: {command}"
    assert any(report.counts["faults", Fault.FIREWALL] for report in reports)
    assert successors


@slow_test
def test_unreachable_leader_that_stays_is_reported(monkeypatch):
    monkeypatch.setattr(reachability, "_hand_over", lambda member, leader, successor: None)
    assert any("does not serve" in simulate(seed, kind=LivenessSimulation).violation for seed in SEEDS)
