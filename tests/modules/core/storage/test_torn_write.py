"""A padded log tells damage from a crash: lost data are never cut off silently, and a power cut is never damage."""

import errno
from contextlib import closing
from functools import partial
from itertools import combinations, count

import pytest

from raftkv.core.storage import Storage
from raftkv.core.storage.interface import StorageError
from raftkv.core.storage.segment_format import FRAME_BYTES, HEADER_BYTES
from tests.support.long_tests import LONG, slow_variants
from tests.support.memory_disk import SECTOR_BYTES, MemoryDisk
from tests.support.storages import (
    DIRECTORY,
    LOG,
    after_each_crash,
    append,
    assert_continues,
    crashes,
    damage_of,
    entries,
    entry,
    error_of,
    fail_once_on,
    fails,
    flipped,
    log_of,
    open_storage,
    reopen_storage,
)

FILL_BYTES = 256
PADDED = {"fill_bytes": FILL_BYTES}
PADDING_BYTES = 16 * FILL_BYTES
OVERHEAD = FRAME_BYTES + 21
"""The bytes of a batch of one entry, without the payload."""
VALUES = {
    "text": b"x" * 1100,
    "zeros": bytes(1100),
    "zeros in the middle": b"text" + bytes(1100) + b"text",
    "short": b"text",
}
STARTS = range(SECTOR_BYTES, 2 * SECTOR_BYTES) if LONG else (512, 700, 1024 - FRAME_BYTES, 1024 - 40, 1024 - 7, 1023)
"""Offsets of the last batch: its header is within a sector, ends with it, or has only some bytes in one of two."""


def log_with(value, start=700):
    """A stopped node's disk with two batches, of which the second begins at `start` and has this value; their entries;
    and the offset of their end."""
    disk = MemoryDisk()
    log = [entry(1, payload=b"x" * (start - HEADER_BYTES - OVERHEAD)), entry(2, payload=value)]
    append(open_storage(disk, **PADDED), log[:1], log[1:])
    disk.crash_process()
    return disk, log, start + OVERHEAD + len(value)


def without_sectors(data, start, sectors):
    """The file as it is if the batch at `start` has not reached the sectors at these offsets."""
    changed = bytearray(data)
    for sector in sectors:
        first, end = max(sector, start), sector + SECTOR_BYTES
        changed[first:end] = bytes(end - first)
    return bytes(changed)


def sectors_of(start, end):
    return range(start - start % SECTOR_BYTES, end, SECTOR_BYTES)


def crashed_disks(disk, run):
    """Copies of the disk after each kind of crash at each step of `run(disk)`, and after its end."""
    for number in count():
        copy = disk.fork()
        has_crashed = crashes(copy, number, partial(run, copy))
        yield from after_each_crash(copy, seed=number, partial_losses=12 if LONG else 3)
        if not has_crashed:
            return


# ---- damage ----------------------------------------------------------------------------------------------------------


@slow_variants
@pytest.mark.parametrize("value", VALUES.values(), ids=VALUES)
def test_each_flipped_bit_of_the_last_batch_is_damage(value):
    """A quick run flips all bits of the header and the table, and of the value's two ends, and some in between."""
    disk, _, end = log_with(value)
    whole, bits = disk.content(LOG), range(8 * 700, 8 * end)
    for bit in bits if LONG else {*bits[: 8 * OVERHEAD + 8], *bits[::61], *bits[-8:]}:
        disk.overwrite(LOG, flipped(whole, bit))
        assert "damaged at byte 700: batch 2 was written whole" in damage_of(disk, **PADDED), bit


def test_flipped_bit_is_damage_wherever_the_batch_begins():
    for start in STARTS:
        disk, _, end = log_with(VALUES["zeros"], start)
        whole = disk.content(LOG)
        for offset in (start, start + 5, start + FRAME_BYTES - 1, start + FRAME_BYTES, end - 1):
            disk.overwrite(LOG, flipped(whole, 8 * offset))
            assert f"damaged at byte {start}: " in damage_of(disk, **PADDED), (start, offset)


