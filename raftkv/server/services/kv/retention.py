"""Compacts the history by age or by count, and does the work on it that writes leave for later.

The leader proposes the compactions, so all members drop the same changes. Every member notes when it had reached which
revision, since any may become the leader. A member knows no times from before its start, and a follower reaches a
revision later than the leader. So a revision may be kept for too long, but never for too short a time.
"""

import time
from bisect import bisect_left
from collections.abc import Callable
from typing import Final, NamedTuple

from raftkv.core.state.history import NOTHING_COMPACTED
from raftkv.core.state.machine import StateMachine

_SAMPLES: Final = 600
"""The most samples within the retention time."""
_COMPACTIONS: Final = 10
"""The most compactions within the retention time."""
REVISIONS_INTERVAL_S: Final = 300.0
"""Seconds between two compactions by the number of revisions, as in etcd."""
_BUSY_CHANGES: Final = 4000
"""In a tick with this many changes or more, the history is not indexed: indexing could not keep up, and would slow down
the writes."""


class _Sample(NamedTuple):
    revision: int
    time: float


class HistoryExtent(NamedTuple):
    size: int
    seconds: float
    """For how long all revisions can be read, as far as the samples go back."""
    is_cut_short: bool
    """Whether a limit has dropped a revision that was still current within the retention time."""


class Retention:
    def __init__(
        self,
        machine: StateMachine,
        read: Callable[[Callable[[StateMachine], int]], int | None],
        compact: Callable[[int], None],
        seconds: float,
        min_bytes: int,
        revisions: int = 0,
        default_limit: int = 0,
    ) -> None:
        """`read` calls a function under the replica's lock. `compact` proposes a compaction, which may fail silently.
        Revisions are kept for `seconds` (0: for ever), and beyond that as far as they fit into `min_bytes`. If
        `revisions` is set, a periodic compaction keeps only that many revisions, whatever their age. `default_limit` is
        as in `ServiceLimits.default_history_bytes`."""
        self._machine = machine
        self._read = read
        self._compact = compact
        self._seconds = seconds
        self._min_bytes = min_bytes
        self._revisions = revisions
        self._default_limit = default_limit
        self._counted_at: float | None = None
        self._samples: list[_Sample] = []
        """When this member had reached which revision, oldest first. Only the first sample may be older than the
        retention time. Other threads read the list, so it is replaced, never changed in place."""
        self._revision = 0
        self._history_length = 0
        self._now = 0.0
        self._cut_at = NOTHING_COMPACTED
        self._next_compaction = 0.0
        self.has_work = False
        """Whether the last tick may have left chunks without an index."""

    def tick(self, now: float, is_leader: bool) -> None:
        """Propose a compaction if one is due, index a chunk of the history, and free dropped chunks. Called at each
        tick of the `Ticker`, by a thread that may wait for the replica's lock."""
        history = self._machine.history
        revision = self._machine.revision
        self._now = now
        if self._seconds:
            self._sample(revision, now)
            if is_leader and now >= self._next_compaction and now - self._samples[0].time >= self._seconds:
                self._next_compaction = now + self._seconds / _COMPACTIONS
                self._compact_to(self._samples[0].revision)
        if self._counted_at is None:
            self._counted_at = now
        elif self._revisions and now - self._counted_at >= REVISIONS_INTERVAL_S:
            self._counted_at = now
            if is_leader and revision - self._revisions > max(history.compacted, 0):
                self._compact(revision - self._revisions)
        if is_leader:
            self._limit_long_keys()
        # Measure the load both by the revision and by the history's length: the revision stands still during a large
        # deletion, and the history does not grow once it is at its limit.
        length = len(history)
        is_busy = max(revision - self._revision, length - self._history_length) >= _BUSY_CHANGES
        self.has_work = is_busy or history.index_a_chunk()
        self._revision = revision
        self._history_length = length
        while history.free_a_chunk():
            time.sleep(0)

    def _sample(self, revision: int, now: float) -> None:
        samples = self._samples
        if not samples or now - samples[-1].time >= self._seconds / _SAMPLES:
            samples = [*samples, _Sample(revision, now)]
        while len(samples) > 1 and now - samples[1].time >= self._seconds:
            samples = samples[1:]
        self._samples = samples

    def _compact_to(self, aged: int) -> None:
        history = self._machine.history
        if aged > history.compacted and history.size > self._min_bytes:
            kept = self._read(self._oldest_of_minimum)
            if kept is not None and min(aged, kept) > history.compacted:
                self._compact(min(aged, kept))

    def _limit_long_keys(self) -> None:
        """Compact if the history, together with its keys, takes too much memory. Its counted size leaves out the keys,
        and long ones could take several times as much."""
        history = self._machine.history
        (_, limit) = self._machine.history_limits
        is_lowered = 0 < limit < self._default_limit
        if (self._min_bytes < limit or is_lowered) and (
            revision := history.revision_within_memory(limit)
        ) > history.compacted:
            self._cut_at = revision
            self._compact(revision)

    def _oldest_of_minimum(self, machine: StateMachine) -> int:
        """Return the revision up to which the history can be compacted if the newest `min_bytes` of changes are to
        stay."""
        history = machine.history
        position = history.position_within(self._min_bytes)
        return history.revision_at(position - 1) if position else history.compacted

    def measure(self) -> HistoryExtent:
        """Return the history's size, and how far back it reaches. Safe from any thread."""
        history = self._machine.history
        samples = self._samples
        readable = samples[bisect_left(samples, history.compacted, key=lambda sample: sample.revision) :]
        seconds = min(self._now - readable[0].time, self._seconds) if readable else 0.0
        is_cut_short = bool(samples) and max(history.trimmed, self._cut_at) > samples[0].revision
        return HistoryExtent(history.size, seconds, is_cut_short)
