"""Starts programs quickly, and kills them when this process ends, even if it crashes.

Importing a node's modules takes half a second of CPU time. So one process, the launching process, imports them
once, and each program is a fork of it. A fork has its own arguments, environment and output, and can be paused and
killed like any other process. Only settings that Python reads at its start can't be changed (PYTHONHASHSEED, -W).

On other systems than Linux, the launching process imports nothing, and each fork becomes a new interpreter: libraries
of macOS may crash in a fork without exec. Windows has no fork, and uses windows.py.

When its connection to this process ends, the launching process kills all programs that it has started, including paused
ones, and deletes their directory.
"""

import gc
import importlib
import json
import os
import random
import runpy
import select
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import weakref
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NoReturn

from raftkv.common.system import timed_waits
from raftkv.tools.console import startup

_NUMBER: Final = struct.Struct("q")
"""A pid, an exit status, or the length of a request."""
_BOOT: Final = (
    "import sys; sys.path[:] = filter(None, sys.path); "
    "import json, runpy; _, path, module, *words = sys.argv; sys.path += json.loads(path); "
    "sys.argv[1:] = words; runpy.run_module(module, run_name='__main__', alter_sys=True)"
)
"""Python code that runs a module in a new interpreter. It adds this process's `sys.path`, so that the module can import
the same modules. That path is appended, so that the standard library is found first. The working directory, which `-c`
puts first, is removed: it may be the user's, with files that are named like modules."""


def can_fork() -> bool:
    """Whether a program may run in a fork without exec."""
    return sys.platform == "linux"


def _new_interpreter(module: str, *arguments: str) -> list[str]:
    path = [os.path.abspath(each) for each in sys.path]
    return [sys.executable, "-u", "-c", _BOOT, json.dumps(path), module, *arguments]


# ---- in this process -------------------------------------------------------------------------------------------------


class Launcher:
    """Starts the launching process, and sends it the requests to start programs."""

    def __init__(self, *modules: str) -> None:
        """Start the launching process, which imports `modules` in advance for the programs."""
        self.directory = Path(tempfile.mkdtemp(prefix="raftkv-test-"))
        """A temporary directory for the programs' files."""
        self._lock = threading.Lock()
        self._connection, theirs = private_connection()
        command = _new_interpreter(__name__, str(self.directory), *(modules if can_fork() else ()))
        with theirs:
            # It has a session of its own, so that Ctrl-C in the terminal reaches only this process.
            self._process = subprocess.Popen(
                command, cwd=self.directory, stdin=theirs.fileno(), stdout=subprocess.DEVNULL, start_new_session=True
            )

    def send(self, request: object, descriptors: Sequence[int]) -> None:
        data = json.dumps(request).encode()
        with self._lock:
            socket.send_fds(self._connection, [_NUMBER.pack(len(data))], descriptors)
            self._connection.sendall(data)

    def close(self) -> None:
        """Kill all programs, and delete their files."""
        self._connection.close()
        self._process.wait()

    def leave_to_parent(self) -> None:
        """Forget the launching process. Call this in a fork of this process: the launching process is not a child of
        the fork, and Python would warn there that it is still running."""
        self._process.returncode = 0


class Program:
    """A running program, with some methods of `subprocess.Popen`."""

    def __init__(
        self,
        launcher: Launcher,
        words: Sequence[str],
        *,
        cwd: Path,
        env: Mapping[str, str] | None = None,
        stdin: socket.socket | int,
        stdout: int,
        stderr: int,
    ) -> None:
        """`words` are the program and its arguments. The program is the name of a module, or the path of a .py file,
        which works only if `can_fork()`."""
        self._lock = threading.Lock()
        self._status, status = os.pipe()
        request = [*words], str(cwd), dict(os.environ if env is None else env)
        try:
            launcher.send(request, [stdin if isinstance(stdin, int) else stdin.fileno(), stdout, stderr, status])
        finally:
            os.close(status)
        self.returncode: int | None = None
        self.pid = self._read()

    def _read(self) -> int:
        """Read the next number that the launching process sends: first the program's pid, and later its exit status."""
        data = os.read(self._status, _NUMBER.size)
        if not data:
            raise RuntimeError("the process that starts nodes has ended")
        return int(_NUMBER.unpack(data)[0])

    def poll(self) -> int | None:
        return self._poll(0.0)

    def _poll(self, seconds: float | None) -> int | None:
        """Return the exit status, or None if the program still runs after `seconds`.

        While another thread is waiting for the program to end, the program counts as running.
        """
        if not timed_waits.acquire(self._lock, -1 if seconds is None else seconds):
            return self.returncode
        try:
            if self.returncode is None and _can_read(self._status, seconds):
                try:
                    self.returncode = self._read()
                except RuntimeError:
                    self.returncode = -signal.SIGKILL
                    with suppress(ProcessLookupError):
                        os.kill(self.pid, signal.SIGKILL)
                os.close(self._status)
            return self.returncode
        finally:
            self._lock.release()

    def wait(self, timeout: float | None = None) -> int:
        status = self._poll(timeout)
        if status is None:
            raise subprocess.TimeoutExpired("a program", timeout or 0.0)
        return status

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):  # the program has just ended
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _can_read(descriptor: int, seconds: float | None) -> bool:
    poll = select.poll()  # unlike select, it accepts descriptors above 1023
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(None if seconds is None else seconds * 1000))


