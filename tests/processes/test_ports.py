"""A running cluster gets ports of its own, and etcdctl adds a member by name."""

import json
import re
import shutil
import ssl
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

import pytest

from raftkv import Client
from raftkv.server.config import NodeConfig
from raftkv.testing.cluster import write_config
from raftkv.tools.daemon.health import check_health
from tests.support.certificates import Authority
from tests.support.long_tests import long_test
from tests.support.processes import Cluster, Node, free_addresses, run, unexpected_in, wait_until
from tests.support.releases import LAST_RELEASE, program_of
from tests.support.rolling import Writers, takes_over

pytestmark = long_test


def tls_settings(authority):
    """For clients without certificates."""
    cert, key = authority.issue("node")
    return {"TLS_CERT": cert, "TLS_KEY": key, "TLS_CA": authority.ca, "CLIENT_CERTS": "optional"}


def launch(node, **settings):
    file = node.data_dir.with_suffix(".ini")
    write_config(file, settings)
    node.launch(f"--config={file}")


def restart(node, client, **settings):
    assert node.stop().status == 0
    launch(node, **settings)
    node.wait_ready()
    index = max(row.commit_index for row in client.status())

    def has_caught_up():
        return any(row.id == node.id and row.commit_index > index for row in client.status())

    wait_until(has_caught_up, f"{node} has caught up")


@pytest.mark.parametrize("has_tls", [False, True])
def test_members_move_to_ports_of_their_own_while_clients_write(tmp_path, has_tls):
    authority = Authority(tmp_path)
    tls = tls_settings(authority) if has_tls else {}
    with Cluster(tmp_path, 3, tls, is_forked=True) as cluster:
        cluster.ca = authority.ca if has_tls else None
        cluster.start()
        with cluster.client(30) as client, Writers(cluster.addresses, 1, 1, 30, ca=cluster.ca) as noticed:
            for node, address in zip(cluster.nodes, free_addresses(3), strict=True):
                client.add_member(node.id, address)
                wait_until(lambda node=node: "has the new address" in node.log, "it knows its new address")
                former, node.address = node.address, address
                restart(node, client, CLIENT_LISTEN=former, **tls)
            wait_until(lambda: [row.address for row in client.members()] == cluster.founders, "clients are told")
            for node in cluster.nodes:
                wait_until(lambda node=node: takes_over(node, client), f"{node} leads")
        assert noticed.failed == []
        assert [unexpected_in(node.whole_log) for node in cluster.nodes] == ["", "", ""]


def test_clients_move_to_ports_of_their_own_while_they_write(tmp_path):
    clients = free_addresses(3)
    with Cluster(tmp_path, 3, is_forked=True) as cluster:
        cluster.start()
        with cluster.client(30) as client, Writers(cluster.addresses, 1, 1, 30) as before:
            for node, address in zip(cluster.nodes, clients, strict=True):
                restart(node, client, CLIENT_LISTEN=f"{address}, {node.address}")
        with Client(clients, 30) as client, Writers(clients, 1, 1, 30) as after:
            for node, address in zip(cluster.nodes, clients, strict=True):
                restart(node, client, CLIENT_LISTEN=address)
            assert [row.address for row in client.members()] == clients
        assert before.failed == after.failed == []
        assert [node.status() for node in cluster.nodes] == [None] * 3


def test_member_with_its_own_port_works_with_members_of_the_last_release(tmp_path):
    authority, [address] = Authority(tmp_path), free_addresses(1)
    tls = {**tls_settings(authority), "PEER_TLS_NAME": "localhost"}
    with Cluster(tmp_path, 2, tls) as cluster, Client([address], 30, ca=authority.ca) as client:
        present, cluster.ca = cluster.program, authority.ca
        cluster.program = [str(program_of(LAST_RELEASE, tmp_path / "release"))]
        cluster.start()
        cluster[1].stop()
        cluster.program = present
        launch(cluster[1], CLIENT_LISTEN=address, **tls)
        wait_until(lambda: takes_over(cluster[1], client), "the new member leads")
        client.set("key", "value")
        assert client.get("key") == b"value"


