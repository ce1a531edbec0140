"""Compares this member's state with those of the others, by their hashes at the same log index.

A member begins a comparison after its start, after a change of the leader, and regularly. The state can be frozen for
only one purpose at a time, and under sustained writes a member is nearly always saving a snapshot. So the member
finishes its save and announces the comparison, and all members postpone their next saves. When no member is saving, it
invites the others to compare at an index that they are about to apply. Each member freezes its state at that index,
hashes it in the background, asks the others for their hashes, and draws its own conclusion. Nothing is written to the
log. A member that is past the index or is still saving gives no hash, and a missing hash never counts against a member.

Only replies are evidence, because they come from a member's own address. A request may come from a copy of a member.
"""

from collections import Counter, deque
from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass
from enum import Enum
from typing import Final, Protocol

from raftkv.core.replica.replica import Replica
from raftkv.core.state.machine import FrozenState

TICK: Final = 0.25
"""Seconds between two calls of `Comparison.tick`."""
ALARM_AFTER: Final = 30.0
"""Seconds after which a difference between voters raises the alarm CORRUPT, even though the hashes that are still
missing could make a majority."""
_TICKS_AHEAD: Final = 2
"""An invitation names the index that the log is expected to reach in this many ticks."""
_RATE_TICKS: Final = 4
"""The log's growth is averaged over this many ticks. After a single write, one tick alone would name an index that is
not reached in time."""
_INDEX_TIMEOUT: Final = 2.0
"""Seconds to wait for the log to reach the index of an invitation. The writes may end before that index."""
_MAX_SLACK: Final = 8
"""After each comparison without a result, `_TICKS_AHEAD` and `_INDEX_TIMEOUT` are doubled, up to this factor: on a slow
link, the invitation may have come too late."""
_RESERVATION: Final = _INDEX_TIMEOUT + 2 * TICK
"""Seconds for which an announcement holds back snapshots. It is repeated at each tick until the invitation."""
_BUSY_TIMEOUT: Final = 30.0
"""Seconds to wait for other members to finish their snapshots. A disk may hang."""
_HASH_TIMEOUT: Final = 10.0
"""Seconds to wait for the others' hashes, plus twice the time that this member's own has taken."""
_FIRST_RETRY: Final = 1.0
"""Seconds before a comparison without a result is retried; doubled each time, up to the regular interval."""
_REST_RATIO: Final = 10
"""After a comparison that agrees, a member waits at least this many times as long as its hash has taken, however often
the leader changes."""


@dataclass(frozen=True, slots=True)
class HashRequest:
    index: int
    invites: bool = False
    """The sender begins a comparison, so the recipient compares again even if it has done so at this index."""
    stops: bool = False
    """The sender differs from the majority, and stops."""
    announces: bool = False
    """The sender is about to invite the recipient; `index` has no meaning."""


@dataclass(frozen=True, slots=True)
class HashReply:
    index: int = 0
    """The index of the member's latest comparison; 0: none."""
    hash: bytes = b""
    """Empty: not computed yet."""
    is_busy: bool = False
    """In the reply to an announcement: the member can't freeze its state yet."""


NO_REPLY: Final = HashReply()
"""Stands for the reply of a member that can't be reached, or can't compare."""


@dataclass(eq=False, slots=True)
class HashJob:
    state: FrozenState
    began_at: float
    progress: float = 0.0
    """The fraction of the keys that are hashed. The driver sets this."""


class ComparisonDriver(Protocol):
    """Does the I/O for a `Comparison`. The caller holds the replica's lock, so no method may call back, and only
    `stop` may block or raise."""

    def ask(self, peer: int, request: HashRequest) -> None:
        """Pass the request to the peer's `Comparison.respond`, and its reply or NO_REPLY to `Comparison.replied`. Both
        may get lost."""

    def compute(self, job: HashJob) -> None:
        """Run `hash_state(job.state)` without the lock, and pass the result to `Comparison.hashed`."""

    def stop(self, reason: str) -> None:
        """This member differs from the majority. Stop it for good, and keep its data."""

    def raise_alarm(self) -> None:
        """No majority agrees. Propose the alarm CORRUPT, unless it is raised."""


