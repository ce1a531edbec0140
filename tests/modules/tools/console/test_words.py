"""How a line of input is split into words."""

import random
import shlex

import pytest

from raftkv.tools.console.words import quoted, split
from tests.support.long_tests import quick_test

pytestmark = quick_test


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("", []),
        (" \ta  b\r\n", ["a", "b"]),
        ("'a  b' c", ["a  b", "c"]),
        ("'' \"\"", ["", ""]),
        (r'"a \"quote\" and a \\" x', [r'a "quote" and a \ '.rstrip(), "x"]),
        (r'"C:\new" ' + r"'C:\\new\'", [r"C:\new", r"C:\\new" + "\\"]),
        ("'two\nlines'", ["two\nlines"]),
        # Quotes and backslashes that stand for themselves:
        ('{"port":81} it\'s', ['{"port":81}', "it's"]),
        ('"port":81 "a":"b"', ['"port":81', '"a":"b"']),
        (r"C:\tmp D:\a\ b", [r"C:\tmp", "D:\\a\\", "b"]),
        # As shlex.quote writes an apostrophe:
        ("'it'\"'\"'s' x", ["it's", "x"]),
    ],
)
def test_quotes_count_only_around_a_whole_word(line, words):
    assert split(line) == words


@pytest.mark.parametrize("line", ["'a", 'a "b', "'a b'c", r'"C:\tmp\"', "'", "'a' 'b"])
def test_quotation_without_end_is_an_error(line):
    with pytest.raises(ValueError, match="no closing quote at the end of a word"):
        split(line)


@pytest.mark.parametrize("quote", [quoted, shlex.quote])
def test_quoted_words_are_read_back(quote):
    rng = random.Random(1)
    for _ in range(5000):
        words = ["".join(rng.choice("ab'\"\\ \n") for _ in range(rng.randrange(6))) for _ in range(rng.randrange(4))]
        assert split(" ".join(map(quote, words))) == words


def test_split_does_not_copy_the_rest_of_the_line_for_each_word():
    copied = []

    class Line(str):
        def __getitem__(self, where):
            copied.append(len(part := Line(super().__getitem__(where))))
            return part

        def lstrip(self, characters):
            return self[len(self) - len(super().lstrip(characters)) :]

    line = Line("a 'b c' " * 500)
    assert split(line) == ["a", "b c"] * 500
    assert sum(copied) <= len(line)
