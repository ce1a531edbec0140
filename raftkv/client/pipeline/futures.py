"""The futures that the `_async` methods of `Client` return.

Completing a future takes its lock and runs the program's callbacks, and either may block: Ctrl-C inside
`concurrent.futures.wait` can leave the lock held for ever. So only the reader thread (blocking.py) completes futures,
without the client's lock, and a new thread replaces it if it is stuck.

A program may ignore its futures. So the client waits for their writes when it is closed or the program exits, and
reports the failures that the program has not seen (failed_writes.py).
"""

import _thread
import logging
import os
import sys
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, Final
from weakref import WeakSet

from raftkv.client.errors import Error, OutcomeUnknown
from raftkv.client.pipeline.calls import CANCELLED, PENDING, WRITE, PendingCall
from raftkv.client.pipeline.failed_writes import FailedWrites, Tally
from raftkv.client.runtime.exits import ExitHook
from raftkv.client.runtime.worker import Worker
from raftkv.common.system import timed_waits
from raftkv.common.system.portable import has_green_threads
from raftkv.common.system.unpatched_clock import monotonic

_LOG: Final = logging.getLogger("concurrent.futures")
_STUCK_S: Final = 0.05
"""How long the reader thread may block on a future's lock before it counts as stuck."""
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

    _is_observed = False
    """Whether the program has read the error, added a callback, or tried to cancel the call."""
    _is_awaited = False
    """Whether a thread waits in `result` or `exception`, and so is about to read the error."""
    _counted_in: list[Tally] | None = None
    """None until the write is counted as failed. Then a list with its tally, which is emptied once the program observes
    the failure.
    """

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
            self._observe()  # the program no longer wants this write, so its failure is no loss
            return False
        is_cancelled = super().cancel()
        self._call.outcome = CANCELLED
        self._futures.complete(self._call)
        return is_cancelled

    def result(self, timeout: float | None = None) -> Any:
        if self._has_result:
            return self._call.outcome  # skip the lock, which would take most of this method's time
        try:
            self._is_awaited = True
            self._futures.prepare_wait(self._call)
            return Future.result(self, timeout)
        finally:
            self._is_awaited = False
            if isinstance(self._call.outcome, Error):
                self._end_wait()
            del self  # the traceback refers to this frame

    def exception(self, timeout: float | None = None) -> BaseException | None:
        try:
            self._is_awaited = True
            self._futures.prepare_wait(self._call)
            return super().exception(timeout)
        finally:
            self._is_awaited = False
            if isinstance(self._call.outcome, Error):
                self._end_wait()

    def add_done_callback(self, fn: Callable[[Any], object]) -> None:
        self._observe()
        super().add_done_callback(partial(self._futures.call_back, fn))

    def count_failure(self, error: Error) -> None:
        """Count the write as failed, unless the program learns of it through this future. This is idempotent."""
        if not self._is_awaited:
            self._count(error)
        if self._is_observed:  # checked last, since another thread may add a callback meanwhile
            self._discount()

    def count_unfinished(self) -> None:
        """Count the write as failed unless it has succeeded. Call this if the future will never be completed."""
        if (outcome := self._call.outcome) is PENDING:
            self._count(OutcomeUnknown("the program has ended; the write may have been applied", "CANCELLED"))
        elif isinstance(outcome, Error):
            self.count_failure(outcome)

    @property
    def needs_waiting(self) -> bool:
        """Whether this is a write that has neither ended nor been reported as lost."""
        return self._call.kind == WRITE and self._call.outcome is PENDING and self._counted_in is None

    def _end_wait(self) -> None:
        if self._exception is None:  # the wait has ended just before the failure
            self.count_failure(self._call.outcome)
        else:
            self._observe()

    def _observe(self) -> None:
        self._is_observed = True
        if self._counted_in:
            self._discount()

    def _count(self, error: Error) -> None:
        if self._call.kind == WRITE:
            tally = self._futures.failures.tally_of(error)
            if vars(self).setdefault("_counted_in", own := [tally]) is own:
                tally.count += 1

    def _discount(self) -> None:
        with suppress(IndexError):
            (self._counted_in or []).pop().count -= 1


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
        self.failures = FailedWrites()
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
            future.count_failure(call.outcome)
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
        _AT_EXIT.register()

    def wait_for_writes(self, until: float) -> None:
        """Wait for the writes that are unfinished now."""
        if self._worker.loss() is None:
            for call, future in reversed(self.pending.copy().items()):  # one wait for the last usually suffices
                if future.needs_waiting and not call.wait(until - monotonic()):
                    return

    def count_unfinished(self) -> None:
        """Count the failed writes whose futures are not done, and the writes that have not ended."""
        if self._worker.loss() is None:
            for future in filter(None, [*self.pending.copy().values(), self._completing]):
                future.count_unfinished()

    def log_failures(self) -> None:
        if self._worker.loss() is None:  # else they are the parent's
            self.failures.log()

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


def _finish_writes() -> None:
    """Wait for the writes of the clients that are still open, unless Ctrl-C has ended the program."""
    uncaught = getattr(sys, "last_exc", None)
    is_interrupted = isinstance(uncaught, KeyboardInterrupt) and not hasattr(sys, "ps1")  # Ctrl-C does not end a REPL
    began = monotonic()
    clients = [*_all]
    try:
        for futures in clients:
            futures.wait_for_writes(began if is_interrupted else began + futures.timeout)
    finally:
        for futures in clients:
            futures.count_unfinished()
        for futures in clients:
            futures.log_failures()


_AT_EXIT: Final = ExitHook(_finish_writes)


def _after_fork() -> None:
    for futures in [*_all]:
        futures.fail_inherited()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
