"""How the file of a snapshot is written. Its use is tested in test_interface.py and test_storage.py."""

import errno
import os

import pytest

from raftkv.core.storage.interface import StorageError
from raftkv.core.storage.storage import Storage
from tests.support.long_tests import slow_test
from tests.support.loop_disks import loop_disk
from tests.support.memory_disk import MemoryDisk
from tests.support.storages import append, entries, open_storage


@pytest.mark.parametrize(("at_disks_pace", "syncs"), [(True, 3), (False, 0)])
def test_write_waits_for_the_disk_only_if_asked_to(at_disks_pace, syncs):
    disk = MemoryDisk()
    writer = open_storage(disk).begin_snapshot(at_disks_pace)
    disk.operations.clear()
    for _ in range(20):
        writer.write(bytes(100 << 10))
    assert [operation for operation, _ in disk.operations].count("sync") == syncs
    writer.finish()
    assert disk.operations[-1][0] == "sync"


def write(writer, megabytes):
    for _ in range(10 * megabytes):
        writer.write(bytes(105_000))


def test_large_snapshot_leaves_space_for_the_log():
    storage = open_storage(MemoryDisk(capacity_bytes=20 << 20))
    with pytest.raises(StorageError, match="No space left on device"):
        write(storage.begin_snapshot(), megabytes=21)
    append(storage, entries(1, 3, payload=bytes(1 << 20)))


def test_small_snapshot_is_saved_on_a_nearly_full_disk():
    """Or the log, which it shortens, would fill the disk."""
    writer = open_storage(MemoryDisk(capacity_bytes=5 << 20)).begin_snapshot()
    write(writer, megabytes=2)
    writer.finish()


def test_snapshot_is_written_where_a_file_cannot_be_padded():
    def refuse_truncation(operation, path):
        if operation == "truncate":
            raise OSError(errno.ENOTSUP, "Operation not supported", path)

    disk = MemoryDisk()
    writer = open_storage(disk).begin_snapshot()
    disk.before = refuse_truncation
    write(writer, megabytes=2)
    writer.finish()
    assert disk.open(writer.name).size() == writer.size


@slow_test
def test_snapshot_takes_only_its_own_size_on_xfs(tmp_path):
    with (
        loop_disk(tmp_path / "disk", "xfs") as disk,
        Storage(disk.path / "node", member_id=1, members={1: "127.0.0.1:1"}) as storage,
    ):
        free, _ = storage.space()
        writer = storage.begin_snapshot()
        for _ in range(70):
            write(writer, megabytes=1)
            assert free - storage.space()[0] < writer.size + (2 << 20)
        writer.finish()
        assert os.path.getsize(writer.name) == writer.size
        writer.discard()
