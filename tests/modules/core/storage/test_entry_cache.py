"""The cache of the log's last entries."""

from raftkv.core.storage.entry_cache import EntryCache
from tests.support.storages import entries


def test_cache_has_the_last_entries_up_to_its_capacity():
    cache = EntryCache(10_000)
    log = []
    for first in range(1, 300, 3):
        log += entries(first, first + 2, payload=bytes(3 * first))
        cache.append(log[-3:])
        held = [e for e in log if cache.read(e.index, len(log)) is not None]
        assert held == log[len(log) - len(held) :]
        assert sum(len(e.payload) for e in held) <= 10_000
        assert len(held) >= 3


def test_batch_before_the_cached_entries_replaces_all_of_them():
    cache = EntryCache(10_000)
    cache.append(entries(1, 60, payload=bytes(100)))
    assert cache.read(40, 60) is None
    assert cache.read(41, 60) is not None
    cache.append(entries(35, 37, term=2))
    assert cache.read(34, 37) is None
    assert list(cache.read(35, 37)) == entries(35, 37, term=2)


def test_replaced_entries_take_no_space():
    cache = EntryCache(10_000)
    for term in range(1, 100):
        cache.append(entries(1, 10, term, payload=bytes(100)))
    assert cache.read(1, 10) is not None


def test_entry_larger_than_the_capacity_is_not_cached():
    cache = EntryCache(1000)
    cache.append(entries(1, 1, payload=bytes(2000)))
    assert cache.read(1, 1) is None
    cache.append(entries(2, 2))
    assert list(cache.read(2, 2)) == entries(2, 2)


def test_dropping_the_first_entries_keeps_the_later_ones_and_makes_room():
    cache = EntryCache(10_000)
    log = entries(1, 70, payload=bytes(100))
    cache.append(log[:35])
    cache.drop_before(35)
    assert cache.read(34, 35) is None
    cache.append(log[35:])
    assert cache.read(35, 70) == log[34:]
