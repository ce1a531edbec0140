"""The processes, threads and signals of `raftkv_worker`.

Python lets only the main thread handle signals. So that tasks can, each queue gets a process of its own, and not a
thread. The processes act as one: all stop when one of them does, and none outlives the first.
"""

from __future__ import annotations

import mmap
import multiprocessing
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from typing import Final

from django.db import connections

from raftkv import Error
from raftkv.contrib.common import close_clients
from raftkv.contrib.django.task_backend import TaskBackend

_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)
_POLL_S: Final = 0.1


class _SharedFlag:
    """Unlike an event it has no lock, so a signal handler may set it. Forked processes share it."""

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, 1)

    def set(self) -> None:
        self._memory[0] = 1

    def is_set(self) -> bool:
        return bool(self._memory[0])


class Worker:
    def __init__(self, tasks: TaskBackend, threads: int, say: Callable[[str], None]) -> None:
        self._tasks, self._threads, self._say = tasks, threads, say
        self._first_process = os.getpid()
        self._stop = _SharedFlag()
        self._failure = ""
        self._original_handlers = {number: signal.getsignal(number) for number in _SIGNALS}
        self._forking = threading.local()

    def run(self, queues: list[str]) -> str:
        """Run tasks until a signal arrives. If the worker has ended for another reason, return that."""
        self._handle_signals()
        try:
            if len(queues) > 1 and hasattr(os, "fork"):
                self._supervise(queues)
            else:
                threading.Thread(target=self._announce_stop, daemon=True).start()
                self._serve(queues)
        finally:
            self._restore_signals()
        return self._failure

    def _supervise(self, queues: list[str]) -> None:
        connections.close_all()  # the children must not share them
        for connection in connections.all(initialized_only=True):
            getattr(connection, "close_pool", lambda: None)()
        forks = multiprocessing.get_context("fork")
        children = [forks.Process(target=self._serve_in_child, args=(name,), name=name) for name in queues]
        try:
            for child in children:
                child.start()
            while not self._stop.is_set() and all(child.is_alive() for child in children):
                time.sleep(_POLL_S)
        finally:
            self._stop.set()
        self._announce_stop()
        for child in children:
            child.join()
            if child.exitcode:
                self._failure = f"the process of the queue {child.name} has ended with status {child.exitcode}"

    def _serve_in_child(self, queue: str) -> None:
        threading.Thread(target=self._end_with_parent, daemon=True).start()
        self._serve([queue])
        close_clients()
        sys.exit(self._failure or 0)

    def _serve(self, queues: list[str]) -> None:
        if hasattr(os, "fork"):
            os.register_at_fork(before=self._block, after_in_parent=self._unblock, after_in_child=self._reset_in_child)
        if len(queues) * self._threads == 1:
            self._work(queues[0], self._handle_signals)  # a task may have replaced the handlers
            return
        threads = [threading.Thread(target=self._work, args=(name,)) for name in queues * self._threads]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    def _work(self, queue: str, after_task: Callable[[], None] = lambda: None) -> None:
        try:
            self._tasks.work(queue, self._stop, after_task)
        except Exception as error:
            self._failure = str(error) or repr(error)
            self._stop.set()
            if not isinstance(error, Error):
                raise

    def _announce_stop(self) -> None:
        """The signal handler can't print, since it may have interrupted a task's `print`."""
        while not self._stop.is_set():
            time.sleep(_POLL_S)
        self._say("stops when the running tasks are done")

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
        """A signal that reached a task's child before `_reset_in_child` would be lost."""
        self._forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)

    def _unblock(self) -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, self._forking.mask)

    def _reset_in_child(self) -> None:
        """A task's child must end at SIGTERM, as `multiprocessing.Pool` expects, and must not stop the worker."""
        self._stop = _SharedFlag()
        self._restore_signals()
        self._unblock()
