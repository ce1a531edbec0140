"""An event loop of asyncio in simulated time."""

import asyncio
import heapq
from asyncio import events
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context
from typing import Any


class SimulatedLoop(asyncio.AbstractEventLoop):
    """Does nothing by itself: `run` carries out what is due. All that its tasks wait for has to come from timers, or
    from calls of `call_soon`."""

    def __init__(self, time: Callable[[], float], wake: Callable[[], None]) -> None:
        """`wake` is called when there is something to do while the loop does not run."""
        self.time = time  # type: ignore[method-assign]
        self.errors: list[BaseException] = []
        """That nothing in the program has caught."""
        self._wake = wake
        self._ready: deque[asyncio.Handle] = deque()
        self._timers: list[asyncio.TimerHandle] = []
        self._tasks: list[asyncio.Task[Any]] = []
        self._runs = False

    def run(self) -> None:
        """Carry out what is due, and what that leads to."""
        events._set_running_loop(self)
        self._runs = True
        try:
            while self._ready or self._has_due_timer():
                while self._has_due_timer():
                    self._ready.append(heapq.heappop(self._timers))
                handle = self._ready.popleft()
                if not handle.cancelled():
                    handle._run()
        finally:
            self._runs = False
            events._set_running_loop(None)

    def next_timer(self) -> float | None:
        """When the next one is due."""
        while self._timers and self._timers[0].cancelled():
            heapq.heappop(self._timers)
        return self._timers[0].when() if self._timers else None

    def end(self) -> None:
        """Cancel all tasks, until none is left. Or the interpreter would end them at some time of its own."""
        while self._tasks:
            for task in self._tasks:
                task.cancel()
            self.run()
            self._tasks = [task for task in self._tasks if not task.done()]

    def _has_due_timer(self) -> bool:
        when = self.next_timer()
        return when is not None and when <= self.time()

    # ---- what asyncio needs ------------------------------------------------------------------------------------------

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *arguments: Any, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, arguments, self, context)
        self._ready.append(handle)
        if not self._runs:
            self._wake()
        return handle

    call_soon_threadsafe = call_soon  # type: ignore[assignment]

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., object], *arguments: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self.time() + delay, callback, *arguments, context=context)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *arguments: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, arguments, self, context)
        heapq.heappush(self._timers, handle)
        if not self._runs:
            self._wake()
        return handle

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None: ...

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coroutine: Coroutine[Any, Any, Any], **options: Any) -> asyncio.Task[Any]:  # type: ignore[override]
        task = asyncio.Task(coroutine, loop=self, **options)
        if len(self._tasks) % 100 == 99:
            self._tasks = [each for each in self._tasks if not each.done()]
        self._tasks.append(task)
        return task

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        self.errors.append(context.get("exception") or RuntimeError(context["message"]))

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return self._runs

    def is_closed(self) -> bool:
        return False