_private: Final[weakref.WeakSet[socket.socket]] = weakref.WeakSet()


def close_in_forks(opened: socket.socket) -> None:
    """Close this socket in forks of this process, such as those of multiprocessing. A fork may outlive this process. If
    it kept the socket open, a connection would not be closed when this process ends, and a port would stay reserved."""
    _private.add(opened)


def private_connection() -> tuple[socket.socket, socket.socket]:
    """Create two connected sockets. The first is closed in forks of this process."""
    ours, theirs = socket.socketpair()
    close_in_forks(ours)
    return ours, theirs


def input_socket() -> socket.socket:
    """In a program, the socket that was passed to `Program` as `stdin`."""
    return socket.socket(fileno=os.dup(0))


def _after_fork() -> None:
    for opened in _private:
        opened.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


# ---- the launching process -------------------------------------------------------------------------------------------


class _Service:
    """Starts a program for each request."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._requests = input_socket()
        self._woken, self._wakes = socket.socketpair()
        self._wakes.setblocking(False)
        signal.set_wakeup_fd(self._wakes.fileno())
        signal.signal(signal.SIGCHLD, lambda *_: None)
        self._running: dict[int, int] = {}
        """Pid -> the pipe that gets the exit status."""

    def run(self) -> list[str]:
        """Serve requests. This returns only in the forks, with the program to run and its arguments."""
        poll = select.poll()
        for connection in (self._requests, self._woken):
            poll.register(connection, select.POLLIN)
        while True:
            ready = [descriptor for descriptor, _ in poll.poll()]
            if self._woken.fileno() in ready:
                self._woken.recv(1000)
                self._reap()
            if self._requests.fileno() in ready:
                (words, cwd, env), descriptors = self._receive()
                *streams, status = descriptors
                if not (pid := os.fork()):
                    self._leave(descriptors)
                    os.environ.clear()
                    os.environ.update(env)
                    os.chdir(cwd)
                    return list(words)
                self._running[pid] = status
                os.write(status, _NUMBER.pack(pid))
                for stream in streams:
                    os.close(stream)

    def _reap(self) -> None:
        while self._running and (ended := os.waitpid(-1, os.WNOHANG))[0]:
            pid, status = ended
            pipe = self._running.pop(pid)
            with suppress(BrokenPipeError):
                os.write(pipe, _NUMBER.pack(os.waitstatus_to_exitcode(status)))
            os.close(pipe)

    def _receive(self) -> tuple[Any, list[int]]:
        """The next request, with its descriptors."""
        length, descriptors, _, _ = socket.recv_fds(self._requests, _NUMBER.size, 4)
        missing = _NUMBER.unpack(length)[0] if length else self._end()
        data = b""
        while len(data) < missing:
            data += self._requests.recv(missing - len(data)) or self._end()
        return json.loads(data), list(descriptors)

    def _leave(self, descriptors: Sequence[int]) -> None:
        """In a fork, close the launching process's descriptors, and set up the program's three standard streams."""
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        for number, stream in enumerate(descriptors[:3]):
            os.dup2(stream, number)
        for connection in (self._requests, self._woken, self._wakes):
            connection.close()
        for descriptor in (*descriptors, *self._running.values()):
            os.close(descriptor)

    def _end(self) -> NoReturn:
        """The connection for requests has ended: kill all programs, and exit."""
        for pid in self._running:
            os.kill(pid, signal.SIGKILL)
        for pid in self._running:
            os.waitpid(pid, 0)
        shutil.rmtree(self._directory, ignore_errors=True)
        os._exit(0)


def _main(directory: str, *modules: str) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    for module in modules:
        importlib.import_module(module)
    gc.freeze()
    program, *arguments = _Service(directory).run()
    if not modules:
        os.execv(sys.executable, _new_interpreter(program, *arguments))
    random.seed()  # otherwise all forks would have the same random numbers
    sys.argv[1:] = arguments
    # A node restarts itself with `sys.orig_argv` (daemon/process.py), which still has the launcher's command line.
    if program.endswith(".py"):
        sys.orig_argv = [sys.executable, "-u", program, *arguments]
        sys.argv[0] = program
        startup.prepare(program)
        runpy.run_path(program, run_name="__main__")
    else:
        sys.orig_argv = _new_interpreter(program, *arguments)
        runpy.run_module(program, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _main(*sys.argv[1:])
