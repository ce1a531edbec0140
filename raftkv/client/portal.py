"""Lets the blocking objects of a `Client` run the coroutines of their asyncio twins (tasks.py)."""

from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from typing import Any

from raftkv.client.errors import NOT_DONE
from raftkv.client.runtime.tasks import Task, run_blocking
from raftkv.client.store import RemoteStore


class Portal:
    """Runs coroutines for the blocking objects of a `Client`. Safe from any thread."""

    def __init__(self, store: RemoteStore) -> None:
        self.store = store
        self.resumers: dict[int, Callable[[], object]] = {}
        """Functions that let mirrors with callbacks go on after a fork. They may block."""

    def call[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run the coroutine on the calling thread."""
        try:
            self._check()
            return run_blocking(coroutine)
        finally:
            coroutine.close()

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run the coroutine on the background thread, which owns the watches, and wait for it. Ctrl-C cancels it."""
        task = Task(is_awaited=True)
        task.cancel = coroutine.close
        try:
            self._check()
            self.store.spawn(coroutine, task)
            result: T = run_blocking(task.result())
            return result
        except BaseException:
            task.cancel()
            raise

    def iterate[T](self, items: AsyncIterator[T]) -> Iterator[T]:
        """Yield the items of an asynchronous iterator, which runs on the background thread."""

        async def next_one() -> T:
            return await anext(items)

        while True:
            try:
                yield self.run(next_one())
            except StopAsyncIteration:
                return

    def _check(self) -> None:
        worker = self.store.cluster.worker
        driver = self.store._driver
        if driver.io.owners:
            driver.for_caller()  # notices a signal handler that has suspended an I/O step, and may wait here
        if worker.refusal() or worker.is_own_thread():
            self.store.renew()
            self.store.cluster.check(NOT_DONE)


class Blocking[T]:
    """The base of a blocking class (`Lock`) that runs the methods of its asyncio twin `T` (`AsyncLock`).
    scripts/generate_blocking.py writes the methods that do nothing else."""

    def __init__(self, portal: Portal, twin: T) -> None:
        self._portal = portal
        self._twin = twin

    def __repr__(self) -> str:
        text = repr(self._twin)
        return text.replace("Async", "", 1) if text.startswith("<Async") else super().__repr__()
