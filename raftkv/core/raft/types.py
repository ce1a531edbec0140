"""The values that the algorithm uses: entries, positions, the durable state, the cluster's configuration, settings.

All are immutable. Indexes and terms begin with 1; 0 means "before the first" or "none".
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final, NamedTuple


class EntryKind(IntEnum):
    """The type of an entry's payload. The algorithm decodes only that of a CONFIGURATION."""

    NO_OP = 0
    """The first entry of a leader's term (Raft paper, section 8). Payload: settings for the state machine."""
    TEXT = 1
    """One operation as UTF-8 text, as simple clients send it: `SET key value`."""
    BATCH = 2
    """A client's batch of operations, as the client encoded it (`raftkv.common.protocol.operations`)."""
    CONFIGURATION = 3
    """The members of the cluster from this entry on (dissertation, 4.1), as `raftkv.core.raft.configuration` encodes
    them."""
    SETTINGS = 4
    """Settings for the state machine, like those of a NO_OP, and further ones (`raftkv.core.state.term_settings`)."""
    CHECKED = 5
    """A batch that begins with the revision of the users and roles under which its operations were allowed
    (`raftkv.core.state.entries`). It may change users and roles. While authentication is enabled, a BATCH can
    only open and close sessions."""
    INCREMENTS = 6
    """Like CHECKED, for a batch that has the operation INCREMENT. With the revision 0, it counts as a BATCH."""
    RENEWALS = 7
    """The ids of the clients' leases that are renewed (`raftkv.core.state.etcd.leases`). Without ids, the entry only
    records the log time."""
    GROUP = 8
    """Several entries of the kinds BATCH, CHECKED and INCREMENTS in one (`raftkv.core.state.entries`)."""


@dataclass(frozen=True, slots=True, order=True)
class LogPosition:
    """An entry's place in a log. Of two logs, the one whose last position is greater is more up-to-date (Raft paper,
    5.4.1)."""

    term: int
    index: int


ORIGIN: Final = LogPosition(term=0, index=0)
"""The position before the first entry of every log."""


# An entry is never changed, but the class is not frozen: that would take 1 us more for each entry, a tenth of the time
# of a restart.
@dataclass(slots=True, unsafe_hash=True)
class Entry:
    """One entry of the log. Two entries with the same index and term are equal (Log Matching, 5.3)."""

    index: int
    term: int
    kind: EntryKind
    payload: bytes = b""
    time_ms: int = 0
    """Log time in milliseconds, set by the leader. It never decreases along the log, and stands still while no leader
    serves. The state machine has no other clock."""

    @property
    def position(self) -> LogPosition:
        return LogPosition(self.term, self.index)


def payload_bytes(entries: Sequence[Entry]) -> int:
    size = 0
    for entry in entries:
        size += len(entry.payload)
    return size


@dataclass(frozen=True, slots=True)
class Proposal:
    """Data that a client wants to append. The leader creates an entry from it."""

    kind: EntryKind
    payload: bytes


@dataclass(frozen=True, slots=True)
class HardState:
    """What must be durable before a message that depends on it is sent (figure 2, "persistent state").

    It is written as one record, so that a crash can't separate a term from its vote.
    """

    term: int = 0
    voted_for: int = 0
    """The member that got this member's vote in `term`; 0: none."""
    longest_promise_ms: int = 0
    """The longest lease that this member has promised to a leader, in milliseconds. After a restart, the member assumes
    that it has just given this promise. A shorter promise lowers this value, unless an earlier promise ends later."""


@dataclass(frozen=True, slots=True)
class SnapshotMeta:
    """Which part of the log a snapshot replaces (section 7)."""

    last: LogPosition
    """The last entry that the snapshot includes."""
    time_ms: int = 0
    """The log time of that entry. If a leader has no entries after the snapshot, its log time continues from here."""
    configuration: bytes = b""
    """The configuration as of that entry, encoded."""


class Leadership(NamedTuple):
    """A leader in one of its terms. Voters promise a lease to it, and a leadership transfer ends these promises."""

    leader: int
    term: int


NOT_CAUGHT_UP: Final = 1 << 60
"""Stands for the index at which a member will have caught up, while that is not known (catch_up.py)."""

NO_INCARNATION: Final = bytes(16)
"""Stands for the incarnation of a founding member that no leader has heard from yet."""
LOST_INCARNATION: Final = b"\xff" * 16
"""Stands for the incarnation of a member that is being repaired. No data directory has this id or NO_INCARNATION, so
both make a vote vacant."""


