"""What a blocking call of the broker or the result backend does in an outage, on a full store, or without access."""

import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from enum import Enum, auto
from functools import partial, wraps
from typing import Any, Final

from celery import current_task
from celery._state import _task_stack
from celery.exceptions import SoftTimeLimitExceeded
from kombu.exceptions import OperationalError

from raftkv import Client, Error
from raftkv.client.internal import new_thread
from raftkv.contrib.common import (
    INCURABLE,
    LOG,
    PAUSE_S,
    ClusterReplaced,
    TaskClient,
    follow_restore,
    is_outage,
    is_refusal,
    is_worker,
    note_refusal,
    retry_in_outage,
)

WORK_RESERVE: Final = 1
CONTROL_RESERVE: Final = 2
"""Levels of a transaction's `reserve`, the space that it may use beyond a full store. CONTROL_RESERVE is larger, so
that a worker that waits for space still answers `ping`."""
_LONGEST_PAUSE_S: Final = 3.0
_LONGEST_USUAL_CALL_S: Final = 1.0
_ENDS_TASK: Final = ContextVar("ends_task", default=False)


class StoreFull(OperationalError):
    """The store or a quota is full.

    This class does not derive from raftkv's `Error`, because kombu treats an `Error` as a lost connection: a worker
    would retry for ever, and run no task.
    """


class Refused(OperationalError):
    """A worker lacks a login or a right. The worker waits and retries, as it does when the store is full."""


class Purpose(Enum):
    """Decides what becomes of a write that a full store or a quota refuses."""

    WORK = auto()
    """A task or a result. A worker uses the reserve, and then waits. Other programs get StoreFull."""
    CONTROL = auto()
    """A remote control command, its reply, or a binding. The write may use extra space beyond the store's limit
    (CONTROL_RESERVE). If that space is full too, a running task waits, and other callers get StoreFull."""
    PROGRESS = auto()
    """An event, or a state like STARTED. It is skipped."""


def call[T](function: Callable[..., T], *arguments: Any, **options: Any) -> T:
    """Make an idempotent call. Within a worker's task it waits through an outage, an overload, a refusal and a full
    store, since Celery would drop the task's result, its retry or the rest of its chain. Elsewhere it raises, and
    Celery's settings decide whether it is repeated.
    """
    attempt = partial(_call_unless_full, partial(function, *arguments, **options))
    return _despite_time_limit(_wait_until_accepted, attempt) if _runs_task() else attempt()


def await_client(url: str, options: Mapping[str, Any], role: str = "") -> Client:
    """Return the shared client. A worker that is processing a task waits until the client can be created: each new
    process of the pool reads the profile, which may be half copied or unreadable during its renewal.
    """
    __traceback_hide__ = True  # hide this frame from error reports, since the options may contain the password
    shared = TaskClient(url, options, role)

    def attempt() -> Client:
        try:
            return shared.get()
        except Error as error:
            raise Refused(str(error)) from None

    try:
        return shared.get()
    except Error:
        if not _works_on_task():
            raise
    return call(attempt)


def _runs_task() -> bool:
    """Whether this thread runs a task that a worker has received.

    Any program may call a task as a function or eagerly, and Celery's `current_task` shows these too. A received task
    may also make such calls, so the outermost request decides.
    """
    requests = (request for task in _task_stack.stack for request in task.request_stack.stack)
    outermost = next(requests, None)
    return outermost is not None and not (outermost.called_directly or outermost.is_eager)


def _works_on_task() -> bool:
    """Whether a worker is running a task or storing its final state."""
    return _runs_task() if current_task else is_worker() and _ENDS_TASK.get()


def _call_unless_full[T](attempt: Callable[[], T]) -> T:
    try:
        return _despite_time_limit(retry_in_outage, attempt) if _works_on_task() else _once(attempt)
    except ClusterReplaced as error:  # kombu would retry a heartbeat for ever, and the worker would never stop
        raise OperationalError(str(error)) from None
    except Error as error:
        if error.code in INCURABLE:  # kombu would take an `Error` for a lost connection, and retry for ever
            raise ValueError(str(error)) from None
        if error.code == "RESOURCE_EXHAUSTED":
            raise StoreFull(str(error)) from None
        if is_refusal(error) and _works_on_task():
            raise Refused(str(error)) from None
        raise


def _once[T](attempt: Callable[[], T]) -> T:
    try:
        return attempt()
    except Error as error:
        if is_outage(error):
            follow_restore()
        raise


