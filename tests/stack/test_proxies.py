"""Clients that reach a cluster only through a real proxy. The manual's configurations have TLS on both sides."""

import json
import os
import re
import shutil
import subprocess
from concurrent.futures import wait

import pytest

from raftkv import Client, NotApplied, OutcomeUnknown
from raftkv.common.rpc.transports import TRANSPORTS
from tests.processes.test_durability import slow_syncs
from tests.stack.proxies import (
    Haproxy,
    Nginx,
    Traefik,
    as_in_manual,
    cluster_with_tls,
    curl,
    hung,
    plain_nginx,
    start_again,
)
from tests.support import strace
from tests.support.certificates import Authority
from tests.support.hidden_cluster import hidden_cluster
from tests.support.hung_disks import hung_disk, node_with_hanging_disk
from tests.support.long_tests import long_test
from tests.support.processes import Cluster, free_addresses, run, wait_until
from tests.support.releases import LAST_RELEASE, program_of
from tests.support.slow_link import slow_link

pytestmark = [long_test, pytest.mark.builtin_transport]


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, authority):
    with cluster_with_tls(tmp_path_factory.mktemp("cluster"), authority) as cluster:
        yield cluster


@pytest.fixture(params=[Nginx, Haproxy, Traefik])
def proxy(request, cluster, authority, tmp_path):
    cluster.lead(2)
    with as_in_manual(request.param, cluster, authority, tmp_path) as proxy:
        yield proxy


def client_of(proxy, **options):
    return Client(proxy.address, 30, ca=proxy.directory / "ca.pem", **options)


def test_calls_of_both_transports_and_the_page_work_also_after_a_reload(proxy, tmp_path):
    for transport in TRANSPORTS:
        with client_of(proxy, transport=transport) as client, client.lock("lock"):
            client.set("large", bytes(1 << 20))
            assert client.get("large") == bytes(1 << 20)
            assert len(client.members()) == 3
            client.backup(tmp_path / transport)

    browser = "-b", "cookies", "-c", "cookies", "-H", f"Origin: https://{proxy.address}"
    assert len({re.search(r"raftkv node \d", curl(proxy, "/", *browser))[0] for _ in range(4)}) == 1
    assert json.loads(curl(proxy, "/v3/kv/range", *browser, "-d", '{"key": "cmVhZHk="}'))["count"] == "1"
    assert "etcd_server_has_leader 1" in curl(proxy, "/metrics")

    with client_of(proxy) as client:
        counts = [client.incr(proxy.name)]
        before = proxy.workers()
        proxy.reload()

        def is_reloaded():
            counts.append(client.incr(proxy.name))
            return "x-reloaded" in curl(proxy, "/readyz", "-i").lower() and not before & proxy.workers()

        wait_until(is_reloaded, "the new configuration serves, and the old processes have ended", 60)
        assert [*counts, client.incr(proxy.name)] == [*range(1, len(counts) + 2)]


def test_client_keeps_its_lock_and_its_watch_whichever_member_hangs(proxy, cluster):
    key, lost = f"hung/{proxy.name}", []
    with client_of(proxy) as client, client.lock(key, ttl=30, on_lost=lost.append), client.mirror(key) as mirror:
        for count, member in enumerate((1, 3, 2), 1):  # the leader last
            with hung(cluster.nodes[member]), client_of(proxy) as new:
                assert client.incr(key + "-count") == count
                value = b"%d" % count
                assert new.get(key + "-count") == value
                wait_until(lambda value=value: value in mirror.values(), "the watch goes on", 60)
        assert not lost


def test_watch_of_etcdctl_goes_on_after_its_node_has_restarted(proxy, cluster, tmp_path):
    if not shutil.which("etcdctl"):
        pytest.skip("etcdctl is not there: scripts/install_clients.sh")
    etcdctl = ["etcdctl", f"--endpoints=https://{proxy.address}", f"--cacert={tmp_path / 'ca.pem'}"]
    environment, key, seen = {**os.environ, "ETCDCTL_API": "3"}, f"watched/{proxy.name}", tmp_path / "seen"

    def ctl(*words):
        finished = run([*etcdctl, *words], tmp_path, env=environment)
        assert finished.status == 0, finished.stderr
        return finished.stdout

    revision = json.loads(ctl("put", key, "before", "-w", "json"))["header"]["revision"]
    assert ctl("get", key) == f"{key}\nbefore\n"
    assert ctl("lock", "a-lock", "echo", "locked") == "locked\n"
    assert ctl("member", "list").count("started") == 3
    command = [*etcdctl, "watch", key, f"--rev={revision}"]
    with seen.open("w") as output, subprocess.Popen(command, env=environment, stdout=output) as watch:
        try:
            wait_until(lambda: "before" in seen.read_text(), "the watch has begun")
            for node in cluster.nodes.nodes:
                node.terminate()
                node.wait()
                start_again(cluster, node)
            with cluster.inside() as client:
                client.put(key, "after")
            wait_until(lambda: "after" in seen.read_text() or watch.poll() is not None, "the watch goes on", 90)
            assert "after" in seen.read_text()
        finally:
            watch.kill()


