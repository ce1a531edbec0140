"""A cluster for each module, and programs that use it."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from types import SimpleNamespace

import pytest

from raftkv.contrib.common import close_clients, warn_once
from tests.modules.client.real_nodes import addresses, client, nodes  # noqa: F401
from tests.support.processes import ROOT, Cluster, run


@pytest.fixture(scope="module")
def url(nodes):  # noqa: F811
    yield f"raftkv://{','.join(nodes.addresses)}"
    close_clients()


@pytest.fixture(autouse=True)
def fresh_process(monkeypatch):
    monkeypatch.setattr("raftkv.contrib.common._is_worker", False)
    warn_once.cache_clear()


@pytest.fixture
def lone(tmp_path):
    """A cluster of one node, which the test may harm."""
    with Cluster(tmp_path / "lone", 1, is_forked=True) as cluster:
        cluster.start()
        cluster.leader()
        cluster.url = f"raftkv://{cluster.addresses[0]}"
        yield cluster
        close_clients()


def replace_cluster(lone, backup=None):
    """Put an empty cluster at its address, or one that is restored from a new backup at this path."""
    [node] = lone.nodes
    if backup:
        with lone.client() as own:
            own.backup(backup)
    close_clients()
    node.kill()
    shutil.rmtree(node.data_dir)
    if backup:
        words = ["restore", str(backup), "1", node.address, "--data-dir", str(node.data_dir)]
        assert run([sys.executable, "-m", "raftkv", *words], ROOT, 60).status == 0
    node.start()
    lone.leader()


@pytest.fixture
def start(tmp_path, url):
    """Starts Python with these arguments. `kill` of the result also kills the children of the process."""
    with ExitStack() as stack:

        def start(*arguments, **variables):
            log = tmp_path / f"{len(list(tmp_path.glob('*.log')))}.log"
            paths = os.pathsep.join(filter(None, [str(tmp_path), str(ROOT), os.environ.get("PYTHONPATH")]))
            env = {**os.environ, "RAFTKV_URL": url, "PYTHONPATH": paths, "PYTHONUNBUFFERED": "1", **variables}
            env = {name: value for name, value in env.items() if value is not None}
            with log.open("w") as output:
                how = {"cwd": tmp_path, "env": env, "stdout": output, "stderr": output, "start_new_session": True}
                process = subprocess.Popen([sys.executable, *arguments], stdin=subprocess.DEVNULL, **how)

            def kill():
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()

            stack.callback(lambda: print(log.read_text()))
            stack.callback(kill)
            return SimpleNamespace(process=process, kill=kill, output=log.read_text)

        yield start
