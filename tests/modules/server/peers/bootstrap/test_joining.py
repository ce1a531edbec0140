"""How a joining node learns from the other members which entry has added it. The test plays these members."""

import time
from dataclasses import replace

import pytest

from raftkv.core.storage.interface import Identity
from raftkv.server.peers.bootstrap.drivers import joining
from raftkv.server.peers.bootstrap.types import CannotJoin, Place
from tests.support.fake_cluster import FakeCluster
from tests.support.long_tests import quick_test, slow_test
from tests.support.places import find_place
from tests.support.processes import free_addresses, wait_until

pytestmark = quick_test

CLUSTER = b"the tests' own !"


@pytest.fixture(autouse=True)
def _long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(joining, "AGAIN_S", joining.FIRST_TIME_S)


@pytest.fixture
def short_timeouts(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(joining, "FIRST_TIME_S", 2.0)
    monkeypatch.setattr(joining, "AGAIN_S", 0.5)


def known(member: int, address: str = "", cluster_id: bytes = CLUSTER) -> Identity:
    return Identity(member, {}, b"i" * 16, cluster_id, address)


def test_leader_tells_a_joining_node_its_address():
    with FakeCluster() as cluster:
        cluster.learners = {3}
        (asked,) = (member.address for member in cluster.members.values() if member.id == 2)
        place = Place(cluster.members[3].address, CLUSTER, is_current=True, others=tuple(cluster.addresses))
        assert find_place(3, None, [asked]) == place
        assert find_place(3, known(3, "old:1"), [asked]) == place


def test_new_node_learns_which_entry_added_it():
    with FakeCluster() as cluster:
        cluster.driver.text("SET k v")
        cluster.learners, cluster.joined = {3}, {3: cluster.machine.applied_index}
        assert find_place(3, None, cluster.addresses).joined == cluster.machine.applied_index > 0


@slow_test
@pytest.mark.usefixtures("short_timeouts")
def test_response_of_a_leader_that_can_not_serve_reads_is_ignored():
    """It may have been stopped or cut off, and tell of an earlier member with this id."""
    with FakeCluster() as cluster:
        cluster.elect(0)
        cluster.deluded = 2
        with pytest.raises(CannotJoin, match=r"none leads \(gave up after 2 s\); name members that are"):
            find_place(3, None, cluster.addresses)


@slow_test
@pytest.mark.usefixtures("short_timeouts")
@pytest.mark.parametrize("is_last_attempt_late", [False, True])
def test_uncommitted_addition_does_not_count(monkeypatch: pytest.MonkeyPatch, is_last_attempt_late: bool):
    """The member may yet be added by another entry, with a lower index."""

    def miss_the_deadline(cluster, leader, deadline):
        wait_until(lambda: time.monotonic() >= deadline, "the deadline")

    def ask_once(*arguments):
        monkeypatch.setattr(joining, "_status_after_a_read", miss_the_deadline)
        return ask(*arguments)

    ask = joining._status_after_a_read
    if is_last_attempt_late:
        monkeypatch.setattr(joining, "_status_after_a_read", ask_once)
    with FakeCluster() as cluster:
        cluster.learners, cluster.joined = {3}, {3: cluster.machine.applied_index + 1}
        with pytest.raises(CannotJoin, match=r"node 3 has not been committed yet; start a majority of the members$"):
            find_place(3, None, cluster.addresses)


def test_empty_directory_is_refused_for_a_member_with_a_vote_without_repair():
    with FakeCluster() as cluster:
        cluster.driver.text("SET k v")
        cluster.joined = {3: 1}
        with pytest.raises(CannotJoin, match=r"node 3 has a vote.*\(MEMBER REMOVE 3, MEMBER ADD 3=<address>\)$"):
            find_place(3, None, cluster.addresses, repairs=False)
        assert find_place(3, None, cluster.addresses)
        assert find_place(3, known(3), cluster.addresses)


def test_empty_directory_is_refused_for_a_founding_member_without_repair():
    with FakeCluster() as cluster:
        says = r"node 3 has a vote.*\(MEMBER REMOVE 3, MEMBER ADD 3=<address>\)$"
        with pytest.raises(CannotJoin, match=says):
            find_place(3, None, cluster.addresses, repairs=False)
        assert find_place(3, None, cluster.addresses)


def test_empty_directory_is_refused_for_a_learner_that_has_lost_one_without_repair():
    with FakeCluster() as cluster:
        cluster.driver.text("SET k v")
        cluster.learners, cluster.joined, cluster.wiped = {3}, {3: 1}, {3}
        with pytest.raises(
            CannotJoin, match=r"node 3 has lost its directory already.*\(MEMBER REMOVE 3, MEMBER ADD 3=<address>\)$"
        ):
            find_place(3, None, cluster.addresses, repairs=False)
        assert find_place(3, None, cluster.addresses)


def test_unused_directory_of_a_founding_member_can_not_join():
    with FakeCluster() as cluster:
        founder = Identity(3, {3: "c:1"}, b"i" * 16)
        assert find_place(3, founder, cluster.addresses)
        cluster.driver.text("SET k v")
        cluster.learners, cluster.joined = {3}, {3: 1}
        with pytest.raises(CannotJoin, match="made for a founding member, but node 3 was added later; give"):
            find_place(3, founder, cluster.addresses)


def test_earlier_directory_of_a_member_can_not_join_without_repair():
    with FakeCluster() as cluster:
        cluster.driver.text("SET k v")
        cluster.joined, cluster.incarnations = {3: 1}, {3: b"i" * 16}
        assert find_place(3, known(3), cluster.addresses)
        cluster.incarnations = {3: b"another one's..."}
        with pytest.raises(
            CannotJoin,
            match=r"vote of node 3 belongs to another data directory.*\(MEMBER REMOVE 3, MEMBER ADD 3=<address>",
        ):
            find_place(3, known(3), cluster.addresses, repairs=False)
        assert find_place(3, known(3), cluster.addresses)


def test_outdated_leader_can_not_refuse_a_directory():
    """It was stopped or cut off before."""
    with FakeCluster() as cluster:
        cluster.driver.text("SET k v")
        cluster.joined, cluster.incarnations = {3: 1}, {3: b"another one's..."}
        assert find_place(3, replace(known(3), joined=2), cluster.addresses, repairs=False)


@slow_test
@pytest.mark.usefixtures("short_timeouts")
def test_new_node_needs_a_leader():
    with pytest.raises(CannotJoin, match=r"cannot join the cluster: no member responds at .*; name members that are"):
        find_place(3, None, free_addresses(1))


@pytest.mark.usefixtures("short_timeouts")
def test_node_that_has_joined_before_starts_without_a_leader():
    nobody = tuple(free_addresses(1))
    assert find_place(3, known(3, "here:1"), nobody) == Place("here:1", CLUSTER, others=nobody)
    founder = Identity(3, {1: "a:1", 3: "c:1"}, b"i" * 16, CLUSTER)
    assert find_place(3, founder, nobody) == Place("c:1", CLUSTER, others=nobody)


def test_node_that_was_not_added_can_not_join():
    with (
        FakeCluster() as cluster,
        pytest.raises(CannotJoin, match=r"node 9 is not one of its members .*MEMBER ADD 9=<address>"),
    ):
        find_place(9, None, cluster.addresses)


def test_node_with_data_ignores_another_cluster_at_the_addresses_of_its_command_line():
    with FakeCluster() as cluster:
        place = find_place(3, known(3, "c:1", b"another cluster!"), cluster.addresses)
    assert (place.address, place.cluster_id) == ("c:1", b"another cluster!")
    assert "this node's directory belongs to another cluster" in place.warning
