"""The due times of cron expressions, also when daylight saving time begins and ends."""

import re
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from itertools import pairwise
from zoneinfo import ZoneInfo, available_timezones

import pytest
from cronsim import CronSim

from raftkv import WrongType, WrongValue
from raftkv.client.coordination.schedules.due_times import DueTimes
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT

SPRING = datetime.fromisoformat("2027-03-28 00:00+01:00").timestamp()
AUTUMN = datetime.fromisoformat("2027-10-31 00:00+02:00").timestamp()


@pytest.mark.parametrize(
    ("expression", "midnight", "expected"),
    [
        ("30 2 * * *", SPRING, ["03:00:00+02:00"]),
        ("0,30 2,3 * * *", SPRING, ["03:00:00+02:00", "03:30:00+02:00"]),
        ("30 2 * * *", AUTUMN, ["02:30:00+02:00"]),
        ("*/30 2 * * *", AUTUMN, ["02:00:00+02:00", "02:30:00+02:00", "02:00:00+01:00", "02:30:00+01:00"]),
        ("0 30 2,3 * * *", SPRING, ["03:00:00+02:00", "03:30:00+02:00"]),
        ("0 30 2 * * *", AUTUMN, ["02:30:00+02:00"]),
        ("59 30 2 * * *", SPRING, ["03:00:59+02:00"]),
        ("*/40 0 2 * * *", SPRING, ["03:00:00+02:00", "03:00:40+02:00"]),
        ("*/40 0 2 * * *", AUTUMN, ["02:00:00+02:00", "02:00:40+02:00"]),
        ("15 */60 2 * * *", AUTUMN, ["02:00:15+02:00", "02:00:15+01:00"]),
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


@pytest.mark.parametrize(
    ("expression", "meaning"),
    [
        ("1-1/2 * * * *", "1 * * * *"),
        ("0 00-0/5,7-11/2 * * *", "0 0,7,9,11 * * *"),
        ("0 0 1 FEB-2/3 *", "0 0 1 2 *"),
        ("0 0 * * mon-mon/2", "0 0 * * 1"),
    ],
)
def test_range_of_one_value_with_a_step_means_that_value(expression, meaning):
    times, expected = DueTimes(expression, "UTC", 0), DueTimes(meaning, "UTC", 0)
    due = 0
    for _ in range(5):
        assert times.next_after(due) == expected.next_after(due)
        due = times.next_after(due)


def test_schedule_goes_on_if_the_clocks_go_back_within_an_hour():
    """They go back from 03:45 to 02:45 there."""
    last = datetime.fromisoformat("2027-04-04 03:44+13:45").timestamp()
    times = DueTimes("* 3 * * *", "Pacific/Chatham", last)
    assert last < times.next_after(last) < last + 3600


def changes_in(zone, year):
    """The zone's changes of the clocks, each as the last midnight in UTC before it and the offsets around it."""
    days = [datetime(year, 1, 1, tzinfo=UTC) + timedelta(day) for day in range(366)]
    offsets = [day.astimezone(zone).utcoffset() for day in days]
    return tuple((day, *pair) for day, pair in zip(days, pairwise(offsets), strict=False) if pair[0] != pair[1])


def runs_minute_by_minute(expression, zone, start, end):
    """What Debian's cron does: it wakes each minute, and a job with fixed times runs for each minute that the clocks
    have passed for the first time."""
    fields = expression.split()
    parsed = CronSim(expression, start)
    is_fixed = "*" not in fields[0] + fields[1]
    minute = timedelta(minutes=1)
    latest = start.astimezone(zone).replace(tzinfo=None)
    while (start := start + minute) < end:
        local = start.astimezone(zone).replace(tzinfo=None)
        passed = [local - minute * back for back in range((local - latest) // minute)] if is_fixed else [local]
        latest = max(latest, local)
        if any(each.minute in parsed.minutes and each.hour in parsed.hours for each in passed):
            yield int(start.timestamp())


def check_around_changes(zones):
    examples = {change: zone for zone in zones for change in changes_in(zone, 2027)}
    for (day, *_), zone in examples.items():
        start, end = day - timedelta(hours=6), day + timedelta(hours=40)
        for times in "*/15 12", "*/20 1-3", "10 *", "*/45 */2", "0 0", "30 2", "15,50 0-3,23":
            expected = [*runs_minute_by_minute(f"{times} * * *", zone, start, end)]
            due_times = DueTimes(f"{times} * * *", zone, start.timestamp())
            for before, due in pairwise([int(start.timestamp()), *expected]):
                moments = [before, (before + due) // 2, due - 1]
                assert [*map(due_times.next_after, moments)] == [due] * 3, (zone, times, due_times.show(due))


def test_due_times_are_those_of_a_cron_that_wakes_each_minute():
    check_around_changes(map(ZoneInfo, ["Australia/Lord_Howe", "Pacific/Chatham", "Antarctica/Troll"]))


@slow_test
def test_due_times_are_those_of_a_cron_that_wakes_each_minute_in_all_zones():
    check_around_changes(map(ZoneInfo, sorted(available_timezones())))


def test_span_includes_only_its_end():
    times = DueTimes("* * * * *", "UTC", 0)
    assert times.latest_between(60, 119.9) is None
    assert times.latest_between(59.9, 60) == 60
    assert times.latest_between(0, 6e9 + 59) == 6e9


@pytest.mark.parametrize(
    ("expression", "zone", "text"),
    [
        ("0 3 * *", "UTC", "wrong number of fields"),
        ("0 24 * * *", "UTC", "bad hour"),
        ("", "UTC", 'as in "0 3'),
        ("@dayly", "UTC", "one of @yearly"),
        ("@reboot", "UTC", "run_once"),
        ("@every 5m", "UTC", "client.every"),
        ("@daily /usr/bin/backup", "UTC", "'/usr/bin/backup' is the command"),
        ("0 3 * * * /usr/bin/backup", "UTC", "'/usr/bin/backup' is not a day of week; if it is the command"),
        ("0 3 * * * root echo a, b", "UTC", "command of a crontab line"),
        ("0 3 * * * monitor", "UTC", "command of a crontab line"),
        ("0 3 * * * ll -a", "UTC", "without a year or a command"),
        ("CRON_TZ=Europe/Berlin 0 3 * * *", "UTC", "leave out CRON_TZ=, and pass the zone as timezone='Europe/Berlin'"),
        ('TZ="Asia/Tokyo"\n@daily', "UTC", "timezone='Asia/Tokyo'"),
        *[(each, "UTC", "space next to a comma") for each in ("0 9, 17 * * *", "0 9 ,17 * * *", "0 9 * * mon, fri")],
        ("0 9, 13, 17 * * * backup", "UTC", "space next to a comma"),
        *[(each, "UTC", "leave out the quotes") for each in ('"0 3 * * *"', "'0 0 3 * * *'", "\u201c@daily\u201d")],
        ("cron(0 12 * * ? *)", "UTC", r"leave out cron\( \) and the year"),
        ("rate(5 minutes)", "UTC", "client.every"),
        *[(f"0 9 * * mon-fri {comment}", "UTC", "leave out the comment") for comment in ("# at work", "#work")],
        ("0 9 * * 1\u20135", "UTC", "'\u2013' is not an ASCII character"),
        *[(each, "UTC", "has three letters") for each in ("0 9 * * Monday", "0 9 * * mon-thurs", "0 0 1 january *")],
        ("0 22-2 * * *", "UTC", "bad hour.*a range must ascend"),
        ("0 24 * * 5-0", "UTC", r"\(bad hour\): expected minute"),
        ("0 9 * * mon,", "UTC", "bad day-of-week"),
        ("0 0 9 * * monday", "UTC", "bad day-of-week.*the first gives the second"),
        *[
            (f"* * * * * {last}", "UTC", "step above 7.*the first gives the second")
            for last in ("*/15", "0/8", "1,*/030")
        ],
        ("0 12 * * ? *", "UTC", "no field for the year"),
        *[(each, "UTC", "stands only for the whole day") for each in ("? 3 * * *", "0 3 ?/2 * *", "0 3 * ? *")],
        ("0 0 12 * * ? 2027", "UTC", "without a year"),
        ("0 0 * * 1#2/2", "UTC", "not valid"),
        ("0 0 30 2 *", "UTC", "bad day-of-month"),
        ("0 0 */20 * 1#2", "UTC", "never matches"),
        *[("0 3 * * *", zone, "unknown time zone") for zone in ("Europe/Berlim", "Europe", "", "../x", "a\0")],
    ],
)
def test_wrong_expression_or_zone_is_named(expression, zone, text):
    with pytest.raises(WrongValue, match=text):
        DueTimes(expression, zone, SPRING)


@pytest.mark.parametrize("arguments", [(3, "UTC"), ("0 3 * * *", None), ("0 3 * * *", tzinfo())])
def test_wrong_type_is_refused(arguments):
    with pytest.raises(WrongType):
        DueTimes(*arguments, SPRING)


def first_times(expression, zone="Europe/Berlin"):
    times = DueTimes(expression, zone, SPRING)
    found = [SPRING]
    for _ in range(15):
        found.append(times.next_after(found[-1]))
    return found


@pytest.mark.parametrize(
    ("written", "plain"),
    [
        ("@yearly", "0 0 1 jan *"),
        ("@annually", "0 0 1 jan *"),
        ("@monthly", "0 0 1 * *"),
        ("@weekly", "0 0 * * sun"),
        (" @Daily\r\n", "0 0 * * *"),
        ("@midnight", "0 0 * * *"),
        ("@hourly", "0 * * * *"),
        ("0 3 ? * MON", "0 3 * * 1"),
        ("0 0 3 15 * ?", "0 3 15 * *"),
        ("0 3 * * mon-sun", "0 3 * * *"),
        ("0 3 * * Tue,SAT-SUN", "0 3 * * 0,2,6"),
        ("0 3 * * 5-0", "0 3 * * 0,5,6"),
        ("0 3 * * wed-sun/2", "0 3 * * 0,3,5"),
        ("0 3 * * sun-sun", "0 3 * * 0"),
        ("0 3 * * 1-05", "0 3 * * 1-5"),
        ("0 0 3 * * */7", "0 3 * * 0"),
        ("0 3 * * */15", "0 3 * * 0"),
        ("0 0 3 * * 5L,mon#2", "0 3 * * 5L,1#2"),
    ],
)
def test_spellings_have_the_same_due_times(written, plain):
    assert first_times(written) == first_times(plain)


@pytest.mark.parametrize(
    ("zone", "name"),
    [
        ("america/NEW_york", "America/New_York"),
        (ZoneInfo("Europe/Berlin"), "Europe/Berlin"),
        ("utc", "UTC"),
        (timezone(timedelta(hours=9)), "Asia/Tokyo"),
    ],
)
def test_zone_may_be_an_object_or_have_any_letter_case(zone, name):
    assert first_times("30 2 * * *", zone) == first_times("30 2 * * *", name)


@pytest.mark.parametrize(
    ("expression", "zone"),
    [
        *[(start + "9" * 100_000, "UTC") for start in ("", "@", "@daily ", "TZ=", "0 3 * * * x", "* * * * * */")],
        ("0 3 * * * " + "sunmonday" * 20_000 + "!", "UTC"),
        ("0 0 */20 * 1#2" + " " * 100_000, "UTC"),
        ("0 3 * * *", "x" * 100_000),
    ],
    ids=lambda text: text[:12],
)
def test_error_quotes_only_the_beginning_of_a_long_input(expression, zone):
    with pytest.raises(WrongValue) as refusal:
        DueTimes(expression, zone, SPRING)
    assert len(str(refusal.value)) < 350


def test_expressions_of_the_guide_are_due_when_it_says():
    section = (ROOT / "docs/programming/schedules.md").read_text(encoding="utf-8").partition("### Cron expressions")[2]
    expressions = re.findall(r"^\| `(.*?)` \|", section.partition("\n#")[0], re.M)
    tuesday = datetime(2027, 1, 5, 12, 1, tzinfo=UTC).timestamp()
    times = [DueTimes(each, "UTC", tuesday) for each in expressions]
    assert [each.show(each.next_after(tuesday))[5:16] for each in times] == [
        *["01-05 12:15", "01-05 17:00", "01-09 08:00", "07-01 00:00", "02-01 03:00", "01-11 03:00", "01-31 03:00"],
        *["01-11 03:00", "01-05 13:00", "01-06 00:00", "01-10 00:00", "02-01 00:00", "01-01 00:00"],
    ]
