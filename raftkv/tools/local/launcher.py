"""Chooses how programs are started on this system, and keeps the launcher that all clusters of this process share."""

import atexit
import os
import sys
import threading

if sys.platform == "win32":
    from raftkv.tools.local.windows import Launcher, Program, input_socket
else:
    from raftkv.tools.local.forks import Launcher, Program, input_socket

__all__ = ["Launcher", "Program", "input_socket", "node_launcher"]

_launcher: Launcher | None = None
_launcher_lock = threading.Lock()


def node_launcher() -> Launcher:
    """This process's launcher for nodes. The first call starts it."""
    global _launcher
    with _launcher_lock:
        if _launcher is None:
            _launcher = Launcher("raftkv.tools.daemon.main")
            atexit.register(_close_launcher)
        return _launcher


def _close_launcher() -> None:
    if _launcher is not None:  # it is None in a fork
        _launcher.close()


if sys.platform != "win32":

    def _after_fork() -> None:
        global _launcher, _launcher_lock
        if _launcher is not None:
            _launcher.leave_to_parent()
        _launcher = None
        _launcher_lock = threading.Lock()

    os.register_at_fork(after_in_child=_after_fork)
