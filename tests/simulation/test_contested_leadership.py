"""Each scenario of contested leadership runs to its end, and one of them finds a bug that the algorithm once had."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from raftkv.core.raft.core import Raft
from raftkv.core.raft.messages import AppendEntries, Message
from raftkv.core.raft.tracker.progress import Progress
from tests.harness.simulation import contested_leadership
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member
from tests.harness.simulation.plan import Fault, draw
from tests.harness.simulation.simulation import Simulation, trace_of
from tests.harness.simulation.world import Violation
from tests.support.long_tests import long_test

type Scenario = Callable[[FaultContext, Member], None]

PLANS = [
    replace(plan, faults=frozenset({Fault.CONTESTED_LEADERSHIP}))
    for plan in map(draw, range(1, 120))
    if plan.has(Fault.CONTESTED_LEADERSHIP) and len(plan.members) > 1 and not plan.drift_violated
]
"""Runs without other faults."""


@long_test
@pytest.mark.parametrize(
    ("scenario", "end"),
    [
        (contested_leadership._pause_leader, "resumes"),
        (contested_leadership._pause_leader_and_cut_it_off, "resumes"),
        (contested_leadership._replace_the_successor_too, "ends the term of"),
        (contested_leadership._prepare_a_rival, "can win"),
        (contested_leadership._minority_misses_heartbeats, "resumes"),
        (contested_leadership._one_voter_has_promised, "resumes"),
        (contested_leadership._rejection_renews_lease, "resumes"),
        (contested_leadership._delay_old_replies, "all links work again"),
        (contested_leadership._reelect_leader, "requests of earlier terms of"),
        (contested_leadership._leader_writes_alone, "and cuts off"),
        (contested_leadership._figure_8, "and cuts off"),
    ],
)
def test_each_scenario_runs_to_its_end(monkeypatch: pytest.MonkeyPatch, scenario: Scenario, end: str) -> None:
    monkeypatch.setattr(contested_leadership, "_SCENARIOS", [scenario])
    assert any(end in trace_of(plan) for plan in PLANS[:5])


@long_test
def test_a_lease_renewed_by_a_response_to_an_earlier_term_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The bug of tests/modules/core/raft/test_replication.py: a follower's response to an old request named the round
    of that request. The sender, which led again, counted it in its new term."""
    settle = Raft._settle_term

    def with_the_bug(raft: Raft, message: Message) -> bool:
        if isinstance(message, AppendEntries) and message.term < raft.current_term:
            raft.send(message.rejected(raft.current_term))
            return False
        return settle(raft, message)

    def run_them() -> None:
        for plan in PLANS[:5]:
            # A shorter lease would end before the next election anyway, and a longer one after CheckQuorum.
            timing = {"lease_duration": plan.step, "heartbeat_interval": plan.step / 10}
            configs = {id: replace(config, **timing) for id, config in plan.configs.items()}
            Simulation(replace(plan, configs=configs)).run()

    monkeypatch.setattr(contested_leadership, "_SCENARIOS", [contested_leadership._reelect_leader])
    monkeypatch.setattr(contested_leadership, "_ASKED_AGAIN", 10**6)
    # This rule nearly always hides the bug: the leader takes the rejection for damage, and distrusts the follower.
    monkeypatch.setattr(Progress, "has_lost_entries", lambda *_: False)
    run_them()
    monkeypatch.setattr(Raft, "_settle_term", with_the_bug)
    with pytest.raises(Violation, match="lease"):
        run_them()
