"""The place for damaged files."""

import pytest

from raftkv.core.storage.interface import StorageError
from raftkv.core.storage.quarantine import MAX_FOLDERS, set_aside
from tests.support.memory_disk import MemoryDisk


def disk_with(*names):
    disk = MemoryDisk()
    disk.make_directory("/data")
    disk.sync_directory("/")
    for name in names:
        disk.overwrite(f"/data/{name}", name.encode())
    return disk


def test_files_stay_aside_after_a_power_cut():
    disk = disk_with("a", "b", "c")
    folder = set_aside(disk, "/data", ["a", "b"])
    disk.lose_power()
    assert (disk.files("/data"), disk.files(folder)) == ({"c": b"c"}, {"a": b"a", "b": b"b"})


def test_number_of_folders_is_bounded_and_nothing_is_deleted():
    names = [f"file-{number}" for number in range(MAX_FOLDERS + 1)]
    disk = disk_with(*names)
    folders = [set_aside(disk, "/data", [name]) for name in names[:-1]]
    with pytest.raises(StorageError, match="replace the disk"):
        set_aside(disk, "/data", names[-1:])
    assert [name for folder in [*folders, "/data"] for name in disk.files(folder)] == names
