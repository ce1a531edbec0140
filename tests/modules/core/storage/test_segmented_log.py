"""How the log grows, and what a start does with a damaged one: it opens with whole batches, or is refused.

Every byte of a small log is damaged in turn, and the log is cut at every byte. A quick run does this for every seventh.
"""

import random
from functools import cache
from itertools import accumulate

import pytest

from raftkv.core.raft.types import Entry, EntryKind, HardState, LogPosition
from raftkv.core.storage.interface import StorageError
from raftkv.core.storage.segment_format import FRAME_BYTES, HEADER_BYTES, SegmentHeader, encode_frame
from tests.support.long_tests import LONG, slow_test
from tests.support.memory_disk import SECTOR_BYTES, MemoryDisk
from tests.support.storages import (
    DIRECTORY,
    INCARNATION,
    LOG,
    append,
    assert_continues,
    assert_refused,
    compact,
    entries,
    entry,
    fail_on,
    log_of,
    open_storage,
    remove_leftovers,
    reopen_storage,
)

EVERY = 1 if LONG else 7


# ---- writing ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("fill_bytes", [0, 256, 1024])
def test_batch_costs_one_write_and_one_sync(fill_bytes):
    disk = MemoryDisk()
    storage = open_storage(disk, fill_bytes=fill_bytes)
    append(storage, entries(1, 3))
    disk.operations.clear()
    for n in range(4, 20):
        storage.persist(None, entries(n, n), 3)
    assert disk.operations == [("write", LOG), ("sync", LOG)] * 16


def test_file_grows_by_zeros_that_batches_overwrite():
    disk = MemoryDisk()
    storage = open_storage(disk, fill_bytes=1024)
    sizes = []
    for n in range(1, 40):
        append(storage, entries(n, n))
        sizes.append(disk.used_bytes(LOG))
        if n == 20:
            storage = reopen_storage(disk, fill_bytes=1024)
            assert storage.notes == []
    assert set(sizes) == {1024, 2048, 3072, 4096}
    append(storage, entries(40, 40, payload=b"x" * 3000))
    assert disk.used_bytes(LOG) == 7168
    assert log_of(reopen_storage(disk)) == [*entries(1, 39), *entries(40, 40, payload=b"x" * 3000)]


def test_file_does_not_grow_by_zeros_beyond_the_size_of_a_segment():
    disk = MemoryDisk()
    append(open_storage(disk, segment_bytes=500, fill_bytes=1024), entries(1, 1))
    assert disk.used_bytes(LOG) == 500


def test_new_segment_is_durable_before_its_first_batch():
    disk = MemoryDisk()
    storage = open_storage(disk, segment_bytes=1)
    append(storage, entries(1, 3))
    disk.operations.clear()
    append(storage, entries(4, 5))
    temporary, segment = f"{DIRECTORY}/log-3.tmp", f"{DIRECTORY}/log-3"
    changes = [operation for operation in disk.operations if operation[0] not in ("create", "close")]
    assert changes[:4] == [
        ("write", temporary),
        ("sync", temporary),
        ("replace", segment),
        ("sync_directory", DIRECTORY),
    ]
    assert changes[-2:] == [("write", segment), ("sync", segment)]


def test_only_one_old_segment_is_open_at_a_time():
    """A long log must not use up the file descriptors."""
    disk = MemoryDisk()
    storage = open_storage(disk, segment_bytes=1, cache_bytes=0)
    append(storage, *(entries(n, n) for n in range(1, 30)))
    disk.operations.clear()
    for first in range(1, 30):
        assert storage.entries(first, 29, 0) == entries(first, first)
    opened, closed = ([now for now, _ in disk.operations].count(what) for what in ("open", "close"))
    assert opened > 20
    assert opened - closed == 1


# ---- reading ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("at_once", [1, 3, 10])
def test_batch_that_is_applied_in_parts_is_read_from_the_disk_once(at_once):
    disk, written, found = MemoryDisk(), entries(1, 100, payload=bytes(10)), []
    storage = open_storage(disk, cache_bytes=0)
    append(storage, written[:50], written[50:])
    disk.operations.clear()
    while len(found) < 100:
        found += storage.entries(len(found) + 1, 100, max_bytes=10 * at_once)
    assert found == written
    assert disk.operations == [("read", LOG)] * 2


