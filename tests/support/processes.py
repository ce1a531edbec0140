"""Clusters of real processes.

A `Cluster` is a directory with the data and the output files of its nodes. A `Node` is `python raft_node.py ...` in a
process of its own, which can be killed, paused, resumed, stopped and started again. At the end of the cluster's `with`
block all of them are killed; also if the tests themselves are killed, where util-linux's setpriv is installed.

No test sleeps for a fixed time: `wait_until` checks a condition until it holds, and fails after a limit.
"""

from __future__ import annotations

import os
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypeVar

import grpc

from raftkv import Client
from raftkv.raft.types import NO_DISK
from raftkv.testing.process import NodeProcess
from raftkv.wire import raft_pb2 as wire
from tests.support import forks
from tests.support.plain_caller import PlainCaller as PlainCaller
from tests.support.ports import free_addresses as free_addresses
from tests.support.ports import free_port as free_port

ROOT: Final = Path(__file__).resolve().parents[2]
START_SECONDS: Final = 30.0
"""The limit for a node to be ready, and for a cluster to have a leader, on a busy machine."""

Found = TypeVar("Found")


def wait_until(condition: Callable[[], Found | None], what: str, seconds: float = 10.0) -> Found:
    """Return the first truthy result of `condition`. AssertionError if there is none within `seconds`."""
    deadline = time.monotonic() + seconds
    while not (found := condition()):
        if time.monotonic() > deadline:
            raise AssertionError(f"{what}: not within {seconds:g} s")
        time.sleep(0.005)
    return found


# ---- one node --------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Finished:
    """The exit status and the output of a process."""

    status: int
    stdout: str
    stderr: str


class Node(NodeProcess):
    """One member: its directory, and its process while it runs."""

    def __init__(self, cluster: Cluster, node_id: int, address: str, name: str = "") -> None:
        """`name`: of its directory and its output files; by default, node-<id>."""
        super().__init__(node_id)
        name = name or f"node-{node_id}"
        self.address = address
        self.joins = False
        """It is no founding member, or is told to look for its place in the cluster."""
        self.data_dir = cluster.directory / name
        self._stdout = cluster.directory / f"{name}.out"
        self._stderr = cluster.directory / f"{name}.log"
        self._began = (0, 0)
        """The offsets in the two output files at which the present process began."""
        self._cluster = cluster

    def __str__(self) -> str:
        return f"node {self.id}"

    # ---- starting and stopping ---------------------------------------------------------------------------------------

    def start(self, *options: str, open_files: int = 0, wait: bool = True) -> None:
        """Start the process, and wait until it is ready. `options` are additional arguments; `open_files` is its limit
        on file descriptors (0: that of this process)."""
        assert not self.is_running, f"{self} runs already"
        self._began = size_of(self._stdout), size_of(self._stderr)
        with self._stdout.open("ab") as out, self._stderr.open("ab") as log:
            command = [*self._cluster.launcher(self), *self.command(*options)]
            where = {"cwd": self._cluster.directory, "env": self._cluster.environment}
            if self._cluster.is_forked and forks.can_fork(command) and not open_files:
                with open(os.devnull) as nothing:
                    streams = {"stdin": nothing.fileno(), "stdout": out.fileno(), "stderr": log.fileno()}
                    self.process = forks.Fork(command, **where, **streams)
            else:
                command = [*_dies_with_us(), *command]
                self.process = subprocess.Popen(command, **where, stdin=subprocess.DEVNULL, stdout=out, stderr=log)
        if open_files:
            resource.prlimit(self.process.pid, resource.RLIMIT_NOFILE, (open_files, open_files))
        self.is_paused = False
        if wait:
            self.wait_ready()

    def command(self, *options: str) -> list[str]:
        """The command that starts this node."""
        cluster = self._cluster
        members = ["--join", *self._others()] if self.joins else cluster.founders
        words = [sys.executable, *cluster.program, str(self.id), *members]
        return [*words, "--data-dir", str(self.data_dir), "--config", str(cluster.config), *options]

    def _others(self) -> list[str]:
        others = [node for node in self._cluster.nodes if node is not self]
        return [node.address for node in [n for n in others if n.is_running] or others]

    def wait_ready(self) -> None:
        """Wait for the line that says that the node serves."""

        def ready() -> bool:
            assert self.is_running, f"{self} has ended with status {self.exit_status}: {self.log.strip()}"
            return f"node {self.id} ready on {self.address}\n" in self.output

        wait_until(ready, f"{self} is ready", START_SECONDS)

    def terminate(self, number: signal.Signals = signal.SIGTERM) -> None:
        """Send SIGTERM or another signal, and return at once."""
        assert self.process is not None
        assert self.is_running, f"{self} does not run: {self.log.strip()}"
        self.process.send_signal(number)

    def wait(self, seconds: float = 10.0) -> Finished:
        """Wait for the process to end by itself."""
        assert self.process is not None
        wait_until(lambda: not self.is_running, f"{self} ends", seconds)
        return Finished(self.process.returncode, self.output, self.log)

    def stop(self) -> Finished:
        """SIGTERM, and wait for the end of the process."""
        self.terminate()
        return self.wait()

    # ---- looking -----------------------------------------------------------------------------------------------------

    @property
    def exit_status(self) -> int | None:
        return None if self.process is None else self.process.poll()

    @property
    def output(self) -> str:
        """The present process's stdout."""
        return _text_from(self._stdout, self._began[0])

    @property
    def log(self) -> str:
        """The present process's stderr."""
        return _text_from(self._stderr, self._began[1])

    @property
    def whole_log(self) -> str:
        """The stderr of all processes of this node."""
        return _text_from(self._stderr, 0)

    def status(self, timeout: float = 1.0) -> wire.StatusReply | None:
        """The node's answer to a Status request; None if there is none within `timeout` seconds."""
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


