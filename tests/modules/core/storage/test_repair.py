"""Any damage of a directory is reported as such, and `DataDirectory.clear` makes space for the repair."""

from contextlib import suppress
from itertools import count

import pytest

from raftkv.core.raft.types import HardState
from raftkv.core.storage.data_directory import DataDirectory
from raftkv.core.storage.interface import Damaged, StorageError
from raftkv.core.storage.quarantine import MAX_FOLDERS, is_quarantine
from tests.support.long_tests import LONG, slow_test
from tests.support.memory_disk import MemoryDisk
from tests.support.storages import (
    DIRECTORY,
    INCARNATION,
    after_each_crash,
    append,
    compact,
    content_of,
    crashes,
    damage_of,
    entries,
    flipped,
    log_of,
    open_storage,
    remove_leftovers,
    reopen_storage,
)

OPTIONS = {"segment_bytes": 300, "fill_bytes": 32}
NEEDED = ["identity", "metadata", "snapshot-6", "log-2", "log-3"]
NEW = b"a new directory!"


def use(disk):
    """Let a member run on the disk until it has a file of each kind."""
    storage = open_storage(disk, **OPTIONS)
    append(storage, *(entries(first, first + 2) for first in range(1, 19, 3)), commit_index=6)
    storage.mark_committed(17)
    compact(storage, 6)
    remove_leftovers(storage)
    storage.close()
    reopen_storage(disk, **OPTIONS).close()
    assert disk.files(DIRECTORY).keys() == {*NEEDED, "committed", "lock"}
    return disk


def data_files(disk):
    return {name: data for name, data in disk.files(DIRECTORY).items() if name != "lock"}


def folders(disk):
    return [f"{DIRECTORY}/{name}" for name in sorted(filter(is_quarantine, disk.names(DIRECTORY)))]


def start(disk):
    """As a node starts whose cluster has a leader."""
    with suppress(Damaged):
        return open_storage(disk, incarnation=NEW, **OPTIONS)
    DataDirectory(DIRECTORY, disk).clear()
    return open_storage(disk, incarnation=NEW, **OPTIONS)


# ---- what is damage --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", NEEDED)
def test_missing_file_is_damage(name):
    disk = use(MemoryDisk())
    disk.delete(f"{DIRECTORY}/{name}")
    assert name in damage_of(disk)


@pytest.mark.parametrize("name", [*NEEDED, "committed"])
def test_flipped_bit_or_truncation_of_any_file_is_damage_or_loses_nothing(name):
    disk, path = use(MemoryDisk()), f"{DIRECTORY}/{name}"
    whole = disk.content(path)
    changed = [flipped(whole, bit) for bit in range(0, 8 * len(whole), 1 if LONG else 67)]
    for data in (*changed, *(whole[:length] for length in range(0, len(whole), 1 if LONG else 11))):
        copy = disk.fork()
        copy.overwrite(path, data)
        with suppress(Damaged):
            storage = open_storage(copy, **OPTIONS)
            assert (storage.hard_state, content_of(storage)) == (HardState(1), b"the state")
            assert (log_of(storage), storage.identity.incarnation) == (entries(7, 18), INCARNATION)


def test_readable_segments_name_the_directory_that_has_lost_its_identity():
    disk = use(MemoryDisk())
    disk.delete(f"{DIRECTORY}/identity")
    disk.overwrite(f"{DIRECTORY}/log-2", b"nonsense")
    assert DataDirectory(DIRECTORY, disk).incarnations() == {INCARNATION}


# ---- clearing --------------------------------------------------------------------------------------------------------


def test_cleared_directory_begins_anew_and_keeps_the_old_files():
    disk = use(MemoryDisk())
    disk.overwrite(f"{DIRECTORY}/new-snapshot-1.tmp", b"unfinished")
    before = data_files(disk)
    folder = DataDirectory(DIRECTORY, disk).clear()
    disk.lose_power()
    storage = open_storage(disk, incarnation=NEW)
    assert (storage.identity.incarnation, storage.hard_state, storage.last_index()) == (NEW, HardState(), 0)
    assert disk.files(folder) == before


def test_files_of_other_programs_are_not_moved():
    disk = use(MemoryDisk())
    disk.overwrite(f"{DIRECTORY}/thesis.tex", b"...")
    DataDirectory(DIRECTORY, disk).clear()
    assert data_files(disk) == {"thesis.tex": b"..."}


def test_directory_of_a_running_node_is_not_cleared():
    disk = use(MemoryDisk())
    open_storage(disk)
    with pytest.raises(StorageError):
        DataDirectory(DIRECTORY, disk).clear()
    assert folders(disk) == []


@pytest.mark.parametrize("lost", NEEDED)
def test_each_repair_has_a_folder_of_its_own_until_there_are_too_many(lost):
    disk = MemoryDisk()
    for repairs in range(MAX_FOLDERS + 1):
        use(disk).delete(f"{DIRECTORY}/{lost}")
        assert len(folders(disk)) == repairs
        before = data_files(disk)
        if repairs < MAX_FOLDERS:
            assert disk.files(DataDirectory(DIRECTORY, disk).clear()) == before
    with pytest.raises(StorageError, match="damaged again, after 3 repairs"):
        DataDirectory(DIRECTORY, disk).clear()
    assert data_files(disk) == before


@pytest.mark.parametrize("lost", NEEDED)
@slow_test
def test_crash_at_any_step_of_the_last_possible_repair_needs_no_operator(lost):
    damaged = MemoryDisk()
    for _ in range(MAX_FOLDERS - 1):
        DataDirectory(DIRECTORY, use(damaged)).clear()
    use(damaged).delete(f"{DIRECTORY}/{lost}")
    before = data_files(damaged)
    for number in count():
        disk = damaged.fork()
        has_crashed = crashes(disk, number, lambda disk=disk: start(disk))
        for copy in after_each_crash(disk, seed=number, partial_losses=4 if LONG else 1):
            storage = start(copy)
            assert (storage.identity.incarnation, storage.hard_state, storage.last_index()) == (NEW, HardState(), 0)
            assert copy.files(folders(copy)[-1]) == before
        if not has_crashed:
            assert number > 30
            return


def test_crash_never_leaves_a_damaged_directory_that_seems_intact():
    """Only the commit mark shows this damage, so it must not be the first file to go."""
    damaged = MemoryDisk()
    storage = open_storage(damaged)
    empty = damaged.content(f"{DIRECTORY}/log-1")
    append(storage, entries(1, 3))
    storage.mark_committed(3)
    reopen_storage(damaged).close()
    damaged.overwrite(f"{DIRECTORY}/log-1", empty)
    for number in range(15):
        disk = damaged.fork()
        crashes(disk, number, DataDirectory(DIRECTORY, disk).clear)
        for copy in after_each_crash(disk, seed=number):
            assert start(copy).identity.incarnation == NEW
