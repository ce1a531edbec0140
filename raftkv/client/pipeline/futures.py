"""The futures that the `_async` methods of `Client` return.

Completing a future takes its lock and runs the program's callbacks, and either may block: Ctrl-C inside
`concurrent.futures.wait` can leave the lock held for ever. So only the reader thread (blocking.py) completes futures,
without the client's lock, and it is replaced if it is stuck.

A program need not look at its futures. So closing the client, and the end of the program, wait for their writes, and
log how many have failed.
"""

import _thread
import atexit
import logging
import os
import sys
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from functools import cache, partial
from typing import Any, Final
from weakref import WeakSet

from raftkv.client.errors import Error
from raftkv.client.pipeline.calls import CANCELLED, PENDING, WRITE, PendingCall
from raftkv.client.runtime.worker import Worker
from raftkv.common.system import timed_waits
from raftkv.common.system.portable import has_green_threads
from raftkv.common.system.unpatched_clock import monotonic

_LOG: Final = logging.getLogger("concurrent.futures")
_WRITES_LOG: Final = logging.getLogger("raftkv.client")
_STUCK_S: Final = 0.05
"""How long a future whose lock is held may delay the next one."""
_all: Final = WeakSet["Futures"]()


class _LazyCondition(_thread.RLock):  # type: ignore[misc]
    """The part of `threading.Condition` that a `Future` uses. It creates a real condition only when a thread waits.

    Creating and notifying a real one costs about as much as the rest of a call, and a thread with many futures waits
    for only a few. The caller of either method must hold the lock.
    """

    _real: threading.Condition | None = None

    def wait(self, timeout: float | None = None) -> bool:
        real = vars(self).setdefault("_real", timed_waits.condition(self))
        return bool(real.wait(timeout))

    def notify_all(self) -> None:
        if self._real is not None:
            self._real.notify_all()
            vars(self).clear()  # break the reference cycle: the program may have disabled the garbage collector


class CallFuture(Future[Any]):
    """The future of a call. It can be cancelled until the call is sent. A cancelled call is never carried out."""

    def __init__(self, call: PendingCall, futures: Futures) -> None:
        # The same as `Future.__init__`, except for the condition. `_LazyCondition` is a native lock, which does not
        # tell greenlets apart.
        self._condition: Any = timed_waits.condition() if has_green_threads() else _LazyCondition()
        self._state = "PENDING"
        self._result = None
        self._exception = None
        self._waiters = []
        self._done_callbacks: list[object] = []
        self._call = call
        self._futures = futures
        self._has_result = False

    def cancel(self) -> bool:
        if not self._call.withdraw():
            return False
        is_cancelled = super().cancel()
        self._call.outcome = CANCELLED
        self._futures.complete(self._call)
        return is_cancelled

    def result(self, timeout: float | None = None) -> Any:
        if self._has_result:
            return self._call.outcome  # skip the lock, which would take most of this method's time
        self._futures.prepare_wait(self._call)
        try:
            return Future.result(self, timeout)
        finally:
            if self._exception is not None:
                self._futures.note_read_error(self._call)
            del self  # the traceback refers to this frame

    def exception(self, timeout: float | None = None) -> BaseException | None:
        self._futures.prepare_wait(self._call)
        if (error := super().exception(timeout)) is not None:
            self._futures.note_read_error(self._call)
        return error

    def add_done_callback(self, fn: Callable[[Any], object]) -> None:
        super().add_done_callback(partial(self._futures.call_back, fn))


