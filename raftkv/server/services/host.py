"""The interface of the node that the server and the APIs use."""

from collections.abc import Callable, Sequence
from typing import Protocol

from raftkv.common.protocol.operations import Operation
from raftkv.core.raft.tracker.confirmation import Confirmation
from raftkv.core.replica.inputs import Input
from raftkv.core.replica.replica import ReplicaStatus
from raftkv.core.state.auth.rights import Rights
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.store import Found
from raftkv.server.peers.membership import Membership
from raftkv.wire import raft_pb2 as wire

type RunInBackground = Callable[[Callable[[], None]], object]
"""Runs a function in another thread."""


class HostMonitor(Protocol):
    """What the node reports about itself."""

    def examine(self, rights: Rights) -> wire.Examination:
        """This member's figures for DOCTOR, without the metrics of keys that these rights do not allow to read."""

    def describe_disk(self) -> wire.DiskStatus: ...

    def note_backup(self) -> None:
        """Record a backup. It counts when the client confirms that it is stored or, if the client does not confirm,
        when all of it has been sent."""

    def view(self, request: wire.ViewRequest) -> bytes:
        """This member's state, latest events and sent messages, as JSON (web/member_view.py)."""


class HostFounding(Protocol):
    """The node's part in the founding of its cluster."""

    @property
    def missing_founders(self) -> tuple[int, ...]:
        """The founders that have to respond before this empty member helps to found a cluster."""

    @property
    def obstacle(self) -> str:
        """Why this empty member could not bootstrap a cluster even with permission (`FoundReply.obstacle`)."""

    def permit(self) -> None:
        """Let this member help to found a cluster for the next PERMISSION_S seconds, if all founders respond and are
        empty.
        """


class Host(Protocol):
    """The member (node/host.py). All methods are safe from any thread. `ReplicaLock` implements those from `submit`
    to `run_queued`."""

    @property
    def membership(self) -> Membership: ...

    @property
    def state(self) -> StateMachine:
        """The state machine. Without the replica's lock, read only single attributes, such as `auth`."""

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

    def submit_together(self, work: Callable[[], None]) -> None:
        """Call `work`, and process the inputs that it submits in one round."""

    def delegate(self, item: Input) -> None:
        """Pass an input to the replica for another thread to process."""

    def enqueue(self, item: Input) -> None:
        """Pass an input to the replica, to be processed together with those that arrive at the same time."""

    def is_batching(self) -> bool:
        """Whether this thread is an event loop that calls `Proposer.run_round` after it has read all that arrived."""

    def run_queued(self) -> None:
        """Process the inputs that this event loop has passed to `enqueue`."""

    @property
    def serving_term(self) -> int:
        """The term in which this member leads and has committed an entry; 0: there is none."""

    def confirm(self, confirmed: Callable[[int], None]) -> bool:
        """Ask a quorum to confirm this member's leadership for a new read. An event loop then calls `confirmed` with
        the term for `Query.confirmed_in`. Returns False, without calling `confirmed`, if that is unnecessary or
        impossible.
        """

    def confirmation(self) -> Confirmation:
        """This member's response to a leader that asks for a confirmation."""

    def read_without_lock(self, keys: Sequence[bytes], *, confirmed_in: int = 0) -> Found | None:
        """Read keys under the leader's lease. None: this is not possible now, so submit a `Query`. With `confirmed_in`,
        a `serving_term`, no lease is needed, but the result may be used only once a quorum has confirmed that term for
        this read."""

    def read_with_revision(self, key: bytes, *, confirmed_in: int = 0) -> tuple[bytes | None, int] | None:
        """Like `read_without_lock`, for one key. Returns its record, and the revision at which the key had that
        record."""

    def status(self) -> ReplicaStatus: ...

    def latest_leader_id(self) -> int:
        """The leader in `status`, or its successor if this member was deposed while it waits for its disk."""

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
