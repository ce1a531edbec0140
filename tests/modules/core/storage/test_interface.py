"""What every implementation of `LogStorage` promises."""

import random
from dataclasses import replace

import pytest

from raftkv.core.raft.log import Compacted
from raftkv.core.raft.types import ORIGIN, Entry, EntryKind, HardState, LogPosition, SnapshotMeta
from tests.support.long_tests import LONG
from tests.support.memory_storage import MemoryStorage
from tests.support.storages import (
    MEMBERS,
    append,
    compact,
    content_of,
    entries,
    entry,
    install,
    log_of,
    remove_leftovers,
    save_snapshot,
)


def test_new_storage_is_empty(storage):
    assert (storage.first_index(), storage.last_index(), storage.commit_index) == (1, 0, 0)
    assert storage.hard_state == HardState(term=0, voted_for=0, longest_promise_ms=0)
    assert storage.term(0) == 0
    assert list(storage.replay()) == []
    assert (storage.snapshot, storage.previous()) == (None, ORIGIN)
    assert (storage.identity.member_id, storage.identity.members) == (1, MEMBERS)
    assert storage.identity.cluster_id == b""
    assert len(storage.identity.incarnation) == (0 if isinstance(storage, MemoryStorage) else 16)


# ---- hard state and identity -----------------------------------------------------------------------------------------


def test_hard_state_is_persisted_without_entries(storage, restart):
    for state in (HardState(4), HardState(4, voted_for=3), HardState(4, voted_for=3, longest_promise_ms=9)):
        storage.persist(state, [], 0)
        assert storage.hard_state == state
        storage = restart(storage)
        assert storage.hard_state == state


def test_directory_with_entries_never_changes_its_cluster(storage, restart):
    storage.persist(HardState(term=1), [Entry(1, 1, EntryKind.NO_OP)], 0)
    storage.change_identity(replace(storage.identity, cluster_id=b"c" * 16))
    storage.change_identity(replace(storage.identity, cluster_id=b"c" * 16))
    storage = restart(storage)
    assert storage.identity.cluster_id == b"c" * 16
    with pytest.raises(AssertionError):
        storage.change_identity(replace(storage.identity, cluster_id=b"d" * 16))


def test_addresses_and_peers_are_remembered(storage, restart):
    incarnation = storage.identity.incarnation
    for _ in range(2):
        storage.change_identity(replace(storage.identity, address="there:1"))
    storage.change_identity(replace(storage.identity, peers={2: (60, b"another disk"), 3: (57, b"one disk")}))
    storage = restart(storage)
    assert storage.identity.address == "there:1"
    assert storage.identity.peers == {2: (60, b"another disk"), 3: (57, b"one disk")}
    assert storage.identity.incarnation == incarnation


# ---- entries ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("before", [0, 4, 6, 9])
def test_entries_are_read_alike_after_the_cache_is_dropped(storage, before):
    log = entries(1, 6)
    storage.persist(HardState(2), log, 0)
    storage.drop_cache(before)
    assert log_of(storage) == log
    log[4:] = entries(5, 8, term=2)
    storage.persist(None, log[4:], 0)
    assert log_of(storage) == log


def test_entries_are_there_at_once_and_after_a_restart(storage, restart):
    log = [Entry(1, 1, EntryKind.NO_OP, b"settings", 5), Entry(2, 1, EntryKind.TEXT, b"SET a b", 6)]
    log += [Entry(3, 3, EntryKind.BATCH, bytes(range(256)), 7), Entry(4, 3, EntryKind.BATCH)]
    storage.persist(HardState(3), log[:2], 0)
    storage.persist(None, log[2:], 3)
    for _ in range(2):
        assert log_of(storage) == log
        assert [storage.term(index) for index in range(5)] == [0, 1, 1, 3, 3]
        assert storage.commit_index == 3
        assert list(storage.replay()) == log[:3]
        storage = restart(storage)


