"""The types that describe the observable state of a cluster at one moment.

These dictionaries become JSON for the web page that shows a cluster, for `raftkv top` and for recordings of the
simulator. Times are in seconds on the clock of the observing process, or of the simulator. Only differences between
them have a meaning.
"""

from typing import Any, Final, TypedDict

EVENT_KINDS: Final = {
    # Events that the algorithm reports
    "timeout": "hears no leader, and asks for pre-votes",
    "candidate": "begins an election: a new term, and a vote for itself",
    "vote": "votes for `peer`",
    "no vote": "refuses its vote to `peer`",
    "leader": "has the votes of a majority, and leads",
    "term": "adopts a later term, as a follower",
    "step down": "leads no longer",
    "serving": "has committed an entry of its own term, so it serves",
    "rejection": "rejects entries of `peer`: its own log lacks the entry before them",
    "truncation": "deletes entries that conflict with the leader's",
    "snapshot saved": "saves a snapshot, which replaces old entries",
    "snapshot sent": "sends a snapshot to `peer`",
    "snapshot installed": "replaces its log by the snapshot of `peer`",
    "transfer": "asks `peer` to take over the leadership",
    "configuration": "uses a new configuration",
    # Events from outside the algorithm. Of these, a node itself reports only `start`.
    "start": "starts, with what its disk has",
    "crash": "crashes",
    "wipe": "loses its disk, with its term, vote and log",
    "stop": "is stopped",
    "pause": "is paused",
    "resume": "runs again after a pause",
    "cut": "is cut off from `peers`",
    "heal": "reaches all members again",
    "write": "a client writes",
    "read": "a client reads",
    "client": "a client of etcd's API, or a program that uses locks, does something",
    "fault": "suffers a fault that the simulator injects",
    "violation": "an invariant is violated",
}
"""The kinds of events, and what the member does. For each, raftkv/server/web/paper.py names the rules of the Raft paper
that apply."""

CONFIGURATION_CHANGES: Final = {
    "members": "says that the cluster consists of `members`",
    "added": "adds `members` as a learner",
    "promoted": "promotes `members` to a voter",
    "removed": "removes `members`",
    "suspended": "suspends the vote of `members`",
    "restored": "restores the vote of `members`",
    "bound": "lets the cluster detect a lost disk at `members`",
    "moved": "changes the address of `members`",
}
"""The details of the event "configuration" (`differences` in raftkv/core/raft/configuration.py), and what the entry
does."""

ATTENTION_S: Final = 5.0
"""How long a cluster is still observed after the last request for an `ObservedCluster`. Observation costs nothing after
this time."""


class ObservedLog(TypedDict):
    first: int
    """The first entry that the log holds, or will hold."""
    last: int
    durable: int
    """The last entry that is on the disk. A crash loses those after it."""
    committed: int
    applied: int
    snapshot: int
    """The last entry that the latest snapshot includes; 0: there is none."""
    terms: list[tuple[int, int]]
    """The terms of the entries, oldest first: (term, index of its first entry). Only the latest 50."""


class FollowerProgress(TypedDict):
    """What the leader knows of a follower."""

    match: int
    """The log of the follower equals the leader's up to here."""
    in_flight: int
    """The number of pending requests with entries."""
    snapshot: bool
    """Whether the follower gets a snapshot now."""


class ObservedMember(TypedDict):
    id: int
    address: str
    state: str
    """up, unreachable, paused or stopped. Only a playground or the simulator knows the last two. Unless the member
    is `up`, the other fields have their last known values."""
    error: str
    """Why the member is unreachable; else empty."""
    role: str
    """leader, follower, candidate or pre-candidate"""
    membership: str
    """voter, learner, or none if the member has been removed."""
    term: int
    voted_for: int
    """The member that it has voted for in this term, or 0."""
    leader: int
    """The id of the leader that it follows, or 0 if it knows none."""
    votes: list[int]
    """The members that have voted for this candidate or leader, or have granted this pre-candidate a pre-vote."""
    log: ObservedLog
    serving: bool
    """Whether this leader serves reads and writes."""
    lease: float | None
    """How long the leader's lease still holds; None: it has none."""
    lease_duration: float
    """0: this member uses no lease, so a majority confirms each read."""
    lease_reason: str
    """Why the member does or does not use a lease."""
    lease_wait: float
    """How long this new leader still waits for the end of an earlier leader's lease before it commits and serves."""
    election: float | None
    """The seconds until this follower or candidate starts an election, unless it hears from a leader. None if the
    member leads, or if the time is not known."""
    election_timeout: float
    """The longest that a follower waits for its leader."""
    peers: dict[str, FollowerProgress]
    """What a leader knows of the other members, by id. Empty if this member does not lead."""
    wiped: list[int]
    """The voters that this member knows to have lost their data. They have no vote until a leader has repaired them."""
    cut_from: list[int]
    """The members that this one can't reach because a playground or the simulator has cut the connections."""


class ObservedEvent(TypedDict):
    number: int
    """Increases by 1 with each event, whichever member it belongs to."""
    time: float
    member: int
    """The id of the member that the event belongs to, or 0 if it concerns no single member."""
    kind: str
    """One of EVENT_KINDS."""
    term: int
    peer: int
    """The other member that takes part; 0: none."""
    details: dict[str, Any]
    """Numbers and texts to show, such as {"index": 17}. Texts may come from users, so a page must not insert them as
    HTML."""


class Traffic(TypedDict):
    """Messages of one kind from one member to another since the previous observation."""

    sender: int
    recipient: int
    kind: str
    """heartbeat, entries, reply, pre-vote, vote, pre-vote reply, vote reply, snapshot, snapshot reply, timeout now,
    timeout now reply"""
    count: int
    entries: int
    is_refusal: bool
    """Whether the messages are refusals. These are counted apart from the other replies of the same kind."""


class ObservedCluster(TypedDict):
    run: str
    """A random name of the observing process. If it changes, the numbers of events begin again."""
    time: float
    members: list[ObservedMember]
    """The members' states. A recording has only those that differ from the previous observation."""
    events: list[ObservedEvent]
    """The events after the last one that the caller already has, oldest first."""
    traffic: list[Traffic]
