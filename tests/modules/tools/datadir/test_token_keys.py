"""A cluster that is made from old data signs its tokens with a key of its own."""

import shutil
import subprocess
import sys
from pathlib import Path

import grpc
import pytest

from raftkv import Client, RaftNode
from raftkv.__main__ import main
from raftkv.tools.datadir.main import CONFIRMATION
from raftkv.tools.datadir.restore import read_backup, read_survivor
from tests.harness.etcd.snapshots import SAMPLES, unpacked
from tests.modules.tools.datadir.test_restore import options_in
from tests.support.etcd_calls import Calls
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, Cluster, free_addresses, wait_until
from tests.support.programs import run_main
from tests.support.releases import LAST_RELEASE, program_of

SETTINGS = {"BCRYPT_COST": 4}
LOGIN = {"user": "root", "password": "secret"}
TWO = "127.0.0.1:1", "127.0.0.1:2"


@pytest.fixture(autouse=True)
def address(tmp_path, monkeypatch):
    """The address of a stopped member, whose directory is `old`. It has made `backup`, and earlier `without-users`."""
    monkeypatch.chdir(tmp_path)
    Path("etcd.db").write_bytes(unpacked(SAMPLES[-1])["snapshot"])
    [address] = free_addresses(1)
    with node(address, "old"):
        make_backups(address)
    return address


def make_backups(address):
    with Client([address], 30) as client:
        client.set("key", "saved")
        client.backup("without-users")
        client.users.add("root", "secret")
        client.users.enable()
    with Client([address], 30, **LOGIN) as root:
        root.backup("backup")


def node(address, directory):
    return RaftNode(1, [address], Path(directory).absolute(), SETTINGS)


def raftkv(*words):
    finished = run_main(main, *words)
    assert finished.status == 0, finished
    return finished.out.decode()


def key_in(directory):
    return read_survivor(directory).state.auth.token_key


def key_of_file(path):
    return read_backup(path, lambda *_: None).state.auth.token_key


def recover(directory, address, *options):
    shutil.copytree("old", directory)
    words = "recover", "1", address, f"--data-dir={directory}", *options
    raftkv(*words, f"--confirm={raftkv(*words).split()[-1]}")


WAYS = {
    "restore": lambda new, address: raftkv("restore", "backup", "1", address, "--data-dir", new),
    "restore of etcd's file": lambda new, address: raftkv("restore", "etcd.db", "1", address, "--data-dir", new),
    "force-new-cluster": lambda new, _: raftkv("force-new-cluster", "old", "--data-dir", new, CONFIRMATION),
    "recover": recover,
    "recover from a backup": lambda new, address: recover(new, address, "--backup=backup"),
}


@pytest.mark.parametrize("way", WAYS)
def test_each_new_cluster_gets_another_key(way, address):
    for directory in "first", "second":
        WAYS[way](directory, address)
    keys = {key_in("first"), key_in("second"), key_in("old"), key_of_file("etcd.db")}
    assert [len(key) for key in keys] == [32] * 4


@pytest.mark.parametrize("file", ["backup", "etcd.db"])
def test_members_of_one_restore_get_the_same_key(file):
    raftkv("restore", file, "2", *TWO, *options_in(raftkv("restore", file, "1", *TWO)))
    assert key_in("data/node-1") == key_in("data/node-2") != key_of_file(file)


def test_cluster_without_users_gets_no_key():
    raftkv("restore", "without-users", "1", *TWO)
    assert key_in("data/node-1") == b""


def token_at(address):
    with Client([address], 30, **LOGIN) as root, Calls(address) as calls:
        root.get("key")  # waits for the leader
        return calls.Auth.Authenticate(name="root", password="secret").token


def read_with(token, address):
    with Calls(address, ("token", token)) as calls:
        return calls.KV.Range(key=b"key").kvs[0].value


def test_copy_and_original_refuse_each_others_tokens(address):
    [other] = free_addresses(1)
    raftkv("restore", "backup", "1", other, "--data-dir", "copy")
    with node(address, "old"), node(other, "copy"):
        for own, foreign in (address, other), (other, address):
            token = token_at(own)
            assert read_with(token, own) == b"saved"
            with pytest.raises(grpc.RpcError, match="invalid auth token"):
                read_with(token, foreign)


@slow_test
def test_mirror_logs_in_again_at_the_restored_cluster(address):
    with Client([address], 30, **LOGIN) as client:
        with node(address, "old"):
            client.set("key", "rolled back")
            mirror = client.mirror("key")
        raftkv("restore", "backup", "1", address, "--data-dir", "new")
        with node(address, "new"):
            wait_until(lambda: mirror.get("key") == b"saved", "the mirror has the restored value", 60)


@slow_test
@pytest.mark.builtin_transport  # the release has no other
@pytest.mark.parametrize("file", ["backup", "etcd.db", "without-users"])
def test_releases_that_would_write_different_keys_refuse_each_others_cluster_id(file, tmp_path):
    released = program_of(LAST_RELEASE, tmp_path / "released").parent
    for name in "backup", "without-users":  # the last release can read only its own
        Path(name).unlink()
    with Cluster(tmp_path / "cluster", 1, SETTINGS) as cluster:
        cluster.program = [str(released / "raft_node.py")]
        cluster.start()
        make_backups(cluster[1].address)

    def restore(project, member, directory, *options):
        words = ["restore", tmp_path / file, member, *TWO, "--data-dir", tmp_path / directory, *options]
        command = [sys.executable, "-m", "raftkv", *words]
        return subprocess.run(command, cwd=project, capture_output=True, text=True, check=False)

    for number, (first, second) in enumerate([(released, ROOT), (ROOT, released)]):
        options = options_in(restore(first, "1", f"first-{number}").stdout)
        finished = restore(second, "2", f"second-{number}", *options)
        if file == "without-users":
            assert finished.returncode == 0
        else:
            assert "was made for another backup" in finished.stderr
            assert not Path(f"second-{number}").exists()
