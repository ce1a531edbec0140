"""Wiped members are added again repeatedly, and the scenario finds the bugs that it is made for."""

from dataclasses import replace

import pytest

from raftkv.core.raft import elections
from raftkv.core.raft.member import Leader, Member
from raftkv.core.raft.messages import RequestVote
from raftkv.core.raft.types import Configuration
from tests.harness.simulation.plan import Fault, draw
from tests.harness.simulation.readded_members import _Scenario
from tests.harness.simulation.simulation import Simulation
from tests.harness.simulation.world import Violation
from tests.support.long_tests import long_test

PLANS = [
    replace(
        plan,
        faults=frozenset({Fault.READDED_MEMBERS}),
        configs={member: replace(config, max_bytes_in_flight=0) for member, config in plan.configs.items()},
    )
    for plan in map(draw, [*range(1, 80), 222])
    if plan.has(Fault.READDED_MEMBERS) and not plan.drift_violated
]
"""Runs without other faults. Few entries are in flight, or a member would get the whole log before it is cut off."""


def run_them() -> int:
    """How often the leader was switched off when all added members knew only their predecessors."""
    simulations = [Simulation(plan) for plan in PLANS[:8]]
    for simulation in simulations:
        simulation.run()
    return sum(simulation.world.counts["membership", "all know their predecessors"] for simulation in simulations)


@long_test
def test_the_leader_is_switched_off_when_the_others_know_only_their_predecessors() -> None:
    assert run_them() >= 5


@long_test
def test_taking_the_vote_of_a_founding_predecessor_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Member, "belongs_to", lambda member, configuration: True)
    with pytest.raises(Violation, match=r"Leader Completeness|by the votes of"):
        run_them()


@long_test
def test_taking_the_vote_of_an_added_predecessor_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Two rules prevent the bug; the test switches both off."""

    def by_its_id(member: Member, configuration: Configuration) -> bool:
        return not member.joined or member.id in dict(configuration.joined)

    def with_any_incarnation(member: Member, request: RequestVote) -> bool:
        return has_vote_for(member, replace(request, voter_incarnation=b""))

    has_vote_for = elections._has_vote_for
    # Otherwise, the scenario cuts a founder's successor off at the first entry, before it learns of an added one.
    monkeypatch.setattr(_Scenario, "_is_named", lambda _, victim: victim.replica and victim.replica.raft.has_vote)
    monkeypatch.setattr(Member, "belongs_to", by_its_id)
    assert run_them()
    monkeypatch.setattr(elections, "_has_vote_for", with_any_incarnation)
    monkeypatch.setattr(Configuration, "allows_incarnation", lambda configuration, member, incarnation: True)
    with pytest.raises(Violation, match=r"Leader Completeness|by the votes of"):
        run_them()


@long_test
def test_counting_the_responses_of_a_predecessor_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    track_members = Leader.track_members

    def and_take_any_response(
        leader: Leader, configuration: Configuration, me: int, last_index: int, now: float
    ) -> None:
        track_members(leader, configuration, me, last_index, now)
        for progress in leader.progress.values():
            progress.first_round = 1

    monkeypatch.setattr(Leader, "track_members", and_take_any_response)
    with pytest.raises(Violation, match="durable"):
        run_them()
