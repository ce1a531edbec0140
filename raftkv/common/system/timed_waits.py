"""Timed waits between threads that do not follow the wall clock. The package uses no others.

On Linux, a Python without `sem_clockwait` gives the timeouts of `threading`, `queue` and `concurrent.futures` to the
kernel as times of the wall clock. If that clock is set back by an hour, a wait in progress takes an hour longer. This
concerns builds for musl or an old glibc, such as conda-forge's. There, the functions of this module return objects
that wait on a futex. Elsewhere they return the standard library's own.

`time.sleep`, `poll` and asyncio are not affected. Nor are gevent and eventlet, whose objects are used once they have
replaced the threads. A program may patch at any time, so each wait looks that up anew.
"""

import concurrent.futures
import math
import queue
import sys
import sysconfig
import threading
from contextlib import suppress
from typing import Any, Final, Protocol

from raftkv.common.system.portable import has_green_threads
from raftkv.common.system.unpatched_clock import monotonic

_NATIVE_S: Final = 0.02
"""How long `acquire` waits by the lock's own means, which notice a release at once."""
_POLL_S: Final = 0.002

_needs_futex: Final = sys.platform == "linux" and not sysconfig.get_config_var("HAVE_SEM_CLOCKWAIT")
_has_futex = False
if _needs_futex:
    with suppress(ImportError, OSError, AttributeError):  # a build without ctypes, or a static one
        from raftkv.common.system.futex import Futex, is_available

        _has_futex = is_available()


def follow_wall_clock() -> bool:
    """Whether the waits follow the wall clock after all, because this interpreter needs a futex and cannot use one."""
    return _needs_futex and not _has_futex


def _uses_futex() -> bool:
    return _has_futex and not has_green_threads()


class Wakeup(Protocol):
    """Like a `threading.Event` for a single waiter, which clears it by waking up. An exception from a signal handler
    cannot leave it locked or half set."""

    def is_set(self) -> bool: ...

    def set(self) -> None: ...

    def wait(self, seconds: float) -> bool:
        """Wait until the wakeup is set, and clear it. Returns False if the time is over first."""


class LockWakeup:
    """The `Wakeup` of an interpreter whose locks do not follow the wall clock."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        """Unlocked while the wakeup is set."""
        self._lock.acquire()

    def is_set(self) -> bool:
        return not self._lock.locked()

    def set(self) -> None:
        if self._lock.locked():
            try:  # noqa: SIM105  `suppress` would cost three calls
                self._lock.release()
            except RuntimeError:  # another thread was quicker
                pass

    def wait(self, seconds: float) -> bool:
        return self._lock.acquire(True, min(max(seconds, 0.0), threading.TIMEOUT_MAX))


def wakeup() -> Wakeup:
    """Return the cheapest means for one thread to wait for others."""
    return Futex() if _has_futex and not has_green_threads() else LockWakeup()


def event() -> threading.Event:
    """Use this in place of `threading.Event()`."""
    return _Event() if _uses_futex() else threading.Event()


def condition(lock: Any = None) -> threading.Condition:
    """Use this in place of `threading.Condition(lock)`."""
    return _Condition(lock) if _uses_futex() else threading.Condition(lock)


def simple_queue() -> queue.SimpleQueue[Any]:
    """Use this in place of `queue.SimpleQueue()`. Any threads may put items, but only one at a time may get them."""
    return _SimpleQueue() if _uses_futex() else queue.SimpleQueue()


def is_done(future: concurrent.futures.Future[Any], seconds: float) -> bool:
    """Wait until the future is done, but at most for this time. Returns whether it is done."""
    if not _uses_futex():
        return bool(concurrent.futures.wait([future], seconds).done)
    # Register as `concurrent.futures.wait` does. A callback cannot be removed again, and some callers poll for days.
    waiter: Any = _FutureWaiter()
    with future._condition:
        if future.done():
            return True
        future._waiters.append(waiter)
    try:
        waiter.wakeup.wait(seconds)
    finally:
        with future._condition:
            future._waiters.remove(waiter)
    return future.done()


def acquire(lock: threading.Lock | threading.RLock, seconds: float) -> bool:
    """Acquire a lock that its holders soon release, or return False after `seconds` (-1: no limit).

    A release wakes no futex, so this polls after `_NATIVE_S`. If the wall clock is set back just within that time, the
    wait lasts until the holder releases the lock.
    """
    if seconds <= 0 or not _uses_futex():
        return lock.acquire(True, seconds)
    until = monotonic() + seconds
    is_acquired = lock.acquire(True, min(seconds, _NATIVE_S))
    while not is_acquired and (left := until - monotonic()) > 0:
        Futex().wait(min(left, _POLL_S))  # a patched `time.sleep` would switch to other greenlets
        is_acquired = lock.acquire(False)
    return is_acquired


class _FutureWaiter:
    def __init__(self) -> None:
        self.wakeup = Futex()

    def add_result(self, future: object) -> None:
        self.wakeup.set()

    add_exception = add_cancelled = add_result


class _Condition(threading.Condition):
    def wait(self: Any, timeout: float | None = None) -> bool:
        """Do what `threading.Condition.wait` does, with a futex in place of the waiter's lock."""
        if timeout is None or has_green_threads():
            return super().wait(timeout)
        if not self._is_owned():
            raise RuntimeError("cannot wait on un-acquired lock")
        waiter = Futex()
        self._waiters.append(waiter)
        state = self._release_save()
        try:
            return waiter.wait(timeout)
        finally:
            self._acquire_restore(state)
            if waiter in self._waiters:
                self._waiters.remove(waiter)


class _Event(threading.Event):
    """An event without a lock. A waiter registers before it reads the flag, and `set` writes the flag before it reads
    the waiters, so no wake-up is lost."""

    def __init__(self) -> None:
        self._flag = False
        self._waiters: list[Wakeup] = []

    def set(self) -> None:
        self._flag = True
        for waiter in self._waiters.copy():
            waiter.set()

    def clear(self) -> None:
        self._flag = False

    def wait(self, timeout: float | None = None) -> bool:
        if self._flag:
            return True
        waiter = wakeup()
        self._waiters.append(waiter)
        try:
            return self._flag or waiter.wait(math.inf if timeout is None else timeout)
        finally:
            self._waiters.remove(waiter)


class _SimpleQueue(queue.SimpleQueue):  # type: ignore[type-arg]  # gevent may have replaced the generic class
    def __init__(self) -> None:
        super().__init__()
        self._arrived = Futex()

    def put(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        super().put(item)
        self._arrived.set()

    def put_nowait(self, item: Any) -> None:
        self.put(item)

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        if not block or timeout is None:
            return super().get(block)
        until = monotonic() + timeout
        while self.empty() and self._arrived.wait(until - monotonic()):
            pass
        return super().get(False)
