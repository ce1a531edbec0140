"""The in-memory index of the log."""

import sys
from array import array

from raftkv.core.storage.log_index import EntryLocation, LogIndex
from tests.support.compiled import plain_only


@plain_only
def test_index_takes_a_few_bytes_for_each_batch():
    index = LogIndex()
    for batch in range(1000):
        index.append(EntryLocation(1, 5000 * batch, 5000, 100 * batch + 1, 100 * batch + 100), [1 + batch // 100] * 100)
    assert (index.last_index, index.batches) == (100_000, 1000)
    assert [index.term(i) for i in (1, 10_000, 10_001, 100_000)] == [1, 1, 2, 10]
    assert sum(sys.getsizeof(column) for column in vars(index).values() if isinstance(column, array)) < 40_000


def test_locations_omit_entries_that_were_replaced_or_not_asked_for():
    index = LogIndex()
    index.append(EntryLocation(1, 0, 10, 1, 9), [1] * 9)
    index.append(EntryLocation(1, 10, 20, 6, 8), [2] * 3)
    assert list(index.places(3, 7)) == [EntryLocation(1, 0, 10, 3, 5), EntryLocation(1, 10, 20, 6, 7)]
    assert list(index.places(6, 8)) == [EntryLocation(1, 10, 20, 6, 8)]
    index.append(EntryLocation(2, 0, 5, 6, 6), [3])
    assert index.last_index == 6
    assert list(index.places(1, 6)) == [EntryLocation(1, 0, 10, 1, 5), EntryLocation(2, 0, 5, 6, 6)]
    assert index.last_term == 3
