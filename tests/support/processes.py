"""Clusters of real processes: standalone.py, with what only tests need.

A `Node` is `python raft_node.py ...`, with any options, words before it, or limit on open files. grpcio calls it.

No test sleeps for a fixed time: `wait_until` checks a condition until it holds, and fails after a limit.
"""

import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import grpc

from raftkv import Client
from raftkv.tools.local.process import START_SECONDS as START_SECONDS
from raftkv.tools.local.process import NodeProcess, pause
from raftkv.wire import raft_pb2 as wire
from tests.support import forks
from tests.support.plain_caller import PlainCaller as PlainCaller
from tests.support.ports import free_addresses as free_addresses
from tests.support.ports import free_port as free_port
from tests.support.standalone import StandaloneCluster, StandaloneNode, tied_to_this_process

ROOT: Final = Path(__file__).resolve().parents[2]


def cpu_seconds(pid: int) -> float:
    """The CPU time that a process has used, which a busy machine does not lengthen. Needs Linux."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def wait_until[Found](condition: Callable[[], Found | None], what: str, seconds: float = 60.0) -> Found:
    """Return the first truthy result of `condition`. AssertionError if there is none within `seconds`."""
    began = time.monotonic()
    while not (found := condition()):
        if (waited := time.monotonic() - began) > seconds:
            raise AssertionError(f"{what}: not within {seconds:g} s")
        pause(waited)
    return found


# ---- one node --------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Finished:
    """The exit status and the output of a process."""

    status: int
    stdout: str
    stderr: str


class Node(StandaloneNode):
    _options: Sequence[str] = ()
    _open_files = 0

    def __str__(self) -> str:
        return f"node {self.id}"

    def start(self, *options: str, open_files: int = 0, wait: bool = True) -> None:
        """Start the process, and wait until it is ready. `options` are additional arguments; `open_files` is its limit
        on file descriptors (0: that of this process)."""
        self.launch(*options, open_files=open_files)
        if wait:
            self.wait_ready()

    def launch(self, *options: str, open_files: int = 0) -> None:
        assert not self.is_running, f"{self} runs already"
        self._options, self._open_files = options, open_files
        super().launch()

    def _spawn(self, stdout: int, stderr: int):
        cluster = self._cluster
        command = [*cluster.launcher(self), *self.command(*self._options)]
        how = {"cwd": cluster.directory, "env": cluster.environment, "stdout": stdout, "stderr": stderr}
        if cluster.is_forked and forks.can_fork(command) and not self._open_files:
            with open(os.devnull) as nothing:
                return forks.Fork(command, stdin=nothing.fileno(), **how)
        process = subprocess.Popen(tied_to_this_process(command), stdin=subprocess.DEVNULL, **how)
        if self._open_files:
            import resource  # Windows lacks it

            resource.prlimit(process.pid, resource.RLIMIT_NOFILE, (self._open_files, self._open_files))
        return process

    def command(self, *options: str) -> list[str]:
        return [*super().command(), *options]

    def ended(self) -> AssertionError:
        return AssertionError(f"{self} has ended with status {self.exit_status}: {self.log.strip()}")

    def terminate(self, number: signal.Signals = signal.SIGTERM) -> None:
        """Send SIGTERM or another signal, and return at once."""
        assert self.is_running, f"{self} does not run: {self.log.strip()}"
        self.send_signal(number)

    def wait(self, seconds: float = 60.0) -> Finished:
        """Wait for the process to end by itself."""
        assert self.process is not None
        wait_until(lambda: not self.is_running, f"{self} ends", seconds)
        return Finished(self.process.returncode, self.output, self.log)

    def stop(self) -> Finished:
        """SIGTERM, and wait for the end of the process."""
        self.terminate()
        return self.wait()

    log, whole_log = NodeProcess.latest_log, NodeProcess.log

    def status(self, timeout: float = 1.0) -> wire.StatusReply | None:
        """The node's response to a Status request; None if there is none within `timeout` seconds."""
        try:
            return self._cluster.caller(self.address).status(timeout)
        except grpc.RpcError:
            return None


