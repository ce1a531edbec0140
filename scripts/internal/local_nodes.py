"""The nodes of a cluster on this machine: their files and their processes."""

import contextlib
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))  # stopping a cluster needs nothing installed

from raftkv.tools.local.process import STOP_SECONDS, NodeProcess, process_state, wait_until  # noqa: E402

DATA: Final = ROOT / "data"
CURRENT: Final = DATA / "current"
DEFAULT_BASE_PORT: Final = 50051


class Failure(Exception):
    """The message says in one line what is wrong and how to fix it. The exit status is 1."""


# ---- What there is ---------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Detached:
    """A node's process that outlives the command that has started it. Its exit status is not known."""

    pid: int
    node: "Node"

    def poll(self) -> int | None:
        words = command_line(self.pid)
        return None if f"raft_node.py {self.node.id} " in words and f" --data-dir {self.node.data_dir} " in words else 0

    def wait(self, timeout: float | None = None) -> int:
        if not wait_for(lambda: self.poll() is not None, timeout or STOP_SECONDS):
            raise Failure(f"node {self.node.id} (process {self.pid}) survives kill -9: its disk may hang")
        return 0

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)


class Node(NodeProcess):
    """A node that each command finds again by its pid file."""

    def __init__(self, node_id: int, cluster: "Cluster") -> None:
        super().__init__(node_id, f"127.0.0.1:{cluster.base_port + node_id - 1}", cluster.directory / f"node-{node_id}")
        self._cluster = cluster
        self._output_file = self.log_file
        self.pid_file = self.data_dir.with_suffix(".pid")
        with contextlib.suppress(OSError, ValueError):
            self.process = Detached(int(self.pid_file.read_text()), self)
        self.is_paused = self.is_running and process_state(self.pid) == "T"

    def _spawn(self, stdout: int, stderr: int) -> Detached:
        process = subprocess.Popen(
            [sys.executable, str(ROOT / "raft_node.py"), *self._arguments(addresses(self._cluster))],
            cwd=ROOT,
            env={**os.environ, **self._cluster.settings},
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=stderr,
            start_new_session=True,  # so it does not get this command's Ctrl-C
        )
        self.pid_file.write_text(f"{process.pid}\n")
        detached = Detached(process.pid, self)
        # The kernel shows a new process's command line a moment later.
        wait_for(lambda: detached.poll() is None or process.poll() is not None, STOP_SECONDS)
        return detached


@dataclass(frozen=True)
class Cluster:
    size: int
    base_port: int

    @property
    def directory(self) -> Path:
        suffix = "" if self.base_port == DEFAULT_BASE_PORT else f"-{self.base_port}"
        return DATA / f"cluster-{self.size}{suffix}"

    @property
    def ca(self) -> Path | None:
        """The certificate of a cluster with TLS, which is its own CA."""
        path = self.directory / "tls.crt"
        return path if path.exists() else None

    @property
    def settings(self) -> dict[str, str]:
        """The nodes' settings as environment variables, besides config.ini."""
        if self.ca is None:
            return {}
        from raftkv.tools.local.certificates import tls_settings  # not at the top: stopping a cluster needs no packages

        return {f"RAFTKV_{key}": value for key, value in tls_settings(self.ca).items()}

    @staticmethod
    def in_directory(directory: Path) -> "Cluster | None":
        """The cluster with this directory; None if it is no cluster's."""
        match = re.fullmatch(r"cluster-([0-9]+)(?:-([0-9]+))?", directory.name)
        return Cluster(int(match[1]), int(match[2] or DEFAULT_BASE_PORT)) if match else None

    @cached_property
    def nodes(self) -> list[Node]:
        return [Node(node_id, self) for node_id in range(1, self.size + 1)]

    def running(self) -> list[Node]:
        return [node for node in self.nodes if node.is_running]


def clusters() -> list[Cluster]:
    """All clusters that were ever started here."""
    found = (Cluster.in_directory(path) for path in sorted(DATA.glob("cluster-*")))
    return [cluster for cluster in found if cluster is not None]


def last_cluster() -> Cluster | None:
    """The cluster that was started last, if its data still exist."""
    return Cluster.in_directory(CURRENT.resolve()) if CURRENT.exists() else None


def current_cluster() -> Cluster:
    """The cluster that node.sh controls."""
    running = [cluster for cluster in clusters() if cluster.running()]
    cluster = running[0] if running else last_cluster()
    if cluster is None:
        raise Failure("there is no cluster yet: scripts/start_cluster.sh starts one")
    return cluster


# ---- Processes -------------------------------------------------------------------------------------------------------


def command_line(pid: int) -> str:
    """The command of a process, with a space after each word; empty if there is no such process."""
    if Path("/proc/self/cmdline").exists():
        try:
            return os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).replace("\0", " ")
        except OSError:
            return ""
    shown = subprocess.run(["ps", "-ww", "-o", "command=", "-p", str(pid)], capture_output=True, text=True, check=False)
    return shown.stdout.strip() + " "


@contextlib.contextmanager
def ctrl_c_waits() -> Iterator[None]:
    """Delay a Ctrl-C to the end of the block: a process whose pid is not written down yet could not be stopped again. A
    blocked signal would be inherited by the new process."""
    came: list[int] = []
    before = signal.signal(signal.SIGINT, lambda number, _: came.append(number))
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)
    if came:
        raise KeyboardInterrupt


def wait_for(condition: Callable[[], bool], seconds: float) -> bool:
    """Whether the condition holds within so many seconds."""
    try:
        return wait_until(condition, "", seconds)
    except TimeoutError:
        return False


def say(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


def names(nodes: Sequence[Node]) -> str:
    """`node 1`, `nodes 1, 2 and 3`."""
    ids = [str(node.id) for node in nodes]
    return f"node {ids[0]}" if len(ids) == 1 else f"nodes {', '.join(ids[:-1])} and {ids[-1]}"


def addresses(cluster: Cluster) -> list[str]:
    return [node.address for node in cluster.nodes]
