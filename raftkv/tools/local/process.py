"""Starts, pauses and ends the process of one node.

stop_cluster.sh imports it with any Python from 3.10 on, and without packages.
"""

import os
import signal
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, Protocol, TypeVar

from raftkv.common.system.unpatched_clock import monotonic

START_SECONDS: Final = 30.0
"""How long a node may take to start, and a cluster to elect a leader, on a busy machine."""
STOP_SECONDS: Final = 10.0

# Windows lacks these signals. There they have Linux's numbers, and windows.py imitates them.
SIGKILL: Final[int] = getattr(signal, "SIGKILL", 9)
SIGCONT: Final[int] = getattr(signal, "SIGCONT", 18)
SIGSTOP: Final[int] = getattr(signal, "SIGSTOP", 19)

Found = TypeVar("Found")


def pause(waited: float) -> None:
    """Sleep between two polls of a condition. The pause grows, since most polls call nodes and cost them CPU time."""
    time.sleep(min(0.005 + waited / 8, 0.05))


def wait_until(condition: Callable[[], Found | None], what: str, seconds: float) -> Found:
    """Call `condition` until its result is true, and return the result. Raises TimeoutError after `seconds`."""
    began = monotonic()
    while not (found := condition()):
        if (waited := monotonic() - began) > seconds:
            raise TimeoutError(f"{what}: not within {seconds:g} s")
        pause(waited)
    return found


def process_state(pid: int) -> str:
    """Return a process's state as ps shows it: T if paused, Z if it has ended. Empty if there is no such process."""
    if Path("/proc/self/stat").exists():  # not every Linux system has ps
        try:
            # Split at the last ")": the state follows the program's name, which is in parentheses and may contain
            # anything.
            return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
        except OSError:
            return ""
    shown = subprocess.run(["ps", "-o", "state=", "-p", str(pid)], capture_output=True, text=True, check=False)
    return shown.stdout.strip()[:1]


def _has_paused(pid: int) -> bool:
    """Whether SIGSTOP has taken effect. Its imitation on Windows is a system call, and needs no waiting."""
    return not hasattr(signal, "SIGSTOP") or process_state(pid) in ("T", "Z", "")


class Process(Protocol):
    """The part of `subprocess.Popen` that is needed here."""

    pid: int

    def poll(self) -> int | None: ...
    def wait(self, timeout: float | None = None) -> int: ...
    def send_signal(self, number: int, /) -> None: ...


class NodeProcess(ABC):
    """Controls the process of one node. A subclass implements `_spawn`, which creates the process.

    Each method returns when it has taken effect, and does nothing if the process is already in the wanted state.
    """

    def __init__(self, node_id: int, address: str, data_dir: Path) -> None:
        self.id = node_id
        self.address = address
        """`host:port`."""
        self.data_dir = data_dir
        self.log_file = Path(f"{data_dir}.log")
        self._output_file = Path(f"{data_dir}.out")
        self._output_start = self._log_start = 0
        """Where the latest process began to write in the two files."""
        self.process: Process | None = None
        """The latest process."""
        self.is_paused = False

    def __repr__(self) -> str:
        return f"<node {self.id} at {self.address}>"

    @abstractmethod
    def _spawn(self, stdout: int, stderr: int) -> Process: ...

    def _arguments(self, members: Sequence[str], config: Path | None = None) -> list[str]:
        """The arguments of `raftkv-node`."""
        settings = [f"--config={config}"] if config else []
        directory = f"./{self.data_dir}" if str(self.data_dir).startswith("-") else str(self.data_dir)
        return [str(self.id), *members, "--data-dir", directory, *settings]

    # ---- starting and ending -----------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the node, with the data that it had before."""
        if not self.is_running:
            self.launch()
            self.wait_ready()

    def launch(self) -> None:
        """Start the process, without waiting until the node responds."""
        with self._output_file.open("ab") as output, self.log_file.open("ab") as log:
            self._output_start, self._log_start = output.tell(), log.tell()
            self.process = self._spawn(output.fileno(), log.fileno())
        self.is_paused = False

    def wait_ready(self, seconds: float = START_SECONDS) -> None:
        """Wait until the node serves calls. Raises RuntimeError if it ends, TimeoutError if it takes too long."""
        wait_until(lambda: self.is_ready or not self.is_running, f"node {self.id} is ready", seconds)
        if not self.is_running:
            raise self.ended()

    def ended(self) -> RuntimeError:
        """The error that says why the process has ended by itself."""
        assert self.process is not None
        return RuntimeError(f"node {self.id} has ended with status {self.process.wait()}: {self.last_line}")

    def send_signal(self, number: int) -> None:
        """Send a signal, and return at once."""
        if self.process is not None:
            self.process.send_signal(number)

    def kill(self) -> None:
        """End the process at once, as a crash does (`kill -9`)."""
        if self.process is not None:
            self.send_signal(SIGKILL)
            self.process.wait()
            self.is_paused = False

    def stop(self) -> None:
        """Stop the process cleanly (SIGTERM). A leader transfers its leadership first. Raises TimeoutError."""
        self.resume()
        self.send_signal(signal.SIGTERM)
        wait_until(lambda: not self.is_running, f"node {self.id} stops", STOP_SECONDS)

    def pause(self) -> None:
        """Pause the process (SIGSTOP). It keeps its connections, but responds to nothing."""
        if self.is_awake:
            self.send_signal(SIGSTOP)
            wait_until(lambda: _has_paused(self.pid), f"node {self.id} is paused", STOP_SECONDS)
            self.is_paused = True

    def resume(self) -> None:
        """Continue a paused process."""
        if self.is_paused:
            self.send_signal(SIGCONT)
            self.is_paused = False

    # ---- its state ---------------------------------------------------------------------------------------------------

    @property
    def is_running(self) -> bool:
        """Whether the process exists. It may be paused."""
        return self.process is not None and self.process.poll() is None

    @property
    def is_awake(self) -> bool:
        """Whether the process runs and is not paused."""
        return self.is_running and not self.is_paused

    @property
    def is_ready(self) -> bool:
        """Whether the latest process has said that it serves calls."""
        return f"node {self.id} ready on {self.address}\n" in self.output

    @property
    def pid(self) -> int:
        """The pid of the latest process. Raises RuntimeError if the node has never been started."""
        if self.process is None:
            raise RuntimeError(f"node {self.id} has never been started")
        return self.process.pid

    @property
    def exit_status(self) -> int | None:
        return None if self.process is None else self.process.poll()

    @property
    def output(self) -> str:
        """The standard output of the latest process."""
        return text_from(self._output_file, self._output_start)

    @property
    def log(self) -> str:
        """Everything that the node has logged, including earlier runs."""
        return text_from(self.log_file)

    @property
    def latest_log(self) -> str:
        """What the latest process has logged."""
        return text_from(self.log_file, self._log_start)

    @property
    def last_line(self) -> str:
        """The last line that the latest process has logged. A node that can't run says why in that line."""
        return self.latest_log.strip().rpartition("\n")[2] or "it has said nothing"


def text_from(path: Path, offset: int = 0) -> str:
    try:
        with path.open("rb") as file:
            file.seek(offset)
            return file.read().decode(errors="replace").replace(os.linesep, "\n")
    except FileNotFoundError:
        return ""
