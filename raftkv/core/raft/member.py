"""The state of one member: `Member` has what exists in every role, and `Member.role` what only the current role has.

A change of role replaces the role's object. So the votes, the followers' progress, the rounds of requests and the
waiting reads of one term can't be mistaken for those of a later term.
"""

import math
import random
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

from raftkv.core.raft.log import Log, LogStore
from raftkv.core.raft.messages import Durability, Message, Stall
from raftkv.core.raft.tracker.backlog import Backlog
from raftkv.core.raft.tracker.confirmation import ReadQuorum
from raftkv.core.raft.tracker.disk_speed import DiskSpeed
from raftkv.core.raft.tracker.lease import LeaderLease, Promises, Rounds
from raftkv.core.raft.tracker.new_connections import NewConnections
from raftkv.core.raft.tracker.own_delays import OwnDelays
from raftkv.core.raft.tracker.progress import CatchingUp, Progress
from raftkv.core.raft.tracker.quorum_first import QuorumFirst
from raftkv.core.raft.tracker.timeout import AdaptiveTimeout
from raftkv.core.raft.types import NOT_CAUGHT_UP, Config, Configuration, HardState, Leadership

# ---- roles -----------------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Follower:
    election_deadline: float
    leader_id: int = 0
    """0: no leader known in this term."""
    leader_heard_at: float = -math.inf
    """When the last message of this term's leader arrived."""
    leader_seems_stopped: bool = False
    """Whether the leader's process seems to have ended since its last message (`Raft.seems_stopped`)."""
    awaits_winner: bool = False
    """Whether this member has granted a vote, and heard no leader since."""
    follows_since: float = math.inf
    """When the first message of this term's leader arrived."""
    postponed_until: float = math.inf
    """The deadline after which this member stands for election even though it defers to others; inf if it has not timed
    out since the leader's last message.
    """
    stall: Stall = Stall.NONE
    """What the leader has last reported."""
    stall_round: int = 0
    """The round in which `stall` last changed. Delayed entries may arrive later with an outdated report."""
    durability: Durability = Durability.FULL
    durability_round: int = 0
    """Like `stall` and `stall_round`."""
    new_connections: NewConnections = field(default_factory=NewConnections)


@dataclass(slots=True)
class PreCandidate:
    """Asks for pre-votes, so that it starts a new term only if it can win the election (dissertation, 9.6)."""

    election_deadline: float
    granted_by: set[int] = field(default_factory=set)


@dataclass(slots=True)
class Candidate:
    election_deadline: float
    began_at: float = math.inf
    granted_by: set[int] = field(default_factory=set)
    """The voters that have granted their votes. This is a set and not a count, so that a repeated reply counts once.
    The candidate adds itself once its own vote is durable."""
    promised_until: dict[int, float] = field(default_factory=dict)
    """Voter -> when the last of its lease promises to earlier leaders ends."""
    released: Leadership | None = None
    """The leader that has transferred its leadership to this candidate, if any."""
    incarnations: dict[int, bytes] = field(default_factory=dict)
    """Voter -> the incarnation from which it has granted its vote."""
    by_operator: bool = False
    """Whether this member stands because of an operator's transfer."""


@dataclass(frozen=True, slots=True)
class WaitingRead:
    token: int
    index: int
    """The commit index when the read arrived."""
    round: int
    """The round of requests (`Rounds`) that a quorum has to acknowledge; 0: none, because there was a valid lease or a
    confirmation."""


@dataclass(slots=True)
class Transfer:
    target: int
    deadline: float
    is_started: bool = False
    """Whether TimeoutNow has been sent to the target. Each heartbeat repeats it."""
    alternatives: tuple[int, ...] = ()
    """The possible targets, if the leader may choose among several voters. The first that acknowledges `round` and has
    the whole log becomes the target."""
    round: int = 0
    prefers_until: float = -math.inf
    """Until this time, only the alternatives of the highest priority may become the target."""
    by_operator: bool = False
    is_forced: bool = False
    """Whether the leader is about to stop, so that a successor with a backlog is better than none."""


