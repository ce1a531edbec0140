"""One user reaches a limit, and another one on the same host goes on."""

import json
import urllib.request
from contextlib import ExitStack, suppress
from urllib.error import HTTPError

import pytest

from raftkv import Error, NotApplied
from raftkv.server.services.admission.lease_limit import MIN_LEASES
from raftkv.testing import RaftCluster
from tests.support.long_tests import merge_test, slow_test, slow_variants
from tests.support.settings import FAIRLY_STEADY

pytestmark = pytest.mark.builtin_transport


def cluster_with(size, **settings):
    return RaftCluster(size, {**FAIRLY_STEADY, **settings}, users={"shop": "secret", "mail": "secret"})


def post(node, path, body, user=""):
    login = {"name": user, "password": "secret"}
    headers = {"Authorization": post(node, "auth/authenticate", login)["token"]} if user else {}
    request = urllib.request.Request(f"http://{node.address}/v3/{path}", json.dumps(body).encode(), headers)
    try:
        response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30)
    except HTTPError as error:
        response = error
    with response:
        return json.load(response)


@slow_test
def test_other_user_gets_leases_at_each_member():
    with cluster_with(3, MAX_STATE_BYTES="1MiB") as cluster:
        shop, granted = cluster.client(60, "shop"), []
        with suppress(NotApplied):
            while len(granted) < 2 * MIN_LEASES:
                granted.append(shop.lease(3600).grant())
        assert MIN_LEASES <= len(granted) < 2 * MIN_LEASES
        assert cluster.client(60, "mail").lease(3600).grant().is_alive
        for node in cluster.nodes:
            assert "ID" in post(node, "lease/grant", {"TTL": 3600}, "mail")


@merge_test
def test_other_user_gets_watches():
    with cluster_with(1, MAX_WATCHES=10) as cluster, ExitStack() as stack:
        shop, mail = cluster.client(60, "shop"), cluster.client(60, "mail")

        def watched(client, number):
            watch = stack.enter_context(client.watch(f"k{number}"))
            client.set(f"k{number}", "v")
            return next(watch).value

        assert [watched(shop, number) for number in range(9)] == [b"v"] * 9
        with pytest.raises(Error, match="too many watches"):
            watched(shop, 9)
        assert [watched(mail, number) for number in range(3)] == [b"v"] * 3


@slow_test
def test_other_user_gets_streams_and_its_writes_are_forwarded():
    with cluster_with(3, MAX_CLIENT_STREAMS=10, MAX_SHARE_PER_ADDRESS=1) as cluster:
        with pytest.raises(Error, match="MAX_CLIENT_STREAMS"):  # noqa: PT012
            for _ in range(11):
                cluster.client(5, "shop").get("k")
        cluster.client(60, "mail").set("k", "v")
        for node in cluster.nodes:
            assert "header" in post(node, "kv/put", {"key": "aw=="}, "mail")


@slow_variants
@pytest.mark.parametrize(("size", "tls", "watches"), [(1, False, False), (3, True, False), (1, True, True)])
def test_other_users_connect_from_the_address_of_one_that_leaks_clients(size, tls, watches):
    settings = {**FAIRLY_STEADY, "MAX_CONNECTIONS_PER_ADDRESS": 20}
    with RaftCluster(size, settings, tls=tls, users={"shop": "secret", "mail": "secret"}) as cluster:
        leaked = []

        def leak():
            for _ in range(100):
                leaked.append(client := cluster.client(3, "shop"))
                client.get("k")
                if watches:
                    leaked.append(client.mirror("k").__enter__())

        cluster.client(60, "shop").set("k", "first")
        with pytest.raises(NotApplied, match="MAX_CONNECTIONS_PER_ADDRESS"):
            leak()
        mail = cluster.client(60, "mail")
        with mail.watch("k") as watch, mail.lock("nightly"):
            mail.set("k", "second")
            assert next(watch).value == b"second"
        assert cluster.client(60, "root").get("k") == b"second"
        assert leaked[0].get("k") == b"second"
        for each in reversed(leaked):
            each.close()
        assert cluster.client(60, "shop").get("k") == b"second"
