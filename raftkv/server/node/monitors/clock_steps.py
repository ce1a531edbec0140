"""Logs the steps of the deadlines' clock, and those of the wall clocks that explain why keys expire late."""

import logging
from datetime import timedelta

from raftkv.core.state.deadlines.clock import Clock
from raftkv.core.state.deadlines.wall_settings import STEP_MS

log = logging.getLogger("raftkv")


def log_steps(before: Clock, after: Clock, has_deadlines: bool = True) -> None:
    """Log the steps between the clock before and after a clock entry. Call this before the entry deletes keys."""
    counted_ms = after.counted_since(before)
    # Without deadlines, an idle leader writes no clock entries, so the gap need not have been an outage.
    if counted_ms > STEP_MS and not has_deadlines:
        log.info("the deadlines' clock steps ahead by %s, while no key has a deadline", _show(counted_ms))
    elif counted_ms > STEP_MS:
        log.warning(
            "the deadlines' clock steps ahead by %s, since the members' clocks show an outage of that length: "
            "keys and jobs whose time ran out in it expire now, and delayed jobs become due",
            _show(counted_ms),
        )
    old, new = before.origin_ms, after.origin_ms
    if old is None or new is None or not after.settings:
        return
    # Compare with the recorded settings, which a majority has confirmed: a single wrong clock can move `origin_ms`.
    if left := [each.origin_ms for each in after.settings if new < each.origin_ms - STEP_MS <= old]:
        log.warning(
            "the clocks of a majority have gone back by %s: no key expires early for that, but check these clocks",
            _show(left[-1] - new),
        )
    elif (ahead_ms := min(new, after.settings[0].origin_ms) - old) > STEP_MS:
        log.warning("the clocks of a majority seem to have been set ahead by %s, which is no outage", _show(ahead_ms))


def _show(duration_ms: int) -> str:
    return str(timedelta(seconds=round(duration_ms / 1000)))
