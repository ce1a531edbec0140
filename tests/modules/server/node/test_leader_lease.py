"""When a member uses the leader's lease."""

import logging
import socket
from dataclasses import replace
from types import SimpleNamespace

import pytest

from raftkv.common.system import machine
from raftkv.core.raft.configuration import Add
from raftkv.core.replica.inputs import Applied, ConfigurationChange
from raftkv.server.config import NodeConfig
from raftkv.server.node import leader_lease
from raftkv.server.node.leader_lease import LeaseGuard
from raftkv.server.node.settings import core_config
from raftkv.server.peers.membership import Membership
from raftkv.server.waiting import BlockingCaller
from tests.support.lone_member import LoneMember
from tests.support.nodes import STEADY
from tests.support.processes import wait_until

LOCAL = ["127.0.0.1:1", "localhost:2", "[::1]:3"]
REMOTE = ["10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"]


@pytest.fixture(autouse=True)
def virtual_machine(monkeypatch):
    monkeypatch.setattr(machine, "is_physical", lambda: False)


class Node:
    """Member 1 as a serving leader."""

    def __init__(self, addresses, leases="auto", size=3):
        config = NodeConfig(leases=leases)
        self.lone = LoneMember(size=size, config=core_config(config, bytes(16)))
        self.peers = SimpleNamespace(membership=Membership(1, dict(enumerate(addresses, 1))), remote_peer=0)
        self.guard = LeaseGuard(config, self.lone.raft, self.peers)
        self.lone.serve(by=range(2, size + 1))

    def change(self, **fields):
        self.peers.membership = replace(self.peers.membership, **fields)
        self.guard.review()


@pytest.mark.parametrize(
    ("leases", "addresses", "has_lease"),
    [
        ("auto", LOCAL, True),
        ("auto", REMOTE, False),
        ("auto", [*LOCAL[:2], "kv:3"], False),
        ("auto", [REMOTE[0], *LOCAL[1:]], False),
        ("auto", [*LOCAL, "10.0.0.4:1"], False),  # a learner
        ("on", REMOTE, True),
        ("off", LOCAL, False),
    ],
)
def test_lease_on_a_virtual_machine(leases, addresses, has_lease):
    assert Node(addresses, leases).lone.has_lease() == has_lease


def test_physical_machine_uses_the_lease_wherever_the_others_are(monkeypatch):
    monkeypatch.setattr(machine, "is_physical", lambda: True)
    node = Node(REMOTE)
    assert node.lone.has_lease()
    assert node.lone.raft.config.lease_reason == "its machine is physical"


def test_only_member_uses_the_lease_at_any_address():
    assert Node(REMOTE[:1], size=1).lone.has_lease()


def test_node_that_joins_is_not_the_only_member():
    assert not Node(REMOTE[:1]).lone.has_lease()


def test_lease_ends_when_a_member_outside_loopback_is_added(caplog):
    caplog.set_level(logging.INFO, "raftkv")
    node = Node(LOCAL)
    node.change(addresses=dict(enumerate([*LOCAL, "127.0.0.2:4"], 1)))
    assert node.lone.has_lease()

    node.change(addresses=dict(enumerate([*LOCAL, "127.0.0.2:4", "kv:5"], 1)))

    assert not node.lone.has_lease()
    assert caplog.messages == [
        "serves reads under a lease when it leads, since all members are on one machine",
        "lets a majority confirm each read when it leads, since its machine may be virtual, and kv:5 is not a loopback "
        "address",
    ]


def test_member_that_moves_to_loopback_may_still_be_at_its_former_address():
    node = Node(LOCAL)
    node.change(former_addresses={2: (REMOTE[1],)})
    assert not node.lone.has_lease()


def test_running_node_gives_up_the_lease_while_its_first_peer_is_a_learner(new_members, monkeypatch):
    members = new_members(1, replace(STEADY, leases="auto"))
    members.start()
    node = members.leader()
    assert node.status().reads == "lease"
    with socket.create_server(("127.0.0.1", 0)) as peer:
        address = f"127.0.0.1:{peer.getsockname()[1]}"
        monkeypatch.setattr(leader_lease, "is_loopback", lambda other: other != address)
        caller = BlockingCaller()
        node.host.submit(ConfigurationChange(Add(2, address), caller))
        assert isinstance(caller.wait(60), Applied)
        wait_until(lambda: node.status().reads == "quorum", "the lease has ended")
        assert members.ask(node, "SET k v").success
        assert members.ask(node, "GET k").data == "v"
        members.stop(1)
