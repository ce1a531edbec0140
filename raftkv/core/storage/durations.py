"""A histogram of durations, for metrics."""

from typing import Final

LIMITS_S: Final = tuple(0.001 * 2**n for n in range(14))
"""The upper limits of the buckets for disk syncs, from 1 ms to 8 s."""
FINE_LIMITS_S: Final[tuple[float, ...]] = (
    *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05),
    *(0.1, 0.25, 0.5, 1.0, 2.5, 5.0),
)
"""The upper limits of the buckets for calls, round trips and commits, which may take far less than 1 ms. The type
has no length, because mypyc compiles the reading of a constant tuple of fixed length wrongly if it has floats."""


class Durations:
    """Counts durations in buckets. Only one thread at a time may call `add`. Any thread may read the fields
    meanwhile."""

    def __init__(self, limits_s: tuple[float, ...] = LIMITS_S) -> None:
        self.limits_s = limits_s
        self.counts = [0] * (len(limits_s) + 1)
        """`counts[i]` is the number of durations above `limits_s[i - 1]` and up to `limits_s[i]`. The last one counts
        those above all limits."""
        self.total_s = 0.0
        self.latest_s = 0.0

    def add(self, seconds: float) -> None:
        bucket = 0  # most durations belong to one of the first buckets, so bisection would take longer
        while bucket < len(self.limits_s) and self.limits_s[bucket] < seconds:
            bucket += 1
        self.counts[bucket] += 1
        self.total_s += seconds
        self.latest_s = seconds

    def since(self, earlier: Durations | None) -> Durations:
        """Return the durations that were added after the copy `earlier` was made. With None, return a copy of all."""
        earlier = earlier or Durations(self.limits_s)
        added = Durations(self.limits_s)
        added.counts = [now - before for now, before in zip(self.counts, earlier.counts, strict=True)]
        added.total_s = self.total_s - earlier.total_s
        return added
