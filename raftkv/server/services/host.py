"""The interface of the node that the server and the APIs use, and a way to wait for its responses."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, Generic, Protocol, TypeVar

from raftkv.common.protocol.operations import Operation
from raftkv.common.rpc.call import AnyCall
from raftkv.common.system import timed_waits
from raftkv.core.raft.tracker.confirmation import Confirmation
from raftkv.core.replica.inputs import Input, Outcome
from raftkv.core.replica.replica import ReplicaStatus
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.store import Found
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.transport.conversion import WireRequest
from raftkv.wire import raft_pb2 as wire

Response = TypeVar("Response")
RunInBackground = Callable[[Callable[[], None]], object]
"""Runs a function in another thread."""


class HostMonitor(Protocol):
    """What the node reports about itself."""

    def examine(self) -> wire.Examination: ...

    def describe_disk(self) -> wire.DiskStatus: ...

    def note_backup(self) -> None:
        """Record a backup. It counts when the client confirms that it is stored or, if the client does not confirm,
        when all of it has been sent."""

    def view(self, request: wire.ViewRequest) -> bytes:
        """This member's state, latest events and sent messages, as JSON (web/member_view.py)."""


class HostFounding(Protocol):
    """The node's part in `raftkv init`."""

    @property
    def obstacle(self) -> str:
        """Why this empty member would found no cluster even if it were permitted to (`FoundReply.obstacle`)."""

    def permit(self) -> None:
        """Let this member help to found a cluster for the next seconds, if all founders respond and are empty."""


class Host(Protocol):
    """The member (node/host.py). All methods are safe from any thread. `ReplicaLock` implements `submit`, `delegate`,
    `enqueue`, `is_batching` and `run_queued`."""

    @property
    def membership(self) -> Membership: ...

    @property
    def state(self) -> StateMachine:
        """Without the replica's lock, read only single attributes, such as `auth`."""

    @property
    def member_id(self) -> int: ...

    @property
    def cluster_id(self) -> int:
        """The cluster's id as etcd has it: a 64-bit number other than 0."""

    @property
    def term(self) -> int: ...

    @property
    def revision(self) -> int: ...

    @property
    def is_leader(self) -> bool:
        """Whether this member leads, as far as it knows."""

    @property
    def etcd_api_enabled(self) -> bool:
        """Whether the log has the limits of the history, which the requests of etcd's API need."""

    def supports(self, version: int) -> bool | None:
        """Whether all members can apply this version of the state machine; None: not known yet
        (protocol/versions.py)."""

    def submit(self, item: Input) -> None:
        """Pass an input to the replica, and process it now, or let the thread that holds the replica's lock do it."""

    def delegate(self, item: Input) -> None:
        """Pass an input to the replica for another thread to process."""

    def enqueue(self, item: Input) -> None:
        """Pass an input to the replica, to be processed together with those that arrive at the same time."""

    def is_batching(self) -> bool:
        """Whether this thread is an event loop that calls `Proposer.run_round` after it has read all that arrived."""

    def run_queued(self) -> None:
        """Process the inputs that this event loop has passed to `enqueue`."""

    def confirm(self, confirmed: Callable[[int], None]) -> bool:
        """Let a quorum confirm this leader for a read that has arrived. An event loop then calls `confirmed` with the
        term for `Query.confirmed_in`. False: this is needless or not possible, and `confirmed` is not called."""

    def confirmation(self) -> Confirmation:
        """This member's response to a leader that asks for a confirmation."""

    def read_under_lease(self, keys: Sequence[bytes], *, confirmed_in: int = 0) -> Found | None:
        """Read without the replica's lock, under the leader's lease or after `confirm`. None: this is not possible now,
        so submit a `Query`."""

    def read_with_revision(self, key: bytes, *, confirmed_in: int = 0) -> tuple[bytes | None, int] | None:
        """Like `read_under_lease`, for one key. Returns its record, and the revision at which the key had that
        record."""

    def status(self) -> ReplicaStatus: ...

    def database_bytes(self) -> int:
        """What etcd's API and metrics report as the size of the database (DB_SIZE_WITH_HISTORY)."""

    @property
    def monitor(self) -> HostMonitor: ...

    def lacks_space_for(self, operation: Operation) -> bool:
        """Whether this node leads, and the operation would fail now with NO_SPACE. Does not need the replica's lock."""

    def refuses_writes(self) -> bool:
        """Whether the leader refuses writes, because no majority can store them (raft/durability.py)."""

    @property
    def awaits_init(self) -> bool:
        """Whether this node waits for `raftkv init`: it has FOUNDING = init, no data, and knows of no cluster."""

    @property
    def founding(self) -> HostFounding: ...

    def note_admitted(self, request: WireRequest | wire.InstallSnapshotRequest) -> None:
        """Report a peer's request that is about to be submitted. It may be this member's first sign of its cluster."""

    def note_reachable(self, peer: int) -> None:
        """Report that a peer is running, so that a peer that has just started need not wait for the end of a back-off,
        or for the next heartbeat."""

    def note_ping(self, request: wire.RequestVoteRequest, is_admitted: bool) -> None:
        """Report a peer's ping. Even a refused ping tells a member without data that a cluster exists."""

    def note_misdirected(self, claimed_id: int, where: str, why: str) -> None:
        """Log the refusal of a peer's request. `claimed_id` is the sender's id according to the request, `where` its
        address."""


class Slot(Generic[Response]):
    """Passes one response to one waiting thread."""

    __slots__ = ("_responded", "_response")

    def __init__(self) -> None:
        self._responded = timed_waits.wakeup()
        self._response: Response | None = None

    def respond(self, response: Response) -> None:
        """Set the response. Called once, from any thread. Never blocks."""
        self._response = response
        self._responded.set()

    def wait(self, timeout: float) -> Response | None:
        """Wait for the response. Returns None if there is none within `timeout` seconds."""
        return self._response if self._responded.wait(timeout) else None


class BlockingCaller(Slot[Outcome]):
    """A `ReplicaCaller` whose thread waits for the outcome."""

    __slots__ = ()

    def is_waiting(self) -> bool:
        return True


def remaining_time(call: AnyCall) -> float | None:
    """Seconds until the call's deadline; None if it has none. A very late deadline counts as none, because some clients
    send one to mean that."""
    remaining = call.time_remaining()
    return None if remaining is None or remaining > _FOREVER else remaining


def time_to_wait(call: AnyCall, longest: float) -> float:
    """Seconds that a thread may wait for the response to a call."""
    remaining = remaining_time(call)
    return longest if remaining is None else min(remaining, longest)


_FOREVER: Final = 10 * 365 * 86400.0
"""Seconds. A later deadline counts as none."""
