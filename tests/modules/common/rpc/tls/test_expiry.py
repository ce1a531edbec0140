"""When a certificate is about to expire, and whose certificate counts."""

import pytest

from raftkv.common.rpc.tls.der import Fields
from raftkv.common.rpc.tls.expiry import expiry_of, first_expiry, last_expiry, may_be_in_use

HOUR = 3600
DAY = 24 * HOUR


def valid(begin, end):
    return Fields(b"", 1, begin, end, b"")


@pytest.mark.parametrize(
    ("lifetime", "warning", "critical"),
    [(3650 * DAY, 30 * DAY, DAY), (120 * DAY, 30 * DAY, DAY), (90 * DAY, 22.5 * DAY, 18 * HOUR), (DAY, 6 * HOUR, 720)],
)
def test_warning_comes_30_days_or_a_quarter_of_the_lifetime_before_the_end(lifetime, warning, critical):
    assert expiry_of(valid(-lifetime, 0)) == pytest.approx((-warning, -critical, 0))


def test_fresh_certificate_hides_no_intermediate_ca_that_expires_later():
    fresh, old = valid(0, DAY), valid(-3650 * DAY, 20 * DAY)
    assert first_expiry([fresh, old]) == pytest.approx((-10 * DAY, DAY - 720, DAY))
    assert last_expiry([old, valid(0, 3650 * DAY)]).warning == 3620 * DAY
    assert first_expiry([]) is last_expiry([]) is None


def test_pod_that_has_ended_before_its_renewal_was_due_does_not_count():
    daily = valid(0, DAY)
    assert not may_be_in_use(daily, idle_s=10 * HOUR, now=25 * HOUR)
    assert may_be_in_use(daily, idle_s=6 * HOUR, now=25 * HOUR)
    assert may_be_in_use(daily, idle_s=0, now=HOUR)
    assert may_be_in_use(valid(0, 365 * DAY), idle_s=DAY, now=335.5 * DAY)
