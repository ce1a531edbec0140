"""BACKUP on a nearly full file system, which a node may share."""

import math
import os
import shutil

import pytest

from raftkv import NotApplied
from raftkv.testing import RaftCluster
from raftkv.tools.shell.main import main
from tests.support.long_tests import slow_test
from tests.support.loop_disks import loop_disk
from tests.support.processes import free_addresses
from tests.support.programs import run_main
from tests.support.standalone import StandaloneCluster

pytestmark = slow_test


@pytest.fixture
def folder(tmp_path):
    with loop_disk(tmp_path / "disk") as disk:
        (folder := disk.path / "backups").mkdir()
        yield folder


def take(path, size):
    with path.open("ab") as file:
        os.posix_fallocate(file.fileno(), file.tell(), size)


def leave_free(folder, megabytes):
    take(folder.parent / "filler", shutil.disk_usage(folder).free - (megabytes << 20))


def back_up(addresses, *words):
    done = run_main(main, *addresses, "BACKUP", *map(str, words))
    return done.status, (done.out + done.errors).decode()


def break_off(download):
    raise NotApplied("the leader has stopped", "UNAVAILABLE")


def test_oldest_backups_make_room_for_the_node_and_the_latest_always_stays(folder, monkeypatch):
    with StandaloneCluster(folder.parent / "cluster", 1) as cluster:
        cluster.start()
        client = cluster.client()
        old = [folder / client.backup(folder).path for _ in range(3)]
        foreign = folder / f"20200101T000000.000Z-{'ab' * 16}-1.raftkv"
        for path in (*old, foreign):
            take(path, 30 << 20)
        leave_free(folder, 113)
        for place in folder, folder / "monday":
            assert back_up(cluster.addresses, place)[0] == 1
        status, text = back_up(cluster.addresses, folder, "--keep", 8)
        assert (status, f"delete them here: {old[0].name};" in text) == (1, True), text

        # From here on, the padded files stand for backups of a store that has not shrunk.
        monkeypatch.setattr("raftkv.tools.shell.commands.backup_space._MAX_SHRINKAGE", math.inf)
        with monkeypatch.context() as patch:
            patch.setattr("raftkv.client.backup_file._Download.finish", break_off)
            assert "the leader has stopped" in back_up(cluster.addresses, folder, "--keep", 8)[1]
        assert all(path.exists() for path in old)
        status, text = back_up(cluster.addresses, folder, "--keep", 8)
        assert (status, [path.exists() for path in (*old, foreign)]) == (0, [False, True, True, True]), text
        assert f"deleted {old[0]} early" in text

        old[1].unlink()
        take(max(before := {*folder.iterdir()}), 30 << 20)
        leave_free(folder, 83)  # enough only without the latest
        status, text = back_up(cluster.addresses, folder, "--keep", 8, "--metrics", folder / "m.prom")
        assert (status, {*folder.iterdir()}) == (1, before)
        assert "room to work" in text
        assert b"backups" in run_main(main, *cluster.addresses, "DOCTOR").out

        status, text = back_up(cluster.addresses, folder, "--keep", 1)
        assert (status, "early" in text, before & {*folder.iterdir()}) == (0, False, {foreign})
        take(max(folder.iterdir()), 110 << 20)  # its space would come too late
        assert "room to work" in back_up(cluster.addresses, folder, "--keep", 1)[1]
        client.set("key", "value")


def test_disk_without_a_node_may_be_filled_unless_a_local_member_is_down(folder):
    leave_free(folder, 20)
    with RaftCluster(1) as cluster:
        assert back_up(cluster.addresses, folder)[0] == 0
        cluster.client().add_member(2, down := free_addresses(1)[0])
        status, text = back_up(cluster.addresses, folder)
        assert status == 1
        assert f"the node at {down}" in text
