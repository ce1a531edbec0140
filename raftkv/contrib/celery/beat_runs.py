"""The last run of each entry of Celery beat, as the cluster keeps it. docs/maintaining/formats.md describes the keys.

A last run that lies far in the future comes from a clock that was ahead, or is read by a clock that is behind. A
process cannot tell which, so it keeps two times: it goes by the earlier one until its clock reaches the later one.
"""

from datetime import datetime, timedelta, tzinfo
from itertools import batched
from typing import Final, NamedTuple

from raftkv import Absent, Client, NotApplied, Put, Unchanged
from raftkv.contrib.celery.calls import CONTROL_RESERVE
from raftkv.contrib.common import fitting

_SECOND: Final = 1_000_000
_DAY: Final = 86_400 * _SECOND
_MAX_AHEAD: Final = 3600 * _SECOND
"""How far in the future a last run may be, and still delay its entry."""


class LastRun(NamedTuple):
    """All fields are in microseconds, and the times count from the epoch."""

    time: int
    utc_offset: int | None = None
    """The offset of a crontab's time zone at `time`, if it is known."""
    other: int = 0
    """The last run by a clock that disagrees with the one of `time`, or 0. It is earlier than `time` if the entry has
    not run since `time` was found to be in the future. After such a run, it is that future time."""

    def is_ahead(self, now: int) -> bool:
        return self.time > now + _MAX_AHEAD

    def effective(self, now: int) -> int:
        """Return the time from which the next run is computed. Call `by_clock` first."""
        return self.other if self.is_ahead(now) else self.time

    def by_clock(self, now: int) -> LastRun:
        """Return the last run for a clock that shows `now`, and that may have been set since the run."""
        if self.is_ahead(now):
            return self if 0 < self.other <= now + _MAX_AHEAD else self._replace(other=now)
        if self.other <= self.time:
            return self._replace(other=0)
        return LastRun(self.other) if self.other <= now else self

    def in_zone(self, zone: tzinfo, now: int) -> LastRun:
        """Return the last run for a crontab in this zone.

        In a zone further west, the local time of the last run comes again some hours later, and would be due again. So
        the run moves to that time, but not into the future, where it would delay a frequent entry.
        """
        if self.time > now:
            return self
        offset = _utc_offset(zone, self.time)
        if self.utc_offset is not None and self.utc_offset <= offset:
            return self
        time = self.time if self.utc_offset is None else min(self.time + self.utc_offset - offset, now)
        return LastRun(time, _utc_offset(zone, time), self.other)

    def followed_by(self, time: int) -> LastRun:
        """Return the last run after a run at this time."""
        latest = max(self.time, self.other)
        return LastRun(time, None, latest if latest > time + _MAX_AHEAD or self.other > time else 0)


class RunStore:
    def __init__(self, client: Client, prefix: str) -> None:
        self._client = client
        self._prefix = prefix

    def read(self, names: list[str]) -> list[LastRun | None]:
        values = self._client.get_many([self._key(kind, name) for name in names for kind in ("runs", "details")])
        return [_decode(time, details) for time, details in batched(values, 2, strict=True)]

    def write(self, name: str, run: LastRun, now: int) -> None:
        """Store the run, unless another leader has recorded a later one during a pause of this process."""
        key = self._key("runs", name)
        offset = 0 if run.utc_offset is None else run.utc_offset + _DAY
        details = f"{run.time:016x}{offset:016x}{run.other:016x}"
        put = Put(key, f"{run.time:x}")
        try:
            self._write_unless_later(key, run.time, now, [put, Put(self._key("details", name), details)])
        except NotApplied as error:
            if error.code != "RESOURCE_EXHAUSTED":
                raise
            # A store whose reserve is full too refuses a new key for the details, but lets beat replace the last run.
            self._write_unless_later(key, run.time, now, [put])

    def _write_unless_later(self, key: bytes, time: int, now: int, puts: list[Put]) -> None:
        while not ((old := self._client.entry(key)) and time < int(old.value, 16) <= now + _MAX_AHEAD):
            is_as_read = Unchanged(old) if old else Absent(key)
            if self._client.transaction(is_as_read, puts, reserve=CONTROL_RESERVE):
                return

    def check_access(self, name: str) -> None:
        """Raise an Error if the entry's last run cannot be read."""
        self._client.exists(self._key("runs", name))

    def _key(self, kind: str, name: str) -> bytes:
        """Eviction spares a key that ends with /tick and has a hexadecimal value."""
        return fitting(f"{self._prefix}{kind}/{name}") + b"/tick"


def microseconds(time: datetime) -> int:
    return round(time.timestamp() * _SECOND)


def as_datetime(time: int, zone: tzinfo | None) -> datetime:
    return datetime.fromtimestamp(time / _SECOND, zone)


def _utc_offset(zone: tzinfo, time: int) -> int:
    return (as_datetime(time, zone).utcoffset() or timedelta()) // timedelta(microseconds=1)


def _decode(value: bytes | None, details: bytes | None) -> LastRun | None:
    if value is None:
        return None
    time = int(value, 16)
    # Release 1.8.0 records a run without details, so those that exist may describe an earlier run.
    if details is None or not details.startswith(b"%016x" % time):
        return LastRun(time)
    offset = int(details[16:32], 16)
    return LastRun(time, offset - _DAY if offset else None, int(details[32:48], 16))
