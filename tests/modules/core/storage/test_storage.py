"""The order in which `Storage` writes, and what it does after errors."""

import errno
import random
from dataclasses import replace

import pytest

from raftkv.core.raft.types import HardState
from raftkv.core.storage.interface import StorageError
from raftkv.core.storage.segment_format import HEADER_BYTES
from tests.support.memory_disk import MemoryDisk
from tests.support.storages import (
    DIRECTORY,
    LOG,
    Crash,
    append,
    assert_refused,
    compact,
    content_of,
    entries,
    entry,
    fail_on,
    fail_once_on,
    log_of,
    open_storage,
    remove_leftovers,
    reopen_storage,
    save_snapshot,
)

SEGMENT_BYTES = HEADER_BYTES + 200


# ---- the order of the writes -----------------------------------------------------------------------------------------


def test_hard_state_is_durable_before_the_entries_are_written():
    disk = MemoryDisk()
    storage = open_storage(disk)
    disk.operations.clear()
    storage.persist(HardState(1), entries(1, 3), 0)
    temporary = f"{DIRECTORY}/metadata.tmp"
    assert disk.operations == [
        ("create", temporary),
        ("write", temporary),
        ("sync", temporary),
        ("close", temporary),
        ("replace", f"{DIRECTORY}/metadata"),
        ("sync_directory", DIRECTORY),
        ("open", f"{DIRECTORY}/metadata"),
        ("close", f"{DIRECTORY}/metadata"),
        ("write", LOG),
        ("sync", LOG),
    ]


def test_snapshot_can_be_started_by_another_thread_during_a_write():
    disk = MemoryDisk()
    storage = open_storage(disk)
    started = []

    def before(operation, path):
        if operation == "sync" and not started:
            started.append(storage.begin_snapshot())

    disk.before = before
    append(storage, entries(1, 1))
    started[0].write(b"x")
    started[0].finish()
    assert storage.last_index() == 1


@pytest.mark.parametrize("size", [2**16 - 1, 2**16, 2**22 + 1])
def test_entry_of_any_size_is_stored(size):
    disk = MemoryDisk()
    storage = open_storage(disk, segment_bytes=2**16, cache_bytes=2**20)
    log = [entry(1), entry(2, payload=random.Random(size).randbytes(size)), entry(3), entry(4, payload=bytes(size))]
    append(storage, log[:2], log[2:])
    for _ in range(2):
        assert log_of(storage) == log
        assert storage.entries(2, 4, size) == log[1:2]
        disk.lose_power()
        storage = open_storage(disk, segment_bytes=2**16, cache_bytes=0)


# ---- errors ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("operation", "path"), [("write", LOG), ("sync", LOG), ("replace", f"{DIRECTORY}/metadata")])
def test_failed_write_makes_all_later_calls_fail(operation, path):
    """The disk is not even asked again: a second sync could report success although the data are lost."""
    disk = MemoryDisk()
    storage = open_storage(disk)
    append(storage, entries(1, 3), commit_index=2)
    fail_once_on(disk, operation, path, errno.EIO)
    with pytest.raises(StorageError, match=rf"^{path}: Input/output error; check the disk [^\n]*$"):
        storage.persist(HardState(2), entries(4, 5, term=2), 3)
    disk.operations.clear()
    for call in (
        lambda: storage.persist(HardState(3), [], 3),
        lambda: storage.persist(None, [], 3),
        lambda: storage.entries(1, 3, 1000),
        lambda: storage.replay(),
        lambda: storage.change_identity(replace(storage.identity, cluster_id=b"c" * 16)),
        lambda: storage.begin_snapshot(),
    ):
        with pytest.raises(StorageError, match="/node: an earlier write failed; start the node again"):
            call()
    assert disk.operations == []


def test_any_other_exception_in_a_write_makes_later_calls_fail_too():
    disk = MemoryDisk()
    storage = open_storage(disk)

    def crash(operation, path):
        raise Crash

    disk.before = crash
    with pytest.raises(Crash):
        storage.persist(HardState(1), [], 0)
    disk.before = MemoryDisk().before
    with pytest.raises(StorageError, match="an earlier write failed"):
        storage.persist(HardState(1), [], 0)


def test_start_on_a_full_disk_is_refused_and_does_no_harm():
    disk = MemoryDisk()
    append(open_storage(disk), entries(1, 9))
    disk.crash_process()
    disk.capacity_bytes = 0
    for _ in range(2):
        with pytest.raises(StorageError, match="No space left on device; free some space"):
            open_storage(disk)
    disk.capacity_bytes = None
    assert log_of(open_storage(disk)) == entries(1, 9)


