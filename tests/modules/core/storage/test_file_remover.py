"""Obsolete files are deleted in small steps, and open snapshots stay readable."""

import errno
import os

import pytest

from raftkv.core.storage.file_remover import FileRemover
from raftkv.core.storage.interface import StorageError
from tests.support.memory_disk import MemoryDisk
from tests.support.storages import fail_on

MIB = 1 << 20
OLD, OTHER = "/node/snapshot-1", "/node/log-1"


@pytest.fixture
def disk():
    disk = MemoryDisk()
    disk.make_directory("/node")
    for path, size in ((OLD, 10 * MIB + 1), (OTHER, 100)):
        file = disk.create(path)
        file.write(0, bytes(size))
        file.close()
    return disk


@pytest.fixture
def remover(disk):
    return FileRemover(disk, 4 * MIB)


def size_of(disk, path):
    """0 if there is no such file."""
    return len(disk.files("/node").get(os.path.basename(path), b""))


def test_large_file_is_deleted_in_steps(disk, remover):
    """And nothing is opened for it: the last file descriptors are needed for the log."""
    remover.add([OLD, OTHER])
    disk.operations.clear()
    assert [(size_of(disk, OLD), size_of(disk, OTHER)) for _ in remover.remove()] == [
        (10 * MIB + 1, 100),
        (6 * MIB + 1, 100),
        (2 * MIB + 1, 100),
        (0, 100),
    ]
    assert {operation for operation, _ in disk.operations} == {"truncate", "remove"}
    assert disk.names("/node") == []
    assert list(remover.remove()) == []


def test_open_snapshot_is_deleted_without_truncation(disk, remover):
    closed, reader = remover.open_snapshot(OLD), remover.open_snapshot(OLD)
    closed.close()
    remover.add([OLD])
    for _ in remover.remove():
        assert reader.read(reader.size - 1, 10) == b"\0"
    assert disk.names("/node") == [os.path.basename(OTHER)]
    assert reader.read(reader.size - 1, 10) == b"\0"


def test_obsolete_snapshot_is_held_until_its_last_reader_closes_it(remover):
    first, second = remover.open_snapshot(OLD), remover.open_snapshot(OLD)
    assert remover.held_bytes == 0
    remover.add([OLD, OTHER])
    assert (remover.held_bytes, remover.paths) == (first.size, [OTHER])
    first.close()
    assert remover.held_bytes == second.size
    second.close()
    assert (remover.held_bytes, remover.paths) == (0, [OLD, OTHER])


def test_only_the_readers_of_obsolete_snapshots_are_revoked(remover):
    old, current = remover.open_snapshot(OLD), remover.open_snapshot(OTHER)
    remover.add([OLD])
    remover.revoke_held()
    assert (remover.held_bytes, remover.paths) == (0, [OLD])
    with pytest.raises(StorageError, match="writes need its disk space"):
        old.read(0, 1)
    old.close()
    assert current.read(0, 1) == b"\0"


def test_closed_snapshot_is_truncated(remover):
    remover.open_snapshot(OLD).close()
    remover.add([OLD])
    assert len(list(remover.remove())) == 3


@pytest.mark.parametrize("operation", ["truncate", "remove"])
def test_error_does_not_keep_other_files_from_being_deleted(disk, remover, operation):
    remover.add([OLD, OTHER])
    disk.before = fail_on(operation, OLD, errno.EIO)
    list(remover.remove())
    assert disk.names("/node") == ([os.path.basename(OLD)] if operation == "remove" else [])


def test_interrupted_deletion_is_continued(disk, remover):
    remover.add([OLD, OTHER])
    steps = remover.remove()
    next(steps)
    next(steps)
    steps.close()
    assert [size_of(disk, OLD) for _ in remover.remove()] == [6 * MIB + 1, 2 * MIB + 1, 0]
    assert disk.names("/node") == []
