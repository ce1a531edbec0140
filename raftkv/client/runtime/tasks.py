"""Waiting primitives for the coroutines that `Client` and `AsyncClient` share.

Such a coroutine awaits only the store's calls and the functions of this module. It can then run in an asyncio task, on
a caller's thread (`run_blocking`, where each wait blocks), or on the client's background thread (background.py). A
`Client` has no event loop of asyncio: under gevent, that would have to share one OS thread with the program's loop,
which asyncio does not allow.
"""

__lazy_modules__ = ["asyncio"]

import asyncio
import logging
from collections.abc import Callable, Coroutine
from contextvars import Context, ContextVar, copy_context
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Protocol, cast

from raftkv.client.errors import Error, NotApplied
from raftkv.client.runtime.waiting import NEVER, Mailbox, call_soon
from raftkv.common.system.portable import has_greenlets
from raftkv.common.system.unpatched_clock import monotonic

_LOG: Final = logging.getLogger("raftkv.client.tasks")


class Runner(Protocol):
    async def wait(self, signal: Signal, seconds: float) -> None:
        """Return when the signal is set, or after this time."""


class Scheduler(Protocol):
    """An event loop, or the background thread. Its coroutines and functions run one at a time."""

    def spawn(self, coroutine: Coroutine[Any, Any, Any], task: Task) -> None: ...

    def call_soon(self, function: Callable[[], object]) -> None:
        """Let the scheduler call the function. Safe from any thread."""

    def is_closed(self) -> bool: ...


class Signal:
    """An event with a value. Any thread may set it at any moment, since it has no lock."""

    def __init__(self) -> None:
        self.value: Any = None
        self.wakers: dict[Callable[[], object], None] = {}
        """The functions that `set` calls. A waiter adds its function before it checks `is_set`, so it misses no
        `set`."""
        self._is_set = False

    def is_set(self) -> bool:
        return self._is_set

    def set(self, value: object = None) -> None:
        """Wake all waiters. If the signal is already set, it keeps its first value."""
        if not self._is_set:
            self.value = value  # first: another thread reads it as soon as it sees `_is_set`
            self._is_set = True
        for wake in self.wakers.copy():
            wake()

    def clear(self) -> None:
        self._is_set = False

    async def wait(self, seconds: float | None = None) -> bool:
        """Wait until the signal is set, but at most for this time. Returns whether it is set."""
        if not self._is_set:
            await RUNNER.get().wait(self, NEVER if seconds is None else seconds)
        return self._is_set

    def wait_blocking(self, seconds: float) -> bool:
        """Like `wait`, but not a coroutine. If an interrupt came before a coroutine's first step, Python would warn
        that it was never awaited."""
        woken = Mailbox[None]()
        self.wakers[wake := partial(woken.put, None)] = None
        try:
            if not self.is_set():
                woken.take(monotonic() + seconds)
        finally:
            self.wakers.pop(wake, None)
        return self._is_set


async def sleep(seconds: float) -> None:
    await Signal().wait(seconds)


class Task:
    """A coroutine that runs in the background."""

    def __init__(self, is_awaited: bool = False, context: Context | None = None) -> None:
        self.context = None if context is None else context.copy()
        """The context in which the background thread runs the coroutine; None: that thread's own."""
        self.ended = Signal()
        self.error: BaseException | None = None
        self.cancel: Callable[[], object] = lambda: None
        """Raises asyncio.CancelledError in the coroutine."""
        self._is_awaited = is_awaited

    def end(self, result: object, error: BaseException | None) -> None:
        # Drop the traceback of an expected error, since it refers to this task and would form a cycle.
        if isinstance(error, asyncio.CancelledError):
            error = asyncio.CancelledError()
        self.error = error._copy() if isinstance(error, Error) else error
        self.cancel = lambda: None
        self.ended.set(result)
        self.ended.wakers.clear()  # they may refer to this task
        if not (error is None or self._is_awaited or isinstance(error, asyncio.CancelledError)):
            _LOG.error("a background task of raftkv has failed", exc_info=error)

    async def result(self) -> Any:
        await self.ended.wait()
        if isinstance(self.error, asyncio.CancelledError):
            raise NotApplied("the client is closed", "CANCELLED")
        if self.error is not None:
            raise self.error._copy() if isinstance(self.error, Error) else self.error
        return self.ended.value


