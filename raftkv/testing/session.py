"""Runs the cluster of a pytest session under the option `raftkv_isolated`.

A helper process reserves a port at once, and starts a node on it when any process of the run asks for it
(client/access/isolation.py). So pytest's process needs no thread, and no mock of a test affects the start. The helper
stops the node and deletes the shared directory when its standard input ends, even if pytest is killed.
"""

__lazy_modules__ = ["raftkv.testing.cluster", "raftkv.tools.local.launcher"]

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from raftkv.client.access.isolation import POLL_S, START_REQUEST, START_RESULT, VARIABLE, Isolation
from raftkv.common.system import timed_waits
from raftkv.testing.cluster import RaftCluster
from raftkv.tools.local.launcher import node_launcher
from raftkv.tools.local.ports import ReservedPort

_BOOT: Final = (
    "import sys; sys.path[:] = [*filter(None, sys.path), *sys.argv[1:]]; "
    "from raftkv.testing.session import serve; serve()"
)
"""The helper's program. The project's folders come last in its path, so that they hide no standard module."""


class Session:
    """The helper process, as pytest's process sees it."""

    def __init__(self) -> None:
        """Start the helper. Raises OSError."""
        self._owner = os.getpid()
        self._helper = subprocess.Popen(
            [sys.executable, "-c", _BOOT, *map(os.path.abspath, sys.path)],
            env={name: value for name, value in os.environ.items() if name != VARIABLE},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        assert self._helper.stdout is not None
        with self._helper.stdout as output:
            line = output.readline()
        if not line:
            self.close()
            raise OSError("the process for the session's cluster has ended")
        self.variable: str = json.loads(line)
        """The value of `VARIABLE` for the processes of this session."""
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self.close)

    def close(self) -> None:
        """Stop the cluster. In a fork, only close the pipe, which would keep the helper alive after pytest's end."""
        assert self._helper.stdin is not None
        self._helper.stdin.close()
        if os.getpid() == self._owner:
            self._helper.wait()
        else:
            self._helper.returncode = 0  # else Python warns that a child is still running


def serve() -> None:
    """The helper's main function."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Windows has no sessions, so Ctrl-C arrives here too
    has_ended = timed_waits.event()
    # On Windows, a pending read of standard input can block the start of a process, or the import of an extension.
    pipe = os.dup(0)
    with open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), 0)

    def await_end() -> None:
        os.read(pipe, 1)
        has_ended.set()

    port = ReservedPort()
    directory = Path(tempfile.mkdtemp(prefix="raftkv-session-"))
    with ExitStack() as cleanup:
        cleanup.callback(port.close)
        try:
            isolation = Isolation(value := f"{port.address} {directory}")
            isolation.switch_to(isolation.url)
            print(json.dumps(value), flush=True)
            threading.Thread(target=await_end, daemon=True).start()
            while not has_ended.wait(POLL_S):
                if (directory / START_REQUEST).exists():
                    (result := directory / "result").write_text(_start_cluster(port, cleanup), "utf-8", "replace")
                    result.replace(directory / START_RESULT)
                    has_ended.wait()
        finally:
            # Before the node stops, so that calls fail at once instead of waiting for it.
            shutil.rmtree(directory, ignore_errors=True)


def _start_cluster(port: ReservedPort, cleanup: ExitStack) -> str:
    """Start a cluster of one node. Returns the reason of a failure, or an empty text."""
    try:
        node_launcher()  # call this first: the launcher's process starts up during the next import
        cluster = RaftCluster(1)
        cluster._ports.append(port)
        cleanup.enter_context(cluster)
    except Exception as error:
        return str(error) or repr(error)
    return ""
