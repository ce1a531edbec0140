"""The driver of an `AsyncClient`: the caller's event loop sends the calls and reads the responses."""

import asyncio
import socket
import sys
from collections.abc import Callable
from typing import Any

from raftkv.client.discovery.cluster import Cluster
from raftkv.client.pipeline.calls import CANCELLED, PENDING, PendingCall
from raftkv.client.pipeline.driver import IDLE_TICK_S, LONG_TICK_S, TICK_S, Driver
from raftkv.client.runtime.atomics import Flag
from raftkv.client.runtime.tasks import EVENT_LOOP, RUNNER, asyncio_loop, wake_tasks
from raftkv.client.runtime.waiting import NEVER, call_soon
from raftkv.common.rpc.stream import Stream
from raftkv.common.system.unpatched_clock import monotonic


class LoopDriver(Driver):
    _callers_read = sys.platform != "win32"  # the default event loop on Windows can't watch a socket

    def __init__(self, cluster: Cluster, fails_fast: bool = False) -> None:
        super().__init__(cluster, fails_fast)
        self._readers: dict[asyncio.AbstractEventLoop, _LoopReader] = {}
        self._ended_together = 0
        """How many calls the last response has ended. Their tasks are likely to make the next calls together."""
        self._has_new_holder = False
        """Whether the latest I/O step has woken a task that now holds a lock. If so, queued calls are sent only in the
        next step. Otherwise, if the task released the lock at once, its release would have to wait for a whole commit
        of those calls, and so would all later holders."""

    @property
    def loops(self) -> list[asyncio.AbstractEventLoop]:
        """The event loops that have made calls."""
        return [*self._readers.copy()]

    async def finish(self, call: PendingCall) -> Any:
        if RUNNER.get() is not EVENT_LOOP:
            return await self._finish_in_background(call)
        try:
            if call.outcome is PENDING:
                loop = asyncio._get_running_loop() or asyncio_loop()
                call.future = loop.create_future()
                self._begin(call, loop)
                # A task that repeats a call which fails at once must not starve the others.
                await (call.future if call.outcome is PENDING else asyncio.sleep(0))
        except BaseException:  # the task was cancelled
            self.abandon(call)
            raise
        if call.outcome is CANCELLED:  # it was withdrawn, and the task is about to be cancelled
            raise asyncio.CancelledError
        return call.result()

    async def wait_for(self, call: PendingCall, seconds: float) -> bool:
        self._begin(call, asyncio_loop())
        if call.outcome is not PENDING:
            await asyncio.sleep(0)
        return await call.ended(seconds)

    def _begin(self, call: PendingCall, loop: asyncio.AbstractEventLoop) -> None:
        if not self._is_busy and self._ended_together <= 1 and self._try_exchange(call, loop):
            return
        needs_step = self.enqueue(call)
        if (reader := self._readers.get(loop)) is None:
            reader = self._readers[loop] = _LoopReader(self, loop)
            self._find_reader()
        if reader.has_scheduled_step:
            return
        if needs_step and self._ended_together <= 1:
            reader.run_step(reads=False)
        elif needs_step:
            reader.send_soon()
        elif self._readable is not None and not reader.is_ticking():
            reader.plan_steps()

    def _try_exchange(self, call: PendingCall, loop: asyncio.AbstractEventLoop) -> bool:
        """Try to send the call in an exchange, and return whether it was sent. `_LoopReader` ends the exchange."""
        reader = self._readers.get(loop)
        stream = self._readable
        if reader is None or stream is None or reader.has_scheduled_step or call.is_submitted or self.worker.loss():
            return False
        is_sent = self._locked(self._begin_exchange, call.as_lone(), stream, 0) is True
        reader.plan_steps()
        return is_sent

    def _step(self, reads: bool, work: Callable[[], object] | None) -> None:
        self._has_new_holder = False
        Driver._step(self, reads, work)

    def _wake(self, token: int, revision: int) -> None:
        self._has_new_holder |= revision > 0 and not self.worker.is_own_thread()
        Driver._wake(self, token, revision)

    def _send(self, now: float) -> None:
        if not self._has_new_holder:
            Driver._send(self, now)

    def _notify(self, calls: list[PendingCall]) -> None:
        self._ended_together = len(calls)
        wake_tasks([call.future for call in calls if call.future is not None])
        for call in calls:
            if call.callbacks:
                call.run_callbacks()

    def _find_reader(self) -> None:
        for loop, reader in self._readers.copy().items():
            if loop.is_closed():
                self._readers.pop(loop, None)
                reader.unwatch()
            elif reader.stream is not self._readable:
                call_soon(loop, reader.run_step, False)

    def _is_attended(self) -> bool:
        return any(reader.is_ticking(self._quiet_s()) for reader in self._readers.copy().values())


