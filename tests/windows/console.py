"""Runs a program in a console of its own, so that a test can press Ctrl-C there."""

import ctypes
import re
import subprocess
import sys
import sysconfig
from pathlib import Path

from tests.support.processes import wait_until

RAFTKV = Path(sysconfig.get_path("scripts"), "raftkv.exe")
RAFTKV_NODE = RAFTKV.with_name("raftkv-node.exe")
SECONDS = 180

_PRESS_CTRL_C = """
import ctypes, sys
kernel = ctypes.windll.kernel32
kernel.FreeConsole()
assert kernel.AttachConsole(int(sys.argv[1])), ctypes.WinError()
assert kernel.SetConsoleCtrlHandler(None, True), ctypes.WinError()
assert kernel.GenerateConsoleCtrlEvent(0, 0), ctypes.WinError()
"""
"""A process can send the event only to its own console. All processes there get it, as they do from the keyboard."""


class ConsoleProgram:
    def __init__(self, command, directory: Path, files: Path, stdin: bytes = b""):
        """Its standard streams are files, whose names are `files` with a suffix."""
        given, self._output, self._log = (files.with_suffix(suffix) for suffix in (".in", ".out", ".log"))
        given.write_bytes(stdin)
        ctypes.windll.kernel32.SetConsoleCtrlHandler(None, False)  # if this process ignored Ctrl-C, so would the child
        with given.open("rb") as source, self._output.open("ab") as output, self._log.open("ab") as log:
            streams = {"stdin": source, "stdout": output, "stderr": log}
            self.process = subprocess.Popen(
                [*map(str, command)], cwd=directory, creationflags=subprocess.CREATE_NO_WINDOW, **streams
            )

    def __repr__(self):
        return f"{self.process.args}, status {self.process.poll()}:\n{self.output[-3000:]}\n{self.log[-3000:]}"

    @property
    def output(self) -> str:
        return self._output.read_text("utf-8", "replace")

    @property
    def log(self) -> str:
        return self._log.read_text("utf-8", "replace")

    def wait_for(self, pattern: str) -> re.Match:
        """Wait until the standard output matches the regular expression."""
        wait_until(lambda: self.process.poll() is not None or re.search(pattern, self.output), pattern, SECONDS)
        match = re.search(pattern, self.output)
        assert match, self
        return match

    def finish(self, status: int = 0) -> str:
        """Wait until the program exits, check its status, and return its standard output."""
        assert self.process.wait(SECONDS) == status, self
        return self.output

    def press_ctrl_c(self) -> None:
        assert self.process.poll() is None, self
        subprocess.run([sys.executable, "-S", "-c", _PRESS_CTRL_C, str(self.process.pid)], check=True, timeout=SECONDS)

    def stop(self) -> None:
        """Press Ctrl-C, and expect the exit status 0."""
        self.press_ctrl_c()
        self.finish()

    def kill(self) -> None:
        """Terminate the process, as the Task Manager does."""
        self.process.kill()
        self.process.wait()
