"""A forced member watches the addresses of its former peers."""

import pytest

from raftkv import RaftNode
from raftkv.cli import admin
from raftkv.peers.cluster_identity import ClusterIdentity
from tests.support.compiled import plain_only
from tests.support.processes import free_addresses, wait_until


@plain_only
@pytest.mark.parametrize("command", ["restore", "force-new-cluster"])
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