def _text_from(path: Path, offset: int) -> str:
    if not path.exists():
        return ""
    with path.open("rb") as file:
        file.seek(offset)
        return file.read().decode(errors="replace")


def _dies_with_us() -> list[str]:
    return ["setpriv", "--pdeathsig", "KILL", "--"] if shutil.which("setpriv") else []


# ---- a cluster -------------------------------------------------------------------------------------------------------


def _as_is(_: Node) -> Sequence[str]:
    return ()


class Cluster:
    """Nodes with a common list of addresses. Leaving its `with` block kills them."""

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
        self.directory = directory
        self.environment = {**os.environ, "PYTHONUNBUFFERED": "1"}
        self.program = [str(ROOT / "raft_node.py")]
        self.launcher: Callable[[Node], Sequence[str]] = _as_is
        """Words before a node's command."""
        self.is_forked = is_forked
        self.has_settings = True
        """The members write their common settings into the log: not if one is of an earlier version, or can't lead."""
        self.config = directory / "config.ini"
        directory.mkdir(parents=True, exist_ok=True)
        self.configure(settings or {})
        self.nodes = [Node(self, i, address) for i, address in enumerate(addresses or free_addresses(size), start=1)]
        self.founders = [node.address for node in self.nodes]
        """The addresses of the founding members, with which each of them is started."""
        self.ca: Path | None = None
        """The authority of the nodes' certificates; None: connect without TLS."""
        self._callers: dict[tuple[str, Path | None], PlainCaller] = {}

    def join(self, client: Client) -> Node:
        """Add a new member, start it, and wait until it is a voter."""
        node = Node(self, len(self.nodes) + 1, *free_addresses(1))
        node.joins = True
        self.nodes.append(node)
        client.add_member(node.id, node.address)
        node.start()
        self.wait_voter(client, node)
        return node

    def wait_voter(self, client: Client, node: Node, seconds: float = 30.0) -> None:
        """Wait until the node is a voter."""
        wait_until(
            lambda: any(m.id == node.id and not m.is_learner for m in client.members()), f"{node} is a voter", seconds
        )

    def configure(self, settings: Mapping[str, object]) -> None:
        """Change the settings of the nodes that are started from now on."""
        self.config.write_text("[DEFAULT]\n" + "".join(f"{key} = {value}\n" for key, value in settings.items()))

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.nodes:
            node.kill()
        for caller in self._callers.values():
            caller.channel.close()

    def __getitem__(self, node_id: int) -> Node:
        return self.nodes[node_id - 1]

    # ---- all at once -------------------------------------------------------------------------------------------------

    def start(self, nodes: Iterable[Node] = ()) -> None:
        """Start these nodes, by default all that do not run, and wait until they are ready. Members of a new cluster
        that are started together have applied its settings by then, an entry that begins another log file."""
        is_new = not nodes and not any(node.data_dir.exists() for node in self.nodes)
        chosen = list(nodes) or [node for node in self.nodes if not node.is_running]
        for node in chosen:
            node.start(wait=False)
        for node in chosen:
            node.wait_ready()
        if is_new and self.has_settings:
            wait_until(self._has_applied_settings, "the settings are applied", START_SECONDS)

    def stop(self, nodes: Iterable[Node] = ()) -> list[Finished]:
        """SIGTERM for these nodes, by default all that run, and wait for the end of each."""
        chosen = list(nodes) or [node for node in self.nodes if node.is_running]
        for node in chosen:
            node.terminate()
        return [node.wait() for node in chosen]

    def kill(self, nodes: Iterable[Node] = ()) -> None:
        """kill -9 for these nodes, by default all."""
        chosen = [node for node in list(nodes) or self.nodes if node.is_running]
        for node in chosen:
            os.kill(node.pid, signal.SIGKILL)
        for node in chosen:
            node.kill()

    # ---- talking to it -----------------------------------------------------------------------------------------------

    @property
    def addresses(self) -> list[str]:
        return [node.address for node in self.nodes]

    def caller(self, address: str) -> PlainCaller:
        """A client of a single node; always the same for an address."""
        key = address, self.ca
        if key not in self._callers:
            self._callers[key] = PlainCaller(*key)
        return self._callers[key]

    def client(self, timeout: float = 10.0) -> Client:
        """The client library. The caller closes it."""
        return Client(self.addresses, timeout=timeout, ca=self.ca)

    def find_leader(self) -> Node | None:
        """The leader that serves, of the latest term if there are two; None if there is none."""
        awake = [node for node in self.nodes if node.is_running and not node.is_paused]
        calls = [self.caller(node.address).begin_status(timeout=0.5) for node in awake]
        replies = [call.result() for call in calls if call.exception() is None]
        leaders = [(reply.term, reply.id) for reply in replies if reply.role == "leader" and reply.serving]
        return self[max(leaders)[1]] if leaders else None

    def leader(self, seconds: float = START_SECONDS) -> Node:
        """Wait for a leader that serves."""
        return wait_until(self.find_leader, "a leader serves", seconds)

    def _has_applied_settings(self) -> bool:
        """Whether each member of a new cluster has. The leader proposes them once it has heard from all."""
        replies = [node.status() for node in self.nodes]
        return all(
            reply and reply.serves_requests and NO_DISK not in [m.disk for m in reply.members] for reply in replies
        )

    def leader_first(self) -> list[Node]:
        """The present leader, and all others. On a busy machine another one may lead a moment later."""
        leader = self.leader()
        return [leader, *[node for node in self.nodes if node is not leader]]

    def followers(self) -> list[Node]:
        """All but the present leader."""
        return self.leader_first()[1:]

    def wait_caught_up(self, seconds: float = 20.0) -> int:
        """Wait until every node has applied the whole log of the leader. Returns the last index."""

        def index_of_all() -> int | None:
            replies = [node.status() for node in self.nodes]
            indexes = {(r.last_log_index, r.commit_index, r.applied_index) if r else (0, -1, -1) for r in replies}
            last, *others = next(iter(indexes))
            return last if len(indexes) == 1 and others == [last, last] else None

        return wait_until(index_of_all, "all nodes have applied the same log", seconds)

    def last_words(self, lines: int = 40) -> str:
        """The ends of all logs, to explain a failed test."""
        return "\n".join(f"--- {node}\n{_last_lines(node.whole_log, lines)}" for node in self.nodes)


def _last_lines(text: str, count: int) -> str:
    return "\n".join(text.splitlines()[-count:])


def unexpected_in(log: str) -> str:
    """The first sign of a bug in a node's log; empty if there is none."""
    for sign in ("Traceback", "AssertionError", "InvariantBroken", "Exception in thread"):
        if sign in log:
            return sign
    return ""


def run(
    command: Sequence[str],
    directory: Path,
    seconds: float = 20.0,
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
            process.kill()
            process.wait()
            raise AssertionError(f"{command} does not end within {seconds:g} s") from None
        for stream in out, err:
            stream.seek(0)
        return Finished(process.returncode, out.read().decode(), err.read().decode())
