"""Writes snapshots and removes old files in a background thread, which hardly slows down the responses to clients.

The thread shares Python's interpreter lock with those that serve clients. So it works in steps of about a millisecond,
plus disk time. After each step it sleeps for eight times as long, but for at most a tenth of a second. It takes about a
ninth of the interpreter's time. While a save is urgent (replica/snapshots.py) or has to replace a damaged file, or
while memory or disk space is short, it does not sleep. (A process made by fork() could not write the state instead: a
lock that another thread held at the fork would stay locked there.)
"""

import time
from collections.abc import Callable, Generator
from queue import SimpleQueue
from typing import Final

from raftkv.common.system import timed_waits
from raftkv.common.system.threads import new_thread
from raftkv.core.replica.saving import Save, SnapshotFailed, SnapshotSaved, write_snapshot
from raftkv.core.storage.interface import LogStorage

_SLEEP_RATIO: Final = 8
"""Seconds of sleep for each second of work."""
_MAX_SLEEP: Final = 0.1
"""The longest sleep, in seconds. A step that is long enough to reach this limit has mostly waited for the disk, without
holding the interpreter lock."""


def pause_after(seconds: float) -> float:
    """How long a background thread sleeps after a step that has taken this long."""
    return min(_SLEEP_RATIO * seconds, _MAX_SLEEP)


class SnapshotThread:
    """Implements `raftkv.core.replica.saving.Saver`."""

    def __init__(
        self,
        storage: LogStorage,
        submit: Callable[[SnapshotSaved | SnapshotFailed], None],
        sleep: Callable[[float], object] | None = None,
        must_hurry: Callable[[], bool] = bool,
    ) -> None:
        """`submit` gets the result of a save. `must_hurry` says whether memory or disk space is so short that no job
        may pause."""
        self._must_hurry = must_hurry
        self._storage = storage
        self._submit = submit
        self._stopped = timed_waits.event()
        self._sleep = sleep or self._stopped.wait
        self._unfinished: Save | None = None
        """The most recently requested save; None once it has ended. While it `is_urgent`, the jobs that are queued
        ahead of it also run without pauses."""
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread = new_thread("snapshot", self._run)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        self._jobs.put(None)
        if self._thread.is_alive():
            self._thread.join()

    def save(self, save: Save) -> None:
        self._unfinished = save
        self._jobs.put(lambda: self._write(save))

    def clean(self) -> None:
        self._jobs.put(self._remove_leftovers)

    def _run(self) -> None:
        while (job := self._jobs.get()) is not None and not self._stopped.is_set():
            job()
            del job  # it holds a frozen state, which would stay in memory until the next job

    def _write(self, save: Save) -> None:
        def give_up() -> None:
            save.is_needed = False

        began = time.thread_time()
        result = self._carry_out(write_snapshot(save, self._storage), give_up)
        save.cpu_s = time.thread_time() - began
        if self._unfinished is save:
            self._unfinished = None
        self._submit(result)

    def _remove_leftovers(self) -> None:
        steps = self._storage.remove_leftovers()
        self._carry_out(steps, steps.close)

    def _is_urgent(self) -> bool:
        save = self._unfinished
        return (save is not None and save.is_urgent) or self._storage.damage.needs_snapshot or self._must_hurry()

    def _carry_out[T](self, steps: Generator[None, None, T], give_up: Callable[[], None]) -> T:
        """Run a job step by step. If the thread has to end, call `give_up`, so that the next step is the last."""
        try:
            while True:
                began = time.perf_counter()
                next(steps)
                if self._stopped.is_set():
                    give_up()
                elif not self._is_urgent():
                    self._sleep(pause_after(time.perf_counter() - began))
        except StopIteration as end:
            result: T = end.value
            return result
