"""Calls a function at process exit, as late as possible while threads still run.

`atexit` alone is not enough. Handlers that were registered earlier run later, and the children of some process pools
end with `os._exit`.
"""

import atexit
import os
import sys
from collections.abc import Callable
from typing import Any


class ExitHook:
    def __init__(self, function: Callable[[], None]) -> None:
        """`function` may be called several times, also in a child process that has just been forked."""
        self._function = function
        self._process = 0
        if hasattr(os, "register_at_fork"):
            # Connect before the fork: a child may first call `register` from a receiver of Celery's signal, which is
            # too late.
            os.register_at_fork(before=self._connect_to_celery)

    def register(self) -> None:
        """Arrange for the function to be called when this process exits. A forked process has to register again."""
        if self._process == os.getpid():
            return
        self._process = os.getpid()
        atexit.register(_Handler(self._function))
        # A `Process` of billiard runs only the finalizers of multiprocessing.
        if finalize := getattr(sys.modules.get("multiprocessing.util"), "Finalize", None):
            finalize(None, self._function, exitpriority=0)
        self._connect_to_celery()

    def _connect_to_celery(self) -> None:
        """Become the last receiver of the only signal that a process of Celery's pool sends before `os._exit`."""
        if signal := getattr(sys.modules.get("celery.signals"), "worker_process_shutdown", None):
            signal.disconnect(dispatch_uid=id(self))
            signal.connect(self._on_shutdown, weak=False, dispatch_uid=id(self))

    def _on_shutdown(self, **_: Any) -> None:
        self._function()


class _Handler:
    """A handler for `atexit` that calls its function again after all other handlers.

    The second call comes from `__del__`. Python releases the handlers after all have run, including any that were
    registered too late to run, and stops threads only after that. The first call is needed too, since a later handler
    shuts down `logging`.
    """

    def __init__(self, function: Callable[[], None]) -> None:
        self._function = function

    def __call__(self) -> None:
        self._function()

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        if not is_finalizing():
            self._function()
