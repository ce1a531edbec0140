"""The measured clusters: three members on 127.0.0.1 with their default settings, and their data on one disk."""

import json
import shutil
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, Final, Self

from benchmarks import ROOT
from raftkv.tools.local.ports import ReservedPort
from raftkv.tools.local.process import START_SECONDS, wait_until
from tests.support.standalone import NODE, StandaloneCluster, tied_to_this_process

MEMBERS: Final = 3
LIKE_ETCD: Final = {"LEASES": "off"}
"""raftkv's settings beside etcd, which confirms each read with a quorum. On loopback, the default would use a lease."""


def spawn(command: Sequence[object], log: Path, **options: Any) -> subprocess.Popen[str]:
    """Start a process that is killed when this one ends. Its output goes to `log`, unless `options` say otherwise."""
    with log.open("ab") as file:
        defaults = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file, "text": True}
        return subprocess.Popen(tied_to_this_process([str(word) for word in command]), **defaults | options)


def end(process: subprocess.Popen[str]) -> None:
    """Kill a process, and close its pipes."""
    with process:
        process.kill()


class Cluster(ABC):
    """A context manager that starts the members, and at its end kills them and removes their data."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True)
        self.directory = directory
        self._ports: list[ReservedPort] = []
        self.addresses = self._free_addresses()
        """For clients."""

    def _free_addresses(self) -> list[str]:
        self._ports += [ReservedPort() for _ in range(MEMBERS)]
        return [port.address for port in self._ports[-MEMBERS:]]

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        for port in self._ports:
            port.close()
        shutil.rmtree(self.directory, ignore_errors=True)

    @abstractmethod
    def start(self) -> None:
        """Start the members that do not run, and wait for a leader."""

    @abstractmethod
    def kill(self) -> None:
        """kill -9 for all members."""

    @abstractmethod
    def pids(self) -> list[int]: ...

    @abstractmethod
    def leader(self) -> int:
        """Wait for a leader, and return its place in `addresses`."""


class EtcdApiCluster(Cluster):
    """A cluster that serves etcd's API."""

    @abstractmethod
    def stop(self, member: int) -> None:
        """Stop a member with SIGTERM, and wait for its end."""

    def status(self, member: int) -> dict[str, Any]:
        """The member's response to etcd's call Status; empty if it gives none."""
        connection = HTTPConnection(self.addresses[member], timeout=10.0)
        try:
            connection.request("POST", "/v3/maintenance/status", b"{}")
            response = connection.getresponse()
            return json.load(response) if response.status == 200 else {}
        except OSError, HTTPException:
            return {}
        finally:
            connection.close()

    def leader(self) -> int:
        def known_to_all() -> list[int]:
            said = [self.status(member) for member in range(MEMBERS)]
            leaders = {status.get("leader") for status in said}
            return [i for i, status in enumerate(said) if status and leaders == {status["header"]["member_id"]}]

        return wait_until(known_to_all, "all members know the leader", START_SECONDS)[0]


def _node_of(package: Path) -> tuple[str, str]:
    """Arguments for Python that run a node of the raftkv in this directory."""
    return NODE[0], f"import sys; sys.path.insert(0, {str(package)!r}); {NODE[1]}"


def raftkv_label(package: Path) -> str:
    """The name of the raftkv in this directory, which says whether it is compiled."""
    done = subprocess.run(
        [sys.executable, *_node_of(package), "--version"], capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise RuntimeError(f"the raftkv in {package} does not run: {done.stderr.strip().splitlines()[-1]}")
    return "raftkv, compiled" if "compiled" in done.stdout else "raftkv, pure Python"


class Raftkv(EtcdApiCluster):
    def __init__(self, directory: Path, package: Path = ROOT, settings: Mapping[str, object] | None = None) -> None:
        super().__init__(directory)
        self.package = package
        self.local = StandaloneCluster(directory, settings=settings, addresses=self.addresses)
        self.local.program = _node_of(package)

    def start(self) -> None:
        self.local.start()
        self.local.leader()

    def stop(self, member: int) -> None:
        self.local.nodes[member].stop()

    def kill(self) -> None:
        self.local.kill()

    def pids(self) -> list[int]:
        return [node.pid for node in self.local.nodes]


class Etcd(EtcdApiCluster):
    def __init__(self, directory: Path, program: Path) -> None:
        super().__init__(directory)
        self._program = program
        self._peers = self._free_addresses()
        self._processes: dict[int, subprocess.Popen[str]] = {}

    def start(self) -> None:
        for member in range(MEMBERS):
            if member not in self._processes:
                self._processes[member] = spawn(self._command(member), self.directory / f"member-{member}.log")
        self.leader()

    def _command(self, member: int) -> list[object]:
        client, peer = f"http://{self.addresses[member]}", f"http://{self._peers[member]}"
        options = {
            "name": f"member{member}",
            "data-dir": self.directory / f"member-{member}",
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": ",".join(f"member{i}=http://{address}" for i, address in enumerate(self._peers)),
        }
        return [self._program, *(f"--{name}={text}" for name, text in options.items())]

    def stop(self, member: int) -> None:
        process = self._processes[member]
        process.terminate()
        wait_until(lambda: process.poll() is not None, "etcd stops", START_SECONDS)
        del self._processes[member]

    def kill(self) -> None:
        while self._processes:
            end(self._processes.popitem()[1])

    def pids(self) -> list[int]:
        return [self._processes[member].pid for member in range(MEMBERS)]
