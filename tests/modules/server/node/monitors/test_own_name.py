"""A member that is cut off notices that its host name has another address."""

import socket
import threading
from types import SimpleNamespace

import pytest

from raftkv.server.node.monitors import own_name
from raftkv.server.node.monitors.own_name import OwnName


class Machine:
    """A member that listens on 10.0.0.1, and a name server whose response is `addresses`."""

    def __init__(self):
        self.now, self.lookups, self.addresses = 0.0, 0, ["10.0.0.2"]
        self.responds = threading.Event()
        self.responds.set()
        self.raft = SimpleNamespace(leader_id=0, role=None)

    def getaddrinfo(self, name, port, type):
        self.lookups += 1
        self.responds.wait()
        if not self.addresses:
            raise socket.gaierror(socket.EAI_NONAME, "no such name")
        return [(socket.AF_INET, type, 0, "", (address, 0)) for address in self.addresses]

    def run(self, seconds, listens_at="kv1:2380"):
        part = OwnName(self.raft, [listens_at], ["10.0.0.1"])
        for _ in range(seconds):
            part.tick()
            if part._lookup and self.responds.is_set():
                part._lookup.join()
            self.now += 1
        self.responds.set()
        if part._lookup:
            part._lookup.join()


@pytest.fixture
def machine(monkeypatch):
    machine = Machine()
    monkeypatch.setattr(own_name, "clock", SimpleNamespace(now=lambda: machine.now))
    monkeypatch.setattr(own_name, "socket", SimpleNamespace(getaddrinfo=machine.getaddrinfo, SOCK_STREAM=1))
    return machine


def test_log_names_the_new_address_and_the_fix_once_a_minute(machine, caplog):
    machine.run(80)
    assert caplog.messages == 2 * [
        "its host name kv1 now has the address 10.0.0.2, but it still listens on 10.0.0.1: restart this node; "
        "with --listen :2380 it follows such changes by itself"
    ]


@pytest.mark.parametrize("addresses", [["10.0.0.1"], ["10.0.0.2", "10.0.0.1"], []])
def test_name_that_leads_here_or_nowhere_is_not_reported(machine, caplog, addresses):
    machine.addresses = addresses
    machine.run(30)
    assert machine.lookups
    assert caplog.messages == []


@pytest.mark.parametrize(("listens_at", "leader"), [("kv1:2380", 2), (":2380", 0), ("10.0.0.1:2380", 0)])
def test_only_a_member_that_listens_on_a_name_and_is_cut_off_looks_it_up(machine, listens_at, leader):
    machine.raft.leader_id = leader
    machine.run(30, listens_at)
    assert machine.lookups == 0


def test_lookup_that_hangs_blocks_no_tick_and_is_not_repeated(machine):
    machine.responds.clear()
    machine.run(30)
    assert machine.lookups == 1
