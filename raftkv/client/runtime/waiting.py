"""How a thread waits for another one: for a `Wakeup` (system/timed_waits.py) or a `Mailbox` of its own.

Nothing here guards state with a lock (interrupts.py), and only the waiter ever blocks. Under gevent and eventlet, a
wait lets the other greenlets run.
"""

__lazy_modules__ = ["asyncio"]

import asyncio
import sys
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from importlib import import_module
from typing import Any, Final

from raftkv.common.system.portable import green_library, thread_has_hub
from raftkv.common.system.timed_waits import LockWakeup, Wakeup, wakeup
from raftkv.common.system.unpatched_clock import monotonic

NEVER: Final = float("inf")
_SIGNALS_S: Final = 1.0
"""The longest time that a waiting thread sleeps at once. A signal that arrives just before a thread begins to wait does
not wake it, so without this limit Ctrl-C would have no effect."""
_POLL_S: Final = 0.005


class _GeventWakeup(LockWakeup):
    _notify: Callable[[], object] | None = None

    def set(self) -> None:
        super().set()
        if (notify := self._notify) is not None:
            notify()

    def wait(self, seconds: float) -> bool:
        event = import_module("gevent.event").Event()
        self._notify = partial(sys.modules["gevent"].get_hub().loop.run_callback_threadsafe, event.set)
        if not self.is_set():
            event.wait(seconds)
        self._notify = None
        return super().wait(0)


class _EventletWakeup(LockWakeup):
    """A wakeup whose waiter polls, because another thread can't wake eventlet's hub."""

    def wait(self, seconds: float) -> bool:
        until = monotonic() + seconds
        while not self.is_set() and monotonic() < until:
            sys.modules["eventlet"].sleep(_POLL_S)
        return super().wait(0)


def callers_wakeup() -> Wakeup:
    """Return a wakeup on which the calling thread can wait, even if it runs greenlets.

    If a program patches sockets but not threads, a plain `wakeup()` would block all greenlets of the thread.
    """
    if not (library := green_library()) or not thread_has_hub(library):
        return wakeup()
    return _GeventWakeup() if library == "gevent" else _EventletWakeup()


class Mailbox[T]:
    """A queue from any threads to a single one."""

    def __init__(self) -> None:
        self.items: deque[T] = deque()
        self._wakeup = callers_wakeup()

    def put(self, item: T) -> None:
        self.items.append(item)
        self._wakeup.set()

    def take(self, until: float = NEVER) -> T | None:
        """Return the next item, or None if there is none at the time `until` (time.monotonic)."""
        while not self.items and (left := until - monotonic()) > 0:
            self._wakeup.wait(min(left, _SIGNALS_S))
        return self.items.popleft() if self.items else None


def call_soon(loop: asyncio.AbstractEventLoop, function: Callable[..., object], *arguments: Any) -> None:
    """Let the event loop call the function, from any thread. Does nothing if the loop is closed: then no task waits."""
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(function, *arguments, context=Context())  # not with this thread's `RUNNER`