def test_commit_index_is_stored_with_entries_and_limited_to_them(storage, restart):
    append(storage, entries(1, 3), commit_index=2)
    storage.persist(None, [], 3)
    storage = restart(storage)
    assert storage.commit_index == 2
    append(storage, entries(4, 6), commit_index=100)
    assert storage.commit_index == 6
    assert restart(storage).commit_index == 6


@pytest.mark.parametrize("first", [2, 4, 5, 7])
def test_batch_replaces_all_entries_from_its_first_index_on(storage, restart, first):
    append(storage, entries(1, 3), entries(4, 6), commit_index=1)
    append(storage, entries(first, first, term=2), term=2)
    for _ in range(2):
        assert log_of(storage) == entries(1, 6)[: first - 1] + entries(first, first, term=2)
        assert storage.last_index() == first
        assert [storage.term(first - 1), storage.term(first)] == [1, 2]
        storage = restart(storage)


def test_configurations_are_found_without_reading_the_log(storage, restart):
    first, second = (Entry(i, 1, EntryKind.CONFIGURATION, b"members %d" % i, i) for i in (2, 4))
    append(storage, [*entries(1, 1), first, entry(3), second, entry(5)])
    for _ in range(2):
        assert storage.configurations() == [first, second]
        storage = restart(storage)

    append(storage, [Entry(4, 2, EntryKind.TEXT, b"SET k v")], term=2)  # replaces the second one
    for _ in range(2):
        assert storage.configurations() == [first]
        storage = restart(storage)

    third = Entry(2, 3, EntryKind.CONFIGURATION, b"others", 9)
    append(storage, [third], term=3)
    for _ in range(2):
        assert storage.configurations() == [third]
        storage = restart(storage)


def test_term_outside_the_log_is_an_index_error(storage):
    append(storage, entries(1, 3))
    for index in (-1, 4, 100):
        with pytest.raises(IndexError):
            storage.term(index)


def test_entries_are_limited_by_payload_but_never_to_none(storage, restart):
    append(storage, entries(1, 4, payload=b"x" * 100), entries(5, 8, payload=b"y" * 100))
    for _ in range(2):
        for max_bytes, count in ((0, 1), (99, 1), (100, 1), (199, 1), (200, 2), (399, 3), (500, 5), (10**6, 6)):
            assert [e.index for e in storage.entries(2, 7, max_bytes)] == list(range(2, 2 + count))
        storage = restart(storage)


def test_every_range_of_entries_can_be_read(storage, restart):
    append(storage, entries(1, 3), entries(4, 4), entries(5, 9), commit_index=2)
    append(storage, entries(7, 8, term=2), entries(9, 9, term=2), term=2)
    log = entries(1, 6) + entries(7, 9, term=2)
    for _ in range(2):
        for first in range(1, 10):
            for last in range(first, 10):
                assert storage.entries(first, last, 10**6) == log[first - 1 : last]
        storage = restart(storage)


def test_size_of_the_log_is_approximate(storage):
    append(storage, *([entry(i, 1, b"x" * 1000)] for i in range(1, 11)))
    assert storage.log_bytes(11) == 0
    for first in range(1, 11):
        assert (11 - first) * 1000 <= storage.log_bytes(first) <= (11 - first) * 1200
    assert storage.tail(0) == 11
    assert storage.tail(999) == 11
    assert storage.tail(3700) == 8
    assert storage.tail(10**6) == 1
    storage.persist(None, [], 10)
    compact(storage, 6)
    assert storage.tail(10**6) == storage.first_index()
    assert storage.log_bytes(storage.first_index()) <= (11 - storage.first_index()) * 1200


# ---- snapshots -------------------------------------------------------------------------------------------------------


def test_adopted_snapshot_is_there_at_once_and_after_a_restart(storage, restart):
    append(storage, entries(1, 6), entries(7, 9), commit_index=7)
    compact(storage, 8, b"the state after entry 8")
    for _ in range(2):
        assert storage.snapshot == SnapshotMeta(LogPosition(1, 8), 1008, b"configuration")
        assert storage.snapshot_bytes == len(b"the state after entry 8")
        assert content_of(storage) == b"the state after entry 8"
        assert (storage.commit_index, storage.last_index()) == (8, 9)
        assert list(storage.replay()) == []
        storage = restart(storage)
    append(storage, entries(9, 10, term=2), term=2, commit_index=9)
    assert list(restart(storage).replay()) == entries(9, 9, term=2)


