"""Virtual time, random numbers, and the trace of a run.

A `World` is a queue of events. No time passes except between events, so a simulated minute takes as long as its events
take to compute. Each purpose has a random generator of its own, `World.random(name)`, so that a change in one part of
the simulator does not change the numbers of the others; renaming a generator does. One seed gives the same run, byte
for byte, on every machine: so no powers or logarithms are used on these numbers, and no order comes from a set of
strings.

An event may itself call `run`. This stops a thread of a member in the middle of a read while the rest of the world goes
on.
"""

import heapq
import random
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from raftkv.common.system.clock import lease_clock

_EVENTS_MAX = 500_000
"""Per run. The longest runs have a tenth of it."""


class PlannedFailure(Exception):
    """A program raises it on purpose. Any other exception that raftkv logs is a violation."""


class Violation(Exception):
    """Something happened that must never happen. The message says what, in one line."""


class World:
    def __init__(self, seed: int, write: Callable[[str], None] | None = None) -> None:
        """`write` takes the lines of the trace; None: no trace."""
        self.seed = seed
        self.now = 0.0
        """True time, seconds. Members see only their own clocks."""
        self.events = 0
        self.counts: Counter[tuple[str, str]] = Counter()
        """(table, row) -> how often it happened, for the summary."""
        self.is_traced = write is not None
        self.watch: Callable[[], None] | None = None
        """Called after each event."""
        self.is_nested = False
        """Whether other events happen during an unfinished one."""
        self._write = write
        self._queue: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._made = 0

    def random(self, name: str) -> random.Random:
        """The random generator for one purpose."""
        return random.Random(f"{self.seed}/{name}")

    def at(self, time: float, action: Callable[..., None], *arguments: Any) -> None:
        """Schedule `action(*arguments)` for `time`; for now, if that has passed."""
        self._made += 1
        heapq.heappush(self._queue, (max(time, self.now), self._made, action, arguments))

    def after(self, delay: float, action: Callable[..., None], *arguments: Any) -> None:
        """Schedule `action(*arguments)` for `delay` seconds from now."""
        self.at(self.now + delay, action, *arguments)

    def run(self, until: float) -> None:
        """Process all events up to the time `until`."""
        queue = self._queue
        while queue and queue[0][0] <= until:
            if self.events == _EVENTS_MAX:
                raise Violation(f"{_EVENTS_MAX} events, and no end: something goes on and on")
            moment, _, action, arguments = heapq.heappop(queue)
            self.now = max(self.now, moment)
            self.events += 1
            action(*arguments)
            if self.watch is not None:
                self.watch()
        self.now = max(self.now, until)

    def nothing_happened(self) -> None:
        """Don't count the present event: a timer that was reset, for example."""
        self.events -= 1

    def run_nested(self, until: float) -> None:
        """The same, from within an event."""
        self.is_nested = True
        self.run(until)
        self.is_nested = False

    def count(self, table: str, row: str, times: int = 1) -> None:
        """Count something for the summary."""
        self.counts[table, row] += times

    def tell(self, who: str, text: str) -> None:
        """Write one line of the trace. Callers check `is_traced` first where the text is costly to make."""
        if self._write is not None:
            self._write(f"{self.now:11.6f}  {who:<7} {text}")


@contextmanager
def replaced(changes: Sequence[tuple[Any, str, Any]]) -> Iterator[None]:
    """Give attributes (of an object, with this name) other values in this block."""
    before = [(owner, name, getattr(owner, name)) for owner, name, _ in changes]
    for owner, name, value in changes:
        setattr(owner, name, value)
    try:
        yield
    finally:
        for owner, name, value in before:
            setattr(owner, name, value)


class Clock:
    """A machine's clocks. Both run at the machine's own rate. The monotonic clock never jumps, the wall clock does.
    Which one a member reads is up to the real code (raftkv/common/system/clock.py)."""

    CLOCK_REALTIME, CLOCK_MONOTONIC, CLOCK_BOOTTIME = range(3)

    def __init__(self, world: World, rate: float, start: float) -> None:
        self._world = world
        self._rate = rate
        self._start = start
        self._jumped = 0.0
        """The wall clock minus the monotonic one, apart from their start."""
        self._stopped_at: float | None = None
        """The true time since which the clocks stand still."""
        self._wall_clock_runs = False
        """Whether the wall clock goes on meanwhile."""
        self.read = lease_clock(self)
        """The time that the real code reads on this machine, seconds."""

    def clock_gettime(self, clock: int) -> float:
        """The operating system's response on this machine."""
        runs = clock == self.CLOCK_REALTIME and self._wall_clock_runs
        now = self._world.now if self._stopped_at is None or runs else self._stopped_at
        steady = self._start + now * self._rate
        return steady + self._jumped if clock == self.CLOCK_REALTIME else steady

    def wall_time(self) -> float:
        return self.clock_gettime(self.CLOCK_REALTIME)

    def true_time(self, shown: float) -> float:
        """The true time at which a sleep ends that begins now and lasts until the member's clock shows `shown`."""
        # A little later, since rounding must not end it too early.
        return self._world.now + (shown - self.read()) / self._rate + 1e-6

    def jump(self, seconds: float) -> None:
        """Set the wall clock forward, or back if negative."""
        self._jumped += seconds

    def stop(self, wall_clock_runs: bool = False) -> None:
        """Let both clocks stand still, as in a paused virtual machine, or only the monotonic one, as for a process that
        CRIU restores."""
        if self._stopped_at is None:
            self._wall_clock_runs = wall_clock_runs
            self._stopped_at = self._world.now

    def resume(self) -> None:
        """Let them go on from where they have stopped."""
        if self._stopped_at is not None:
            skipped = (self._world.now - self._stopped_at) * self._rate
            self._start -= skipped
            if self._wall_clock_runs:
                self._jumped += skipped
            self._stopped_at = None

    @property
    def is_stopped(self) -> bool:
        return self._stopped_at is not None

    def reboot(self) -> None:
        """Start from 0, as after a power loss."""
        self._start = -self._world.now * self._rate
