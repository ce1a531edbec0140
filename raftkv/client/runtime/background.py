"""The background thread: it runs the renewals of any client, and the watches of a `Client`, one coroutine at a time."""

import heapq
import itertools
import types
from asyncio import CancelledError
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from contextlib import suppress
from functools import partial
from typing import Any, Final

from raftkv.client.errors import NOT_DONE, NotApplied
from raftkv.client.runtime.tasks import RUNNER, Signal, Task
from raftkv.client.runtime.waiting import NEVER, Mailbox
from raftkv.client.runtime.worker import Worker
from raftkv.common.system.unpatched_clock import monotonic

_END_S: Final = 1.0
"""How long the coroutines may take to end when the client is closed."""


class Background:
    def __init__(self, worker: Worker) -> None:
        """`worker` is the worker of the client's `Cluster`. When it ends, the coroutines are cancelled."""
        self._worker = worker
        self.thread = worker.dependent = Worker(worker)
        self.thread.steps.append(self._step)
        self._tasks: dict[Task, Coroutine[Any, Any, Any]] = {}
        self._ready: deque[tuple[Task, bool]] = deque()
        """The tasks to resume, and whether to cancel them. A task that is resumed too early waits again."""
        self._timers: list[tuple[float, int]] = []
        self._sleepers: dict[int, Task] = {}
        """The number of a timer -> the task that waits for it. The timer of a wait that has ended has no item here."""
        self._numbers = itertools.count()
        self._current: Task
        self._ends_at = NEVER
        # Cancel the coroutines only when the worker ends. By then all calls have ended, with errors that say whether
        # they may have been applied.
        worker.at_end.append(self._end)
        if worker.is_over:
            self._end()

    def spawn(self, coroutine: Coroutine[Any, Any, Any], task: Task) -> None:
        """Start the coroutine as this task. Safe from any thread. Raises NotApplied."""
        task.cancel = partial(self._resume, task, True)
        try:
            if not self.thread.is_running:
                self.thread.wake()
                self._worker.is_persistent = True
                self._worker.wake()
        except RuntimeError as error:  # the system cannot start a thread
            coroutine.close()
            raise NotApplied(f"{error}; {NOT_DONE}", "RESOURCE_EXHAUSTED") from None
        self._tasks[task] = coroutine
        self._resume(task)
        if self.thread.is_over:
            self._discard(task)

    def _discard(self, task: Task) -> None:
        if (coroutine := self._tasks.pop(task, None)) is not None:
            task.end(None, CancelledError())
            with suppress(RuntimeError):  # the coroutine has awaited something in a `finally` block
                coroutine.close()

    def call_soon(self, function: Callable[[], object]) -> None:
        self.thread.post(partial(self._call, function))

    def is_closed(self) -> bool:
        return self.thread.is_over

    def _call(self, function: Callable[[], object]) -> None:
        RUNNER.set(self)
        function()

    def _resume(self, task: Task, cancels: bool = False) -> None:
        self.call_soon(partial(self._ready.append, (task, cancels)))

    async def wait(self, signal: Signal, seconds: float) -> None:
        number = next(self._numbers)
        is_woken = False
        task = self._sleepers[number] = self._current

        def wake() -> None:
            nonlocal is_woken
            is_woken = True
            self._resume(task)

        signal.wakers[wake] = None
        if seconds != NEVER:
            heapq.heappush(self._timers, (monotonic() + seconds, number))
        try:
            while number in self._sleepers and not (is_woken or signal.is_set()):
                await _suspend()
        finally:
            signal.wakers.pop(wake, None)
            self._sleepers.pop(number, None)

    def _step(self) -> float:
        RUNNER.set(self)
        now = monotonic()
        timers = self._timers
        while timers and timers[0][0] <= now:
            if task := self._sleepers.pop(heapq.heappop(timers)[1], None):
                self._ready.append((task, False))
        while self._ready:
            self._advance(*self._ready.popleft())
        if self._ends_at != NEVER:
            for task in self._tasks.copy():
                self._advance(task, True)
            if not self._tasks or now > self._ends_at:
                self.thread.end()
                for task in self._tasks.copy():
                    self._discard(task)
            return now + _END_S / 100
        if len(timers) > 2 * len(self._sleepers):
            timers[:] = sorted(timer for timer in timers if timer[1] in self._sleepers)
        return timers[0][0] if timers else NEVER

    def _advance(self, task: Task, cancels: bool) -> None:
        if (coroutine := self._tasks.get(task)) is None:
            return
        self._current = task
        try:
            # Pass the class: an instance in `resume` would form a cycle with its traceback, which has this frame.
            resume = partial(coroutine.throw, CancelledError) if cancels else partial(coroutine.send, None)
            resume() if task.context is None else task.context.run(resume)
            return
        except StopIteration as end:
            task.end(end.value, None)
        except BaseException as error:
            task.end(None, error)
        finally:
            del self._current  # the task's result may refer to the client, and keep it alive
        del self._tasks[task]

    def join(self) -> None:
        """Wait until the coroutines of a closed client have ended."""
        if self.thread.loss() is None:
            self.thread.wait(Mailbox[None](), monotonic() + 2 * _END_S)

    def _end(self) -> None:
        def begin_ending() -> None:
            self._ends_at = monotonic() + _END_S

        if self.thread.is_used:
            self.call_soon(begin_ending)
        else:
            self.thread.end()


async def poll(check: Callable[[Signal], None], interval_s: float, seconds: float = NEVER) -> None:
    """Call `check` at least at this interval until it sets the signal, but at most for `seconds`. On the background
    thread, that costs a fraction of resuming a coroutine."""
    runner = RUNNER.get()
    signal = Signal()
    until = monotonic() + seconds
    if not isinstance(runner, Background):
        while not await signal.wait(min(seconds, interval_s)) and (seconds := until - monotonic()) > 0:
            check(signal)
        return
    runner.thread.checks[function := partial(check, signal)] = interval_s
    try:
        await runner.wait(signal, seconds)
    finally:
        del runner.thread.checks[function]


@types.coroutine
def _suspend() -> Generator[None]:
    yield