class Verdict(Enum):
    AGREES = "a majority of the voters has this member's hash"
    DIFFERS = "a majority of the voters has another hash"
    SPLIT = "no majority can agree, whatever the missing hashes are"
    DISPUTED = "voters differ, and the missing hashes would decide"
    UNKNOWN = "too few hashes"


def compare_hashes(me: int, hashes: Mapping[int, bytes], voters: Set[int]) -> Verdict:
    """Return the verdict on the hash of the member `me`. `hashes` has the known hashes by member, including that of
    `me`. Only the hashes of voters count."""
    counts = Counter(hash for member, hash in hashes.items() if member in voters)
    most = max(counts.values(), default=0)
    majority = len(voters) // 2 + 1
    if most >= majority:
        return Verdict.AGREES if counts[hashes[me]] == most else Verdict.DIFFERS
    if len(counts) < 2:
        return Verdict.UNKNOWN
    return Verdict.DISPUTED if most + len(voters - hashes.keys()) >= majority else Verdict.SPLIT


class Comparison:
    """The comparisons of one member. Its methods are called with the replica's lock held, between two rounds or as a
    `LocalQuery`. Any thread may read the public attributes."""

    def __init__(
        self, replica: Replica, interval: float, driver: ComparisonDriver, note: Callable[[str], None], now: float
    ) -> None:
        """`interval`: seconds between two regular comparisons. `note` adds a warning to the node's log."""
        self._replica = replica
        self._raft = replica.raft
        self._interval = interval
        self._driver = driver
        self._note = note
        self._now = now
        self.differing: frozenset[int] = frozenset()
        """The other members that differ from the majority, until they agree again or are removed."""
        self.disputed_since: float | None = None
        """The time since which voters have differed without a majority that agrees; None if they do not."""
        self.agreed_index = 0
        """The last index at which a majority had this member's hash; 0: none since the start."""
        self.agreed_at = now
        self._has_stopped = False
        # When to begin
        self._due_at = now
        self._retry_after = _FIRST_RETRY
        self._leadership = 0, 0
        """The term and the leader at the last tick."""
        self._last_index = 0
        """The end of the log at the last tick."""
        self._growths: deque[int] = deque(maxlen=_RATE_TICKS)
        self._announced_at: float | None = None
        self._busy: set[int] = set()
        """The peers that have not replied to the announcement, or were busy."""
        # The latest comparison
        self._index = 0
        self._is_open = False
        self._covers = 0, 0
        """The term and the leader when the comparison began, if its index covers the whole log of that moment.
        Otherwise both are 0."""
        self._ends_at = 0.0
        self._job: HashJob | None = None
        self._hash = b""
        self._hashed_at = 0.0
        self._hash_seconds = 0.0
        self._replies: dict[int, HashReply] = {}

    @property
    def _peers(self) -> list[int]:
        """The members to compare with: none if this one is not a member."""
        members = self._raft.configuration.members
        me = self._raft.id
        return sorted(members - {me}) if me in members and not self._has_stopped else []

    @property
    def _slack(self) -> int:
        return min(int(self._retry_after / _FIRST_RETRY), _MAX_SLACK) or 1

    def _progress(self) -> float:
        return 0.0 if self._job is None else self._job.progress

    def has_work(self, now: float) -> bool:
        """Whether a comparison is due or in progress. Safe from any thread."""
        return self._is_open or now >= self._due_at

    def tick(self, now: float) -> None:
        """Begin or continue a comparison. Call this every TICK seconds, except while the member is idle and this object
        has no work."""
        self._now = now
        raft = self._raft
        growth = max(raft.log.last_index - self._last_index, 0)
        self._last_index = raft.log.last_index
        self._growths.append(growth)
        before, self._leadership = self._leadership, (raft.current_term, raft.leader_id)
        self.differing &= raft.configuration.members
        if not self._peers:
            self.disputed_since = None
            self.agreed_at = now
        if before != self._leadership:
            # Compare after a change of the leader, since logs diverge only if two leaders have written to them. Wait a
            # tick, so that the entries with which this member catches up do not count as growth.
            self._due_at = min(self._due_at, self.agreed_at + _REST_RATIO * self._hash_seconds)
            self._retry_after = _FIRST_RETRY
        elif self._is_open:
            self._continue()
        elif now >= self._due_at and raft.leader_id and self._peers:
            rate = min(growth, sum(self._growths) / _RATE_TICKS)
            self._announce_or_invite(raft.log.last_index + int(_TICKS_AHEAD * self._slack * rate))

    def respond(self, sender: int, request: HashRequest, now: float) -> HashReply:
        """Respond to another member, and take part in its comparison if possible."""
        self._now = now
        if sender not in self._peers:
            return HashReply(self._index, self._hash)
        if request.announces:
            self._replica.snapshots.hold_back(now + _RESERVATION)
            return HashReply(self._index, self._hash, is_busy=not self._replica.machine.can_freeze)
        if request.stops:
            self._note_differing(sender, request.index)
        elif self._can_join(request):
            self._open(request.index)
        if self._is_open and request.index == self._index and not request.stops:
            if sender not in self._hashes():
                # The sender takes part in this comparison, so forget an earlier reply that had no hash.
                self._replies.pop(sender, None)
            self._freeze(has_partner=True)
        return HashReply(self._index, self._hash)

    def replied(self, peer: int, reply: HashReply, now: float) -> None:
        self._now = now
        if reply.is_busy:
            self._busy.add(peer)
        elif not self._is_open:
            self._busy.discard(peer)
        else:
            self._replies[peer] = reply
            self._freeze(has_partner=reply.index == self._index)
            if self._hash and (not self._awaited() or self._verdict() is Verdict.DIFFERS):
                self._close()

    def hashed(self, job: HashJob, hash: bytes, now: float) -> None:
        if job is not self._job:
            return  # a leader's snapshot has replaced the state
        self._now = now
        self._job = None
        self._replica.snapshots.take_back()
        self._hash = hash
        self._hashed_at = now
        self._hash_seconds = now - job.began_at
        self._ends_at = now + _HASH_TIMEOUT + 2 * self._hash_seconds
        self._replies = {}
        self._ask(self._peers)

    def index_reached(self) -> None:
        """The replica has applied the entry at its `awaited_index`, and not yet the next one."""
        self._freeze()

    def state_replaced(self) -> None:
        """A leader's snapshot has replaced the state, so its hash says nothing about this member any more."""
        self._job = None
        self._hash = b""
        self._index = 0
        if self._is_open:
            self._close()

    # ---- the steps of a comparison -----------------------------------------------------------------------------------

    def _announce_or_invite(self, index: int) -> None:
        self._replica.snapshots.hold_back(self._now + _RESERVATION)
        if not self._replica.machine.can_freeze:
            return  # if this member's save hangs, it must not hold back those of the others
        if self._announced_at is None:
            self._announced_at = self._now
            self._busy = set(self._peers)
        if not self._busy.isdisjoint(self._peers) and self._now < self._announced_at + _BUSY_TIMEOUT:
            self._ask(self._peers, announces=True)
        else:
            self._open(index)
            self._ask(self._peers, invites=True)

    def _can_join(self, request: HashRequest) -> bool:
        if self._is_open:  # if two invitations overlap, all members choose the one with the later index
            return not self._job and not self._hash and request.index > self._index
        if request.index == self._index:
            return request.invites
        return request.index >= self._replica.machine.applied_index

    def _open(self, index: int) -> None:
        # If no entry was applied since the last hash, that hash is reused. Only the regular comparison computes it
        # again, because faulty memory may have changed the state.
        is_old = self._now - self._hashed_at >= self._interval / 2 and index == self._replica.machine.applied_index
        if index != self._index or is_old:
            self._hash = b""
        self._index = index
        self._is_open = True
        self._replies = {}
        self._announced_at = None
        self._covers = (self._raft.current_term, self._raft.leader_id) if index >= self._raft.log.last_index else (0, 0)
        timeout = _HASH_TIMEOUT + 2 * self._hash_seconds if self._hash else _INDEX_TIMEOUT * self._slack
        self._ends_at = self._now + timeout
        if self._slack > 1 and not self._hash:
            self._replica.snapshots.hold_back(self._ends_at)
        self._replica.awaited_index = 0

    def _freeze(self, has_partner: bool = True) -> None:
        """Begin to hash the state, now or when the index is reached. A hash is computed only if another member has
        agreed to the index."""
        replica = self._replica
        if not has_partner or self._job or self._hash:
            return
        replica.awaited_index = self._index
        if replica.machine.applied_index == self._index and (state := replica.snapshots.lend(self._progress)):
            self._job = HashJob(state, self._now)
            self._driver.compute(self._job)

    def _continue(self) -> None:
        if self._job:
            return
        is_missed = not self._hash and self._replica.machine.applied_index > self._index
        if is_missed or self._now >= self._ends_at:
            self._close()
        elif self._hash:
            self._ask(self._awaited())

    def _ask(self, peers: list[int], invites: bool = False, stops: bool = False, announces: bool = False) -> None:
        for peer in peers:
            self._driver.ask(peer, HashRequest(self._index, invites, stops, announces))

    def _awaited(self) -> list[int]:
        """The peers that may still give a hash."""
        working = HashReply(self._index)
        return [peer for peer in self._peers if self._replies.get(peer, working) == working]

    # ---- the result --------------------------------------------------------------------------------------------------

    def _hashes(self) -> dict[int, bytes]:
        known = {peer: reply.hash for peer, reply in self._replies.items() if reply.index == self._index and reply.hash}
        return {**known, self._raft.id: self._hash}

    def _verdict(self) -> Verdict:
        if not self._hash or not self._peers:
            return Verdict.UNKNOWN
        return compare_hashes(self._raft.id, self._hashes(), self._raft.configuration.voters)

    def _close(self) -> None:
        verdict = self._verdict()
        now = self._now
        self._is_open = False
        self._replica.awaited_index = 0
        if verdict is Verdict.DIFFERS:
            self._ask(self._peers, stops=True)
            self._has_stopped = True
            self._driver.stop(f"its state after entry {self._index} differs from the majority's ({self._describe()})")
        elif verdict is Verdict.AGREES:
            self._agree()
        elif verdict is not Verdict.UNKNOWN:
            self._dispute(is_final=verdict is Verdict.SPLIT)
        if self._due_at <= now:
            self._due_at = now + self._retry_after
            self._retry_after = min(2 * self._retry_after, self._interval)
        if not self._hash:
            self._index = 0

    def _agree(self) -> None:
        self.agreed_index = self._index
        self.agreed_at = self._now
        self.disputed_since = None
        if self._covers == (self._raft.current_term, self._raft.leader_id):
            self._due_at = self._now + self._interval
            self._retry_after = _FIRST_RETRY
            self._leadership = self._covers
        for member, hash in self._hashes().items():
            if hash == self._hash:
                self.differing -= {member}
            else:
                self._note_differing(member, self._index)

    def _dispute(self, is_final: bool) -> None:
        if self.disputed_since is None:
            self.disputed_since = self._now
            self._due_at = self._now
            self._retry_after = _FIRST_RETRY
            self._note(
                f"the states after entry {self._index} differ, and no majority agrees ({self._describe()}); start the "
                "members that are down, so that a majority can decide; if all run, choose the data to keep (DOCTOR)"
            )
        if is_final or self._now - self.disputed_since >= ALARM_AFTER:
            self._driver.raise_alarm()

    def _note_differing(self, member: int, index: int) -> None:
        if member not in self.differing:
            self.differing |= {member}
            self._note(f"the state of node {member} after entry {index} differs from the majority's; see its log")

    def _describe(self) -> str:
        hashes = self._hashes()
        members = sorted(self._raft.configuration.members)
        return ", ".join(f"node {m}: {hashes[m].hex() if m in hashes else 'no hash'}" for m in members)
