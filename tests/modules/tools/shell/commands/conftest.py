"""A real cluster of one node for all tests of a module."""

import json

import pytest

from raftkv import Client
from raftkv.tools.shell.main import main
from tests.support.processes import Cluster
from tests.support.programs import run_main


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), 1, is_forked=True) as node:
        node.start()
        node.leader()
        yield node


@pytest.fixture(scope="module")
def client(node):
    with Client(node.addresses) as client:
        yield client


@pytest.fixture
def run(node, client):
    """Runs the program with these arguments after the address. There are no keys at first."""
    client.delete_prefix(all=True)
    return lambda *arguments, stdin=b"": run_main(main, *node.addresses, *arguments, stdin=stdin)


@pytest.fixture
def say(run):
    """Carries out lines, which must succeed; what they print."""

    def say_lines(*lines):
        done = run(stdin="\n".join(lines).encode())
        assert (done.status, done.errors) == (0, b""), done
        return done.out.decode()

    return say_lines


@pytest.fixture
def refusal(run):
    """Carries out a line that is wrong; the one line that says so."""

    def refusal_of(line):
        done = run("-c", line)
        assert (done.status, done.errors) == (1, b"")
        assert done.out.startswith(b"ERROR ")
        assert done.out.count(b"\n") == 1
        return done.out.decode()

    return refusal_of


@pytest.fixture
def values(run):
    """Carries out lines with --json, which must succeed; the values that they response."""

    def values_of(*lines):
        done = run("--json", stdin="\n".join(lines).encode())
        replies = [json.loads(line) for line in done.out.splitlines()]
        assert all(reply["ok"] for reply in replies), replies
        return [reply["value"] for reply in replies]

    return values_of
