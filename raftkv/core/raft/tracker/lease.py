"""Leases, under which a leader serves reads without asking its followers (dissertation, 6.4.1).

A leader holds a lease while a quorum has promised to let no other leader serve. Members compare only durations, on
clocks whose rates differ by no more than an assumed drift:

* the leader counts from the moment it *sent* the request that a quorum acknowledged, and subtracts the drift;
* a voter counts from the moment it *received* the request, and adds the drift.

A promise does not keep a voter from voting. Instead, the vote says how long the voter's promises still hold. Until they
have ended, the new leader commits no entries and serves no reads. Any two quorums share a voter, so the new leader
hears of every lease.

CRIU restores a process with monotonic clocks that go on from the checkpoint, so only the wall clock shows the pause.
The leader therefore measures its lease on the wall clock too. That clock can end a lease early, but never prolongs
one. Promises ignore it, since a step forward would shorten them.
"""

import math
from collections import deque
from collections.abc import Collection
from dataclasses import dataclass

from raftkv.core.raft.tracker.quorum import quorum_size, reached_by_quorum
from raftkv.core.raft.types import Leadership


@dataclass(frozen=True, slots=True)
class LeaderLease:
    """A leader's lease. While it is valid, any thread may serve reads from the applied state."""

    term: int
    until: float
    wall_from: float
    wall_until: float
    """The lease's beginning and end by the wall clock. An earlier time shows that this clock was set back, or that the
    process was restored on a machine whose clock is behind. Either could hide a pause."""

    def is_valid(self, now: float, wall_time: float) -> bool:
        return now < self.until and self.wall_from <= wall_time < self.wall_until


class Promises:
    """The promises that a voter has given to leaders. It keeps them in every role, even if it is configured to hold no
    lease itself when it leads (LEASES = off)."""

    def __init__(self, clock_drift: float) -> None:
        self._clock_drift = clock_drift
        self._until: dict[tuple[int, int], float] = {}
        """(leader, term) -> when the promise to this leader ends. If the leader transfers its leadership, it gives up
        its lease for this term. Then the promise for this term no longer counts, but all others do."""

    def promise(self, leader: int, term: int, duration_ms: int, now: float) -> None:
        """Promise `duration_ms` from now. A shorter promise does not shorten an earlier one."""
        for expired in [to for to, until in self._until.items() if until <= now]:
            del self._until[expired]
        to = (leader, term)
        until = self._end(duration_ms, now)
        self._until[to] = max(until, self._until.get(to, until))

    def are_covered_by(self, duration_ms: int, now: float) -> bool:
        """Whether no promise ends later than a new one of `duration_ms` would."""
        return self.until() <= self._end(duration_ms, now)

    def _end(self, duration_ms: int, now: float) -> float:
        return now + duration_ms / 1000 * (1 + self._clock_drift)

    def until(self, released: Leadership | None = None) -> float:
        """When the last promise ends; -inf if there is none. A promise to `released` does not count: that leader has
        given up its lease for the rest of its term."""
        return max((until for to, until in self._until.items() if to != released), default=-math.inf)

    def remaining_ms(self, now: float, released: Leadership | None = None) -> int:
        """How long the last promise still holds, not counting one to `released`; milliseconds, rounded up."""
        until = self.until(released)
        return math.ceil(max(0.0, until - now) * 1000)


class Rounds:
    """The rounds of requests that a leader sends in its term: when each began, and the last one that each voter has
    acknowledged.

    They serve three purposes. The lease lasts from the beginning of the last round that a quorum acknowledged.
    ReadIndex needs a quorum's replies to a round that began after the read arrived. CheckQuorum needs to know when a
    quorum last responded.
    """

    def __init__(self, leader: int, now: float, wall_time: float) -> None:
        self._leader = leader
        self.current = 1
        self._began: deque[tuple[int, float, float]] = deque([(1, now, wall_time)])
        """(round, time when it began, wall time then), from the last round that a quorum has acknowledged."""
        self._acknowledged: dict[int, int] = {}
        self._term_began = now
        self._responded_at: dict[int, float] = {}
        """When a voter last acknowledged a new round."""

    @property
    def oldest_began_at(self) -> float:
        """The start time of the round that `acknowledged_by_quorum` has last returned."""
        return self._began[0][1]

    @property
    def oldest_wall_time(self) -> float:
        """Like `oldest_began_at`, by the wall clock."""
        return self._began[0][2]

    def begin(self, now: float, wall_time: float) -> None:
        self.current += 1
        self._began.append((self.current, now, wall_time))

    def acknowledge(self, voter: int, round: int, now: float) -> bool:
        """Record that the voter has replied to a request of this round. Returns whether that is its first reply to this
        or a later round."""
        if not self._acknowledged.get(voter, 0) < round <= self.current:
            return False
        self._acknowledged[voter] = round
        self._responded_at[voter] = now
        return True

    def forget(self, voter: int) -> None:
        """Discard the voter's acknowledgements so far."""
        self._acknowledged.pop(voter, None)
        self._responded_at[voter] = -math.inf

    def allow_for(self, seconds: float) -> None:
        """Exclude this many seconds from the time since the voters last responded. This does not prolong the lease."""
        self._term_began += seconds
        self._responded_at = {voter: at + seconds for voter, at in self._responded_at.items()}

    def has_acknowledged(self, voter: int, round: int) -> bool:
        return self._acknowledged.get(voter, 0) >= round

    def has_responded_since(self, voter: int, since: float) -> bool:
        return self._responded_at.get(voter, -math.inf) >= since

    def acknowledged_by_quorum(self, voters: Collection[int]) -> int:
        """The last round that a quorum has acknowledged, the leader included."""
        reached = reached_by_quorum(voters, self._acknowledged | {self._leader: self.current})
        while self._began[0][0] < reached:
            self._began.popleft()
        return reached

    def quorum_responded_at(self, voters: Collection[int], now: float) -> float:
        """When a quorum has last *responded*; at first, when the term began. The leader itself counts as responding
        now.

        This is for CheckQuorum. It needs the time when the leader processed the responses, not the beginning of the
        round: if the leader's own disk was slow, the leader processed the responses late. Then the round began long
        ago, although the followers responded at once.
        """
        times = [now if voter == self._leader else self._responded_at.get(voter, self._term_began) for voter in voters]
        return sorted(times, reverse=True)[quorum_size(voters) - 1]

    def quorum_round_began_at(self, voters: Collection[int]) -> float:
        """Return when the last round that a quorum has acknowledged *began*; at first, when the term began.

        -inf if this is no longer known. That is possible after a change of the voters: a quorum of the new ones may
        have acknowledged only rounds that are older than `_began`.
        """
        reached = self.acknowledged_by_quorum(voters)
        round, began, _ = self._began[0]
        return began if round <= max(reached, 1) else -math.inf
