"""The clock of deadlines: the log's time, plus the gaps in which no leader has counted it.

A leader records in *clock entries* what the members' wall clocks say, as two bounds: a majority of them is at or after
the first, and a majority at or before the second. A gap is measured from the later bound of the last entry before it to
the earlier bound of the first entry after it. So a minority of wrong clocks can't lengthen it at either end.

They can shorten it while a member with a right clock is down. The gap then stays open until the clocks agree. By then
there are newer keys, which must not end early, so the rest counts only for the keys from before the gap.
A gap also stays open if a majority's clocks have gone back in it. wall_settings.py recognizes their return.

Suppose that a cluster of three members is down for ten minutes. Wrong clocks then have these effects:

* One clock is wrong, and all three members run: keys expire on time, since the other two agree.
* One clock is behind after the outage, and another member is still down: keys expire late. The ten minutes count only
  once two clocks confirm them. Keys that were written after the outage are not affected.
* One clock was ahead before the outage, while another member was down: keys expire late. The outage seems to have begun
  later, so it may not count at all.
* Two clocks are far behind after the outage: keys expire late. The ten minutes count only once the clocks are
  corrected, and only for the keys that were written before the outage.
* Two clocks were once 15 minutes ahead, and have been set back: keys expire late if the outage lasts more than half as
  long as that error. The outage is then mistaken for the clocks jumping ahead again. Up to twice the error, here 30
  minutes, can go uncounted.
* Two clocks jump a day ahead during the outage: keys expire early, since the outage seems to have lasted a day.

If the clocks are set forward during an outage, that is recognized as a correction only if the cluster has seen them
jump back. In these cases it cannot have seen that, so keys can expire early:

* The clocks jumped back before the first TTL was set.
* The clocks stopped during an outage, as they do on machines without a clock battery.
* The clocks jumped back during an outage by less than the length of that outage, and are corrected during a second
  outage. This affects the keys that were written between the two outages.

A change of leader can delay an expiry by a round trip between the members, and by up to a second more while the new
leader waits for the old leader's lease to expire.
"""

import struct
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from raftkv.core.state.deadlines.index import deadline_of
from raftkv.core.state.deadlines.wall_settings import (
    TOLERANCE_MS,
    WallSetting,
    WallSettings,
    correction_ms,
    with_reading,
)

_PREFIX: Final = b"\0tick"
_BOUNDS: Final = struct.Struct("<?qq")
_MOST_OPEN_GAPS: Final = 8
_MAX_SKIPPED_MS: Final = 1 << 42
"""The limit on `Clock.skipped_ms`: 139 years. So the longest time to live fits into a deadline's id, whatever the wall
clocks say."""


class ClockEntry(NamedTuple):
    """The payload of a SETTINGS entry that advances the clock and deletes overdue keys."""

    bounds: tuple[int, int] | None
    """The lower and the upper bound of the wall clock's time minus the log's time. None if the leader does not know the
    clocks of a majority."""
    deadlines: Sequence[int] = ()
    """The ids of overdue deadlines whose keys the entry deletes, such as those that a read has found. Without any, the
    entry deletes the keys that are due first."""

    def encode(self) -> bytes:
        bounds = _BOUNDS.pack(self.bounds is not None, *(self.bounds or (0, 0)))
        return _PREFIX + bounds + struct.pack(f"<{len(self.deadlines)}q", *self.deadlines)


def decode_clock_entry(payload: bytes) -> ClockEntry | None:
    """Decode the payload of a clock entry. Returns None for any other payload."""
    end = len(_PREFIX) + _BOUNDS.size
    if not payload.startswith(_PREFIX) or len(payload) < end:
        return None
    has_bounds, earliest, latest = _BOUNDS.unpack_from(payload, len(_PREFIX))
    deadlines = struct.unpack_from(f"<{(len(payload) - end) // 8}q", payload, end)
    return ClockEntry((earliest, latest) if has_bounds else None, deadlines)


class Gap(NamedTuple):
    origin_ms: int
    """`Clock.origin_ms` before the gap."""
    began_ms: int
    revision: int


class OpenGap(NamedTuple):
    """A `Gap` that may have been longer than it was counted."""

    origin_ms: int
    began_ms: int
    revision: int
    uncounted_ms: int
    """An upper bound on the gap's uncounted time. If the wall clocks later show more than this, they must have been set
    ahead in the meantime."""


