"""The members and clients of a simulated cluster (raft_cluster.py)."""

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from raftkv.common.protocol.operations import Result
from raftkv.core.raft.core import Raft
from raftkv.core.raft.member import Leader
from raftkv.core.raft.messages import (
    InstallSnapshot,
)
from raftkv.core.raft.types import NO_MEMBERS, Configuration, Entry, EntryKind
from raftkv.core.replica.inputs import (
    Input,
    Outcome,
)
from raftkv.core.replica.replica import Replica
from raftkv.core.state.machine import StateMachine
from tests.support.memory_storage import MemoryStorage


def entries_of(terms: Sequence[int]) -> list[Entry]:
    """Entries with these terms. Entries with the same index and term are equal (Log Matching)."""
    return [Entry(i, term, EntryKind.TEXT, b"SET k%d %d" % (i, term)) for i, term in enumerate(terms, 1)]


class Fixed(random.Random):
    """Always the same number, so that a test decides who times out first: 0.0 is the earliest, 1.0 the latest."""

    def __init__(self, drawn: float) -> None:
        super().__init__()
        self._drawn = drawn

    def random(self) -> float:
        return self._drawn


class Machine(StateMachine):
    """A state machine that reports each entry to its cluster."""

    def __init__(self, watch: Callable[[Entry], None]) -> None:
        super().__init__()
        self._watch = watch
        self.meanwhile: Callable[[], None] = lambda: None
        """Happens while a thread is in the middle of `find`."""

    def apply(self, entry: Entry) -> list[Result]:
        self._watch(entry)
        return super().apply(entry)

    def find(self, key: bytes) -> bytes | None:
        record = super().find(key)
        self.meanwhile()
        return record


@dataclass
class Response:
    """A caller that keeps its outcome, and checks that it gets only one."""

    outcome: Outcome | None = None
    callback: Callable[[Outcome], None] = lambda outcome: None
    wanted: bool = True

    def is_waiting(self) -> bool:
        return self.wanted

    def respond(self, outcome: Outcome) -> None:
        assert self.outcome is None, f"responded twice: {self.outcome}, then {outcome}"
        self.outcome = outcome
        self.callback(outcome)


@dataclass
class Member:
    """One member: its storage, which survives crashes, and its replica while it runs."""

    id: int
    storage: MemoryStorage
    rate: float = 1.0
    """How many seconds its clock advances in a true second."""
    configuration: Configuration = NO_MEMBERS
    """Its configuration until its log has another one."""
    running: Replica | None = None
    starts: int = 0
    paused: bool = False
    inbox: list[Input] = field(default_factory=list)
    """Inputs that arrive during a pause."""

    @property
    def is_up(self) -> bool:
        return self.running is not None

    @property
    def replica(self) -> Replica:
        assert self.running is not None, f"member {self.id} is down"
        return self.running

    @property
    def raft(self) -> Raft:
        return self.replica.raft

    @property
    def machine(self) -> Machine:
        machine = self.replica.machine
        assert isinstance(machine, Machine)
        return machine

    @property
    def leads(self) -> bool:
        return isinstance(self.raft.role, Leader)

    @property
    def leader(self) -> Leader:
        role = self.raft.role
        assert isinstance(role, Leader)
        return role

    @property
    def log_terms(self) -> list[int]:
        log = self.raft.log
        return [log.term(i) for i in range(log.previous.index + 1, log.last_index + 1)]

    def clock(self, now: float) -> float:
        """The time of its clock at the true time `now`."""
        return now * self.rate

    def has_lease(self, now: float) -> bool:
        lease = self.raft.lease
        return lease is not None and lease.is_valid(self.clock(now), self.raft.wall_time)


@dataclass(frozen=True)
class Packed:
    """A snapshot on the network, in one piece."""

    message: InstallSnapshot
    data: bytes
