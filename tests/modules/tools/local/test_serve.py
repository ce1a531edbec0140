"""`raftkv serve` and `raftkv help`, as a new user runs them. No test uses the real default address."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from raftkv import Client
from raftkv.client.arguments import DEFAULT_ADDRESS
from raftkv.server.peers.transport.probe import seems_stopped
from raftkv.tools.shell.command_table import COMMANDS
from tests.support.long_tests import slow_test, slow_variants
from tests.support.ports import free_ports_in_a_row
from tests.support.processes import ROOT, START_SECONDS, run, wait_until
from tests.support.small_machines import in_container

PROGRAM = """
import sys
from raftkv.__main__ import main
from raftkv.client import arguments
sys.argv[0], arguments.DEFAULT_ADDRESS = "raftkv", sys.argv.pop(1)
sys.exit(main())
"""


class User:
    """Runs `raftkv` in a directory, with a free port as the default."""

    def __init__(self, directory):
        self.directory = directory
        self.port = free_ports_in_a_row(3)
        self.addresses = [f"127.0.0.1:{self.port + number}" for number in range(3)]
        self._command = [sys.executable, "-c", PROGRAM, self.addresses[0]]
        self._env = {**os.environ, "RAFTKV_ADDRESSES": "", "PYTHONPATH": str(ROOT)}

    def run(self, *words):
        return run([*self._command, *words], self.directory, 60, env=self._env)

    @property
    def printed(self):
        return (self.directory / "out").read_text()

    @contextmanager
    def serving(self, *words, launcher=()):
        with (self.directory / "out").open("w") as out:
            where = {"cwd": self.directory, "env": self._env, "stdout": out, "stderr": out}
            with subprocess.Popen([*launcher, *self._command, "serve", *words], **where) as server:
                try:
                    wait_until(lambda: "Ctrl-C" in self.printed or server.poll() is not None, "ready", START_SECONDS)
                    assert server.poll() is None, self.printed
                    yield server
                finally:
                    server.kill()


@pytest.fixture
def user(tmp_path):
    return User(tmp_path)


def test_debug_level_shows_the_rpcs(user):
    with user.serving("--nodes", "2", "--log-level", "debug"):
        wait_until(lambda: "RequestVote" in user.printed and "AppendEntries" in user.printed, "RPCs are logged")


def test_default_address_is_that_of_the_manual():
    assert DEFAULT_ADDRESS == "127.0.0.1:50051"


@slow_test
def test_value_survives_a_restart_without_any_configuration(user):
    with user.serving() as server:
        assert f"node 1 ready on {user.addresses[0]}\n" in user.printed
        assert "try: raftkv SET colour blue" in user.printed
        assert user.run("SET", "colour", "blue").stdout == "OK\n"
        second = user.run("serve")
        assert (second.status, second.stderr.count("\n")) == (1, 1)
        assert "another process uses it" in second.stderr
        assert second.stderr.endswith("choose another address with --port\n")
        server.send_signal(signal.SIGINT)
        assert server.wait(30) == 0
    assert (user.directory / "data/node-1").is_dir()
    with user.serving():
        assert user.run("GET", "colour").stdout == "blue\n"


@slow_test
def test_three_nodes_form_a_cluster_and_end_when_the_program_is_killed(user):
    with user.serving("--nodes", "3"), Client(user.addresses[2], timeout=30) as client:
        client.set("k", "v")
        assert [member.address for member in client.members()] == user.addresses
    wait_until(lambda: all(map(seems_stopped, user.addresses)), "the nodes end", 30)
    with user.serving("--nodes", "3") as server:
        assert user.run("GET", "k", "--timeout", "30").stdout == "v\n"
        server.terminate()
        assert server.wait(30) == 0
    assert sorted(path.name for path in user.directory.glob("data/cluster-3/*")) == ["node-1", "node-2", "node-3"]


def children_of(pid):
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


@slow_test
@pytest.mark.timeout(300)
def test_a_node_restarts_itself_to_load_a_snapshot(user):
    def write(count):
        for n in range(count):
            client.set(f"pages/{n % 70}", bytes(1_000_000))

    def status(id):
        return client.status()[id - 1]

    with (
        user.serving("--nodes", "3", launcher=in_container(256)) as server,
        Client(user.addresses, timeout=60) as client,
    ):
        (user.directory / "json.py").write_text("raise SystemExit('the node imports a file of the user')")
        write(120)
        leader = wait_until(lambda: max(each.leader_id for each in client.status()), "a leader is known")
        behind = leader % 3 + 1
        last = status(leader).last_log_index
        wait_until(lambda: status(behind).applied_index >= last, "the follower has the keys", 60)
        pid = children_of(*children_of(server.pid))[behind - 1]
        os.kill(pid, signal.SIGSTOP)
        while status(leader).first_log_index <= last + 20:
            write(40)
        os.kill(pid, signal.SIGCONT)
        last = status(leader).last_log_index
        wait_until(lambda: status(behind).applied_index >= last or "has ended" in user.printed, "it catches up", 120)
        assert "it starts again" in user.printed
        assert "has ended" not in user.printed


@slow_test
def test_all_nodes_stop_if_one_cannot_start(user):
    with user.serving("--port", str(user.port + 1)):
        done = user.run("serve", "--nodes", "3")
    assert done.status == 1
    assert f"cannot listen on {user.addresses[1]}" in done.stderr
    assert seems_stopped(user.addresses[0])


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--nodes", "0"], "--nodes must be from 1 to 9"),
        (["--nodes", "3", "--port", "65534"], "--port must be from 1 to 65533"),
        (["--nodes", "3", "--config", "missing.ini"], "missing.ini: cannot be read"),
    ],
)
@slow_variants
def test_wrong_usage_is_one_line_and_creates_nothing(user, words, message):
    done = user.run("serve", *words)
    assert (done.status, done.stderr.count("\n")) == (2, 1)
    assert done.stderr.startswith(f"raftkv serve: {message}")
    assert [*user.directory.iterdir()] == []


def test_help_lists_every_command_under_a_task():
    done = run([sys.executable, "-m", "raftkv", "help"], ROOT)
    assert (done.status, done.stderr) == (0, "")
    assert done.stdout.startswith("usage: raftkv ")
    assert "start a server:\n  serve " in done.stdout
    assert "read and write keys:\n  SET key value " in done.stdout
    assert [name for name in COMMANDS if f"\n  {name}" not in done.stdout] == []


@pytest.mark.parametrize(("name", "beginning"), [("serve", "usage: raftkv serve "), ("get", "GET key ")])
@slow_variants
def test_help_describes_one_command_without_a_server(user, name, beginning):
    done = user.run("help", name)
    assert (done.status, done.stderr) == (0, "")
    assert done.stdout.startswith(beginning)
