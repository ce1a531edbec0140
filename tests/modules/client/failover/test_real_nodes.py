"""Blocking clients and real nodes behind a load balancer that keeps choosing a broken member."""

from contextlib import ExitStack

import pytest

from raftkv import Client
from raftkv.client.discovery.search import Search
from raftkv.testing import RaftCluster
from tests.support.background import repeating
from tests.support.hung_disks import hung_disk, node_with_hanging_disk
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, wait_until
from tests.support.releases import LAST_RELEASE, program_of
from tests.support.stalling_proxy import stalling_proxy

pytestmark = [slow_test, pytest.mark.builtin_transport]


@pytest.fixture(autouse=True)
def only_given_addresses(monkeypatch):
    """The clients do not learn the members' own addresses, so the balancer is their only route."""
    monkeypatch.setattr(Search, "learn", lambda *_: None)


def writing(client):
    client.set("neighbour", "connected")
    return repeating(lambda: client.set("neighbour", "busy"), pause=0.01)


@pytest.mark.parametrize("release", [LAST_RELEASE, None])
def test_client_leaves_a_leader_with_a_hung_disk_although_another_client_is_served(tmp_path, release):
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(tmp_path / "cluster"))
        script = [program_of(release, tmp_path / "release")] if release else []
        cluster.program = node_with_hanging_disk(*script)
        cluster.start()
        leader = cluster.leader()
        followers = [node for node in cluster.nodes if node is not leader]
        balancer = stack.enter_context(stalling_proxy(leader.address))
        client = stack.enter_context(Client(balancer.address))
        for _ in range(300):  # a leader that has measured slow syncs keeps responding to pings during one
            client.set("count", "0")
            client.get("count")

        balancer.targets = [node.address for node in followers]
        stack.enter_context(hung_disk(leader))
        stack.enter_context(Client(cluster.addresses, 30)).set_async("begins", "a sync").add_done_callback(id)
        wait_until(lambda: all(node.status(30).leader_id not in (0, leader.id) for node in followers), "an election")
        with Client(balancer.address) as neighbour, writing(neighbour):
            assert client.incr("count") == 1


def test_watch_resumes_although_the_balancer_keeps_choosing_a_partitioned_member():
    with RaftCluster(3, settings={"ELECTION_TIMEOUT": 2}) as cluster:
        leader = cluster.leader()
        partitioned = next(node for node in cluster.nodes if node is not leader)
        with stalling_proxy(leader.address) as balancer, Client(balancer.address) as client:
            client.set("key", "0")
            balancer.targets = [partitioned.address]
            with client.watch("key") as watch:
                client.set("key", "1")
                assert watch.next(30).value == b"1"

                cluster.cut_off(partitioned)
                balancer.targets = [partitioned.address] * (balancer.connections + 5) + [leader.address] * 100
                client.set("key", "2")
                event = watch.next(10)
                assert event is not None, "the watch has not resumed"
                assert event.value == b"2"
