"""The messages between members. Their names are those of the Raft paper (figures 2 and 13) and the dissertation
(TimeoutNow, 3.10)."""

from dataclasses import KW_ONLY, dataclass, field
from enum import IntEnum

from raftkv.core.raft.types import Entry, Leadership, LogPosition, SnapshotMeta


class Stall(IntEnum):
    """What fails although a leader's heartbeats arrive (stalls.py and reachability.py)."""

    NONE = 0
    FOLLOWER = 1
    """Its entries do not arrive at the recipient of the request."""
    QUORUM = 2
    """Its entries do not arrive at so many voters that none can be committed."""
    UNREACHABLE = 3
    """The voters cannot open new connections to it."""


class Durability(IntEnum):
    """What a leader knows of deleted data directories (durability.py)."""

    FULL = 0
    REDUCED = 1
    """A member has lost its directory, but the voters that respond and have theirs are a quorum."""
    LOST = 2
    """They are no quorum, so writes are refused."""


@dataclass(frozen=True, slots=True)
class Envelope:
    """The base of all messages. The driver, which does the algorithm's I/O (see core.py), sets `call`, `incarnation`
    and `joined` when a message arrives.

    A member that has lost its disk may have forgotten votes and entries, so its replies must not count
    (incarnations.py).
    """

    sender: int
    recipient: int
    term: int
    """The sender's term. Only a pre-vote request, and a reply that grants it, have the next term, which has not
    begun."""
    _: KW_ONLY
    call: int = 0
    """Identifies the call in which a request arrived; the reply returns it."""
    incarnation: bytes = b""
    """The random id of the sender's data directory; empty: not given."""
    joined: int = 0
    """The index of the entry that added the sender, as its data directory records it; 0: a founding member, or not
    known."""


@dataclass(frozen=True, slots=True)
class AppendEntries(Envelope):
    """A leader's request to append entries. Without entries, it is a heartbeat (Raft paper, 5.3)."""

    prev: LogPosition
    """The position before `entries`. The follower rejects the request if its log has no such entry."""
    entries: tuple[Entry, ...]
    leader_commit: int
    lease_duration_ms: int
    """For how long the follower should promise to let no other leader serve; 0: it need not promise anything."""
    round: int
    """The number of the leader's latest round in this term. In each round, the leader sends a request to every
    follower. The reply returns the number, which acknowledges the round."""
    is_notice: bool = False
    """Whether the request has no entries, but is no heartbeat: it should arrive after the entries that were sent before
    it. It tells a waiting follower the commit index, or asks whether those entries have arrived. This field is not
    transmitted."""
    rank: int = 0
    """The recipient's place among the voters by priority, from 1. It decides who stands first in an early election. If
    it is 0, the ids decide."""
    stall: Stall = Stall.NONE
    """The stall that affects the recipient."""
    durability: Durability = Durability.FULL
    """What the leader knows of lost data directories (durability.py)."""

    def accepted(
        self,
        term: int,
        match_index: int,
        own_delay_ms: int = 0,
        priority: int = 0,
        has_resigned: bool = False,
        backlog_ms: int = 0,
        sync_us: int = 0,
        earlier_stalls: int = 0,
    ) -> AppendEntriesReply:
        return AppendEntriesReply(
            self.recipient,
            self.sender,
            term,
            True,
            self.round,
            match_index,
            own_delay_ms=own_delay_ms,
            priority=priority,
            has_resigned=has_resigned,
            backlog_ms=backlog_ms,
            sync_us=sync_us,
            earlier_stalls=earlier_stalls,
            call=self.call,
        )

    def rejected(self, term: int, conflicting_term: int = 0, conflicting_index: int = 0) -> AppendEntriesReply:
        conflict = self.prev.index, conflicting_term, conflicting_index
        return AppendEntriesReply(self.recipient, self.sender, term, False, self.round, 0, *conflict, call=self.call)


