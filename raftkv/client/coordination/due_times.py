"""Computes the times at which a cron expression is due, in whole seconds since the epoch."""

from __future__ import annotations

from datetime import datetime, tzinfo
from datetime import timezone as fixed_offset
from typing import Final

from raftkv.client.arguments import check_type
from raftkv.client.errors import WrongValue

_FIELDS: Final = 'expected minute, hour, day of month, month and day of week, as in "0 3 * * *"'


class DueTimes:
    def __init__(self, expression: str, timezone: str, now: float) -> None:
        """Raises WrongValue for a wrong expression, for one that never matches, and for an unknown zone."""
        # Imported here, because nodes that run from a clone lack this package.
        from cronsim import CronSim, CronSimError

        check_type("expression", expression, str)
        self.expression = expression
        self._zone = _zone_of(timezone)
        self._iterate = CronSim
        try:
            self.next_after(now)
        except WrongValue:
            raise
        except (CronSimError, ValueError, TypeError, AssertionError) as error:  # odd combinations raise the last three
            reason = f" ({str(error).lower()})" if isinstance(error, CronSimError) else ""
            raise WrongValue(f"the cron expression {expression!r} is not valid{reason}: {_FIELDS}") from None

    def next_after(self, time: float) -> int:
        """Return the first due time after this time."""
        for due in self._iterate(self.expression, datetime.fromtimestamp(int(time), self._zone)):
            if due.timestamp() > time:  # in an hour that is repeated, cronsim may return a time of its first pass
                return int(due.timestamp())
        raise WrongValue(f"the cron expression {self.expression!r} never matches")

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


def _zone_of(name: str) -> tzinfo:
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError  # here, because most programs do not need it

    check_type("timezone", name, str)
    if name == "UTC":  # also on a system without a database of time zones
        return fixed_offset.utc
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        advice = 'expected a name such as "Europe/Berlin"; if the system has no time zones, install the package tzdata'
        raise WrongValue(f"unknown time zone {name!r}: {advice}") from None
