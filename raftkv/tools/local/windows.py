"""Starts programs on Windows, and kills them when this process ends. The interface is that of forks.py.

Each program is a new interpreter in a job object. Only this process has a handle of the job, and Windows kills the
job's processes when that handle is closed, even by a crash.

Windows cannot send a signal to another process. So each program has a pipe from this process, and raises SIGTERM itself
when the pipe is closed. SIGKILL, SIGSTOP and SIGCONT become system calls.
"""

import ctypes
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from ctypes.wintypes import DWORD, HANDLE, LARGE_INTEGER, ULARGE_INTEGER
from pathlib import Path
from typing import Any, Final

from raftkv.tools.local.process import SIGCONT, SIGKILL, SIGSTOP

assert sys.platform == "win32"  # on other systems, mypy skips the rest

_kernel32: Final = ctypes.WinDLL("kernel32", use_last_error=True)
_kernel32.CreateJobObjectW.restype = HANDLE
_ntdll: Final = ctypes.WinDLL("ntdll")
_JOB_OBJECT_EXTENDED_LIMIT_INFORMATION: Final = 9
_JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE: Final = 0x2000
_STATUS_PROCESS_IS_TERMINATING: Final = 0xC000010A
_KILLED: Final = DWORD(-SIGKILL).value
"""The exit code of a killed program. Windows has no negative ones."""

_BOOT: Final = f"""
import json, sys
path, shared_socket = json.loads(sys.stdin.buffer.readline() or sys.exit(1))
sys.path += path
from {__name__} import run_program
run_program(shared_socket)
"""
"""The code that starts a program. It waits for a line, which this process sends once the program is in the job. If this
process ends earlier, the program ends by itself."""
_CLEAN_UP: Final = """
import os, shutil, sys, time
sys.stdin.buffer.read()
for _ in range(100):
    shutil.rmtree(sys.argv[1], ignore_errors=True)
    if not os.path.exists(sys.argv[1]):
        break
    time.sleep(0.05)
"""
"""The code that deletes a directory when its input ends. It retries, since killed programs and virus scanners keep
files open for a moment."""


class _BasicLimits(ctypes.Structure):
    """JOBOBJECT_BASIC_LIMIT_INFORMATION."""

    _fields_ = (
        ("UserTimeLimits", LARGE_INTEGER * 2),
        ("LimitFlags", DWORD),
        ("WorkingSetSizes", ctypes.c_size_t * 2),
        ("ActiveProcessLimit", DWORD),
        ("Affinity", ctypes.c_size_t),
        ("PriorityClass", DWORD),
        ("SchedulingClass", DWORD),
    )


class _ExtendedLimits(ctypes.Structure):
    """JOBOBJECT_EXTENDED_LIMIT_INFORMATION."""

    _fields_ = (("Basic", _BasicLimits), ("IoInfo", ULARGE_INTEGER * 6), ("MemoryLimits", ctypes.c_size_t * 4))


def _checked(result: int | None) -> int:
    """Return the result of a function of kernel32. Raises OSError if the function has failed."""
    if not result:
        raise ctypes.WinError(ctypes.get_last_error())
    return result


def _start_python(words: Sequence[str], env: Mapping[str, str], **options: Any) -> subprocess.Popen[bytes]:
    """Start an interpreter with a pipe as its standard input. The python.exe of a virtual environment only starts the
    real one as its child, so pausing it would have no effect. This bypasses it, as `multiprocessing` does."""
    python = getattr(sys, "_base_executable", sys.executable)
    if os.path.normcase(python) != os.path.normcase(sys.executable):
        env = {**env, "__PYVENV_LAUNCHER__": sys.executable}
    return subprocess.Popen([python, *words], env=env, bufsize=0, stdin=subprocess.PIPE, **options)


# ---- in this process -------------------------------------------------------------------------------------------------


