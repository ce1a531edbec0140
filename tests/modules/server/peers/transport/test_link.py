"""What a member measures of the link to a peer."""

import pytest

from raftkv.server.peers.transport.link import LinkEstimate, SilenceTimeout


def test_retry_gets_twice_the_time_up_to_a_limit():
    timeout, seen = SilenceTimeout(1.0), []
    for _ in range(6):
        timeout.failed(timeout.seconds, now=0.0)
        seen.append(timeout.seconds)
    assert seen == [2, 4, 8, 16, 16, 16]


def test_refused_connection_does_not_lengthen_the_timeout():
    timeout = SilenceTimeout(1.0)
    timeout.failed(0.001, now=0.0)
    assert timeout.seconds == 1.0


def test_slow_reply_lengthens_the_timeout_and_prompt_ones_shorten_it():
    timeout = SilenceTimeout(1.0)
    timeout.replied(0.9, now=1.0)
    assert timeout.seconds == pytest.approx(2.7)
    timeout.replied(0.001, now=1.1)
    assert timeout.seconds > 2.5
    timeout.replied(0.001, now=20.0)
    assert timeout.seconds == 1.0


def test_round_trip_ignores_a_single_late_ping():
    link = LinkEstimate()
    for seconds in (0.16, 3.0, 0.17):
        link.add_round_trip(seconds)
    assert link.round_trip == 0.17


def test_rate_counts_neither_the_round_trip_nor_the_wait_for_earlier_requests():
    link = LinkEstimate()
    link.add_round_trip(0.3)
    link.add_request(100, sent_at=0.0, previous_reply_at=0.0, now=0.3)
    assert link.rate is None
    link.add_request(1_000_000, sent_at=1.0, previous_reply_at=0.3, now=3.3)
    link.add_request(1_000_000, sent_at=1.0, previous_reply_at=3.3, now=5.3)
    assert link.rate == pytest.approx(500_000)


def test_timeout_shrinks_while_no_reply_is_due():
    timeout = SilenceTimeout(1.0)
    timeout.replied(5.0, now=5.0)
    timeout.was_idle(5.0, now=10.0)
    assert timeout.seconds == 7.5
    timeout.was_idle(100.0, now=110.0)
    assert timeout.seconds == 1.0


def test_rate_forgets_the_requests_of_long_ago():
    link = LinkEstimate()
    link.add_request(1_000_000, sent_at=0.0, previous_reply_at=0.0, now=100.0)
    assert link.rate_expires_at < 1000
    link.add_request(1_000_000, sent_at=1000.0, previous_reply_at=100.0, now=1001.0)
    assert link.rate == pytest.approx(1_000_000)