def test_sector_of_other_bytes_in_the_last_batch_is_damage():
    disk, _, _ = log_with(VALUES["text"])
    whole = disk.content(LOG)
    disk.overwrite(LOG, whole[:1024] + b"y" * SECTOR_BYTES + whole[1024 + SECTOR_BYTES :])
    assert "batch 2 was written whole" in damage_of(disk, **PADDED)


def test_flip_that_leaves_a_sector_of_zeros_is_found_by_the_commit_mark():
    """The bytes are those of an interrupted write, so the log alone can't tell."""
    disk, _, end = log_with(b"x" * (1024 - 700 - OVERHEAD) + b"\1")
    open_storage(disk, **PADDED).mark_committed(2)
    disk.overwrite(LOG, flipped(disk.content(LOG), 8 * (end - 1)))
    assert "the log has lost entry 2 of term 1" in damage_of(disk, **PADDED)


@pytest.mark.parametrize("value", VALUES.values(), ids=VALUES)
def test_each_truncation_that_loses_a_batch_is_damage(value):
    disk, log, end = log_with(value)
    whole = disk.content(LOG)
    edges = {edge + more for edge in (HEADER_BYTES, 700) for more in (-1, 0, 1, FRAME_BYTES - 1, FRAME_BYTES)}
    for length in {*range(0, end, 1 if LONG else 13), *edges, end - 1}:
        disk.overwrite(LOG, whole[:length])
        what = f"the file has lost its end, and has only {length} bytes" if length >= HEADER_BYTES else "at byte 0"
        assert what in damage_of(disk, **PADDED)
    disk.overwrite(LOG, whole[: end + FRAME_BYTES])
    assert log_of(open_storage(disk, **PADDED)) == log


def test_truncation_is_damage_after_a_crash_at_any_step_of_a_start():
    disk, _, _ = log_with(b"text")
    for copy in crashed_disks(disk, partial(open_storage, **PADDED)):
        copy.overwrite(LOG, copy.content(LOG)[:700])
        assert "the file has lost its end" in damage_of(copy, **PADDED)


@pytest.mark.parametrize("segment_bytes", [HEADER_BYTES + 1, 10**6], ids=["new segment", "same segment"])
def test_log_of_an_earlier_version_is_padded_from_the_first_start_on(segment_bytes):
    disk = MemoryDisk()
    append(open_storage(disk), entries(1, 3))
    append(reopen_storage(disk, segment_bytes=segment_bytes, **PADDED), entries(4, 6))
    path = f"{DIRECTORY}/{max(name for name in disk.names(DIRECTORY) if name.startswith('log-'))}"
    disk.lose_power()
    disk.overwrite(path, disk.content(path).rstrip(b"\0")[:-1])
    assert "the file has lost its end" in damage_of(disk, **PADDED)


# ---- crashes ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("value", VALUES.values(), ids=VALUES)
def test_batch_that_lacks_any_subset_of_its_sectors_is_cut_off(value):
    for start in STARTS:
        disk, log, end = log_with(value, start)
        whole, sectors = disk.content(LOG), sectors_of(start, end)
        for lost in (some for size in range(len(sectors)) for some in combinations(sectors, size + 1)):
            copy, data = disk.fork(), without_sectors(whole, start, lost)
            copy.overwrite(LOG, data)
            assert log_of(open_storage(copy, **PADDED)) == (log if data == whole else log[:1]), (start, lost)
            copy.lose_power()
            assert_continues(copy, **PADDED)


def test_lost_sector_that_had_a_single_bit_is_not_taken_for_a_flipped_bit():
    disk, log, _ = log_with(bytes(500) + b"\1" + bytes(500))
    disk.overwrite(LOG, without_sectors(disk.content(LOG), 700, [1024]))
    assert log_of(open_storage(disk, **PADDED)) == log[:1]


def test_file_without_padding_that_ends_within_a_header_is_an_interrupted_write():
    """Earlier versions left this when the disk was full."""
    disk = MemoryDisk()
    storage = open_storage(disk)
    append(storage, entries(1, 1))
    end = len(disk.content(LOG))
    append(storage, entries(2, 2))
    disk.overwrite(LOG, disk.content(LOG)[: end + 10])
    assert log_of(reopen_storage(disk, **PADDED)) == entries(1, 1)


