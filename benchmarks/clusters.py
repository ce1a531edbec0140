"""The measured clusters, all on 127.0.0.1 with their data on one disk.

Each has its default settings: our nodes sync before each answer, etcd as it does by default. PySyncObj stores nothing
on disk unless it gets a journal, and never syncs that, so it is measured both ways.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

from benchmarks import ROOT, etcd, ours
from raftkv.local.cluster import NODE, LocalCluster, ends_of_logs, tied_to_this_process
from raftkv.local.ports import Port
from raftkv.local.process import wait_until

START_S: Final = 30.0


def spawn(command: list[str], log: Path, interactive: bool = False) -> subprocess.Popen[str]:
    """Start a process that is killed when this one ends, with its output in a file. Interactive: stdin and stdout are
    pipes."""
    with log.open("ab") as file:
        return subprocess.Popen(
            tied_to_this_process(command),
            cwd=ROOT,
            stdin=subprocess.PIPE if interactive else subprocess.DEVNULL,
            stdout=subprocess.PIPE if interactive else file,
            stderr=file,
            text=True,
        )


@dataclass(frozen=True, slots=True)
class Counters:
    """The leader's own counts; None: it has none."""

    entries: int | None = None
    syncs: int | None = None


class System(ABC):
    """A cluster of one of the systems. A context manager that starts it, and kills it at the end."""

    def __init__(self, directory: Path, members: int) -> None:
        self.directory = directory
        self.members = members
        self._ports: list[Port] = []
        directory.mkdir(parents=True)

    def _free_addresses(self, count: int) -> list[str]:
        self._ports += [Port() for _ in range(count)]
        return [port.address for port in self._ports[-count:]]

    def __enter__(self) -> System:
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        for port in self._ports:
            port.close()
        shutil.rmtree(self.directory, ignore_errors=True)

    @abstractmethod
    def start(self) -> None:
        """Start all members that do not run, and wait until a leader serves."""

    @abstractmethod
    def kill(self) -> None:
        """kill -9 for all members, and wait for their end."""

    @abstractmethod
    def addresses(self) -> list[str]:
        """The members' addresses for clients, the leader's first."""

    @abstractmethod
    def pids(self) -> dict[str, int]:
        """The members' processes: "leader", "follower 1", ..."""

    def counters(self) -> Counters:
        return Counters()


def _by_part(leader: int, pids: dict[int, int]) -> dict[str, int]:
    others = (pid for member, pid in pids.items() if member != leader)
    return {"leader": pids[leader], **{f"follower {i}": pid for i, pid in enumerate(others, start=1)}}


def our_version() -> str:
    """The version of the package that is measured, with "(compiled)" if it is."""
    done = subprocess.run([sys.executable, *NODE, "--version"], cwd="/", capture_output=True, text=True, check=True)
    return done.stdout.strip()


class Ours(System):
    def __init__(self, directory: Path, members: int, settings: dict[str, object] | None = None) -> None:
        super().__init__(directory, members)
        self.cluster = LocalCluster(directory, settings=settings, addresses=self._free_addresses(members))

    def start(self) -> None:
        try:
            self.cluster.start()
            self.cluster.leader()
        except (RuntimeError, TimeoutError) as error:
            raise RuntimeError(f"{error}\n{ends_of_logs(self.cluster.nodes, 10)}") from None

    def kill(self) -> None:
        self.cluster.kill()

    def addresses(self) -> list[str]:
        return [node.address for node in self.cluster.leader_first()]

    def pids(self) -> dict[str, int]:
        return _by_part(self.cluster.leader().id, {node.id: node.pid for node in self.cluster.nodes})

    def counters(self) -> Counters:
        status = self.cluster.leader().status(5.0)
        return Counters(status.last_log_index, ours.syncs_of(status)) if status else Counters()


class Etcd(System):
    def __init__(self, directory: Path, members: int) -> None:
        super().__init__(directory, members)
        self._clients = self._free_addresses(members)
        self._peers = self._free_addresses(members)
        self._processes: dict[int, subprocess.Popen[str]] = {}

    def start(self) -> None:
        for i in range(self.members):
            if i not in self._processes:
                self._processes[i] = spawn(self._command(i), self.directory / f"etcd-{i}.log")
        wait_until(self._leader, "etcd has a leader", START_S)

    def _command(self, i: int) -> list[str]:
        client, peer = f"http://{self._clients[i]}", f"http://{self._peers[i]}"
        options = {
            "name": f"member{i}",
            "data-dir": str(self.directory / f"member-{i}"),
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": ",".join(f"member{k}=http://{address}" for k, address in enumerate(self._peers)),
            "initial-cluster-state": "new",
        }
        return ["etcd", *(f"--{name}={text}" for name, text in options.items())]

    def _leader(self) -> tuple[int] | None:
        """The number of the leader, if all members know it."""
        said = [etcd.status_of(address) for address in self._clients]
        if None in said:
            return None
        leaders = {member["leader"] for member in said if member}
        numbers = [i for i, member in enumerate(said) if member and member["member"] in leaders]
        return (numbers[0],) if len(leaders) == 1 and len(numbers) == 1 else None

    def leader(self) -> int:
        return wait_until(self._leader, "etcd has a leader", START_S)[0]

    def kill(self) -> None:
        for process in self._processes.values():
            process.kill()
        for process in self._processes.values():
            process.wait()
        self._processes.clear()

    def addresses(self) -> list[str]:
        return [self._clients[self.leader()]]

    def pids(self) -> dict[str, int]:
        return _by_part(self.leader(), {i: process.pid for i, process in self._processes.items()})

    def counters(self) -> Counters:
        address = self.addresses()[0]
        status = etcd.status_of(address)
        return Counters(status["index"] if status else None, etcd.syncs_of(address))


