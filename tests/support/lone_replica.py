"""Single replicas whose peers and callers the test plays."""

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from raftkv.common.protocol.operations import Code, Operation, Result, Status, encode_operations
from raftkv.core.raft.member import Leader
from raftkv.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    Message,
    RequestVoteReply,
)
from raftkv.core.raft.types import (
    Config,
    Configuration,
    Entry,
    EntryKind,
    HardState,
    LogPosition,
    Proposal,
)
from raftkv.core.replica.inputs import (
    Outcome,
    Query,
    Write,
)
from raftkv.core.replica.replica import Replica
from raftkv.core.replica.saving import Save, SnapshotFailed, SnapshotSaved, load_snapshot, write_snapshot
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.core.state.machine import StateMachine
from raftkv.core.storage.interface import LogStorage
from tests.support.memory_storage import MemoryStorage
from tests.support.raft_member import Machine, Response
from tests.support.snapshots import NoSaver
from tests.support.storages import remove_leftovers

DONE = Result(Status.DONE)
NO_LEASES = Config(lease_duration=0.0)


class RecordingStorage(MemoryStorage):
    def __init__(self, record: Callable[[str], None]) -> None:
        super().__init__()
        self._record = record

    def persist(self, hard_state: HardState | None, entries: Sequence[Entry], commit_index: int) -> None:
        super().persist(hard_state, entries, commit_index)
        self._record(f"persist {len(entries)} entries" if entries else "persist the hard state")


@dataclass
class LoneReplica:
    """A replica whose peers and callers the test plays. `events` has everything that it has done, in order."""

    size: int = 3
    config: Config = NO_LEASES
    now: float = 0.0
    events: list[str] = field(default_factory=list)
    sent: list[Message] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    wall_time: float = 0.0

    def __post_init__(self) -> None:
        self.storage = RecordingStorage(self.events.append)
        self.start(Machine(lambda entry: self.events.append(f"apply {entry.index}")))

    def start(self, machine: StateMachine) -> None:
        members = Configuration(frozenset(range(1, self.size + 1)))
        self.replica = Replica(
            members,
            1,
            self.config,
            self.storage,
            machine,
            random.Random(1),
            self.now,
            self.send,
            self.notes.append,
            SnapshotPolicy(),
            NoSaver(),
            wall_time=lambda: self.wall_time,
        )

    def send(self, message: Message) -> None:
        self.sent.append(message)
        self.events.append(f"send {type(message).__name__}")

    def run_round(self, *inputs: Any) -> None:
        more = self.replica.run_round(inputs, self.now)
        while more:
            more = self.replica.run_round([], self.now)

    def caller(self, name: str = "response") -> Response:
        def record(outcome: Outcome) -> None:
            self.events.append(f"{name} {type(outcome).__name__}")

        return Response(callback=record)

    def write(self, command: str = "SET k v") -> tuple[Write, Response]:
        caller = self.caller()
        return Write(Proposal(EntryKind.TEXT, command.encode()), caller), caller

    def query(self, read: Callable[[StateMachine], Any] = lambda machine: machine.get(b"k")) -> tuple[Query, Response]:
        caller = self.caller()
        return Query(read, caller), caller

    def ack(self, sender: int, round: int | None = None) -> AppendEntriesReply:
        raft = self.replica.raft
        role: Any = raft.role
        round = role.rounds.current if round is None else round
        return AppendEntriesReply(sender, 1, raft.current_term, True, round, raft.log.last_index)

    def lead(self) -> None:
        """Become the leader of term 1, and commit its NO-OP."""
        self.now = self.replica.deadline()
        self.run_round()
        if self.size > 1:
            self.run_round(RequestVoteReply(2, 1, 1, True, pre_vote=True))
            self.run_round(RequestVoteReply(2, 1, 1, True))
            self.run_round(self.ack(2), self.ack(3))
        assert self.replica.status().serving
        self.events.clear()
        self.sent.clear()

    def append_of_term_2(self, prev: LogPosition, terms: Sequence[int] = (), commit: int = 0) -> AppendEntries:
        new = tuple(Entry(i, t, EntryKind.TEXT, b"SET k other") for i, t in enumerate(terms, prev.index + 1))
        return AppendEntries(3, 1, 2, prev, new, commit, 0, 1)


