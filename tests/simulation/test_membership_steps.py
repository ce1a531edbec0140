"""What scenarios and the operator do when the leader has responded to their request for a membership change."""

from collections.abc import Callable

import pytest

from raftkv.core.raft.configuration import Change
from raftkv.core.replica.inputs import Applied, NotLeader, Outcome, Refused, Unknown
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.membership_changes import Operator
from tests.harness.simulation.membership_steps import add, remove
from tests.harness.simulation.plan import draw
from tests.harness.simulation.simulation import Simulation


class Asked:
    """A leader that keeps the requests that it gets. No other member runs."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        simulation = Simulation(draw(5))
        self.context = FaultContext(
            simulation.world, simulation.network, simulation.members, simulation.clients, simulation.plan
        )
        self.operator = Operator(self.context, simulation.checks)
        self.leader, self.member, *_ = simulation.members.values()
        self.changes: list[Change] = []
        self._callbacks: list[Callable[[Outcome], None]] = []
        self.done: list[str] = []
        """The steps that were begun after a change."""
        monkeypatch.setattr(self.leader, "change_configuration", self._take)
        self.member.is_wanted = False

    def _take(self, change: Change, on_response: Callable[[Outcome], None]) -> None:
        self.changes.append(change)
        self._callbacks.append(on_response)

    def for_it_to(self, do: Callable[..., None]) -> None:
        do(self.context, self.leader, self.member, self.done.append, "then")

    def respond(self, outcome: Outcome) -> None:
        self._callbacks.pop()(outcome)

    def a_step_passes(self) -> None:
        self.context.world.run(self.context.world.now + self.context.step)


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> Asked:
    return Asked(monkeypatch)


def test_the_next_step_follows_the_leaders_round_that_applied_the_change(asked: Asked) -> None:
    asked.for_it_to(remove)
    asked.respond(Applied([]))
    assert not asked.done
    asked.a_step_passes()
    assert asked.done == ["then"]


def test_a_change_that_is_refused_for_the_moment_is_requested_again(asked: Asked) -> None:
    asked.for_it_to(add)
    asked.respond(Refused("not yet", try_again=True))
    asked.a_step_passes()
    first, again = asked.changes
    assert first == again
    asked.respond(Applied([]))
    asked.a_step_passes()
    assert asked.done == ["then"]


@pytest.mark.parametrize("outcome", [Refused("never", try_again=False), NotLeader(0), Unknown("who knows")])
def test_any_other_response_ends_the_scenario(asked: Asked, outcome: Outcome) -> None:
    asked.for_it_to(add)
    asked.respond(outcome)
    asked.a_step_passes()
    assert len(asked.changes) == 1
    assert not asked.done
    assert not asked.member.is_wanted


@pytest.mark.parametrize("outcome", [Applied([]), Unknown("who knows")])
def test_a_machine_that_may_have_been_added_starts_when_faults_are_over(asked: Asked, outcome: Outcome) -> None:
    asked.for_it_to(add)
    asked.context.is_over = True
    asked.respond(outcome)
    assert asked.member.is_up
    asked.a_step_passes()
    assert not asked.done


@pytest.mark.parametrize("outcome", [Refused("not yet", try_again=True), NotLeader(0)])
def test_a_machine_that_was_not_added_stays_off_when_faults_are_over(asked: Asked, outcome: Outcome) -> None:
    asked.for_it_to(add)
    asked.context.is_over = True
    asked.respond(outcome)
    asked.a_step_passes()
    assert not asked.member.is_wanted
    assert len(asked.changes) == 1


def test_a_removed_machine_stays_off_when_faults_are_over(asked: Asked) -> None:
    asked.for_it_to(remove)
    asked.context.is_over = True
    asked.respond(Applied([]))
    assert not asked.member.is_wanted


@pytest.mark.parametrize(
    ("outcome", "comes_up"), [(Applied([]), True), (Unknown("who knows"), True), (NotLeader(0), False)]
)
def test_a_machine_that_the_operator_may_have_added_starts_when_faults_are_over(
    asked: Asked, outcome: Outcome, comes_up: bool
) -> None:
    asked.operator._add_one(asked.leader, asked.member)
    asked.context.is_over = True
    asked.respond(outcome)
    assert asked.member.is_up is comes_up
