"""BACKUP into a directory, as a timer runs it."""

import errno
import re
import shlex
import time
from pathlib import Path

import grpc
import pytest
import yaml

from raftkv.core.storage import StorageError
from raftkv.core.storage.snapshot_file import SnapshotFile
from raftkv.testing import RaftCluster
from raftkv.tools.shell.main import main
from raftkv.wire.raft_pb2 import BackupRequest, StatusRequest
from raftkv.wire.raft_pb2_grpc import RaftNodeStub
from tests.support.long_tests import merge_test, slow_test
from tests.support.programs import run_main

DEPLOY = Path(__file__).parents[4] / "deploy"


@pytest.fixture(scope="module")
def nodes():
    with RaftCluster(1) as nodes:
        yield nodes


def back_up(nodes, *words):
    return run_main(main, *nodes.addresses, "BACKUP", *map(str, words))


def new_backup(nodes, *words):
    nodes.client().incr("changes")
    done = back_up(nodes, *words)
    assert done.status == 0, done
    return Path(done.out.decode().strip().rpartition(": ")[2])


def test_only_the_oldest_backups_of_this_cluster_are_deleted(nodes, tmp_path):
    others = {tmp_path / name for name in ("monday.raftkv", f"20200101T000000.000Z-{'ab' * 16}-1.raftkv")}
    for path in others:
        path.touch()
    first = new_backup(nodes, tmp_path)
    first.rename(first.with_name("2999" + first.name[4:]))  # made with a wrong clock
    made = [new_backup(nodes, tmp_path, "--keep", 2) for _ in range(3)]
    assert {*tmp_path.iterdir()} == {*others, *made[1:]}


def test_damaged_backup_deletes_nothing_and_counts_as_none(nodes, tmp_path, monkeypatch):
    old = new_backup(nodes, tmp_path)
    monkeypatch.setattr("raftkv.client.backup_file.crc32c", lambda data: -1)
    assert back_up(nodes, tmp_path, "--keep", 1, "--metrics", tmp_path / "m.prom").status == 1
    assert [*tmp_path.iterdir()] == [old]


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        ("new --keep 2", "--keep needs a directory"),
        ("new/", "is no directory"),
        ("''", "the path is empty"),
        (". --keep 0", "from 1 on"),
        (". --metrics monday", "ends with .prom"),
    ],
)
def test_mistake_is_named(nodes, tmp_path, monkeypatch, words, problem):
    monkeypatch.chdir(tmp_path)
    done = back_up(nodes, *shlex.split(words))
    assert done.status != 0
    assert problem.encode() in done.out + done.errors
    assert not [*tmp_path.iterdir()]


def test_backup_stays_if_the_metrics_cannot_be_written(nodes, tmp_path):
    done = back_up(nodes, tmp_path, "--metrics", tmp_path / "missing/m.prom")
    [made] = tmp_path.iterdir()
    assert done.status == 1
    assert f"{made} is complete".encode() in done.out + done.errors


def test_commands_of_the_timer_and_the_cron_job_work(nodes, tmp_path, monkeypatch):
    [unit] = re.findall(r"^ExecStart=(.*)$", (DEPLOY / "raftkv-backup.service").read_text(), re.M)
    job = [*yaml.safe_load_all((DEPLOY / "kubernetes-backup.yaml").read_text())][-1]
    [container] = job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    monkeypatch.setenv("RAFTKV_ADDRESSES", nodes.addresses[0])
    began = int(time.time())
    for _, *words in unit.split(), container["command"]:
        assert run_main(main, *(word.replace(words[1], str(tmp_path)) for word in words)).status == 0
    assert len([*tmp_path.glob("*.raftkv")]) == 2
    name, value = (tmp_path / "raftkv.prom").read_text().splitlines()[-1].split()
    assert name in (DEPLOY / "monitoring/alerts.yml").read_text()
    assert int(value) >= began


@pytest.fixture
def stub(nodes):
    with grpc.insecure_channel(nodes.addresses[0]) as channel:
        yield RaftNodeStub(channel)


def backup_time(stub):
    return stub.Status(StatusRequest(examine=True), timeout=60).examination.deployment.backup_time


@merge_test
@pytest.mark.parametrize(
    ("place", "step"),
    [
        (".", "core.storage.snapshot_file.SnapshotFile.finish"),
        ("--stdout", "tools.shell.commands.backups._write_unbuffered"),
    ],
)
def test_backup_counts_only_once_it_is_stored(nodes, stub, place, step, tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "full") if place == "--stdout" else StorageError("full")

    monkeypatch.chdir(tmp_path)
    before = backup_time(stub)
    with monkeypatch.context() as full_disk:
        full_disk.setattr(f"raftkv.{step}", fail)
        assert (back_up(nodes, place).status, backup_time(stub)) == (1, before)
    assert back_up(nodes, place).status == 0
    assert backup_time(stub) > before


@merge_test
def test_backup_of_a_client_that_does_not_confirm_counts_when_it_is_sent(stub):
    before = backup_time(stub)
    assert [*stub.Backup(BackupRequest(), timeout=60)]
    assert backup_time(stub) > before


@slow_test
def test_backup_is_good_although_the_cluster_ends_before_its_confirmation(tmp_path, monkeypatch):
    def finish(file, original=SnapshotFile.finish):
        own.leader().kill()
        original(file)

    with RaftCluster(1) as own:
        monkeypatch.setattr(SnapshotFile, "finish", finish)
        monkeypatch.setattr("raftkv.client.backup_file._CONFIRM_S", 0.2)
        assert [new_backup(own, tmp_path)] == [*tmp_path.iterdir()]
