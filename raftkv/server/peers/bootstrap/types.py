"""The inputs and the outcomes of the decisions in this package."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, Protocol

from raftkv.wire import raft_pb2 as wire

REMOVED: Final = "the member has been permanently removed from the cluster"
"""The same text as in etcd, because tools that manage etcd search the log for it."""


class Action(Enum):
    """What a node does next."""

    FOUND = "found"
    """The node may take part in the first election of a new cluster."""
    JOIN = "join"
    """The empty node stores the cluster id and the address that a running cluster has reported for it."""
    AWAIT_FOUNDERS = "await founders"
    """The node takes no part in a first election, because a founder that has not responded may have data."""
    LISTEN = "listen"
    """The node votes, but does not stand for election yet. A founder has not responded, so a cluster may already
    exist, and its members need time to contact this node."""
    WAIT = "wait"
    """The empty node waits for a leader, because a cluster may exist or `raftkv init` has not run yet."""
    SERVE = "serve"
    """The node runs as a member of the cluster that its data directory names."""


class State(Enum):
    """Whether the command line says that the cluster exists: `--initial-cluster-state`, or `--join`."""

    NEW = "new"
    EXISTING = "existing"
    """The node waits for a leader, unless all founders respond and all are empty. The exception is for installers of
    etcd, which set this value on their second run even if the cluster never formed."""
    JOIN = "join"


class FoundingRule(Enum):
    """What an empty member needs before it helps to found a cluster."""

    ALL = "all"
    """Every founder has responded as empty."""
    MAJORITY = "majority"
    """A majority of the founders has listened for an existing cluster."""
    INIT = "init"
    """Every founder responds as empty, and `raftkv init` has given its permission."""


class Stop(Exception):
    """The node must exit. The text is one line that says why, and what to do."""


class CannotJoin(Stop):
    """The cluster was not found, or refuses this node."""


class NoMajority(CannotJoin):
    """The node can join once a majority of the members runs."""


class NotAMember(CannotJoin):
    """The cluster has no member with this node's id."""

    def __init__(self, member: int, status: wire.StatusReply, address: str = "") -> None:
        self.status = status
        members = ", ".join(f"{each.id}={each.address}" for each in status.members)
        self.problem = f"cannot join the cluster: node {member} is not one of its members ({members})"
        command = f"MEMBER ADD {member}={address or '<address>'}"
        super().__init__(f"{self.problem}; add it first, with the client's command {command}")


class Superseded(Stop):
    """Another cluster has replaced this member's cluster. The node must not be restarted automatically."""


class Misplaced(Stop):
    """An empty node was started with an identity that differs from the member which the cluster lists at its address.
    It has to restart, and join as that member.
    """


class NoLeader(Exception):
    def __init__(self, reason: str, silent: Sequence[str] = ()) -> None:
        super().__init__(reason)
        self.silent = silent
        """The addresses that have not responded."""


class Search(Enum):
    """The kind of node that searches for a leader, which determines the timeout of the search."""

    FIRST_TIME = "a new node"
    AGAIN = "a node that can start without one"
    REPAIR = "a damaged node"


class Peers(Protocol):
    """Queries the nodes at the given addresses, and the other members that these nodes list."""

    def statuses(self, addresses: Collection[str]) -> Mapping[str, wire.StatusReply]:
        """Address -> status, of those that respond."""

    def leader(self, addresses: Collection[str], search: Search, confirms: int = 0) -> tuple[str, wire.StatusReply]:
        """Return the leader's address and status. If `confirms` is a member's id, the leader must have just served a
        read, and have committed the entry that added this member, if there is one. Raises NoLeader or CannotJoin."""


@dataclass(frozen=True, slots=True)
class CommandLine:
    member: int
    founders: Mapping[int, str] | None
    """The founding members' addresses, by id. None if the node joins a running cluster."""
    addresses: Collection[str]
    """The addresses at which the node looks for its cluster."""
    token: bytes = b""
    """`Identity.token`. A founding member ignores clusters that have another one."""
    repairs: bool = True
    """The setting REPAIR: whether a voter that has lost its data directory may start with a new one."""
    callers: tuple[str, ...] = ()
    """Further addresses for an empty founder to query. Before its restart, nodes at these addresses contacted it, and
    their cluster listed it as a member."""


@dataclass(frozen=True, slots=True)
class Place:
    """The address of a node, and what it has to know about its cluster before it starts."""

    address: str
    """The address at which it listens."""
    cluster_id: bytes = b""
    """Empty if not known yet."""
    is_current: bool = False
    """Whether the cluster has just supplied the address. Then it may be newer than the one in the node's own log."""
    joined: int = 0
    """The log index from which the id refers to this node. In earlier entries, the same id refers to a removed member
    or to a lost data directory. 0: not known."""
    others: tuple[str, ...] = ()
    """The addresses of members, as far as the operator and the cluster have named them."""
    founders: Mapping[int, str] | None = None
    """The founding members' addresses; None: the node is not one of them, or does not know them."""
    token: bytes = b""
    """`Identity.token` of the cluster, if the cluster has responded."""
    action: Action = field(default=Action.SERVE, compare=False)
    warning: str = field(default="", compare=False)
