"""The processes, threads and signals of `raftkv_worker`.

The first process takes the jobs and renews their leases. It runs no task, since a task that holds the GIL would stop
the renewals. Each of its threads hands its tasks to one thread of a child, through a pipe.

Python lets only the main thread handle signals. Tasks may need signals, so each queue gets its own child process
instead of a thread. The processes act as one: all stop when one of them does, and none outlives the first.
"""

__lazy_modules__ = ["ctypes"]

import ctypes
import json
import mmap
import multiprocessing
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from typing import Final

from django.db import connections

from raftkv import Error
from raftkv.client.internal import FIXTURES
from raftkv.contrib.common import become_worker, close_clients
from raftkv.contrib.django.task_backend import Record, TaskBackend

_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)
_POLL_S: Final = 0.1
_PR_SET_PDEATHSIG: Final = 1


class _ChildEnded(Exception):
    """The child has ended during a task. The job returns to its queue, and its attempt counts as a crash."""


class _SharedFlag:
    """A flag that forked processes share. Unlike an event it has no lock, so a signal handler may set it."""

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, 1)

    def set(self) -> None:
        self._memory[0] = 1

    def is_set(self) -> bool:
        return bool(self._memory[0])


class Worker:
    def __init__(self, tasks: TaskBackend, threads: int, say: Callable[[str], None]) -> None:
        self._tasks = tasks
        self._threads = threads
        self._say = say
        self._first_process = os.getpid()
        self._stop = _SharedFlag()
        self._failure = ""
        self._has_ended = False
        self._original_handlers = {number: signal.getsignal(number) for number in _SIGNALS}
        self._start_method = multiprocessing.get_start_method(allow_none=True)
        self._forking = threading.local()
        self._pipes: list[Connection] = []
        """This process's ends of the pipes. A child closes those that it inherits: a pipe shows that its peer has ended
        only if no other process has that end open."""

    def run(self, queues: list[str]) -> str:
        """Run tasks until a signal arrives. If the worker has ended for another reason, return that."""
        self._handle_signals()
        become_worker(self._stop.set)
        try:
            if hasattr(os, "fork"):
                self._supervise(queues)
            else:
                threading.Thread(target=self._announce_stop, daemon=True).start()
                self._follow_tests()
                self._serve([partial(self._tasks.work, name, self._stop) for name in queues * self._threads])
        finally:
            self._has_ended = True
            self._restore_signals()
        return self._failure

    def _supervise(self, queues: list[str]) -> None:
        connections.close_all()  # the children must not share the database connections
        for connection in connections.all(initialized_only=True):
            getattr(connection, "close_pool", lambda: None)()
        children: list[BaseProcess] = []
        feeders: list[threading.Thread] = []
        try:
            for name in queues:
                child, pipes = self._start_child(name)
                children.append(child)
                feeders += [threading.Thread(target=self._guard, args=(self._feed, child, pipe)) for pipe in pipes]
            for feeder in feeders:  # only now, since a process with threads should not fork
                feeder.start()
            self._follow_tests()
            while not self._stop.is_set() and all(child.is_alive() for child in children):
                time.sleep(_POLL_S)
        except BaseException:
            for child in children:
                child.kill()
            raise
        finally:
            self._stop.set()
        self._announce_stop()
        for feeder in feeders:
            feeder.join()
        for child in children:
            child.join()
            if child.exitcode:
                self._failure = f"the process of the queue {child.name} has ended with status {child.exitcode}"

    def _start_child(self, queue: str) -> tuple[BaseProcess, tuple[Connection, ...]]:
        forks = multiprocessing.get_context("fork")
        ours, theirs = zip(*(forks.Pipe() for _ in range(self._threads)), strict=True)
        self._pipes += ours
        child = forks.Process(target=self._serve_in_child, args=theirs, name=queue)
        child.start()
        for pipe in theirs:
            pipe.close()
        return child, ours

    def _feed(self, child: BaseProcess, pipe: Connection) -> None:
        def run(record: Record, has_attempts: bool) -> str | None:
            with suppress(EOFError, OSError):
                pipe.send_bytes(json.dumps([record, has_attempts]).encode())
                while child.is_alive():  # a process that C code has forked may keep the pipe open
                    if pipe.poll(1):
                        return pipe.recv_bytes().decode(errors="replace") or None
            self._stop.set()  # do this first, or an idle thread would take the returned job and use up another attempt
            raise _ChildEnded

        with pipe:
            try:
                self._tasks.work(child.name, self._stop, run=run)
            except _ChildEnded:
                self._failure = f"the process of the queue {child.name} has ended during a task"

    def _serve_in_child(self, *pipes: Connection) -> None:
        # Restore the start method. multiprocessing has made `fork` the default, since it has started this process that
        # way.
        multiprocessing.set_start_method(self._start_method, force=True)
        self._close_pipes()
        self._pipes += pipes
        _ask_for_kill_with_parent()
        threading.Thread(target=self._end_with_parent, daemon=True).start()
        os.register_at_fork(before=self._block, after_in_parent=self._unblock, after_in_child=self._reset_in_child)
        self._serve([partial(self._run_tasks, pipe) for pipe in pipes])
        close_clients()
        sys.exit(self._failure or 0)

    def _run_tasks(self, pipe: Connection, after_task: Callable[[], None]) -> None:
        with pipe, suppress(EOFError):
            while True:
                why_not_loaded = self._tasks.run(*json.loads(pipe.recv_bytes())) or ""
                after_task()
                pipe.send_bytes(why_not_loaded.encode(errors="replace"))
        connections.close_all()

    def _close_pipes(self) -> None:
        while self._pipes:
            with suppress(OSError):  # another thread was closing it during the fork
                self._pipes.pop().close()

    def _serve(self, loops: list[Callable[[Callable[[], None]], None]]) -> None:
        """Run the loops, in threads if there are several. Each loop gets a function to call after each task."""
        if len(loops) == 1:
            self._guard(loops[0], self._handle_signals)  # a task may have replaced the handlers
            return
        threads = [threading.Thread(target=self._guard, args=(loop, lambda: None)) for loop in loops]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    def _guard(self, loop: Callable[..., None], *arguments: object) -> None:
        try:
            loop(*arguments)
        except Exception as error:
            self._failure = str(error) or repr(error)
            self._stop.set()
            if not isinstance(error, Error):
                raise

    def _announce_stop(self) -> None:
        """Wait for the stop, and print a message. The signal handler can't: it may have interrupted a task's
        `print`."""
        while not self._stop.is_set():
            time.sleep(_POLL_S)
        self._say("stops when the running tasks are done")

    def _follow_tests(self) -> None:
        """Under `raftkv_isolated`, start a thread that moves the worker to each test's cluster, and stops it when the
        session has ended."""

        def follow() -> None:
            try:
                while not self._has_ended:
                    self._tasks.leave_former_tests()
                    time.sleep(_POLL_S)
            except RuntimeError as error:
                self._failure = str(error)
                self._stop.set()
                close_clients()  # else an acknowledgement would wait for its cluster for ever

        if FIXTURES.isolation is not None:
            threading.Thread(target=follow, daemon=True).start()

    def _end_with_parent(self) -> None:
        while os.getppid() == self._first_process:
            time.sleep(_POLL_S)
        os._exit(1)

    # ---- signals -----------------------------------------------------------------------------------------------------

    def _on_signal(self, number: int, _: object) -> None:
        signal.signal(number, signal.SIG_DFL)
        self._stop.set()

    def _handle_signals(self) -> None:
        for number in _SIGNALS:
            signal.signal(number, self._on_signal)

    def _restore_signals(self) -> None:
        for number, handler in self._original_handlers.items():
            if signal.getsignal(number) == self._on_signal:
                signal.signal(number, handler)

    def _block(self) -> None:
        """Block the stop signals during a fork. A signal would be lost if it reached a task's child process before
        `_reset_in_child` has run."""
        self._forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)

    def _unblock(self) -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, self._forking.mask)

    def _reset_in_child(self) -> None:
        """Undo the worker's signal handling in a process that a task has forked. That process must end at SIGTERM, as
        `multiprocessing.Pool` expects, and must not stop the worker."""
        self._stop = _SharedFlag()
        self._close_pipes()
        self._restore_signals()
        self._unblock()


def _ask_for_kill_with_parent() -> None:
    """Ask Linux to kill this process when its parent ends. Unlike a thread that watches the parent, this also ends a
    task that keeps the GIL."""
    if sys.platform == "linux":
        with suppress(ImportError, OSError):  # Python can be built without ctypes
            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