@slow_variants
@pytest.mark.parametrize("lost", [512, 1024, 1536])
def test_crash_at_any_step_of_a_start_after_a_torn_write_is_no_damage(lost):
    disk, log, _ = log_with(VALUES["text"])
    disk.overwrite(LOG, without_sectors(disk.content(LOG), 700, [lost]))
    for copy in crashed_disks(disk, partial(open_storage, **PADDED)):
        assert log_of(open_storage(copy, **PADDED)) == log[:1]
        copy.lose_power()
        assert_continues(copy, **PADDED)


@pytest.mark.parametrize("log", [[], entries(1, 3)], ids=["empty", "with entries"])
def test_crash_at_any_step_of_the_first_padding_of_an_old_log_is_no_damage(log):
    disk = MemoryDisk()
    append(open_storage(disk), log)
    for copy in crashed_disks(disk, partial(open_storage, **PADDED)):
        assert log_of(open_storage(copy, **PADDED)) == log


def _append_value(value, disk):
    append(open_storage(disk, **PADDED), [entry(3, payload=value)])


@slow_variants
@pytest.mark.parametrize("free_bytes", [FRAME_BYTES, FRAME_BYTES - 1, 0, -1, -5000])
def test_crash_at_any_step_of_a_batch_at_the_end_of_the_padding_is_no_damage(free_bytes):
    """`free_bytes`: the bytes of the padding that the batch leaves."""
    disk, log, end = log_with(b"text")
    value = b"x" * (PADDING_BYTES - free_bytes - end - OVERHEAD)
    for copy in crashed_disks(disk, partial(_append_value, value)):
        assert log_of(open_storage(copy, **PADDED)) in (log, [*log, entry(3, payload=value)])


def test_error_at_any_step_of_the_padding_is_no_damage():
    """After a failed sync the file shows a length that it will not have after a power cut."""
    for number in count():
        disk, log, _ = log_with(b"text")
        has_failed = fails(disk, number, errno.EIO, partial(_append_value, b"x" * 5000, disk))
        storage = reopen_storage(disk, **PADDED)
        last = storage.last_index()
        fail_once_on(disk, "sync", LOG, errno.EIO)
        with pytest.raises(StorageError):
            append(storage, [entry(last + 1, payload=b"y" * 4000)])
        disk.lose_power()
        assert log_of(open_storage(disk, **PADDED))[:2] == log
        if not has_failed:
            return


def test_batch_for_which_the_disk_has_no_space_is_no_damage():
    """Padding takes no space, so the disk may become full within it."""
    for free_bytes in range(0, 3000, 50 if LONG else 250):
        disk, log, _ = log_with(b"text")
        storage = open_storage(disk, **PADDED)
        disk.capacity_bytes = free_bytes + sum(disk.used_bytes(f"{DIRECTORY}/{name}") for name in disk.names(DIRECTORY))
        assert "No space left" in error_of(partial(append, storage, [entry(3, payload=b"x" * 3200)]))
        disk.capacity_bytes = None
        assert log_of(reopen_storage(disk, **PADDED)) == log


def test_padding_is_durable_before_the_batch_that_needs_it():
    disk, _, _ = log_with(b"text")
    storage = open_storage(disk, **PADDED)
    disk.operations.clear()
    append(storage, [entry(3, payload=b"x" * PADDING_BYTES)], entries(4, 4))
    steps = [operation for operation, _ in disk.operations]
    assert steps == ["truncate", "sync", "write", "sync", "write", "sync"]


def test_padding_of_a_small_segment_is_no_longer_than_the_segment(tmp_path):
    with closing(Storage(tmp_path, member_id=1, members={1: "a:1"}, segment_bytes=1 << 16)) as storage:
        append(storage, entries(1, 3))
    assert (tmp_path / "log-1").stat().st_size == 1 << 16
