"""How the client behaves while an interrupt or a cancellation ends the program's code.

asyncio cancels a task once for each call of `cancel`. A cancel scope of anyio, which Starlette uses, cancels every
further `await` too, unless a shielded scope protects it.

After an interrupt or a cancellation, a holder waits only briefly for its release (`LeaseRenewer.release_timeout`), and
the background thread does the rest. This module recognizes that state, and has the waits that a cancellation must not
cut short.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import Any


def is_ending() -> bool:
    """Whether the caller runs because of an interrupt or a cancellation, as `__exit__` or a `finally` block does. The
    cancellation with which `asyncio.timeout` and the like cause their TimeoutError does not count."""
    if (error := sys.exception()) is None:
        return False
    is_timeout = False
    for each in _with_contexts(error, None):
        if not (isinstance(each, Exception) or (is_timeout and isinstance(each, asyncio.CancelledError))):
            return True
        is_timeout = isinstance(each, TimeoutError) and not _is_cancelled()
    return False


def is_successful_exit() -> bool:
    """Whether the caller runs because of a `sys.exit()` that reports success, and that no interrupt has caused."""
    error = sys.exception()
    return isinstance(error, SystemExit) and not error.code and error.__context__ is None


def _is_cancelled() -> bool:
    """Whether the current task has been cancelled.

    The task itself has to be asked: if a cancelled task's cleanup times out, the TimeoutError shows no trace of the
    cancellation.
    """
    task = asyncio.current_task() if asyncio._get_running_loop() else None
    return task is not None and task.cancelling() > 0


def hidden_interrupt(
    error: BaseException | None, callers_error: BaseException | None
) -> KeyboardInterrupt | SystemExit | None:
    """Return the KeyboardInterrupt or SystemExit that was being handled when `error` was raised, as by a `finally`
    block that has failed.

    The search of the error's contexts stops at `callers_error`, which the client's caller was already handling. It
    skips a SystemExit that the program has converted with `raise ... from`, such as that of argparse.
    """
    is_converted = False
    for each in _with_contexts(error, callers_error):
        if isinstance(each, KeyboardInterrupt) or (isinstance(each, SystemExit) and not is_converted):
            return each
        is_converted = each.__suppress_context__
    return None


def _with_contexts(error: BaseException | None, end: BaseException | None) -> Iterator[BaseException]:
    seen = {id(end)}
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__context__


async def outlast_cancellation(wait: Callable[[], Awaitable[object]]) -> None:
    """Repeat `wait` until it returns, and then raise the last cancellation, if there was one. `wait` must return
    without yielding once its condition holds."""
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
    """Wait until the task has ended. Each cancellation of the caller calls `on_cancel`, and reaches the task once. The
    caller gets it too, after the task has ended, even if the task swallows it."""

    async def wait() -> None:
        if not task.done():
            await _CancelRelay(task, on_cancel)

    await outlast_cancellation(wait)


class _CancelRelay(asyncio.Future[None]):
    """A future that is done when a task is, and cancels that task at the moment when its own waiter is cancelled.

    At its end, `asyncio.run` cancels both tasks. asyncio merges the cancellations that a task gets before it runs
    again. If the waiter passed its cancellation on only after waking up, that would abort the task's cleanup.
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