@pytest.mark.parametrize("segment_bytes", [100, 1 << 20])
@pytest.mark.parametrize("kept", [0, 5])
def test_replaced_entries_of_a_partly_read_batch_do_not_return(kept, segment_bytes):
    storage = open_storage(MemoryDisk(), cache_bytes=0, segment_bytes=segment_bytes)
    append(storage, entries(1, 10))
    assert storage.entries(1, 10, max_bytes=1) == entries(1, 1)
    append(storage, entries(kept + 1, 10, term=2), term=2)
    found = [storage.entries(index, 10, max_bytes=1)[0] for index in range(1, 11)]
    assert found == entries(1, kept) + entries(kept + 1, 10, term=2)


# ---- one damaged segment ---------------------------------------------------------------------------------------------

BATCHES = [entries(1, 2), entries(3, 3), entries(4, 7), entries(6, 8, term=2), entries(9, 9, term=2)]
PREFIXES = list(accumulate(BATCHES, lambda log, batch: log[: batch[0].index - 1] + batch, initial=[]))
"""The log after none of BATCHES, after one, after two, ..."""


def small_log(zeros=0):
    """A disk with BATCHES in one segment and so many zeros after them, and the offset where each batch ends; the first
    one is the end of the header."""
    files, ends = _small_log()
    disk = MemoryDisk()
    disk.make_directory(DIRECTORY)
    disk.sync_directory("/")
    for name, data in files.items():
        disk.overwrite(f"{DIRECTORY}/{name}", data + bytes(zeros if name == "log-1" else 0))
    return disk, ends


@cache
def _small_log():
    disk = MemoryDisk()
    storage = open_storage(disk)
    ends = [HEADER_BYTES]
    for batch in BATCHES:
        append(storage, batch, term=batch[-1].term, commit_index=min(5, batch[-1].index))
        ends.append(len(disk.content(LOG)))
    return disk.files(DIRECTORY), ends


def assert_cut(disk, batches, end):
    """The directory opens with the first so many batches, which end there. What follows is cut off and reported, unless
    it is only zeros."""
    rest = disk.content(LOG)[end:]
    unfinished = len(rest.rstrip(b"\0"))
    storage = open_storage(disk)
    assert log_of(storage) == PREFIXES[batches]
    assert storage.commit_index <= storage.last_index() == len(PREFIXES[batches])
    what = f"cut off: {unfinished} bytes of an unfinished batch at byte {end} of {LOG}"
    assert storage.notes == ([what] if unfinished else [])
    assert disk.content(LOG)[end:] == (bytes(len(rest)) if batches else b"")
    assert disk.unsynced() == []
    disk.crash_process()
    assert_continues(disk)


@slow_test
@pytest.mark.parametrize("zeros", [0, 100])
def test_truncated_log_without_padding_keeps_its_whole_batches(zeros):
    disk, ends = small_log(zeros)
    whole = disk.content(LOG)
    for length in {*range(0, len(whole), EVERY), *ends, *(end - 1 for end in ends)}:
        disk, _ = small_log()
        disk.overwrite(LOG, whole[:length])
        if length < HEADER_BYTES:
            assert_refused(disk, "log-1: damaged at byte 0")
        else:
            batches = sum(end <= length for end in ends) - 1
            assert_cut(disk, batches, ends[batches])


def test_batch_that_was_written_in_part_is_cut_off_only_if_a_whole_sector_is_missing():
    disk, ends = small_log(zeros=2000)
    append(open_storage(disk), [entry(10, 2, b"x" * 1500)])
    disk.crash_process()
    whole = disk.content(LOG)
    end = len(whole.rstrip(b"\0"))
    last_sector = end - end % SECTOR_BYTES
    for written in {*range(ends[-1] + FRAME_BYTES, end, EVERY * 5), last_sector, last_sector + 1, end - 1}:
        disk, _ = small_log()
        disk.overwrite(LOG, whole[:written] + bytes(len(whole) - written))
        if written <= last_sector:
            assert_cut(disk, len(BATCHES), ends[-1])
        else:
            assert_refused(disk, f"damaged at byte {ends[-1]}: batch 6 was written whole")


