"""Computes the times at which a cron expression is due, in whole seconds since the epoch."""

__lazy_modules__ = ["cronsim", "zoneinfo"]  # cronsim may be missing when running from a git clone

import hashlib
from contextlib import suppress
from datetime import UTC, datetime, timedelta, tzinfo
from datetime import timezone as fixed_offset
from itertools import takewhile
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

from cronsim import CronSim, CronSimError

from raftkv.client.arguments import check_type
from raftkv.client.coordination.schedules.cron_syntax import excerpt, refusal, translate
from raftkv.client.errors import WrongType, WrongValue

_MINUTE_S: Final = 60
_DAY_S: Final = 24 * 3600
_EPOCH: Final = datetime(1970, 1, 1)


class DueTimes:
    def __init__(self, expression: str, timezone: str | tzinfo, now: float) -> None:
        """Raises WrongValue for a wrong expression, for one that never matches, and for an unknown zone."""
        check_type("expression", expression, str)
        self.expression = expression
        fields = translate(expression)
        words = fields.split()
        self.has_seconds = len(words) == 6
        seconds = words.pop(0) if self.has_seconds else "0"
        self._minutes = " ".join(words)
        self._has_fixed_times = not any(field.startswith("*") for field in words[:2])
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
        # cronsim raises the last three of these for some invalid expressions.
        except (CronSimError, ValueError, TypeError, AssertionError) as error:
            raise refusal(expression, str(error) if isinstance(error, CronSimError) else None) from None

    def next_after(self, time: float) -> int:
        """Return the first due time after this time."""
        # cronsim gets only naive times, since it assumes that the clocks change by an hour, on the hour. Begin early
        # enough to include the times that the clocks have just skipped, or are about to repeat.
        start = int(time) - _MINUTE_S
        offset = min(self._offset_at(each) for each in (start, start + _DAY_S))
        due_times = []
        for minute in self._iterate(self._minutes, _EPOCH + timedelta(seconds=start) + offset):
            passes = self._passes_of(minute)
            due_times += [due for each in passes for second in self._seconds if (due := each + second) > time]
            if passes and passes[0] + self._seconds[-1] > time:
                break
        if not due_times:
            raise WrongValue(f"the cron expression {excerpt(self.expression)} never matches")
        return min(due_times)

    def _offset_at(self, time: int) -> timedelta:
        return datetime.fromtimestamp(time, self._zone).utcoffset() or timedelta()

    def _passes_of(self, minute: datetime) -> list[int]:
        """Return the timestamps at which this local minute is due, in ascending order.

        As in Debian's cron, an expression whose minute or hour begins with `*` follows the local clock through changes
        of daylight saving time. Any other expression is due once: at the first occurrence of a repeated time, or right
        after a skipped time.
        """
        while True:
            first, second = (int(minute.replace(tzinfo=self._zone, fold=fold).timestamp()) for fold in (0, 1))
            is_skipped = first > second  # PEP 495
            if not self._has_fixed_times:
                return [] if is_skipped else sorted({first, second})
            if not is_skipped:
                return [first]
            minute += timedelta(minutes=1)

    def latest_between(self, after: float, until: float) -> int | None:
        """Return the last due time that is later than `after` and not later than `until`; None if there is none."""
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
