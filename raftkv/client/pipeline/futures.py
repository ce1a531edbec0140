"""The futures that the `_async` methods of `Client` return.

Each `concurrent.futures.Future` has a lock. Creating this lock takes half the time of creating the future. And if an
exception (Ctrl-C) interrupts a thread that waits for the future, the lock may stay locked: then the client's thread,
which sets the result, would block for ever. So the futures here share one lock that can be replaced.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import CancelledError, Future, TimeoutError
from concurrent.futures._base import CANCELLED, CANCELLED_AND_NOTIFIED, FINISHED, LOGGER, PENDING
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, Final, Protocol

from raftkv.client.errors import Error
from raftkv.client.pipeline.calls import Call
from raftkv.client.threads import new_queue
from raftkv.protocol.operations import Code

_LOCK_TIMEOUT_S: Final = 0.2
"""How long a thread waits for the shared lock before it creates a new one. `wait` and `as_completed` of
concurrent.futures hold the lock while they check their futures: 2 us for each, so 0.2 s are enough for 100,000."""


class _Conditions:
    """One lock that replaces the `threading.Condition` of each future.

    `wait` and `as_completed` lock the conditions of all their futures while they check them, so that no future becomes
    done meanwhile. An exception may interrupt them and leave the lock locked. So after a timeout, a new lock replaces
    the old one.
    """

    def __init__(self) -> None:
        # Reentrant: `wait` acquires it once for each of its futures. And the thread that holds it may run a finalizer
        # that uses a future.
        self._lock: Any = threading.RLock()

    def acquire(self) -> None:
        while not (lock := self._lock).acquire(timeout=_LOCK_TIMEOUT_S):
            new = threading.RLock()
            if self._lock is lock:  # otherwise another thread has replaced it, and may hold the new one
                self._lock = new

    def release(self, *_: object) -> None:
        try:  # noqa: SIM105  # `suppress` takes ten times as long
            self._lock.release()
        except RuntimeError:
            pass  # the lock was replaced meanwhile

    def renew(self) -> None:
        self._lock = threading.RLock()

    def are_held(self) -> bool:
        """Whether the calling thread holds the lock."""
        return bool(self._lock._is_owned())

    __enter__, __exit__ = acquire, release


CONDITIONS: Final = _Conditions()
"""A thread holds this while it sets the results of futures."""

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=CONDITIONS.renew)


class _Event:
    """Like `threading.Event`, but `set` never blocks.

    `wait` and `as_completed` of concurrent.futures create a *waiter*, add it to each of their futures, and block on its
    event, which is of this class.
    """

    def __init__(self) -> None:
        self._is_set = False
        self._changes: SimpleQueue[None] = new_queue()
        self.futures: dict[LeanFuture, None] = {}
        """The futures that will notify the waiter."""
        self.doubtful: Any = None
        """The waiter, if a future may have become done after its state was checked and before the waiter was added to
        it; otherwise None."""

    def set(self) -> None:
        self._is_set = True
        self._changes.put(None)

    def clear(self) -> None:
        self._is_set = False

    def is_set(self) -> bool:
        return self._is_set

    def wait(self, timeout: float | None = None) -> bool:
        if self.doubtful is not None:
            self._look_again()
        if not self._is_set:
            for future in list(self.futures):
                future.end_if_lost()
        deadline = None if timeout is None else time.monotonic() + timeout
        while not self._is_set:
            try:
                self._changes.get(timeout=None if deadline is None else max(0.0, deadline - time.monotonic()))
            except Empty:
                break
        return self._is_set

    def _look_again(self) -> None:
        """Set the waiter's fields as if each future that is done had notified it."""
        waiter, self.doubtful = self.doubtful, None
        with CONDITIONS:
            waiter.finished_futures = done = [f for f in self.futures if f._state in (CANCELLED_AND_NOTIFIED, FINISHED)]
            is_over = bool(done)
            if hasattr(waiter, "num_pending_calls"):  # it waits for all futures, or for an exception
                waiter.num_pending_calls = len(self.futures) - len(done)
                has_failed = waiter.stop_on_exception and any(f._exception is not None for f in done)
                is_over = has_failed or not waiter.num_pending_calls
            if is_over:
                self.set()


class _Waiters(list[Any]):
    """The waiters of one future. `wait` and `as_completed` add theirs here. Each gets an `_Event`, since the client's
    thread sets it and must not block."""

    def __init__(self, future: LeanFuture) -> None:
        super().__init__()
        self._future = future

    def append(self, waiter: Any) -> None:
        if not isinstance(waiter.event, _Event):
            waiter.event = _Event()
        super().append(waiter)
        waiter.event.futures[self._future] = None
        # The caller has locked CONDITIONS. But a signal handler may have interrupted it and waited for another call of
        # the client. Then the client's thread has replaced the lock in order to finish that call, and this future may
        # have become done meanwhile.
        if not CONDITIONS.are_held():
            waiter.event.doubtful = waiter

    def remove(self, waiter: Any) -> None:
        super().remove(waiter)
        waiter.event.futures.pop(self._future, None)
        if not self:
            self._future._own_waiters = None  # breaks a reference cycle


