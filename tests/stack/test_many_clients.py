"""Sixty clients behind each proxy of the manual, while members restart, die and hang. All timeouts are the defaults.

A few clients would not do: a proxy gives only some connections to the broken member, and rarely several in a row.
The tests need two cores for themselves.
"""

import shutil
import sys
from contextlib import ExitStack, contextmanager

import pytest

from raftkv.client.arguments import TTL_S
from raftkv.server.config import NodeConfig
from tests.stack.busy_clients import WRITE_INTERVAL_S, await_writes, busy_clients, etcdctl_watch
from tests.stack.proxies import (
    Haproxy,
    Nginx,
    Traefik,
    TraefikTcp,
    as_in_manual,
    cluster_with_tls,
    hung,
    plain_nginx,
)
from tests.support.certificates import Authority
from tests.support.hidden_cluster import hidden_cluster
from tests.support.hung_disks import hung_disk, node_with_hanging_disk
from tests.support.long_tests import long_test
from tests.support.processes import ROOT, run, wait_until

pytestmark = [long_test, pytest.mark.alone, pytest.mark.builtin_transport]

CLIENTS = 60
WATCH_DELAY_S = 10
"""A watch has to resume within this time."""
DEFAULTS = {"ELECTION_TIMEOUT": NodeConfig().election_timeout}


def with_role(cluster, role):
    with cluster.inside() as client:
        return cluster.nodes[wait_until(lambda: [row.id for row in client.status() if row.role == role], role)[0]]


@contextmanager
def rolling_restart(cluster):
    """Follow docs/operating/members.md, without a pause between the nodes."""
    nodes = cluster.nodes
    doctor = [sys.executable, str(ROOT / "client.py"), *cluster.published.values(), f"--cacert={cluster.access['ca']}"]
    for node in nodes.nodes:
        nodes.config = nodes.config.with_name(f"{node.id}.ini")
        print(run([*doctor, "DOCTOR"], nodes.directory).stdout)
        assert run(node.command("--check"), nodes.directory).status == 0
        node.stop()
        node.start()
        wait_until(lambda node=node: run(node.command("--health"), nodes.directory).status == 0, f"{node} serves")
    yield


@contextmanager
def killed_leader(cluster):
    with_role(cluster, "leader").kill()
    yield


def hung_follower(cluster):
    return hung(with_role(cluster, "follower"))


def hung_disk_of_leader(cluster):
    return hung_disk(with_role(cluster, "leader"))


def check_work_goes_on(clients, other_watchers=()):
    """`other_watchers` has the events of further watches of the first client's counter, from before the fault on."""
    await_writes(clients, 1 + TTL_S / WRITE_INTERVAL_S)  # by then, a lock that is not renewed is lost
    assert [f"{each.key}: {text}" for each in clients for text, _ in each.failures] == []
    delays = [each.longest_delay_s(each.events) for each in clients]
    delays += [clients[0].longest_delay_s(events, began_at=events[0][1]) for events in other_watchers]
    slowest_s = max(seconds for each in clients for seconds, _ in each.writes)
    print(f"slowest write: {slowest_s:.1f} s, slowest event: {max(delays):.1f} s")
    assert max(delays) < WATCH_DELAY_S


@pytest.mark.parametrize("fault", [rolling_restart, killed_leader, hung_follower, hung_disk_of_leader])
@pytest.mark.parametrize("kind", [Nginx, Haproxy, Traefik, TraefikTcp])
def test_no_call_fails_no_lock_is_lost_and_watches_resume(kind, fault, tmp_path, tmp_path_factory):
    if not shutil.which("etcdctl"):
        pytest.skip("etcdctl is not there: scripts/install_clients.sh")
    authority = Authority(tmp_path_factory.mktemp("authority"))
    # etcdctl does not check its member, so it relies on the proxy to end the watch. The manual has these limits.
    serves_etcdctl = kind is Haproxy or (kind is not Traefik and fault is not hung_follower)
    serves_etcdctl &= fault is not hung_disk_of_leader  # it exits when its member reports that it has no leader
    programs = dict.fromkeys((1, 2, 3), node_with_hanging_disk()) if fault is hung_disk_of_leader else None
    directory = tmp_path_factory.mktemp("cluster")
    with (
        cluster_with_tls(directory, authority, has_own_sessions=True, programs=programs, **DEFAULTS) as cluster,
        as_in_manual(kind, cluster, authority, tmp_path) as proxy,
        busy_clients(CLIENTS, proxy.address, ca=authority.ca) as clients,
        ExitStack() as stack,
    ):
        count = 2 * len(cluster.published) if serves_etcdctl else 0
        others = [stack.enter_context(etcdctl_watch(proxy.address, authority.ca, clients[0].key)) for _ in range(count)]
        with fault(cluster):
            check_work_goes_on(clients, others)


@pytest.mark.parametrize("login", [{}, {"user": "root", "password": "secret"}], ids=["anonymous", "password"])
def test_clients_get_past_a_hung_follower_that_the_proxy_keeps_choosing(tmp_path, login):
    with (
        hidden_cluster(tmp_path, DEFAULTS, has_own_sessions=True) as cluster,
        plain_nginx(tmp_path, *cluster.published.values()) as address,
    ):
        if login:
            with cluster.inside() as client:
                client.users.add(*login.values())
                client.users.enable()
            cluster.access = login
        with busy_clients(CLIENTS, address, **login) as clients, hung_follower(cluster):
            check_work_goes_on(clients)