class LateGap(NamedTuple):
    """The part of a gap that was counted only after newer keys had been written. A key that got its deadline at or
    before `began_ms` expires `length_ms` earlier than that deadline."""

    began_ms: int
    length_ms: int
    last_id: int
    """An upper bound on the deadline ids of the keys from before the gap."""
    swept_id: int = 0


class Clock(NamedTuple):
    """The state of the deadlines' clock. It is immutable and replaced as a whole, so any thread may read it."""

    skipped_ms: int = 0
    """The clock's time minus the log's."""
    origin_ms: int | None = None
    """An upper bound on the wall clock's time minus this clock's time. None before the first clock entry."""
    unmeasured: Gap | None = None
    """The gap before the current term, until a clock entry has measured it."""
    disputed: Gap | None = None
    """The open gap in version 9 of the state machine, which keeps at most one. Later versions use `open_gaps`."""
    late: tuple[LateGap, ...] = ()
    settings: WallSettings = ()
    """The present and the former settings of the wall clocks. Empty until the first clock entry of version 10."""
    open_gaps: tuple[OpenGap, ...] = ()
    """The gaps that may have been longer than they were counted, the newest first."""

    def at_new_term(self, log_time_ms: int, revision: int) -> Clock:
        if self.origin_ms is None or self.unmeasured is not None:
            return self
        # The clock skips one millisecond, so that the keys of the new term can be told from those before the gap.
        gap = Gap(self.origin_ms, log_time_ms + self.skipped_ms, revision)
        return self._replace(skipped_ms=self.skipped_ms + 1, unmeasured=gap)

    def at_entry(self, earliest: int, latest: int, revision: int, last_id: int) -> Clock:
        """The clock after a clock entry with these bounds. `last_id` is the highest id of a deadline, or 0."""
        clock = self if self.settings else self._from_version_9()
        uncounted = 0
        still_open = []
        if (new := self.unmeasured) is not None:
            length, is_corrected = clock._measure(new.origin_ms, earliest)
            clock = clock._count(length, new, revision, last_id)
            origin = new.origin_ms + clock._late_since(self)
            uncounted = max(abs(bound - clock.skipped_ms - origin) for bound in (earliest, latest))
            # The gap stays open even if the clocks agree: the term's first clock entry may be from before the leader
            # began to serve.
            if not is_corrected:
                still_open.append(OpenGap(*new, uncounted))
        for gap in clock.open_gaps:
            length, is_corrected = clock._measure(gap.origin_ms + clock._late_since(self), earliest)
            if length > gap.uncounted_ms + uncounted + TOLERANCE_MS:
                continue
            before, clock = clock, clock._count(length, gap, revision, last_id)
            if not is_corrected and (length < -TOLERANCE_MS or latest - earliest > TOLERANCE_MS):
                still_open.append(gap._replace(uncounted_ms=gap.uncounted_ms + uncounted - clock.counted_since(before)))
        del still_open[_MOST_OPEN_GAPS - 1 : -1]
        # The oldest keys were written before all gaps, so every late gap applies to them. Time that was just counted
        # for one gap must therefore not be counted again for another.
        still_open = [gap._replace(origin_ms=gap.origin_ms + clock._late_since(self)) for gap in still_open]
        return clock._replace(
            origin_ms=latest - clock.skipped_ms,
            unmeasured=None,
            settings=with_reading(clock.settings, earliest - clock.skipped_ms, uncounted),
            open_gaps=tuple(still_open) if last_id else (),
        )

    def _measure(self, origin_ms: int, earliest: int) -> tuple[int, bool]:
        """The uncounted length of a gap with this origin, and whether the clocks have returned to a former setting."""
        reading = earliest - self.skipped_ms
        correction = correction_ms(self.settings, origin_ms, reading)
        return reading - origin_ms - correction, correction > 0

    def _count(self, length_ms: int, gap: Gap | OpenGap, revision: int, last_id: int) -> Clock:
        if length_ms > 0 and gap.revision == revision:  # all keys are from before the gap
            return self._replace(skipped_ms=max(self.skipped_ms, min(self.skipped_ms + length_ms, _MAX_SKIPPED_MS)))
        if length_ms > TOLERANCE_MS:
            return self._replace(late=(*self.late, LateGap(gap.began_ms, length_ms, last_id)))
        return self

    def counted_since(self, before: Clock) -> int:
        """Return by how many milliseconds the oldest keys have come closer to expiry since the clock was `before`. No
        late gap must have been removed in between."""
        return self.skipped_ms - before.skipped_ms + self._late_since(before)

    def _late_since(self, before: Clock) -> int:
        return sum(gap.length_ms for gap in self.late[len(before.late) :])

    def _from_version_9(self) -> Clock:
        """Convert a clock of version 9 to the fields of version 10. If the wall clocks are behind during the upgrade,
        their former setting is taken from the disputed gap."""
        if self.origin_ms is None:
            return self
        if (gap := self.disputed) is None:
            return self._replace(settings=(WallSetting(self.origin_ms),))
        uncounted = abs(gap.origin_ms - self.origin_ms)
        settings = with_reading((WallSetting(gap.origin_ms),), self.origin_ms, uncounted)
        return self._replace(disputed=None, settings=settings, open_gaps=(OpenGap(*gap, uncounted),))

    def at_entry_of_version_9(self, earliest: int, latest: int, revision: int, last_id: int) -> Clock:
        """Like `at_entry`, with the rules that version 9 was released with. These mistake the correction of a
        majority's clocks for an outage."""
        skipped = self.skipped_ms
        late = self.late
        gaps = [gap for gap in (self.disputed, self.unmeasured) if gap is not None]
        for each in gaps:
            if each.revision == revision:  # all keys are from before the gap
                skipped = max(skipped, min(earliest - each.origin_ms, _MAX_SKIPPED_MS))
        # If there are two gaps, keep the longer one, which has the lower origin.
        gap = min(gaps, default=None)
        if gap is not None:
            rest = earliest - gap.origin_ms - skipped
            if rest > TOLERANCE_MS:
                late += (LateGap(gap.began_ms, rest, last_id),)
                gap = gap._replace(origin_ms=gap.origin_ms + rest)
            # A term's first clock entry may be from before the leader began to serve, so only its second clock entry
            # can close the gap.
            clocks_agree = rest >= -TOLERANCE_MS and latest - earliest <= TOLERANCE_MS
            if not last_id or (clocks_agree and self.unmeasured is None):
                gap = None
        return Clock(skipped, latest - skipped, None, gap, late)

    def left_ms(self, id: int, ttl: int, log_time_ms: int) -> int:
        """The time until a deadline, whose key was written for `ttl` seconds."""
        deadline_ms = deadline_of(id)
        lead_ms = self.lead_ms(deadline_ms - 1000 * ttl) if self.late else 0
        return deadline_ms - lead_ms - self.skipped_ms - log_time_ms

    def lead_ms(self, written_ms: int) -> int:
        """Return how long before its deadline a key expires, if the key got the deadline at `written_ms`."""
        return sum(gap.length_ms for gap in self.late if written_ms <= gap.began_ms)


FIELDS_OF_VERSION_9: Final = 5


def clock_to_json(clock: Clock) -> list[Any]:
    """Return the clock's fields for a snapshot. The fields of version 10 are left out while they are unused, since
    members of version 9 must be able to read the snapshot."""
    return list(clock if clock.settings else clock[:FIELDS_OF_VERSION_9])


def clock_from_json(fields: Any) -> Clock:
    """Decode the result of `clock_to_json`. Raises one of MALFORMED for invalid data."""
    skipped, origin, unmeasured, disputed, late, *of_version_10 = fields
    settings, open_gaps = of_version_10 or ((), ())
    gaps = [None if gap is None else Gap(*map(int, gap)) for gap in (unmeasured, disputed)]
    late_gaps = tuple(LateGap(*map(int, gap)) for gap in late)
    return Clock(
        int(skipped),
        None if origin is None else int(origin),
        gaps[0],
        gaps[1],
        late_gaps,
        tuple(WallSetting(*map(int, each)) for each in settings),
        tuple(OpenGap(*map(int, gap)) for gap in open_gaps),
    )


NEW_CLOCK: Final = Clock()
