"""The file `committed`: a restart knows what was committed, and notices if the log has lost it."""

import errno

import pytest

from raftkv.core.raft.types import HardState
from raftkv.core.storage.interface import StorageError
from tests.support.memory_disk import MemoryDisk
from tests.support.storages import (
    DIRECTORY,
    LOG,
    append,
    damage_of,
    entries,
    fail_once_on,
    flipped,
    install,
    log_of,
    open_storage,
    reopen_storage,
)

MARK = f"{DIRECTORY}/committed"


def marked(**options):
    """A disk whose log has the entries 1..6 and says that 3 are committed, with a mark at 5; and its log before the
    last batch."""
    disk = MemoryDisk()
    storage = open_storage(disk, **options)
    append(storage, entries(1, 3))
    earlier = disk.content(LOG)
    append(storage, entries(4, 6), commit_index=3)
    storage.mark_committed(5)
    return disk, earlier


def test_restart_replays_the_entries_up_to_the_mark():
    disk, _ = marked()
    assert list(reopen_storage(disk).replay()) == entries(1, 5)


def test_power_cut_loses_only_a_mark_that_no_start_has_seen():
    disk, _ = marked()
    unseen = disk.fork()
    unseen.lose_power()
    assert open_storage(unseen).commit_index == 3
    reopen_storage(disk)
    disk.lose_power()
    assert open_storage(disk).commit_index == 5


def test_mark_costs_one_write_and_none_if_the_log_has_the_commit_index():
    disk = MemoryDisk()
    storage = open_storage(disk)
    append(storage, entries(1, 3), commit_index=2)
    disk.operations.clear()
    storage.mark_committed(2)
    storage.mark_committed(3)
    assert disk.operations == [("write", MARK)]


def test_log_that_has_lost_a_marked_entry_is_damaged():
    disk, earlier = marked(fill_bytes=256)
    disk.overwrite(LOG, earlier)
    assert damage_of(disk).startswith(f"{LOG}: the log has lost entry 5 of term 1, which was committed; ")


def test_log_that_has_a_replaced_entry_in_the_place_of_the_marked_one_is_damaged():
    """Otherwise the member would apply entries that were never committed."""
    disk = MemoryDisk()
    storage = open_storage(disk, fill_bytes=256)
    append(storage, entries(1, 6), commit_index=3)
    earlier = disk.content(LOG)
    append(storage, entries(4, 5, term=2), term=2)
    storage.mark_committed(5)
    intact = disk.fork()
    assert open_storage(intact).commit_index == 5
    disk.overwrite(LOG, earlier)
    assert "the log has lost entry 5 of term 2" in damage_of(disk)


def test_mark_before_a_snapshot_is_no_damage():
    disk, _ = marked()
    storage = reopen_storage(disk)
    storage.persist(HardState(2), [], 5)
    install(storage, 20, term=2)
    assert reopen_storage(disk).commit_index == 20


def test_invalid_or_missing_mark_is_ignored():
    disk, _ = marked()
    mark, other = disk.content(MARK), marked(incarnation=b"o" * 16)[0].content(MARK)
    changed = [flipped(mark, bit) for bit in range(8 * len(mark))]
    for data in (*changed, *(mark[:length] for length in range(len(mark))), mark + b"\0", other):
        disk.overwrite(MARK, data)
        assert reopen_storage(disk).commit_index == 3, data
    disk.delete(MARK)
    storage = reopen_storage(disk)
    assert (storage.commit_index, log_of(storage)) == (3, entries(1, 6))


def test_failed_write_of_the_mark_stops_the_storage():
    disk, _ = marked()
    storage = reopen_storage(disk)
    fail_once_on(disk, "write", MARK, errno.EIO)
    with pytest.raises(StorageError, match=f"^{MARK}: Input/output error"):
        storage.mark_committed(6)
    with pytest.raises(StorageError, match="an earlier write failed"):
        append(storage, entries(7, 7))
