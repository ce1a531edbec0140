"""One run of the simulator.

A seed gives a plan, and the plan a world with members, clients, a network and disks. For a while faults happen and
clients work, and invariants are checked at every step. Then all faults end, and within a bounded time the cluster must
recover: a leader serves, all operations get a response, and all members are equal. Slow links and disks may stay.
Finally the clients' history must be linearizable.
"""

import math
import signal
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from raftkv.core.raft.types import Configuration, payload_bytes
from tests.harness.linearizability.checker import check
from tests.harness.linearizability.history import Recorder
from tests.harness.simulation.aftermath import Aftermath
from tests.harness.simulation.backups import Backups
from tests.harness.simulation.checks import Checks
from tests.harness.simulation.clients import Client, all_done
from tests.harness.simulation.clones import CLONE
from tests.harness.simulation.comparisons import Comparer
from tests.harness.simulation.earlier_release import write_earlier_logs
from tests.harness.simulation.etcd.service import virtual_time
from tests.harness.simulation.etcd.traffic import Traffic
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.fault_injector import FaultInjector
from tests.harness.simulation.founding import has_founding, simulate_founding
from tests.harness.simulation.member import Member
from tests.harness.simulation.network import Network
from tests.harness.simulation.plan import Fault, Plan, draw
from tests.harness.simulation.programs.machines import Machines
from tests.harness.simulation.programs.surroundings import client_surroundings
from tests.harness.simulation.sickness import Sickness
from tests.harness.simulation.world import Violation, World

REST_STEPS = 60
"""In how many steps the cluster must recover after the last fault. Ten are usual: election timeouts and leases take up
to five steps, and a new leader waits for the old lease."""

_MOST_EVENTS_WITH_FAULTS = 20_000
"""Faults end early in a run with more events, since several short runs find more than a long one."""

_CPU_SECONDS = 120.0
"""The limit for a run. A second or two are usual."""


@dataclass(frozen=True, slots=True)
class Report:
    """The result of a run."""

    seed: int
    violation: str
    """Empty: none."""
    events: int
    seconds: float
    """In virtual time."""
    counts: Counter[tuple[str, str]]
    cpu_seconds: float
    """The CPU time that the run took."""


