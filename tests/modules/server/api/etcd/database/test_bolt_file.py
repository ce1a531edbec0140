"""A written database keeps bbolt's invariants and its contents, at all sizes around the ends of pages and levels."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.server.api.etcd.database.bolt_file import MAX_KEY_BYTES, PAGE_BYTES, Database, encode_database
from tests.harness.etcd.bolt_rules import check_database
from tests.support.long_tests import slow_test
from tests.support.snapshots import BytesSource

REVISION_BYTES = 17
FAN_OUT = 99
"""The children of a full branch whose keys are revisions."""


def levels_of(sizes):
    """Write and check a bucket with keys and values of these sizes. Returns its number of levels."""
    items = [(n.to_bytes(3, "big").ljust(key, b"k"), b"v" * value) for n, (key, value) in enumerate(sizes)]
    size, pages = encode_database(lambda: {b"before": [], b"key": items, b"last": [(b"a", b"")]})
    data = b"".join(pages)
    found = check_database(data)
    assert (len(data), found[b"before"], found[b"last"]) == (size, (1, []), (1, [(b"a", b"")]))
    assert found[b"key"][1] == items == [*Database(BytesSource(data)).items(b"key")]
    return found[b"key"][0]


@pytest.mark.parametrize(("key_bytes", "most"), [(700, 140), (1300, 90), (2100, 70), (MAX_KEY_BYTES, 34)])
def test_every_number_of_large_keys(key_bytes, most):
    levels = {levels_of([(key_bytes, 0)] * count) for count in range(most)}
    assert levels >= {1, 2, 3}


@pytest.mark.parametrize("branches", [1, 2, pytest.param(FAN_OUT, marks=slow_test)])
def test_numbers_of_revisions_around_full_branches(branches):
    full = 2 * FAN_OUT * branches  # a leaf has two of them
    more = range(-3, 6) if branches < FAN_OUT else (0, 1, 3, 2 * FAN_OUT + 1, 2 * FAN_OUT + 3)
    levels = {levels_of([(REVISION_BYTES, 1400)] * (full + extra)) for extra in more}
    assert levels == {1: {2, 3}, 2: {3}, FAN_OUT: {3, 4}}[branches]


@pytest.mark.parametrize("pages", [1, 2, 400])
@pytest.mark.parametrize("count", [1, 2, 3])
def test_values_around_full_pages(count, pages):
    free_bytes = pages * PAGE_BYTES - 16 - count * (16 + REVISION_BYTES)
    for extra in range(-2, 3):
        assert levels_of([(REVISION_BYTES, 0)] * (count - 1) + [(REVISION_BYTES, free_bytes + extra)]) <= 2


def sizes_up_to(limit):
    return st.integers(3, 40) | st.integers(3, PAGE_BYTES + 40) | st.integers(3, limit)


@slow_test
@settings(max_examples=60, deadline=None)
@given(st.lists(st.tuples(st.tuples(sizes_up_to(MAX_KEY_BYTES), sizes_up_to(50_000)), st.integers(1, 20)), max_size=8))
def test_mixed_sizes(runs):
    assert levels_of([sizes for sizes, count in runs for _ in range(count)])
