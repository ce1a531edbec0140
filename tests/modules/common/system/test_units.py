"""Durations and sizes with units, as in `10s` and `64 MiB`."""

import pytest

from raftkv.common.system.units import parse_bytes, parse_seconds, show_seconds
from tests.support.long_tests import quick_test

pytestmark = quick_test


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("1.5", 1.5), ("700ms", 0.7), (" 500 MS ", 0.5), ("2 s", 2), ("5 min", 300), ("1e3 µs", 0.001), ("2 hours", 7200)],
)
def test_time_is_read_with_or_without_a_unit(text, seconds):
    assert parse_seconds(text) == seconds


@pytest.mark.parametrize(("text", "size"), [("7", 7), ("64 MiB", 1 << 26), ("64MB", 64_000_000), ("1.5kib", 1536)])
def test_size_is_read_with_or_without_a_unit(text, size):
    assert parse_bytes(text) == size


@pytest.mark.parametrize("text", ["", "ms", "1 parsec", "1 2 ms", "1.5", "64M", "0.1 KiB", "1e999 MiB", "1,5 MiB"])
def test_invalid_size_is_an_error(text):
    with pytest.raises(ValueError, match=r"\w"):
        parse_bytes(text)


@pytest.mark.parametrize("text", ["", "ms", "1 parsec", "1 2 ms", "64 MiB", "1,5 s"])
def test_invalid_time_is_an_error(text):
    with pytest.raises(ValueError, match=r"\w"):
        parse_seconds(text)


@pytest.mark.parametrize(("seconds", "text"), [(0.25, "250 ms"), (90, "90 s"), (1000, "1000 s (about 17 minutes)")])
def test_long_time_is_shown_in_larger_units(seconds, text):
    assert show_seconds(seconds) == text
