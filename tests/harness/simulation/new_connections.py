"""The new connections by which followers check that they can reach their leader (raftkv/core/raft/reachability.py).

Only runs with firewalls have them, so that the traces of all other seeds do not depend on them.
"""

from raftkv.core.raft.core import Raft
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member, State


class NewConnections:
    """Opens them for all members, also after the faults have ended. Has a random generator of its own."""

    def __init__(self, context: FaultContext) -> None:
        self._context = context
        self._rng = context.world.random("new connections")
        self._tick()

    def _tick(self) -> None:
        context = self._context
        for member in context.members.values():
            raft = _running(member)
            for peer in raft.connections_to_open() if raft else ():
                context.world.after(context.plan.step * self._rng.random(), self._connect, member, raft, peer)
        context.world.after(context.plan.step / 2, self._tick)

    def _connect(self, member: Member, raft: Raft, peer: int) -> None:
        other, network = self._context.members[peer], self._context.network
        if _running(member) is raft and _running(other) and network.connects(member.name, other.name):
            raft.responded_on_new_connection(peer, could_be_elected=network.carries(other.name, member.name))


def _running(member: Member) -> Raft | None:
    return member.replica.raft if member.state is State.RUNNING and member.replica else None
