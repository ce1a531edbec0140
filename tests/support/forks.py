"""Starts the project's programs as a user does, but quickly: as forks of a process that has imported them.

The tests start hundreds of nodes and clients. tests/processes/test_start_and_stop.py also starts nodes without forks.
"""

import atexit
import os
import sys
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path

from raftkv.tools.local import forks as launcher
from raftkv.tools.local.forks import Launcher, Program

ROOT = Path(__file__).resolve().parents[2]
PROGRAMS = tuple(str(ROOT / name) for name in ("raft_node.py", "client.py", "storage.py"))
ON_TERMINAL = str(ROOT / "tests/support/on_terminal.py")


def can_fork(command: Sequence[str], env: Mapping[str, str] | None = None) -> bool:
    """Whether the command starts one of the programs with this interpreter and without options for that."""
    options = {name for name in {*os.environ, *(env or ())} if name.startswith("PYTHON")} - {"PYTHONUNBUFFERED"}
    is_same = env is None or all(env.get(name) == os.environ.get(name) for name in options)
    return launcher.can_fork() and command[0] == sys.executable and command[1] in (*PROGRAMS, ON_TERMINAL) and is_same


class Fork(Program):
    """A running program."""

    def __init__(
        self, command: Sequence[str], *, cwd: Path, env: Mapping[str, str] | None, stdin: int, stdout: int, stderr: int
    ) -> None:
        super().__init__(_launcher(), command[1:], cwd=cwd, env=env, stdin=stdin, stdout=stdout, stderr=stderr)


@cache
def _launcher() -> Launcher:
    lazy = ["prompt_toolkit.shortcuts", "rich.console", "rich.table"]  # which the client imports when it needs them
    lazy += ["raftkv.tools.doctor.diagnosis", "raftkv.tools.shell.commands.exports"]
    started = Launcher("raftkv.tools.daemon.main", "raftkv.tools.shell.main", "raftkv.tools.datadir.dump", *lazy)
    atexit.register(started.close)
    return started