@dataclass(frozen=True, slots=True)
class AppendEntriesReply(Envelope):
    success: bool
    round: int
    """The request's round; 0 if the request belongs to an earlier term than the follower's."""
    match_index: int = 0
    """On success: this request has shown that the follower's durable log equals the leader's up to this index."""
    rejected_index: int = 0
    """On failure: the request's `prev.index`."""
    conflicting_term: int = 0
    """On failure: the term of the follower's entry at `rejected_index`; 0 if its log is shorter."""
    conflicting_index: int = 0
    """On failure: the follower's first uncommitted entry of `conflicting_term`, or the first index that it lacks."""
    wants_commits: bool = False
    """Whether the follower wants each new commit index at once, because its clients wait for it."""
    own_delay_ms: int = 0
    """On success: how long the follower's last syncs and pauses took (tracker/own_delays.py)."""
    priority: int = 0
    """On success: the follower's `Config.priority`."""
    has_resigned: bool = False
    """On success: whether the follower has recently given up the leadership because it was slow or stalled."""
    backlog_ms: int = 0
    """On success: how long the follower expects to need to apply its log (tracker/backlog.py)."""
    sync_us: int = 0
    """On success: how long a sync of the follower's log takes (tracker/disk_speed.py). If it is 0, the leader uses
    `own_delay_ms`, which includes the time to apply."""
    earlier_stalls: int = 0
    """On success: how many leaders in a row have stepped down because of a stall, if the follower has just done so
    (stalls.py)."""
    is_busy: bool = False
    """Whether new entries have to wait at the follower, because it is in the middle of a long apply, or its driver
    delays them."""
    cannot_connect: bool = False
    """On success: whether the follower's new connections to the leader have been failing for long (reachability.py).
    """
    reached: tuple[int, ...] = ()
    """With `cannot_connect`: the other voters to which its new connections succeed, and whose own reach it."""
    has_lost_directory: bool = False
    """On success: whether the follower's data directory was deleted, so that the entries up to `match_index` are not
    durable (durability.py).
    """


@dataclass(frozen=True, slots=True)
class RequestVote(Envelope):
    """A candidate's request for a vote (5.2), or with `pre_vote` a pre-candidate's (dissertation, 9.6)."""

    last: LogPosition
    pre_vote: bool = False
    released: Leadership | None = None
    """The leader that transferred its leadership to the sender, and the term in which it led. It has given up its lease
    for the rest of that term, so voters do not count what they promised it in that term."""
    voter_incarnation: bytes = b""
    """The incarnation that has the recipient's vote in the sender's configuration; empty if the configuration names
    none."""
    rank: int = 0
    """The sender's `Member.rank`. It decides which of two pre-candidates continues, but never a vote."""
    by_operator: bool = False
    """Whether the election follows from a transfer that an operator has asked for. Only for monitoring."""


@dataclass(frozen=True, slots=True)
class RequestVoteReply(Envelope):
    granted: bool
    pre_vote: bool = False
    remaining_lease_ms: int = 0
    """How long the voter's promises to earlier leaders still hold; milliseconds, rounded up."""
    refusal: str = field(default="", compare=False)
    """Why the vote is not granted; only for logs."""


@dataclass(frozen=True, slots=True)
class InstallSnapshot(Envelope):
    """A leader's snapshot for a follower that needs compacted entries (Raft paper, section 7).

    The drivers transfer the file. The leader's driver begins when the algorithm sends this message. The follower's
    driver passes the message to the algorithm when the whole file is checked and durable, or at once if the follower
    does not need the snapshot.

    An acknowledged round renews the leader's lease, but a follower promises no lease when it receives a snapshot. So
    the reply acknowledges no round.
    """

    snapshot: SnapshotMeta
    sent_in_round: int = 0
    """The leader's round when it sent this. If the recipient's id has passed to a new member since then, or the
    recipient has a new incarnation, the leader ignores the reply, which is about the old log. The number is not sent
    over the network: the leader's driver adds it to the reply."""

    def accepted(self, term: int, match_index: int) -> InstallSnapshotReply:
        return InstallSnapshotReply(
            self.recipient, self.sender, term, True, match_index, self.sent_in_round, call=self.call
        )

    def refused(self, term: int) -> InstallSnapshotReply:
        return InstallSnapshotReply(self.recipient, self.sender, term, False, 0, self.sent_in_round, call=self.call)


@dataclass(frozen=True, slots=True)
class InstallSnapshotReply(Envelope):
    success: bool
    """False only if the request belongs to an earlier term than the follower's."""
    match_index: int = 0
    """On success: the follower's durable log equals the leader's up to this index."""
    sent_in_round: int = 0


@dataclass(frozen=True, slots=True)
class TimeoutNow(Envelope):
    """A leader's request to start an election at once, so that the recipient takes over (dissertation, 3.10). The
    sender has given up its lease for the rest of `term`."""

    by_operator: bool = False
    """Whether an operator has asked for the transfer. Then the new leader ignores priorities for
    `Config.transfer_hold`."""


@dataclass(frozen=True, slots=True)
class TimeoutNowReply(Envelope):
    accepted: bool


Request = AppendEntries | RequestVote | InstallSnapshot | TimeoutNow
Reply = AppendEntriesReply | RequestVoteReply | InstallSnapshotReply | TimeoutNowReply
Message = Request | Reply
