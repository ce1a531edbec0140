"""The inputs and the outcomes of the decisions in this package."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, Protocol

from raftkv.wire import raft_pb2 as wire

REMOVED: Final = "the member has been permanently removed from the cluster"
"""etcd's words, for which launchers search the log."""


class Action(Enum):
    FOUND = "found"
    """The member may help to elect a first leader."""
    JOIN = "join"
    """Its empty directory gets the place that a running cluster has confirmed."""
    LISTEN = "listen"
    """It votes, but does not stand for election yet: a founder is silent, and a cluster may be about to call."""
    WAIT = "wait"
    """It waits for a leader, since data exist elsewhere."""
    SERVE = "serve"
    """It goes on with what its directory says."""


class State(Enum):
    """What the command line says of the cluster."""

    NEW = "new"
    EXISTING = "existing"
    """etcd ignores this once a directory exists, so installers set it at their second run, even if the members have
    never met. It counts unless all founders respond, and none has data."""
    JOIN = "join"


class Stop(Exception):
    """The member must not run as it is. The text is one line that says why, and what to do."""


class CannotJoin(Stop):
    """The cluster was not found, or refuses this node."""


class NotAMember(CannotJoin):
    """The cluster has no member with this node's id."""

    def __init__(self, member: int, status: wire.StatusReply, address: str = "") -> None:
        self.status = status
        members = ", ".join(f"{each.id}={each.address}" for each in status.members)
        self.problem = f"cannot join the cluster: node {member} is not one of its members ({members})"
        command = f"MEMBER ADD {member}={address or '<address>'}"
        super().__init__(f"{self.problem}; add it first, with the client's command {command}")


class Superseded(Stop):
    """Another cluster has taken the place of the member's. The member must not start again by itself."""


class Misplaced(Stop):
    """The member is empty, and its cluster knows it as another one than it has assumed. It has to start again."""


class NoLeader(Exception):
    def __init__(self, reason: str, silent: Sequence[str] = ()) -> None:
        super().__init__(reason)
        self.silent = silent
        """The addresses that have not responded."""


class Search(Enum):
    """Who looks for a leader. That decides how long the search takes."""

    FIRST_TIME = "a new node"
    AGAIN = "a node that can start without one"
    REPAIR = "a damaged node"


class Peers(Protocol):
    """What the members at some addresses say, and those that they name."""

    def statuses(self, addresses: Collection[str]) -> Mapping[str, wire.StatusReply]:
        """Address -> status, of those that respond."""

    def leader(self, addresses: Collection[str], search: Search, confirms: int = 0) -> tuple[str, wire.StatusReply]:
        """The leader's address and status. With `confirms`, the leader has just served a read, and has committed the
        entry that added the member with this id, if there is one. Raises NoLeader or CannotJoin."""


@dataclass(frozen=True, slots=True)
class CommandLine:
    member: int
    founders: Mapping[int, str] | None
    """None: the node joins a running cluster."""
    addresses: Collection[str]
    """Where to ask."""
    token: bytes = b""
    """`Identity.token`. A founding member ignores clusters that have another one."""
    repairs: bool = True
    """Whether a voter may start with another directory than the one that has its vote."""
    callers: tuple[str, ...] = ()
    """Where an empty founder asks too: its directory has noted that a member at this address has a place for it."""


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
    """Before the entry with this index, the node's id means another member or another directory; 0: not known."""
    others: tuple[str, ...] = ()
    """The addresses of members, as far as the operator and the cluster have named them."""
    founders: Mapping[int, str] | None = None
    """The founding members' addresses; None: the node is not one of them, or does not know them."""
    token: bytes = b""
    """`Identity.token` of the cluster, if that has responded."""
    action: Action = field(default=Action.SERVE, compare=False)
    warning: str = field(default="", compare=False)
