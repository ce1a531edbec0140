"""What a coroutine of the client may wait for, so that `Client` and `AsyncClient` can share it.

Such a coroutine awaits only the store's calls and the functions of this module. Then it runs in three places: in a task
of asyncio, on a caller's thread, where each wait blocks (`run_blocking`), and on the background thread of a `Client`,
where coroutines take turns (background.py). A `Client` has no event loop of asyncio: under gevent, that would have to
share one thread of the system with the program's loop, which asyncio does not allow.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any, Final, Protocol, TypeVar

from raftkv.client.waiting import NEVER, Mailbox, call_soon
from raftkv.rpc.sockets.portable import has_green_threads

T = TypeVar("T")


class Runner(Protocol):
    async def wait(self, signal: Signal, seconds: float) -> None:
        """Return when the signal is set, or after this time."""


class Signal:
    """An event with a value. Any thread may set it at any moment, since it has no lock."""

    def __init__(self) -> None:
        self.value: Any = None
        self.wakers: dict[Callable[[], object], None] = {}
        """A waiter first adds its function and then checks `is_set`, so that it misses no `set`."""
        self._is_set = False

    def is_set(self) -> bool:
        return self._is_set

    def set(self, value: object = None) -> None:
        """Wake all waiters. The first value stays."""
        if not self._is_set:
            self.value, self._is_set = value, True
        for wake in self.wakers.copy():
            wake()

    def clear(self) -> None:
        self._is_set = False

    async def wait(self, seconds: float | None = None) -> bool:
        """Wait until the signal is set, but at most for this time. Returns whether it is set."""
        if not self._is_set:
            await RUNNER.get().wait(self, NEVER if seconds is None else seconds)
        return self._is_set


async def sleep(seconds: float) -> None:
    await Signal().wait(seconds)


class _EventLoop:
    async def wait(self, signal: Signal, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        future = loop.create_future()
        timer = None if seconds == NEVER else loop.call_later(seconds, _resolve, future)
        signal.wakers[wake := partial(wake_task, future)] = None
        try:
            if not signal.is_set():
                await future
        finally:
            del signal.wakers[wake]
            if timer is not None:
                timer.cancel()


def running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def wake_task(future: asyncio.Future[None]) -> None:
    # Under gevent, a loop that sleeps counts as running in all greenlets.
    if future.get_loop() is running_loop() and not has_green_threads():
        _resolve(future)
    else:
        call_soon(future.get_loop(), _resolve, future)


def _resolve(future: asyncio.Future[None]) -> None:
    if not future.done():  # else its task was cancelled
        future.set_result(None)


class _CallersThread:
    async def wait(self, signal: Signal, seconds: float) -> None:
        woken = Mailbox[None]()
        signal.wakers[wake := partial(woken.put, None)] = None
        try:
            if not signal.is_set():
                woken.take(time.monotonic() + seconds)
        finally:
            del signal.wakers[wake]


EVENT_LOOP: Final = _EventLoop()
CALLERS_THREAD: Final = _CallersThread()
RUNNER: Final[ContextVar[Runner]] = ContextVar("raftkv_runner", default=EVENT_LOOP)
"""Where the current coroutine runs."""


def run_blocking(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run the coroutine on the calling thread. It never yields, so Ctrl-C is raised inside it as in any function."""
    context = copy_context()  # unlike a `finally` block, the return from `run` can't be interrupted
    context.run(RUNNER.set, CALLERS_THREAD)
    try:
        context.run(coroutine.send, None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a coroutine of the blocking client has awaited asyncio")
