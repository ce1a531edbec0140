"""The futures that the `_async` methods of `Client` return.

A plain `concurrent.futures.Future` has a lock. Creating and taking it would add half to the cost of a call. And if
Ctrl-C interrupts a thread that waits for the future, the lock may stay locked, which would block the client's thread
for ever. So `FutureCall` overrides the public methods with ones that need no lock.

Only `wait` and `as_completed` need the fields of the base class. These are created when they are first read, and from
then on the outcome is also passed to the base class, by a thread that may block.
"""

from __future__ import annotations

import _thread
import logging
import os
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import CancelledError, Future, InvalidStateError, TimeoutError
from contextlib import suppress
from queue import Empty
from typing import Any, Final

from raftkv.client.errors import Error
from raftkv.client.pipeline.calls import SET, Call
from raftkv.client.threads import new_queue
from raftkv.client.worker import Worker

_LOG: Final = logging.getLogger("concurrent.futures")
_PENDING: Final = object()
_CANCELLED: Final = object()
_STUCK_S: Final = 0.01
"""How long a future whose lock is held may delay the next one."""

_watched: Final[set[FutureCall]] = set()
"""The futures whose base class has its fields, and is still pending."""
_unpublished: Final[deque[FutureCall]] = deque()
"""Those of them that are done."""


class FutureCall(Future[Any], Call):
    """A call and its future in one object. It can be cancelled until it is sent. A cancelled call is never carried
    out."""

    __slots__ = ("_callbacks", "_is_watched", "_outcome", "_worker")

    def __init__(self, code: int, key: bytes, value: bytes, expected: bytes, deadline: float, worker: Worker) -> None:
        Call.__init__(self, code, key, value, expected, deadline)
        self._callbacks: list[Callable[[Any], object]] = []
        self._is_watched = False
        self._outcome: Any = _PENDING
        """The result, an Error, _CANCELLED or _PENDING."""
        self._worker = worker

    def __repr__(self) -> str:
        state = "cancelled" if self.cancelled() else "finished" if self.done() else "pending"
        return f"<Future at {id(self):#x} state={state}>"

    def done(self) -> bool:
        self._end_if_lost()
        return self._outcome is not _PENDING

    def running(self) -> bool:
        return False

    def cancelled(self) -> bool:
        return self._outcome is _CANCELLED

    def cancel(self) -> bool:
        if not self.done() and self._worker.loss() is None and self.claim():
            self._end(_CANCELLED, Exception)
        return self.cancelled()

    def result(self, timeout: float | None = None) -> Any:
        outcome = self._outcome
        if outcome is _PENDING or outcome is _CANCELLED:
            outcome = self._wait(timeout)
        if not isinstance(outcome, Error):
            return outcome
        try:
            raise outcome
        finally:
            del self, outcome  # its traceback refers to this frame

    def exception(self, timeout: float | None = None) -> BaseException | None:
        outcome = self._wait(timeout)
        return outcome if isinstance(outcome, Error) else None

    def add_done_callback(self, fn: Callable[[Any], object]) -> None:
        self._end_if_lost()
        self.has_callbacks = True  # before the outcome is read: the pipeline sets that first, and then reads this
        self._callbacks.append(fn)
        if self._outcome is not _PENDING:
            self.run_callbacks(Exception)

    def _wait(self, timeout: float | None) -> Any:
        """Return the result or the Error. Raises TimeoutError or CancelledError."""
        if self._outcome is _PENDING:
            self._end_if_lost()
            done = new_queue()
            self.has_callbacks = True
            self._callbacks.insert(0, done.put)
            try:
                if self._outcome is _PENDING:
                    done.get(timeout=None if timeout is None else max(0.0, timeout))
            except Empty:
                raise TimeoutError from None
            finally:
                with suppress(ValueError):
                    self._callbacks.remove(done.put)
        if self._outcome is _CANCELLED:
            raise CancelledError
        return self._outcome

    def _end_if_lost(self) -> None:
        """If the client's thread no longer exists in this process, no result will come."""
        if self._outcome is _PENDING and (loss := self._worker.loss()):
            self.in_doubt = True
            self._end(self.error(*loss))

    def _end(self, outcome: object, logged: type[BaseException] = BaseException) -> None:
        """End a call that the pipeline does not deliver."""
        if self._outcome is _PENDING:
            self._outcome = outcome
        if self._is_watched:
            _unpublished.append(self)
            notify_waiters()
        self.run_callbacks(logged)

    # ---- for the pipeline --------------------------------------------------------------------------------------------

    def finish(self, answer: Any) -> None:
        self._outcome = None if self.code == SET else answer
        if self._is_watched:  # only now: `_watch` sets this before it looks at the outcome
            _unpublished.append(self)

    def fail(self, error: Error) -> None:
        self._outcome = error
        if self._is_watched:
            _unpublished.append(self)

    def drop(self) -> None:
        self._end(_CANCELLED)  # in case an exception has interrupted `cancel`

    def run_callbacks(self, logged: type[BaseException] = BaseException) -> None:
        """Call the callbacks. Exceptions of the type `logged` are only logged. With `Exception`, a SystemExit ends the
        thread: that is right for a thread of the program, but not for the client's."""
        while self._callbacks:
            try:
                callback = self._callbacks.pop(0)
            except IndexError:
                return  # another thread was quicker
            try:
                callback(self)
            except logged:
                _LOG.exception("exception calling callback for %r", self)

    # ---- for `wait` and `as_completed` -------------------------------------------------------------------------------

    def _watch(self) -> None:
        """Give the base class the fields of a new Future. Several threads may do this at once."""
        self._end_if_lost()
        _watched.add(self)
        self._is_watched = True
        plain: Future[None] = Future()
        if self._outcome is not _PENDING:
            self._publish(plain)
        add = vars(self).setdefault
        for name, value in vars(plain).items():
            add(name, value)

    def _publish(self, future: Future[Any]) -> None:
        """Waiters need to know only whether the call has failed. They ask this class for the rest."""
        try:
            if isinstance(self._outcome, Error):
                Future.set_exception(future, self._outcome)
            else:
                Future.set_result(future, None)
        except InvalidStateError:
            pass  # another thread was quicker
        _watched.discard(self)


class _BaseField:
    """Stands in for a field of `Future` until the object has it. `__getattr__` would slow down all attributes."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, future: FutureCall | None, _: type) -> Any:
        if future is None:
            return self
        future._watch()
        return vars(future)[self._name]


for _name in vars(Future()):
    setattr(FutureCall, _name, _BaseField(_name))


def notify_waiters() -> None:
    """Let `wait` and `as_completed` see the futures that have become done. This needs their locks. The thread that
    holds one may be in a signal handler that waits for another call, so the client's threads must not wait for it."""
    if _unpublished:
        try:
            _thread.start_new_thread(_supervise, ())  # `Thread.start` would wait for the thread
        except RuntimeError:  # the system cannot start a thread
            _publish_all()


def _supervise() -> None:
    """A thread may block for ever on a future whose `wait` was interrupted. Then another one takes the rest."""
    with suppress(RuntimeError):  # the system cannot start a thread
        while len(_unpublished) > 1:
            _thread.start_new_thread(_publish_all, ())
            time.sleep(_STUCK_S)
    _publish_all()


def _publish_all() -> None:
    with suppress(IndexError):
        while True:
            future = _unpublished.popleft()
            future._publish(future)


def _after_fork() -> None:
    """No thread will end the parent's futures here. So let `_watch` look at them again."""
    _unpublished.clear()
    while _watched:
        vars(_watched.pop()).clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
