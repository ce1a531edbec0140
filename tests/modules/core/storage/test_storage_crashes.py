"""A crash, an error or a full disk at any operation of a member's storage loses nothing that was acknowledged.

The next start must find the last acknowledged state, or the one that was being written, and must make durable what it
has found.
"""

import errno
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import cache, partial
from itertools import count

import pytest

from raftkv.core.raft.types import Entry, HardState
from raftkv.core.storage.interface import StorageError
from raftkv.core.storage.segment_format import HEADER_BYTES
from raftkv.core.storage.segmented_log import segment_name, segment_numbers
from tests.support.long_tests import LONG
from tests.support.memory_disk import MemoryDisk
from tests.support.storages import (
    DIRECTORY,
    LOG,
    after_each_crash,
    append,
    assert_continues,
    compact,
    content_of,
    crashes,
    entries,
    error_of,
    fail_on,
    fails,
    install,
    log_of,
    open_storage,
    remove_leftovers,
)

SEGMENT_BYTES = HEADER_BYTES + 200
"""Small, so that the log needs several segments."""
FILLS = (0, 128, 1024) if LONG else (0, 128)
"""Bytes by which a file grows: none, less than some batches, and more than most."""
EVERY = 1 if LONG else 4
"""A long run crashes at each operation."""


@dataclass
class State:
    """What a restart begins with."""

    hard_state: HardState = field(default_factory=HardState)
    cluster_id: bytes = b""
    snapshot: bytes | None = None
    log: list[Entry] = field(default_factory=list)
    """The entries after the snapshot."""

    @classmethod
    def of(cls, storage):
        after = storage.snapshot.last.index if storage.snapshot else 0
        log = [entry for entry in log_of(storage) if entry.index > after]
        return cls(storage.hard_state, storage.identity.cluster_id, content_of(storage), log)


LIFE: list[Callable] = [
    lambda storage: storage.persist(HardState(1, voted_for=1), entries(1, 3), 1),
    lambda storage: storage.change_identity(replace(storage.identity, cluster_id=b"cluster-identity")),
    lambda storage: append(storage, entries(4, 6), commit_index=4),
    lambda storage: storage.mark_committed(6),
    lambda storage: append(storage, entries(7, 9), commit_index=7),
    lambda storage: compact(storage, 7, b"the state after entry 7"),
    lambda storage: storage.persist(HardState(2, voted_for=3), [], 7),
    # These replace entries of another segment, which is dropped next.
    lambda storage: append(storage, entries(8, 12, term=2), commit_index=11),
    lambda storage: compact(storage, 11, b"after entry 11"),
    remove_leftovers,
    lambda storage: storage.persist(HardState(2, 3, 1000), entries(13, 13, 2, payload=b"x" * 700), 12),
    lambda storage: storage.persist(HardState(3), [], 12),
    lambda storage: install(storage, 20, term=3, content=b"another member's state after entry 20"),
    lambda storage: append(storage, entries(21, 25, term=3), commit_index=22),
    lambda storage: storage.mark_committed(23),
    lambda storage: install(storage, 24, term=3, content=b"a leader's snapshot, whose last entry is in the log"),
    remove_leftovers,
    lambda storage: append(storage, entries(25, 27, term=3), commit_index=27),
    lambda storage: compact(storage, 27, b"after entry 27", keep_from=25),
]


def live(disk, acknowledged, fill_bytes=0):
    """Open the directory and do all that is in LIFE. Adds the state after each step to `acknowledged`."""
    storage = open_storage(disk, segment_bytes=SEGMENT_BYTES, fill_bytes=fill_bytes)
    for step in LIFE:
        step(storage)
        acknowledged.append(State.of(storage))


@cache
def possible_states():
    """Before the first step, and after each one."""
    states = [State()]
    live(MemoryDisk(), states)
    return states


def recovered(disk, acknowledged):
    """The state that a start finds, which must not lack anything acknowledged."""
    storage = open_storage(disk, segment_bytes=SEGMENT_BYTES)
    found, states = State.of(storage), possible_states()
    done, next_one = states[len(acknowledged)], states[min(len(acknowledged) + 1, len(states) - 1)]
    # The hard state is written before the entries.
    assert found in (done, next_one, State(next_one.hard_state, done.cluster_id, done.snapshot, done.log))
    names = disk.names(DIRECTORY)
    assert sum(name.startswith("snapshot-") for name in names) == (found.snapshot is not None)
    assert not any(name.endswith(".tmp") for name in names)
    segments = segment_numbers(names)
    assert segments == [*range(storage._log.first_segment, storage._log.last_segment + 1)]
    return found


