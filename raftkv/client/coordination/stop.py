"""Ends a wait when the program sets an event, so that a worker can stop between two jobs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from raftkv.client.errors import WrongType

_POLL_S: Final = 0.1
"""The event is polled, since an event loop can't wait for one of threads or processes."""


class Stop(Protocol):
    """An event of `threading`, `multiprocessing` or `asyncio`."""

    def is_set(self) -> bool: ...


async def unless_stopped(
    wait: Callable[[], Awaitable[bool]], stop: Stop | None, is_busy: Callable[[], bool] = lambda: False
) -> bool:
    """Return the result of `wait`; or cancel it and return False, if `stop` is set before it has one. It is not
    cancelled while `is_busy`."""
    if stop is None:
        return await wait()
    if not hasattr(stop, "is_set"):
        raise WrongType(f"stop must be an event, not {type(stop).__name__}")
    waiting = asyncio.ensure_future(wait())
    try:
        while not waiting.done() and (not stop.is_set() or is_busy()):
            await asyncio.wait({waiting}, timeout=_POLL_S)
    finally:
        if waiting.cancel():
            await asyncio.wait({waiting})
    return not waiting.cancelled() and waiting.result()
