"""The rules for interrupts. All code that runs on a caller's thread follows them.

An *interrupt* is a signal handler (Ctrl-C, a time limit) or a finalizer. It may raise an exception or call the client,
and it may come between any two instructions: also in a `finally` block, and on Python 3.14 between a lock's `__enter__`
and its block (CPython issue 148874). Therefore:

1. Callers share state by single atomic operations on lists, dicts and deques (atomics.py), and wait only for objects
   of their own (waiting.py). An item is added to its new place before it is removed from the old one.
2. A lock that a caller has to take is an RLock, which knows its owner. After an exception the caller releases it if it
   holds it. `with` alone does not do that, so `threading.Event` and `Condition` are unsafe too.
3. Cleanup never waits, and is idempotent. It stands at the end of the `try` block and again in `except BaseException`.
4. An interrupted I/O step is not resumed. The next one discards the connection without waiting for any of its locks,
   and sends the pending calls again.
5. An interrupt that calls the client can't wait for the I/O step that it has suspended. It uses a fallback connection.
6. An event loop gets a callback twice if others depend on it, since an interrupt may end one before its first line.

The locks of `concurrent.futures` and `logging` do not follow these rules. pipeline/futures.py replaces a thread that is
stuck at a future's lock.
"""

import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Literal

from raftkv.common.system.portable import release_if_held


def call_locked[T](lock: threading.RLock, function: Callable[[], T]) -> T:
    """Call the function with the lock held (rule 2)."""
    try:
        lock.acquire()
        result = function()
        release_if_held(lock)
    except BaseException:
        release_if_held(lock)
        raise
    return result


@dataclass(slots=True)
class IoState:
    """Who uses a driver's connection, and what the latest I/O step has left behind (rules 4 and 5)."""

    owners: set[int] = field(default_factory=set)
    """The thread that runs an I/O step, and those that wait to run one."""
    holder: int = 0
    """The id of the thread in `owners` that holds the client's lock; 0 if none does, or if the thread has only just
    acquired the lock."""
    step: Literal["running", "complete"] = "complete"
    """A step that is still "running" when the next one begins was interrupted."""
    is_suspended: bool = False
    """Whether an owner has been seen to run a signal handler or a finalizer since the latest step began."""
    bug: BaseException | None = None
    """An unexpected exception in one of the client's own threads, such as MemoryError. Another attempt would probably
    fail too, so the next step fails all calls, and begins a new session."""
    _last_bug: BaseException | None = None

    def is_blocked_by_caller(self, own_threads: set[int]) -> bool:
        """Whether a caller's thread is suspended in an I/O step, so that a fallback connection would help.

        The client's own threads do not count. They run no signal handlers, so if they are late, a fallback connection
        only adds load.
        """
        return self.is_suspended and self.holder not in own_threads and not self.owners <= own_threads

    def report(self, bug: BaseException) -> None:
        """Store the exception in `bug`. It counts only once, although both the step and its thread report it."""
        if bug is not self._last_bug:
            self.bug = self._last_bug = bug
