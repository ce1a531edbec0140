"""Backup of a running cluster, restore, and a new cluster from the last surviving member."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv import Client
from raftkv.tools.datadir.main import CONFIRMATION
from tests.processes.conftest import MakeCluster
from tests.support.copies import ROOT
from tests.support.long_tests import long_test, slow_test
from tests.support.processes import Cluster, run


def admin(*arguments: object) -> str:
    """Run the program, which must succeed. Returns its output."""
    command = [sys.executable, "-m", "raftkv.admin", *map(str, arguments)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=60)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    return done.stdout


def restore(backup: Path, cluster: Cluster) -> None:
    """Make the directories of all nodes of the cluster."""
    given = []
    for node in cluster.nodes:
        output = admin("restore", backup, node.id, *cluster.addresses, "--data-dir", node.data_dir, *given)
        given = given or output.partition(f" {cluster.addresses[-1]} ")[2].split()[:4]  # --cluster-id and the bump


@slow_test
def test_a_restored_cluster_has_all_writes_before_the_backup(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster: Cluster = make_cluster(size=3)
    cluster.start()
    backup = tmp_path / "backup"
    with cluster.client() as client:
        for future in [client.set_async(f"before-{n}", str(n)) for n in range(1000)]:
            future.result()
        meanwhile = [client.set_async(f"meanwhile-{n}", str(n)) for n in range(1000)]
        command = [sys.executable, str(ROOT / "client.py"), cluster.addresses[0], "-c", f"BACKUP {backup}"]
        done = run(command, tmp_path)
        for future in meanwhile:
            future.result()
    assert done.status == 0, done.stderr
    assert done.stdout.startswith("OK: ")
    assert done.stderr == "", "progress is for terminals"
    cluster.kill()
    restored: Cluster = make_cluster(size=3)
    restore(backup, restored)
    restored.start()
    with restored.client() as client:
        keys = client.keys()
        assert [key for key in keys if key.startswith(b"before")] == sorted(b"before-%d" % n for n in range(1000))
        client.set("after", "wards")
        restored.leader().kill()
        assert client.get("after") == b"wards"
        assert client.get("before-7") == b"7"


@long_test
def test_old_members_stop_beside_a_new_cluster_until_undone(make_cluster: MakeCluster, tmp_path: Path) -> None:
    old: Cluster = make_cluster(size=3)
    old.start()
    with old.client() as client:
        client.set("key", "value")
    old.wait_caught_up()
    old.kill()
    new: Cluster = make_cluster(addresses=[old.addresses[0]])
    admin("force-new-cluster", old[1].data_dir, "--data-dir", new[1].data_dir, CONFIRMATION)
    new.start()
    with Client(new.addresses) as client:
        assert client.get("key") == b"value"
        client.set("key", "new")
        # The two other old members are started again with their old data.
        for node in old[2], old[3]:
            node.start(wait=False)
        for node in old[2], old[3]:
            assert node.wait(60).status == 1
            assert f"delete {node.data_dir / 'superseded'}" in node.log
        client.set("key", "newer")
    new.kill()
    old[2].start(wait=False)
    assert old[2].wait(60).status == 1
    assert f"delete {old[2].data_dir / 'superseded'}" in old[2].latest_log, "it has not forgotten the new cluster"
    for node in old[2], old[3]:
        (node.data_dir / "superseded").unlink()
    old.start([old[2], old[3]])
    with Client(old.addresses[1:]) as other:
        assert other.get("key") == b"value", "they go on as the old cluster"
    old.kill()
    new.start()
    with Client(new.addresses) as client:
        # Without its old data the member can join.
        client.add_member(2, old[2].address)
        shutil.rmtree(old[2].data_dir)
        old[2].joins = True
        old.nodes[0] = new[1]
        old[2].start()
        old.wait_voter(client, old[2])
        assert client.get("key") == b"newer"


@pytest.mark.parametrize("name", ["backup", "a backup with blanks"])
def test_a_backup_may_have_any_name(make_cluster: MakeCluster, tmp_path: Path, name: str) -> None:
    cluster: Cluster = make_cluster(size=1)
    cluster.start()
    command = [sys.executable, str(ROOT / "client.py"), cluster.addresses[0], "-c", f"BACKUP '{tmp_path / name}'"]
    assert run(command, tmp_path).status == 0
    assert (tmp_path / name).exists()
    refused = run(command, tmp_path)
    assert (refused.status, refused.stdout.startswith("ERROR INVALID_ARGUMENT: ")) == (1, True)
