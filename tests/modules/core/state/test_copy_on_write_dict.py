"""`ShardedDict` and `CopyOnWriteDict` work like a dict, also while they are frozen and merged."""

import random
import sys

import pytest

from raftkv.core.state.copy_on_write_dict import PARTS, SLOT_SHIFT, CopyOnWriteDict, ShardedDict
from tests.modules.core.state.test_machine import keys_of_one_part
from tests.support.long_tests import LONG

# ---- ShardedDict -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(50 if LONG else 2))
def test_sharded_dict_works_like_a_dict(seed):
    rng = random.Random(seed)
    records, plain = ShardedDict(), {}
    for n in range(2000):
        key = b"%d" % rng.randrange(300)
        part = records.slots[hash(key) >> SLOT_SHIFT]
        match rng.randrange(5):
            case 0 | 1:
                plain[key] = b"%d" % n
                records.update([(key, plain[key])])
            case 2:
                part[key] = plain[key] = b"%d" % n
            case 3:
                assert part.pop(key, None) == plain.pop(key, None)
            case _:
                assert records.get(key) == part.get(key) == plain.get(key)
        assert len(records) == len(plain)
    assert dict(records.items()) == plain
    assert sorted(records) == sorted(plain)
    assert dict(ShardedDict(plain.items()).items()) == plain


def test_parts_are_small_and_grow_at_different_times():
    """A dict copies itself when it grows. If many parts had the same size, they would all do so at the same time."""
    records = ShardedDict((b"%d" % n, b"") for n in range(200_000))
    lengths = sorted(map(len, records.parts))
    assert lengths[-1] < 1600
    assert 1.6 < lengths[-5] / lengths[4] < 2.4
    for length in lengths:
        assert sum(length <= other < 1.1 * length for other in lengths) < len(lengths) / 4
    # The lowest bits of a hash decide where a dict puts a key.
    assert all(len({hash(key) % 64 for key in part}) > 60 for part in records.parts)


# ---- CopyOnWriteDict -------------------------------------------------------------------------------------------------


def write(records, key, record):
    """As the store does."""
    slot = hash(key) >> SLOT_SHIFT
    records.on_top[slot][key] = record
    if records.on_top[slot] is records.half_merged:
        records.below.slots[slot][key] = record


@pytest.mark.parametrize("seed", range(50 if LONG else 3))
def test_frozen_and_merged_dict_works_like_a_dict(seed):
    rng = random.Random(seed)
    records, plain, keys = CopyOnWriteDict(ShardedDict()), {}, [b"%d" % n for n in range(300)]
    frozen = None
    when_frozen = {}
    for n in range(3000):
        key = rng.choice(keys)
        choice = rng.random()
        if choice < 0.5:
            plain[key] = b"%d" % n
            write(records, key, plain[key])
        elif choice < 0.7 and key in plain:
            del plain[key]
            records.delete(key)
        elif choice < 0.72 and records.is_merged:
            frozen, when_frozen = records.freeze(), plain.copy()
        elif choice < 0.75 and frozen is not None:
            assert dict(frozen.items()) == when_frozen
            records.thaw()
            frozen = None
        elif choice < 0.8:
            records.merge(rng.randrange(20))
        assert records.get(key) == plain.get(key)
        if n % 50 == 0:
            assert dict(records.copy().items()) == plain
            assert sorted(records.keys()) == sorted(plain)
    records.thaw()
    records.merge(1000)
    assert records.is_merged
    assert dict(records.below.items()) == dict(records.copy().items()) == plain


def test_merge_stops_after_the_given_number_of_keys():
    records = CopyOnWriteDict(ShardedDict((b"%d" % n, b"old") for n in range(200)))
    records.freeze()
    for n in range(400):
        write(records, b"%d" % n, b"new")
    records.merge(400)
    assert set(records.below.values()) == {b"old"}, "not before `thaw`"
    records.thaw()
    for times in range(1, 134):
        records.merge(3)
        assert sum(record == b"new" for record in records.below.values()) == 3 * times
    assert not records.is_merged
    records.merge(3)
    assert records.is_merged


def test_write_during_a_merge_is_neither_lost_nor_undone():
    """Whether the key has been merged already, is still to be merged, or is new."""
    for merged in range(21):
        records = CopyOnWriteDict(ShardedDict((b"%d" % n, b"old") for n in range(20)))
        records.freeze()
        for n in range(20):
            write(records, b"%d" % n, b"new")
        records.thaw()
        records.merge(merged)
        for n in range(0, 20, 3):
            write(records, b"%d" % n, b"newer")
        for n in range(1, 20, 3):
            records.delete(b"%d" % n)
        for n in range(20, 30):
            write(records, b"%d" % n, b"newer")
        wanted = {b"%d" % n: b"new" if n % 3 == 2 and n < 20 else b"newer" for n in range(30) if n % 3 != 1 or n >= 20}
        assert dict(records.copy().items()) == wanted
        records.merge(30)
        assert records.is_merged
        assert dict(records.below.items()) == dict(records.copy().items()) == wanted


def test_reader_without_the_lock_never_misses_a_record_during_a_merge():
    """Before and after each change of a dict, every key has its latest record."""
    changed, deleted, _, new = keys = keys_of_one_part(4)
    records = CopyOnWriteDict(ShardedDict((key, b"old") for key in keys[:3]))
    records.freeze()
    write(records, changed, b"new")
    write(records, new, b"new")
    records.delete(deleted)
    seen = set()

    def look():
        seen.add(tuple(map(records.get, keys)))

    class Watched(dict):
        def update(self, *args):
            look()
            super().update(*args)
            look()

        def __setitem__(self, *args):
            look()
            super().__setitem__(*args)
            look()

        def __delitem__(self, key):
            look()
            super().__delitem__(key)
            look()

    class WatchedList(list):
        def __setitem__(self, *args):
            look()
            super().__setitem__(*args)
            look()

    watched = {id(part): Watched(part) for part in records.below.parts}
    for parts in (records.below.slots, records.below.parts):
        parts[:] = [watched[id(part)] for part in parts]
    records.on_top = WatchedList(records.on_top)
    records.thaw()
    while not records.is_merged:
        records.merge(1)
        write(records, changed, b"new")
        write(records, new, b"new")
    assert seen == {(b"new", None, b"old", b"new")}


def test_merged_dict_on_top_is_not_emptied():
    """A reader may have found it just before, and look into it later."""
    records = CopyOnWriteDict(ShardedDict([(b"k", b"old")]))
    records.freeze()
    write(records, b"k", b"new")
    on_top = records.on_top[hash(b"k") >> SLOT_SHIFT]
    records.thaw()
    records.merge(10)
    assert on_top == {b"k": b"new"}


def test_tables_shrink_after_a_deletion_but_not_while_they_are_frozen():
    keys = [b"%d" % n for n in range(100_000)]
    records = CopyOnWriteDict(ShardedDict((key, b"v") for key in keys))
    records.pop_all(keys[100:])

    def shrunk_size():
        for number in range(PARTS):
            records.shrink_part(number)
        return sum(map(sys.getsizeof, records.below.parts))

    records.freeze()
    before = shrunk_size()
    records.thaw()
    assert shrunk_size() < before / 10
    records.put(b"new", b"v")
    assert sorted(records.keys()) == sorted([*keys[:100], b"new"])
    assert records.get(keys[0]) == records.get(b"new") == b"v"