@pytest.mark.parametrize("zeros", [0, 300])
def test_flipped_bit_is_refused_except_in_an_unused_sector(zeros):
    rng = random.Random(1)
    disk, ends = small_log(zeros)
    whole = disk.content(LOG)
    for offset in range(0, len(whole), EVERY):
        damaged = bytearray(whole)
        damaged[offset] ^= 1 << rng.randrange(8)
        disk.overwrite(LOG, bytes(damaged))
        batch = sum(end <= offset for end in ends) - 1
        if batch == -1:
            assert_refused(disk, "log-1: damaged at byte 0")
        elif batch < len(BATCHES) - 1:
            assert_refused(disk, f"log-1: damaged at byte {ends[batch]}: batch {batch + 1} can't be read")
        elif offset // SECTOR_BYTES <= ends[-1] // SECTOR_BYTES:
            assert_refused(disk, f"log-1: damaged at byte {ends[batch]}: batch {batch + 1} was written whole")
        else:
            assert_cut(disk, batch, ends[batch])


def test_first_batch_after_a_start_takes_the_place_of_the_unfinished_one():
    disk, _ = small_log()
    disk.overwrite(LOG, disk.content(LOG)[:-1])
    append(open_storage(disk), entries(9, 10, term=2))
    assert log_of(reopen_storage(disk)) == PREFIXES[-2] + entries(9, 10, term=2)


def test_zeros_after_the_last_batch_are_no_damage():
    """The node has written them, or the file system shows them after a crash."""
    for zeros in (1, 43, 44, 45, 4096):
        disk, ends = small_log(zeros)
        assert_cut(disk, len(BATCHES), ends[-1])


def test_zeros_before_a_later_batch_are_damage():
    disk, ends = small_log()
    whole = disk.content(LOG)
    disk.overwrite(LOG, whole[: ends[1]] + bytes(ends[2] - ends[1]) + whole[ends[2] :])
    assert_refused(disk, f"damaged at byte {ends[1]}: batch 2 can't be read, and batch 3 follows at byte {ends[2]}")


def test_header_of_an_unfinished_batch_shows_that_the_batch_before_it_is_damaged():
    """The earlier one had been durable when the last one was written."""
    disk, ends = small_log()
    whole = bytearray(disk.content(LOG)[:-5])
    whole[ends[3] + 60] ^= 1
    disk.overwrite(LOG, bytes(whole))
    assert_refused(disk, f"damaged at byte {ends[3]}: batch 4 can't be read, and batch 5 follows at byte {ends[4]}")


def test_random_bytes_after_the_last_batch_are_cut_off_only_after_an_unwritten_sector():
    rng = random.Random(1)
    for length in (44, 100, 10_000):
        disk, ends = small_log()
        whole = disk.content(LOG)
        disk.overwrite(LOG, whole + rng.randbytes(length))
        assert_refused(disk, f"damaged at byte {ends[-1]}: batch 6 was written whole")
        disk.overwrite(LOG, whole + bytes(-len(whole) % SECTOR_BYTES) + rng.randbytes(length))
        assert_cut(disk, len(BATCHES), ends[-1])


def test_copy_of_the_log_in_an_unfinished_value_is_not_taken_for_later_batches():
    """Clients may store any bytes."""
    disk, ends = small_log()
    copy = disk.content(LOG)
    append(open_storage(disk), [entry(10, 2, copy * 3)])
    disk.lose_power()
    disk.overwrite(LOG, disk.content(LOG)[:-1])
    assert_cut(disk, len(BATCHES), ends[-1])


def test_frame_is_valid_only_where_it_was_written():
    segment = SegmentHeader(1, INCARNATION, 1, LogPosition(0, 0))
    others = [SegmentHeader(2, INCARNATION, 1, LogPosition(0, 0)), SegmentHeader(1, bytes(16), 1, LogPosition(0, 0))]
    disk, ends = small_log()
    frames = [encode_frame(other, ends[-1], 6, 5, entries(10, 11, term=2))[1] for other in others]
    frames += [encode_frame(segment, offset, 6, 5, entries(10, 11, term=2))[1] for offset in (ends[-1] - 1, ends[0])]
    for frame in frames:
        disk, _ = small_log()
        disk.overwrite(LOG, disk.content(LOG) + frame)
        assert_refused(disk, f"damaged at byte {ends[-1]}: batch 6 was written whole")