def test_node_starts_again_after_its_unfinished_snapshot_has_filled_the_disk():
    disk = MemoryDisk()
    storage = open_storage(disk)
    append(storage, entries(1, 9))
    disk.capacity_bytes = 10_000
    with pytest.raises(StorageError, match="No space left on device"):
        storage.begin_snapshot().write(bytes(10_000))
    assert log_of(reopen_storage(disk)) == entries(1, 9)


def test_failed_read_is_an_error_and_not_a_shorter_result():
    disk = MemoryDisk()
    storage = open_storage(disk, cache_bytes=0, segment_bytes=1)
    append(storage, entries(1, 3), entries(4, 6), commit_index=6)
    disk.before = fail_on("read", "log-3", errno.EIO)
    for first in (1, 4, 5):
        with pytest.raises(StorageError, match="log-3: Input/output error"):
            storage.entries(first, 6, 10**6)
    with pytest.raises(StorageError, match="log-3: Input/output error"):
        list(storage.replay())
    assert storage.entries(1, 3, 10**6) == entries(1, 3)


@pytest.mark.parametrize("offset", [-1, 3, 30])
def test_entry_that_was_damaged_since_the_start_is_an_error(offset):
    disk = MemoryDisk()
    append(open_storage(disk), entries(1, 3), entries(4, 6))
    second = disk.content(LOG).index(b"\xf5RKV", 100)
    storage = reopen_storage(disk, cache_bytes=0)
    damaged = bytearray(disk.content(LOG))
    damaged[offset if offset < 0 else second + offset] ^= 1
    disk.corrupt(LOG, bytes(damaged))
    assert storage.entries(1, 3, 10**6) == entries(1, 3)
    for first in (1, 4, 6):
        with pytest.raises(StorageError, match=f"log-1: damaged at byte {second}: entry {max(first, 4)} can't be read"):
            storage.entries(first, 6, 10**6)


# ---- saving a snapshot -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("operation", ["create", "write", "sync"])
def test_failed_save_of_a_snapshot_has_no_consequence(operation):
    disk = MemoryDisk()
    storage = open_storage(disk, segment_bytes=SEGMENT_BYTES)
    append(storage, entries(1, 3), entries(4, 6), entries(7, 9), commit_index=7)
    compact(storage, 3, b"an earlier one", keep_from=1)
    remove_leftovers(storage)
    names = set(disk.names(DIRECTORY))
    disk.before = fail_on(operation, "snapshot", errno.ENOSPC)
    with pytest.raises(StorageError, match="snapshot"):
        save_or_discard(storage)
    disk.before = MemoryDisk().before
    assert set(disk.names(DIRECTORY)) == names
    append(storage, entries(10, 12), commit_index=10)
    assert content_of(storage) == b"an earlier one"
    assert log_of(storage) == entries(1, 12)
    compact(storage, 9, b"at last")
    assert content_of(reopen_storage(disk, segment_bytes=SEGMENT_BYTES)) == b"at last"


def save_or_discard(storage):
    writer = storage.begin_snapshot()
    try:
        writer.write(b"the state")
        writer.finish()
    except StorageError:
        writer.discard()
        raise


def test_unfinished_and_unused_snapshots_are_deleted_at_the_next_start():
    disk = disk_with_snapshot()
    before = set(disk.names(DIRECTORY))
    storage = open_storage(disk)
    storage.begin_snapshot().write(b"half of the")
    save_snapshot(storage, b"whole, but not adopted")
    disk.lose_power()
    assert content_of(open_storage(disk)) == b"the state"
    assert set(disk.names(DIRECTORY)) == before


def compacted(disk):
    """An open storage whose old files are not deleted yet."""
    storage = open_storage(disk, segment_bytes=SEGMENT_BYTES)
    append(storage, entries(1, 3), entries(4, 6), entries(7, 9), entries(10, 12), commit_index=9)
    compact(storage, 9)
    return storage


def test_file_that_could_not_be_deleted_is_deleted_at_the_next_start():
    disk = MemoryDisk()
    storage = compacted(disk)
    disk.before = fail_on("remove", "log-1", errno.EIO)
    remove_leftovers(storage)
    assert "log-1" in disk.names(DIRECTORY)
    disk.before = MemoryDisk().before
    assert log_of(reopen_storage(disk, segment_bytes=SEGMENT_BYTES))[-1].index == 12
    assert "log-1" not in disk.names(DIRECTORY)


