"""Names and encodes the record in which a schedule reports its last run and its next due time.

A record is only a help for the operator: claims alone decide what runs. Its write may be refused, so a reader
compares the record with the claims. docs/maintaining/formats.md describes the format.
"""

import json
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from raftkv.common.protocol.json_fields import MALFORMED, MAX_EXCEPTION_MESSAGE_BYTES, bounded, number, text
from raftkv.common.protocol.lock_keys import SCHEDULE_MARK, SCHEDULE_START

PROGRESS: Final = SCHEDULE_START[1:]
"""The key of `SCHEDULE_START`, after `<name>/`."""
CRON, EVERY, BEAT = "cron", "every", "beat"
SUCCEEDED, FAILED, LOST = "succeeded", "failed", "lost"
MISSED: Final = "missed: no process began the run within its grace period"
"""The exception of a missed run. Its outcome is FAILED, since released programs know no fourth outcome."""
WAITING, RUNNING, OVERDUE, UNKNOWN = "waiting", "running", "overdue", "unknown"
STATES: Final = WAITING, RUNNING, OVERDUE, UNKNOWN
"""The states that a node derives from a record."""
HOLD_BACK_S: Final = 5
"""A schedule that runs more often writes its record only at this interval, unless the outcome changes."""
_LONG_RUN_S: Final = 20 * 60
_LONG_RUN_FACTOR: Final = 3
MAX_NAME_BYTES: Final = 200
_PADDED_BYTES: Final = 640
"""A shorter record is padded with spaces. A full store refuses only writes that grow, so it then still accepts the
outcome of a run whose beginning is recorded."""
_MAX_BYTES: Final = 32 << 10
_MAX_SECONDS: Final = 32e9
"""A time in the year 2984. On Windows, `gmtime` supports no year after 3000."""


class Run(NamedTuple):
    """A run that has ended, or is lost."""

    began: float
    outcome: str
    process: str
    duration: float = 0.0
    exception: str = ""
    message: str = ""
    task: str = ""
    """The entry that Celery beat has sent."""


class ScheduleRecord(NamedTuple):
    """Times are in seconds since the epoch, by the writer's clock."""

    kind: str
    expression: str = ""
    timezone: str = ""
    interval: float = 0.0
    process: str = ""
    lease: int = 0
    """The lease with which the writer holds the schedule's lock."""
    written: float = 0.0
    next_due: float = 0.0
    """0 if nothing is scheduled."""
    running_since: float | None = None
    last_run: Run | None = None
    success_duration: float | None = None
    """The duration of the last successful run. It is stored only if that run is not `last_run`."""

    def encode(self) -> bytes:
        fields = {
            **self._asdict(),
            "expression": bounded(self.expression, MAX_NAME_BYTES),
            "interval": min(self.interval, _MAX_SECONDS),
            "lease": f"{self.lease:x}",
            "written": _clamped(self.written),
            "next_due": _clamped(self.next_due),
            "last_run": self.last_run and self.last_run._asdict(),
        }
        if self.success_duration is None or (self.last_run and self.last_run.outcome == SUCCEEDED):
            del fields["success_duration"]
        return json.dumps(fields, ensure_ascii=False, separators=(",", ":")).encode().ljust(_PADDED_BYTES)

    def last_success_duration(self) -> float | None:
        """Return how many seconds the last successful run took; None if that is not known."""
        run = self.last_run
        return run.duration if run is not None and run.outcome == SUCCEEDED else self.success_duration

    def times(self) -> str:
        """Describe when the schedule runs. The text is the same for a record and for its decoded copy."""
        if self.kind == EVERY:
            return f"every {min(self.interval, _MAX_SECONDS):.10g} s"
        return f"{self.kind} {bounded(self.expression, MAX_NAME_BYTES)!r} in {self.timezone}"

    def last_run_without_writer(self) -> Run | None:
        """Return the last run, given that the writer no longer holds the lock. A run that has begun is then lost."""
        return self.last_run if self.running_since is None else Run(self.running_since, LOST, self.process)


class StoredClaim(NamedTuple):
    value: bytes
    is_newer: bool
    """Whether it was written after the record."""


def decode_record(value: bytes) -> ScheduleRecord | None:
    """Return None unless the value is a record. A program may use the key for other data."""
    with suppress(*MALFORMED):
        fields = json.loads(value if len(value) <= _MAX_BYTES else b"")
        return ScheduleRecord(
            kind=_name(fields["kind"]),
            expression=_name(fields["expression"]),
            timezone=_name(fields["timezone"]),
            interval=_seconds(fields["interval"]),
            process=_name(fields["process"]),
            lease=number(int(fields["lease"], 16)),
            written=_seconds(fields["written"]),
            next_due=_seconds(fields["next_due"]),
            running_since=None if fields["running_since"] is None else _seconds(fields["running_since"]),
            last_run=None if fields["last_run"] is None else _decode_run(fields["last_run"]),
            success_duration=None if fields.get("success_duration") is None else _seconds(fields["success_duration"]),
        )
    return None


def is_too_long(seconds: float, success_duration: float) -> bool:
    """Whether DOCTOR and the alerts report a run of this length. `success_duration` is that of the last successful run,
    or 0 if it is not known."""
    return seconds > max(_LONG_RUN_S, _LONG_RUN_FACTOR * success_duration)


def lock_of(name: bytes, kind: str) -> bytes:
    """Return the name of the lock or the election whose holder runs the schedule."""
    return name + b"/leader" if kind == BEAT else name


def claim_suffix(due: float) -> bytes:
    """Return the key, after `<name>/`, by which `cron` claims the run of this due time."""
    return time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(due)).encode() + SCHEDULE_MARK


def claim_keys(name: bytes, record: ScheduleRecord) -> list[bytes]:
    """Return the keys that `has_later_run` needs."""
    if record.kind == CRON:
        return [name + b"/" + claim_suffix(record.next_due), name + SCHEDULE_START]
    return [name + SCHEDULE_MARK] if record.kind == EVERY else []


def has_later_run(name: bytes, record: ScheduleRecord, claims: Mapping[bytes, StoredClaim]) -> bool:
    """Whether a due time that the record does not show has been handled. `claims` has those of `claim_keys` that exist.

    For `cron`, the runs that the writer may have held back do not count. Otherwise a frequent schedule whose process
    was killed would never be overdue. The marker of `every` has no time, but expires soon after the interval.
    """
    if record.kind != CRON:
        return any(claim.is_newer for claim in claims.values())
    handled = record.next_due if name + b"/" + claim_suffix(record.next_due) in claims else 0.0
    if progress := claims.get(name + SCHEDULE_START):
        with suppress(ValueError):
            handled = max(handled, int(progress.value[16:32], 16))
    return handled >= record.next_due and handled > record.written + 2 * HOLD_BACK_S


def _decode_run(fields: dict[str, Any]) -> Run:
    return Run(
        began=_seconds(fields["began"]),
        outcome=_name(fields["outcome"]),
        process=_name(fields["process"]),
        duration=_seconds(fields["duration"]),
        exception=_name(fields["exception"]),
        message=bounded(text(fields["message"]), MAX_EXCEPTION_MESSAGE_BYTES),
        task=_name(fields["task"]),
    )


def _name(value: object) -> str:
    return bounded(text(value), MAX_NAME_BYTES)


def _seconds(value: object) -> float:
    if not isinstance(value, (int, float)) or not 0 <= value <= _MAX_SECONDS:
        raise ValueError
    return float(value)


def _clamped(seconds: float) -> float:
    return round(min(max(seconds, 0), _MAX_SECONDS), 3)