class Simulation:
    @staticmethod
    def plan_of(seed: int) -> Plan:
        return draw(seed)

    def __init__(self, plan: Plan, write: Callable[[str], None] | None = None) -> None:
        self.plan = plan
        self.world = world = World(plan.seed, write)
        self.recorder = Recorder(clock=lambda: world.now)
        names = [f"n{member}" for member in plan.members]
        copies = [CLONE] if plan.has(Fault.CLONE) else []
        self.network = Network(world, plan, names, [*(client.name for client in plan.clients), *plan.programs, *copies])
        self.checks = Checks(world, trusts_clocks=not (plan.drift_violated or plan.insists_on_leases))
        self.checks.configuration = Configuration(frozenset(plan.founding_members))
        self.members = {id: Member(world, self.network, self.checks, plan, id) for id in plan.members}
        self.clients = [Client(world, self.network, plan, own, self.recorder) for own in plan.clients]
        self.etcd = Traffic(world, self.network, self.members, self.checks, plan) if plan.has_etcd_clients else None
        self.machines = Machines(world, self.network, self.members, self.checks, plan) if plan.programs else None
        self.backups = Backups(world, self.members, self.checks, plan)
        self._context = FaultContext(world, self.network, self.members, self.clients, plan)
        self.faults = FaultInjector(self._context, self.checks)
        self._aftermath: Aftermath | None = None
        self.checks.broke_promise = self._expect_loss
        for member in self.members.values():
            member.starter.members = self.members
            if plan.has(Fault.ROLLBACK):
                member.comparer = Comparer(member, self.members, world, self.network, plan)

    def run(self) -> None:
        """Run to the end. Raises Violation."""
        with virtual_time(self.world), client_surroundings(self.world):
            try:
                self._run()
            finally:
                if self.machines is not None:
                    self.machines.end()

    def _run(self) -> None:
        self._start_founders(but=self.plan.late_founder)
        self.faults.begin()
        self.backups.begin()
        while self.world.now < self.plan.fault_seconds and self.world.events < _MOST_EVENTS_WITH_FAULTS:
            self.world.run(self.world.now + self.plan.step)
            if self._aftermath is not None:
                self.world.run(self.world.now + 4 * self.plan.step)  # for writes that contradict the lost ones
                break
        self.faults.end()
        self.backups.end()
        if self.plan.lasting:
            self._check_progress()
        sickness = Sickness(self._context, self._belonging) if self.plan.has_sickness and self._is_healed() else None
        if sickness is not None:
            sickness.grow_and_end()
        for client in self.clients:
            client.finish()
        if self.etcd is not None:
            self.etcd.finish()
        if self.machines is not None:
            self.machines.finish()
        self._come_to_rest()
        if sickness is not None:
            sickness.check_failover()
            self._come_to_rest()
        if self._aftermath is not None:
            self._aftermath.settle()
            return
        for member in self._belonging():
            assert member.replica is not None
            self.checks.compare(member.id, member.replica.machine)
        self._check_history()

    def _start_founders(self, but: int) -> None:
        if self.plan.is_upgraded:
            write_earlier_logs(self.world, self.members, self.checks, self.plan)
        for founder in self.plan.founding_members:
            if founder != but:
                self.members[founder].start()

    def _expect_loss(self, what: str) -> None:
        if self._aftermath is None:
            self.world.tell("checks", f"after its rollback, {what}: acknowledged writes may get lost")
            self.backups.end()
            self._aftermath = Aftermath(self._context, self.checks)

    def _check_progress(self) -> None:
        """Under lasting conditions and load, a leader has to emerge in bounded time, and to stay."""
        step = self.plan.step
        leadership, since = None, self.world.now
        # The first leader may have been elected with timeouts that were too short.
        deadline = since + 2 * REST_STEPS * step
        while self._aftermath is None and (leadership is None or self.world.now < since + REST_STEPS * step):
            self.world.run(self.world.now + step)
            statuses = [member.replica.status() for member in self._belonging() if member.replica is not None]
            present = max(((status.term, status.leader_id) for status in statuses if status.serving), default=None)
            if present is None or present != leadership:
                leadership, since = present, self.world.now
            if since > deadline:
                raise Violation(f"no stable leader under {self.plan.lasting}: {self._describe()}")

    def _is_healed(self) -> bool:
        """Wait a while until all members run and have their votes. `_come_to_rest` reports it if they never do."""
        for _ in range(REST_STEPS):
            self.world.run(self.world.now + self.plan.step)
            statuses = [member.replica.status() if member.replica else None for member in self._belonging()]
            if self._aftermath is None and self._has_settled_members() and all(s and s.has_vote for s in statuses):
                return True
        return False

    def _has_settled_members(self) -> bool:
        configuration = self.checks.configuration
        return (
            not configuration.learners
            and self.checks.is_healed()
            and self.checks.perhaps_members() == configuration.members
        )

    def _come_to_rest(self) -> None:
        step = self.plan.step
        lacking, deadline = math.inf, 0.0
        while self._aftermath is None and not self._is_at_rest():
            if self._lacking() < lacking:  # it takes its time, an entry a message and an operation a call at worst
                lacking, deadline = self._lacking(), self.world.now + REST_STEPS * step + self._transmission_time()
            if self.world.now >= deadline:
                raise Violation(
                    f"not recovered within {REST_STEPS * step:g} s after the last fault: {self._describe()}"
                )
            self.world.run(self.world.now + step / 10)

    def _transmission_time(self) -> float:
        """How long a thin link needs to carry, once, the entries that the last member lacks. They may all be in one
        request, so that no progress shows meanwhile."""
        if not self.plan.lasting:
            return 0.0
        applied = min(member.replica.machine.applied_index if member.replica else 0 for member in self._belonging())
        return self.plan.lasting.byte_time * payload_bytes(self.checks.committed[applied:])

    def _lacking(self) -> int:
        """How many entries are not applied yet, operations not completed, and programs not done."""
        applied = [member.replica.machine.applied_index if member.replica else 0 for member in self._belonging()]
        entries = len(self.checks.committed) * len(applied) - sum(applied)
        programs = len(self.machines.waiting) if self.machines else 0
        return entries + sum(client.left for client in self.clients) + programs

    def _is_at_rest(self) -> bool:
        bootstrap = self._belonging()
        statuses = [member.replica.status() for member in bootstrap if member.replica is not None]
        return (
            all_done(self.clients)
            and not (self.etcd and self.etcd.waiting)
            and not (self.machines and self.machines.waiting)
            and self._has_settled_members()
            and len(statuses) == len(bootstrap)
            and len({status.applied_index for status in statuses}) == 1
            and all(status.last_log_index == status.applied_index for status in statuses)
            and any(status.serving for status in statuses)
            and not any(member.has_callers for member in bootstrap)  # others may never hear who leads
        )

    def _belonging(self) -> list[Member]:
        """The members of the last committed configuration. Others may be off, or not know it."""
        return [self.members[member] for member in sorted(self.checks.configuration.members)]

    def _describe(self) -> str:
        members = [f"{m.name} {m.replica.status() if m.replica else m.state}" for m in self.members.values()]
        waiting = [client.plan.name for client in self.clients if not client.is_done]
        waiting += self.etcd.waiting if self.etcd else []
        waiting += self.machines.waiting if self.machines else []
        return "; ".join(members) + f"; clients that wait: {', '.join(waiting) or 'none'}"

    def _check_history(self) -> None:
        history = self.recorder.history() + (self.etcd.history() if self.etcd else [])
        self.world.count("client outcomes", "operations in all", len(history))
        verdict = check(history)
        if not verdict.linearizable:
            for violation in verdict.violations:
                for line in str(violation).splitlines():
                    self.world.tell("history", line)
            found = verdict.violations[0] if verdict.violations else verdict  # which says what was not decided
            raise Violation(str(found).splitlines()[0])


