"""Drives the real comparison of the members' states (raftkv/core/replica/comparison.py) with events of the world."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

from raftkv.core.replica.comparison import NO_REPLY, TICK, Comparison, HashJob, HashReply, HashRequest
from raftkv.core.state.state_hash import hash_state
from tests.harness.simulation.network import Network
from tests.harness.simulation.plan import Plan
from tests.harness.simulation.world import Violation, World

if TYPE_CHECKING:
    from tests.harness.simulation.member import Member

INTERVAL: Final = 5.0
"""Seconds between two regular comparisons."""


def _is_false_alarm(member: Member, what: str) -> None:
    raise Violation(f"{member.name} reports a difference, though nothing was lost: {what}")


class Comparer:
    """The `Driver` for the processes of one member."""

    def __init__(self, member: Member, members: Mapping[int, Member], world: World, network: Network, plan: Plan):
        self.stopped: Callable[[Member, str], None] = _is_false_alarm
        self.alarmed: Callable[[Member, str], None] = _is_false_alarm
        self._member = member
        self._members = members
        self._world = world
        self._network = network
        self._delay = plan.network_delay
        self._rng = world.random(f"{member.name}/comparisons")

    def begin(self) -> None:
        """A process has started."""
        member = self._member
        assert member.replica is not None
        note = partial(self._world.tell, member.name)
        self._comparison = Comparison(member.replica, INTERVAL, self, note, member.clock.read())
        self._world.after(TICK, self._tick, member.process)

    def index_reached(self) -> None:
        self._comparison.index_reached()

    def state_replaced(self) -> None:
        self._comparison.state_replaced()

    def _tick(self, process: bytes) -> None:
        member = self._member
        if process == member.process:
            if not member.is_paused:
                self._comparison.tick(member.clock.read())
            self._world.after(TICK, self._tick, process)

    def ask(self, peer: int, request: HashRequest) -> None:
        delay = self._delay * self._rng.random()
        self._world.after(delay, self._arrive, self._member.process, self._members[peer], request)

    def _arrive(self, process: bytes, peer: Member, request: HashRequest) -> None:
        member, reply = self._member, NO_REPLY
        assert peer.comparer is not None
        if peer.is_up and not peer.is_paused and self._network.connects(member.name, peer.name):
            reply = peer.comparer._comparison.respond(member.id, request, peer.clock.read())
        if process == member.process:
            member.later(self._delay, partial(self._replied, peer.id, reply))

    def _replied(self, peer: int, reply: HashReply) -> None:
        self._comparison.replied(peer, reply, self._member.clock.read())

    def compute(self, job: HashJob) -> None:
        self._member.later(self._delay, partial(self._hash, job))

    def _hash(self, job: HashJob) -> None:
        steps = hash_state(job.state)
        try:
            while True:
                next(steps)
        except StopIteration as end:
            self._comparison.hashed(job, end.value, self._member.clock.read())

    def stop(self, reason: str) -> None:
        self.stopped(self._member, reason)

    def raise_alarm(self) -> None:
        self.alarmed(self._member, "no majority agrees")