def write[T](purpose: Purpose, attempt: Callable[[int], T]) -> T | None:
    """Make an idempotent write. `attempt` gets the level of the reserve that it may use."""
    try:
        return _call_unless_full(partial(attempt, 0))
    except Refused:
        if purpose is Purpose.PROGRESS:
            return None
        reserve = CONTROL_RESERVE if purpose is Purpose.CONTROL else WORK_RESERVE
        return call(lambda: _with_reserve_if_full(attempt, reserve))
    except StoreFull:
        if purpose is Purpose.PROGRESS:
            return None
        if purpose is Purpose.CONTROL:
            return call(attempt, CONTROL_RESERVE)
        if _runs_task() or _ENDS_TASK.get():
            return call(attempt, WORK_RESERVE)
        raise


def _with_reserve_if_full[T](attempt: Callable[[int], T], reserve: int) -> T:
    try:
        return _call_unless_full(partial(attempt, 0))
    except StoreFull:
        return attempt(reserve)


def _despite_time_limit[T](wait: Callable[[Callable[[], T]], T], attempt: Callable[[], T]) -> T:
    """Call `wait(attempt)`, and repeat it if the task's soft time limit has ended a long wait. Otherwise the limit
    would fail each task that waits for the cluster, even one whose own code has finished."""
    began = time.monotonic()
    try:
        return wait(attempt)
    except SoftTimeLimitExceeded:
        if time.monotonic() - began < _LONGEST_USUAL_CALL_S:
            raise
    LOG.warning("raftkv: a task ignores its soft time limit, which has ended during a wait for the cluster")
    return wait(attempt)


def _wait_until_accepted[T](attempt: Callable[[], T]) -> T:
    pause = 0.0
    was_full = False
    while True:
        try:
            return attempt()
        except Refused as error:
            note_refusal(error)
        except StoreFull as error:
            if not was_full:
                was_full = True
                LOG.warning("raftkv: the worker keeps its task, and waits for space in the store: %s", error)
        time.sleep(pause := min(pause + PAUSE_S, _LONGEST_PAUSE_S))


@contextmanager
def unless_full(what: str) -> Iterator[None]:
    try:
        yield
    except StoreFull as error:
        LOG.error("raftkv: the store is full, so the worker goes on without %s: %s", what, error)


class _Unstored:
    """The final states of tasks that a worker's main process could not store. That process has to respond to commands,
    so a thread retries the writes. The receiver acknowledges no task that is among `task_ids`."""

    def __init__(self) -> None:
        self.task_ids: dict[str, int] = {}
        """The number of writes that wait, for each task."""
        self._writes: deque[tuple[str, Callable[[], None]]] = deque()
        self._lock = threading.Lock()

    def add(self, task_id: str, attempt: Callable[[], None]) -> None:
        with self._lock:
            self.task_ids[task_id] = self.task_ids.get(task_id, 0) + 1
            self._writes.append((task_id, attempt))
            if len(self._writes) == 1:
                new_thread("raftkv-celery-states", self._store).start()

    def _store(self) -> None:
        while True:
            task_id, attempt = self._writes[0]
            try:
                _wait_until_accepted(attempt)
            except Exception as error:
                LOG.error("raftkv: the worker goes on without storing a task's state: %r", error)
            with self._lock:
                self._writes.popleft()
                self.task_ids[task_id] -= 1
                if not self.task_ids[task_id]:
                    del self.task_ids[task_id]
                if not self._writes:
                    return


UNSTORED: Final = _Unstored()


def ends_task(method: Callable[..., None]) -> Callable[..., None]:
    """Wrap a method of the backend that stores a task's state, so that a full store or a refusal raises no error.

    A worker's main process calls these methods too. After an error, it would reconnect, and give back the tasks that it
    runs.
    """

    @wraps(method)
    def wrapper(backend: Any, task_id: str, *arguments: Any, **options: Any) -> None:
        def attempt() -> None:
            token = _ENDS_TASK.set(True)
            try:
                method(backend, task_id, *arguments, **options)
            finally:
                _ENDS_TASK.reset(token)

        try:
            attempt()
        except StoreFull, Refused:
            if _ENDS_TASK.get():  # the outer call is repeated as a whole
                raise
            UNSTORED.add(task_id, attempt)
        except ValueError as error:
            # Outside a task, raising this error would end the worker, and then each other worker that gets the message.
            if current_task:  # Celery then stores this error instead
                raise
            LOG.error("raftkv: the worker goes on without storing a task's state: %s", error)

    return wrapper
