"""Locks held by other processes that are paused, killed or interrupted, and by etcd's clients."""

import os
import shutil
import signal
import subprocess
import sys
import threading
from contextlib import suppress

import pytest

from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, wait_until

HOLDER = """
import sys
from raftkv import Client
with Client(sys.argv[3:]) as client, client.lock(sys.argv[1], ttl=int(sys.argv[2])) as lock:
    print("held", flush=True)
    for line in sys.stdin:
        print(lock.locked(), lock.lost.is_set(), flush=True)
"""
FORKING_HOLDER = """
import os, sys
from raftkv import Client
with Client(sys.argv[1:]) as client, client.lock("forked", ttl=600) as lock:
    child = os.fork()
    if not child:
        print(lock.locked(), lock.lost.is_set(), flush=True)
        sys.exit(7)
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    print(status, lock.locked(), flush=True)
"""
ETCDCTL = shutil.which("etcdctl")
needs_etcdctl = pytest.mark.skipif(ETCDCTL is None, reason="etcdctl is not there: scripts/install_clients.sh")


class Program:
    """A process whose lines are read and written."""

    def __init__(self, *command):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.process = subprocess.Popen([str(word) for word in command], cwd=ROOT, text=True, **pipes)

    def line(self):
        return self.process.stdout.readline().strip()

    def ask(self):
        self.process.stdin.write("?\n")
        self.process.stdin.flush()
        return self.line()


@pytest.fixture
def start():
    programs = []

    def start(*command):
        programs.append(Program(*command))
        return programs[-1]

    yield start
    for program in programs:
        program.process.kill()
        program.process.wait()
        program.process.stdin.close()
        program.process.stdout.close()


@pytest.fixture
def hold(start, addresses):
    """Starts a program that holds a lock."""

    def hold(name, ttl):
        program = start(sys.executable, "-c", HOLDER, name, ttl, *addresses)
        assert program.line() == "held"
        return program

    return hold


@slow_test
def test_resumed_holder_knows_that_it_has_lost_the_lock(client, hold):
    holder = hold("paused", 3)
    assert holder.ask() == "True False"
    holder.process.send_signal(signal.SIGSTOP)
    with client.lock("paused"):  # once the lease has ended
        holder.process.send_signal(signal.SIGCONT)
        assert holder.ask() == "False True"


def test_lock_of_a_killed_program_is_free_when_its_lease_ends(client, hold):
    hold("killed", 1).process.kill()
    assert client.lock("killed").acquire(timeout=20)


def test_ctrl_c_frees_the_lock_at_once(client, hold):
    holder = hold("ctrl-c", 600)
    holder.process.send_signal(signal.SIGINT)
    with suppress(BrokenPipeError):  # Python notices a signal that comes just before a read only when the read returns
        os.write(holder.process.stdin.fileno(), b"\n")
    assert client.lock("ctrl-c").acquire(timeout=20)


@slow_test
def test_ctrl_c_removes_a_waiter_from_the_queue(client, start, addresses):
    with client.lock("waiting"):
        waiter = start(sys.executable, "-c", HOLDER, "waiting", 600, *addresses)
        wait_until(lambda: len(client.keys("waiting/")) == 2, "it waits")
        waiter.process.send_signal(signal.SIGINT)
        wait_until(lambda: len(client.keys("waiting/")) == 1, "it has left")


def test_forked_process_does_not_hold_the_lock(start, addresses):
    program = start(sys.executable, "-c", FORKING_HOLDER, *addresses)
    assert [program.line(), program.line()] == ["False True", "7 True"]


# ---- etcd's package concurrency, which etcdctl uses ------------------------------------------------------------------


@pytest.fixture
def etcdctl(start, addresses, monkeypatch):
    monkeypatch.setenv("ETCDCTL_API", "3")
    return lambda *words: start(ETCDCTL, f"--endpoints={','.join(addresses)}", *words)


@needs_etcdctl
def test_etcdctl_and_this_client_take_turns(client, etcdctl):
    lock = client.lock("turns")
    lock.acquire()
    other = etcdctl("lock", "turns")
    wait_until(lambda: len(client.keys("turns/")) == 2, "etcdctl waits")
    lock.release()
    assert other.line().startswith("turns/")
    assert not lock.acquire(timeout=0.1)
    other.process.send_signal(signal.SIGINT)
    assert lock.acquire(timeout=20)
    lock.release()


@needs_etcdctl
def test_etcdctl_and_this_client_exclude_each_other(client, etcdctl, tmp_path):
    """They count in a file, which loses numbers if two do so at once."""
    counter = tmp_path / "counter"
    counter.write_text("0")
    others = [
        etcdctl("lock", "counter", "--", "sh", "-c", f"n=$(cat {counter}); sleep 0.01; echo $((n+1)) > {counter}")
        for _ in range(5)
    ]

    def count():
        for _ in range(5):
            with client.lock("counter"):
                counter.write_text(str(int(counter.read_text()) + 1))

    threads = [threading.Thread(target=count) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert [other.process.wait(60) for other in others] == [0] * 5
    assert int(counter.read_text()) == 20


@needs_etcdctl
def test_etcdctl_takes_part_in_elections(client, etcdctl):
    election = client.election("mixed")
    election.campaign("python")
    other = etcdctl("elect", "mixed", "go")
    observer = etcdctl("elect", "--listen", "mixed")
    assert [observer.line().startswith("mixed/"), observer.line()] == [True, "python"]
    wait_until(lambda: len(client.keys("mixed/")) == 2, "etcdctl is a candidate")
    election.resign()
    assert [other.line().startswith("mixed/"), other.line()] == [True, "go"]
    assert election.leader() == b"go"
    assert not election.campaign("python", timeout=0.1)
    other.process.send_signal(signal.SIGINT)
    assert election.campaign("python", timeout=20)
    election.resign()
