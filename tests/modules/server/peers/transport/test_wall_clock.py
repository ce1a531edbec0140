"""What a member knows of a peer's wall clock."""

import pytest

from raftkv.server.peers.transport.wall_clock import PeerClock


def test_estimate_is_as_narrow_as_the_fastest_reply_until_the_clock_is_set():
    clock = PeerClock()
    clock.add(101_100, 1, sent_at=1.0, now=1.2)
    clock.add(103_000, 1, sent_at=2.0, now=5.0)
    assert clock.ahead(1, 5.0) == pytest.approx((99.9, 100.101))
    clock.add(506_000, 1, sent_at=6.0, now=6.0)
    assert clock.ahead(1, 6.0) == pytest.approx((500, 500.001))


def test_old_and_missing_readings_do_not_count():
    clock = PeerClock()
    clock.add(0, 1, 1.0, 1.0)
    assert clock.ahead(1, 1.0) is None
    clock.add(5000, 1, 2.0, 2.0)
    assert (clock.ahead(2, 2.0), clock.ahead(1, 60.0)) == (None, None)