@dataclass(frozen=True, slots=True)
class StallResignation:
    """Records that a leader has stepped down because its entries did not arrive (stalls.py), or because the voters
    could not connect to it (reachability.py).
    """

    term: int = 0
    cause: Stall = Stall.NONE
    stalls: int = 0
    """How many leaders in a row have stepped down because their entries did not arrive, this one included."""
    series_ends_at: float = -math.inf
    """A stall that begins after this time starts a new count in `stalls`."""
    until: float = -math.inf
    """Until this time, the member stands for election last, and asks not to be handed the leadership."""


@dataclass(slots=True)
class Leader:
    progress: dict[int, Progress]
    """The progress of every other member, and of the `removed` ones."""
    rounds: Rounds
    heartbeat_due: float
    term_start_index: int
    """The index of the leader's NO-OP. Once this entry is committed, all earlier entries are too (Raft paper,
    5.4.2 and 8)."""
    serve_from: float
    """Until this time the leader commits no entry and serves no read, because an earlier leader may still hold a
    lease."""
    promised_until: dict[int, float]
    """Voter -> when the last of its lease promises to earlier leaders ends. A vote that arrives after the election can
    make `serve_from` earlier: once the promises of one quorum have ended, no earlier leader holds a lease."""
    elected_at: float
    log_time_ms: int
    """The log time (see `Entry.time_ms`) when the leader begins to serve."""
    quorum_first: QuorumFirst
    slow_check_since: float
    """`transfer_if_slow` considers only those of the leader's own syncs and pauses that end after this time."""
    reads: deque[WaitingRead] = field(default_factory=deque)
    """The reads that wait, in the order of their arrival."""
    has_quorum_until: float = -math.inf
    """The next time to check whether a quorum still responds (CheckQuorum)."""
    last_sync: tuple[float, float] = (-math.inf, 0.0)
    """When the leader's latest sync ended, and how long it took."""
    needed_round: int = 0
    """The highest round that a read has ever needed."""
    transfer: Transfer | None = None
    has_released_lease: bool = False
    """Whether the leader has sent TimeoutNow. Then it must not hold a lease again in this term: the target may win an
    election at any time, and does not wait for this leader's lease to end."""
    catching_up: dict[int, CatchingUp] = field(default_factory=dict)
    """Learner that is promoted when it has caught up -> its progress."""
    removed: dict[int, float] = field(default_factory=dict)
    """Removed member -> until when the leader still sends to it, so that it learns of its removal; inf until the
    removal is committed."""
    has_unsettled_votes: bool = False
    """Whether a voter's incarnation may have to be recorded in the configuration, or cleared (incarnations.py)."""
    priorities: dict[int, int] = field(default_factory=dict)
    """Follower -> the priority that it has last reported. This field and the following ones are for priority.py."""
    ranks: dict[int, int] = field(default_factory=dict)
    """Voter -> its `AppendEntries.rank`. Empty if all priorities are equal."""
    healthy_since: dict[int, float] = field(default_factory=dict)
    """Voter with a higher priority than the leader's -> since when it has been healthy. The highest priority comes
    first."""
    review_due: float = -math.inf
    reviewed_index: int = 0
    """The commit index at the last review. A voter that lacks this entry at the next one is not up to date."""
    held_until: float = -math.inf
    """Until this time the leader ignores higher priorities, because an operator has chosen it."""
    stalls_reviewed_at: float = -math.inf
    """This field and the following ones are for stalls.py."""
    uncommitted_index: int = 0
    """The first entry that was not committed at the last review; 0: none."""
    uncommitted_since: float = math.inf
    """The time of the first review that found this entry."""
    earlier_stalls: int = 0
    """How many consecutive leaders had stepped down because of a stall shortly before `uncommitted_since`."""
    is_stalled: bool = False
    """Whether the entries reach no quorum, although the heartbeats do."""
    resignation: StallResignation | None = None
    """Set while the leader is stepping down. It takes effect when the leadership ends, since a transfer may fail."""
    is_unreachable: bool = False
    """Whether the voters cannot connect to this leader, but it remains the leader. This field and the following ones
    are for reachability.py.
    """
    handovers: int = 0
    """How many transfers it has begun for that reason."""
    next_handover_at: float = -math.inf
    durability: Durability = Durability.FULL
    refused_after: int = 0
    """Where the log ended when this leader last began to refuse writes (durability.py)."""

    def log_time(self, now: float) -> int:
        """The log time for an entry that is appended now, in milliseconds. It stands still until `serve_from`,
        because clients can't renew their leases before."""
        return self.log_time_ms + int(max(now - max(self.elected_at, self.serve_from), 0.0) * 1000)

    def track_members(self, configuration: Configuration, leader: int, last_index: int, now: float) -> None:
        """Begin to track the members that the configuration adds, and note those that it removes."""
        for peer in configuration.members - {leader}:
            if self.removed.pop(peer, None) is not None or peer not in self.progress:
                # A member that is added again counts as a new one, so nothing is known of its log.
                self.progress[peer] = Progress(next_index=last_index + 1, first_round=self.rounds.current + 1)
            progress = self.progress[peer]
            named = configuration.incarnation_of(peer)
            if configuration.is_vacant(peer):
                if progress.is_trusted or progress.is_replaced:
                    self.distrust(peer, b"", last_index)
            elif named and not progress.incarnation:
                progress.incarnation = named
        for peer in self.progress.keys() - configuration.members:
            self.removed.setdefault(peer, math.inf)
        known = self.catching_up
        learners = configuration.learners - configuration.held
        self.catching_up = {peer: known.get(peer) or CatchingUp(last_index, now) for peer in learners}

    def restart_learner(self, learner: int, incarnation: bytes, last_index: int, now: float) -> None:
        """Reset the progress of a learner that has a new incarnation or has lost entries, since its log is unknown."""
        self.progress[learner] = Progress(
            next_index=last_index + 1, first_round=self.rounds.current + 1, incarnation=incarnation
        )
        if learner in self.catching_up:
            self.catching_up[learner] = CatchingUp(last_index, now)

    def distrust(self, voter: int, incarnation: bytes, last_index: int) -> None:
        """Reset a voter's progress, and do not count its replies until its vote is bound again."""
        first_round = self.rounds.current + 1
        self.progress[voter] = Progress(
            last_index + 1, first_round=first_round, incarnation=incarnation, is_trusted=False
        )
        self.rounds.forget(voter)

    def forget_removed(self, now: float) -> None:
        for peer in [peer for peer, until in self.removed.items() if until <= now]:
            del self.removed[peer], self.progress[peer]