class Futures:
    """The unfinished futures of a client."""

    def __init__(self, worker: Worker, timeout: float) -> None:
        self.pending: dict[PendingCall, CallFuture] = {}
        self.ended: deque[PendingCall] = deque()
        """The calls whose futures are to be completed."""
        self._worker = worker
        self.timeout = timeout
        self._current = 0
        """The `id` of the call whose future the thread is completing."""
        self._completing: CallFuture | None = None
        """The future that is being completed. It leaves `pending` before it is done, so the child of a fork needs this
        attribute to find it."""
        self._runs_callback = False
        self._seen = (0, False), 0.0
        self.is_used = False
        self._is_closing = False
        self._reads_errors = False
        """Whether the program has looked at a write's error. If so, only the failures during closing are logged."""
        self._failures = 0
        self._last_failure = ""
        _all.add(self)

    def complete_ended(self, thread: Worker) -> None:
        while self.ended and not thread.is_over:
            call = self.ended.popleft()
            self._current = id(call)
            self._runs_callback = False
            self._completing = self.pending.get(call)
            self.complete(call)
        if not thread.is_over:
            self._current = 0
            self._completing = None

    def complete(self, call: PendingCall) -> None:
        if (future := self.pending.pop(call, None)) is None:
            return
        if call.outcome is CANCELLED:
            Future.cancel(future)
            future.set_running_or_notify_cancel()  # for `wait` and `as_completed`
        elif isinstance(call.outcome, Error):
            self.count_failure(future, str(call.outcome))
            future.set_exception(call.outcome)
        else:
            future.set_result(call.outcome)
            future._has_result = True

    def call_back(self, callback: Callable[[CallFuture], object], future: Any) -> None:
        self._runs_callback |= id(future._call) == self._current
        try:
            callback(future)
        except BaseException:
            if not self._worker.is_own_thread():
                raise
            _LOG.exception("exception calling callback for a future of raftkv")  # SystemExit must not end the thread

    def is_stuck(self, now: float) -> bool:
        """Whether the thread has been completing the same future for too long. Call this regularly."""
        if (state := (self._current, self._runs_callback)) != self._seen[0] or not self._current:
            self._seen = state, now
        elif now - self._seen[1] > (self.timeout if self._runs_callback else _STUCK_S):
            self._current = 0
            return True
        return False

    def prepare_wait(self, call: PendingCall) -> None:
        """Complete the future now if no other thread will."""
        if call in self.pending:
            self.fail_inherited()
            if call.outcome is not PENDING and self._worker.is_own_thread():
                self.complete(call)

    def begin_use(self) -> None:
        """Call this before the first future."""
        self.is_used = True
        # A child of multiprocessing ends with `os._exit`, and runs only the finalizers of that module.
        if (util := sys.modules.get("multiprocessing.util")) and sys.modules["multiprocessing"].parent_process():
            _finalize_with(util, os.getpid())

    def wait_for_writes(self, until: float) -> None:
        """Wait for the writes that are unfinished now. From here on, every failure of a write counts for the log."""
        self._is_closing = True
        if self._worker.loss() is None:
            for call in reversed(self.pending.copy()):  # the last one ends last, so one wait usually suffices
                if call.kind == WRITE and call.outcome is PENDING and not call.wait(until - monotonic()):
                    return

    def note_read_error(self, call: PendingCall) -> None:
        if call.kind == WRITE and not self._is_closing:
            self._reads_errors = True
            self._failures = 0

    def count_failure(self, future: CallFuture, text: str) -> None:
        """Count a future's write as failed. This is idempotent."""
        is_logged = future._call.kind == WRITE and (self._is_closing or not self._reads_errors)
        if is_logged and vars(future).setdefault("_counted_by", token := object()) is token:
            self._failures += 1
            self._last_failure = text

    def log_failures(self) -> None:
        """Log the number of failed writes. Those that have not ended count too, since nobody will wait for them."""
        if self._worker.loss() is not None:
            return
        for future in filter(None, [*self.pending.copy().values(), self._completing]):
            if (outcome := future._call.outcome) is PENDING:
                self.count_failure(future, "the program has ended; the write may have been applied")
            elif isinstance(outcome, Error):
                self.count_failure(future, str(outcome))
        count, self._failures = self._failures, 0
        if count:
            text = "raftkv: %d of the writes that were begun with *_async calls failed. The last error: %s"
            _WRITES_LOG.error(text, count, self._last_failure)

    def fail_inherited(self) -> None:
        if loss := self._worker.loss():
            if (unfinished := self._completing) is not None:
                self.pending[unfinished._call] = unfinished
                self._completing = None
            for call, future in self.pending.copy().items():
                Future.__init__(future)  # a thread of the parent may hold the lock, and the callbacks are the parent's
                call.claim()
                if call.outcome is PENDING:
                    call.in_doubt += 1
                    call.outcome = call.error(*loss)
                self.complete(call)


@atexit.register
def _finish_writes() -> None:
    """Wait for the writes of the clients that are still open, unless Ctrl-C has ended the program."""
    uncaught = getattr(sys, "last_exc", None)
    is_interrupted = isinstance(uncaught, KeyboardInterrupt) and not hasattr(sys, "ps1")  # a prompt outlives Ctrl-C
    began = monotonic()
    clients = [*_all]
    try:
        for futures in clients:
            futures.wait_for_writes(began if is_interrupted else began + futures.timeout)
    finally:
        for futures in clients:
            futures.log_failures()


@cache
def _finalize_with(multiprocessing_util: Any, process: int) -> None:
    """Let the end of this child process call `_finish_writes`, once."""
    multiprocessing_util.Finalize(None, _finish_writes, exitpriority=0)


def _after_fork() -> None:
    for futures in [*_all]:
        futures.fail_inherited()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
