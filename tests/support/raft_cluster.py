"""A cluster in one thread, with simulated time and a network that the test controls.

The members are real (`Replica`, with storage in memory). `run` jumps from one event to the next: the arrival of a
message or the deadline of a member. A test cuts links, crashes, pauses and restarts members, and acts as their clients:

    cluster = Cluster(3)
    leader = cluster.run_until_serving()
    cluster.isolate(leader.id)
    response = cluster.write(leader.id, "SET k v")
    cluster.run(2.0)
    assert isinstance(response.outcome, Unknown)

After each round the cluster checks what must hold between members: figure 3 of the paper, and the leases. `story` has
one line for each event.
"""

import heapq
import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from itertools import combinations
from typing import Any

from raftkv.common.protocol.operations import Batch, Operation, encode_batch
from raftkv.core.raft.configuration import Add, Change, Remove
from raftkv.core.raft.messages import (
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
)
from raftkv.core.raft.types import Config, Configuration, Entry, EntryKind, HardState, Proposal
from raftkv.core.replica.inputs import (
    Applied,
    ConfigurationChange,
    Input,
    Outcome,
    Query,
    Refused,
    Served,
    SnapshotReceived,
    Unreachable,
    Write,
)
from raftkv.core.replica.replica import Replica
from raftkv.core.replica.saving import load_snapshot
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode
from raftkv.server.peers.transport.conversion import Request
from tests.support.leases import lease_due
from tests.support.memory_storage import MemoryStorage
from tests.support.raft_member import Fixed, Machine, Member, Packed, Response, entries_of
from tests.support.raft_story import show, tell_event
from tests.support.snapshots import NoSaver, encoded, file_with

type Network = Callable[[Message], Sequence[float]]
"""After how many seconds each copy of a message arrives; none: it is lost."""


def on_time(message: Message) -> Sequence[float]:
    """A network without losses. Each message takes a millisecond."""
    return (0.001,)


