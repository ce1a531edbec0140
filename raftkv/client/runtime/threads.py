"""Runs blocking functions in new threads."""

__lazy_modules__ = ["raftkv.client.runtime.tasks"]

import traceback
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from raftkv.client.errors import NOT_DONE, NotApplied
from raftkv.client.runtime.tasks import EVENT_LOOP, RUNNER, Signal, asyncio_loop
from raftkv.common.system.portable import start_thread


def why_own_thread(otherwise: str) -> str:
    """Return the error text for a call that would wait on one of the client's own threads. The text blames a finalizer
    if one is on the stack, and is `otherwise` if not."""
    for frame, _ in traceback.walk_stack(None):
        if frame.f_code.co_name == "__del__" or frame.f_globals.get("__name__") == "weakref":
            return (
                "the garbage collector runs this finalizer (__del__) on the client's own thread, which can't wait for "
                "a call: use the _async form, or make the call before the object is dropped"
            )
    return otherwise


def start[T](function: Callable[..., T], *arguments: Any) -> Future[T]:
    """Run the function in a new thread. Raises NotApplied if the system cannot start one."""
    outcome: Future[T] = Future()
    outcome.set_running_or_notify_cancel()  # now it can't be cancelled, so the thread can always set its result

    def work() -> None:
        try:
            outcome.set_result(function(*arguments))
        except BaseException as error:
            outcome.set_exception(error)

    try:
        start_thread("call", work)
    except RuntimeError as error:
        raise NotApplied(f"{error}; {NOT_DONE}", "RESOURCE_EXHAUSTED") from None
    return outcome


async def in_thread[T](function: Callable[..., T], /, *arguments: Any, **options: Any) -> T:
    """Like `asyncio.to_thread`, but always in a new thread. If the caller is cancelled, the function still runs to its
    end. With `to_thread`, it would occupy a thread of the event loop's pool until then. Raises NotApplied if the system
    cannot start a thread. `to_thread` would fail too, but only after queueing the function, which might run later."""
    if RUNNER.get() is EVENT_LOOP:
        asyncio_loop()  # raises before the function has any effect
    outcome = start(lambda: function(*arguments, **options))
    outcome.add_done_callback((ended := Signal()).set)
    await ended.wait()
    return outcome.result()
