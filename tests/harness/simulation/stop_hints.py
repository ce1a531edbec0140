"""Hints that a leader's process has ended (`Raft.seems_stopped`): true after crashes, and false at random times."""

from collections.abc import Callable
from functools import partial

from raftkv.core.replica.inputs import SeemsStopped
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member
from tests.harness.simulation.plan import Fault


class StopHints:
    """Has a random generator of its own."""

    def __init__(self, context: FaultContext) -> None:
        self._context = context
        self._rng = context.world.random("stop hints")
        for member in context.members.values():
            member.ended = partial(self._ended, member.ended)
        self._prepare_false_hint()

    def _ended(self, others: Callable[[Member], None], member: Member) -> None:
        others(member)
        self._tell_members(member.id, 0.9)

    def _prepare_false_hint(self) -> None:
        self._context.in_steps(4 * self._rng.random(), self._give_false_hint)

    def _give_false_hint(self) -> None:
        leader = self._context.leader()
        if leader is not None:
            self._context.say(Fault.STOP_HINT, f"some members take {leader.name} for stopped")
            self._tell_members(leader.id, self._rng.choice([0.3, 1.0]))
        self._prepare_false_hint()

    def _tell_members(self, stopped: int, share: float) -> None:
        for member in self._context.members.values():
            if member.id != stopped and self._rng.random() < share:
                delay = 2 * self._context.plan.network_delay * self._rng.random()
                self._context.world.after(delay, _tell, member, stopped)


def _tell(member: Member, stopped: int) -> None:
    if member.is_up and not member.is_paused:
        member.bring(SeemsStopped(stopped))
