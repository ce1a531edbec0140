"""A process that uses the client library, and the machine on which it runs."""

import math
from collections.abc import Callable, Coroutine
from typing import Any

from tests.harness.simulation.etcd.connections import Action, Connections
from tests.harness.simulation.programs.loop import SimulatedLoop
from tests.harness.simulation.programs.surroundings import inside
from tests.harness.simulation.world import World

_SLOWEST_S = 0.002
"""How long the process may take to notice that there is something to do."""


class MachineClock:
    def __init__(self, world: World, rate: float, start: float) -> None:
        self.rate = rate
        self._world = world
        self._start = start
        self._suspended = 0.0
        """For how long the machine has been suspended, on this clock."""
        self._jumped = 0.0

    def with_suspends(self) -> float:
        """CLOCK_BOOTTIME."""
        return self._start + self._world.now * self.rate

    def monotonic(self) -> float:
        """Stands still while the machine is suspended."""
        return self.with_suspends() - self._suspended

    def wall(self) -> float:
        return self.with_suspends() + self._jumped

    def was_suspended(self, seconds: float) -> None:
        self._suspended += seconds * self.rate

    def jump(self, seconds: float) -> None:
        self._jumped += seconds


class Process:
    """One end of connections (connections.Process), with an event loop."""

    latency = 0.0

    def __init__(
        self,
        name: str,
        connections: Connections,
        clock: MachineClock,
        main: Callable[[Process], Coroutine[Any, Any, None]],
    ) -> None:
        self.name = name
        self.connections = connections
        self.clock = clock
        self.is_paused = False
        self.is_over = False
        self._world = connections.world
        self._rng = connections.rng
        self._missed: list[Action] = []
        """What was due while the process was paused."""
        self._turn_at = math.inf
        self.at_end: list[Action] = []
        self.loop = SimulatedLoop(clock.monotonic, self._wake)
        self.main = self.loop.create_task(main(self))

    def carry_out(self, action: Action) -> None:
        """What another thread than that of the event loop does."""
        with inside(self):
            action()

    def after(self, seconds: float, action: Callable[..., object], *arguments: Any) -> None:
        self._world.after(seconds, self._do, lambda: action(*arguments))

    def _do(self, action: Action) -> None:
        if self.is_over:
            self._world.nothing_happened()
        elif self.is_paused:
            self._missed.append(action)
        else:
            self.carry_out(action)

    # ---- the event loop ----------------------------------------------------------------------------------------------

    def _wake(self) -> None:
        self._schedule(self._world.now + _SLOWEST_S * self._rng.random())

    def _schedule(self, time: float) -> None:
        if time < self._turn_at:
            self._turn_at = time
            self._world.at(time, self._take_turn, time)

    def _take_turn(self, time: float) -> None:
        if time != self._turn_at or self.is_paused or self.is_over:
            self._world.nothing_happened()
            return
        with inside(self):
            self.loop.run()
        self._turn_at = math.inf
        for error in self.loop.errors:
            raise error
        if self.main.done():
            self.main.result()
        when = self.loop.next_timer()
        if when is not None:
            # A little later, since rounding must not end a sleep too early.
            self._schedule(self._world.now + max(when - self.clock.monotonic(), 0.0) / self.clock.rate + 1e-6)

    # ---- faults ------------------------------------------------------------------------------------------------------

    def pause(self) -> None:
        self.is_paused = True

    def resume(self) -> None:
        self.is_paused = False
        missed, self._missed = self._missed, []
        for action in missed:
            self._world.after(0.0, self._do, action)
        self._turn_at = math.inf
        self._wake()

    def end(self) -> None:
        """Nothing that its tasks still do reaches anybody."""
        if not self.is_over:
            self.is_over = True
            self.connections.process_ended(self)
            with inside(self):
                self.loop.end()
                for action in self.at_end:
                    action()