def is_another_incarnation(named: bytes, incarnation: bytes) -> bool:
    """Whether `named`, the incarnation that a configuration records for a member, belongs to a data directory other
    than the one with `incarnation`."""
    return named not in (b"", NO_INCARNATION, incarnation)


@dataclass(frozen=True, slots=True)
class Configuration:
    """The members of the cluster. Learners receive the log, but have no vote and belong to no quorum."""

    voters: frozenset[int]
    learners: frozenset[int] = field(default_factory=frozenset)
    addresses: Mapping[int, str] = field(default_factory=dict)
    """Member -> address. Some members may have none. The algorithm does not use the addresses."""
    joined: Mapping[int, int] = field(default_factory=dict)
    """Member -> index of the entry that added it; founding members are not listed. A member that is removed and added
    again counts as another member."""
    incarnations: Mapping[int, bytes] = field(default_factory=dict)
    """Voter -> random id of the data directory that has its vote (incarnations.py)."""
    held: frozenset[int] = field(default_factory=frozenset)
    """The learners that are promoted only on request."""

    @property
    def members(self) -> frozenset[int]:
        return self.voters | self.learners if self.learners else self.voters

    def incarnation_of(self, member: int) -> bytes:
        """The incarnation that a member's vote is bound to; empty: none."""
        return self.incarnations.get(member, b"")

    def is_vacant(self, member: int) -> bool:
        """Whether the member is a voter whose vote belongs to no incarnation at present."""
        return self.incarnations.get(member) in (NO_INCARNATION, LOST_INCARNATION)

    def allows_incarnation(self, member: int, incarnation: bytes) -> bool:
        """Whether the member's vote may be used with this incarnation."""
        return self.incarnations.get(member, b"") in (b"", incarnation)


NO_MEMBERS = Configuration(frozenset())
"""The configuration of a member that has just joined and has no log yet. Such a member never starts an election."""


@dataclass(frozen=True, slots=True)
class Config:
    """The settings of the algorithm. Times are in seconds."""

    election_timeout: float = 0.5
    """A follower waits for its leader at least this long, and at most twice as long; the time is random. It grows with
    slow links and disks (`Member.election_timeout`)."""
    heartbeat_interval: float = 0.1
    lease_duration: float = 0.4
    """The length of the lease that a leader asks its followers to promise. 0: no leases, so every read uses
    ReadIndex."""
    lease_reason: str = ""
    """Why this member uses a lease, or none. Only for monitoring."""
    clock_drift: float = 0.01
    """How far the rate of a member's clock may differ from the true one, as a fraction."""
    max_append_bytes: int = 1 << 20
    """The largest payload of one AppendEntries; a single entry may be larger."""
    max_appends_in_flight: int = 2
    """The most pending requests to a follower that responds quickly. Further entries wait, and so form larger
    batches."""
    max_bytes_in_flight: int = 16 << 20
    """The most bytes in flight to a follower that takes longer to respond. It has to cover the link's rate times its
    round trip."""
    append_timeout: float = 0.5
    """After this time without a reply, the leader asks whether the entries have arrived. It sends them again only if
    they have not."""
    thrifty_timeout: float = 0.01
    """The leader sends a new entry at once only to the fastest followers, and to the others with the next heartbeat at
    the latest. If the entry is not committed after one to two times this value, the others get it without waiting for
    the heartbeat. 0: the leader sends every entry to all followers at once (tracker/quorum_first.py)."""
    max_apply_bytes: int = 1 << 18
    """The largest total payload of the entries that one Ready returns to be applied. While a member applies them, its
    other inputs wait. So this limit keeps the wait short if the member has many entries to apply."""
    slow_sync: float = 0.001
    """The duration from which a sync counts as slow. A leader with slow syncs applies the committed entries and
    responds to their clients before it starts the next sync (`Raft.ready`). The additional Ready and the driver's
    thread switches cost a lone writer about 0.2 ms, which is a tenth of a write's time on a fast local disk."""
    repairs: bool = True
    """Whether a leader passes the vote of a member that has lost its data to the member's new incarnation."""
    term_settings: bytes = b""
    """The payload of this member's NO-OP when it becomes the leader."""
    priority: int = 0
    """A leader hands over to a healthy voter whose priority is higher (priority.py)."""
    transfer_hold: float = 300.0
    """For how long a leader that an operator has chosen ignores the priorities."""
    stall_timeout: float = 10.0
    """The shortest time without progress after which replication to a follower that responds counts as stalled
    (stalls.py)."""

    @property
    def lease_duration_ms(self) -> int:
        return int(self.lease_duration * 1000)