class _LoopReader:
    """Runs I/O steps in one event loop: when the socket has data, and on a timer while a response or a `Wakeup` is
    expected and the driver is not quiet."""

    def __init__(self, driver: LoopDriver, loop: asyncio.AbstractEventLoop) -> None:
        self.stream: Stream | None = None
        self.has_scheduled_step = Flag()
        """Set while a step is scheduled for the next iteration of the loop."""
        self._driver = driver
        self._loop = loop
        self._socket: socket.socket | None = None
        """A duplicate of the stream's socket, for the loop to watch. Another thread may close the original, and the
        system could then reuse its descriptor for another file of the program."""
        self._timer: asyncio.TimerHandle | None = None
        self._tick_at = NEVER

    def send_soon(self) -> None:
        """Run a step after the tasks that are ready have run."""
        for callback in self.has_scheduled_step.clear, self._send, self._send:  # twice: interrupts.py, rule 6
            self._loop.call_soon(callback)
        self.has_scheduled_step.set()

    def _send(self) -> None:
        if self._driver._inbox or self._driver._has_new_holder:
            self.run_step(reads=False)

    def run_step(self, reads: bool) -> None:
        driver = self._driver
        if reads and (lone := driver._session.exchange) is not None and (stream := driver._readable) is not None:
            driver._locked(driver._end_exchange, lone, stream, LONG_TICK_S)
        else:
            driver.run_step(reads=reads)
        self.plan_steps()

    def plan_steps(self) -> None:
        driver = self._driver
        if driver._has_new_holder:
            self.send_soon()
        if self.stream is not (stream := driver._readable):
            self.unwatch()
            self._socket = None if stream is None else stream.duplicate_socket()
            if self._socket is not None:
                self._loop.add_reader(self._socket.fileno(), self.run_step, True)
            self.stream = stream
        if stream is not None and (driver._is_busy or driver.waits):
            now = self._loop.time()
            seconds = self._busy_tick_s() if driver._is_busy else IDLE_TICK_S
            if not now < self._tick_at <= now + seconds:
                if self._timer is not None:
                    self._timer.cancel()
                self._timer = self._loop.call_later(seconds, self._tick)
                self._tick_at = now + seconds

    def _busy_tick_s(self) -> float:
        if self._socket is not None and (quiet_s := self._driver._quiet_s()) > TICK_S:
            return quiet_s
        batching_s = self._driver._batches_until - monotonic()
        return batching_s if 0 < batching_s < TICK_S else TICK_S

    def _tick(self) -> None:
        self._tick_at = NEVER
        if self._busy_tick_s() > TICK_S:  # the timer was set for an earlier call
            self.plan_steps()
        else:
            self.run_step(reads=True)

    def is_ticking(self, quiet_s: float = 0.0) -> bool:
        return self._loop.is_running() and 0 < self._tick_at - self._loop.time() <= quiet_s + TICK_S

    def unwatch(self) -> None:
        if (duplicate := self._socket) is not None:
            if not self._loop.is_closed() and duplicate.fileno() >= 0:
                self._loop.remove_reader(duplicate.fileno())
            duplicate.close()
        self._socket = self.stream = None
