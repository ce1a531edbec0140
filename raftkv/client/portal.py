"""Runs the coroutines of a `Client`'s locks, watches and transactions in an event loop on one thread.

The first such call starts the thread. If an exception (Ctrl-C) interrupts a caller while it waits, its coroutine is
cancelled.
"""

from __future__ import annotations

import _thread
import asyncio
import logging
import select
import selectors
import sys
import threading
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
from contextlib import closing, suppress
from contextvars import Context, ContextVar
from functools import partial
from typing import Any, Final, Generic, TypeVar

from raftkv.client.errors import NOT_DONE, NotApplied
from raftkv.client.inheritance import keep
from raftkv.client.store import RemoteStore
from raftkv.client.tasks import run_blocking
from raftkv.client.threads import why_own_thread
from raftkv.client.waiting import Mailbox, call_soon
from raftkv.client.worker import JobThread

T = TypeVar("T")

_LOG: Final = logging.getLogger(__name__)
_END_S: Final = 1.0
"""How long the coroutines may take to end when the client is closed."""
_FOR_EVER_S: Final = 1e6

CALLING_THREAD: Final = ContextVar("calling_thread", default=0)
"""In a task that `Portal.run` has started, the identifier of the thread that waits for it."""


def _swap_running(
    loop: asyncio.AbstractEventLoop | None = None, task: asyncio.Task[Any] | None = None
) -> tuple[asyncio.AbstractEventLoop | None, asyncio.Task[Any] | None]:
    """Make this loop and this task the running ones, and return the former ones.

    asyncio knows one running loop for each thread of the system, and from Python 3.14 on one task, and refuses to run a
    second. But under gevent and eventlet, the program's loop and those of all clients share one such thread. asyncio
    has no public functions for this; these are the ones that it exports for event loops."""
    former, former_task = None, None
    with suppress(RuntimeError):
        former = asyncio.get_running_loop()
    if former is not None and sys.version_info >= (3, 14) and (former_task := asyncio.current_task()):
        asyncio._leave_task(former, former_task)
    asyncio._set_running_loop(loop)
    if loop is not None and task is not None:
        asyncio._enter_task(loop, task)
    return former, former_task


class _Selector(selectors.BaseSelector):
    """Waits for the event loop, which meanwhile does not count as running, since other greenlets run."""

    def __init__(self, thread: JobThread) -> None:
        # Not epoll, whose descriptor a forked process would share.
        self._selector = selectors.PollSelector() if hasattr(select, "poll") else selectors.SelectSelector()
        self._thread = thread
        self.outer: tuple[asyncio.AbstractEventLoop | None, asyncio.Task[Any] | None] = None, None
        """The loop and the task that another greenlet was running when this one woke up."""

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        return self._selector.register(fileobj, events, data)

    def unregister(self, fileobj: Any) -> selectors.SelectorKey:
        return self._selector.unregister(fileobj)

    def get_map(self) -> Mapping[Any, selectors.SelectorKey]:
        return self._selector.get_map()

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        own = _swap_running(*self.outer)
        try:
            events = self._selector.select(timeout)
            while self._thread.is_inherited():  # the loop has survived a fork or a patch, and another one replaces it
                time.sleep(_FOR_EVER_S)
            return events
        finally:
            self.outer = _swap_running(*own)


class _LoopThread(JobThread):
    _loop: asyncio.AbstractEventLoop | None = None

    def post(self, job: Callable[[], object]) -> None:
        """Let the thread call `job`. Raises NotApplied if the system has no thread or no file descriptor left."""
        if not (self.is_running or self.is_closed):
            self._start()
        self._jobs.append(job)  # only now: if `_start` fails, a thread that another caller starts must not call `job`
        if (loop := self._loop) is not None:
            Context().run(call_soon, loop, self._run_jobs)

    def _start(self) -> None:
        failures = Mailbox[str]()
        try:
            _thread.start_new_thread(self._create_loop, (failures,))
            failure = failures.take()
        except RuntimeError as error:
            failure = str(error)
        if failure:
            raise NotApplied(f"{failure}; {NOT_DONE}", "RESOURCE_EXHAUSTED")

    def end(self) -> None:
        """Cancel all coroutines, and end the thread. Any thread may call this at any time; it never blocks."""
        self.is_closed = True
        self.post(lambda: asyncio.ensure_future(self._end()))  # even if it is not running: it may be just starting

    async def _end(self) -> None:
        # Let the tasks end whose responses have just arrived. If they were cancelled, their outcome would be lost.
        await asyncio.sleep(_END_S / 100)
        until = time.monotonic() + _END_S
        while (tasks := asyncio.all_tasks() - {asyncio.current_task()}) and time.monotonic() < until:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks, timeout=_END_S / 10)
        await asyncio.sleep(0)  # for the callbacks of tasks that have just ended
        asyncio.get_running_loop().stop()

    def _create_loop(self, failures: Mailbox[str]) -> None:
        """`failures` gets the reason why the system refuses an event loop, or an empty string."""
        try:
            loop = asyncio.SelectorEventLoop(selector := _Selector(self))
        except OSError as error:
            failures.put(str(error))
            return
        failures.put("")
        with closing(loop):
            self._run(partial(self._serve, loop, selector))

    def _serve(self, loop: asyncio.AbstractEventLoop, selector: _Selector) -> None:
        self._loop = loop  # from now on callers wake it
        loop.call_soon(self._run_jobs)
        while True:
            selector.outer = _swap_running()
            try:
                loop.run_forever()
                break
            except BaseException:  # such as SystemExit in a callback: other callers still need the loop
                _LOG.exception("a callback in a client's event loop has failed")
            finally:
                _swap_running(*selector.outer)
        loop.close()  # before `at_end`, so that a closed client has no file descriptors


