"""Liveness mode, as in TigerBeetle's simulator: an intact majority has to serve while all else stays broken for ever.

At a random moment after the first write, a smallest majority with intact disks becomes the *core*. Its faults end. Each
other member stays down, paused or half connected, loses its large packets, or is behind a firewall. A leader then has
to emerge, to stay, and to serve all clients, unless an `Excuse` applies. That leader may be a half connected member
that still has a quorum.

Some runs have a rolling upgrade first, after which the leader must accept the new version's operations. In half of the
runs the members have priorities (priorities.py), and odd seeds add a cluster in which a member has a backlog
(backlogs.py). This mode has no clients of etcd's API, locks or queues.
"""

from collections.abc import Callable, Collection
from dataclasses import replace
from enum import StrEnum

from raftkv.core.raft.types import NO_INCARNATION
from tests.harness.simulation.backlogs import BacklogSimulation
from tests.harness.simulation.clients import all_done
from tests.harness.simulation.member import Member, State
from tests.harness.simulation.network import Firewall
from tests.harness.simulation.observed_members import incarnation_of, is_majority
from tests.harness.simulation.plan import Fault, Plan, draw
from tests.harness.simulation.priorities import check_settling, with_priorities
from tests.harness.simulation.rolling_upgrade import RollingUpgrade
from tests.harness.simulation.simulation import REST_STEPS, Simulation
from tests.harness.simulation.world import Violation

_STABLE_STEPS = 12
"""For how long a leader has to stay. Each member's election timer would run out at least twice in this time."""
_STALL_STEPS = 600
"""The time for stalled leaders to step down. Earlier stalls may have doubled it several times."""
_MOST_EVENTS_WITH_FAULTS = 4_000


class Excuse(StrEnum):
    """Where safety forbids progress. docs/operating/troubleshooting.md has the same list."""

    LATE_FOUNDER = "a founder that was silent before the first write has no vote yet"
    LOST_DATA = "a member that has lost data has no vote yet"
    CHANGED_VOTERS = "the voters have changed, and the core is no majority of the new ones"
    ROLLBACK = "a directory that was put back has lost a write"