type Role = Follower | PreCandidate | Candidate | Leader

ROLE_NAMES: dict[type[Role], str] = {
    Follower: "follower",
    PreCandidate: "pre-candidate",
    Candidate: "candidate",
    Leader: "leader",
}


# ---- every role ------------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Observed:
    """What `check_transition` (invariants.py) compares between two successive states."""

    hard_state: HardState
    committed_index: int
    applying_index: int
    last_index: int
    leads: bool
    voters: frozenset[int]


class Member:
    """The state that a member has in every role, and the steps that several parts of the algorithm share.

    Only the modules of this folder change it (tests/modules/core/raft/test_ownership.py). The driver
    (`raftkv.core.replica`, or a test) uses `Raft` (core.py), which adds the inputs and outputs.
    """

    def __init__(
        self,
        config: Config,
        id: int,
        configuration: Configuration,
        store: LogStore,
        hard_state: HardState,
        committed_index: int,
        rng: random.Random,
        now: float,
        joined: int = 0,
        incarnation: bytes = b"",
        knows_cluster: bool = False,
    ) -> None:
        """Start from what is durable: `hard_state`, the log in `store`, and `committed_index`, a commit index from
        before the restart, but not necessarily the last one. Entries up to it count as applied.

        `configuration` is used until the log or its snapshot contains one. `joined` is the index of the entry that
        added this member, if it has joined a running cluster; 0: not known. `incarnation` is the random id of its data
        directory. `knows_cluster`: the member knows that the cluster has committed an entry, even if its log is empty.
        """
        self.config = config
        self.id = id
        self.log = Log(store, committed_index, configuration)
        self.applying_index = committed_index
        """The last entry that the driver has been told to apply. applying_index <= log.committed_index."""
        self.lease: LeaderLease | None = None
        """The lease under which reads may be served now. It is replaced and never changed, so any thread may read
        it."""
        self.read_quorum: ReadQuorum | None = None
        """The voters that can confirm this leader's reads; None unless it serves. Like `lease`, it is replaced, never
        changed.
        """
        self.accepted_term = 0
        """The last term in which this process has accepted an AppendEntries. It confirms reads only for this term,
        because a member that was restored from an older copy of its data may have forgotten a later one. Such a member
        rejects the leader's requests, so the leader notices the loss.
        """
        self.joined = joined if id in configuration.members else max(joined, 1)
        """The index of the entry that added this member; 0: a founding member; 1: it was added, but the index is not
        known. In earlier entries, its id means another member that had the same id."""
        self.incarnation = incarnation
        self.knows_cluster = knows_cluster
        self.is_listening = False
        """Whether this member is empty and still listens for an existing cluster. Meanwhile it does not stand for
        election."""
        self.awaits_founders = False
        """Whether this member is empty and has yet to hear from some founder. Meanwhile it votes only for a candidate
        whose log names its incarnation."""
        self.abstains = False
        """Whether this member neither votes nor stands for election yet, because its cluster may have been replaced."""
        self.has_lost_directory = False
        """Whether this member's data directory was deleted, so that nothing is durable any more (durability.py)."""
        self.unstored_index = 0
        """The last entry that this member has committed while no quorum could store it; 0: none."""
        self.removed_by = 0
        """A committed entry at which, according to a peer, this member was removed; 0: none."""
        self.caught_up_at = NOT_CAUGHT_UP
        """The state machine may be shown once it has applied the entry at this index (catch_up.py)."""
        self.voteless: set[int] = set()
        """The voters that have responded from an incarnation without a vote, since this member last had a leader."""
        self.responders: set[int] = set()
        """The voters that have responded since this member last asked for pre-votes, itself included. Empty once a term
        has begun or a leader is known."""
        self.deferred_to: dict[int, int] = {}
        """Pre-candidate -> the term for which this member has postponed its own election, to let that pre-candidate go
        first."""
        self.supporters: dict[int, bytes] = {}
        """Founder -> the incarnation that has granted a vote or pre-vote while this log was empty (founders.py)."""
        self.first_heard_at: dict[int, float] = {}
        """Voter -> when this member first heard from it: in a reply to a vote request, or in a reply to this leader
        while the voter's vote was vacant."""
        self._noted: set[str] = set()
        self.hard_state = hard_state
        """The current hard state, durable or not. It is replaced by a new object if, and only if, a value changes."""
        self.durable_hard_state = hard_state
        self.promises = Promises(config.clock_drift)
        if hard_state.longest_promise_ms:
            # The member does not know which leases it had promised when it stopped. So it assumes that it has promised
            # the longest one just now.
            self.promises.promise(0, 0, hard_state.longest_promise_ms, now)
        self.now = now
        self.wall_time = 0.0
        """The wall clock's time, which only ends this member's own lease (tracker/lease.py). The driver sets it after a
        read has arrived. At other times it may be old, which shortens the lease."""
        self.timeout = AdaptiveTimeout(config.election_timeout)
        self.round_trips: dict[int, float] = {}
        """Peer -> the round-trip time to it in seconds, as far as the driver has measured that."""
        self.own_delays = OwnDelays(config.election_timeout)
        self.disk_speed = DiskSpeed(config.slow_sync, config.election_timeout)
        self.backlog = Backlog()
        self.failover_at = -math.inf
        """When this member last replaced a leader that had not handed over. Only for monitoring."""
        self.operator_transfers = 0
        """How often this member has voted for the target of an operator's transfer, itself included. Only for
        monitoring."""
        self.resigned_until = -math.inf
        """Until when this member counts as having resigned, after it began to hand over because it was slow."""
        self.stall_resignation = StallResignation()
        self.stalled_index = 0
        """The first entry that this member had, and a quorum lacked, when its leader reported a stall; 0: none."""
        self.rank = 0
        """The last `AppendEntries.rank` that this member has received."""
        self.priority_attempts: dict[int, int] = {}
        """Voter -> how often this member has tried to hand over to it for its priority, without lasting success."""
        self.outbox: list[Message] = []
        self.has_unsent = False
        """Whether the leader has more entries to send than the last Ready took, so that another Ready is due."""
        self.lost_reads: list[int] = []
        self.notes: list[str] = []
        self.on_event: Callable[[str, int, dict[str, Any]], None] = lambda kind, peer, details: None
        """Gets each event as it happens: its kind, the other member (0: none), and details (`report`)."""
        self.log.on_event = self.report
        self._rng = rng
        is_alone = self.configuration.voters == {id}
        self.role: Role = Follower(now if is_alone else self.draw_election_deadline())
        self.observed = self.observe()

    def observe(self) -> Observed:
        log = self.log
        leads = isinstance(self.role, Leader)
        voters = self.log.configurations.latest.voters
        return Observed(self.hard_state, log.committed_index, self.applying_index, log.last_index, leads, voters)

    # ---- what drivers may read at any time ---------------------------------------------------------------------------

    @property
    def current_term(self) -> int:
        return self.hard_state.term

    @property
    def voted_for(self) -> int:
        return self.hard_state.voted_for

    @property
    def configuration(self) -> Configuration:
        """The latest configuration in the log, committed or not (dissertation, 4.1)."""
        return self.log.configurations.latest

    @property
    def committed_index(self) -> int:
        return self.log.committed_index

    @property
    def leader_id(self) -> int:
        """The leader of the current term; 0: not known."""
        role = self.role  # read once: threads without the replica's lock call this, too
        if isinstance(role, Leader):
            return self.id
        return role.leader_id if isinstance(role, Follower) else 0

    @property
    def election_timeout(self) -> float:
        """The configured timeout, or a longer one after failed elections, late messages or slow syncs. This member
        assumes that the others' disks are as slow as its own."""
        for_syncs = self.own_delays.timeout_for_syncs(self.now)
        return max(self.timeout.seconds, for_syncs)

    @property
    def is_serving(self) -> bool:
        """Whether this member leads and has committed an entry of its own term, so that its commit index is current
        (dissertation, 6.4)."""
        role = self.role  # read once
        return isinstance(role, Leader) and self.log.committed_index >= role.term_start_index

    @property
    def is_transferring(self) -> bool:
        """Whether this member leads and is transferring its leadership; then it refuses proposals."""
        return isinstance(self.role, Leader) and self.role.transfer is not None

    # ---- membership --------------------------------------------------------------------------------------------------

    @property
    def is_changing_configuration(self) -> bool:
        return self.log.configurations.latest_index > self.log.committed_index

    def belongs_to(self, configuration: Configuration) -> bool:
        """Whether this member's id in the configuration means this member with its present incarnation. Also true for a
        founding member whose id the configuration lacks.

        In an old configuration, the id may belong to an earlier member: a voter that has lost its disk. If several new
        members mistook themselves for such voters, they could elect a leader that lacks committed entries.
        """
        if named := configuration.incarnation_of(self.id):
            return named == self.incarnation
        is_new_here = self.knows_cluster and not self.log.last_index
        return not is_new_here and configuration.joined.get(self.id, 0) >= self.joined

    @property
    def has_vote(self) -> bool:
        """Whether this member, with its present incarnation, is a voter of its latest configuration."""
        configuration = self.configuration  # read once
        return self.id in configuration.voters and self.belongs_to(configuration)

    @property
    def is_removed(self) -> bool:
        """Whether this member has been removed: the latest configuration lacks it, and is later than the entry that
        added it. Also true if a peer has reported the removal at an entry that this member has not committed."""
        configurations = self.log.configurations
        is_absent = self.id not in configurations.latest.members and self.joined < configurations.latest_index
        return is_absent or self.removed_by > self.log.committed_index

    @property
    def is_removal_committed(self) -> bool:
        return self.removed_by > self.log.committed_index or (self.is_removed and not self.is_changing_configuration)

    def may_vote(self) -> bool:
        """Whether this member may vote. The candidate decides whether the vote counts (dissertation, 4.1).

        A member that belongs to no configuration yet must not vote: it may have voted under the same id before, and
        lost its disk. The rule blocks no election, because an added member becomes a voter only once its log has the
        entry that added it.
        """
        configurations = self.log.configurations
        return self.belongs_to(configurations.latest) or (
            self.is_changing_configuration and self.belongs_to(configurations.previous)
        )

    # ---- steps that several parts share ------------------------------------------------------------------------------

    def send(self, message: Message) -> None:
        self.outbox.append(message)

    def note(self, text: str) -> None:
        """Add a line to the node's own log, for its operator."""
        self.notes.append(text)

    def note_once(self, text: str) -> None:
        """Like `note`, unless the member has said the same since it last had a leader."""
        if text not in self._noted:
            self._noted.add(text)
            self.note(text)

    def found_leader(self) -> None:
        """Forget why elections have failed, now that a leader is known."""
        self.voteless.clear()
        self.responders.clear()
        self.deferred_to.clear()
        self._noted.clear()

    def report(self, kind: str, peer: int = 0, **details: Any) -> None:
        """Report a rare event, for people who watch the cluster. `raftkv.server.web.observed` has the kinds."""
        self.on_event(kind, peer, details)

    def vote_for(self, candidate: int) -> None:
        self.hard_state = replace(self.hard_state, voted_for=candidate)

    def draw_election_deadline(self) -> float:
        """Return a time between one and two election timeouts from now, at random, so that split votes are rare (Raft
        paper, 5.2)."""
        return self.now + self.election_timeout * (1 + self._rng.random())

    def allowance_for(self, peer: int) -> float:
        """The seconds to add to a timeout that has to outlast an exchange of messages with this peer."""
        return 2 * self.round_trips.get(peer, 0.0)

    def back_off(self) -> None:
        """Double the election timeout, since it may have been too short for the messages that this member awaited."""
        self.timeout.back_off(self.election_timeout, self.now)

    def become_follower(self, term: int, reason: str = "") -> Follower:
        """Become a follower. A new `term` begins without a vote; in the current term, the vote stays."""
        deadline = self.draw_election_deadline()
        if isinstance(self.role, Leader):
            # The lease ends first. No read may be served under it once another member can learn that this one steps
            # down. The same holds for its own part in a confirmation.
            self.lease = None
            self.read_quorum = None
            self.lost_reads += [read.token for read in self.role.reads]
            self.stall_resignation = self.role.resignation or self.stall_resignation
            reason = reason or f"term {term} has begun"
            self.note(f"steps down as the leader of term {self.current_term}: {reason}")
            self.report("step down", reason=reason)
        elif isinstance(self.role, Follower):
            deadline = self.role.election_deadline  # a newer term alone does not prove that there is a leader (5.2)
        if term > self.current_term:
            self.hard_state = replace(self.hard_state, term=term, voted_for=0)
            self.responders.clear()
            self.report("term")
        self.role = follower = Follower(deadline)
        return follower
