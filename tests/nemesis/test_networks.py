"""The simulated networks cut, delay and reset connections when a fault asks for it."""

import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.harness.nemesis import sandbox
from tests.harness.nemesis.network import CUT, WHOLE, Link, Network, between
from tests.harness.nemesis.proxy import ProxiedNetwork
from tests.harness.nemesis.switch import SwitchedNetwork
from tests.support.long_tests import long_test, slow_test
from tests.support.processes import ROOT, Cluster, wait_until

_ECHO = """
import socket, sys
host, _, port = sys.argv[1].rpartition(":")
with socket.create_server((host, int(port))) as server:
    print("ready", flush=True)
    while True:
        connection = server.accept()[0]
        while True:
            try:
                data = connection.recv(100)
                if not data:
                    break
                connection.sendall(data)
            except OSError:
                break
"""

_TALK = """
import socket, sys
host, _, port = sys.argv[1].rpartition(":")
connection = socket.create_connection((host, int(port)))
print("ready", flush=True)
for line in sys.stdin:
    try:
        connection.sendall(line.encode())
        print(connection.recv(100).decode() or "closed", end="", flush=True)
    except OSError as error:
        print(type(error).__name__, flush=True)
"""


class Conversation:
    """A process at node 1 that talks to one at node 2 over a connection."""

    def __init__(self, inside: Callable[[int], list[str]], listens_on: str, connects_to: str) -> None:
        self._processes = [self._start([*inside(2), sys.executable, "-c", _ECHO, listens_on])]
        self._processes.append(self._start([*inside(1), sys.executable, "-c", _TALK, connects_to]))

    def _start(self, command: list[str]) -> subprocess.Popen[str]:
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        return process

    def say(self, word: str) -> threading.Thread:
        """Send a word. The thread ends when there is a response, which is then in `heard`."""
        talker = self._processes[1]
        assert talker.stdin is not None
        talker.stdin.write(word + "\n")
        thread = threading.Thread(target=self._hear)
        thread.start()
        return thread

    def _hear(self) -> None:
        output = self._processes[1].stdout
        assert output is not None
        self.heard = output.readline().strip()

    def close(self) -> None:
        for process in self._processes:
            process.kill()
            process.wait()
            for pipe in (process.stdin, process.stdout):
                if pipe is not None:
                    pipe.close()


def wait_for(thread: threading.Thread) -> None:
    thread.join(20)
    assert not thread.is_alive(), "no response"


def check_network(network: Network, conversation: Conversation) -> None:
    wait_for(conversation.say("hello"))
    assert conversation.heard == "hello"
    silent = [([(1, 2)], CUT), ([(2, 1)], CUT), ([(1, 2), (2, 1)], CUT)]
    if network.loses_packets:
        silent.append(([(1, 2)], Link(loss=1.0)))
    for pairs, link in silent:
        network.change(pairs, link)
        response = conversation.say("is anybody there")
        response.join(0.5)
        assert response.is_alive(), f"{pairs} was {link}, and yet there was a response"
        network.change(pairs, WHOLE)
        wait_for(response)
        assert conversation.heard == "is anybody there"
    network.change([(1, 2), (2, 1)], Link(delay=0.2))
    began = time.monotonic()
    wait_for(conversation.say("slowly"))
    assert time.monotonic() - began > 0.39
    network.shape([(1, 2)], Link(rate=200))
    network.change([(1, 2), (2, 1)], WHOLE)
    began = time.monotonic()
    wait_for(conversation.say("x" * 80))
    assert time.monotonic() - began > 0.39, "the end of a fault leaves the lasting state"
    network.shape([(1, 2)], WHOLE)
    network.change([(3, 1), (1, 3), (2, 3)], CUT)
    wait_for(conversation.say("the others are cut off"))
    assert conversation.heard == "the others are cut off"
    network.reset([(2, 1)])
    wait_for(conversation.say("goodbye"))
    assert conversation.heard in ("ConnectionResetError", "closed")


@slow_test
def test_proxies_cut_delay_and_reset_connections() -> None:
    with ExitStack() as stack:
        network = ProxiedNetwork(3)
        stack.callback(network.close)
        proxy = network.proxies_of(1)[network.addresses[1]]
        conversation = Conversation(lambda _: [], network.addresses[1], proxy)
        stack.callback(conversation.close)
        check_network(network, conversation)


@pytest.mark.alone
@long_test
@pytest.mark.skipif(bool(sandbox.why_not()), reason=f"no namespaces: {sandbox.why_not()}")
def test_the_switch_cuts_delays_and_resets_connections() -> None:
    """Outside of a sandbox this test runs itself inside one."""
    if not sandbox.is_inside():
        test = f"{__file__}::{test_the_switch_cuts_delays_and_resets_connections.__name__}"
        done = subprocess.run(
            sandbox.command([sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", test]),
            env={**os.environ, **sandbox.ENVIRONMENT},
            cwd=ROOT,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert done.returncode == 0, done.stdout
        return
    sandbox.furnish()
    with ExitStack() as stack:
        network = SwitchedNetwork(3)
        stack.callback(network.close)
        conversation = Conversation(network.inside, network.addresses[1], network.addresses[1])
        stack.callback(conversation.close)
        check_network(network, conversation)


@slow_test
def test_nodes_reach_each_other_through_the_proxies_only(tmp_path: Path) -> None:
    with ExitStack() as stack:
        network = ProxiedNetwork(3)
        stack.callback(network.close)
        cluster = stack.enter_context(Cluster(tmp_path, addresses=network.addresses))
        network.connect(cluster)
        cluster.start()
        leader = cluster.leader()
        others = [node.id for node in cluster.followers()]
        network.change([*between([leader.id], others), *between(others, [leader.id])], CUT)
        wait_until(lambda: cluster.leader() is not leader, "another node leads")