class LivenessSimulation(Simulation):
    @staticmethod
    def plan_of(seed: int) -> Plan:
        """With two unhurried clients, which keeps a run cheap, and with sessions that outlast slow links."""
        plan = with_priorities(draw(seed, has_users=False), seed)
        clients = tuple(replace(client, pace=plan.step / 2) for client in plan.clients[:2])
        settings = replace(plan.settings, max_sessions=100, session_timeout_ms=600_000)
        return replace(plan, clients=clients, settings=settings, has_etcd_clients=False, programs=(), has_groups=False)

    def __init__(self, plan: Plan, write: Callable[[str], None] | None = None) -> None:
        super().__init__(plan, write)
        self._write = write

    def run(self) -> None:
        """For odd seeds a second cluster follows, in which a member has a backlog."""
        super().run()
        if self.plan.seed % 2:
            second = BacklogSimulation(BacklogSimulation.plan_of(self.plan.seed), self._write)
            second.world.counts = self.world.counts
            second.world.tell("plan", second.plan.describe())
            second.run()

    def _run(self) -> None:
        rng = self._rng = self.world.random("liveness")
        upgrade = RollingUpgrade(self._context) if rng.random() < 0.3 else None
        self._silent_founders: set[int] = set()
        self._run_to_first_write()
        if upgrade is not None:
            upgrade.run()
        end = self.world.now + rng.random() * rng.choice([0.0, self.plan.step, *2 * [self.plan.fault_seconds]])
        while self.world.now < end and self.world.events < _MOST_EVENTS_WITH_FAULTS and self._aftermath is None:
            self.world.run(min(end, self.world.now + self.plan.step))
        self.faults.end()
        core = self._draw_core()
        self.world.tell("faults", f"the core is {sorted(core)}")
        for member in self.members.values():
            if member.id not in core:
                self._break_for_ever(member)
        if leader := self._await_service():
            self.world.count("liveness", f"served by a leader {'in' if leader.id in core else 'outside'} the core")
            if upgrade is not None:
                upgrade.check(leader)
            if any(config.priority for config in self.plan.configs.values()) and not self._excuse(core):
                check_settling(self._context, set(filter(self._is_intact, core)))
        elif excuse := self._excuse(core):
            self.world.count("liveness", f"excused: {excuse}")
        else:
            raise Violation(f"the intact majority {sorted(core)} does not serve: {self._describe()}")
        if self._aftermath is None:
            self._check_history()

    # ---- until the first write ---------------------------------------------------------------------------------------

    def _run_to_first_write(self) -> None:
        """In half of the runs faults begin only afterwards, and a founder may start just as a leader is elected."""
        world, plan, rng = self.world, self.plan, self._rng
        is_calm = rng.random() < 0.5
        last = rng.choice([0, *plan.founding_members]) if is_calm and plan.founders > 2 else 0
        self._start_founders(but=last or plan.late_founder)
        if not is_calm:
            self.faults.begin()
        has_had_leader = False
        while not any(member.replica and member.replica.machine.revision for member in self.members.values()):
            if world.now > plan.fault_seconds and not self._context.is_over:
                self.faults.end()
            if world.now > plan.fault_seconds + 2 * REST_STEPS * plan.step:
                raise Violation(f"no first write: {self._describe()}")
            world.run(world.now + plan.step / 50)
            has_had_leader = has_had_leader or self._context.leader() is not None
            if has_had_leader:
                if last:
                    self.members[last].start()
                self._silent_founders |= {id for id in plan.founding_members if not self._responds(self.members[id])}
                if not is_calm and plan.has(Fault.STALL):
                    self._silent_founders |= {m.id for m in self.members.values() if m.busy_until > world.now}
        if is_calm:
            self.faults.begin()

    def _responds(self, member: Member) -> bool:
        """Whether any leader would hear this member within an election timeout."""
        links = [link for ends, link in self.network.links.items() if link.between_members and member.name in ends]
        return member.state is State.RUNNING and not any(
            link.is_cut or link.is_clogged or link.drop or link.slow > self.plan.step / 5 for link in links
        )

    # ---- the core and the others -------------------------------------------------------------------------------------

    def _draw_core(self) -> set[int]:
        """Leave members out while the rest is a majority: first those that are not intact, then often the leader."""
        order = self._rng.sample(sorted(self.members), len(self.members))
        victim = self._context.victim().id
        core = set(order)
        for id in sorted(order, key=lambda id: (self._is_intact(id), id != victim)):
            if self._is_majority(core - {id}):
                core.remove(id)
        return core

    def _is_majority(self, members: Collection[int]) -> bool:
        return all(is_majority(configuration.voters, members) for configuration in self.checks.configurations())

    def _is_intact(self, id: int) -> bool:
        """Whether it has lost no data, or has been repaired since. It need not have got its first vote."""
        view = self.checks.view(id)
        own = {incarnation_of(id, view.disk), *(() if view.disk else (b"", NO_INCARNATION))}
        is_own = all(each.incarnation_of(id) in own for each in self.checks.configurations() if id in each.voters)
        return is_own and not (self.members[id].is_harmed or view.is_behind_itself)

    def _break_for_ever(self, member: Member) -> None:
        rng = self._rng
        fate = rng.choice(["down", "down", "paused", "deaf", "mute", "without some peers", "without some directions"])
        if self.plan.has(Fault.WRONG_MTU) and rng.random() < 0.8:
            fate = "behind a wrong MTU"
            self.network.set_mtu([member.name], self.network.members, self._context.draw_mtu())
        if self.plan.has(Fault.FIREWALL) and rng.random() < 0.8:
            fate = "behind a firewall"
            self.network.set_firewalls([member.name], rng.choice([*Firewall]))
        self.world.tell("faults", f"{member.name} stays {fate}")
        self.world.count("liveness", f"members that stay {fate}")
        if fate == "down":
            member.switch_off(power_lost=rng.random() < 0.5)
        elif fate == "paused":
            member.pause()
        for other in self.network.members:
            lacks_peer = fate == "without some peers" and rng.random() < 0.5
            for ends, lost_if in (((other, member.name), "deaf"), ((member.name, other), "mute")):
                if lacks_peer or fate == lost_if or (fate == "without some directions" and rng.random() < 0.5):
                    self.network.cut(*ends)

    # ---- the verdict -------------------------------------------------------------------------------------------------

    def _await_service(self) -> Member | None:
        """The leader, once it has stayed for a while, and all clients have then written and read each key."""
        world, step = self.world, self.plan.step
        term, since, is_finishing = 0, world.now, False
        deadline = world.now + REST_STEPS * step * (6 if self.plan.lasting else 2)
        if self.plan.has(Fault.WRONG_MTU) or self.plan.has(Fault.FIREWALL):
            deadline += _STALL_STEPS * step
        while world.now < deadline and self._aftermath is None:
            world.run(world.now + step)
            leader = self._context.leader()
            present = leader.status().term if leader and leader.status().serving and not leader.is_paused else 0
            if not present or present != term:
                term, since = present, world.now
            elif world.now >= since + _STABLE_STEPS * step:
                if not is_finishing:
                    is_finishing = True
                    for client in self.clients:
                        client.finish()
                elif all_done(self.clients):
                    return leader
        return None

    def _excuse(self, core: set[int]) -> Excuse | None:
        if self._aftermath is not None:
            return Excuse.ROLLBACK
        if not self._is_majority(core):
            return Excuse.CHANGED_VOTERS
        intact = set(filter(self._is_intact, core))
        if not self._is_majority(intact):
            return Excuse.LOST_DATA
        late = {id for id in self._silent_founders if self.checks.configuration.incarnation_of(id) == NO_INCARNATION}
        # The log of an earlier release names no directories, so there an empty founder counts as wiped.
        empty = {id for id in intact if self.plan.is_upgraded and not self.checks.view(id).durable}
        return None if self._is_majority(intact - late - empty) else Excuse.LATE_FOUNDER
