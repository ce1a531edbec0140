"""A scenario in which a member that was replaced comes back with its old disk.

A member is removed, gets an empty disk and is added again, as an operator may do. Then a minority is switched off, so
that the new disk is needed for a majority. Finally the members with the latest entries are switched off, and the member
is started with its *old* disk. If the others take that for the new one, its vote can elect a leader that lacks
acknowledged entries, or its acknowledgements can commit entries that the new disk lacks.

At the end each member has the disk with which it belongs to the cluster.
"""

from collections.abc import Sequence

from tests.harness.simulation.checks import Checks
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member
from tests.harness.simulation.membership_steps import add, give_empty_disk, leader_to_ask, remove
from tests.harness.simulation.plan import Fault


def return_old_disk(context: FaultContext, checks: Checks) -> None:
    """Begin the scenario, if there is a leader and enough other voters."""
    leader, voters = leader_to_ask(context, checks), checks.configuration.voters
    if leader is None or leader.id not in voters or len(voters) < 3:
        return
    victim = context.members[context.rng.choice(sorted(voters - {leader.id}))]
    context.say(Fault.OLD_DISK, f"{victim.name} is replaced, and its old disk will come back")
    _Scenario(context, checks, leader, victim).begin()


class _Scenario:
    """Ends when a step fails: other faults, or another leader, may get in its way."""

    def __init__(self, context: FaultContext, checks: Checks, leader: Member, victim: Member) -> None:
        self._context = context
        self._checks = checks
        self._leader = leader
        self._victim = victim
        self._with: list[Member] = []
        """The members that have what was written while the others were off."""
        self._without: list[Member] = []

    def begin(self) -> None:
        self._context.keep_quiet(8)
        remove(self._context, self._leader, self._victim, self._replace)

    def _replace(self) -> None:
        give_empty_disk(self._victim)
        add(self._context, self._leader, self._victim, self._bring_up)

    def _bring_up(self) -> None:
        self._victim.switch_on()
        self._context.as_soon_as(self._all_know, self._others_go, within=8.0)

    def _all_know(self) -> bool:
        """Whether the member with the new disk has its vote by every member's configuration."""
        disk = self._checks.configuration.incarnation_of(self._victim.id)
        members = [self._context.members[id] for id in self._checks.configuration.members]
        return disk != b"" and all(
            m.replica is not None and m.replica.raft.configuration.incarnation_of(self._victim.id) == disk
            for m in members
        )

    def _others_go(self) -> None:
        """Switch off as many as a majority can do without, but neither the leader nor the new member."""
        self._context.keep_quiet(14)
        voters = self._checks.configuration.voters
        others = [self._context.members[id] for id in sorted(voters - {self._leader.id, self._victim.id})]
        few = (len(voters) - 1) // 2
        self._without, self._with = others[:few], [self._leader, *others[few:]]
        self._switch_off(self._without)
        before = len(self._checks.committed)
        self._context.as_soon_as(lambda: len(self._checks.committed) > before + 2, self._exchange, within=4.0)
        self._context.in_steps(13, self._end)  # also if nothing is written meanwhile

    def _exchange(self) -> None:
        """Switch off the members with the latest entries, and start the old disk with the others."""
        old_disk = self._victim.old_disk
        if old_disk is None or not self._context.can_spare(self._victim):
            return
        self._context.world.count("membership", "old disks came back")
        self._switch_off([*self._with, self._victim])
        self._victim.put_in_disk(old_disk)
        self._switch_on([*self._without, self._victim])
        self._context.in_steps(3 + 3 * self._context.rng.random(), self._others_return)

    def _others_return(self) -> None:
        """Switch the members with the latest entries on again, sometimes instead of the others: one of them may lead
        with acknowledgements of the old disk."""
        if self._context.rng.random() < 0.5:
            self._switch_off(self._without)
        self._switch_on(self._with)
        self._context.in_steps(1 + 2 * self._context.rng.random(), self._end)

    def _end(self) -> None:
        self._victim.put_in_its_disk()
        self._switch_on([*self._with, *self._without, self._victim])

    # ---- small things ------------------------------------------------------------------------------------------------

    def _switch_on(self, members: Sequence[Member]) -> None:
        for member in members:
            member.switch_on()

    def _switch_off(self, members: Sequence[Member]) -> None:
        for member in members:
            member.switch_off(power_lost=self._context.rng.random() < 0.2)
