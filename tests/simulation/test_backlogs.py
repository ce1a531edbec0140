"""A member that still applies its log stalls no client, and the simulator notices if it does."""

import pytest

from raftkv.core.raft import priority
from raftkv.core.raft.tracker.backlog import Backlog
from tests.harness.simulation.backlogs import OCCASIONS, BacklogSimulation, occasion_of
from tests.harness.simulation.liveness import LivenessSimulation
from tests.harness.simulation.simulation import simulate
from tests.support.long_tests import slow_test

pytestmark = slow_test


@pytest.mark.parametrize("seed", range(1, len(OCCASIONS) + 1), ids=occasion_of)
def test_change_of_leader_stalls_writes_only_if_members_hide_their_backlogs(seed, monkeypatch):
    assert not simulate(seed, kind=BacklogSimulation).violation
    monkeypatch.setattr(Backlog, "_estimate", lambda backlog: None)
    if occasion_of(seed) != "a higher priority":
        monkeypatch.setattr(priority, "_transfer_to_preferred", lambda member, leader: None)
    assert "stalls a write" in simulate(seed, kind=BacklogSimulation).violation


def test_liveness_mode_finds_the_stall(monkeypatch):
    monkeypatch.setattr(Backlog, "_estimate", lambda backlog: None)
    assert "stalls a write" in simulate(201, kind=LivenessSimulation).violation
