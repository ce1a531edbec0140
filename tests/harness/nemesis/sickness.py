"""Conditions that hit one member, grow gradually and end, with checks of the cluster's speed during and after them.

They come after the faults, which would spoil the measurements. The clients go on, so their history covers them too.
"""

import math
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from statistics import median
from threading import Event, Thread
from typing import Final

from raftkv import Client
from tests.harness.nemesis.fault_context import FaultContext
from tests.support import strace
from tests.support.processes import Node

_STAGES: Final = ((0.15, 2.0), (0.3, 2.0), (0.6, 3.0), (1.2, 6.0), (2.4, 10.0))
"""How long each sync or pause takes, and how long that lasts, in seconds."""
_FAILOVER_S: Final = 4.0
"""Half of the longest election timeout."""
_RECOVERY_S: Final = 120.0
"""The time in which timeouts have to shrink."""


class Sickness:
    def __init__(self, context: FaultContext) -> None:
        self._context = context
        self._wrong: list[str] = []
        self._details: list[str] = []
        self._clock = Event()  # never set: waiting for it lets time pass

    def run(self) -> None:
        if not strace.why_not():
            self._worsen("syncs", self._slow_syncs)
        self._worsen("pauses", self._pauses)
        deadline = time.monotonic() + _RECOVERY_S
        while (seconds := self._failover()) > _FAILOVER_S and time.monotonic() < deadline:
            self._clock.wait(_RECOVERY_S / 4)
        self._judge(f"afterwards a failover takes {seconds:.1f} s", seconds <= _FAILOVER_S)

    def examine(self) -> Iterator[tuple[str, Sequence[str], str]]:
        """For `FinalChecks`."""
        yield "a sick member has not slowed down the others", self._wrong, "; ".join(self._details)

    def _judge(self, what: str, is_well: bool) -> None:
        (self._details if is_well else self._wrong).append(what)

    def _worsen(self, what: str, condition: Callable[[Node, float], AbstractContextManager[object]]) -> None:
        sick = self._context.cluster.leader()
        for delay, seconds in _STAGES:
            with condition(sick, delay):
                self._clock.wait(seconds)
                if delay == _STAGES[-1][0]:
                    took = median(self._write_past(sick) for _ in range(5))
                    self._judge(
                        f"with {what} of {delay} s on a former leader, a write takes {took:.3f} s", took < delay / 2
                    )

    def _slow_syncs(self, node: Node, seconds: float) -> strace.Strace:
        return strace.Strace(node.pid, self._context.scratch / "trace", strace.delay(seconds))

    @contextmanager
    def _pauses(self, node: Node, seconds: float) -> Iterator[None]:
        is_over = Event()

        def repeat() -> None:
            while not is_over.wait(0.3):
                node.pause()
                is_over.wait(seconds)
                node.resume()

        thread = Thread(target=repeat)
        thread.start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()

    def _failover(self) -> float:
        leader = self._context.cluster.leader()
        leader.pause()
        try:
            began = time.monotonic()
            others = [node for node in self._context.nodes if node is not leader]
            while not any((status := node.status()) and status.serving for node in others):
                if self._clock.wait(0.05) or time.monotonic() > began + 4 * _FAILOVER_S:
                    break
            return time.monotonic() - began
        finally:
            leader.resume()

    def _write_past(self, sick: Node) -> float:
        """The seconds that a write takes; inf if the sick member leads."""
        others = [node for node in self._context.nodes if node is not sick]
        leader = next((node for node in others if (status := node.status()) and status.serving), None)
        if leader is None:
            self._clock.wait(1.0)
            return math.inf
        cluster = self._context.cluster
        with Client(leader.address, timeout=30.0, ca=cluster.ca, **cluster.identity) as client:
            client.set("sickness", f"opens a session at {time.monotonic()}")  # the final checks need unique values
            began = time.monotonic()
            client.set("sickness", f"at {began}")
            return time.monotonic() - began
