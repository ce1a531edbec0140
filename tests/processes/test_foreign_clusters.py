"""Nodes of different clusters refuse each other, even if they share addresses or data."""

import shutil

from raftkv import Client
from tests.processes.conftest import MakeCluster
from tests.processes.test_bad_arguments import assert_one_line
from tests.support.long_tests import long_test, slow_test
from tests.support.processes import Cluster, Node, free_addresses, wait_until
from tests.support.settings import STEADY


def terms(cluster: Cluster) -> list[int]:
    return [status.term for node in cluster.nodes if (status := node.status(60))]


def test_a_second_node_on_the_same_port_is_refused(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=1)
    cluster.start()
    second: Cluster = make_cluster(addresses=cluster.addresses)
    second[1].start(wait=False)
    assert_one_line(second[1].wait(), 1, cluster[1].address)
    with cluster.client() as client:
        for i in range(20):
            client.set(f"k{i}", "all of them reach the first one")
        assert len(client.keys()) == 20


@slow_test
def test_a_running_cluster_refuses_a_node_with_another_member_list(make_cluster: MakeCluster) -> None:
    """Node 3 of a new cluster gets the first two addresses of a running one."""
    works: Cluster = make_cluster(size=3, settings=STEADY)
    works.start()
    with works.client() as client:
        client.set("k", "v")
    works.wait_caught_up()
    before = terms(works)
    foreign: Cluster = make_cluster(addresses=[*works.addresses[:2], *free_addresses(1)])
    foreign[3].start()
    wait_until(lambda: "correct the list of members" in foreign[3].log, "the foreign node says what is wrong")
    with works.client() as client:
        assert client.get("k") == b"v"
        client.set("k", "w")
    assert terms(works) == before, "the foreign node has caused an election"
    status = foreign[3].status(60)
    assert status is not None
    assert (status.role, status.commit_index) != ("leader", 0)
    assert status.last_log_index == 0, "it has taken entries of a cluster that is not its own"


def start_both(first: Cluster, second: Cluster) -> None:
    """Two of three are a majority, so the second cluster works without its node 1. It has to be founded before there
    are data at that address."""
    second.start([second[2], second[3]])
    second.leader()
    first.start([first[2], first[3]])
    first.leader()
    first.start([first[1]])


@slow_test
def test_two_new_clusters_with_a_common_address_do_not_mix(make_cluster: MakeCluster) -> None:
    """Both are new and include the same address. The node there belongs to one of them."""
    shared = free_addresses(1)
    first: Cluster = make_cluster(addresses=[*shared, *free_addresses(2)], settings=STEADY)
    second: Cluster = make_cluster(addresses=[*shared, *free_addresses(2)], settings=STEADY)
    start_both(first, second)
    leaders = first.leader(), second.leader()
    first.caller(leaders[0].address).ask("SET whose the first one's")
    second.caller(leaders[1].address).ask("SET whose the second one's")
    assert first.caller(leaders[0].address).ask("GET whose").data == "the first one's"
    assert second.caller(leaders[1].address).ask("GET whose").data == "the second one's"
    first.wait_caught_up()
    nodes = (*first.nodes, second[2], second[3])
    wait_until(lambda: all((status := node.status()) and status.cluster_id for node in nodes), "all know their cluster")
    replies = [node.status(60) for node in nodes]
    ids = [reply.cluster_id for reply in replies if reply]
    assert len(set(ids[:3])) == 1
    assert len(set(ids[3:])) == 1
    assert ids[0] != ids[3]


@long_test
def test_a_client_never_writes_into_another_cluster_with_a_common_address(make_cluster: MakeCluster) -> None:
    """As above, for a client: the address list from its members includes the other cluster's leader."""
    shared = free_addresses(1)
    first: Cluster = make_cluster(addresses=[*shared, *free_addresses(2)])
    second: Cluster = make_cluster(addresses=[*shared, *free_addresses(2)])
    start_both(first, second)
    for _ in range(5):
        with Client(second.addresses[1:]) as client:
            client.set("whose", "the second one's")
            assert client.get("whose") == b"the second one's"
        with Client(first.addresses[1:]) as client:
            assert client.get("whose") is None


@long_test
def test_two_used_clusters_with_the_same_addresses_do_not_mix(make_cluster: MakeCluster) -> None:
    """Both use the same address list. Only the cluster id, made by the first leader, distinguishes them."""
    first: Cluster = make_cluster(size=3)
    first.start()
    with first.client() as client:
        client.set("whose", "the first one's")
    first.wait_caught_up()
    first.kill()
    second: Cluster = make_cluster(addresses=first.addresses)
    second.start()
    with second.client() as client:
        for i in range(5):
            client.set("whose", f"the second one's {i}")
    second.wait_caught_up()
    second.kill()
    # Nodes 1 and 2 of the first, node 3 of the second.
    intruder: Node = second[3]
    first.start([first[1], first[2]])
    first.leader()
    intruder.start()
    wait_until(lambda: "belongs to another cluster" in first[1].log + first[2].log + intruder.log, "somebody says so")
    with first.client() as client:
        assert client.get("whose") == b"the first one's"
        client.set("whose", "still the first one's")
    first.kill()
    second.start([second[1], second[2]])
    second.wait_caught_up()
    with second.client() as client:
        assert client.get("whose") == b"the second one's 4"


@slow_test
def test_a_copy_of_another_members_directory_is_refused(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=3)
    cluster.start()
    with cluster.client() as client:
        client.set("k", "v")
    cluster.kill([cluster[1], cluster[3]])  # a running node may rename a file during the copy
    shutil.rmtree(cluster[3].data_dir)
    shutil.copytree(cluster[1].data_dir, cluster[3].data_dir)
    cluster[3].start(wait=False)
    assert_one_line(cluster[3].wait(), 1, str(cluster[3].data_dir), "node 1")