def test_valid_frame_with_an_unknown_kind_of_entry_is_refused():
    disk, ends = small_log()
    segment = SegmentHeader(1, INCARNATION, 1, LogPosition(0, 0))
    unknown = Entry(10, 2, int.__new__(EntryKind, 99))  # the compiled form checks the type
    disk.overwrite(LOG, disk.content(LOG) + encode_frame(segment, ends[-1], 6, 5, [unknown])[1])
    with pytest.raises(StorageError, match="the entries of batch 6 can't be decoded"):
        open_storage(disk)


@pytest.mark.parametrize(
    ("batch", "first", "message"),
    [
        (7, 10, "batch 7 where 6 belongs"),
        (5, 10, "batch 5 where 6 belongs"),
        (6, 11, "entry 11 does not follow 9"),
        (6, 5, "entry 5 does not follow 9"),
    ],
    ids=["missing batch", "repeated batch", "missing entry", "replaces a committed entry"],
)
def test_valid_frame_that_does_not_continue_the_log_is_refused(batch, first, message):
    disk, ends = small_log()
    segment = SegmentHeader(1, INCARNATION, 1, LogPosition(0, 0))
    frame = encode_frame(segment, ends[-1], batch, 5, entries(first, first, term=2))[1]
    disk.overwrite(LOG, disk.content(LOG) + frame)
    assert_refused(disk, f"damaged at byte {ends[-1]}: {message}")


@pytest.mark.parametrize("seed", range(100 if LONG else 8))
def test_unsynced_sectors_that_were_written_in_any_order_do_not_prevent_a_start(seed):
    rng = random.Random(seed)
    disk = MemoryDisk()
    storage = open_storage(disk, fill_bytes=rng.choice([0, 4096, 2**14]))
    append(storage, entries(1, 3))
    disk.before = fail_on("sync", LOG, 0)
    with pytest.raises(StorageError):
        append(storage, entries(4, 6, payload=b"x" * 2000))
    disk.before = MemoryDisk().before
    disk.lose_power(rng)
    assert [e.index for e in log_of(open_storage(disk))] in ([1, 2, 3], [1, 2, 3, 4, 5, 6])
    disk.crash_process()
    assert_continues(disk)


# ---- several segments ------------------------------------------------------------------------------------------------


def segmented():
    """A disk with a segment for each of BATCHES. The node is stopped."""
    disk = MemoryDisk()
    storage = open_storage(disk, segment_bytes=HEADER_BYTES + 1)
    for batch in BATCHES:
        append(storage, batch, term=batch[-1].term, commit_index=min(5, batch[-1].index))
    disk.crash_process()
    assert {name for name in disk.names(DIRECTORY) if name.startswith("log")} == {f"log-{n}" for n in range(1, 6)}
    return disk


def test_log_without_any_one_of_its_segments_is_refused():
    for number in range(1, 6):
        disk = segmented()
        disk.delete(f"{DIRECTORY}/log-{number}")
        assert_refused(disk, f"log-{number}: missing")


def test_damaged_end_of_an_earlier_segment_is_refused():
    for number in (1, 4):
        path = f"{DIRECTORY}/log-{number}"
        for change in (-1, -20, 1):
            disk = segmented()
            data = disk.content(path)
            disk.overwrite(path, data[:change] if change < 0 else data + b"\1")
            end = HEADER_BYTES if change < 0 else len(data)
            what = f"damaged at byte {end}: batch {number + (change > 0)} can't be read, and another segment follows"
            assert_refused(disk, what)


def test_earlier_segment_may_end_with_zeros():
    disk = segmented()
    path = f"{DIRECTORY}/log-2"
    data = disk.content(path)
    disk.overwrite(path, data + bytes(100))
    assert log_of(open_storage(disk)) == PREFIXES[-1]
    disk.crash_process()
    disk.overwrite(path, data + bytes(100) + b"\1")
    assert_refused(disk, f"damaged at byte {len(data)}: batch 3 can't be read, and another segment follows")


