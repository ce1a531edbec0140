"""A scenario in which several members lose their disks and are added again under their old ids, repeatedly.

The log contains earlier configurations with the same ids. A member that begins anew receives the front of the log
first, and must not take its predecessor's vote for its own: several such members could elect one another without the
entries that were committed since. So a leader's followers are removed, wiped, added again and get the whole log, once
or twice. The last time, each is cut off from the leader as soon as its log names its predecessor as a voter; then the
leader is switched off for a while.
"""

from collections.abc import Sequence
from functools import partial

from tests.harness.simulation.checks import Checks
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member
from tests.harness.simulation.membership_steps import add, give_empty_disk, leader_to_ask, remove
from tests.harness.simulation.plan import Fault

_OFTEN = 0.005
"""Time between two checks for a condition that does not last, in units of the plan's step."""


def readd_members(context: FaultContext, checks: Checks) -> None:
    """Begin the scenario, if there is a leader with followers."""
    leader, rng = leader_to_ask(context, checks), context.rng
    if leader is None:
        return
    others = [member for member in context.members.values() if member is not leader]
    # The other members are no majority.
    victims = rng.sample(others, rng.randrange(len(context.members) // 2 + 1, len(others) + 1))
    context.say(
        Fault.READDED_MEMBERS, f"{', '.join(m.name for m in victims)} lose their disks, and come back to {leader.name}"
    )
    _Scenario(context, checks, leader, victims, rng.choice([1, 1, 2])).begin()


class _Scenario:
    """Ends when a step fails: other faults, or another leader, may get in its way."""

    def __init__(
        self, context: FaultContext, checks: Checks, leader: Member, victims: Sequence[Member], rounds: int
    ) -> None:
        self._context = context
        self._checks = checks
        self._leader = leader
        self._victims = victims
        self._rounds_left = rounds
        """How often the members still get the whole log before the last time."""
        self._cut_off: set[int] = set()

    def begin(self) -> None:
        """Remove all victims and wipe their disks."""
        self._context.keep_quiet(4)
        self._remove(list(self._victims))

    def _remove(self, left: list[Member]) -> None:
        if not left:
            self._add(list(self._victims))
            return
        victim, *rest = left
        if victim.id in self._checks.configuration.members:
            remove(self._context, self._leader, victim, self._wipe_and_go_on, victim, rest)
        else:
            self._wipe_and_go_on(victim, rest)

    def _wipe_and_go_on(self, victim: Member, rest: list[Member]) -> None:
        give_empty_disk(victim)
        self._remove(rest)

    def _add(self, left: list[Member]) -> None:
        if left:
            victim, *rest = left
            add(self._context, self._leader, victim, self._bring_up_and_go_on, victim, rest)
        elif self._rounds_left:
            self._rounds_left -= 1
            ids = {victim.id for victim in self._victims}
            self._context.keep_quiet(10)
            # Leave time for clients to write something.
            until_then = 0.5 + self._context.rng.random()
            again = partial(self._context.in_steps, until_then, self.begin)
            self._context.as_soon_as(lambda: ids <= self._checks.configuration.voters, again, within=8.0)
        else:
            self._last_round()

    def _bring_up_and_go_on(self, victim: Member, rest: list[Member]) -> None:
        if not self._rounds_left:
            self._separate(victim)
        victim.switch_on()
        self._add(rest)

    def _last_round(self) -> None:
        """Let each get the log until that names it. When all have got so far, switch the leader off."""
        self._context.world.tell(
            "faults", f"{self._leader.name} will be switched off when the others know their predecessors"
        )
        self._context.keep_quiet(10)
        for victim in self._victims:
            self._let_in(victim)
            self._context.as_soon_as(partial(self._is_named, victim), self._enough_of, victim, within=3.0, every=_OFTEN)
        self._context.in_steps(9, self._context.heal)

    def _is_named(self, victim: Member) -> bool:
        """Whether its log names it as a voter."""
        return victim.replica is not None and victim.id in victim.replica.raft.configuration.voters

    def _enough_of(self, victim: Member) -> None:
        self._separate(victim)
        self._cut_off.add(victim.id)
        if len(self._cut_off) == len(self._victims):
            self._context.world.count("membership", "all know their predecessors")
            self._leader.switch_off(power_lost=self._context.rng.random() < 0.3)
            self._context.in_steps(3 + 3 * self._context.rng.random(), self._back)

    def _back(self) -> None:
        self._leader.switch_on()
        self._context.heal()

    # ---- small things ------------------------------------------------------------------------------------------------

    def _separate(self, victim: Member) -> None:
        self._context.network.cut(self._leader.name, victim.name)
        self._context.network.cut(victim.name, self._leader.name)

    def _let_in(self, victim: Member) -> None:
        self._context.network.heal_link(self._leader.name, victim.name)
        self._context.network.heal_link(victim.name, self._leader.name)
