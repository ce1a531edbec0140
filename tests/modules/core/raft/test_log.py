"""The log, also against a simple model."""

from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.core.raft.log import Compacted, Diverged, InvariantBroken, Log
from raftkv.core.raft.types import ORIGIN, Entry, EntryKind, HardState, SnapshotMeta
from raftkv.core.storage.interface import StorageError
from tests.support.lone_member import at, entries
from tests.support.long_tests import slow_test
from tests.support.memory_storage import MemoryStorage

EVERYTHING = 1 << 30


def log_of(*terms: int, durable: int | None = None, committed: int = 0) -> Log:
    """A log with these terms, of which the first `durable` (default: all) are in the store."""
    storage = MemoryStorage()
    all_entries = entries(terms)
    durable = len(terms) if durable is None else durable
    storage.persist(HardState(term=100), all_entries[:durable], 0)
    log = Log(storage, committed)
    log.merge(all_entries[durable:])
    return log


def terms_of(log: Log) -> list[int]:
    return [log.term(i) for i in range(1, log.last_index + 1)]


def write(log: Log) -> None:
    """What a driver does between `ready` and `advance`."""
    pending = log.pending()
    storage = log._store
    assert isinstance(storage, MemoryStorage)
    storage.persist(None, pending, 0)
    log.persisted(pending)


# ---- positions -----------------------------------------------------------------------------------------------------


def test_empty_log_ends_at_the_origin() -> None:
    log = log_of()
    assert (log.last_index, log.durable_index, log.last) == (0, 0, ORIGIN)
    assert log.holds(ORIGIN)


def test_appended_entries_are_durable_once_they_are_written() -> None:
    log = log_of(1, 1, 2, durable=1)
    assert (log.last, log.durable_index) == (at(3, 2), 1)
    assert log.pending() == entries([1, 2], first=2)
    write(log)
    assert (log.last, log.durable_index, log.pending()) == (at(3, 2), 3, [])


def test_log_holds_a_position_if_index_and_term_match() -> None:
    log = log_of(1, 1, 2, durable=2)
    assert log.holds(at(2, 1))
    assert log.holds(at(3, 2))
    assert not log.holds(at(3, 1))
    assert not log.holds(at(4, 2))


def test_term_after_the_end_is_an_index_error() -> None:
    with pytest.raises(IndexError):
        log_of(1, 1).term(3)
    with pytest.raises(IndexError):
        log_of(1, 1, durable=1).term(3)


def test_commit_index_after_the_durable_log_is_refused() -> None:
    with pytest.raises(InvariantBroken, match=r"commit index 3 is not within the durable log \(0..2\)"):
        log_of(1, 1, committed=3)


# ---- reading entries -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("durable", range(6))
def test_entries_are_read_from_the_store_and_from_memory(durable: int) -> None:
    log = log_of(1, 1, 2, 3, 3, durable=durable)
    for first in range(1, 6):
        for last in range(first, 6):
            assert log.entries(first, last, EVERYTHING) == entries([1, 1, 2, 3, 3])[first - 1 : last]


@pytest.mark.parametrize("durable", range(5))
@pytest.mark.parametrize(("max_bytes", "count"), [(0, 1), (9, 1), (10, 1), (19, 1), (20, 2), (39, 3), (40, 4), (99, 4)])
def test_entries_are_limited_by_size_but_at_least_one_is_returned(durable: int, max_bytes: int, count: int) -> None:
    storage = MemoryStorage()
    of_ten_bytes = [Entry(i, 1, EntryKind.TEXT, b"x" * 10) for i in range(1, 5)]
    storage.persist(HardState(1), of_ten_bytes[:durable], 0)
    log = Log(storage, 0)
    log.merge(of_ten_bytes[durable:])
    assert log.entries(1, 4, max_bytes) == of_ten_bytes[:count]


def test_no_entry_is_returned_after_one_that_is_too_large() -> None:
    storage = MemoryStorage()
    small, large, last = (Entry(i, 1, EntryKind.TEXT, b"x" * size) for i, size in ((1, 1), (2, 10), (3, 1)))
    storage.persist(HardState(1), [small, large], 0)
    log = Log(storage, 0)
    log.append([last])
    assert log.entries(1, 3, max_bytes=5) == [small]


@pytest.mark.parametrize(("first", "last"), [(0, 1), (2, 1), (1, 4), (4, 4)])
def test_reading_missing_entries_is_an_error(first: int, last: int) -> None:
    with pytest.raises(InvariantBroken, match="asked of a log that ends at 3"):
        log_of(1, 1, 1).entries(first, last, EVERYTHING)


