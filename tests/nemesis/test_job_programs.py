"""The checks for the queue and the counters notice a lost job, and an increment that counts twice."""

import pytest

from tests.harness.nemesis.fleet import not_run_once
from tests.harness.nemesis.job_program import SHARED
from tests.harness.nemesis.job_programs import held_twice, read_lines, wrong_counts, wrong_jobs
from tests.support.long_tests import quick_test

pytestmark = quick_test


def lines(text):
    return [line.replace("S", SHARED).split() for line in text.split(",")]


@pytest.mark.parametrize(
    ("log", "left", "wrong"),
    [
        ("put? a, put a, did a, did a, acked a, put? b, put b, put? c", ["b"], ""),
        ("put? a, put a", [], "job a is lost"),
        ("put? a, put a, did a, acked a", ["a"], "job a was acknowledged 2 times"),
        ("put? a, put- a", ["a"], "job a was taken, but its put was not applied"),
    ],
)
def test_jobs(log, left, wrong):
    assert "".join(wrong_jobs(lines(log), left)) == wrong


@pytest.mark.parametrize(
    ("log", "final", "wrong"),
    [
        ("incr? k, incr k 1, incr? k, incr? k, incr k 3, incr? k, incr- k", 3, ""),
        ("incr? k, incr k 2, incr? k", 2, "k went from 0 to 2"),
        ("incr? k, incr k 1, incr? k, incr- k", 2, "k is 2"),
        ("incr? k, incr k 1", 0, "k is 0"),
        ("incr? S, incr S 1, incr? S, incr S 1", 1, "the same result"),
    ],
)
def test_counters(log, final, wrong):
    found = wrong_counts(lines(log), {"k": final, SHARED: final})
    assert [wrong in each for each in found] == [True] * bool(wrong)


def test_job_that_is_held_after_a_later_worker_has_it_is_noticed():
    assert held_twice(lines("held a 4 1.0 1.1, held a 7 2.0 2.1, held b 5 3.0 3.1")) == []
    assert held_twice(lines("held a 4 1.0 1.1, held a 7 2.0 2.1, held a 4 3.0 3.1"))


def test_unfinished_line_of_a_killed_program_is_left_out(tmp_path):
    (tmp_path / "log").write_text("\nincr k 12 .\nincr k 1\nput a  .\n")
    assert read_lines(tmp_path / "log") == [["incr", "k", "12"], ["put", "a"]]


def test_a_job_that_a_restart_has_lost_or_repeated_is_noticed():
    assert not_run_once(lines("began 0, acked 0, began 1, began 1, acked 1, began 2"), 4) == [
        "job 1 began 2 times, and was acknowledged 1 times",
        "job 2 began 1 times, and was acknowledged 0 times",
        "job 3 began 0 times, and was acknowledged 0 times",
    ]