def leading(**options: Any) -> LoneReplica:
    lone = LoneReplica(**options)
    lone.lead()
    return lone


POLICY = SnapshotPolicy(log_bytes=1600, log_entries=1000, kept_log_bytes=0, retry_after=10.0, longest_retry=35.0)
OF_THREE = replace(POLICY, log_bytes=6 * POLICY.log_bytes)
"""The first of three members first saves after a sixth of this."""


@dataclass
class ManualSaver:
    """A saver that writes a snapshot when the test calls `write`."""

    storage: LogStorage
    saves: list[Save] = field(default_factory=list)
    cleans: int = 0

    def save(self, save: Save) -> None:
        self.saves.append(save)

    def clean(self) -> None:
        self.cleans += 1
        remove_leftovers(self.storage)

    def write(self, save: Save | None = None) -> SnapshotSaved | SnapshotFailed:
        """Carry out a save, by default the last one."""
        steps = write_snapshot(save or self.saves[-1], self.storage)
        try:
            while True:
                next(steps)
        except StopIteration as end:
            result: SnapshotSaved | SnapshotFailed = end.value
            return result


class SavingReplica:
    """A replica that saves snapshots. The test plays the other members, if there are any."""

    def __init__(
        self, size: int = 1, policy: SnapshotPolicy = POLICY, storage: LogStorage | None = None, me: int = 1
    ) -> None:
        self.size, self.policy, self.me = size, policy, me
        self.storage: LogStorage = storage or MemoryStorage()
        self.notes: list[str] = []
        self.now = 0.0
        self.start()

    def start(self) -> None:
        """Start, or start again after a crash, with what is durable."""
        self.machine = StateMachine()
        load_snapshot(self.storage, self.machine)
        for entry in self.storage.replay():
            self.machine.apply(entry)
        self.saver = ManualSaver(self.storage)
        self.replica = Replica(
            Configuration(frozenset(range(1, self.size + 1))),
            self.me,
            Config(lease_duration=0.0),
            self.storage,
            self.machine,
            random.Random(1),
            self.now,
            lambda message: None,
            self.notes.append,
            self.policy,
            self.saver,
        )
        self.now = self.replica.deadline()
        self.run_round()
        if self.size > 1:
            term = self.replica.raft.current_term + 1
            self.run_round(RequestVoteReply(2, self.me, term, True, pre_vote=True))
            self.run_round(RequestVoteReply(2, self.me, term, True))
            self.acknowledge(2)

    def run_round(self, *inputs: Any) -> None:
        while self.replica.run_round(inputs, self.now):
            inputs = ()

    def acknowledge(self, sender: int) -> None:
        raft = self.replica.raft
        assert isinstance(raft.role, Leader)
        last = raft.log.last_index
        self.run_round(AppendEntriesReply(sender, self.me, raft.current_term, True, raft.role.rounds.current, last))

    def idle(self, seconds: float) -> None:
        """Let time pass with nothing but heartbeats."""
        end = self.now + seconds
        while self.now < end:
            self.now += 0.1
            self.run_round()
            self.acknowledge(2)

    def set(self, key: str, value: str = "v" * 300) -> Response:
        response = Response()
        self.run_round(Write(Proposal(EntryKind.TEXT, f"SET {key} {value}".encode()), response))
        if self.size > 1:
            self.acknowledge(2)
        return response

    def write(self, keys: list[bytes]) -> None:
        """Write these keys with one entry."""
        payload = encode_operations([Operation(Code.SET, key, b"v") for key in keys], 0, 0)
        self.run_round(Write(Proposal(EntryKind.BATCH, payload), Response()))

    def fill(self, count: int) -> None:
        for n in range(count):
            self.set(f"key-{n % 3}")