def test_failed_read_is_an_error_and_not_a_shorter_result() -> None:
    log = log_of(1, 1, 1, durable=2)
    assert isinstance(log._store, MemoryStorage)
    log._store.failure = "input/output error"
    with pytest.raises(StorageError):
        log.entries(1, 3, EVERYTHING)


# ---- changes -------------------------------------------------------------------------------------------------------


def test_leader_appends_only_at_the_end() -> None:
    for first in (2, 4):
        with pytest.raises(InvariantBroken, match="does not follow"):
            log_of(1, 1).append(entries([2], first))


def test_known_entries_truncate_nothing() -> None:
    log = log_of(1, 1, 2, 2)
    log.merge(entries([1, 2], first=2))
    log.merge([])
    assert terms_of(log) == [1, 1, 2, 2]
    assert log.pending() == []


def test_new_entries_after_known_ones_are_appended() -> None:
    log = log_of(1, 1)
    log.merge(entries([1, 2, 2], first=2))
    assert terms_of(log) == [1, 1, 2, 2]
    assert log.pending() == entries([2, 2], first=3)


@pytest.mark.parametrize("durable", range(5))
def test_conflict_replaces_all_entries_from_its_index_on(durable: int) -> None:
    log = log_of(1, 1, 2, 2, durable=durable)
    log.merge(entries([1, 3], first=2))
    assert terms_of(log) == [1, 1, 3]
    assert log.durable_index == min(durable, 2), "what the store still holds beyond does not belong to the log any more"
    write(log)
    assert terms_of(log) == [1, 1, 3]
    assert log.durable_index == 3


def test_second_conflict_before_the_first_is_written() -> None:
    log = log_of(1, 1, 2, 2, 2)
    log.merge(entries([3, 3], first=4))
    log.merge(entries([4], first=2))
    assert terms_of(log) == [1, 4]
    assert log.pending() == entries([4], first=2)


def test_conflict_in_entries_that_are_not_written_keeps_those_before_it() -> None:
    log = log_of(1, 2, 2, 2, durable=1)
    log.merge(entries([3], first=4))
    assert terms_of(log) == [1, 2, 2, 3]
    assert log.pending() == entries([2, 2, 3], first=2)


def test_committed_entry_is_never_replaced() -> None:
    with pytest.raises(Diverged, match="committed entries, up to entry 2"):
        log_of(1, 1, 1, committed=2).merge(entries([2], first=2))


def test_entries_appended_during_a_write_remain_pending() -> None:
    log = log_of(1, 1, durable=1)
    handed_out = log.pending()
    log.append(entries([1, 1], first=3))
    assert isinstance(log._store, MemoryStorage)
    log._store.persist(None, handed_out, 0)
    log.persisted(handed_out)
    assert log.pending() == entries([1, 1], first=3)
    assert (log.durable_index, log.last_index) == (2, 4)


def test_store_that_has_not_written_the_entries_is_detected() -> None:
    log = log_of(1, 1, durable=1)
    with pytest.raises(InvariantBroken, match="the store ends at 1, not at 2"):
        log.persisted(log.pending())


# ---- conflicts (5.3, end) ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("index", "conflict"),
    [(1, (1, 1)), (3, (1, 1)), (4, (4, 4)), (5, (4, 4)), (6, (6, 6)), (7, (6, 6)), (8, (0, 8)), (20, (0, 8))],
)
def test_conflict_has_its_term_and_the_first_index_of_that_term(index: int, conflict: tuple[int, int]) -> None:
    assert log_of(1, 1, 1, 4, 4, 6, 6).conflict(index) == conflict
    assert log_of(1, 1, 1, 4, 4, 6, 6, durable=4).conflict(index) == conflict


def test_search_for_a_conflict_stops_at_the_commit_index() -> None:
    assert log_of(1, 4, 4, 4, committed=2).conflict(4) == (4, 3)


@pytest.mark.parametrize(
    ("term", "at_most", "index"),
    [(1, 7, 3), (4, 7, 5), (4, 4, 4), (6, 7, 7), (6, 99, 7), (5, 7, 0), (9, 7, 0), (1, 0, 0)],
)
def test_last_index_of_a_term(term: int, at_most: int, index: int) -> None:
    assert log_of(1, 1, 1, 4, 4, 6, 6).last_index_of_term(term, at_most) == index


# ---- compacted logs ------------------------------------------------------------------------------------------------


def compacted(*terms: int, previous: int, committed: int = 0) -> Log:
    """A log with these terms in which the entries up to `previous` are compacted."""
    storage = MemoryStorage()
    storage.persist(HardState(term=100), entries(terms), 0)
    writer = storage.begin_snapshot()
    writer.finish()
    last = at(previous, terms[previous - 1])
    storage.adopt_snapshot(SnapshotMeta(last, time_ms=77), writer, previous + 1)
    return Log(storage, committed or previous)


