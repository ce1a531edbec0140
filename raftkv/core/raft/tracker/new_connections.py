"""Counts a follower's attempts to open new connections to its leader, and to the other voters (reachability.py).

An attempt is not waited for: the next one begins while it may still be in progress. So a slow link has the whole
timeout for a response, and the end of a fault is noticed soon. Attempts are counted instead of seconds, so that a pause
of this process does not count as the leader's silence.
"""

import math
from dataclasses import dataclass, field
from typing import Final

_ATTEMPTS_IF_WELL: Final = 2
"""The number of attempts in each timeout while the leader responds."""
_ATTEMPTS: Final = 5
"""The number of attempts in each timeout while it does not."""
_SUCCESSES: Final = 3
"""Another voter counts as reachable once it has responded to this many attempts in a row, and the leader to none. When
an outage of the whole network or of DNS ends, that voter may respond a moment before the leader does."""


@dataclass(slots=True)
class NewConnections:
    """What a follower has found out since its leader last responded on a new connection."""

    began_at: float = -math.inf
    """When the last attempt began."""
    attempts: int = 0
    have_failed: bool = False
    """Whether the attempts have had no response from the leader for the whole timeout."""
    reached: tuple[int, ...] = ()
    """The other voters that can be reached."""
    responders: set[int] = field(default_factory=set)
    """The other voters that have responded since the last attempt began."""
    _successes: dict[int, int] = field(default_factory=dict)

    def due_at(self, follows_since: float, timeout: float) -> float:
        return max(self.began_at, follows_since) + timeout / (_ATTEMPTS if self.attempts else _ATTEMPTS_IF_WELL)

    def begin_attempt(self, now: float) -> None:
        self._successes = {voter: self._successes.get(voter, 0) + 1 for voter in sorted(self.responders)}
        self.reached = tuple(voter for voter, successes in self._successes.items() if successes >= _SUCCESSES)
        self.responders.clear()
        self.have_failed = self.attempts >= _ATTEMPTS
        self.attempts += 1
        self.began_at = now