class LeanFuture(Future[Any]):
    __slots__ = ()

    _condition: Any = CONDITIONS

    def __init__(self) -> None:
        # The fields of Future, less the condition and the list of waiters.
        self._state = PENDING
        self._result: Any = None
        self._exception: BaseException | None = None
        self._done_callbacks: list[Callable[[Any], object]] = []
        self._own_waiters: _Waiters | None = None

    @property
    def _waiters(self) -> _Waiters:  # type: ignore[override]  # a field in Future
        """Created when first needed. The caller holds CONDITIONS."""
        if self._own_waiters is None:
            self._own_waiters = _Waiters(self)
        return self._own_waiters

    def done(self) -> bool:
        return self._state != PENDING

    def running(self) -> bool:
        return False

    def cancelled(self) -> bool:
        return self._state in (CANCELLED, CANCELLED_AND_NOTIFIED)

    def result(self, timeout: float | None = None) -> Any:
        if self._state == FINISHED and self._exception is None:  # the usual case: this saves two function calls
            return self._result
        error = self.exception(timeout)
        if error is None:
            return self._result
        try:
            raise error
        finally:
            del self, error  # its traceback refers to this frame

    def exception(self, timeout: float | None = None) -> BaseException | None:
        if self._state == PENDING:
            self._wait(timeout)
        if self.cancelled():
            raise CancelledError
        return self._exception

    def end_if_lost(self) -> None:
        """If the client's thread no longer exists, no result will come: set an error instead."""

    def _wait(self, timeout: float | None) -> None:
        self.end_if_lost()
        done: SimpleQueue[Any] = new_queue()
        self._done_callbacks.insert(0, done.put)
        if self._state == PENDING:
            try:
                done.get(timeout=None if timeout is None else max(0.0, timeout))
            except Empty:
                raise TimeoutError from None
            finally:
                with suppress(ValueError):
                    self._done_callbacks.remove(done.put)

    def add_done_callback(self, fn: Callable[[Any], object]) -> None:
        self._done_callbacks.append(fn)
        if self._state != PENDING:
            self.run_callbacks(Exception)

    def settle(self, result: Any, exception: BaseException | None, state: str = FINISHED) -> None:
        """Set the result or the exception. Called once. If another thread may already use the future, the caller holds
        CONDITIONS, and calls `run_callbacks` next."""
        self._result, self._exception = result, exception
        self._state = state
        for waiter in self._own_waiters or ():
            lock = getattr(waiter, "lock", None)
            if lock is not None and lock.locked():
                # The thread that holds this lock may be in a signal handler that waits for another call, which only the
                # present thread can finish. So a new thread waits for the lock.
                try:
                    threading.Thread(target=self._notify, args=(waiter,), name="notify", daemon=True).start()
                    continue
                except RuntimeError:  # the system has no room for another thread
                    if not lock.acquire(timeout=_LOCK_TIMEOUT_S):
                        raise
                    lock.release()
            self._notify(waiter)

    def _notify(self, waiter: Any) -> None:
        """Tell a waiter that this future is done."""
        if self._state != FINISHED:
            waiter.add_cancelled(self)
        elif self._exception is None:
            waiter.add_result(self)
        else:
            waiter.add_exception(self)

    def run_callbacks(self, logged: type[BaseException] = BaseException) -> None:
        """Call the callbacks. Exceptions of the type `logged` are only logged. With `Exception`, a SystemExit ends the
        thread: that is right for a thread of the program, but not for the client's."""
        while self._done_callbacks:
            try:
                callback = self._done_callbacks.pop(0)
            except IndexError:
                return  # another thread was quicker
            try:
                callback(self)
            except logged:
                LOGGER.exception("exception calling callback for %r", self)


class Owner(Protocol):
    """The part of the pipeline that its futures use."""

    def cancelled(self, call: Call) -> None:
        """The caller has cancelled the call before it was sent. Makes the client's thread call `drop`."""

    def loss(self) -> tuple[str, str] | None:
        """If the client's thread no longer exists in this process, return a gRPC status and the reason."""


class FutureCall(LeanFuture, Call):
    """A call and its future in one object. It can be cancelled until it is sent. A cancelled call is never carried
    out."""

    __slots__ = (  # Future has no slots, but access to these is faster than through its dict
        "_done_callbacks",
        "_exception",
        "_own_waiters",
        "_pipeline",
        "_result",
        "_state",
    )

    def __init__(
        self,
        code: Code | int,
        key: bytes,
        value: bytes,
        expected: bytes,
        deadline: float,
        pipeline: Owner,
    ) -> None:
        Call.__init__(self, code, key, value, expected, deadline)
        LeanFuture.__init__(self)
        self.has_callbacks = True
        self._pipeline = pipeline

    def cancel(self) -> bool:
        if self._pipeline.loss() is None and self.claim():
            with CONDITIONS:
                if self._state == PENDING:  # otherwise the client's thread found the call claimed, and has dropped it
                    self._state = CANCELLED
            self._pipeline.cancelled(self)
            self.run_callbacks(Exception)
        return self.cancelled()

    def drop(self) -> None:
        with CONDITIONS:
            if self._state in (PENDING, CANCELLED):
                self.settle(None, None, CANCELLED_AND_NOTIFIED)
        self.run_callbacks()

    def end_if_lost(self) -> None:
        loss = self._pipeline.loss()
        if loss is not None:
            with CONDITIONS:
                if self._state == PENDING:
                    self.in_doubt = True
                    self.fail(self.error(*loss))
            self.run_callbacks()

    def finish(self, answer: Any) -> None:
        result = self.result_of(answer)
        if self._own_waiters is None:  # the usual case, in half the time
            self._result = result
            self._state = FINISHED
        else:
            self.settle(result, None)

    def fail(self, error: Error) -> None:
        self.settle(None, error)