class PySyncObj(System):
    def __init__(self, directory: Path, members: int, journal: bool) -> None:
        super().__init__(directory, members)
        self._journal = journal
        self._addresses = self._free_addresses(members)
        self._processes: dict[int, subprocess.Popen[str]] = {}

    def start(self) -> None:
        for i in range(self.members):
            if i not in self._processes:
                self._processes[i] = spawn(self._command(i), self.directory / f"member-{i}.log", interactive=True)
        for process in self._processes.values():
            _await_ready(process, "a member of PySyncObj")

    def _command(self, i: int) -> list[str]:
        own = self._addresses[i]
        words = [sys.executable, "-m", "benchmarks.pysyncobj_member", own]
        words += [address for address in self._addresses if address != own]
        return words + (["--journal", str(self.directory / f"journal-{i}")] if self._journal else [])

    def ask(self, i: int, line: str) -> str:
        """A member's answer to a line."""
        stdin = _pipe(self._processes[i].stdin)
        stdin.write(line + "\n")
        stdin.flush()
        return _pipe(self._processes[i].stdout).readline()

    def leader(self) -> int:
        def find() -> tuple[int] | None:
            leaders = [i for i in self._processes if json.loads(self.ask(i, "leader"))]
            return (leaders[0],) if leaders else None

        return wait_until(find, "PySyncObj has a leader", START_S)[0]

    def leader_process(self) -> subprocess.Popen[str]:
        return self._processes[self.leader()]

    def keys(self) -> int:
        """How many keys the leader has."""
        return int(json.loads(self.ask(self.leader(), "count")))

    def kill(self) -> None:
        for process in self._processes.values():
            process.kill()
        for process in self._processes.values():
            process.wait()
            for pipe in (process.stdin, process.stdout):
                with suppress(OSError):
                    _pipe(pipe).close()
        self._processes.clear()

    def addresses(self) -> list[str]:
        return self._addresses

    def pids(self) -> dict[str, int]:
        return _by_part(self.leader(), {i: process.pid for i, process in self._processes.items()})


def _pipe(pipe: IO[str] | None) -> IO[str]:
    assert pipe is not None
    return pipe


def _await_ready(process: subprocess.Popen[str], who: str) -> None:
    """Wait until the process says that it is ready. AssertionError if it ends, or takes too long, in which case it is
    killed."""
    watchdog = threading.Timer(START_S, process.kill)
    watchdog.start()
    line = _pipe(process.stdout).readline()
    watchdog.cancel()
    assert line == "ready\n", f"{who} was not ready within {START_S:g} s of its start"


class Echo(System):
    """The plain gRPC server: one process, no cluster."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, 1)
        [self._address] = self._free_addresses(1)
        self._process: subprocess.Popen[str] | None = None

    def start(self) -> None:
        command = [sys.executable, "-m", "benchmarks.echo", self._address]
        self._process = spawn(command, self.directory / "echo.log", interactive=True)
        _await_ready(self._process, "the echo server")

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            for pipe in (self._process.stdin, self._process.stdout):
                _pipe(pipe).close()
            self._process = None

    def addresses(self) -> list[str]:
        return [self._address]

    def pids(self) -> dict[str, int]:
        assert self._process is not None
        return {"leader": self._process.pid}


NAMES: Final[dict[str, Callable[[Path, int], System]]] = {
    "ours": Ours,
    "ours, leases off": lambda directory, members: Ours(directory, members, {"LEASES": "off"}),
    "ours, on grpcio": lambda directory, members: Ours(directory, members, {"TRANSPORT": "grpcio"}),
    "etcd": Etcd,
    "pysyncobj": lambda directory, members: PySyncObj(directory, members, journal=False),
    "pysyncobj-journal": lambda directory, members: PySyncObj(directory, members, journal=True),
    "grpcio": lambda directory, _: Echo(directory),
}
"""By name: how to make each system."""


@contextmanager
def started(name: str, members: int, directory: Path) -> Iterator[System]:
    with NAMES[name](directory / f"{name.replace(', ', '-').replace(' ', '-')}-{members}", members) as system:
        yield system
