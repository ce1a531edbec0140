"""The data directory of a running node is mounted over, moved, emptied or deleted, or something harmless happens."""

import errno
import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from types import SimpleNamespace

import grpc
import pytest

from raftkv import Client, NotApplied, RaftNode
from raftkv.core.storage import Storage
from raftkv.server.node import startup
from raftkv.tools.doctor.diagnosis import diagnose
from tests.support.etcd_calls import Calls
from tests.support.long_tests import slow_test, slow_variants
from tests.support.platforms import needs_posix
from tests.support.processes import free_addresses, run, unexpected_in, wait_until
from tests.support.settings import FAIRLY_STEADY, STEADY

pytestmark = needs_posix


@pytest.fixture
def mount():
    """Takes the arguments of `mount`, the mount point last. Skips the test where that is not possible."""
    with ExitStack() as mounted:

        def mount(*words):
            done = subprocess.run(["mount", *words], capture_output=True, text=True, check=False)
            if done.returncode:
                pytest.skip(f"needs to mount a file system: {done.stderr.strip()}")
            mounted.callback(subprocess.run, ["umount", "-l", words[-1]], capture_output=True, check=False)

        yield mount


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def empty(directory):
    for path in directory.iterdir():
        path.unlink()


def write(cluster, key):
    with cluster.client() as client:
        client.set(key, "v")


def start_with(cluster, key):
    cluster.start()
    write(cluster, key)
    return cluster[1]


def keys_after_restart(cluster):
    cluster.kill()
    cluster.start()
    with cluster.client() as client:
        return client.keys()


def make_again(node, name):
    """Delete a file, and wait for its repair. By then, the node has checked its directory at least twice."""
    line = f"{name}: deleted or replaced"
    before = node.log.count(line)
    (node.data_dir / name).unlink()
    wait_until(lambda: node.log.count(line) > before or not node.is_running, f"{name} is made again")
    assert node.is_running, node.log


@slow_test
def test_late_mount_stops_the_nodes_and_leaves_their_disks_untouched(make_cluster, mount):
    cluster = make_cluster(size=3)
    start_with(cluster, "real")
    cluster.stop()
    disks = {node: node.data_dir.rename(cluster.directory / f"disk-{node.id}") for node in cluster.nodes}
    before = [contents(disk) for disk in disks.values()]
    start_with(cluster, "in the empty cluster")
    for node, disk in disks.items():
        mount("--bind", disk, node.data_dir)
    for node in cluster.nodes:
        ended = node.wait()
        assert (ended.status, unexpected_in(ended.stderr)) == (1, "")
        assert "is untouched; if those are this member's real data" in ended.stderr.splitlines()[-1]
    assert [contents(disk) for disk in disks.values()] == before
    assert keys_after_restart(cluster) == [b"real"]


@pytest.mark.parametrize("change", ["mv", "link", "unmount"])
@slow_variants
def test_node_whose_directory_has_left_its_path_stops_for_good(make_cluster, mount, tmp_path, change):
    cluster = make_cluster(size=1)
    path, disk, other = cluster[1].data_dir, tmp_path / "disk", tmp_path / "other"
    for directory in disk, other, path.parent:
        directory.mkdir(parents=True, exist_ok=True)
    if change == "link":
        path.symlink_to(disk)
    elif change == "unmount":
        path.mkdir()
        mount("--bind", disk, path)
    node = start_with(cluster, "k")
    if change == "mv":
        path.rename(disk)
    elif change == "link":
        path.unlink()
        path.symlink_to(other)
    else:
        subprocess.run(["umount", "-l", path], check=True)
    ended = node.wait()
    assert (ended.status, unexpected_in(ended.stderr)) == (2, "")
    assert f"{path}: is no longer the same directory" in ended.stderr.splitlines()[-1]
    assert not path.exists() or contents(path) == {}
    node.start("--data-dir", str(disk))
    with cluster.client() as client:
        assert client.keys() == [b"k"]


@slow_test
def test_embedded_node_fails_if_its_directory_is_moved(tmp_path):
    node = RaftNode(1, free_addresses(1), tmp_path / "data")
    (tmp_path / "data").rename(tmp_path / "moved")
    wait_until(lambda: node.error, "the node stops")
    with pytest.raises(OSError, match="is no longer the same directory"):
        node.close()


