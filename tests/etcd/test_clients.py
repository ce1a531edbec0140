"""The clients of etcd that people use, with the examples of their own documentation.

Each is a program below tests/harness/etcd/programs that gets the addresses of the nodes and fails if a response is not
as documented. `scripts/install_clients.sh` installs what they need.
"""

import json
import os
import shutil

import pytest

from tests.support.long_tests import long_test, slow_test
from tests.support.processes import ROOT, run

PROGRAMS = ROOT / "tests/harness/etcd/programs"
CLIENTS = ROOT / ".venv-clients"
HINT = "is not there: scripts/install_clients.sh"


def run_client(cluster, tmp_path, program, *words, env=None):
    """The output of a client."""
    if not shutil.which(program):
        pytest.skip(f"{program} {HINT}")
    finished = run([str(program), *map(str, words)], tmp_path, 60, env={**os.environ, **(env or {})})
    assert finished.status == 0, f"{finished.stdout}{finished.stderr}\n{cluster.last_words(10)}"
    return finished.stdout


@long_test
@pytest.mark.parametrize(
    ("client", "program"),
    [
        ("etcd3", "python_etcd3.py"),
        ("aetcd", "aetcd_client.py"),
        ("etcd3gw", "etcd3gw_client.py"),
        ("reflection", "reflection_client.py"),
    ],
)
def test_examples_of_python_clients_work(cluster, tmp_path, client, program):
    python = CLIENTS / client / "bin" / "python"
    env = {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}  # etcd3 needs it
    run_client(cluster, tmp_path, python, PROGRAMS / program, *cluster.addresses, env=env)


@long_test
def test_examples_of_the_client_for_node_work(cluster, tmp_path):
    modules = CLIENTS / "node_modules"
    if not (modules / "etcd3").exists():
        pytest.skip(f"npm's etcd3 {HINT}")
    run_client(
        cluster, tmp_path, "node", PROGRAMS / "npm_etcd3.js", *cluster.addresses, env={"NODE_PATH": str(modules)}
    )


@long_test
def test_examples_of_the_client_for_go_work(cluster, tmp_path):
    run_client(cluster, tmp_path, CLIENTS / "go_client", *cluster.addresses)


@slow_test
def test_etcdctl_works(cluster, tmp_path):
    def ctl(*words):
        endpoints = f"--endpoints={','.join(cluster.addresses)}"
        return run_client(cluster, tmp_path, "etcdctl", endpoints, *words, env={"ETCDCTL_API": "3"})

    assert ctl("put", "greeting", "hello") == "OK\n"
    assert ctl("get", "greeting") == "greeting\nhello\n"
    assert ctl("lock", "ctl-lock", "echo", "locked") == "locked\n"
    assert ctl("del", "--prefix", "greet") == "1\n"
    assert ctl("member", "list").count("started") == 3
    statuses = json.loads(ctl("endpoint", "status", "--cluster", "-w", "json"))
    assert [status["Endpoint"].removeprefix("http://") for status in statuses] == cluster.addresses
    assert len({status["Status"]["leader"] for status in statuses}) == 1
