"""The checks for programs that share locks notice a program that goes on without the lock."""

import random

from tests.harness.nemesis.etcd_clients import Watcher
from tests.harness.nemesis.lock_programs import Belief, late_writes, overlaps, read_beliefs
from tests.support.long_tests import quick_test

pytestmark = quick_test


def belief(token, at, lock="a"):
    return Belief(lock, token, at, at + 0.1)


def test_holders_one_after_the_other_are_accepted():
    assert overlaps([belief(3, 1.0), belief(3, 2.0), belief(5, 2.05), belief(9, 1.5, lock="b")]) == []


def test_former_holder_that_goes_on_is_noticed():
    assert "token 3" in " ".join(overlaps([belief(3, 1.0), belief(9, 2.0), belief(5, 1.5), belief(3, 1.7)]))


def test_tokens_that_are_held_in_the_wrong_order_are_noticed():
    assert len(overlaps([belief(5, 1.0), belief(3, 2.0)])) == 1


def test_write_of_a_former_holder_is_noticed():
    watcher = Watcher("w", None, random.Random(1), b"fenced/")
    watcher.events = [(1, b"a", b"3 by x"), (2, b"b", b"2 by x"), (3, b"a", b"5 by y")]
    assert late_writes(watcher) == []
    watcher.events.append((4, b"a", b"3 by x"))
    assert len(late_writes(watcher)) == 1


def test_the_last_line_of_a_killed_program_may_lack_its_end(tmp_path):
    log = tmp_path / "log"
    log.write_text("a 3 1.0 1.5\na 3 2.0 2.")
    assert list(read_beliefs(log)) == [Belief("a", 3, 1.0, 1.5)]
