"""All members lose their power at the same moment, on real file systems."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count
from threading import Event

import pytest

from raftkv import Error
from tests.support.hung_disks import node_with_hanging_disk
from tests.support.long_tests import LONG, slow_test
from tests.support.loop_disks import LoopDisk, NotOurDisk, loop_disk
from tests.support.processes import wait_until
from tests.support.settings import FAIRLY_STEADY
from tests.support.standalone import NODE, StandaloneCluster

pytestmark = slow_test

SMALL_FILES = {"SEGMENT_BYTES": 32 << 10, "SNAPSHOT_LOG_BYTES": 64 << 10, "KEPT_LOG_BYTES": 32 << 10}
"""The cut then also meets new segments, snapshots and deletions."""
WITHOUT_SYNCS = "-c", f"import os; os.fsync = os.fdatasync = lambda descriptor: None; {NODE[1]}"
WRITERS = 4


@pytest.fixture(params=["ext4", "xfs"])
def disk(request, tmp_path):
    with loop_disk(tmp_path / "disk", request.param) as disk:
        yield disk


@contextmanager
def cluster_on(disk, directory, size, settings, program=NODE):
    with StandaloneCluster(directory, size, {**FAIRLY_STEADY, **settings}) as cluster:
        cluster.program = program
        for node in cluster.nodes:
            node.data_dir = disk.path / node.data_dir.name
        cluster.start()
        yield cluster


def write_until_power_cut(cluster, disk, prefix):
    """Returns the acknowledged writes. The disk is mounted again, and no node runs."""
    acknowledged, is_over = {}, Event()

    def write(first):
        for number in count(first, WRITERS):
            if is_over.is_set():
                return
            with suppress(Error):
                key = f"{prefix}/{number}"
                client.set(key, value := key.encode() * (number % 300))
                acknowledged[key] = value

    with cluster.client(timeout=2) as client, ThreadPoolExecutor(WRITERS) as threads:
        writers = [threads.submit(write, first) for first in range(WRITERS)]
        try:
            wait_until(lambda: len(acknowledged) >= 300, "writes are acknowledged", 120)
            assert not any(writer.done() for writer in writers)
            disk.cut_power()
        finally:
            is_over.set()
        cluster.kill()
    disk.restore_power()
    return acknowledged


def lost(cluster, written):
    with cluster.client(timeout=60) as client:
        return [key for key, value in written.items() if client.get(key) != value]


@pytest.mark.parametrize("program", [NODE, node_with_hanging_disk(sync_s=0.005)], ids=["local disk", "network disk"])
def test_power_cut_loses_no_acknowledged_write_and_needs_no_repair(disk, tmp_path, program):
    with cluster_on(disk, tmp_path, 3, SMALL_FILES, program) as cluster:
        written = {}
        for cut in range(10 if LONG else 1):
            written |= write_until_power_cut(cluster, disk, cut)
            cluster.start()
            assert lost(cluster, written) == []
        cluster.wait_caught_up(60)
        assert [*disk.path.glob("*/snapshot-*")]
        assert not [*disk.path.glob("*/damaged-*")]


def test_same_cut_loses_writes_of_a_node_that_does_not_sync(disk, tmp_path):
    """This shows that the cut is real. The node may refuse what is left, so the test looks at its files."""
    with cluster_on(disk, tmp_path, 1, {}) as cluster:
        cluster.client(timeout=60).set("synced/key", "")
        cluster.kill()
        cluster.program = WITHOUT_SYNCS
        cluster.start()
        written = write_until_power_cut(cluster, disk, "unsynced")
        left = b"".join(file.read_bytes() for file in cluster[1].data_dir.iterdir())
        assert b"synced/key" in left
        assert any(key.encode() not in left for key in written)


def test_no_other_file_system_is_shut_down(tmp_path, monkeypatch):
    with loop_disk(tmp_path / "outer") as outer, loop_disk(tmp_path / "other") as other:
        monkeypatch.setattr("fcntl.ioctl", lambda *_: pytest.fail("the check has let it through"))
        unmounted = LoopDisk(outer.path)
        unmounted.image.touch()
        unmounted.path.mkdir()
        with pytest.raises(NotOurDisk, match="no mounted loop device"):
            unmounted.cut_power()
        unmounted.path = other.path
        with pytest.raises(NotOurDisk, match="not the mount of"):
            unmounted.cut_power()
