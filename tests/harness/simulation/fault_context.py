"""What the fault injector and the scenarios share: members, network, time, and ways to undo faults.

Once faults are over, actions that were scheduled for later do nothing, and crashed processes start again at once.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from tests.harness.simulation.clients import Client
from tests.harness.simulation.member import Member
from tests.harness.simulation.network import Network
from tests.harness.simulation.plan import Fault, Plan
from tests.harness.simulation.world import World


class FaultContext:
    def __init__(
        self, world: World, network: Network, members: Mapping[int, Member], clients: Sequence[Client], plan: Plan
    ) -> None:
        self.world = world
        self.network = network
        self.members = members
        self.clients = clients
        self.plan = plan
        self.step = plan.step
        self.rng = world.random("storm")
        self.is_over = False
        self.quiet_until = 0.0
        """The injector begins no fault before this time."""
        self.restart_soon = False
        """Whether crashed processes start again almost at once."""
        self.can_spare: Callable[[Member], bool] = lambda member: True
        """Whether a majority has its data even without this member."""
        for member in members.values():
            member.ended = self._restart_later

    def say(self, fault: Fault, text: str) -> None:
        """Count a fault, and write it into the trace."""
        self.world.count("faults", fault)
        self.world.tell("faults", text)

    # ---- who ---------------------------------------------------------------------------------------------------------

    def leader(self) -> Member | None:
        """The leader of the latest term, if any member leads."""
        leaders = [m for m in self.members.values() if m.replica is not None and m.replica.status().role == "leader"]
        return max(leaders, key=lambda m: m.replica.raft.current_term if m.replica else 0, default=None)

    def victim(self) -> Member:
        """The leader in half of the cases, otherwise any member."""
        leader = self.leader()
        if leader is not None and self.rng.random() < 0.5:
            return leader
        return self.rng.choice(list(self.members.values()))

    # ---- when --------------------------------------------------------------------------------------------------------

    def a_while(self) -> float:
        """A random duration, seconds."""
        return self.step * self.rng.choice([0.3, 1.0, 2.0, 5.0]) * (0.5 + self.rng.random())

    def later(self, action: Callable[..., object], *arguments: object) -> None:
        """Do something after a random time."""
        self._after(self.a_while(), action, arguments)

    def keep_quiet(self, steps: float) -> None:
        """Begin no fault for so many steps. One that is already scheduled still happens."""
        self.quiet_until = max(self.quiet_until, self.world.now + steps * self.step)

    def in_steps(self, steps: float, action: Callable[..., object], *arguments: object) -> None:
        """Do something after so many steps."""
        self._after(self.step * steps, action, arguments)

    def as_soon_as(
        self,
        condition: Callable[[], bool],
        action: Callable[..., object],
        *arguments: object,
        within: float,
        every: float = 0.1,
    ) -> None:
        """Do something once the condition holds, if it does within so many steps. The condition is checked `every` so
        many steps."""
        if condition():
            action(*arguments)
        elif within > 0:
            self.world.nothing_happened()
            again = partial(self.as_soon_as, within=within - every, every=every)
            self.in_steps(every, again, condition, action, *arguments)

    def _after(self, delay: float, action: Callable[..., object], arguments: tuple[object, ...]) -> None:
        self.world.after(delay, self._unless_over, action, arguments)

    def _unless_over(self, action: Callable[..., object], arguments: tuple[object, ...]) -> None:
        if not self.is_over:
            action(*arguments)

    # ---- what --------------------------------------------------------------------------------------------------------

    def cut_off(self, member: Member, share: float) -> None:
        """Let nothing pass from the member to a share of the others, and often nothing from them to it either."""
        for other in self.network.members:
            if other != member.name and self.rng.random() < share:
                self.network.cut(member.name, other)
                if self.rng.random() < 0.7:
                    self.network.cut(other, member.name)

    def draw_mtu(self) -> int:
        """No entry passes, or only single ones, or most requests."""
        return self.rng.choice([0, 0, 60, 150])

    def heal(self) -> None:
        """Restore all connections. Old messages may then be replayed."""
        self.world.tell("faults", "all links work again")
        self.network.heal()
        if self.plan.has(Fault.REPLAY):
            self.replay()

    def replay(self) -> None:
        """Replay old messages of a random link."""
        links = [link for link in self.network.links.values() if link.between_members]
        if links:
            link = self.rng.choice(links)
            self.say(Fault.REPLAY, f"replays {self.network.replay(link)} messages of {link.source}>{link.target}")

    def _restart_later(self, member: Member) -> None:
        """Start a process again that has ended."""
        if self.is_over:
            self.world.after(0.0, member.start)
        else:
            delay = self.a_while() * (0.01 if self.restart_soon else self.rng.choice([0.01, 0.1, 1.0]))
            self._after(delay, self._restart, (member, member.has_refused))

    def _restart(self, member: Member, from_copy: bool) -> None:
        if from_copy and not member.is_up:
            member.disk.restore()
            self.world.tell("faults", f"restores the intact data of {member.name}")
        member.start()
