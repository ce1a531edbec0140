"""Waits that a cancellation must not cut short.

asyncio cancels a task once for each call of `cancel`. A cancel scope of anyio, which Starlette uses, cancels every
further `await` too, unless a shielded scope protects it.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any


async def wait_despite_cancellation(wait: Callable[[], Awaitable[object]]) -> None:
    """Await `wait()` to its end, and call it again after each cancellation. Then raise the last cancellation, if there
    was one. `wait` must return without yielding once its condition holds.
    """
    try:
        await wait()
        return
    except asyncio.CancelledError as error:
        cancellation = error
    with _shield_from_anyio():
        while True:
            try:
                await wait()
                break
            except asyncio.CancelledError as error:
                cancellation = error
    raise cancellation


def _shield_from_anyio() -> AbstractContextManager[object]:
    anyio = sys.modules.get("anyio")
    return nullcontext() if anyio is None else anyio.CancelScope(shield=True)


async def await_task(task: asyncio.Task[Any], on_cancel: Callable[[], object] = lambda: None) -> None:
    """Wait until the task has ended. Each cancellation of the caller calls `on_cancel`, and is forwarded to the task
    once. After the task has ended, the caller gets CancelledError, even if the task has swallowed it.
    """

    async def wait() -> None:
        if not task.done():
            await _CancelRelay(task, on_cancel)

    await wait_despite_cancellation(wait)


class _CancelRelay(asyncio.Future[None]):
    """A future that completes with a task. Cancelling the future cancels the task synchronously.

    At its end, `asyncio.run` cancels both that task and the one that awaits this future. asyncio merges the
    cancellations that a task gets before it runs again. If the waiter passed its cancellation on only after waking up,
    that would abort the task's cleanup.
    """

    def __init__(self, task: asyncio.Task[Any], on_cancel: Callable[[], object]) -> None:
        super().__init__(loop=task.get_loop())
        self._task = task
        self._on_cancel = on_cancel
        task.add_done_callback(self._finish)

    def cancel(self, msg: Any = None) -> bool:
        if not self.done():
            self._task.remove_done_callback(self._finish)
            self._on_cancel()
            self._task.cancel(msg)
        return super().cancel(msg)

    def _finish(self, _: object) -> None:
        if not self.done():
            self.set_result(None)
