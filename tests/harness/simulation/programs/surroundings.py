"""Simulated threads, connections, clocks and random numbers for the client library.

The library's modules get these while a run lasts (`replaced`). Everything that they do happens for one process at a
time, the present one, which has a clock and connections of its own.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import Context
from importlib import import_module
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import raftkv.client.coordination.queues.quarantine
import raftkv.client.discovery.cluster
import raftkv.client.discovery.search
import raftkv.client.pipeline.driver
import raftkv.client.runtime.background
import raftkv.client.runtime.clock
import raftkv.client.watches.stream
import raftkv.common.protocol.member_call
from raftkv.client.features import LAZY_MODULES
from raftkv.client.runtime.waiting import NEVER, Mailbox
from raftkv.client.runtime.worker import Worker
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from tests.harness.simulation.world import World, replaced

if TYPE_CHECKING:
    from tests.harness.simulation.programs.process import Process

_present: list[Process] = []
_WORKER_TICK_S = 0.1
"""How often the client's thread looks at the calls under way. More often would only take time."""


def present() -> Process:
    return _present[-1]


@contextmanager
def inside(process: Process) -> Iterator[None]:
    """What happens in this block is done by this process."""
    _present.append(process)
    try:
        yield
    finally:
        _present.pop()


@contextmanager
def client_surroundings(world: World) -> Iterator[None]:
    """The client library runs in simulated time in this block."""
    rng = world.random("programs/library")
    time = SimpleNamespace(
        monotonic=lambda: present().clock.monotonic(),
        time=lambda: present().clock.wall(),
    )
    randomness = SimpleNamespace(uniform=rng.uniform, choice=rng.choice, SystemRandom=lambda: rng)
    for name in LAZY_MODULES:  # a module that is first imported in the block would keep the replacements for ever
        import_module(name)
    modules = [module for name, module in sorted(sys.modules.items()) if name.startswith("raftkv.client.")]
    changes: list[tuple[Any, str, Any]] = [(module, "time", time) for module in modules if hasattr(module, "time")]
    changes += [(module, "monotonic", time.monotonic) for module in modules if hasattr(module, "monotonic")]
    changes += [(module, "wall_clock", time.time) for module in modules if hasattr(module, "wall_clock")]
    changes += [(module, "random", randomness) for module in modules if hasattr(module, "random")]
    changes += [
        (raftkv.client.runtime.clock, "_read", lambda: present().clock.with_suspends()),
        (raftkv.client.coordination.queues.quarantine, "_BY_FORKS", {}),
        (raftkv.client.coordination.queues.quarantine, "forks", present),  # each simulated process has its own loops
        (raftkv.client.discovery.cluster, "Worker", ClientThread),
        (raftkv.client.runtime.background, "Worker", ClientThread),
        (raftkv.client.discovery.search, "avoid", lambda _: None),  # a simulated name has one address
        (raftkv.client.pipeline.driver, "TICK_S", _WORKER_TICK_S),
        *((module, "Stream", SimulatedStream) for module in modules if hasattr(module, "Stream")),
        # The real one has the host's name and the process id, whose lengths would change the sizes of entries.
        *(
            (module, "this_process", lambda: b"a simulated process")
            for module in modules
            if hasattr(module, "this_process")
        ),
    ]
    with replaced(changes):
        yield


class ClientThread(Worker):
    """A thread of the client, in steps."""

    def __init__(self, sibling: Worker | None = None) -> None:
        super().__init__(sibling)
        self.context = Context()
        self._process = present()
        self._turn = 0
        self._is_woken = False

    def wake(self) -> None:
        if not self._is_woken:
            self._is_woken = self.is_used = True
            self._schedule(0.0)

    def _schedule(self, seconds: float) -> None:
        """Go on after this time, unless it is woken before."""
        self._turn += 1
        self._process.after(seconds, self._go_on, self._turn)

    def _go_on(self, turn: int) -> None:
        if turn == self._turn and not self.is_over:
            self._is_woken = False
            seconds = min([self.context.run(self._work), *self.checks.values()])
            if seconds != NEVER and not self._is_woken:
                self._schedule(seconds + 1e-6)  # rounding must not end the sleep too early

    def wait(self, mailbox: Mailbox[Any], until: float = NEVER) -> Any:
        raise AssertionError("nothing may wait for the client's thread here")


class SimulatedStream:
    """rpc.stream.Stream, on the simulator's connections."""

    def __init__(
        self,
        address: str,
        method: str,
        received: Callable[[bytes], object],
        ended: Callable[[RpcError], object],
        connect_s: float = 0.0,
        silence_s: float | None = None,
        tls: None = None,
        metadata: Sequence[tuple[str, str]] = (),
    ) -> None:
        self._process = present()
        self._received = received
        self._ended = ended
        self._is_silent = True
        self._is_over = False
        self._call = self._process.connections.connect(self._process, address, method, self._take, self._end)
        self._call.metadata = metadata
        if silence_s is not None:
            self._process.after(silence_s, self._end_if_silent)

    def send(self, data: bytes, is_last: bool = False) -> None:
        if not self._is_over:
            self._call.send(data)

    def cancel(self) -> None:
        if not self._is_over:
            self._call.cancel()
            self._process.after(0.0, self._end, RpcError(StatusCode.CANCELLED, "cancelled"))

    def _take(self, data: bytes) -> None:
        self._is_silent = False
        self._received(data)

    def _end(self, status: RpcError) -> None:
        if not self._is_over:
            self._is_over = True
            self._ended(status)

    def _end_if_silent(self) -> None:
        if self._is_silent and not self._is_over:
            self._call.cancel()
            self._end(RpcError(StatusCode.UNAVAILABLE, "the connection carries nothing any more"))
