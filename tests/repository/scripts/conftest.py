"""Fresh clones of the project, and a cluster that was started with the scripts."""

import os
import site
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv import Client
from tests.support.copies import copy_project
from tests.support.ports import free_ports_in_a_row
from tests.support.processes import Finished, run

SECONDS = 900.0
"""For a script that may have to install the dependencies."""


class Clone:
    """A copy of the project, and what a user does in it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.base_port = free_ports_in_a_row(3)
        self.elsewhere = directory.parent
        """The current directory of every command, which the scripts must not depend on."""

    def script(self, name: str, *arguments: str, **environment: str | None) -> Finished:
        changed = {"RAFTKV_BASE_PORT": str(self.base_port), **environment}
        env = {k: v for k, v in {**os.environ, **changed}.items() if v is not None}
        return run([str(self.directory / "scripts" / name), *arguments], self.elsewhere, SECONDS, env=env)

    def client(self) -> Client:
        return Client([f"127.0.0.1:{self.base_port + 2}"])

    def roles(self) -> list[str]:
        """Of each node, as it reports it."""
        with self.client() as client:
            return [status.role for status in client.status()]

    def node_directory(self, node_id: int) -> Path:
        return self.directory / "data" / "current" / f"node-{node_id}"

    def pid(self, node_id: int) -> int:
        return int(self.node_directory(node_id).with_suffix(".pid").read_text())

    def pids(self) -> list[int]:
        return [self.pid(node_id) for node_id in (1, 2, 3)]

    def states(self) -> list[str]:
        """The process state of each node as ps shows it, empty if it does not run."""
        files = [self.node_directory(node_id).with_suffix(".pid") for node_id in (1, 2, 3)]
        return [process_state(int(file.read_text())) if file.exists() else "" for file in files]


def process_state(pid: int) -> str:
    """One letter, as ps shows it; empty if there is no such process."""
    shown = subprocess.run(["ps", "-o", "state=", "-p", str(pid)], capture_output=True, text=True, check=False)
    return shown.stdout.strip()[:1]


def is_alive(pid: int) -> bool:
    return process_state(pid) not in ("", "Z")


def assert_one_line(done: Finished, status: int, text: str) -> None:
    assert done.status == status, done.stdout + done.stderr
    assert done.stderr.count("\n") == 1, done.stderr
    assert text in done.stderr


def make_environment(clone: Path) -> None:
    """Give the clone a .venv with the packages of this one, which takes no time, and have it look up to date."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", str(clone / ".venv")], check=True)
    (packages,) = (clone / ".venv").glob("lib/python*/site-packages")
    ours = "; ".join(f"site.addsitedir({path!r})" for path in site.getsitepackages())
    (packages / "packages.pth").write_text(f"{clone}\nimport site; {ours}\n")
    stamp = subprocess.check_output(["bash", "-c", ". scripts/internal/lib.sh && environment_stamp"], cwd=clone)
    for purpose in ("run", "test"):
        (clone / f".venv/installed-{purpose}").write_bytes(stamp)
    (clone / ".venv/bin/pytest").touch(0o755)


@pytest.fixture(scope="package")
def untouched(tmp_path_factory) -> Path:
    """A fresh clone in which nothing has run; tests only call what fails before it changes anything."""
    return copy_project(tmp_path_factory.mktemp("untouched") / "a clone")


@pytest.fixture(scope="package")
def clone(tmp_path_factory):
    """A clone that has its environment already."""
    clone = Clone(copy_project(tmp_path_factory.mktemp("scripts") / "a clone", compiled=True))
    make_environment(clone.directory)
    yield clone
    clone.script("stop_cluster.sh")


@pytest.fixture
def cluster(clone: Clone) -> Clone:
    """The same clone while a cluster of three runs."""
    if not all(state not in ("", "Z", "T") for state in clone.states()):
        done = clone.script("start_cluster.sh", "3")
        assert done.status == 0, done.stderr
    return clone


@pytest.fixture
def stopped(clone: Clone) -> Clone:
    """The same clone while no node runs."""
    if any(clone.states()):
        assert clone.script("stop_cluster.sh").status == 0
    return clone
