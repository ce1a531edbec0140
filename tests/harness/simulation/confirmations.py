"""The links on which a simulated leader gets its reads confirmed. The real `ConfirmationTracker` makes all decisions.

Questions and responses are packets, so they are lost, delayed, repeated and replayed like all others.
"""

import math
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from raftkv.core.replica.confirmation_tracker import ConfirmationTracker
from tests.harness.simulation.calls import Question, Reply
from tests.harness.simulation.network import Network
from tests.harness.simulation.plan import Plan
from tests.harness.simulation.world import World

if TYPE_CHECKING:
    from tests.harness.simulation.member import Member

type Confirmed = Callable[[int], None]
"""Goes on with a read, given its `Query.confirmed_in`."""


class Confirmations:
    """Both ends of the links, in one process of a member."""

    def __init__(self, member: Member, world: World, network: Network, plan: Plan) -> None:
        assert member.replica is not None
        self._member = member
        self._replica = member.replica
        self._raft = member.replica.raft
        self._world = world
        self._network = network
        self._plan = plan
        rng = world.random(f"{member.process.decode()}/confirmations")
        self._has_links = rng.random() < 0.9
        """If not, it is like a node on grpcio: it neither asks nor responds."""
        # A node's connections end with its process, but here the responses to an earlier one can still arrive.
        self._tracker: ConfirmationTracker[Confirmed] = ConfirmationTracker(
            self._raft, self._ask, last_number=rng.getrandbits(40)
        )
        self._links: set[int] = set()
        """The peers to which it is connected, or connecting."""
        self._wake_at = math.inf

    def wait(self, confirmed: Confirmed) -> bool:
        """Call `confirmed` later, unless this returns False: the read needs no confirmation, or can't get one."""
        quorum, lease = self._raft.read_quorum, self._raft.lease
        has_lease = lease is not None and lease.is_valid(self._member.clock.read(), self._raft.wall_time)
        if not self._has_links or quorum is None or has_lease:
            return False
        for peer in sorted(quorum.voters.keys() - self._links):
            self._links.add(peer)
            self._member.later(self._plan.network_delay, partial(self._tracker.connected, peer))
        if not self._tracker.add(confirmed):
            return False
        self._set_timer()
        return True

    def receive(self, source: str, packet: Question | Reply) -> None:
        if isinstance(packet, Reply):
            self._tracker.receive(packet.sender, packet.number, packet.confirmation)
            self._set_timer()
        elif self._has_links:
            reply = Reply(self._member.id, packet.number, self._raft.confirmation())
            self._network.send(self._member.name, source, reply)

    def lost(self, question: Question) -> None:
        self._links.discard(question.recipient)
        self._tracker.disconnected(question.recipient)
        self._set_timer()

    def _ask(self, peer: int, number: int) -> None:
        self._network.send(self._member.name, f"n{peer}", Question(peer, number))

    def _set_timer(self) -> None:
        wake_at = max(self._member.clock.true_time(self._tracker.deadline()), self._world.now)
        if wake_at < self._wake_at:
            self._wake_at = wake_at
            self._world.at(wake_at, self._wake, wake_at)

    def _wake(self, wake_at: float) -> None:
        self._world.nothing_happened()
        if wake_at == self._wake_at and self._member.replica is self._replica:
            self._member.later(0.0, self._advance)

    def _advance(self) -> None:
        self._wake_at = math.inf
        for reads, term in self._tracker.advance(self._member.clock.read()):
            self._member.count("messages", "questions that a quorum confirms" if term else "questions that fail")
            for confirmed in reads:
                self._member.later(0.0, partial(confirmed, term))
        self._set_timer()