@pytest.mark.parametrize("has_tls", [False, True])
def test_member_is_repaired_and_serves_users_through_the_members_ports(tmp_path, has_tls):
    authority, clients = Authority(tmp_path), free_addresses(3)
    tls = tls_settings(authority) if has_tls else {}
    ca = authority.ca if has_tls else None

    def start(node):
        launch(node, CLIENT_LISTEN=clients[node.id - 1], BCRYPT_COST=4, **tls)

    def post(path, body, token=""):
        context = ssl.create_default_context(cafile=authority.ca)
        url = f"http{'s' * has_tls}://{clients[2]}/v3/{path}"
        request = Request(url, json.dumps(body).encode(), {"Authorization": token})
        with build_opener(ProxyHandler({}), HTTPSHandler(context=context)).open(request, timeout=30) as response:
            return json.load(response)

    with Cluster(tmp_path, 3, is_forked=True) as cluster, Client(clients, 30, ca=ca) as client:
        for node in cluster.nodes:
            start(node)
        wait_until(lambda: [row.commit_index > 5 for row in client.status()] == [True] * 3, "all have started")
        client.users.add("root", "secret")
        client.users.enable()
        with Client(clients, 30, ca=ca, user="root", password="secret") as root:
            wait_until(lambda: takes_over(cluster[1], root), "node 1 leads")
            cluster[3].stop()
            shutil.rmtree(cluster[3].data_dir)
            cluster[3].joins = True
            start(cluster[3])
            cluster[3].wait_ready()
            wait_until(lambda: not check_health("", NodeConfig(client_listen=clients[2])), "it has its vote again")
            token = post("auth/authenticate", {"name": "root", "password": "secret"})["token"]
            lease = post("lease/grant", {"TTL": 100}, token)["ID"]
            post("kv/put", {"key": "aw==", "value": "dg==", "lease": lease}, token)
            assert post("lease/keepalive", {"ID": lease}, token)["result"]["TTL"] == "100"
            assert root.get("k") == b"v"


def test_members_connect_without_tls_although_clients_use_it(tmp_path):
    authority, clients = Authority(tmp_path), free_addresses(2)
    cert, key = authority.issue("node")
    with Cluster(tmp_path, 2, is_forked=True) as cluster, Client(clients[:1], 30, ca=authority.ca) as client:
        for node, address in zip(cluster.nodes, clients, strict=True):
            launch(node, CLIENT_LISTEN=address, TLS_CERT=cert, TLS_KEY=key, PEER_TLS="off")
        client.set("key", "value")
        assert client.get("key") == b"value"


@pytest.mark.skipif(not shutil.which("etcdctl"), reason="etcdctl is not installed")
def test_etcdctl_adds_a_member_by_name(tmp_path):
    def etcdctl(*words):
        return run(["etcdctl", f"--endpoints={clients[0]}", "--command-timeout=15s", *words], tmp_path).stdout

    def listed():
        members = json.loads(etcdctl("member", "list", "-w", "json") or "{}").get("members", [])
        return [(member.get("name", ""), member.get("clientURLs", [])) for member in members]

    *clients, peer = free_addresses(4)
    expected = [(name, [f"http://{address}"]) for name, address in zip("abc", clients, strict=True)]
    with Cluster(tmp_path, 2, is_forked=True) as cluster:
        for node, name in zip(cluster.nodes, "ab", strict=True):
            launch(node, NAME=name, CLIENT_LISTEN=clients[node.id - 1])
        wait_until(lambda: listed() == expected[:2], "both have their names")
        printed = etcdctl("member", "add", "c", f"--peer-urls=http://{peer}")
        one, two = cluster.addresses
        assert f'ETCD_INITIAL_CLUSTER="a=http://{one},b=http://{two},c=http://{peer}"' in printed
        assert listed() == [*expected[:2], ("", [])]

        added = Node(cluster, int(re.search(r"Member +(\w+) added", printed)[1], 16), peer)
        added.joins = True
        cluster.nodes.append(added)
        launch(added, NAME="c", CLIENT_LISTEN=clients[2])
        wait_until(lambda: listed() == expected, "the new member has its name")
        with Client(clients[2:], 30) as client:
            cluster.wait_voter(client, added)
