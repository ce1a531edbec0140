"""A leader's knowledge about one follower's log.

    PROBE      the leader does not know where the logs agree. It sends one request at a time until one succeeds.
    REPLICATE  the leader knows where the logs agree. It sends new entries at once, with several requests in flight,
               and increases `next_index` without waiting for the replies.
    SNAPSHOT   the leader has compacted the entries that the follower needs next. It sends a snapshot (Raft paper,
               section 7), and only heartbeats until that has arrived or failed.

In REPLICATE, a rejection or a failed call leads back to PROBE; in SNAPSHOT, only a failed call does.
"""

import math
from collections import deque
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, NamedTuple

from raftkv.core.raft.tracker.delivery import Delivery
from raftkv.core.raft.types import Config

NEAR_SECONDS: Final = 0.004
"""If a follower responds within this time, entries may wait for its reply, so that they share a request."""


class InFlight(NamedTuple):
    """A pending request with entries."""

    last_index: int
    size: int
    sent_at: float


class ProgressState(Enum):
    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


@dataclass(slots=True)
class Progress:
    next_index: int
    """The next entry to send; greater than `match_index`."""
    match_index: int = 0
    """The last index up to which the follower's *durable* log is known to equal the leader's. It never decreases: if
    the follower loses entries, the leader replaces this whole object."""
    matched_in_round: int = 0
    """The leader's round when `match_index` last increased."""
    rewound_in_round: int = 0
    """The leader's round when a rejection last lowered `next_index`. Rejections from earlier rounds are ignored, since
    they report the same missing entries. On a slow link, they arrive long after the rejection of a heartbeat, when
    those entries are already in flight."""
    state: ProgressState = ProgressState.PROBE
    probe_sent: bool = False
    """PROBE only: no more entries are sent until the follower responds to the last request or a heartbeat."""
    in_flight: deque[InFlight] = field(default_factory=deque)
    bytes_in_flight: int = 0
    checked_at: float = -math.inf
    """When the leader last asked whether the entries in flight have arrived."""
    failed_at: float = -math.inf
    """When a call to the follower last failed."""
    last_response_time: float = math.inf
    """How long the follower took to respond to the last request with entries, in seconds."""
    own_delay: float = 0.0
    """`AppendEntriesReply.own_delay_ms` of the follower's last successful reply, in seconds."""
    sync_time: float = 0.0
    """`AppendEntriesReply.sync_us` of the same reply, in seconds."""
    has_resigned: bool = False
    """`AppendEntriesReply.has_resigned` of the same reply."""
    has_lost_directory: bool = False
    """Whether the follower has reported that its data directory was deleted (durability.py)."""
    cannot_connect: bool = False
    reached: tuple[int, ...] = ()
    """Both are the fields of these names in the last successful reply."""
    backlog: float = 0.0
    """`AppendEntriesReply.backlog_ms` of the same reply, in seconds; 0 if the follower could serve within the
    configured election timeout."""
    snapshot_index: int = 0
    """SNAPSHOT only: the last entry that the snapshot includes."""
    first_round: int = 1
    """The leader numbers its rounds of requests (`Rounds` in tracker/lease.py), and ignores this follower's replies to
    rounds before this one. They come from a removed member with the same id, or from a learner's earlier incarnation.
    This number is at least 1, because a reply to a request of an earlier term has round 0, and must be ignored, too."""
    wants_commits: bool = False
    """Whether the follower has to learn each commit index at once, because it has watchers or readers. Other followers
    learn it with the next entries or heartbeat, which needs no extra message."""
    awaited_index: int = 0
    """The follower's clients wait until it has applied this entry (`Raft.follower_waits`)."""
    commit_sent: int = 0
    """The commit index that the follower knows once it has received the last request."""
    incarnation: bytes = b""
    """The incarnation in which the entries up to `match_index` are durable. Replies from other incarnations are
    ignored."""
    is_replaced: bool = False
    """Whether the follower's last reply came from another incarnation than the one that has its vote."""
    is_trusted: bool = True
    """Whether the follower's replies count for a quorum. False while its vote is vacant, and once it has lost
    entries."""
    delivery: Delivery = field(default_factory=Delivery)

    @property
    def is_waiting(self) -> bool:
        """Whether the follower needs new entries and the commit index at once."""
        return self.wants_commits or self.commit_sent < self.awaited_index

    @property
    def is_distant(self) -> bool:
        """Whether entries should not wait for the follower's replies, because these take long."""
        return NEAR_SECONDS < self.last_response_time < math.inf

    def can_lead(self, delay_limit: float) -> bool:
        """Whether the follower would keep the leadership: it has not resigned, and its delays are below the limit."""
        return not self.has_resigned and self.own_delay < delay_limit

    def can_send(self, config: Config) -> bool:
        """Whether a request with entries may be sent now."""
        if self.state is ProgressState.PROBE:
            return not self.probe_sent
        if self.state is ProgressState.SNAPSHOT:
            return False
        if len(self.in_flight) < config.max_appends_in_flight:
            return True
        return self.is_distant and self.bytes_in_flight < config.max_bytes_in_flight

    def entries_sent(self, last_index: int, size: int, now: float) -> None:
        self.in_flight.append(InFlight(last_index, size, now))
        self.bytes_in_flight += size
        if self.state is ProgressState.PROBE:
            self.probe_sent = True
        else:
            self.next_index = last_index + 1

    def acknowledged(self, match_index: int, now: float) -> bool:
        """Record that the follower's log equals the leader's up to `match_index`. Returns whether that is new."""
        is_new = match_index > self.match_index
        self.match_index = max(self.match_index, match_index)
        if self.state is ProgressState.PROBE and self.in_flight and self.match_index < self.next_index - 1:
            # The reply says nothing about the pending probe. To go on from here would send the probe's entries twice.
            return is_new
        # In SNAPSHOT, `next_index` is the entry that the follower lacked. A reply with a lower `match_index` belongs to
        # a heartbeat or an earlier request, not the snapshot.
        if self.state is ProgressState.PROBE or (
            self.state is ProgressState.SNAPSHOT and self.match_index >= self.next_index
        ):
            self.state = ProgressState.REPLICATE
            if self.in_flight:
                self.next_index = self.in_flight[-1].last_index + 1  # a heartbeat may have overtaken the probe
            else:
                self.next_index = self.match_index + 1
        self.next_index = max(self.next_index, self.match_index + 1)
        while self.in_flight and self.in_flight[0].last_index <= self.match_index:
            _, size, sent_at = self.in_flight.popleft()
            self.bytes_in_flight -= size
            self.last_response_time = now - sent_at
        return is_new

    def has_lost_entries(self, rejected_index: int, round: int) -> bool:
        """Whether a rejection shows that the follower lacks an entry that it had acknowledged before the request was
        sent."""
        return rejected_index <= self.match_index and round > self.matched_in_round

    def is_stale_rejection(self, rejected_index: int) -> bool:
        """Whether a rejection belongs to an old request, so that it no longer matters."""
        if self.state is ProgressState.PROBE:
            return rejected_index != self.next_index - 1
        if self.state is ProgressState.SNAPSHOT:
            return True
        return rejected_index <= self.match_index

    def call_failed(self) -> None:
        """Return to PROBE, because requests in flight may be lost. The next heartbeat is the next probe: a probe sent
        at once could fail at once, in an endless loop. The probe checks whether the follower has the last entry that
        was sent, so that entries which have arrived are not sent again."""
        self.probe(self.match_index + 1 if self.state is ProgressState.SNAPSHOT else self.next_index)
        self.probe_sent = True

    def probe(self, next_index: int) -> None:
        """Search for the place where the logs agree, from next_index downwards."""
        self.state = ProgressState.PROBE
        self.probe_sent = False
        self.next_index = max(next_index, self.match_index + 1)
        self._forget_in_flight()

    def snapshot_sent(self, snapshot_index: int) -> None:
        self.state = ProgressState.SNAPSHOT
        self.snapshot_index = snapshot_index
        self._forget_in_flight()

    def _forget_in_flight(self) -> None:
        self.in_flight.clear()
        self.bytes_in_flight = 0

    @property
    def needs_from(self) -> int:
        """The first entry that the follower still needs."""
        return 1 + (self.snapshot_index if self.state is ProgressState.SNAPSHOT else self.match_index)

    def response_time(self, now: float) -> float:
        """How long the follower takes to respond to a request with entries, in seconds; inf unless it is in REPLICATE,
        and its responses count."""
        if self.state is not ProgressState.REPLICATE or not self.is_trusted:
            return math.inf
        return max(self.last_response_time, now - self.in_flight[0].sent_at if self.in_flight else 0.0)

    def is_overdue(self, now: float, timeout: float) -> bool:
        """Whether a reply has been missing for more than `timeout` seconds, so that the request may be lost. Always
        False in PROBE, where each heartbeat checks that anyway."""
        if self.state is not ProgressState.REPLICATE or not self.in_flight:
            return False
        return now - max(self.in_flight[0].sent_at, self.checked_at) > timeout


@dataclass(slots=True)
class CatchingUp:
    """Finds out when a learner is close enough to the end of the log to get its vote (dissertation, 4.2.1).

    Replication to the learner is divided into rounds. A round ends when the learner has all entries that the leader's
    log had when the round began. A learner that completes one within an election timeout has caught up: once it has a
    vote, it does not delay commits for longer than an election would.
    """

    target: int
    """The last index of the leader's log when the round began."""
    began: float
    first_done_at: float = math.inf
    """When the learner first completed a round in time."""

    def is_done(self, match_index: int, last_index: int, now: float, election_timeout: float) -> bool:
        """Whether the learner has caught up, now that its log matches up to `match_index`. If the round has ended too
        late, this begins the next one, which ends at once if the learner has the whole log."""
        if match_index < self.target:
            return False
        if now - self.began <= election_timeout:
            return True
        self.target = last_index
        self.began = now
        return match_index >= last_index