# ---- without the manual's settings -----------------------------------------------------------------------------------


def test_users_get_past_a_hung_member_to_which_the_proxy_still_leads(tmp_path):
    with hidden_cluster(tmp_path) as cluster, plain_nginx(tmp_path, *cluster.published.values()) as address:
        with cluster.inside() as client:
            client.users.add("root", "secret")
            client.users.enable()
        with Client(address, 30, user="root", password="secret") as old:
            old.set("count", "0")
            for member in 1, 3:
                with hung(cluster.nodes[member]):
                    for _ in range(3):
                        with Client(address, 30, user="root", password="secret") as new:
                            assert old.incr("count") + 1 == new.incr("count")


@pytest.mark.skipif(bool(strace.why_not()), reason=strace.why_not())
def test_slow_disks_behind_a_proxy_cost_no_connection(tmp_path):
    with (
        hidden_cluster(tmp_path, {"ELECTION_TIMEOUT": 10, "LEASES": "off"}) as cluster,
        plain_nginx(tmp_path, *cluster.published.values()) as address,
        Client(address, 30) as client,
    ):
        assert client.incr("count") == 1
        with cluster.inside() as inside:  # a new cluster changes its log's format, and five such syncs amount to a hang
            wait_until(lambda: len({row.commit_index for row in inside.status()}) == 1, "all have the same log")
        connection = client._driver._connection
        with slow_syncs(cluster.nodes.nodes, tmp_path, 5):
            assert client.incr("count") == 2
        assert client._driver._connection is connection


@pytest.mark.parametrize("link", [{"round_trip": 1.0}, {"rate": 20_000}], ids=["distant", "thin"])
@pytest.mark.parametrize("fault", [hung, hung_disk])
def test_client_on_a_slow_link_gets_past_a_hung_member(tmp_path, link, fault):
    programs = dict.fromkeys((1, 2, 3), node_with_hanging_disk()) if fault is hung_disk else None
    with (
        hidden_cluster(tmp_path, programs=programs) as cluster,
        plain_nginx(tmp_path, *cluster.published.values()) as proxy,
        slow_link(proxy, **link) as address,
        Client(address, 60) as client,
        client.watch("key") as watch,
    ):
        changes = iter(watch)
        for member in 1, 3, 2:
            with fault(cluster.nodes[member]):
                client.set("key", value := os.urandom(100_000))
                assert next(changes).value == value


def test_leader_that_waits_for_its_quorum_is_not_taken_for_hung(tmp_path):
    with (
        hidden_cluster(tmp_path, {"ELECTION_TIMEOUT": 20}) as cluster,
        plain_nginx(tmp_path, cluster.published[2]) as address,
        Client(address, 30) as client,
    ):
        assert client.incr("count") == 1
        connection = client._driver._connection
        with hung(cluster.nodes[1]), hung(cluster.nodes[3]):
            assert not wait([write := client.incr_async("count")], 6).done
        assert (write.result(), client._driver._connection) == (2, connection)


@pytest.mark.parametrize(
    ("transport", "release"),
    [("builtin", None), ("grpcio", None), ("builtin", LAST_RELEASE)],
)
def test_only_a_value_that_is_too_large_for_nginx_fails(tmp_path, transport, release):
    [address] = free_addresses(1)
    with Cluster(tmp_path / "cluster", 1, {"CLIENT_ADVERTISE": address}, is_forked=not release) as cluster:
        if release:
            cluster.program = [str(program_of(release, tmp_path / "release"))]
        cluster.start()
        with (
            plain_nginx(tmp_path, *cluster.addresses, address=address),
            Client(address, 60, transport=transport) as own,
        ):
            writes = [(own.set_async(f"small/{i}", bytes(10 << 10)), own.incr_async("count")) for i in range(1024)]
            large, behind = own.set_async("large", bytes(1 << 20)), own.incr_async("count")
            assert [(value.result(), count.result()) for value, count in writes] == [(None, i + 1) for i in range(1024)]
            with pytest.raises(OutcomeUnknown, match=r"proxy .* HTTP status 413.*client_max_body_size"):
                large.result()
            assert (behind.result(), own.get("large")) == (1025, None)


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_error_of_a_proxy_is_named_with_its_status(tmp_path, transport):
    with plain_nginx(tmp_path, *free_addresses(1)) as address, Client(address, 3, transport=transport) as client:
        wait_until(lambda: "HTTP status 502" in client.status()[0].error, "the proxy responds")
        with pytest.raises(NotApplied, match="a proxy or web server responds with HTTP status 502"):
            client.set("key", "value")


def test_client_without_tls_is_told_that_nginx_may_need_it(authority, tmp_path):
    nginx, files = Nginx(tmp_path, *free_addresses(1)), authority.issue("proxy")
    tls = f"ssl_certificate {files.cert}; ssl_certificate_key {files.key};"
    with nginx.running(f"server {{ listen {nginx.address} ssl http2; {tls} }}"), Client(nginx.address, 3) as client:
        wait_until(lambda: "HTTP status 400" in client.status()[0].error, "the proxy responds")
        with pytest.raises(NotApplied, match=r"HTTP status 400.*expects TLS"):
            client.get("key")
