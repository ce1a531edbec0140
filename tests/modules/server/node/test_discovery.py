"""Nodes that derive their member id from the host name."""

from dataclasses import replace

import pytest

from raftkv import Client
from raftkv.common.protocol.addresses import AddressError, parse_members
from raftkv.server.peers.bootstrap.auto_id import find_id
from raftkv.server.peers.bootstrap.drivers.joining import RemotePeers
from raftkv.server.peers.bootstrap.types import CannotJoin
from tests.support.nodes import QUICK, STEADY, Members
from tests.support.places import place_of_founder
from tests.support.processes import wait_until

STATEFUL_SET = ["kv-{0..2}.kv.default.svc:50051"]


@pytest.mark.parametrize(
    ("host_name", "words", "id"),
    [
        ("kv-0", STATEFUL_SET, 1),
        ("kv-2", STATEFUL_SET, 3),
        ("KV-1.kv.default.svc.cluster.local", STATEFUL_SET, 2),
        ("kv-3", STATEFUL_SET, 4),
        ("kv-12", STATEFUL_SET, 13),
        ("kv11", ["kv{10..12}:1"], 2),
        ("kv13", ["kv{10..12}:1"], 4),
        ("kv-3-db", ["KV-{0..2}-DB:1"], 4),
        ("b", ["a:1", "b:1", "c:1"], 2),
        ("b", ["7=a:1", "9=b:1"], 9),
    ],
)
def test_id_follows_from_the_host_name(host_name, words, id):
    assert find_id(host_name, words, parse_members(words)) == id


@pytest.mark.parametrize(
    ("host_name", "words", "says"),
    [
        ("other-0", STATEFUL_SET, "this machine is called other-0, which is none of these members"),
        ("kv-03", STATEFUL_SET, "none of"),
        ("kv-", STATEFUL_SET, "none of"),
        ("kv-3", ["kv-{0..1}.kv:1", "kv-2.kv:1"], "none of"),
        ("kv9", ["kv{10..12}:1"], "none of"),
        ("10", ["10.0.0.1:1", "10.0.0.2:1"], "none of"),
        ("a", ["a:1", "a:2"], "several of"),
        ("kv-0", ["kv-0.east:1", "kv-0.west:1"], "several of"),
    ],
)
def test_uncertain_id_is_refused(host_name, words, says):
    with pytest.raises(AddressError, match=says):
        find_id(host_name, words, parse_members(words))


def place_of(id, members):
    return place_of_founder(id, members.addresses)


def test_member_that_was_added_later_joins(tmp_path):
    """All have the arguments of the founding members."""
    members = Members(tmp_path, 3, replace(STEADY, bcrypt_cost=4))
    assert (place_of(3, members).founders, place_of(3, members).cluster_id) == (members.addresses, b"")
    members.start(1, 2)
    first = members.elect(1)
    try:
        wait_until(lambda: first.host.membership.cluster_id, "the cluster has its id")
        late = place_of(3, members)
        assert (late.founders, late.cluster_id, late.joined) == (members.addresses, first.host.membership.cluster_id, 0)
        with Client([members.addresses[1]]) as client:
            client.remove_member(3)
            with pytest.raises(CannotJoin, match="node 3 is not one of its members"):
                place_of(3, members)
            client.users.add("root", "p")
            client.users.grant("root", "root")
            client.users.enable()
        with Client([members.addresses[1]], user="root", password="p") as client:
            client.add_member(3, members.addresses[3])
        assert place_of(3, members).founders is None, "a node needs no user to find this out"
    finally:
        members.close()


def test_members_without_a_leader_know_who_was_added_again(tmp_path, monkeypatch):
    def search_briefly(*arguments, **options):
        """The same limit applies to the members' statuses, which must not be missed."""
        with monkeypatch.context() as patch:
            patch.setattr("raftkv.server.peers.bootstrap.drivers.joining.FIRST_TIME_S", 0.5)
            return search(*arguments, **options)

    search = RemotePeers.leader
    monkeypatch.setattr(RemotePeers, "leader", search_briefly)
    members = Members(tmp_path, 3, QUICK)
    members.start(1, 2)
    try:
        leader = members.leader().host.membership.me
        wait_until(lambda: members.nodes[3 - leader].host.membership.cluster_id, "the follower knows the cluster")
        members.stop(leader)
        assert place_of(3, members).cluster_id
        members.start(leader)
        members.leader()
        with Client([members.addresses[1], members.addresses[2]]) as client:
            client.remove_member(3)
            client.add_member(3, members.addresses[3])
        members.stop(members.leader().host.membership.me)
        with pytest.raises(CannotJoin, match="cannot join the cluster"):
            place_of(3, members)
    finally:
        members.close()