def test_position_before_a_compacted_log_is_known() -> None:
    log = compacted(1, 1, 2, 2, 3, previous=3)
    assert log.previous == at(3, 2)
    assert [log.term(i) for i in (3, 4, 5)] == [2, 2, 3]
    assert (log.last_index, log.last) == (5, at(5, 3))
    for index in (0, 1, 2):
        with pytest.raises(Compacted):
            log.term(index)
    with pytest.raises(Compacted):
        log.entries(3, 5, EVERYTHING)
    assert log.entries(4, 5, EVERYTHING) == entries([2, 3], first=4)


def test_empty_log_after_a_snapshot_knows_its_last_term_and_time() -> None:
    log = compacted(1, 1, 2, previous=3)
    assert log.last == at(3, 2)
    assert log.last_time_ms == 77
    log.append(entries([4], first=4))
    assert log.last == at(4, 4)


def test_compacted_entries_always_match() -> None:
    log = compacted(1, 1, 2, 2, 3, previous=3)
    assert log.holds(at(1, 1))
    assert log.holds(at(3, 2))
    assert not log.holds(at(3, 1))
    assert not log.holds(at(4, 3))


def test_compacted_entries_in_a_request_are_skipped() -> None:
    log = compacted(1, 1, 2, 2, 3, previous=3)
    log.merge(entries([1, 2], first=2))
    log.merge(entries([1, 2, 2, 4, 4], first=2))
    assert [log.term(i) for i in range(4, 7)] == [2, 4, 4]
    assert log.pending() == entries([4, 4], first=5)


@pytest.mark.parametrize(("term", "at_most", "index"), [(2, 9, 4), (2, 3, 3), (1, 9, 0), (3, 9, 5), (2, 2, 0)])
def test_last_index_of_a_term_in_a_compacted_log(term: int, at_most: int, index: int) -> None:
    assert compacted(1, 1, 2, 2, 3, previous=3).last_index_of_term(term, at_most) == index


def test_commit_index_before_a_compacted_log_is_refused() -> None:
    with pytest.raises(InvariantBroken, match=r"commit index 2 is not within the durable log \(3..5\)"):
        compacted(1, 1, 2, 2, 3, previous=3, committed=2)


# ---- the model -----------------------------------------------------------------------------------------------------


@dataclass
class Model:
    """The same log as two plain lists."""

    log: list[int] = field(default_factory=list)
    """The term of each entry."""
    durable: int = 0

    def merge(self, prev: int, terms: list[int]) -> None:
        for offset, term in enumerate(terms):
            index = prev + offset + 1
            if index <= len(self.log) and self.log[index - 1] != term:
                del self.log[index - 1 :]
                self.durable = min(self.durable, index - 1)
            if index > len(self.log):
                self.log.append(term)

    def conflict(self, index: int) -> tuple[int, int]:
        if index > len(self.log):
            return 0, len(self.log) + 1
        return self.log[index - 1], self.log.index(self.log[index - 1]) + 1


@given(st.data())
@slow_test
def test_random_operations_agree_with_the_model(data: st.DataObject) -> None:
    log, model = log_of(), Model()
    term = 1
    for _ in range(data.draw(st.integers(1, 12), label="steps")):
        action = data.draw(st.sampled_from(["append", "merge", "write"]), label="action")
        term += data.draw(st.integers(0, 2), label="terms passed")
        if action == "append":
            count = data.draw(st.integers(1, 3), label="count")
            log.append(entries([term] * count, first=log.last_index + 1))
            model.log += [term] * count
        elif action == "merge":
            prev = data.draw(st.integers(0, len(model.log)), label="prev")
            # Some of what is there already, as a duplicate would have it, then entries of the leader's own.
            known = model.log[prev : prev + data.draw(st.integers(0, 3), label="known")]
            new = known + [term] * data.draw(st.integers(0, 3), label="new")
            log.merge(entries(new, first=prev + 1))
            model.merge(prev, new)
        else:
            write(log)
            model.durable = len(model.log)
        last = len(model.log)
        assert terms_of(log) == model.log
        assert (log.last_index, log.durable_index) == (last, model.durable)
        assert log.last == (at(last, model.log[-1]) if model.log else ORIGIN)
        for index in range(1, last + 2):
            assert log.conflict(index) == model.conflict(index)
            assert log.last_index_of_term(term, index) == max(
                (i for i in range(1, min(index, last) + 1) if model.log[i - 1] == term), default=0
            )
        if last:
            assert log.entries(1, last, EVERYTHING) == entries(model.log)
