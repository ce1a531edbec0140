"""Watches through a load balancer, where the client first checks which connection responds."""

import pytest

from raftkv import Client
from tests.support.hidden_cluster import hidden_cluster
from tests.support.long_tests import slow_test


@slow_test
@pytest.mark.builtin_transport
def test_check_of_a_connection_needs_no_further_right(tmp_path):
    with hidden_cluster(tmp_path) as cluster:
        with cluster.inside() as client:
            client.users.add("root", "secret")
            client.users.add("shop", "secret")
            client.users.add_role("shop")
            client.users.allow("shop", "readwrite", prefix="shop/")
            client.users.grant("shop", "shop")
            client.users.enable()
        with Client(cluster.proxy(1, 3).address, 60, user="shop", password="secret") as shop:
            shop.set("shop/key", "old")
            for _ in range(3):  # so the client notices that several members respond at this address
                shop.status()
            with shop.watch("shop/key") as watch:
                shop.set("shop/key", "new")
                assert next(watch).value == b"new"
        cluster.nodes.stop()
        assert [node.id for node in cluster.nodes.nodes if "refused request: watch" in node.whole_log] == []