class Portal:
    """Lets threads run coroutines in the event loop, and wait for their results. Safe from any thread."""

    def __init__(self, store: RemoteStore) -> None:
        self.store = store
        self._loop = _LoopThread()
        self.resumers: dict[int, Callable[[], object]] = {}
        """Functions that let mirrors with callbacks go on after a fork. They may block."""

    def reset(self) -> None:
        """Use a new event loop, after a fork."""
        keep(self)
        self._loop = _LoopThread()

    def call(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run the coroutine on the calling thread."""
        try:
            self.store.renew()
            self._check()
            return run_blocking(coroutine)
        finally:
            coroutine.close()

    def run(
        self, coroutine: Coroutine[Any, Any, T], undo: Callable[[T], Coroutine[Any, Any, object]] | None = None
    ) -> T:
        """Wait for the coroutine, and return its result. If an exception (Ctrl-C) interrupts the waiting thread, the
        coroutine is cancelled. If the coroutine completes all the same, the caller does not get the result, and the
        event loop runs `undo(result)`."""
        try:
            self.store.renew()
        except BaseException:
            coroutine.close()
            raise
        loop = self._loop
        done: Mailbox[asyncio.Task[T] | None] = Mailbox()
        unclaimed, tasks = deque([None]), list[asyncio.Task[T]]()
        thread = threading.get_ident()

        def start(job: Coroutine[Any, Any, Any]) -> None:
            CALLING_THREAD.set(thread)
            tasks.append(asyncio.ensure_future(job))

        def begin() -> None:
            with suppress(IndexError):
                unclaimed.pop()
                start(coroutine)
                tasks[0].add_done_callback(done.put)

        def abandon() -> None:
            tasks[0].cancel()
            tasks[0].add_done_callback(take_back)

        def take_back(task: asyncio.Task[T]) -> None:
            if not task.cancelled() and task.exception() is None and undo is not None:
                start(undo(task.result()))

        try:
            self._check()
            loop.post(begin)
            task = loop.wait(done)
            if task is None or task.cancelled():
                raise NotApplied("the client is closed", "CANCELLED")
            return task.result()
        except BaseException:
            try:
                unclaimed.pop()
            except IndexError:
                with suppress(NotApplied):
                    loop.post(abandon)
            else:
                coroutine.close()
            raise

    def iterate(self, items: AsyncIterator[T]) -> Iterator[T]:
        """Yield the items of an asynchronous iterator, which runs in the event loop."""

        async def next_one() -> T:
            return await anext(items)

        while True:
            try:
                yield self.run(next_one())
            except StopAsyncIteration:
                return

    def end(self, waits: bool = True) -> None:
        """Cancel all coroutines, and end the thread."""
        loop, worker = self._loop, self.store.cluster.worker
        if worker.loss() is None:
            # Cancel the coroutines only after `worker` has ended their calls, with errors that say whether these may
            # have been applied: `run` reports a cancelled coroutine as not applied.
            worker.at_end.append(loop.end)
            if not worker.is_running:
                loop.end()
            if waits and loop.is_running and not (loop.is_own_thread() or worker.is_own_thread()):
                loop.wait(Mailbox[None](), time.monotonic() + 2 * _END_S)

    def _check(self) -> None:
        self.store.cluster.check(NOT_DONE)
        if self._loop.is_own_thread():
            reason = why_own_thread("a callback must not wait for a call")
            raise NotApplied(f"{reason}; {NOT_DONE}", "FAILED_PRECONDITION")


class Blocking(Generic[T]):
    """The base of a blocking class (`Lock`) that runs the methods of its asyncio twin `T` (`AsyncLock`) in the event
    loop. scripts/generate_blocking.py writes the methods that do nothing else."""

    def __init__(self, portal: Portal, twin: T) -> None:
        self._portal = portal
        self._twin = twin

    def __repr__(self) -> str:
        text = repr(self._twin)
        return text.replace("Async", "", 1) if text.startswith("<Async") else super().__repr__()
