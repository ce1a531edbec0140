"""A cluster of the last release with TLS, users and a quota is upgraded member by member while it serves."""

import re

import pytest

from raftkv import Client, NotApplied, __version__
from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.tools.deploy.folder import read_ca, write_certificate
from raftkv.wire.etcd.rpc_pb2 import HashKVRequest, HashKVResponse
from tests.releases.workers import PREFIXES, Workers
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, unexpected_in, wait_until
from tests.support.releases import LAST_RELEASE, program_of
from tests.support.rolling import has_caught_up, takes_over
from tests.support.secured_cluster import SecuredCluster
from tests.support.settings import STEADY

pytestmark = pytest.mark.builtin_transport


def start_release(cluster, source):
    for node in cluster.nodes:
        settings = node.root / "etc/raftkv/node.env"
        settings.write_text(settings.read_text().replace('RAFTKV_FOUNDING="init"\n', ""))  # no `init` runs here
        node.source = source
    cluster.start()
    cluster.wait_settled()
    wait_until(lambda: all(node.status(60).state_version for node in cluster.nodes), "the version is recorded", 60)


def add_users(cluster, root):
    """Returns the arguments of `Client` for each way to log in as the workers' user."""
    root.users.add("root", "secret")
    root.users.add("shop", "password")
    root.users.add("nobody", "unused")  # the name in the certificate of the login by password
    root.users.add_role("worker")
    root.users.grant("shop", "worker")
    for prefix in PREFIXES:
        root.users.allow("worker", "readwrite", prefix=prefix)
    root.users.enable()

    def certificate(name):
        write_certificate(path := cluster.directory / f"{name}.pem", name, (), read_ca(cluster.admin))
        return {"ca": cluster.ca, "cert": path, "key": path.with_suffix(".key")}

    password = {**certificate("nobody"), "user": "shop", "password": "password"}
    return {"certificate": certificate("shop"), "password": password}


def hash_of(node, revision):
    return node.call("/etcdserverpb.Maintenance/HashKV", HashKVRequest(revision=revision), HashKVResponse, 60).hash


def test_secured_cluster_is_upgraded_under_load_and_keeps_its_rights(tmp_path):
    released = program_of(LAST_RELEASE, tmp_path / "released").parent
    with SecuredCluster(tmp_path / "cluster", settings={**STEADY, "BCRYPT_COST": 4}) as cluster:
        start_release(cluster, released)
        [version] = {node.status(60).version for node in cluster.nodes}
        assert f'"{version}"' in (released / "raftkv/version.py").read_text()
        root = cluster.client(60)
        logins = add_users(cluster, root)
        root.set("private", "kept", ttl=3600)
        root.set_quota("jobs/", "1MiB")
        with Workers(cluster, root) as workers:
            clients = [workers.enter_context(Client(cluster.addresses, 60, **login)) for login in logins.values()]
            for name, login in logins.items():
                workers.start(f"old-{name}", released, **login)
                workers.start(f"new-{name}", ROOT, **login)

            def check_service():
                workers.wait_for_progress()
                for client in clients:
                    with pytest.raises(NotApplied, match="permission denied"):
                        client.set("private", "overwritten")

            def roll_out(source, nodes):
                for node in nodes:
                    node.stop()
                    assert node.exit_status == 0
                    node.source = source
                    node.start()
                    wait_until(lambda node=node: has_caught_up(cluster, node), f"node {node.id} has caught up", 60)
                    check_service()
                    wait_until(lambda node=node: takes_over(node, root), f"node {node.id} leads", 60)
                    check_service()

            check_service()
            all_but_one = [*cluster.leader_first()][:2]
            roll_out(ROOT, all_but_one)
            roll_out(released, all_but_one)  # the way back is open until the last member is upgraded
            assert {node.status(60).version for node in cluster.nodes} == {version}
            roll_out(ROOT, cluster.leader_first())
            wait_until(lambda: cluster.leader().status(60).state_version == STATE_VERSION, "the version has risen", 60)
            check_service()
            assert {node.status(60).version for node in cluster.nodes} == {__version__}
            workers.stop_and_check()

        assert (root.get("private"), 3000 < root.ttl("private") < 3600) == (b"kept", True)
        assert [quota.max_bytes for quota in root.quotas()] == [1 << 20]
        revision = root.put("last", "")
        cluster.wait_caught_up(60)
        assert len({hash_of(node, revision) for node in cluster.nodes}) == 1
        assert [unexpected_in(node.log) for node in cluster.nodes] == [""] * 3


def recover(node, option):
    token = re.search(r"--confirm (\S+)", node.recover(option).stdout)[1]
    node.recover(option, f"--confirm={token}")


@slow_test
def test_upgraded_cluster_goes_back_with_the_backup_from_before_the_upgrade(tmp_path):
    """These are the steps of "Go back to the earlier release" in the manual."""
    released = program_of(LAST_RELEASE, tmp_path / "released").parent
    with SecuredCluster(tmp_path / "cluster") as cluster:
        first, *others = cluster.nodes
        for node in cluster.nodes:
            node.source = released
        cluster.start()
        cluster.init()
        version = first.status(60).version
        with cluster.client(60) as client:
            client.set("key", "before")
            client.backup(backup := tmp_path / "backup")

        for node in cluster.nodes:
            node.stop()
            node.source = ROOT
        cluster.start()
        wait_until(lambda: {node.status(60).state_version for node in cluster.nodes} == {STATE_VERSION}, "upgraded", 60)
        with cluster.client(60) as client:
            client.set("key", "after")

        for node in cluster.nodes:
            node.stop()
        for node in cluster.nodes:
            recover(node, "--set-aside")
            node.source = released
        recover(first, f"--backup={backup}")
        first.start()
        with cluster.client(60) as client:
            for node in others:
                client.add_member(node.id, node.machine.peer_address)
                node.start()
                cluster.wait_voter(client, node, 60)
            cluster.init()
            assert client.get("key") == b"before"
        assert {node.status(60).version for node in cluster.nodes} == {version} != {__version__}
