"""The index that keeps the keys in order."""

import random

import pytest

from raftkv.core.state.key_index import KeyIndex, sort_keys
from tests.support.long_tests import LONG, slow_variants

SEEDS = range(20 if LONG else 4)


class Model:
    """Keys that change, with an index of them."""

    def __init__(self, random):
        self.random = random
        self.keys = {self.draw() for _ in range(random.choice((0, 10, 5000)))}
        self.index = KeyIndex(self.keys, lambda key: b"record" if key in self.keys else None)

    def draw(self):
        return b"%06d" % self.random.randrange(20_000)

    def change(self, count):
        for _ in range(count):
            key = self.draw()
            if self.random.random() < 0.6:
                self.keys.add(key)
            else:
                self.keys.discard(key)
            self.index.changed.append(key)


@pytest.mark.parametrize("seed", SEEDS)
@slow_variants
def test_ranges_follow_the_changes(seed):
    model = Model(random.Random(seed))
    for _ in range(30):
        model.change(model.random.choice((0, 1, 100, 3000)))
        if model.random.random() < 0.3:
            model.index.merge(model.random.randrange(2000))
        start, end = sorted((model.draw(), model.draw()))
        end = None if model.random.random() < 0.2 else end
        expected = sorted(key for key in model.keys if key >= start and (end is None or key < end))
        assert list(model.index.keys(start, end)) == expected, f"seed {seed}"
        assert list(model.index.keys(start, end, descending=True)) == expected[::-1], f"seed {seed}"
        assert list(model.index.keys(end or start, start)) == [], f"seed {seed}"
        assert model.index.count(start, end) == len(expected), f"seed {seed}"


@pytest.mark.parametrize("seed", SEEDS)
def test_all_keys_can_be_sorted_while_they_change(seed):
    model = Model(random.Random(seed))
    index, waiting = model.index, (b"005000", b"005500")
    model.change(3000)
    index.by_creation(*waiting)
    changed = index.begin_copy()
    model.change(100)
    steps = sort_keys(list(model.keys))
    while True:
        try:
            next(steps)
        except StopIteration as end:
            index.replace(end.value, changed)
            break
        model.change(model.random.randrange(100))
        list(index.keys(model.draw(), None))
    assert list(index.keys(b"", None)) == sorted(model.keys), f"seed {seed}"
    model.change(3000)
    assert list(index.keys(b"", None)) == sorted(model.keys), f"seed {seed}"
    assert index.count(b"", None) == len(model.keys), f"seed {seed}"


@pytest.mark.parametrize("seed", SEEDS)
def test_frozen_keys_never_change(seed):
    model = Model(random.Random(seed))
    copies = []
    for _ in range(10):
        copies.append((model.index.frozen(b"", None), sorted(model.keys)))
        model.change(model.random.choice((1, 100, 3000)))
        model.index.merge(1000)
        for copy, expected in copies:
            assert list(copy.keys(b"", None)) == expected, f"seed {seed}"
            assert copy.count(b"", None) == len(expected), f"seed {seed}"


def test_reader_inserts_only_the_keys_of_its_range():
    keys = {b"%06d" % n for n in range(10_000)}
    index = KeyIndex(keys, lambda key: b"record" if key in keys else None)
    assert list(index.keys(b"000010", b"000012")) == [b"000010", b"000011"]
    assert len(index.changed) == 10_000


def test_merge_inserts_at_most_the_given_number_of_keys():
    keys = {b"%06d" % n for n in range(10_000)}
    index = KeyIndex(keys, lambda key: b"record" if key in keys else None)
    for _ in range(10):
        index.merge(1000)
    assert index.changed == []
    assert index.count(b"", None) == 10_000


def test_repeated_lookup_of_a_range_searches_again_only_after_a_change():
    keys, pauses = {b"%06d" % n for n in range(10_000)}, []
    index = KeyIndex(keys, lambda key: b"record" if key in keys else None, lambda: pauses.append(1))
    assert [index.count(b"a", b"b"), index.count(b"a", b"b"), index.count(b"a1", b"a2")] == [0, 0, 0]
    assert len(pauses) == 10
    for count, merged in enumerate([0, 1, 0], 1):  # after the merge, as many keys have changed as at the last search
        if merged:
            index.merge(merged)
        keys.add(b"a%d" % count)
        index.changed.append(b"a%d" % count)
        assert index.count(b"a", b"b") == count
    wider = [(b"000010", b"000020"), (b"000005", b"000020"), (b"000005", b"000030"), (b"000005", None)]
    assert [index.count(*bounds) for bounds in wider] == [10, 15, 25, 9998]
