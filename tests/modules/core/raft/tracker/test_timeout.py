"""`AdaptiveTimeout`: a timeout that follows lasting delays."""

import pytest

from raftkv.core.raft.tracker.timeout import MAX_GROWTH, AdaptiveTimeout


def test_failed_attempts_double_the_timeout_up_to_a_limit():
    timeout, seen = AdaptiveTimeout(0.5), []
    for _ in range(6):
        timeout.back_off(timeout.seconds, now=0.0)
        seen.append(timeout.seconds)
    assert seen == [1, 2, 4, 8, 8, 8]
    assert seen[-1] == MAX_GROWTH * 0.5


def test_single_delay_changes_nothing():
    timeout = AdaptiveTimeout(0.5)
    timeout.observe(due_at=1.0, now=30.0)
    assert timeout.seconds == 0.5


def test_messages_that_are_delayed_together_count_as_one():
    timeout = AdaptiveTimeout(0.5)
    for due_at in (1.0, 1.1, 1.2):
        timeout.observe(due_at, now=2.0)
    assert timeout.seconds == 0.5


def test_repeated_delays_raise_the_timeout_before_it_expires():
    timeout = AdaptiveTimeout(0.5)
    timeout.observe(due_at=1.0, now=1.4)
    timeout.observe(due_at=2.0, now=2.3)
    assert timeout.seconds == pytest.approx(3 * 0.3)


def test_outages_count_as_delays_of_one_timeout():
    timeout = AdaptiveTimeout(0.5)
    timeout.observe(due_at=1.0, now=4.0)
    timeout.observe(due_at=5.0, now=8.0)
    assert timeout.seconds == 1.5


def test_timeout_stays_long_while_the_delays_last_and_shrinks_when_they_end():
    timeout = AdaptiveTimeout(0.5)
    for second in range(100):
        timeout.observe(second, second + 1.0)
        assert second < 5 or timeout.seconds == 3.0
    for second in range(101, 150):
        timeout.observe(second, second)
    assert timeout.seconds == 0.5
