"""Each scenario of a leadership transfer runs to its end, and they find the bugs that they are made for."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from raftkv.core.raft import transfer as steps
from raftkv.core.raft.core import Raft
from raftkv.core.raft.member import Leader, Transfer
from raftkv.core.raft.messages import TimeoutNow
from raftkv.core.raft.tracker.lease import Promises
from raftkv.core.raft.types import Leadership
from tests.harness.simulation import transfers
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member
from tests.harness.simulation.plan import Fault, draw
from tests.harness.simulation.simulation import Simulation, trace_of
from tests.harness.simulation.world import Violation
from tests.support.long_tests import long_test

type Scenario = Callable[[FaultContext, Member], None]

PLANS = [
    replace(plan, faults=frozenset({Fault.TRANSFER}))
    for plan in map(draw, range(1, 200))
    if plan.has(Fault.TRANSFER) and len(plan.members) > 1 and not plan.drift_violated and plan.fault_pace <= plan.step
]
"""Runs without other faults."""


@long_test
@pytest.mark.parametrize(
    ("scenario", "end"),
    [
        (transfers._just_so, "asked to hand over: done"),
        (transfers._the_target_is_in_trouble, "asked to hand over: given up"),
        (transfers._somebody_crashes, "crashes at"),
        (transfers._pause_leader, "all links work again"),
        (transfers._timeout_now_comes_late, "asked to hand over: given up"),
        (transfers._one_after_another, "asked to hand over: done"),
        (transfers._during_a_wait, "the leader still waits for an earlier leader's lease"),
        (transfers._during_an_election, "it does not lead"),
        (transfers._it_comes_again, "does not take over"),
    ],
)
def test_each_scenario_runs_to_its_end(monkeypatch: pytest.MonkeyPatch, scenario: Scenario, end: str) -> None:
    monkeypatch.setattr(transfers, "_SCENARIOS", [scenario])
    assert any(end in trace_of(plan) for plan in PLANS[:5])


def run_many() -> None:
    for plan in PLANS[:30]:
        Simulation(plan).run()


@long_test
def test_a_lease_kept_after_a_transfer_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def without_revoking(raft: Raft, leader: Leader, transfer: Transfer, applied_index: int) -> None:
        if not transfer.is_started and transfer.target in leader.progress:
            transfer.is_started = True
            raft.send(TimeoutNow(raft.id, transfer.target, raft.current_term))

    monkeypatch.setattr(steps, "continue_transfer", without_revoking)
    with pytest.raises(Violation, match="still holds a lease"):
        run_many()


@long_test
def test_a_release_that_covers_an_earlier_lease_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """A leader that still waits for an earlier lease hands over, and its release covers that lease, too."""
    until = Promises.until
    serving = Raft.is_serving

    def of_all(promises: Promises, released: Leadership | None = None) -> float:
        return until(promises) if released is None else float("-inf")

    def always(raft: Raft, leader: Leader, target: int, *options: bool) -> int:
        monkeypatch.setattr(Raft, "is_serving", True)
        try:
            return begin(raft, leader, target, *options)
        finally:
            monkeypatch.setattr(Raft, "is_serving", serving)

    def told_at_once(raft: Raft, leader: Leader, transfer: Transfer, applied_index: int) -> None:
        if not transfer.is_started and transfer.target in leader.progress:
            raft.lease, leader.has_released_lease, transfer.is_started = None, True, True
            raft.send(TimeoutNow(raft.id, transfer.target, raft.current_term))

    begin = steps.begin_transfer
    monkeypatch.setattr(transfers, "_SCENARIOS", [transfers._during_a_wait])
    monkeypatch.setattr(Promises, "until", of_all)
    monkeypatch.setattr(steps, "begin_transfer", always)
    monkeypatch.setattr(steps, "continue_transfer", told_at_once)
    with pytest.raises(Violation, match="lease"):
        run_many()