def test_entries_before_a_snapshot_are_compacted_or_can_be_read(storage, restart):
    append(storage, *(entries(i, i + 2) for i in range(1, 30, 3)), commit_index=28)
    compact(storage, 28, keep_from=20)
    for _ in range(2):
        first = storage.first_index()
        assert 1 <= first <= 20
        assert storage.previous() == (LogPosition(1, first - 1) if first > 1 else ORIGIN)
        assert storage.term(first - 1) == (1 if first > 1 else 0)
        assert log_of(storage) == entries(first, 30)
        for index in range(first - 1):
            with pytest.raises(Compacted):
                storage.term(index)
        if first > 1:
            with pytest.raises(Compacted):
                storage.entries(first - 1, 30, 100)
        storage = restart(storage)


def test_open_snapshot_stays_readable_after_a_newer_one(storage):
    append(storage, entries(1, 9), commit_index=9)
    compact(storage, 4, b"0123456789")
    reader = storage.open_snapshot()
    assert reader.size == 10
    assert reader.read(2, 3) == b"234"
    compact(storage, 8, b"another")
    remove_leftovers(storage)
    assert reader.read(5, 100) == b"56789"
    reader.close()
    assert content_of(storage) == b"another"


def test_several_snapshots_can_be_written_at_the_same_time(storage, restart):
    append(storage, entries(1, 9), commit_index=9)
    one, other = storage.begin_snapshot(), storage.begin_snapshot()
    one.write(b"one")
    other.write(b"other")
    one.write(b", and more")
    assert one.read(0, 100) == b"one, and more"
    assert one.size == 13
    one.finish()
    other.finish()
    storage.adopt_snapshot(SnapshotMeta(LogPosition(1, 5)), one, 6)
    other.discard()
    assert content_of(storage) == b"one, and more"
    assert content_of(restart(storage)) == b"one, and more"


def test_installed_snapshot_replaces_a_log_without_its_last_entry(storage, restart):
    append(storage, entries(1, 4), commit_index=2)
    append(storage, entries(5, 9, term=2), term=2)
    storage.persist(HardState(3), [], 2)
    install(storage, 7, term=3, content=b"of the leader")
    for _ in range(2):
        assert content_of(storage) == b"of the leader"
        assert storage.previous() == LogPosition(3, 7)
        assert (storage.first_index(), storage.last_index(), storage.commit_index) == (8, 7, 7)
        assert log_of(storage) == []
        assert storage.hard_state == HardState(3)
        storage = restart(storage)
    append(storage, entries(8, 9, term=3), commit_index=8)
    assert log_of(storage) == entries(8, 9, term=3)
    assert list(restart(storage).replay()) == entries(8, 8, term=3)


def test_installed_snapshot_replaces_a_log_with_its_last_entry(storage, restart):
    """The entry is in a part that a newer leader has already replaced in memory."""
    append(storage, entries(1, 4), entries(5, 9), commit_index=2)
    install(storage, 7, term=1)
    for _ in range(2):
        assert storage.previous() == LogPosition(1, 7)
        assert (storage.last_index(), storage.commit_index) == (7, 7)
        storage = restart(storage)


# ---- wrong arguments -------------------------------------------------------------------------------------------------

WRONG_WRITES = {
    "a gap": (None, entries(8, 8, term=3), 4),
    "a committed entry": (None, entries(4, 8, term=3), 4),
    "entries that are not consecutive": (None, [entry(7, 3), entry(9, 3)], 4),
    "a term above the hard state's": (None, entries(7, 7, term=4), 4),
    "a term below the previous entry's": (None, entries(7, 7, term=1), 4),
    "a lower commit index": (None, entries(7, 7, term=3), 3),
    "a lower term": (HardState(2), [], 4),
    "a second vote": (HardState(3, voted_for=2), [], 4),
}


