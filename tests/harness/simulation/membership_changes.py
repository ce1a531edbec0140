"""An operator who changes the membership during all other faults.

Besides its founding members a run may have *spares*: machines that are off until they are added. The operator adds
spares, removes members (the leader too), replaces one by another, moves one to another address, and adds removed
members again, mostly with an empty disk. Each request goes to the present leader. What became of a pending one is
read from the committed configuration, as with `MEMBERS`.

A disk is wiped only where that is safe: when the machine is off and its removal has been committed. It then comes back
as another member under the same id. At least two members stay.
"""

from collections.abc import Callable

from raftkv.core.raft.configuration import Add, Change, Remove
from raftkv.core.raft.types import Configuration
from raftkv.core.replica.inputs import Applied, Outcome
from tests.harness.simulation.checks import Checks
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member
from tests.harness.simulation.membership_steps import may_have_been_added
from tests.harness.simulation.plan import Fault

_MEMBERS_MAX = 7


class Operator:
    """Adds, removes and replaces members."""

    def __init__(self, context: FaultContext, checks: Checks) -> None:
        self._context = context
        self._checks = checks
        self._rng = context.world.random("operator")
        self._moves = 0
        self._asked = False
        """Whether a request is pending."""

    @property
    def _committed(self) -> Configuration:
        return self._checks.configuration

    def inject(self) -> None:
        """Begin a change, if there is a leader to ask."""
        self._switch_off()
        leader = self._context.leader()
        if leader is None or self._asked:
            return
        self._rng.choice(self._deeds())(leader)

    def _deeds(self) -> list[Callable[[Member], None]]:
        few = len(self._committed.members) <= 2
        many = len(self._committed.members) >= _MEMBERS_MAX or not self._spares()
        deeds: list[Callable[[Member], None]] = [self._move]
        if not few:
            deeds += [self._remove, self._remove, self._remove_leader]
        if not many:
            deeds += [self._add, self._add, self._replace]
        return deeds

    def _spares(self) -> list[Member]:
        """The machines that are no members, by what is committed and by any member's log."""
        known = self._checks.perhaps_members()
        return [member for member in self._context.members.values() if member.id not in known]

    # ---- deeds -------------------------------------------------------------------------------------------------------

    def _add(self, leader: Member) -> None:
        spares = self._spares()
        if spares:
            self._add_one(leader, self._rng.choice(spares))

    def _add_one(self, leader: Member, spare: Member) -> None:
        # It may have been a member. Then it may lose its promises, since its removal is committed.
        if not spare.is_up and spare.has_data and self._rng.random() < 0.7:
            self._wipe(spare)

        def added(outcome: Outcome) -> None:
            if may_have_been_added(outcome):
                self._bring_up(spare)

        self._ask(leader, Add(spare.id, f"address of {spare.name}"), f"adds {spare.name}", added)

    def _wipe(self, member: Member) -> None:
        self._context.world.tell("operator", f"gives {member.name} an empty disk")
        member.wipe()

    def _bring_up(self, spare: Member) -> None:
        spare.is_wanted = True
        if self._context.is_over:  # what is to happen later does not happen any more
            spare.start()
        self._context.in_steps(0.5 * self._rng.random(), spare.start)
        if self._rng.random() < 0.3:  # a newcomer that dies on its way
            self._context.in_steps(0.5 + 2 * self._rng.random(), spare.crash, self._rng.random() < 0.5)

    def _remove(self, leader: Member) -> None:
        others = sorted(self._committed.members - {leader.id})
        if others:
            self._remove_one(leader, self._context.members[self._rng.choice(others)])

    def _remove_leader(self, leader: Member) -> None:
        self._context.world.count("membership", "removals of the leader asked for")
        self._remove_one(leader, leader)

    def _remove_one(self, leader: Member, member: Member) -> None:
        self._ask(leader, Remove(member.id), f"removes {member.name}", lambda _: None)

    def _replace(self, leader: Member) -> None:
        """Add one member, and then remove another."""
        self._add(leader)
        self._context.in_steps(3 + 5 * self._rng.random(), self._remove_later)

    def _remove_later(self) -> None:
        leader = self._context.leader()
        if leader is not None and len(self._committed.members) > 2 and not self._asked:
            self._remove(leader)

    def _move(self, leader: Member) -> None:
        self._moves += 1
        member = self._context.members[self._rng.choice(sorted(self._committed.members))]
        change = Add(member.id, f"address {self._moves} of {member.name}")
        self._ask(leader, change, f"moves {member.name}", lambda _: None)

    def _ask(self, leader: Member, change: Change, what: str, on_response: Callable[[Outcome], None]) -> None:
        self._context.say(Fault.MEMBERSHIP, f"the operator {what}, at {leader.name}")
        self._asked = True

        def take(outcome: Outcome) -> None:
            self._asked = False
            kind = what.split()[0]
            done = "done" if isinstance(outcome, Applied) else type(outcome).__name__.lower()
            self._context.world.count("membership", f"{kind}: {done}")
            self._context.world.tell("operator", f"{what}: {done}")
            on_response(outcome)

        leader.change_configuration(change, take)

    # ---- who has been removed ----------------------------------------------------------------------------------------

    def _switch_off(self) -> None:
        """Switch off some of the removed members, whether they know of their removal or not."""
        for member in self._spares():
            if member.is_up and member.is_wanted and self._rng.random() < 0.3:
                self._context.world.tell("operator", f"switches {member.name} off, which has been removed")
                member.switch_off(power_lost=False)

    def end(self) -> None:
        """Start every machine that may belong to the cluster."""
        for member in self._checks.perhaps_members():
            self._context.members[member].is_wanted = True
