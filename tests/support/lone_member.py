"""A single member whose peers the test plays.

`LoneMember` drives a `Raft` as `Ready` demands, with storage in memory and a clock that the test sets. `events` has
everything that the member has done, in order. Each input also returns the messages that it has sent:

    lone = LoneMember([1, 1, 2])                 member 1 of 3; its log has entries of terms 1, 1, 2
    lone.lead(by=[2])                            it times out, and 2 grants its pre-vote and vote
    sent = lone.propose("SET k v")               -> AppendEntries for 2 and 3
    lone.step(lone.ack(2, match=5))              2's reply arrives
"""

import random
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from raftkv.core.raft.configuration import Change, encode_configuration
from raftkv.core.raft.core import Raft, Ready
from raftkv.core.raft.member import ROLE_NAMES, Candidate, Follower, Leader, PreCandidate
from raftkv.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
    TimeoutNowReply,
)
from raftkv.core.raft.types import (
    ORIGIN,
    Config,
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Leadership,
    LogPosition,
    Proposal,
    SnapshotMeta,
)
from raftkv.core.storage.interface import SnapshotWriter
from tests.support.memory_storage import MemoryStorage

DEFAULTS = Config()
NO_LEASES = Config(lease_duration=0.0)


def at(index: int, term: int) -> LogPosition:
    """A position, index first, as the figures of the paper are read."""
    return LogPosition(term, index)


def entries(terms: Sequence[int], first: int = 1) -> list[Entry]:
    """Consecutive entries with these terms. Entries with the same index and term are equal (Log Matching)."""
    return [Entry(i, term, EntryKind.TEXT, b"SET k%d %d" % (i, term)) for i, term in enumerate(terms, first)]


def members_entry(index: int, *voters: int, term: int, joined: Mapping[int, int] | None = None) -> Entry:
    """An entry with these voters. `joined`: the index of the entry that added a member, except for founding members."""
    configuration = Configuration(frozenset(voters), joined=joined or {})
    payload = encode_configuration(configuration)
    return Entry(index, term, EntryKind.CONFIGURATION, payload)


def compact(storage: MemoryStorage, snapshot: SnapshotMeta, keep_from: int | None = None) -> None:
    """Let the storage adopt a snapshot of its own state, and delete the entries before `keep_from`."""
    storage.adopt_snapshot(snapshot, written(storage), snapshot.last.index + 1 if keep_from is None else keep_from)


def install(storage: MemoryStorage, snapshot: SnapshotMeta) -> None:
    """Let the storage install a snapshot from a leader."""
    storage.install_snapshot(snapshot, written(storage))


def written(storage: MemoryStorage) -> SnapshotWriter:
    """A finished snapshot. Storage does not look at its content."""
    writer = storage.begin_snapshot()
    writer.write(b"snapshot")
    writer.finish()
    return writer


def text(*commands: str) -> list[Proposal]:
    return [Proposal(EntryKind.TEXT, command.encode()) for command in commands]


@dataclass(frozen=True)
class Persisted:
    """An event: one write to the disk."""

    hard_state: HardState | None
    entries: tuple[Entry, ...]


def only[M: Message](kind: type[M], messages: Iterable[Message]) -> list[M]:
    """The messages of this kind."""
    return [message for message in messages if isinstance(message, kind)]


@dataclass(frozen=True)
class Installed:
    """An event: a snapshot has replaced the log."""

    snapshot: SnapshotMeta


@dataclass(frozen=True)
class Served:
    """An event: a read that can be served."""

    token: int