class Launcher:
    """Owns the job object and the programs' directory."""

    def __init__(self, *modules: str) -> None:
        """`modules` are ignored: without fork, nothing can be imported in advance."""
        self._job = HANDLE(_checked(_kernel32.CreateJobObjectW(None, None)))
        limits = _ExtendedLimits(_BasicLimits(LimitFlags=_JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE))
        kind = _JOB_OBJECT_EXTENDED_LIMIT_INFORMATION
        _checked(_kernel32.SetInformationJobObject(self._job, kind, ctypes.byref(limits), ctypes.sizeof(limits)))
        self.directory = Path(tempfile.mkdtemp(prefix="raftkv-test-"))
        """A temporary directory for the programs' files."""
        self._cleaner = _start_python(
            ["-I", "-S", "-c", _CLEAN_UP, str(self.directory)],
            os.environ,
            cwd=self.directory.parent,  # Windows does not let anyone delete a process's working directory
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            creationflags=subprocess.DETACHED_PROCESS,  # neither Ctrl-C nor closing the window ends it
        )

    def adopt(self, process: HANDLE) -> None:
        """Put a process into the job."""
        _checked(_kernel32.AssignProcessToJobObject(self._job, process))

    def close(self) -> None:
        """Kill all programs, and delete their files."""
        job, self._job = self._job, HANDLE()
        if job:
            _kernel32.TerminateJobObject(job, DWORD(_KILLED))
            _kernel32.CloseHandle(job)
            self._cleaner.communicate()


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
        """`words` are the name of a module and its arguments. The program's standard input is always empty; if `stdin`
        is a socket, the program gets it from `input_socket`."""
        self._process = _start_python(
            ["-u", "-c", _BOOT, *words],
            os.environ if env is None else env,
            cwd=cwd,
            stdout=stdout,
            stderr=stderr,
            creationflags=subprocess.CREATE_NEW_PROCESS_GROUP,  # Ctrl-C in the console reaches only this process
        )
        assert self._process.stdin is not None
        self._pipe = self._process.stdin
        self._handle = HANDLE(self._process._handle)  # type: ignore[attr-defined]
        self.pid = self._process.pid
        try:
            launcher.adopt(self._handle)
            shared_socket = stdin.share(self.pid).hex() if isinstance(stdin, socket.socket) else ""
            path = [os.path.abspath(each) for each in sys.path]
            self._pipe.write(json.dumps([path, shared_socket]).encode() + b"\n")
        except BaseException:
            self.kill()
            self.wait()
            raise

    def poll(self) -> int | None:
        return None if self._process.poll() is None else self.wait()

    def wait(self, timeout: float | None = None) -> int:
        code = self._process.wait(timeout)
        self._pipe.close()
        return -SIGKILL if code == _KILLED else code

    def send_signal(self, number: int) -> None:
        """Imitate a signal. Raises ValueError for a signal that has no equivalent on Windows."""
        if self.poll() is not None:
            return
        if number in (signal.SIGTERM, signal.SIGINT):
            self._pipe.close()
        elif number == SIGKILL:
            _kernel32.TerminateProcess(self._handle, DWORD(_KILLED))  # fails only if the process is already ending
        elif number in (SIGSTOP, SIGCONT):
            # Microsoft documents no call that suspends a whole process. psutil uses these two as well.
            call = _ntdll.NtSuspendProcess if number == SIGSTOP else _ntdll.NtResumeProcess
            if (status := DWORD(call(self._handle)).value) not in (0, _STATUS_PROCESS_IS_TERMINATING):
                raise ctypes.WinError(_ntdll.RtlNtStatusToDosError(DWORD(status)))
        else:
            raise ValueError(f"signal {number} cannot be sent on Windows")

    def kill(self) -> None:
        self.send_signal(SIGKILL)


# ---- in the program's process ----------------------------------------------------------------------------------------

_input_socket: socket.socket | None = None


def input_socket() -> socket.socket:
    """The socket that was passed to `Program` as `stdin`."""
    assert _input_socket is not None
    return _input_socket


def run_program(shared_socket: str) -> None:
    """Run the module that the first argument names."""
    global _input_socket
    if shared_socket:
        _input_socket = socket.fromshare(bytes.fromhex(shared_socket))
    # Move the pipe away from standard input. While a thread reads a pipe, all other calls on it block, and loading a
    # DLL may make such a call on standard input.
    pipe = os.dup(0)
    with open(os.devnull) as nothing:
        os.dup2(nothing.fileno(), 0)
    threading.Thread(target=_stop_when_closed, args=(pipe,), name="parent", daemon=True).start()
    runpy.run_module(sys.argv.pop(1), run_name="__main__", alter_sys=True)


def _stop_when_closed(pipe: int) -> None:
    with suppress(OSError):
        os.read(pipe, 1)
    signal.raise_signal(signal.SIGTERM)
