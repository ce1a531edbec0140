"""Old disks of replaced members come back, and the scenario finds the bugs that it is made for."""

from dataclasses import replace

import pytest

from raftkv.core.raft.types import Configuration
from tests.harness.simulation.plan import Fault, draw
from tests.harness.simulation.simulation import Simulation
from tests.harness.simulation.world import Violation
from tests.support.long_tests import long_test

PLANS = [
    replace(plan, faults=frozenset({Fault.OLD_DISK}))
    for plan in map(draw, range(1, 150))
    if plan.has(Fault.OLD_DISK) and not plan.drift_violated
]
"""Runs without other faults."""


def run_them() -> int:
    """How often an old disk came back."""
    simulations = [Simulation(plan) for plan in PLANS[:8]]
    for simulation in simulations:
        simulation.run()
    return sum(simulation.world.counts["membership", "old disks came back"] for simulation in simulations)


@long_test
def test_old_disks_come_back() -> None:
    assert run_them() >= 8


@long_test
def test_counting_the_vote_of_an_old_disk_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.core.raft.elections._has_vote_for", lambda member, request: member.may_vote())
    monkeypatch.setattr(Configuration, "allows_incarnation", lambda configuration, member, disk: True)
    with pytest.raises(Violation, match="by the votes of"):
        run_them()


@long_test
def test_counting_an_acknowledgement_of_an_old_disk_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def from_any_disk(member, leader, reply) -> bool:
        progress = leader.progress[reply.sender]
        progress.incarnation = progress.incarnation or reply.incarnation
        return True

    monkeypatch.setattr("raftkv.core.raft.replication._comes_from_known_incarnation", from_any_disk)
    # Or the leader never accepts the new disk's acknowledgements, since it believes that the member has one disk.
    with pytest.raises(Violation, match=r"counts on|durable only on|not recovered"):
        run_them()
