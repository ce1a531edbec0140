"""Estimates when a revision was written. Keys have no times, and people want to know how long a job has waited."""

from bisect import bisect_right
from typing import Final

RevisionTimes = tuple[tuple[int, int], ...]
"""Some revisions, each with its log time in milliseconds, oldest first."""

_STEP_MS: Final = 1000
_MAX_TIMES: Final = 2000
_PRECISION: Final = 32
"""Once `_MAX_TIMES` revisions are recorded, some are dropped. An estimated age may then be too high by about
1/_PRECISION of its value."""


def with_time(times: RevisionTimes, revision: int, time_ms: int) -> RevisionTimes:
    if times and time_ms < times[-1][1] + _STEP_MS:
        return times
    if len(times) >= _MAX_TIMES:
        kept = [times[0]]
        for each in times[1:]:
            if (each[1] - kept[-1][1]) * _PRECISION > time_ms - each[1]:
                kept.append(each)
        times = tuple(kept)
    return (*times, (revision, time_ms))


def age_ms(times: RevisionTimes, revision: int, time_ms: int) -> int:
    """Return the log time that has passed since a revision. A revision older than all in `times` counts as the first of
    them."""
    position = bisect_right(times, revision, key=lambda each: each[0])
    return max(time_ms - times[max(position - 1, 0)][1], 0) if times else 0