def size_of(path: Path) -> int:
    """In bytes; 0 if the file does not exist, since a node may remove it at any time."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


# ---- a cluster -------------------------------------------------------------------------------------------------------


def _as_is(_: Node) -> Sequence[str]:
    return ()


class Cluster(StandaloneCluster):
    _node_type = Node

    def __init__(
        self,
        directory: Path,
        size: int = 3,
        settings: Mapping[str, object] | None = None,
        addresses: Sequence[str] = (),
        is_forked: bool = False,
    ) -> None:
        """No node runs yet. `settings` are keys and values of config.ini; the others have their defaults. `is_forked`:
        start the nodes quickly with tests/support/forks.py, and not as a user does."""
        super().__init__(directory, size, settings, addresses or free_addresses(size))
        self.environment = {**os.environ, "PYTHONUNBUFFERED": "1"}
        self.program = [str(ROOT / "raft_node.py")]
        self.launcher: Callable[[Node], Sequence[str]] = _as_is
        """Words before a node's command."""
        self.is_forked = is_forked
        self.identity: Mapping[str, Path] = {}
        """`cert` and `key` of the cluster's own clients, for CLIENT_CERTS = required."""
        self._callers: dict[tuple[object, ...], PlainCaller] = {}

    def _login(self, user: str) -> dict[str, object]:
        return {**super()._login(user), **self.identity}

    def join(self, client: Client) -> Node:
        """Add a new member, start it, and wait until it is a voter."""
        node = Node(self, len(self.nodes) + 1, *free_addresses(1))
        node.joins = True
        self.nodes.append(node)
        client.add_member(node.id, node.address)
        node.start()
        self.wait_voter(client, node)
        return node

    def close(self) -> None:
        super().close()
        for caller in self._callers.values():
            caller.channel.close()

    def stop(self, nodes: Iterable[Node] = ()) -> list[Finished]:
        """SIGTERM for these nodes, by default all that run, and wait for the end of each."""
        chosen = list(nodes) or [node for node in self.nodes if node.is_running]
        for node in chosen:
            node.terminate()
        return [node.wait() for node in chosen]

    def caller(self, address: str) -> PlainCaller:
        """A client of a single node; always the same for an address."""
        key = address, self.ca, *self.identity.values()
        if key not in self._callers:
            self._callers[key] = PlainCaller(*key)
        return self._callers[key]

    def last_words(self, lines: int = 40) -> str:
        """The ends of all logs, to explain a failed test."""
        return self.logs(lines)


def unexpected_in(log: str) -> str:
    """The first sign of a bug in a node's log; empty if there is none."""
    for sign in ("Traceback", "AssertionError", "InvariantBroken", "Exception in thread"):
        if sign in log:
            return sign
    return ""


def run(
    command: Sequence[str],
    directory: Path,
    seconds: float = 60.0,
    stdin: str | None = None,
    env: Mapping[str, str] | None = None,
) -> Finished:
    """Run a program to its end, with `stdin` as its input, in the environment `env` (None: that of this process). If it
    does not end in time, it is killed and AssertionError raised."""
    with tempfile.TemporaryFile() as given, tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err:
        given.write((stdin or "").encode())
        given.seek(0)
        streams = {"stdin": given.fileno(), "stdout": out.fileno(), "stderr": err.fileno()}
        start = forks.Fork if forks.can_fork(command, env) else subprocess.Popen
        process = start(command, cwd=directory, env=env, **streams)
        try:
            process.wait(seconds)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"{command} does not end within {seconds:g} s") from None
        finally:
            if process.returncode is None:  # also at pytest's timeout, or a ResourceWarning would fail a later test
                process.kill()
                process.wait()
        for stream in out, err:
            stream.seek(0)
        return Finished(process.returncode, out.read().decode(), err.read().decode())
