"""The machines on which programs use the client library, and their faults."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from raftkv.core.state.auth.auth import Auth
from tests.harness.simulation.checks import Checks
from tests.harness.simulation.etcd.committed import REWRITTEN, CommittedChanges
from tests.harness.simulation.etcd.connections import Connections
from tests.harness.simulation.etcd.service import serve_etcd
from tests.harness.simulation.member import Member
from tests.harness.simulation.network import Network
from tests.harness.simulation.plan import Plan
from tests.harness.simulation.programs.cache import CACHE, CacheRules
from tests.harness.simulation.programs.everyday_rules import EXPIRING, EverydayRules
from tests.harness.simulation.programs.process import MachineClock, Process
from tests.harness.simulation.programs.rules import ELECTIONS, FENCED, LOCKS, Rules
from tests.harness.simulation.programs.users import entries_with_users
from tests.harness.simulation.programs.worker import Worker
from tests.harness.simulation.world import World

_DRIFT = 0.01
"""Of a client's clock, as raftkv/client/coordination/holds/leases.py assumes."""
_LONGEST_S = 10.0
"""Twice as long as the longest lease."""


class Machine:
    def __init__(
        self,
        name: str,
        connections: Connections,
        rules: Rules,
        everyday_rules: EverydayRules,
        auth: Callable[[], Auth] | None,
        members: Callable[[], Sequence[str]],
        pace: float,
    ) -> None:
        """`auth`: see `Worker.run`. `pace`: seconds between two faults, on average; 0: there are none."""
        self.name = name
        self._connections = connections
        self._world = connections.world
        self._rules, self._everyday_rules, self._auth = rules, everyday_rules, auth
        self._members = members
        self._pace = pace
        self._rng = rng = self._world.random(f"programs/{name}")
        self._clock = MachineClock(self._world, rng.choice([1 - _DRIFT, 1.0, 1 + _DRIFT]), 1000.0 * rng.random())
        self._lives = 0
        self._is_finishing = False
        self._process: Process | None = None
        self._worker: Worker | None = None
        self._has_fault = True
        self._paused_holder: Process | None = None
        self._ends_fault: Callable[[], None] = self._start
        """Of the present fault. At first the process does not run yet."""
        self._world.after(self._connections.step * rng.random(), self._go_on)

    @property
    def is_done(self) -> bool:
        """After `finish`."""
        return self._worker is not None and self._worker.is_done

    def finish(self) -> None:
        self._is_finishing = True
        self._go_on()
        if self._worker is not None:
            self._worker.is_finishing = True

    def end(self) -> None:
        if self._process is not None:
            self._process.end()

    # ---- faults ------------------------------------------------------------------------------------------------------

    def _go_on(self) -> None:
        """End the present fault."""
        end, self._ends_fault = self._ends_fault, lambda: None
        end()
        self._has_fault = False
        if self._pace and not self._is_finishing:
            self._world.after(2 * self._pace * self._rng.random(), self._have_fault)

    def _have_fault(self) -> None:
        if self._is_finishing:
            self._world.nothing_happened()
            return
        self._resume_holder()
        self._has_fault = True
        fault = self._rng.choice(
            [self._pause, self._pause, self._suspend, self._crash, self._jump_of_the_wall_clock, self._lose_the_network]
        )
        self._note(fault.__name__[1:].replace("_", " "))
        fault()
        self._world.after(_LONGEST_S * self._rng.random(), self._go_on)

    def _start(self) -> None:
        self._lives += 1
        rng = self._world.random(f"programs/{self.name}/{self._lives}")
        self._worker = Worker(self._world, self._rules, rng, self._members(), self._connections.step, self._lives)
        self._worker.is_finishing = self._is_finishing
        self._worker.pause_process = self._pause_holder
        main = partial(self._worker.run, self._everyday_rules, self._auth)
        self._process = Process(self.name, self._connections, self._clock, main)

    def _pause(self) -> None:
        """Stop the process, as SIGSTOP does."""
        assert self._process is not None
        self._process.pause()
        self._ends_fault = self._process.resume

    def _pause_holder(self, seconds: float) -> None:
        """Stop the process inside the block of a lock. Few of the random pauses would hit one."""
        if self._process is not None and not (self._has_fault or self._is_finishing or self._paused_holder):
            self._note("pause of a holder")
            self._paused_holder = self._process
            self._process.pause()
            self._world.after(seconds, self._resume_holder)

    def _resume_holder(self) -> None:
        if (process := self._paused_holder) is not None:
            self._paused_holder = None
            process.resume()

    def _suspend(self) -> None:
        """Suspend the machine: its monotonic clock stands still."""
        assert self._process is not None
        process, since = self._process, self._world.now
        process.pause()

        def resume() -> None:
            self._clock.was_suspended(self._world.now - since)
            process.resume()

        self._ends_fault = resume

    def _crash(self) -> None:
        assert self._process is not None
        self._process.end()
        self._ends_fault = self._start

    def _lose_the_network(self) -> None:
        """Hold all responses back for a moment, and then lose the connections: the last responses come late."""
        network, step = self._connections.network, self._connections.step
        links = [link for link in network.links.values() if link.target == self.name]
        is_over = False

        def let_through() -> None:
            for link in links:
                network.unclog(link)

        def cut() -> None:
            for link in links:
                link.is_cut = link.is_cut or not is_over

        def end() -> None:
            nonlocal is_over
            is_over = True
            let_through()
            for link in links:
                link.is_cut = False

        for link in links:
            network.clog(link)
        held = 0.6 + 0.4 * self._rng.random()  # a renewal's response is not awaited for longer
        self._world.after(held, let_through)
        self._world.after(held + 0.25 * step, cut)
        self._ends_fault = end

    def _jump_of_the_wall_clock(self) -> None:
        self._clock.jump(self._rng.choice([-1, 1]) * 3600 * self._rng.random())

    def _note(self, what: str) -> None:
        self._world.count("locks and elections", f"faults of programs: {what}")
        self._world.tell(self.name, what)


class Machines:
    """All of them, in a run."""

    def __init__(
        self, world: World, network: Network, members: Mapping[int, Member], checks: Checks, plan: Plan
    ) -> None:
        rng = world.random("programs")
        connections = Connections(world, network, plan)
        checks.committed_changes = committed = CommittedChanges(world)
        users = entries_with_users([*LOCKS, *ELECTIONS, FENCED, REWRITTEN, EXPIRING, CACHE]) if plan.has_users else []
        serve_etcd(connections, members, plan, rng.choice([8, 50, 1000]), users)
        self._everyday_rules = everyday = EverydayRules(world, committed, plan)
        CacheRules(world, committed)
        auth = (lambda: committed.auth) if plan.has_users else None
        world.count("jobs and times to live", "runs with users", plan.has_users)
        self._rules = rules = Rules(committed, trusts_clocks=not plan.drift_violated)

        def names() -> list[str]:
            return [f"n{member}" for member in sorted(checks.configuration.members)]

        pace = rng.choice([0.0, 2.0, 5.0, 20.0])
        self._machines = [Machine(name, connections, rules, everyday, auth, names, pace) for name in plan.programs]

    def finish(self) -> None:
        """End all faults. Each program takes each lock once more, and stops."""
        for machine in self._machines:
            machine.finish()

    def end(self) -> None:
        for machine in self._machines:
            machine.end()

    @property
    def waiting(self) -> list[str]:
        """What has to happen yet, after `finish`."""
        working = [machine.name for machine in self._machines if not machine.is_done]
        return working + self._everyday_rules.left or self._rules.left