def test_segment_that_does_not_continue_the_one_before_it_is_refused():
    disk = segmented()
    paths = [f"{DIRECTORY}/log-{number}" for number in (1, 2, 3)]
    first, second, third = map(disk.content, paths)
    disk.overwrite(paths[0], first[:HEADER_BYTES])
    assert_refused(disk, "log-2: damaged at byte 0: it does not continue")
    disk.overwrite(paths[0], first)
    disk.overwrite(paths[1], third)
    disk.overwrite(paths[2], second)
    assert_refused(disk, "log-2: damaged at byte 0: it does not continue")


def test_segment_of_another_directory_is_refused():
    disk, other = segmented(), MemoryDisk()
    append(open_storage(other, incarnation=b"o" * 16), *BATCHES[:3])
    disk.overwrite(LOG, other.content(LOG))
    assert_refused(disk, "log-1: damaged at byte 0: a segment of another directory's log")


def test_unfinished_batch_in_the_last_segment_is_cut_off():
    disk = segmented()
    path = f"{DIRECTORY}/log-5"
    disk.overwrite(path, disk.content(path)[:-1])
    assert log_of(open_storage(disk)) == PREFIXES[4]
    disk.crash_process()
    assert_continues(disk, segment_bytes=HEADER_BYTES + 1)


def test_replaced_entries_do_not_return_after_their_segment_was_dropped():
    """The first segment's header knows of entries that its first batch has replaced."""
    disk = MemoryDisk()
    storage = open_storage(disk, segment_bytes=1)
    append(storage, entries(1, 3), entries(4, 9), commit_index=7)
    append(storage, entries(8, 12, term=2), term=2, commit_index=12)
    compact(storage, 12)
    remove_leftovers(storage)
    assert log_of(reopen_storage(disk, segment_bytes=1)) == entries(8, 12, term=2)
    disk.crash_process()
    path = f"{DIRECTORY}/log-4"
    disk.overwrite(path, disk.content(path)[:-1])
    what = "entry 8 is missing"
    assert_refused(disk, f"log-4: damaged at byte {HEADER_BYTES}: {what}")


# ---- random damage ---------------------------------------------------------------------------------------------------


def random_history(rng, disk):
    """Write a random log. Returns the log after each batch, and before the first."""
    storage = open_storage(disk, segment_bytes=rng.choice([100, 1000, 10**6]), fill_bytes=rng.choice([0, 200, 2000]))
    history = [[]]
    for term in range(1, rng.randint(3, 15)):
        first = rng.randint(storage.commit_index + 1, storage.last_index() + 1)
        batch = [
            Entry(first + n, term, rng.choice(list(EntryKind)), rng.randbytes(rng.choice([0, 7, 700])), term)
            for n in range(rng.randint(1, 5))
        ]
        storage.persist(HardState(term), batch, max(storage.commit_index, first - 3))
        history.append(log_of(storage))
    return history


def log_or_refusal(disk):
    try:
        return log_of(reopen_storage(disk))
    except StorageError as refusal:
        return refusal


@pytest.mark.parametrize("seed", range(200 if LONG else 8))
def test_random_damage_is_refused_or_leaves_an_earlier_log(seed):
    rng = random.Random(seed)
    disk = MemoryDisk()
    history = random_history(rng, disk)
    segments = sorted(name for name in disk.names(DIRECTORY) if name.startswith("log"))
    intact = disk.fork()
    for _ in range(20):
        disk = intact.fork()
        path = f"{DIRECTORY}/{rng.choice(segments)}"
        whole = disk.content(path)
        start, length = rng.randrange(disk.used_bytes(path)), rng.choice([1, 10, 512])
        damage = rng.choice([b"", bytes(length), rng.randbytes(length)])
        disk.overwrite(path, whole[:start] + damage + whole[start + length :])
        outcome = log_or_refusal(disk)
        assert isinstance(outcome, StorageError) or outcome in history
    assert log_or_refusal(intact) == history[-1]