@pytest.mark.parametrize("fill_bytes", FILLS)
def test_crash_at_any_operation_loses_nothing_acknowledged(fill_bytes):
    for number in count(fill_bytes % 3, EVERY):
        disk, acknowledged = MemoryDisk(), []
        has_crashed = crashes(disk, number, partial(live, disk, acknowledged, fill_bytes))
        for copy in after_each_crash(disk, seed=number, partial_losses=4 if LONG else 1):
            recovered(copy, acknowledged)
            assert copy.unsynced() == [], "a start makes durable what it has found"
            copy.crash_process()
            assert_continues(copy, segment_bytes=SEGMENT_BYTES, fill_bytes=fill_bytes)
        if not has_crashed:
            assert number > 100
            assert acknowledged == possible_states()[1:]
            return


@pytest.mark.parametrize("fill_bytes", FILLS)
def test_error_at_any_operation_loses_nothing_acknowledged(fill_bytes):
    """A failed sync leaves data and names in the page cache, which the next sync does not write."""
    for number in count(0, EVERY):
        disk, acknowledged = MemoryDisk(), []
        open_storage(disk).close()
        has_failed = fails(disk, number, errno.EIO, partial(live, disk, acknowledged, fill_bytes))
        disk.crash_process()
        found = recovered(disk, acknowledged)
        disk.lose_power()
        assert recovered(disk, acknowledged) == found
        if not has_failed:
            assert number > 100
            return


@pytest.mark.parametrize("fill_bytes", FILLS)
def test_full_disk_loses_nothing_acknowledged(fill_bytes):
    for capacity in count(0, 7 if LONG else 101):
        disk, acknowledged = MemoryDisk(capacity), []
        error = error_of(partial(live, disk, acknowledged, fill_bytes))
        disk.crash_process()
        disk.capacity_bytes = None
        recovered(disk, acknowledged)
        if not error:
            assert capacity > 2000
            return
        assert "No space left on device; free some space, then start the node again" in error


@pytest.mark.parametrize("fill_bytes", [0, 128])
def test_crash_of_the_first_start_does_not_prevent_the_next_one(fill_bytes):
    for number in count():
        disk = MemoryDisk()
        has_crashed = crashes(disk, number, partial(open_storage, disk, fill_bytes=fill_bytes))
        for copy in after_each_crash(disk, seed=number):
            storage = open_storage(copy, incarnation=b"the second start")
            assert copy.unsynced() == []
            assert State.of(storage) == State()
            copy.lose_power()
            assert open_storage(copy).identity == storage.identity
        if not has_crashed:
            assert number > 15
            return


def test_crash_while_an_unfinished_batch_is_cut_off_does_no_harm():
    for number in count():
        disk = MemoryDisk()
        append(open_storage(disk), entries(1, 3), entries(4, 6))
        disk.overwrite(LOG, disk.content(LOG)[:-7])
        disk.crash_process()
        has_crashed = crashes(disk, number, partial(open_storage, disk))
        for copy in after_each_crash(disk, seed=number):
            assert log_of(open_storage(copy)) == entries(1, 3)
            copy.crash_process()
            assert_continues(copy)
        if not has_crashed:
            assert number > 10
            return


# ---- a segment whose creation failed ---------------------------------------------------------------------------------


def disk_with_a_failed_segment():
    """It has entries 1 to 3. The directory shows the new segment, but its name is not on the disk, and no later sync of
    the directory will write it."""
    disk = MemoryDisk()
    storage = open_storage(disk, segment_bytes=1)
    append(storage, *(entries(index, index) for index in (1, 2, 3)))
    disk.before = fail_on("sync_directory", DIRECTORY, errno.EIO)
    with pytest.raises(StorageError):
        append(storage, entries(4, 4))
    disk.before = MemoryDisk().before
    disk.crash_process()
    return disk, f"{DIRECTORY}/{segment_name(max(segment_numbers(disk.names(DIRECTORY))))}"


def test_two_crashes_after_a_segment_could_not_be_created_lose_nothing():
    for number in count():
        disk, _ = disk_with_a_failed_segment()
        has_crashed = crashes(disk, number, partial(open_storage, disk, segment_bytes=1))
        disk.lose_power()
        assert log_of(open_storage(disk, segment_bytes=1)) == entries(1, 3)
        if not has_crashed:
            assert number > 10
            return


def test_segment_is_required_once_it_was_created_again():
    disk, path = disk_with_a_failed_segment()
    open_storage(disk, segment_bytes=1).close()
    disk.delete(path)
    with pytest.raises(StorageError, match="missing"):
        open_storage(disk, segment_bytes=1)
