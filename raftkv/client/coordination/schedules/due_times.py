"""Computes the times at which a cron expression is due, in whole seconds since the epoch."""

__lazy_modules__ = ["cronsim", "zoneinfo"]  # a clone may lack cronsim

import hashlib
from contextlib import suppress
from datetime import UTC, datetime, tzinfo
from datetime import timezone as fixed_offset
from itertools import takewhile
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

from cronsim import CronSim, CronSimError

from raftkv.client.arguments import check_type
from raftkv.client.coordination.schedules.cron_syntax import excerpt, refusal, translate
from raftkv.client.errors import WrongType, WrongValue


class DueTimes:
    def __init__(self, expression: str, timezone: str | tzinfo, now: float) -> None:
        """Raises WrongValue for a wrong expression, for one that never matches, and for an unknown zone."""
        check_type("expression", expression, str)
        self.expression = expression
        fields = translate(expression)
        words = fields.split()
        self.has_seconds = len(words) == 6
        # cronsim handles daylight saving time only for five fields, so it gets the seconds separately.
        seconds = words.pop(0) if self.has_seconds else "0"
        self._minutes = " ".join(words)
        self._zone = _zone_of(timezone)
        self.zone_name = str(self._zone)
        canonical = " ".join([*fields.upper().split(), self.zone_name])
        self.digest = int(hashlib.sha256(canonical.encode(errors="replace")).hexdigest()[:16], 16)
        """Identifies the expression and the zone, whatever their spacing and letter case."""
        self._iterate = CronSim
        try:
            from_midnight = CronSim(f"{seconds} * * * * *", datetime(2000, 1, 1, 23, 59, 59, tzinfo=UTC))
            self._seconds = [due.second for due in takewhile(lambda due: due.minute == 0, from_midnight)]
            self.next_after(now)
        except WrongValue:
            raise
        except (CronSimError, ValueError, TypeError, AssertionError) as error:  # odd combinations raise the last three
            raise refusal(expression, str(error) if isinstance(error, CronSimError) else None) from None

    def next_after(self, time: float) -> int:
        """Return the first due time after this time."""
        start = int(time) - self._seconds[-1]
        while minute := next(self._iterate(self._minutes, datetime.fromtimestamp(start, self._zone)), None):
            for second in self._seconds:
                if (due := int(minute.timestamp()) + second) > time:
                    return due
            # In an hour that is repeated, cronsim may return a time of its first pass. Its iteration would even do that
            # for ever if the clocks change within an hour, so begin a new one.
            start += 60
        raise WrongValue(f"the cron expression {excerpt(self.expression)} never matches")

    def latest_between(self, after: float, until: float) -> int | None:
        """Return the last due time that is later than `after` and not later than `until`; None if there is none.

        This bisects with `next_after`, since cronsim treats a change of the clocks differently when it iterates
        backwards.
        """
        latest = None
        end = until
        while after < end:
            middle = after if latest is None else (after + end) // 2
            if (due := self.next_after(middle)) <= until:
                latest = after = due
            else:
                end = middle
        return latest

    def show(self, time: int) -> str:
        return datetime.fromtimestamp(time, self._zone).isoformat(" ")


def _zone_of(zone: str | tzinfo) -> tzinfo:
    if isinstance(zone, ZoneInfo | fixed_offset):
        return zone
    if not isinstance(zone, str):  # a zone of pytz would give wrong offsets, since cronsim does not call `localize`
        raise WrongType(f'timezone must be a name such as "Europe/Berlin" or a ZoneInfo, not {type(zone).__name__}')
    if zone.upper() == "UTC":  # also on a system without a database of time zones
        return UTC
    with suppress(ZoneInfoNotFoundError, ValueError, OSError):
        return ZoneInfo(zone)
    for name in available_timezones():
        if name.lower() == zone.lower():
            return ZoneInfo(name)
    advice = 'expected a name such as "Europe/Berlin"; if the system has no time zones, install the package tzdata'
    raise WrongValue(f"unknown time zone {excerpt(zone)}: {advice}")
