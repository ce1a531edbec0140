"""The inputs of a `Replica`, and its responses to them."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from raftkv.common.protocol.operations import Result
from raftkv.core.raft.configuration import Change
from raftkv.core.raft.messages import InstallSnapshot, Message
from raftkv.core.raft.types import Proposal
from raftkv.core.replica.saving import Save, SnapshotFailed, SnapshotSaved
from raftkv.core.state.machine import FrozenState, StateMachine
from raftkv.core.state.snapshot_format import Contents
from raftkv.core.storage.interface import SnapshotReader, SnapshotWriter

# ---- responses -------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Applied:
    """The write or configuration change is committed, and this member has applied it."""

    results: list[Result]


@dataclass(frozen=True, slots=True)
class Served:
    value: Any


@dataclass(frozen=True, slots=True)
class NotLeader:
    """This member does not lead, is transferring its leadership, or has stopped. Nothing has been done."""

    leader_id: int
    """0: not known."""


@dataclass(frozen=True, slots=True)
class Refused:
    """The configuration can't be changed like this, or not now; or no majority can store a write. Nothing has been
    done."""

    reason: str
    try_again: bool
    """Whether the reason is temporary, so that a later attempt may succeed."""


@dataclass(frozen=True, slots=True)
class Unknown:
    """The write or configuration change was proposed, but this member lost its leadership or stopped before it applied
    the entry, which may or may not be committed; or no majority has stored the entry. For a transfer: this member
    stopped meanwhile, and another member may take over."""

    reason: str


type Outcome = Applied | Served | NotLeader | Refused | Unknown


@dataclass(frozen=True, slots=True)
class Transferred:
    leader_id: int


@dataclass(frozen=True, slots=True)
class NotTransferred:
    reason: str
    was_refused: bool
    """True: the transfer was refused. False: it was tried, and failed."""
    is_behind: bool = False
    """Whether the target is still catching up, so that a later request may succeed."""


TransferOutcome = Transferred | NotTransferred | NotLeader | Unknown


class ReplicaCaller(Protocol):
    """Waits for the outcome of a write, a read or a configuration change. The replica holds its lock while it calls
    these methods, so they must not block."""

    def is_waiting(self) -> bool:
        """Whether to propose the write. False if the caller has given up, or if the write must not be proposed any
        more, for example because an earlier one of the same stream has failed."""

    def respond(self, outcome: Outcome) -> None:
        """Receive the outcome. Called exactly once."""


# ---- inputs ----------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Write:
    proposal: Proposal
    caller: ReplicaCaller
    takes_large_jobs: bool = False
    """Whether the write is expected to take large jobs. It then joins no group (groups.py): the takes of an entry share
    TAKEN_BYTES_PER_ENTRY, and those beyond it have to be sent again. This is the leader's estimate. A wrong one costs
    only that repetition."""
    stream: int = 0
    """Identifies the client's stream on which the write has arrived (gathering.py); 0: it has come another way."""


@dataclass(frozen=True, slots=True)
class Query:
    """A linearizable read. `read` is called with the replica's lock held."""

    read: Callable[[StateMachine], Any]
    caller: ReplicaCaller
    keys: Sequence[bytes] = ()
    """The keys that the read names. Those that are overdue are deleted first."""
    deadlines: Sequence[int] = ()
    """Further keys to delete first if they are overdue, by the ids of their deadlines."""
    confirmed_in: int = 0
    """The term in which a quorum has confirmed this leader since the read arrived (confirmation_tracker.py); 0: none.
    """


@dataclass(frozen=True, slots=True)
class LocalQuery:
    """A read of this member's own state, whatever its role, once it has applied the entry at `index`."""

    read: Callable[[StateMachine], Any]
    caller: ReplicaCaller
    index: int = 0


@dataclass(frozen=True, slots=True)
class ConfigurationChange:
    change: Change
    caller: ReplicaCaller


@dataclass(frozen=True, slots=True)
class TransferRequest:
    target: int
    """The member that is to take over; 0 for the most up-to-date voter."""
    respond: Callable[[TransferOutcome], None]
    """Gets the outcome. Called exactly once, with the replica's lock held, so it must not block."""
    by_operator: bool = False
    """False: the node hands over by itself, for example because it stops."""
    can_wait: bool = False
    """Whether the caller asks again while the target `is_behind`. If so, a target that lacks much of the log is also
    reported as behind."""


@dataclass(frozen=True, slots=True)
class Unreachable:
    """A call to the peer has failed."""

    peer: int


@dataclass(frozen=True, slots=True)
class Reachable:
    """The peer has been heard from after a failed call."""

    peer: int


@dataclass(frozen=True, slots=True)
class FollowerWaits:
    """A client of the peer waits for the entries that have been proposed so far."""

    peer: int


@dataclass(frozen=True, slots=True)
class SeemsStopped:
    """The peer's process seems to have ended."""

    peer: int


@dataclass(frozen=True, slots=True)
class Paused:
    """This process could not run for this many seconds."""

    seconds: float


class DirectoryLost:
    """This member's data directory has been deleted."""


class Wake:
    """Causes a round, and nothing else."""


class Housekeeping:
    """Lets a member merge keys or begin a save although it applies no entries (`Snapshots.needs_housekeeping`)."""


@dataclass(frozen=True, slots=True)
class SnapshotReceived:
    """A leader's snapshot has arrived completely."""

    message: InstallSnapshot
    writer: SnapshotWriter
    """Holds the received file, which `finish` has made durable. The replica installs or discards the file."""
    state: FrozenState | Contents
    """The content of the file; or only a summary, if the memory can't hold it beside the present state. The member then
    has to restart to load the file."""


@dataclass(frozen=True, slots=True)
class SnapshotRequest:
    """Ask for a snapshot that includes the entry at `index`, which has been applied."""

    index: int
    respond: Callable[[SnapshotReader | str], None]
    """Gets the snapshot, and has to close it, or gets the reason why there is none. Called exactly once, with the
    replica's lock held, so it must not block."""
    waits_for: Callable[[Save], None] | None = None
    """Gets each save for which the request has to wait. Called with the replica's lock held."""


type Input = (
    Message
    | Write
    | Query
    | LocalQuery
    | ConfigurationChange
    | TransferRequest
    | Unreachable
    | Reachable
    | FollowerWaits
    | SeemsStopped
    | Paused
    | DirectoryLost
    | Wake
    | Housekeeping
    | SnapshotReceived
    | SnapshotRequest
    | SnapshotSaved
    | SnapshotFailed
)


def is_read(item: Input) -> bool:
    """Whether the input is a query. It may overtake writes, since it need not see one that is not acknowledged."""
    return isinstance(item, (Query, LocalQuery))


def respond_not_leader(item: Input, leader_id: int) -> None:
    """Tell the caller of an input, if it has one, that this member does not lead, so nothing has been done."""
    if isinstance(item, TransferRequest):
        item.respond(NotLeader(leader_id))
    elif isinstance(item, Write | Query | LocalQuery | ConfigurationChange):
        item.caller.respond(NotLeader(leader_id))