def test_wrong_write_is_an_assertion_error_and_changes_nothing(storage, restart):
    storage.persist(HardState(3, voted_for=1), entries(1, 6, term=2), 4)
    for name, write in WRONG_WRITES.items():
        with pytest.raises(AssertionError):
            storage.persist(*write)
        assert log_of(storage) == entries(1, 6, term=2), name
    storage = restart(storage)
    assert log_of(storage) == entries(1, 6, term=2)
    assert storage.hard_state == HardState(3, voted_for=1)


@pytest.mark.parametrize(
    ("last", "keep_from"),
    [(LogPosition(1, 6), 8), (LogPosition(2, 6), 7), (LogPosition(1, 10), 11), (LogPosition(1, 4), 5)],
    ids=["drops too much", "another term", "beyond the log", "older than the last one"],
)
def test_wrong_snapshot_is_not_adopted(storage, last, keep_from):
    append(storage, entries(1, 9), commit_index=9)
    compact(storage, 5)
    writer = save_snapshot(storage, b"state")
    with pytest.raises((AssertionError, IndexError)):
        storage.adopt_snapshot(SnapshotMeta(last), writer, keep_from)
    assert storage.snapshot.last.index == 5


def test_unfinished_snapshot_is_not_adopted(storage):
    append(storage, entries(1, 9), commit_index=7)
    writer = storage.begin_snapshot()
    writer.write(b"state")
    with pytest.raises(AssertionError):
        storage.adopt_snapshot(SnapshotMeta(LogPosition(1, 5)), writer, 6)


def test_snapshot_of_committed_entries_or_a_later_term_is_not_installed(storage):
    append(storage, entries(1, 9), commit_index=7)
    for index, term in ((7, 1), (12, 2)):
        with pytest.raises(AssertionError):
            install(storage, index, term)


# ---- random histories ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(100 if LONG else 4))
def test_random_history_leaves_what_a_list_would_contain(storage, restart, seed):
    rng = random.Random(seed)
    log = []
    committed, snapshot = 0, 0
    for term in range(1, 40):
        first = rng.randint(committed + 1, len(log) + 1)
        sizes = [rng.choice([0, 10, 100, 400]) for _ in range(rng.randint(1, 6))]
        log[first - 1 :] = batch = [entry(first + n, term, rng.randbytes(size)) for n, size in enumerate(sizes)]
        committed = max(committed, rng.randint(0, len(log) + 2) - 5)
        state = HardState(term, rng.choice([0, 1]))
        storage.persist(state, batch, committed)
        if rng.random() < 0.3 and committed > snapshot:
            snapshot = rng.randint(snapshot + 1, committed)
            compact(storage, snapshot, b"state %d" % snapshot, keep_from=rng.randint(1, snapshot + 1))
            remove_leftovers(storage)
        elif rng.random() < 0.1:
            snapshot = committed = committed + rng.randint(1, 8)
            last_term = log[committed - 1].term if committed <= len(log) else term
            install(storage, snapshot, last_term, b"state %d" % snapshot)
            log = [entry(i, last_term) for i in range(1, committed + 1)]
        if rng.random() < 0.4:
            storage = restart(storage)
        first, last = storage.first_index(), len(log)
        assert storage.last_index() == last
        assert log_of(storage) == log[first - 1 :]
        assert [storage.term(i) for i in range(first, last + 1)] == [e.term for e in log[first - 1 :]]
        assert storage.hard_state == state
        assert content_of(storage) == (b"state %d" % snapshot if snapshot else None)
        assert storage.commit_index == max(min(committed, last), snapshot)
        assert list(storage.replay()) == log[snapshot : storage.commit_index]
        if first <= last:
            start = rng.randint(first, last)
            found = storage.entries(start, rng.randint(start, last), rng.randint(0, 500))
            assert found
            assert found == log[start - 1 : start - 1 + len(found)]
