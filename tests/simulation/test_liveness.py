"""An intact majority serves while all else stays broken. tests/harness/mutants/liveness.py shows that these seeds find
bugs."""

import pytest

from raftkv.core.raft import elections, priority
from tests.harness.simulation import priorities
from tests.harness.simulation.cli import main
from tests.harness.simulation.liveness import LivenessSimulation
from tests.harness.simulation.simulation import simulate
from tests.harness.simulation.summary import replay_command
from tests.support.long_tests import LONG, slow_test, slow_variants


@pytest.mark.parametrize("seed", range(1, 101) if LONG else [15, 36, 95])
@slow_variants
def test_intact_majority_serves(seed):
    report = simulate(seed, kind=LivenessSimulation)
    assert not report.violation, f"{report.violation}\nreplay with: {replay_command(seed, is_liveness=True)}"


@slow_test
def test_majority_that_elects_nobody_is_reported_with_the_command_that_replays_it(monkeypatch, capsys):
    monkeypatch.setattr(elections, "_may_start_election", lambda member: not member.committed_index)
    assert main(["--liveness", "--seed", "95"]) == 1
    printed = capsys.readouterr().out
    assert "does not serve" in printed
    assert "replay with: scripts/simulate.py --seed 95 --liveness" in printed


@slow_test
def test_priorities_that_do_not_settle_are_reported(monkeypatch):
    monkeypatch.setattr(priorities, "_GIVE_UP_STEPS", 200)
    assert not simulate(201, kind=LivenessSimulation).violation
    monkeypatch.setattr(priority, "_transfer_to_preferred", lambda member, leader: None)
    assert "do not settle" in simulate(201, kind=LivenessSimulation).violation
