"""A member that runs alone, and what runs at the addresses of its former peers."""

import pytest

from raftkv import RaftNode
from raftkv.server.peers.bootstrap.cluster_identity import ClusterIdentity
from raftkv.tools.datadir import main as admin
from tests.support.certificates import Authority
from tests.support.compiled import plain_only
from tests.support.long_tests import slow_test, slow_variants
from tests.support.platforms import needs_loopback_addresses
from tests.support.ports import free_port
from tests.support.processes import free_addresses, wait_until


@plain_only
@pytest.mark.parametrize("command", ["restore", "force-new-cluster"])
@slow_variants
def test_copy_on_the_machine_of_a_former_peer_stops_nobody(tmp_path, monkeypatch, command):
    first, second = addresses = free_addresses(2)
    old, forced, backup, copy = (str(tmp_path / name) for name in ("old", "forced", "backup", "copy"))
    with RaftNode(1, addresses, old) as node, RaftNode(2, addresses, tmp_path / "lost"):
        node.client(60).set("k", "v")
    assert not admin.main(["force-new-cluster", old, "--data-dir", forced, admin.CONFIRMATION])
    with RaftNode(1, first, forced) as node:
        node.client(60).backup(backup)
    words = [backup, "1", second] if command == "restore" else [forced, "--address", second, admin.CONFIRMATION]
    assert not admin.main([command, *words, "--data-dir", copy])

    leaders, take_status = [], ClusterIdentity._take_status

    def note(self, peer, status):
        take_status(self, peer, status)
        leaders.append(status and status.leader_id)

    monkeypatch.setattr(ClusterIdentity, "_take_status", note)
    with RaftNode(1, second, copy), RaftNode(1, first, forced) as node:
        wait_until(lambda: any(leaders) or node.error, "the forced member has seen the copy")
        assert node.client(60).compare_and_set("k", "v", "w")


@needs_loopback_addresses
@slow_test
def test_empty_founders_wait_beside_a_cluster_whose_tls_refuses_their_hosts(tmp_path, caplog):
    authority, hosts = Authority(tmp_path), {id: f"127.0.0.{id}" for id in (1, 2, 3)}
    addresses = [f"{host}:{free_port()}" for host in hosts.values()]

    def start(id, founders):
        cert, key = authority.issue(f"node-{id}", (hosts[id],))
        settings = {"TLS_CERT": str(cert), "TLS_KEY": str(key), "TLS_CA": str(authority.ca)}
        return RaftNode(id, founders, tmp_path / str(id), {**settings, "CLIENT_CERTS": "optional"})

    with start(1, addresses[0]) as alone:
        (client := alone.client(60, ca=authority.ca)).set("k", "v")
        with start(2, addresses) as second, start(3, addresses) as third:
            wait_until(
                lambda: second.is_leader or third.is_leader or caplog.text.count("does not start a new cluster") == 2,
                "both have decided",
            )
            assert not second.is_leader
            assert not third.is_leader
            for id in 2, 3:
                client.add_member(id, addresses[id - 1])
            wait_until(lambda: not any(member.is_learner for member in client.members()), "both have a vote")
