"""Clusters with one CA for clients and members, and a certificate for each host."""

import pytest

from raftkv.testing.cluster import is_settled
from tests.support.certificates import Authority
from tests.support.long_tests import slow_test
from tests.support.platforms import needs_loopback_addresses
from tests.support.processes import Node, free_port, wait_until
from tests.support.rolling import Writers, has_caught_up, takes_over
from tests.support.settings import STEADY

pytestmark = pytest.mark.builtin_transport  # TLS between members


def address_of(member):
    return f"127.0.0.{10 + member}:{free_port()}"


@pytest.fixture
def cluster(make_cluster):
    return make_cluster(addresses=[address_of(member) for member in (1, 2, 3)])


@pytest.fixture
def start(cluster, tmp_path):
    authority = Authority(tmp_path)

    def start(node, host="", wait=True, **more):
        files = authority.issue("node", (host or node.address.partition(":")[0],))
        cluster.configure({"TLS_CERT": files.cert, "TLS_KEY": files.key, "TLS_CA": authority.ca, **more})
        cluster.ca = authority.ca
        node.start(wait=wait)

    return start


def found(cluster, start):
    """The first two may elect a leader without the third. Until that has its vote, they can't lose a member."""
    for node in cluster.nodes:
        start(node, **STEADY)
    wait_until(lambda: all(is_settled(node.status(60)) for node in cluster.nodes), "all founders have their votes")


@needs_loopback_addresses
def test_node_does_not_start_with_the_certificate_of_another_host(cluster, start):
    start(cluster[1], "127.0.0.12", wait=False)
    finished = cluster[1].wait(60)
    [line] = finished.stderr.splitlines()
    assert finished.status == 2
    assert "TLS_CERT" in line
    assert "not for this member's host 127.0.0.11" in line
    assert not cluster[1].data_dir.exists()


@slow_test
@needs_loopback_addresses
def test_member_that_was_down_follows_a_leader_that_was_added_meanwhile(cluster, start):
    found(cluster, start)
    absent = cluster.followers()[0]
    absent.stop()
    new = Node(cluster, 4, address_of(4))
    new.joins = True
    start(new, wait=False)
    assert "a new member needs MEMBER ADD" in new.wait(60).stderr
    cluster.nodes.append(new)
    with cluster.client(30) as client:
        client.add_member(new.id, new.address)
        start(new, **STEADY)
        cluster.wait_voter(client, new)
        wait_until(lambda: takes_over(new, client), "the new member leads")
        client.set("k", "v")
        start(absent)
        wait_until(lambda: (status := absent.status()) and status.keys, "it has caught up", 60)


@slow_test
@needs_loopback_addresses
def test_member_that_was_removed_while_it_was_down_learns_of_it_though_its_certificate_is_refused(cluster, start):
    found(cluster, start)
    leader, _, removed = cluster.leader_first()
    cluster.wait_caught_up()
    removed.stop()
    with cluster.client(30) as client:
        client.remove_member(removed.id)
        client.set("k", "v")
    leader.kill()
    start(removed)
    wait_until(lambda: "has committed its removal" in removed.log, "it has learned of its removal")


@slow_test
@needs_loopback_addresses
def test_running_cluster_changes_to_tls_without_a_failed_call(cluster, start):
    cluster.start()
    for plain in ("on", "off"):
        with Writers(cluster.addresses, ca=cluster.ca) as noticed:
            for node in cluster.nodes:
                ca = cluster.ca
                node.stop()
                start(node, PLAIN=plain)
                trusted, cluster.ca = cluster.ca, ca
                wait_until(lambda node=node: has_caught_up(cluster, node), f"{node} has caught up", 60)
        cluster.ca = trusted
        assert noticed.failed == []