def test_faked_file_system_does_not_count_as_a_move(tmp_path, monkeypatch):
    """A program's test may use pyfakefs while its process has an embedded node."""

    def stat(path, *, dir_fd=None):
        number = errno.ENOENT if dir_fd is None else errno.EBADF
        raise OSError(number, os.strerror(number))

    with Storage(tmp_path, member_id=1, members={1: "a:1"}) as storage, monkeypatch.context() as patch:
        patch.setattr("raftkv.core.storage.disk.os", SimpleNamespace(**vars(os) | {"stat": stat}))
        storage.refuse_moved()
        assert not storage.is_deleted()
        assert not storage.damage.has_lost_files()


def test_node_does_not_start_in_a_directory_that_was_mounted_while_it_asked_its_peers(tmp_path, monkeypatch):
    [address] = free_addresses(1)
    Storage(tmp_path / "disk", member_id=1, members={1: address}).close()
    before = contents(tmp_path / "disk")
    decide_start = startup.decide_start

    def mount_and_decide(*arguments):
        (tmp_path / "disk").rename(tmp_path / "data")
        return decide_start(*arguments)

    monkeypatch.setattr(startup, "decide_start", mount_and_decide)
    with pytest.raises(OSError, match="is no longer the same directory"):
        RaftNode(1, [address], tmp_path / "data")
    assert contents(tmp_path / "data") == before


@slow_test
def test_emptied_directories_of_all_members_lose_no_write(make_cluster):
    cluster = make_cluster(size=3)
    start_with(cluster, "before")
    for node in cluster.nodes:
        empty(node.data_dir)
    write(cluster, "meanwhile")
    wait_until(lambda: all("identity: deleted" in node.log for node in cluster.nodes), "the files are saved again")
    write(cluster, "then")
    assert keys_after_restart(cluster) == [b"before", b"meanwhile", b"then"]


@slow_test
def test_idle_node_saves_its_deleted_snapshot_again(make_cluster, tmp_path):
    cluster = make_cluster(size=1)
    node = start_with(cluster, "k")
    with cluster.client() as client:
        client.backup(tmp_path / "backup")
    empty(node.data_dir)
    wait_until(lambda: node.log.count("has saved its state") == 2, "the snapshot is saved again")
    assert keys_after_restart(cluster) == [b"k"]


@slow_test
def test_node_with_an_empty_log_saves_its_deleted_files_again(make_cluster):
    node = make_cluster(size=3)[1]
    node.start()
    before = contents(node.data_dir).keys()
    empty(node.data_dir)
    wait_until(lambda: "identity: deleted" in node.log, "the files are saved again")
    assert node.stop().status == 0
    assert contents(node.data_dir).keys() == before
    node.start()


@slow_test
@pytest.mark.parametrize("is_bind_mount", [False, True], ids=["plain", "behind a bind mount"])
def test_deleted_directory_is_reported_and_its_keys_can_be_exported(make_cluster, mount, tmp_path, is_bind_mount):
    cluster = make_cluster(size=1)
    directory = cluster[1].data_dir
    if is_bind_mount:
        directory.mkdir(parents=True)
        (directory := tmp_path / "volume").mkdir()
        mount("--bind", directory, cluster[1].data_dir)
    node = start_with(cluster, "k")
    wait_until(lambda: node.status().state_version, "the cluster has raised its version")
    shutil.rmtree(directory)
    wait_until(lambda: "its writes are no longer durable" in node.log, "the node notices")
    with cluster.client() as client:
        [finding] = [each for each in diagnose(client).findings if each.level == "critical"]
    assert finding.name == "directory_deleted"
    exported = run([sys.executable, "-m", "raftkv", node.address, "EXPORT"], tmp_path, 60)
    assert json.loads(exported.stdout) == {"key": "k", "value": "v"}
    assert not directory.exists()


def delete_directories(*nodes):
    def are_gone():
        for node in nodes:
            shutil.rmtree(node.data_dir, ignore_errors=True)  # the node may create a file meanwhile
        return not any(node.data_dir.exists() for node in nodes)

    wait_until(are_gone, "the directories are deleted")
    wait_until(lambda: all("its writes are no longer durable" in node.log for node in nodes), "the nodes notice")


