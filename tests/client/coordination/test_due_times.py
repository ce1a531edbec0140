"""The due times of cron expressions, also when daylight saving time begins and ends."""

from datetime import datetime

import pytest

from raftkv import WrongType, WrongValue
from raftkv.client.coordination.due_times import DueTimes

SPRING = datetime.fromisoformat("2027-03-28 00:00+01:00").timestamp()
AUTUMN = datetime.fromisoformat("2027-10-31 00:00+02:00").timestamp()


@pytest.mark.parametrize(
    ("expression", "midnight", "expected"),
    [
        ("30 2 * * *", SPRING, ["03:00:00+02:00"]),
        ("0,30 2,3 * * *", SPRING, ["03:00:00+02:00", "03:30:00+02:00"]),
        ("30 2 * * *", AUTUMN, ["02:30:00+02:00"]),
        ("*/30 2 * * *", AUTUMN, ["02:00:00+02:00", "02:30:00+02:00", "02:00:00+01:00", "02:30:00+01:00"]),
    ],
)
def test_due_times_are_the_same_from_whichever_moment_they_are_computed(expression, midnight, expected):
    times = DueTimes(expression, "Europe/Berlin", midnight)
    moments = [midnight + step * 450 + offset for step in range(40) for offset in (0, 0.5, 449)]
    due_times = sorted({due for due in map(times.next_after, moments) if due < midnight + 6 * 3600})
    assert [times.show(due).split()[1] for due in due_times] == expected
    for moment in moments:
        assert times.next_after(moment) > moment
        assert times.latest_between(midnight, moment) == max((due for due in due_times if due <= moment), default=None)


def test_span_includes_only_its_end():
    times = DueTimes("* * * * *", "UTC", 0)
    assert times.latest_between(60, 119.9) is None
    assert times.latest_between(59.9, 60) == 60
    assert times.latest_between(0, 6e9 + 59) == 6e9


@pytest.mark.parametrize(
    ("expression", "timezone", "text"),
    [
        ("0 3 * *", "UTC", "wrong number of fields"),
        ("0 24 * * *", "UTC", "bad hour"),
        ("@daily", "UTC", 'as in "0 3'),
        ("0 0 * * 1#2/2", "UTC", "not valid"),
        ("0 0 30 2 *", "UTC", "bad day-of-month"),
        ("0 0 */20 * 1#2", "UTC", "never matches"),
        *[("0 3 * * *", zone, "unknown time zone") for zone in ("Europe/Berlim", "Europe", "", "../x", "a\0")],
    ],
)
def test_wrong_expression_or_zone_is_named(expression, timezone, text):
    with pytest.raises(WrongValue, match=text):
        DueTimes(expression, timezone, SPRING)


@pytest.mark.parametrize("arguments", [(3, "UTC"), ("0 3 * * *", None)])
def test_wrong_type_is_refused(arguments):
    with pytest.raises(WrongType):
        DueTimes(*arguments, SPRING)
