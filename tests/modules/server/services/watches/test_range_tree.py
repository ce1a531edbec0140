"""The watches of ranges that are no prefixes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.server.services.watches.range_tree import RangeTree
from raftkv.server.services.watches.watchers import KeyWatcher, WatcherIndex
from tests.support.costs import lines_run

KEYS = [b"\0", b"a", b"a\0", b"ab", b"b", b"c", b"d", b"\xff"]


@given(st.lists(st.tuples(st.sampled_from(KEYS), st.sampled_from(KEYS)), max_size=40))
def test_tree_finds_the_ranges_that_contain_a_key(changes):
    tree, ranges = RangeTree(), set()
    for keys in changes:
        (tree.discard if keys in ranges else tree.add)(keys)
        ranges ^= {keys}
    for key in KEYS:
        expected = [(start, end) for start, end in ranges if start <= key and (key < end or end == b"\0")]
        assert tree.containing(key) == sorted(expected)


def test_change_costs_about_the_same_beside_many_ranges():
    def cost(count):
        index = WatcherIndex()
        for n in range(count):
            index.add(KeyWatcher(None, n, b"shard/%05d/a" % n, b"shard/%05d/z" % n, 0))
        keys = [b"shard/%05d/%s" % (n, rest) for n in range(0, count, count // 50) for rest in (b"m", b"~")]
        piece = keys, [b""] * len(keys), [None] * len(keys)
        assert len(index.divide([piece])) == 50
        return lines_run(lambda: index.divide([piece]))

    assert cost(2000) <= 4 * cost(100)


@pytest.mark.parametrize("start", [b"\0", b"k", b"k100", b"k101", b"k699", b"l"])
@pytest.mark.parametrize("end", [b"", b"\0", b"k100", b"k699", b"k699\0", b"l"])
def test_large_piece_is_divided_like_its_single_changes(start, end):
    index = WatcherIndex()
    for bounds in (start, end), (b"a", b"z"), (b"b", b"c"):
        index.add(KeyWatcher(None, 0, *bounds, 0))
    keys = [b"k%d" % number for number in range(100, 700)]
    whole = index.divide([(keys, keys, keys)])
    single = index.divide([([key], [key], [key]) for key in keys])
    assert {watcher: own for [watcher], own in whole} == {watcher: own for [watcher], own in single}