def assert_writes_are_refused(cluster):
    running = [node for node in cluster.nodes if node.is_running]
    wait_until(lambda: all("the cluster refuses writes" in node.log for node in running), "all members know")
    with cluster.client(1) as client, pytest.raises(NotApplied, match="raftkv EXPORT"):
        client.set("refused", "v")
    for node in running:
        with Calls(node.address) as calls, pytest.raises(grpc.RpcError, match="raftkv EXPORT") as refusal:
            calls.KV.Put(key=b"refused")
        assert refusal.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        with Calls(node.address) as calls:
            assert not calls.KV.Range(key=b"refused").kvs
        with closing(HTTPConnection(node.address)) as connection:
            connection.request("GET", "/health")
            assert b"no majority of the members can store writes" in connection.getresponse().read()


@slow_test
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_writes_need_a_majority_with_directories(make_cluster, role):
    cluster = make_cluster(size=3, settings=FAIRLY_STEADY)
    start_with(cluster, "first")
    cluster.wait_caught_up()
    leader, follower, needed = cluster.leader_first()
    deleted = leader if role == "leader" else follower
    delete_directories(deleted)
    write(cluster, "second")
    with Calls(follower.address) as calls:
        calls.KV.Put(key=b"third")

    cluster.kill([needed])
    assert_writes_are_refused(cluster)
    cluster.start([needed])
    write(cluster, "fourth")
    assert keys_after_restart(cluster) == [b"first", b"fourth", b"second", b"third"]


@slow_test
def test_keys_are_exported_with_a_login_after_all_directories_were_deleted(make_cluster, tmp_path):
    cluster = make_cluster(size=3, settings={**STEADY, "BCRYPT_COST": 4})
    start_with(cluster, "k")
    with cluster.client() as client, Calls(cluster[1].address) as calls:
        calls.Auth.UserAdd(name="root", password="secret")
        calls.Auth.UserGrantRole(user="root", role="root")
        client.set("lasting", "v", ttl=3600)
        client.set("brief", "v", ttl=3)
        cluster.wait_caught_up()
        calls.Auth.AuthEnable()
    delete_directories(*cluster.nodes)
    wait_until(lambda: all("the cluster refuses writes" in node.log for node in cluster.nodes), "all members know")
    with Client(cluster.addresses, user="root", password="secret") as client:
        wait_until(lambda: client.get("brief") is None, "a key expires")

    def command(*words):
        program = [sys.executable, "-m", "raftkv", *cluster.addresses, "--timeout", "3", "--user", "root"]
        return run([*program, *words], tmp_path, 60, env={**os.environ, "RAFTKV_PASSWORD": "secret"})

    backup = command("BACKUP", "file")
    assert backup.status == 1
    assert "raftkv EXPORT" in backup.stdout
    exported = command("EXPORT")
    assert exported.status == 0, exported.stderr
    assert [json.loads(line)["key"] for line in exported.stdout.splitlines()] == ["k", "lasting"]


@slow_test
@pytest.mark.parametrize("place", ["overlay", "bind mount", "link", "remount", "backup"])
def test_harmless_places_and_changes_do_not_stop_a_node(make_cluster, mount, tmp_path, place):
    cluster = make_cluster(size=1)
    path, disk = cluster[1].data_dir, tmp_path / "disk"
    for directory in disk, path.parent:
        directory.mkdir(parents=True, exist_ok=True)
    if place == "link":
        path.symlink_to(disk)
    start_with(cluster, "first")
    cluster.stop()
    if place == "overlay":  # the directory and its files are in the lower layer, on another file system
        mount("-t", "tmpfs", "raftkv-test", disk)
        for name in "upper", "work":
            (disk / name).mkdir()
        layers = f"lowerdir={path.parent},upperdir={disk / 'upper'},workdir={disk / 'work'}"
        mount("-t", "overlay", "-o", layers, "raftkv-test", path.parent)
    elif place in ("bind mount", "remount"):
        path.rename(disk)
        path.mkdir()
        mount("--bind", disk, path)
    node = start_with(cluster, "second")
    if place == "link":
        path.unlink()
        path.symlink_to(disk)
    elif place == "bind mount":
        mount("--bind", path, path)
    elif place == "remount":
        mount("-o", "remount,bind,noatime", path)
        subprocess.run(["umount", "-l", path], check=True)
        mount("--bind", disk, path)
    elif place == "backup":
        shutil.copytree(path, tmp_path / "copy")
        shutil.copytree(path, tmp_path / "links", copy_function=os.link)
    make_again(node, "committed")
    assert node.log.count("deleted or replaced") == 1
    write(cluster, "third")
    assert keys_after_restart(cluster) == [b"first", b"second", b"third"]