class Cluster:
    def __init__(
        self,
        size: int = 3,
        *,
        config: Config | Mapping[int, Config] = Config(),  # noqa: B008 (frozen)
        logs: Mapping[int, Sequence[int]] | None = None,
        term: int = 0,
        election_delay: Mapping[int, float] | None = None,
        rates: Mapping[int, float] | None = None,
        network: Network = on_time,
        seed: int = 0,
        has_incarnations: bool = False,
    ) -> None:
        """Members 1..size, started at time 0. `logs`: the terms of each member's entries. `term`: the least current
        term. `election_delay`: member -> its election timeout, from 0.0 (shortest) to 1.0; others are random.
        `has_incarnations`: whether the members' data directories have ids; in the paper they have none."""
        self._has_incarnations = has_incarnations
        self._disks = 0
        self.now = 0.0
        self.configuration = Configuration(frozenset(range(1, size + 1)))
        self.network = network
        self.cut: set[tuple[int, int]] = set()
        """Links (from, to) that lose all messages."""
        self.report_lost = False
        """Whether the sender of a lost request gets `Unreachable`."""
        self._story: list[tuple[float, str | Message, bool]] = []
        """(time, event, whether it was lost). Formatted only when it is read."""
        self.leaders: dict[int, int] = {}
        """Term -> its leader."""
        self._committed_in: dict[int, int] = {}
        """By index: the term of the member that applied the entry first."""
        self.committed: list[Entry] = []
        """All entries that any member has applied."""
        self._config = config
        self._election_delay = dict(election_delay or {})
        self._seed = seed
        self._arrivals: list[tuple[float, int, Input | Packed, int]] = []
        """A heap of (time, a number that keeps the order, what, recipient)."""
        self._sent = 0
        self.members = {
            i: Member(i, self.new_disk(i), (rates or {}).get(i, 1.0), self.configuration)
            for i in sorted(self.configuration.voters)
        }
        for i, member in self.members.items():
            log = entries_of((logs or {}).get(i, ()))
            member.storage.persist(HardState(max([term, *(entry.term for entry in log)])), log, 0)
            self.start(i)

    # ---- members -----------------------------------------------------------------------------------------------------

    def start(self, id: int) -> None:
        """Start a member that is down, with what is durable."""
        member = self.members[id]
        assert not member.is_up
        machine = Machine(lambda entry: self._applied(member, entry))
        load_snapshot(member.storage, machine)
        for entry in member.storage.replay():
            machine.apply(entry)
        member.starts += 1
        election_delay = self._election_delay.get(id)
        rng = random.Random(f"{self._seed} {id} {member.starts}") if election_delay is None else Fixed(election_delay)
        member.running = Replica(
            member.configuration,
            id,
            self._config if isinstance(self._config, Config) else self._config[id],
            member.storage,
            machine,
            rng,
            member.clock(self.now),
            send=self._send,
            note=lambda text: self.tell(f"S{id}: {text}"),
            policy=SnapshotPolicy(),
            saver=NoSaver(),
            wall_clocks=lambda: self.wall_clocks(id),
        )
        if member.starts > 1:
            self.tell(f"S{id}: starts again")

    def wall_clocks(self, id: int) -> dict[int, tuple[float, float]]:
        """What a member knows of wall clocks. The algorithm needs none."""
        return {}

    def join(self, id: int, joined: int = 0) -> Member:
        """Start a new member, or an old one with an empty disk. It has no configuration yet. `joined`: the index of the
        entry that added it."""
        self.members[id] = Member(id, self.new_disk(id, joined))
        self.start(id)
        return self.members[id]

    def new_disk(self, id: int, joined: int = 0) -> MemoryStorage:
        storage = MemoryStorage(id, joined=joined)
        self._disks += 1
        storage.identity = replace(
            storage.identity, incarnation=b"disk %d" % self._disks if self._has_incarnations else b""
        )
        return storage

    def crash(self, id: int) -> None:
        """Stop a member at once. Its storage keeps what has been persisted."""
        member = self.members[id]
        member.running, member.inbox, member.paused = None, [], False
        self.tell(f"S{id}: crashes")

    def compact(self, id: int, keep_from: int | None = None) -> None:
        """Save a member's state, and delete the entries before `keep_from` (None: all that it has applied)."""
        member = self.members[id]
        meta, data = encoded(member.machine)
        keep_from = meta.last.index + 1 if keep_from is None else keep_from
        member.storage.adopt_snapshot(meta, file_with(member.storage, data), keep_from)
        self.tell(f"S{id}: forgets the entries before {keep_from}, which are in a snapshot to {meta.last.index}")

    def restart(self, id: int) -> None:
        self.crash(id)
        self.start(id)

    def pause(self, id: int) -> None:
        """Stop a member as SIGSTOP does: its clock runs on, and messages wait."""
        self.members[id].paused = True
        self.tell(f"S{id}: is paused")

    def resume(self, id: int) -> None:
        """Continue, with all inputs that have arrived meanwhile in one batch."""
        member = self.members[id]
        member.paused = False
        self.tell(f"S{id}: goes on")
        inputs, member.inbox = member.inbox, []
        self.run_round(member, inputs)

    # ---- the network -------------------------------------------------------------------------------------------------

    def cut_between(self, ones: Sequence[int], others: Sequence[int]) -> None:
        """Cut all links between two groups, in both directions."""
        self.cut |= {link for a in ones for b in others for link in ((a, b), (b, a))}

    def isolate(self, *ids: int) -> None:
        """Cut these members off from all others."""
        self.cut_between(ids, [i for i in self.members if i not in ids])

    def heal(self) -> None:
        self.cut.clear()

    def _send(self, message: Message) -> None:
        link = (message.sender, message.recipient)
        message = replace(message, incarnation=self.members[message.sender].storage.identity.incarnation)
        delays = () if link in self.cut else self.network(message)
        self._story.append((self.now, message, not delays))
        item = self._packed(message) if isinstance(message, InstallSnapshot) else message
        for delay in delays:
            self._schedule(self.now + delay, item, message.recipient)
        if not delays and isinstance(message, InstallSnapshot | InstallSnapshotReply):
            self._break_off(message)
        if not delays and self.report_lost and isinstance(message, Request):
            self._schedule(self.now + 0.01, Unreachable(message.recipient), message.sender)

    def _packed(self, message: InstallSnapshot) -> Packed:
        """Add the file to the message. A real driver sends it in chunks."""
        reader = self.members[message.sender].storage.open_snapshot()
        return Packed(message, reader.read(0, reader.size))

    def _unpacked(self, packed: Packed, member: Member) -> Input:
        writer = file_with(member.storage, packed.data)
        meta, state = decode(writer)
        return SnapshotReceived(replace(packed.message, snapshot=meta), writer, state)

    def _break_off(self, message: InstallSnapshot | InstallSnapshotReply) -> None:
        """A snapshot transfer has failed, or its reply was lost. The leader's driver always reports this."""
        leader, peer = message.sender, message.recipient
        if isinstance(message, InstallSnapshotReply):
            leader, peer = peer, leader
        self._schedule(self.now + 0.01, Unreachable(peer), leader)

    def _schedule(self, when: float, item: Input | Packed, whom: int) -> None:
        self._sent += 1
        heapq.heappush(self._arrivals, (when, self._sent, item, whom))

    # ---- clients -----------------------------------------------------------------------------------------------------

    def write(self, id: int, *commands: str) -> Response:
        """Send writes to member `id` in one round. Returns the response to the last one."""
        return self.propose(id, *(Proposal(EntryKind.TEXT, command.encode()) for command in commands))

    def batch(self, id: int, *operations: Operation, session: int = 0, lowest_pending: int = 0) -> Response:
        """Send a client's batch to member `id`."""
        batch = Batch(operations, session, lowest_pending)
        return self.propose(id, Proposal(EntryKind.BATCH, encode_batch(batch)))

    def propose(self, id: int, *proposals: Proposal) -> Response:
        responses = [Response() for _ in proposals]
        self.run_round(self.members[id], list(map(Write, proposals, responses, strict=True)))
        return responses[-1]

    def change(self, id: int, change: Change) -> Response:
        """Request a change of the configuration from member `id`."""
        response = Response()
        self.run_round(self.members[id], [ConfigurationChange(change, response)])
        return response

    def add(self, id: int) -> Member:
        """Add a new member, and run until it has its vote."""
        leader, member = self.run_until_serving(), self.join(id)
        response = self.change(leader.id, Add(id, f"address of {id}"))
        assert self.run_until(lambda: id in leader.raft.configuration.voters), response.outcome
        assert self.run_until(lambda: not leader.raft.is_changing_configuration)
        return member

    def remove(self, id: int) -> None:
        """Remove a member, and run until that is committed. Like a client, try again while a new leader has yet to
        hear the others."""
        for _ in range(10):
            response = self.change(self.run_until_serving().id, Remove(id))
            if not (isinstance(response.outcome, Refused) and response.outcome.try_again):
                break
            self.run(0.01)
        assert self.run_until(lambda: response.outcome is not None)
        assert isinstance(response.outcome, Applied), response.outcome

    def query(self, id: int, read: Callable[[StateMachine], Any]) -> Response:
        """Send a linearizable read to member `id`. Its result must include every entry that any member has applied by
        now."""
        committed = len(self.committed)

        def check(outcome: Outcome) -> None:
            applied = self.members[id].machine.applied_index
            stale = isinstance(outcome, Served) and applied < committed
            self._require(not stale, f"S{id} reads at {applied} what was at {committed} when it was asked")

        response = Response(callback=check)
        self.run_round(self.members[id], [Query(read, response)])
        return response

    def read_key(self, id: int, key: bytes) -> Response:
        return self.query(id, lambda machine: machine.get(key))

    # ---- time --------------------------------------------------------------------------------------------------------

    def run(self, seconds: float) -> None:
        self.run_until(lambda: False, seconds)

    def run_until(self, condition: Callable[[], bool], within: float = 30.0) -> bool:
        """Run until the condition holds, or for `within` seconds. Returns whether it holds."""
        end = self.now + within
        while not condition():
            if not self._next_event(end):
                self.now = end
                return condition()
        return True

    def run_until_serving(self, within: float = 30.0) -> Member:
        """Run until a leader serves, and return it."""
        assert self.run_until(lambda: self.serving() is not None, within), f"nobody serves\n{self.tail()}"
        leader = self.serving()
        assert leader is not None
        return leader

    def serving(self) -> Member | None:
        """The leader of the highest term, if it serves."""
        leaders = [m for m in self.members.values() if m.is_up and m.leads]
        latest = max(leaders, key=lambda m: m.raft.current_term, default=None)
        return latest if latest and latest.raft.is_serving else None

    def max_term(self) -> int:
        return max(member.storage.hard_state.term for member in self.members.values())

    def _next_event(self, end: float) -> bool:
        """Process the next event up to the time `end`. Returns whether there was one."""
        awake = [m for m in self.members.values() if m.is_up and not m.paused]
        sleeper = min(awake, key=lambda m: m.replica.deadline() / m.rate, default=None)
        deadline = sleeper.replica.deadline() / sleeper.rate if sleeper else end + 1
        arrival = self._arrivals[0][0] if self._arrivals else end + 1
        if min(deadline, arrival) > end:
            return False
        if arrival <= deadline:
            self.now = max(self.now, arrival)
            _, _, item, whom = heapq.heappop(self._arrivals)
            self.hand_in(whom, item)
        elif sleeper:
            self.now = max(self.now, deadline)
            # Because of rounding, its clock could still be just before its deadline.
            self.run_round(sleeper, [], at_least=sleeper.replica.deadline())
        return True

    def hand_in(self, id: int, item: Input | Packed) -> None:
        """Deliver an input to a member now."""
        member = self.members[id]
        if isinstance(item, Packed):
            if member.is_up:
                item = self._unpacked(item, member)
            else:
                self._break_off(item.message)
        if isinstance(item, Packed):
            pass  # it was lost
        elif member.paused:
            member.inbox.append(item)
        elif member.is_up:
            self.run_round(member, [item])

    def run_round(self, member: Member, inputs: Sequence[Input], at_least: float = 0.0) -> None:
        now = max(member.clock(self.now), at_least)
        if inputs and all(isinstance(item, Message) and member.raft.can_wait(item) for item in inputs):
            member.replica.step(inputs, now)
            self._require(member.raft.ready() is None, f"S{member.id} has something to do for what could wait")
            inputs = []
        more = member.replica.run_round(inputs, now)
        while more:
            self._check(member)
            more = member.replica.run_round([], now)
        self._check(member)
        self._require(member.raft.ready() is None, f"S{member.id} has more to do than it says")

    # ---- checks ------------------------------------------------------------------------------------------------------

    def _check(self, member: Member) -> None:
        raft = member.raft
        if member.leads:
            first = raft.current_term not in self.leaders
            leader = self.leaders.setdefault(raft.current_term, member.id)
            self._require(leader == member.id, f"S{leader} and S{member.id} lead term {raft.current_term}")
            # A delayed vote can elect a leader after a later term has committed entries.
            if first and (required := [e for e in self.committed if self._committed_in[e.index] <= raft.current_term]):
                last = required[-1]
                self._require(raft.log.holds(last.position), f"S{member.id} leads without the committed {show(last)}")
        due = lease_due(raft)
        self._require(raft.lease == due, f"S{member.id} holds {raft.lease}, where {due} follows from the responses")
        holders = [m.id for m in self.members.values() if m.is_up and m.has_lease(self.now)]
        self._require(len(holders) <= 1, f"{holders} hold a lease at the same time")

    def _applied(self, member: Member, entry: Entry) -> None:
        if entry.index <= len(self.committed):
            known = self.committed[entry.index - 1]
            self._require(known == entry, f"S{member.id} applies {show(entry)} where {show(known)} was applied")
            return
        self.committed.append(entry)
        self._committed_in[entry.index] = member.raft.current_term
        self.tell(f"S{member.id}: commits {show(entry)}")
        for other in self.members.values():
            lease = other.is_up and other is not member and other.has_lease(self.now)
            self._require(not lease, f"S{member.id} commits {show(entry)} while S{other.id} holds a lease")

    def check_logs(self) -> None:
        """Log Matching: if two logs have an entry with the same index and term, they are equal up to there."""
        logs = {m.id: _entries_held(m.storage) for m in self.members.values() if m.is_up}
        for (a, log_a), (b, log_b) in combinations(logs.items(), 2):
            same = [index for index in log_a.keys() & log_b.keys() if log_a[index].position == log_b[index].position]
            upto = max(same, default=0)
            parted = [i for i in log_a.keys() & log_b.keys() if i <= upto and log_a[i] != log_b[i]]
            self._require(not parted, f"the logs of S{a} and S{b} match at {upto} but not before")

    def _require(self, holds: bool, what: str) -> None:
        assert holds, f"at {self.now:.3f}: {what}\n{self.tail()}"

    # ---- the story ---------------------------------------------------------------------------------------------------

    def tell(self, what: str) -> None:
        """Add a line to the story."""
        self._story.append((self.now, what, False))

    @property
    def story(self) -> list[str]:
        return [tell_event(*event) for event in self._story]

    def tail(self, lines: int = 60) -> str:
        """The end of the story."""
        return "\n".join(tell_event(*event) for event in self._story[-lines:])


def _entries_held(storage: MemoryStorage) -> dict[int, Entry]:
    first, last = storage.first_index(), storage.last_index()
    return {entry.index: entry for entry in storage.entries(first, last, 1 << 40)} if first <= last else {}