def test_log_gets_the_space_of_old_files_that_are_not_deleted_yet():
    disk = MemoryDisk(capacity_bytes=1 << 30)
    storage = compacted(disk)
    deletion = storage.remove_leftovers()
    next(deletion)
    append(storage, entries(13, 13))
    assert disk.content(LOG)  # with enough space, the deletion keeps its pace
    disk.capacity_bytes -= storage.space()[0]
    append(storage, entries(14, 15))
    list(deletion)
    disk.capacity_bytes = None
    assert log_of(reopen_storage(disk, segment_bytes=SEGMENT_BYTES))[-6:] == entries(10, 15)


def test_closed_storage_deletes_nothing():
    """Another process may use the directory by then."""
    disk = MemoryDisk()
    storage = compacted(disk)
    deletion, names = storage.remove_leftovers(), disk.names(DIRECTORY)
    next(deletion)
    storage.close()
    assert list(deletion) == []
    remove_leftovers(storage)
    assert disk.names(DIRECTORY) == names


# ---- damaged snapshots -----------------------------------------------------------------------------------------------


def disk_with_snapshot():
    """The log's first segments are gone, and the node is stopped."""
    disk = MemoryDisk()
    storage = open_storage(disk, segment_bytes=SEGMENT_BYTES)
    append(storage, *(entries(i, i + 2) for i in range(1, 19, 3)), commit_index=12)
    compact(storage, 12)
    remove_leftovers(storage)
    assert storage.first_index() > 1
    disk.crash_process()
    return disk


def test_missing_or_damaged_snapshot_is_refused():
    disk, path = disk_with_snapshot(), f"{DIRECTORY}/snapshot-12"
    content = disk.content(path)
    for changed in (content[:-1], content + b"x"):
        disk.overwrite(path, changed)
        assert_refused(disk, r"snapshot-12: damaged: it has \d+ bytes and should have 9")
    disk.overwrite(path, content[:-1] + b"?")
    assert_refused(disk, r"snapshot-12: damaged \(its checksum does not fit its 9 bytes\)")
    disk.delete(path)
    assert_refused(disk, "snapshot-12: No such file or directory; start the node while the other members")


def test_missing_segment_after_a_snapshot_is_refused():
    for name in disk_with_snapshot().names(DIRECTORY):
        if name.startswith("log-"):
            disk = disk_with_snapshot()
            disk.delete(f"{DIRECTORY}/{name}")
            assert_refused(disk, f"{name}: missing")


def test_log_that_ends_before_its_snapshot_is_refused():
    """The damaged last batch is no unfinished write: the state after it has been saved."""
    disk = MemoryDisk()
    storage = open_storage(disk)
    append(storage, entries(1, 9), commit_index=7)
    append(storage, entries(10, 12), commit_index=12)
    compact(storage, 12)
    disk.overwrite(LOG, disk.content(LOG)[:-1])
    assert_refused(disk, r"the snapshot ends with entry 12, which a log of entries 1..9 does not hold")


def test_metadata_of_an_earlier_term_than_the_log_are_refused():
    disk, old = MemoryDisk(), MemoryDisk()
    append(open_storage(disk), entries(1, 2, term=2), term=2)
    open_storage(old)
    disk.overwrite(f"{DIRECTORY}/metadata", old.content(f"{DIRECTORY}/metadata"))
    assert_refused(disk, "metadata: says term 0, though the log has entries of term 2")


# ---- the use of the disk ---------------------------------------------------------------------------------------------


def test_disk_usage_tells_which_files_will_free_their_space():
    capacity, size = 1 << 20, 10_000
    disk = MemoryDisk(capacity)
    storage = open_storage(disk)
    append(storage, entries(1, 3))
    compact(storage, 1, bytes(size), keep_from=1)
    reader = storage.open_snapshot()
    compact(storage, 2, bytes(size), keep_from=1)
    save_snapshot(storage, bytes(2 * size))
    usage = storage.disk_usage()
    assert usage.free + usage.used == capacity
    assert (storage.held_bytes // size, usage.obsolete, usage.unfinished // size) == (1, 0, 2)
    storage.revoke_held_snapshots()
    assert (storage.held_bytes, storage.disk_usage().obsolete // size) == (0, 1)
    reader.close()
    remove_leftovers(storage)
    assert (storage.disk_usage().free - usage.free) // size == 1
