"""A running storage finds damage in its files, and keeps them when they are replaced."""

import errno

import pytest

from raftkv.core.raft.types import HardState
from raftkv.core.storage.diverged import DivergedDirectory, mark_diverged, refuse_diverged
from raftkv.core.storage.interface import StorageError
from tests.support.memory_disk import MemoryDisk
from tests.support.storages import (
    DIRECTORY,
    append,
    compact,
    content_of,
    entries,
    fail_on,
    flipped,
    open_storage,
    remove_leftovers,
    reopen_storage,
)

OPTIONS = {"segment_bytes": 300, "fill_bytes": 32}
FILES = ["identity", "metadata", "snapshot-6", "log-2", "log-3"]
HARMS = {
    "flipped": lambda disk, path: disk.corrupt(path, flipped(disk.content(path), 8 * 4)),
    "end flipped": lambda disk, path: disk.corrupt(path, flipped(disk.content(path), 8 * used(disk, path) - 1)),
    "truncated": lambda disk, path: disk.corrupt(path, disk.content(path)[: used(disk, path) - 1]),
    "missing": MemoryDisk.delete,
}


def used(disk, path):
    return len(disk.content(path).rstrip(b"\0"))


@pytest.fixture
def disk():
    return MemoryDisk()


@pytest.fixture
def storage(disk):
    storage = open_storage(disk, **OPTIONS)
    append(storage, *(entries(first, first + 2) for first in range(1, 19, 3)), commit_index=18)
    compact(storage, 6)
    remove_leftovers(storage)
    return storage


def findings(storage):
    for _ in storage.damage.check_files():
        pass
    return storage.damage.confirm()


def test_intact_files_with_padding_and_large_batches_have_no_damage(storage):
    append(storage, entries(19, 19, payload=bytes(100_000)), entries(20, 20))
    assert (findings(storage), storage.has_damage) == ([], False)


@pytest.mark.parametrize("harm", HARMS)
@pytest.mark.parametrize("name", FILES)
def test_damaged_file_is_reported_once_replaced_and_kept(disk, storage, name, harm):
    HARMS[harm](disk, f"{DIRECTORY}/{name}")
    damaged = disk.files(DIRECTORY).get(name)
    [line] = findings(storage)
    assert line.startswith(f"{DIRECTORY}/{name}: ")
    assert findings(storage) == []
    is_still_open = (name, harm) == ("log-3", "missing")
    assert storage.damage.needs_snapshot == (name not in ("identity", "metadata") and not is_still_open)
    compact(storage, 18, b"a later state", keep_from=7)
    assert not storage.damage.needs_snapshot
    if damaged is not None:
        assert disk.files(f"{DIRECTORY}/damaged-1") == {name: damaged}
    restarted = reopen_storage(disk, **OPTIONS)
    assert (restarted.hard_state, restarted.last_index(), content_of(restarted)) == (HardState(1), 18, b"a later state")
    assert restarted.damage.count_folders() == (damaged is not None)


@pytest.mark.parametrize("harm", HARMS)
def test_damaged_snapshot_is_never_read_to_its_end(disk, storage, harm):
    HARMS[harm](disk, f"{DIRECTORY}/snapshot-6")
    with pytest.raises(StorageError, match="snapshot-6"):
        content_of(storage)
    with pytest.raises(StorageError, match="try again when a new snapshot has been saved"):
        storage.open_snapshot()


def test_lack_of_file_descriptors_is_no_damage(disk, storage):
    disk.before = fail_on("open", DIRECTORY, errno.EMFILE)
    assert findings(storage) == []


def test_directory_that_was_marked_as_diverged_is_refused_after_a_power_cut(disk):
    refuse_diverged(DIRECTORY, disk)
    open_storage(disk)
    refuse_diverged(DIRECTORY, disk)
    mark_diverged(DIRECTORY, "its state\ndiffers", disk)
    disk.lose_power()
    with pytest.raises(DivergedDirectory, match=r"^/node: its state differs; it may hold the only copy"):
        refuse_diverged(DIRECTORY, disk)


def test_deleted_last_segment_is_saved_again_in_the_space_that_it_frees(disk):
    storage = open_storage(disk, segment_bytes=10_000, fill_bytes=256)
    append(storage, entries(1, 3))
    path = f"{DIRECTORY}/log-1"
    freed = disk.used_bytes(path) + 100  # a real disk frees whole blocks
    disk.delete(path)
    disk.capacity_bytes = 1 << 20
    disk.capacity_bytes -= disk.space(DIRECTORY)[0] - freed
    disk.operations.clear()
    storage.damage.report_lost_files()
    storage.damage.confirm()
    changes = [operation for operation, _ in disk.operations if operation in ("close", "create")]
    assert changes[0] == "close", "a real disk frees a deleted file's space only then"
    disk.capacity_bytes = None
    append(storage, entries(4, 4))
    assert reopen_storage(disk).last_index() == 4
