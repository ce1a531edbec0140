"""The clock of deadlines: the log's time, plus the gaps in which no leader has counted it.

A leader records in *ticks* what the members' wall clocks say, as two bounds: a majority of them is at or after the
first, and a majority at or before the second. A gap is measured from the later bound of the last tick before it to the
earlier bound of the first tick after it. So a minority of wrong clocks can't lengthen it at either end.

They can shorten it while a member with a right clock is down. The gap then stays open until the clocks agree. By then
there are newer keys, which must not end early, so the rest counts only for the keys from before the gap.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from raftkv.state.deadlines.index import deadline_of

_PREFIX: Final = b"\0tick"
_BOUNDS: Final = struct.Struct("<?qq")
_TOLERANCE_MS: Final = 1000
"""Clocks that differ by no more than this agree."""
_MAX_SKIPPED_MS: Final = 1 << 42
"""139 years. Whatever wall clocks say, the longest time to live still fits into the id of a deadline."""


class Tick(NamedTuple):
    """The payload of a SETTINGS entry that advances the clock and deletes overdue keys."""

    bounds: tuple[int, int] | None
    """Of the wall clock's time minus the log's time; None without a majority's clocks."""
    deadlines: Sequence[int] = ()
    """The ids of deadlines that a read has met. Without any, the entry deletes the keys that are due first."""

    def encode(self) -> bytes:
        bounds = _BOUNDS.pack(self.bounds is not None, *(self.bounds or (0, 0)))
        return _PREFIX + bounds + struct.pack(f"<{len(self.deadlines)}q", *self.deadlines)


def decode_tick(payload: bytes) -> Tick | None:
    """Returns None for any other payload."""
    end = len(_PREFIX) + _BOUNDS.size
    if not payload.startswith(_PREFIX) or len(payload) < end:
        return None
    has_bounds, earliest, latest = _BOUNDS.unpack_from(payload, len(_PREFIX))
    deadlines = struct.unpack_from(f"<{(len(payload) - end) // 8}q", payload, end)
    return Tick((earliest, latest) if has_bounds else None, deadlines)


class Gap(NamedTuple):
    origin_ms: int
    """`Clock.origin_ms` before the gap."""
    began_ms: int
    revision: int


class LateGap(NamedTuple):
    """Keys that got their deadlines up to `began_ms` end `length_ms` before them."""

    began_ms: int
    length_ms: int
    last_id: int
    """None of these keys has a higher id."""
    swept_id: int = 0


class Clock(NamedTuple):
    """Replaced as a whole, so any thread may read it."""

    skipped_ms: int = 0
    """The clock's time minus the log's."""
    origin_ms: int | None = None
    """The wall clock's time minus this clock's, at most; None before the first tick."""
    unmeasured: Gap | None = None
    """The gap before the current term, until a tick has measured it."""
    disputed: Gap | None = None
    late: tuple[LateGap, ...] = ()

    def at_new_term(self, log_time_ms: int, revision: int) -> Clock:
        if self.origin_ms is None or self.unmeasured is not None:
            return self
        # One millisecond tells the keys of the new term from those before the gap.
        gap = Gap(self.origin_ms, log_time_ms + self.skipped_ms, revision)
        return self._replace(skipped_ms=self.skipped_ms + 1, unmeasured=gap)

    def at_tick(self, earliest: int, latest: int, revision: int, last_id: int) -> Clock:
        """`last_id` is the highest id of a deadline, or 0."""
        skipped, late = self.skipped_ms, self.late
        gaps = [gap for gap in (self.disputed, self.unmeasured) if gap is not None]
        for each in gaps:
            if each.revision == revision:  # all keys are from before the gap
                skipped = max(skipped, min(earliest - each.origin_ms, _MAX_SKIPPED_MS))
        gap = min(gaps, default=None)  # the longer one
        if gap is not None:
            rest = earliest - gap.origin_ms - skipped
            if rest > _TOLERANCE_MS:
                late += (LateGap(gap.began_ms, rest, last_id),)
                gap = gap._replace(origin_ms=gap.origin_ms + rest)
            # The first tick of a term may be from before the leader serves, so the second one closes the gap.
            clocks_agree = rest >= -_TOLERANCE_MS and latest - earliest <= _TOLERANCE_MS
            if not last_id or (clocks_agree and self.unmeasured is None):
                gap = None
        return Clock(skipped, latest - skipped, None, gap, late)

    def left_ms(self, id: int, ttl: int, log_time_ms: int) -> int:
        """The time until a deadline, whose key was written for `ttl` seconds."""
        deadline_ms = deadline_of(id)
        lead_ms = self.lead_ms(deadline_ms - 1000 * ttl) if self.late else 0
        return deadline_ms - lead_ms - self.skipped_ms - log_time_ms

    def lead_ms(self, written_ms: int) -> int:
        """How long before its deadline a key ends that got it at this time."""
        return sum(gap.length_ms for gap in self.late if written_ms <= gap.began_ms)


def clock_from_json(fields: Any) -> Clock:
    """Raises one of MALFORMED."""
    skipped, origin, unmeasured, disputed, late = fields
    gaps = [None if gap is None else Gap(*map(int, gap)) for gap in (unmeasured, disputed)]
    late_gaps = tuple(LateGap(*map(int, gap)) for gap in late)
    return Clock(int(skipped), None if origin is None else int(origin), gaps[0], gaps[1], late_gaps)


NEW_CLOCK: Final = Clock()
