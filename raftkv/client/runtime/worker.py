"""A thread of the client, which runs only while it has work.

Callers hand work over without a lock (interrupts.py): they append to a queue, and `wake` the thread.
"""

import _thread
import logging
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from raftkv.client.inheritance import forks
from raftkv.client.runtime.atomics import Flag, Role
from raftkv.client.runtime.waiting import NEVER, Mailbox
from raftkv.common.system import timed_waits
from raftkv.common.system.unpatched_clock import monotonic

CLOSED: Final = "CANCELLED", "the client is closed"
IDLE_TIMEOUT_S: Final = 5.0
"""How long a persistent thread waits for more work."""
_SHORT_IDLE_TIMEOUT_S: Final = 0.005
_LONGEST_S: Final = 3600.0
"""The longest time that the thread waits for `wake`."""
_PAUSE_S: Final = 0.1
"""How long the thread pauses after an exception in a step or a job."""
_LOG: Final = logging.getLogger("raftkv.client.worker")


class Worker:
    """Runs steps and jobs in a thread that starts on demand.

    The thread calls all `steps` after each `wake`, and at the earliest time (time.monotonic) that one of them has
    returned. If all return NEVER, it ends until the next `wake`. It has no reference to the client, so that a client
    that the program no longer uses can be garbage-collected.
    """

    def __init__(self, sibling: Worker | None = None) -> None:
        """`sibling` is the first worker of the same client."""
        self.lock = threading.RLock()
        """Guards the session and the search."""
        self.steps: list[Callable[[], float]] = []
        self.checks: dict[Callable[[], object], float] = {}
        """Function -> an interval. While it sleeps, the thread calls these without running the steps."""
        self.failed: Callable[[BaseException], object] = lambda bug: None
        """Called with an exception that a step or a job has raised. The cause is a bug or a lack of memory."""
        self.at_end: deque[Callable[[], object]] = deque()
        """Functions for `end` to call. They must not block."""
        self.threads: set[int] = sibling.threads if sibling else set()
        """The ids of the client's own threads. They must not wait for a call of the client."""
        self.is_persistent = sibling is not None
        """Whether the thread waits IDLE_TIMEOUT_S for more work before it ends. Set once it has had work for which no
        caller waits, since more is then likely to come."""
        self.dependent: Worker | None = None
        """A worker that relies on this one. While its thread runs, this thread does not end, because the system may be
        unable to start it again."""
        self.is_closed = False
        """Whether the client refuses new calls."""
        self.is_replaced = False
        """Whether it was closed only because the client has moved to another test's cluster (access/following.py)."""
        self.is_over = self.is_running = False
        self.is_used = False
        """Whether `wake` has been called, so that there may be a thread and connections to close."""
        self._jobs: deque[Callable[[], object]] = deque()
        self._wakeup = timed_waits.wakeup()
        self._runner = Role()
        """Callers may start several threads at once: the one that gets this role runs, and the others end."""
        self._is_starting = Flag()
        """Set until the last thread that was started has begun."""
        self._forks = forks()
        self._make_lock = threading.Lock
        """`threading.Lock` as it was at the start. If it differs later, gevent or eventlet has patched the program."""

    def is_inherited(self) -> bool:
        """Whether the process has forked since this object was made, or has replaced its threads by greenlets. Then
        the client needs a new one (inheritance.py)."""
        return self._forks != forks() or self._make_lock is not threading.Lock

    def is_own_thread(self) -> bool:
        return threading.get_ident() in self.threads

    def refusal(self) -> tuple[str, str] | None:
        """If no call can be made, return the name of a gRPC status and the reason."""
        return CLOSED if self.is_closed else self.loss()

    def loss(self) -> tuple[str, str] | None:
        """If the client's threads can't run in this process, return a status and the reason. Then no unfinished call
        will ever end."""
        if self._forks != forks():
            return "FAILED_PRECONDITION", "it was begun before a fork, and stays with the parent process"
        if self._make_lock is not threading.Lock:
            return "FAILED_PRECONDITION", "it was begun before gevent or eventlet patched the program"
        return ("CANCELLED", "the interpreter is ending") if sys.is_finalizing() else None

    def wake(self) -> None:
        """Let the thread run its jobs and steps, and start it if necessary. Any thread may call this at any time.
        Raises RuntimeError if the system cannot start a thread."""
        self.is_used = True
        self._wakeup.set()
        if not (self.is_running or self._is_starting or self.is_over or self.is_inherited()):
            # Not a `threading.Thread`: after an exception in its `start`, threading.enumerate() may list it for ever.
            is_starting = Flag(is_set=True)
            _thread.start_new_thread(self._run, (is_starting,))
            # Publish the flag only after the start has succeeded: if the thread did not start, nothing would clear the
            # flag.
            self._is_starting = is_starting

    def try_wake(self) -> None:
        """Like `wake`. If the system cannot start a thread, the work waits for the next attempt."""
        with suppress(RuntimeError):
            self.wake()

    def post(self, job: Callable[[], object]) -> None:
        """Let the thread call `job` without the lock, as soon as it can run (`try_wake`)."""
        self._jobs.append(job)
        self.try_wake()

    def wait[T](self, mailbox: Mailbox[T | None], until: float = NEVER) -> T | None:
        """Like `mailbox.take`, but also returns None after `end`."""
        self.at_end.append(ended := partial(mailbox.put, None))
        try:
            return mailbox.take(0.0 if self.is_over else until)
        finally:
            with suppress(ValueError):
                self.at_end.remove(ended)

    def end(self) -> None:
        """Refuse new calls, and let the thread end for good."""
        self.is_closed = self.is_over = True
        self._wakeup.set()
        with suppress(IndexError):  # no check before `popleft`: `wait` may remove the last one in between
            while True:
                self.at_end.popleft()()

    def _run(self, is_starting: Flag) -> None:
        is_starting.clear()
        thread = threading.get_ident()
        while self._wakeup.is_set() and self._may_run():  # a `wake` may have come while the thread was ending
            if self._runner.claim(thread) != thread:
                return
            self.is_running = True
            self.threads.add(thread)
            try:
                self._serve()
            finally:
                self.threads.discard(thread)
                self.is_running = False
                self._runner.vacate()

    def _may_run(self) -> bool:
        return not (self.is_over or self.is_inherited())  # a greenlet goes on in a forked process

    def _serve(self) -> None:
        seconds = 0.0
        while self._sleep(seconds) and self._may_run():
            try:
                seconds = self._work()
            except BaseException as bug:
                _LOG.exception("a client of raftkv has failed, and starts anew")
                self.failed(bug)
                time.sleep(_PAUSE_S)
                seconds = 0.0

    def _sleep(self, seconds: float) -> bool:
        """Wait for `wake`, at most for this time, and call the `checks` meanwhile. Returns False if the thread should
        end."""
        if seconds == NEVER and not self.checks:
            is_woken = self._wakeup.wait(IDLE_TIMEOUT_S if self.is_persistent else _SHORT_IDLE_TIMEOUT_S)
            return is_woken or (self.dependent is not None and self.dependent.is_running)
        until = monotonic() + seconds
        interval_s = min(self.checks.values(), default=_LONGEST_S)
        while not self._wakeup.wait(min(seconds, interval_s)) and (seconds := until - monotonic()) > 0:
            try:
                for check in self.checks:
                    check()
            except Exception:  # `_work` repeats the check, and `_serve` handles a failure there
                break
        return True

    def _work(self) -> float:
        """Run the checks, jobs and steps. Returns after how many seconds to call this again."""
        # Run the checks here too: if the thread is woken often, it never sleeps long enough for `_sleep` to run them.
        for check in self.checks:
            check()
        while self._jobs:
            self._jobs.popleft()()
        return max(min([step() for step in self.steps]) - monotonic(), 0.0)
