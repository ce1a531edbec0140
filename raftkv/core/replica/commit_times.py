"""Measures how long the leader takes to commit, for metrics.

To measure each write would cost too much, so there is a pause after each measurement. During the pause, the node only
compares the time with `due_at` after each round, that is, after each call of `Replica.run_round`.
"""

import math
from typing import Final

from raftkv.core.raft.core import Raft
from raftkv.core.storage.durations import FINE_LIMITS_S, Durations

_PAUSE_S: Final = 0.05
"""Seconds between two measurements."""


class CommitTimes:
    """Samples the time from appending an entry to committing it. Only the thread that holds the replica's lock may call
    `after_round`."""

    def __init__(self) -> None:
        self.durations = Durations(FINE_LIMITS_S)
        self.due_at = -math.inf
        """From this time on, the node has to call `after_round` after each round."""
        self._term = 0
        """The leader's term at the beginning of this measurement; 0: it has not begun."""
        self._last_index = 0
        self._began: float | None = None
        """The start of the round that appended the entry at `_last_index`; None: the measurement waits for an entry."""

    def after_round(self, raft: Raft, began: float, now: float) -> None:
        """Begin, continue or end a measurement, after a round that began at `began`."""
        if raft.leader_id != raft.id:
            self._end(now)
            return
        term = raft.current_term
        last_index = raft.log.last_index
        if term != self._term:
            self._term = term
            self._last_index = last_index
            self._began = None
        elif self._began is None and last_index > self._last_index:
            self._last_index = last_index
            self._began = began
        if self._began is not None and raft.committed_index >= self._last_index:
            self.durations.add(now - self._began)
            self._end(now)

    def _end(self, now: float) -> None:
        self._term = 0
        self._began = None
        self.due_at = now + _PAUSE_S