class LoneMember:
    def __init__(
        self,
        terms: Sequence[int] = (),
        *,
        me: int = 1,
        size: int = 3,
        learners: Collection[int] = (),
        term: int | None = None,
        voted_for: int = 0,
        longest_promise_ms: int = 0,
        committed: int = 0,
        compacted: int = 0,
        config: Config = DEFAULTS,
        now: float = 0.0,
        seed: int = 1,
    ) -> None:
        """Member `me` of `size` voters, whose log has entries of these terms. Its current term is `term`, or else the
        term of the last entry. The first `compacted` entries are only in a snapshot."""
        self.me = me
        self.now = now
        self.config = config
        self.configuration = Configuration(frozenset(range(1, size + 1)), frozenset(learners))
        """Its configuration until its log has another one."""
        self.storage = MemoryStorage(me)
        current = max([0, *terms]) if term is None else term
        committed = max(committed, compacted)
        self.storage.persist(HardState(current, voted_for, longest_promise_ms), entries(terms), committed)
        if compacted:
            compact(self.storage, self.snapshot(compacted, terms[compacted - 1]))
        self._rng = random.Random(seed)
        self.events: list[Message | Persisted | Installed | Entry | Served] = []
        self.notes: list[str] = []
        self.lost_reads: list[int] = []
        self.raft = self._start()

    def _start(self) -> Raft:
        storage = self.storage
        return Raft(
            self.config,
            self.me,
            self.configuration,
            storage,
            storage.hard_state,
            storage.commit_index,
            self._rng,
            self.now,
            self.storage.identity.joined,
            self.storage.identity.incarnation,
        )

    def restart(self) -> None:
        """Crash, and start again with what is durable."""
        self.raft = self._start()

    # ---- its state --------------------------------------------------------------------------------------------------

    @property
    def role(self) -> str:
        return ROLE_NAMES[type(self.raft.role)]

    @property
    def leader(self) -> Leader:
        assert isinstance(self.raft.role, Leader)
        return self.raft.role

    @property
    def follower(self) -> Follower:
        assert isinstance(self.raft.role, Follower)
        return self.raft.role

    @property
    def candidate(self) -> Candidate:
        assert isinstance(self.raft.role, Candidate)
        return self.raft.role

    @property
    def pre_candidate(self) -> PreCandidate:
        assert isinstance(self.raft.role, PreCandidate)
        return self.raft.role

    @property
    def term(self) -> int:
        return self.raft.current_term

    @property
    def log_terms(self) -> list[int]:
        """The terms of the entries that are not compacted."""
        log = self.raft.log
        return [log.term(i) for i in range(log.previous.index + 1, log.last_index + 1)]

    def snapshot(self, index: int, term: int, time_ms: int = 0) -> SnapshotMeta:
        """A snapshot with this last entry."""
        return SnapshotMeta(at(index, term), time_ms)

    def compact(self, index: int, keep_from: int | None = None) -> None:
        """Save a snapshot up to `index`, and delete the entries before `keep_from` (None: all entries in the
        snapshot)."""
        compact(self.storage, self.snapshot(index, self.raft.log.term(index)), keep_from)

    @property
    def applied(self) -> list[Entry]:
        return [event for event in self.events if isinstance(event, Entry)]

    @property
    def served(self) -> list[int]:
        """The tokens of the reads that could be served."""
        return [event.token for event in self.events if isinstance(event, Served)]

    def has_lease(self) -> bool:
        return self.raft.lease is not None and self.raft.lease.is_valid(self.now, self.raft.wall_time)

    # ---- inputs ------------------------------------------------------------------------------------------------------

    def step(self, *messages: Message) -> list[Message]:
        """Process all messages, then carry out what is ready. Returns what the member has sent."""
        for message in messages:
            self.raft.step(message, self.now)
        return self.settle()

    def wait(self, seconds: float) -> list[Message]:
        """Let time pass, with a tick at each deadline. Returns what the member has sent."""
        return self.wait_until(self.now + seconds)

    def wait_until(self, end: float) -> list[Message]:
        sent: list[Message] = []
        while self.raft.deadline() <= end:
            self.now = max(self.now, self.raft.deadline())
            self.raft.tick(self.now)
            sent += self.settle()
        self.now = end
        return sent

    def oversleep(self, seconds: float) -> None:
        """Let time pass without a tick, as if the process was stopped."""
        self.now += seconds

    def tick(self) -> list[Message]:
        self.raft.tick(self.now)
        return self.settle()

    def propose(self, *commands: str) -> list[Message]:
        for write in text(*commands):
            self.raft.propose(write, self.now)
        return self.settle()

    def change(self, change: Change) -> list[Message]:
        self.raft.change_configuration(change, self.now)
        return self.settle()

    def read(self, token: int) -> list[Message]:
        self.raft.read(token, self.now)
        return self.settle()

    def transfer(self, target: int = 0) -> list[Message]:
        self.raft.transfer(target, self.now)
        return self.settle()

    def settle(self) -> list[Message]:
        """Carry out each Ready until there is none. Returns what the member has sent."""
        sent: list[Message] = []
        while (ready := self.raft.ready()) is not None:
            self.notes += ready.notes
            self.events += ready.urgent
            self._persist(ready)
            self.raft.advance(ready)
            self.events += ready.messages
            self.events += ready.committed
            self.events += map(Served, ready.reads)
            self.lost_reads += ready.lost_reads
            sent += [*ready.urgent, *ready.messages]
        return sent

    def _persist(self, ready: Ready) -> None:
        if ready.snapshot is not None:
            if ready.hard_state is not None:
                self.storage.persist(ready.hard_state, [], self.storage.commit_index)
            install(self.storage, ready.snapshot)
            self.events.append(Installed(ready.snapshot))
        if ready.hard_state is not None or ready.entries:
            self.storage.persist(ready.hard_state, ready.entries, ready.commit_index)
            self.events.append(Persisted(ready.hard_state, tuple(ready.entries)))

    # ---- whole elections --------------------------------------------------------------------------------------------

    def time_out(self) -> list[Message]:
        """Wait for the election timeout. Returns the requests for pre-votes."""
        return self.wait_until(self.raft.deadline())

    def stand(self, by: Collection[int] = (2,)) -> list[Message]:
        """Time out and get the pre-votes of `by`. Returns the requests for votes, if these are enough."""
        self.time_out()
        return self.step(*(self.pre_vote(peer) for peer in by))

    def lead(self, by: Collection[int] = (2,), remaining_lease_ms: int = 0) -> list[Message]:
        """Become the leader of a new term with the votes of `by`. Returns what the new leader has sent."""
        self.stand(by)
        sent = self.step(*(self.vote(peer, remaining_lease_ms=remaining_lease_ms) for peer in by))
        assert self.role == "leader"
        return sent

    def serve(self, by: Collection[int] = (2,)) -> None:
        """Become the leader, and commit its NO-OP with the acknowledgements of `by`."""
        self.lead(by)
        self.step(*(self.ack(peer) for peer in by))
        assert self.raft.is_serving

    # ---- messages of peers ------------------------------------------------------------------------------------------

    def pre_vote(self, sender: int, granted: bool = True, term: int | None = None) -> RequestVoteReply:
        term = self.term + (1 if granted else 0) if term is None else term
        return RequestVoteReply(sender, self.me, term, granted, pre_vote=True)

    def vote(
        self, sender: int, granted: bool = True, term: int | None = None, remaining_lease_ms: int = 0
    ) -> RequestVoteReply:
        term = self.term if term is None else term
        return RequestVoteReply(sender, self.me, term, granted, remaining_lease_ms=remaining_lease_ms)

    def vote_request(
        self,
        sender: int,
        term: int,
        last: LogPosition = ORIGIN,
        pre_vote: bool = False,
        call: int = 0,
        released: Leadership | None = None,
    ) -> RequestVote:
        return RequestVote(sender, self.me, term, last, pre_vote, released, call=call)

    def timeout_now(self, sender: int, term: int | None = None, call: int = 0) -> TimeoutNow:
        return TimeoutNow(sender, self.me, self.term if term is None else term, call=call)

    def timeout_now_reply(self, sender: int, accepted: bool = True, term: int | None = None) -> TimeoutNowReply:
        """The reply of a target, which starts the next term if it accepts."""
        standard = self.term + 1 if accepted else self.term
        return TimeoutNowReply(sender, self.me, standard if term is None else term, accepted)

    def append(
        self,
        sender: int = 2,
        prev: LogPosition = ORIGIN,
        terms: Sequence[int] = (),
        *,
        term: int | None = None,
        commit: int = 0,
        lease_ms: int = 0,
        round: int = 1,
        call: int = 0,
    ) -> AppendEntries:
        """A leader's request with entries of these terms after `prev`."""
        term = self.term if term is None else term
        new = tuple(entries(terms, prev.index + 1))
        return AppendEntries(sender, self.me, term, prev, new, commit, lease_ms, round, call=call)

    def append_members(
        self, *voters: int, sender: int = 2, prev: LogPosition = ORIGIN, commit: int = 0, lease_ms: int = 0
    ) -> AppendEntries:
        """A leader's request with a configuration of these voters after `prev`."""
        entry = members_entry(prev.index + 1, *voters, term=self.term)
        return AppendEntries(sender, self.me, self.term, prev, (entry,), commit, lease_ms, 1)

    def install(self, sender: int, snapshot: SnapshotMeta, term: int | None = None, call: int = 0) -> InstallSnapshot:
        """A leader's snapshot that has arrived completely."""
        return InstallSnapshot(sender, self.me, self.term if term is None else term, snapshot, call=call)

    def installed(self, sender: int, match: int, term: int | None = None) -> InstallSnapshotReply:
        """The reply after a snapshot has been installed."""
        round = self.raft.role.rounds.current if isinstance(self.raft.role, Leader) else 1
        return InstallSnapshotReply(
            sender, self.me, self.term if term is None else term, True, match, sent_in_round=round
        )

    def ack(
        self, sender: int, match: int | None = None, round: int | None = None, term: int | None = None
    ) -> AppendEntriesReply:
        """Success. If not said otherwise: of everything, in the current round."""
        match = self.raft.log.last_index if match is None else match
        round = self.leader.rounds.current if round is None else round
        return AppendEntriesReply(sender, self.me, self.term if term is None else term, True, round, match)

    def rejection(
        self,
        sender: int,
        rejected: int,
        conflicting_term: int = 0,
        conflicting_index: int = 0,
        round: int = 1,
        term: int | None = None,
    ) -> AppendEntriesReply:
        return AppendEntriesReply(
            sender,
            self.me,
            self.term if term is None else term,
            False,
            round,
            rejected_index=rejected,
            conflicting_term=conflicting_term,
            conflicting_index=conflicting_index,
        )