def trace_of(plan: Plan) -> str:
    """Run the plan, and return the lines of its trace. Raises Violation."""
    lines: list[str] = []
    Simulation(plan, lines.append).run()
    return "\n".join(lines)


@contextmanager
def _bounded() -> Iterator[None]:
    """Raise Violation when the run takes far too long to compute: an endless loop within one event adds no events that
    could be counted. Only this process's own time counts, so that a busy machine makes no difference."""

    def give_up(*_: object) -> None:
        raise Violation(f"no end within {_CPU_SECONDS:g} s of computing: something goes round in circles")

    before = signal.signal(signal.SIGPROF, give_up)
    signal.setitimer(signal.ITIMER_PROF, _CPU_SECONDS)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0.0)
        signal.signal(signal.SIGPROF, before)


def simulate(
    seed: int,
    write: Callable[[str], None] | None = None,
    prepared: Callable[[Simulation], None] = lambda simulation: None,
    kind: type[Simulation] = Simulation,
) -> Report:
    """Run a seed; `write` takes the lines of its trace. `prepared` is called before the run begins."""
    started = time.process_time()
    plan = kind.plan_of(seed)
    simulation = kind(plan, write)
    world, violation = simulation.world, ""
    prepared(simulation)
    world.tell("plan", plan.describe())
    try:
        with _bounded():
            simulation.run()
            if kind is Simulation and has_founding(seed):
                afterwards = World(seed, write)
                afterwards.now, afterwards.counts = world.now, world.counts
                with virtual_time(world):
                    simulate_founding(afterwards)
    except Violation as found:
        violation = str(found)
    except Exception as error:  # a bug can also break the checks; the report must name the seed
        where = traceback.extract_tb(error.__traceback__)[-1]
        place = f"{where.filename.rsplit('/', 1)[-1]}, line {where.lineno}, {where.name}"
        violation = f"the simulator itself fails: {type(error).__name__} in {place}: {error}"
    if violation:
        world.tell("VIOLATION", violation)
    return Report(seed, violation, world.events, world.now, world.counts, time.process_time() - started)
