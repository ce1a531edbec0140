"""Remembers earlier values of a node's counters, so that DOCTOR can judge by their recent increase.

Totals since the start would hide a new fault of an old node, and report a fault that ended long ago. The metrics
themselves stay cumulative, since Prometheus computes its own windows.
"""

import math
from collections import deque
from collections.abc import Callable, Mapping
from typing import Final

from raftkv.core.storage.durations import Durations
from raftkv.server.api.http.exposition import histogram, values

LATEST_S: Final = 10.0
"""The window that shows a sudden change. A disk that has become slow completes so few syncs that the fast ones of the
last minutes outnumber them."""
RECENT_S: Final = 300.0
"""The window for durations."""
_EVENTS_S: Final = 3600.0
"""The window for rare events."""
_STEPS: Final = 60

type Histograms = Mapping[str, Mapping[str, Durations]]
"""A metric's name -> its labels -> the durations."""


class _Ring[T]:
    """Samples that cover `span_s` seconds in a fixed number of steps."""

    def __init__(self, span_s: float) -> None:
        self._step_s = span_s / _STEPS
        self._samples: deque[tuple[float, T]] = deque(maxlen=_STEPS + 2)
        self.due_at = -math.inf

    def add(self, now: float, sample: T) -> None:
        self.due_at = now + self._step_s
        self._samples.append((now, sample))

    def at(self, time: float) -> T | None:
        """Return the last sample up to this time; None if the node had not started yet."""
        return next((sample for taken_at, sample in reversed(self._samples.copy()) if taken_at <= time), None)


class RecentCounts:
    """The increase of some histograms and counters within a window. A window is up to one step longer than its nominal
    length. The methods other than `tick` are safe from any thread."""

    def __init__(
        self, histograms: Callable[[], Histograms], events: Callable[[], Mapping[str, int]], now: Callable[[], float]
    ) -> None:
        """`histograms` and `events` return the present totals, by their metrics' names."""
        self._now = now
        self._histograms = histograms
        self._events = events
        # The copies are found by the original object, since a peer's durations begin anew if its address changes.
        self._earlier_durations: _Ring[dict[Durations, Durations]] = _Ring(RECENT_S)
        self._earlier_events: _Ring[Mapping[str, int]] = _Ring(_EVENTS_S)

    def tick(self) -> None:
        """Take the samples that are due."""
        now = self._now()
        if now >= self._earlier_durations.due_at:
            copies = {each: each.since(None) for series in self._histograms().values() for each in series.values()}
            self._earlier_durations.add(now, copies)
        if now >= self._earlier_events.due_at:
            self._earlier_events.add(now, self._events())

    def durations(self, seconds: float) -> dict[str, float]:
        """Return the histograms of the last `seconds`, at most RECENT_S, with keys as on the page /metrics."""
        earlier = self._earlier_durations.at(self._now() - seconds) or {}
        return values(
            histogram(name, {labels: each.since(earlier.get(each)) for labels, each in series.items()})
            for name, series in self._histograms().items()
        )

    def events(self) -> dict[str, float]:
        """Return the increase of each counter in the last hour."""
        earlier = self._earlier_events.at(self._now() - _EVENTS_S) or {}
        return {name: count - earlier.get(name, 0) for name, count in self._events().items()}
