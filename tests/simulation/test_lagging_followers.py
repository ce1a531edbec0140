"""Each scenario of a lagging follower runs to its end, and they find the bugs that they are made for."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from raftkv.core.raft.log import Log
from raftkv.core.raft.types import LogPosition
from raftkv.core.replica.snapshots import SnapshotPolicy
from tests.harness.simulation import lagging_followers
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member
from tests.harness.simulation.plan import Fault, draw
from tests.harness.simulation.simulation import Simulation, trace_of
from tests.harness.simulation.world import Violation
from tests.support.long_tests import long_test

type Scenario = Callable[[FaultContext, Member, Member], None]

PLANS = [
    replace(plan, faults=frozenset({Fault.LAGGING_FOLLOWER}), programs=())
    for plan in map(draw, [*range(1, 300), 511])
    if plan.has(Fault.LAGGING_FOLLOWER) and len(plan.members) in (3, 5) and not plan.drift_violated
]
"""Runs without other faults or programs."""


LATE: dict[Scenario, int] = {lagging_followers._it_piles_up: 511}
"""The first seed in which a rare scenario gets to its end, to be tried first."""


@long_test
@pytest.mark.parametrize(
    ("scenario", "end"),
    [
        (lagging_followers._all_goes_well, "has installed the state after entry"),
        (lagging_followers._it_crashes, "crashes at: "),
        (lagging_followers._the_leader_changes, "snapshots sent: given up, as the term was over"),
        (lagging_followers._pause_leader, "resumes"),
        (lagging_followers._it_has_no_capacity, "snapshots sent: refused, as the disk failed"),
        (lagging_followers._it_breaks_off, "snapshots sent: given up, as nothing came"),
        (lagging_followers._it_piles_up, "snapshots sent: given up, as nothing came"),
        (lagging_followers._it_comes_again, "snapshots sent: not wanted"),
    ],
)
def test_each_scenario_runs_to_its_end(monkeypatch: pytest.MonkeyPatch, scenario: Scenario, end: str) -> None:
    monkeypatch.setattr(lagging_followers, "_SCENARIOS", [scenario])
    plans = sorted(PLANS, key=lambda plan: plan.seed != LATE.get(scenario))
    assert any(end in trace_of(plan) for plan in plans)  # as many as it takes


@long_test
def test_the_next_leader_continues_the_transfer_of_one_that_has_crashed(monkeypatch: pytest.MonkeyPatch) -> None:
    """That needs equal snapshots, so the members save at once after each entry. It also needs a crash between two
    chunks, so a snapshot takes several windows of them."""
    monkeypatch.setattr(lagging_followers, "_SCENARIOS", [lagging_followers._the_leader_crashes])
    always = SnapshotPolicy(log_bytes=1, log_entries=1, kept_log_bytes=0)
    plans = [
        replace(plan, snapshots=always, save_pace=plan.step / 1000, chunk_bytes=4, network_delay=plan.step / 50)
        for plan in PLANS
        if len(plan.members) == 3 and not plan.has_etcd_clients
    ]
    assert any("snapshots sent: gone on with where another had stopped" in trace_of(plan) for plan in plans)


def run_many() -> None:
    for plan in PLANS[:20]:
        Simulation(plan).run()


def hold_by_length(log: Log, position: LogPosition) -> bool:
    return position.index <= log.last_index


@long_test
def test_a_conflicting_log_that_is_kept_behind_a_snapshot_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Log, "holds", hold_by_length)
    with pytest.raises(Violation):
        run_many()