def current_scheduler() -> Scheduler:
    """Return the scheduler of the current coroutine. Do not call this in a coroutine on a caller's thread."""
    runner = RUNNER.get()
    return _LoopScheduler(asyncio_loop()) if runner is EVENT_LOOP else cast(Scheduler, runner)


def spawn(coroutine: Coroutine[Any, Any, Any]) -> Task:
    """Start a task beside the current one. A caller's thread uses `RemoteStore.spawn`."""
    current_scheduler().spawn(coroutine, task := Task())
    return task


type _Loop = asyncio.AbstractEventLoop  # an alias, since `dataclass` would import asyncio to evaluate the annotation


@dataclass(frozen=True)
class _LoopScheduler:
    _loop: _Loop

    def spawn(self, coroutine: Coroutine[Any, Any, Any], task: Task) -> None:
        def end(done: asyncio.Task[Any]) -> None:
            error = asyncio.CancelledError() if done.cancelled() else done.exception()
            task.end(done.result() if error is None else None, error)

        started = self._loop.create_task(coroutine)
        started.add_done_callback(end)
        task.cancel = started.cancel

    def call_soon(self, function: Callable[[], object]) -> None:
        call_soon(self._loop, function)

    def is_closed(self) -> bool:
        return self._loop.is_closed()


class _EventLoop:
    async def wait(self, signal: Signal, seconds: float) -> None:
        loop = asyncio_loop()
        future = loop.create_future()
        timer = None if seconds == NEVER else loop.call_later(seconds, _resolve, [future])
        signal.wakers[wake := partial(wake_tasks, [future])] = None
        try:
            if not signal.is_set():
                await future
        finally:
            signal.wakers.pop(wake, None)
            if timer is not None:
                timer.cancel()


def asyncio_loop() -> asyncio.AbstractEventLoop:
    """Like `asyncio.get_running_loop`, with an error that names the cause."""
    if (loop := asyncio._get_running_loop()) is None:
        raise RuntimeError(
            "AsyncClient needs a running event loop of asyncio, and does not support trio: choose anyio's backend "
            "asyncio, or call a blocking Client with trio.to_thread.run_sync"
        )
    return loop


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Return the event loop that is certain to be running the caller, or None. Under gevent it is always None, since a
    sleeping loop appears to be running in every greenlet.
    """
    return None if has_greenlets() else asyncio._get_running_loop()


def wake_tasks(futures: list[asyncio.Future[None]]) -> None:
    """Complete the futures, from any thread. An event loop is woken only once."""
    running = running_loop()
    others: dict[asyncio.AbstractEventLoop, list[asyncio.Future[None]]] = {}
    for future in futures:
        if future.get_loop() is not running:
            others.setdefault(future.get_loop(), []).append(future)
        elif not future.done():
            future.set_result(None)
    for loop, its_futures in others.items():
        for _ in range(2):  # interrupts.py, rule 6
            call_soon(loop, _resolve, its_futures)


def _resolve(futures: list[asyncio.Future[None]]) -> None:
    try:
        for future in futures:
            if not future.done():  # else its task was cancelled
                future.set_result(None)
    except BaseException:  # after an interrupt, wake the remaining tasks when the loop runs again
        futures[0].get_loop().call_soon(_resolve, futures)
        raise


class _CallersThread:
    async def wait(self, signal: Signal, seconds: float) -> None:
        signal.wait_blocking(seconds)


EVENT_LOOP: Final = _EventLoop()
CALLERS_THREAD: Final = _CallersThread()
RUNNER: Final[ContextVar[Runner]] = ContextVar("raftkv_runner", default=EVENT_LOOP)
"""Where the current coroutine runs."""


def run_blocking[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run the coroutine on the calling thread. It never yields, since each of its waits blocks."""
    # Set `RUNNER` in a copy of the context, so that the caller's value is restored when `context.run` returns. Unlike a
    # `finally` block, that return can't be interrupted.
    context = copy_context()
    context.run(RUNNER.set, CALLERS_THREAD)
    try:
        context.run(coroutine.send, None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a coroutine of the blocking client has awaited asyncio")
