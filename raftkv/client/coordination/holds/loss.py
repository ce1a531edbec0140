"""The events that tell a program that a lease is lost.

They are instances of the standard events, but built on a `Signal`: any thread may set them, a task of any event loop
may wait for them, and they take no lock (interrupts.py).
"""

import asyncio
import threading
from collections.abc import Callable
from typing import Literal

from raftkv.client.runtime.tasks import Signal
from raftkv.client.runtime.waiting import NEVER


class _LossEvent:
    def __init__(self, is_lost: Callable[[], bool]) -> None:
        """`is_lost` reads the clock, since the timer that sets the event is late after a pause of the process."""
        super().__init__()
        self._is_lost = is_lost
        self._signal = Signal()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {'set' if self.is_set() else 'unset'}>"

    def is_set(self) -> bool:
        return self._signal.is_set() or self._is_lost()

    def set(self) -> None:
        self._signal.set()

    def clear(self) -> None:
        if self._signal.is_set():
            # Replace the signal, so that a waiter that has not woken up yet still finds the old signal set.
            self._signal = Signal()


class AsyncLoss(_LossEvent, asyncio.Event):
    async def wait(self) -> Literal[True]:
        if not self.is_set():
            await self._signal.wait()
        return True


class Loss(_LossEvent, threading.Event):
    def wait(self, timeout: float | None = None) -> bool:
        return self.is_set() or self._signal.wait_blocking(NEVER if timeout is None else timeout) or self.is_set()
