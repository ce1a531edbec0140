"""Lets a node that has no data, or was started with `--join`, ask the running cluster for its place in it.

The cluster must know the node already (the client's command `ADD <id>=<address>`): its configuration has the address
at which the node is to listen. The node gets the configuration itself only with the log that the leader sends. Until
then it never starts an election.

An earlier node may have had the same id and lost its disk; old log entries still name it. To tell the two apart, a new
data directory records the index of the entry that added this node (`Identity.joined`). In older entries, the id means
the earlier node. Only a leader that has just served a read may supply this index, since a partitioned leader may know
only the earlier node. The entry must be committed: otherwise a new leader may discard it. If the user then repeats ADD,
the new entry may have a lower index, and would seem to add the earlier node.

A node that has joined before asks too, since its address may have changed meanwhile. If it finds no leader, it uses the
address in its directory.

A founding member with an empty directory asks the others once. If the cluster has run already, the directory gets its
id, and so helps to found no other (peers/cluster_identity.py).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, TypeVar

from raftkv.client.access.access import Access
from raftkv.client.cluster import Cluster
from raftkv.client.errors import NotApplied
from raftkv.client.search import Backoff, KnownMember, listed
from raftkv.peers.membership import JOINING, JOINING_KEY, MEMBER_HEADER, digest_of, entry_of, has_member, tokens_differ
from raftkv.raft.types import LOST_INCARNATION, NO_INCARNATION
from raftkv.rpc.errors import RpcError
from raftkv.rpc.tls.client import Connector
from raftkv.rpc.transports import BUILTIN
from raftkv.storage.interface import Identity
from raftkv.wire import raft_pb2 as wire

FIRST_TIME_S: Final = 15.0
"""How long a new node looks for the leader, in seconds."""
AGAIN_S: Final = 1.5
"""The same for a node that has joined before. It is short, since a whole cluster that restarts can't elect a leader
while its nodes wait for one."""
REPAIR_S: Final = 5.0
"""The same for a damaged node. The others may have been started together with it."""
_DISTANT_CALLS: Final = 10
"""Distant members get the time for so many more calls."""

Found = TypeVar("Found")


class CannotJoin(Exception):
    """The cluster was not found, or refuses this node. The text is one line that says what to do."""


class NotAMember(CannotJoin):
    """The cluster has no member with this node's id."""

    def __init__(self, member: int, members: str) -> None:
        self.problem = f"cannot join the cluster: node {member} is not one of its members ({members})"
        super().__init__(f"{self.problem}; add it first, with the client's command ADD {member}=<address>")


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


@dataclass(frozen=True, slots=True)
class JoinOptions:
    """How a node asks the members about the cluster."""

    tls: Connector | None = None
    transport: str = BUILTIN
    repairs: bool = True
    """Whether a voter may start with another directory than the one that has its vote."""
    token: bytes = b""
    """`Identity.token`. A founding member ignores clusters that have another one."""

    def connect(self, addresses: Iterable[str], timeout: float) -> Cluster:
        """The node needs no user's name and password."""
        access = Access(self.tls, metadata=((MEMBER_HEADER, JOINING),), transport=self.transport)
        return Cluster(addresses, timeout, access)


def statuses_of(cluster: Cluster) -> list[wire.StatusReply]:
    """Those of the members that respond, however distant they are."""
    return [status for _, status in cluster.statuses(time.monotonic() + FIRST_TIME_S) if status is not None]


def _with_retries(cluster: Cluster, ask: Callable[[float], Found]) -> Found:
    """Call `ask` with the deadline of the cluster's timeout. If that was too short for the members' distance, call it
    again with more time. Raises NotApplied."""
    try:
        return ask(time.monotonic() + cluster.timeout)
    except NotApplied:
        statuses_of(cluster)
        more_s = _DISTANT_CALLS * max((member.response_s for member in cluster.search.members), default=0.0)
        if more_s < AGAIN_S:
            raise
    return ask(time.monotonic() + cluster.timeout + more_s)


def place_of_founder(member: int, founders: Mapping[int, str], options: JoinOptions) -> Place:
    """The place of a node that has an empty directory and is given the founding members. Raises CannotJoin."""
    address, digest = founders[member], digest_of(founders)
    others = [other for other in founders.values() if other != address]
    if not others:
        return Place(address, founders=founders)
    with closing(options.connect(others, AGAIN_S)) as cluster:
        responses = [status for status in statuses_of(cluster) if status.cluster_id]
    related = [status for status in responses if status.members_digest == digest or has_member(status, member, address)]
    ours = [status for status in related if not tokens_differ(options.token, status.token)]
    if not ours:
        return Place(address, founders=founders)
    status = max(ours, key=lambda status: status.last_log_index)
    entry = entry_of(member, status)
    if entry is None or entry.joined:
        return find_place(member, None, others, options)
    is_founder = any(status.members_digest == digest for status in ours)
    return replace(_new_place(entry, status), founders=founders if is_founder else None)


def find_repair(
    member: int,
    known: Identity | None,
    incarnations: Collection[bytes],
    address: str,
    others: Iterable[str],
    options: JoinOptions,
) -> Place:
    """The place of a damaged node that listens at `address`, if a leader can repair it. `incarnations` are those in its
    log files. Raises CannotJoin."""
    with closing(options.connect(others, REPAIR_S)) as cluster:
        try:
            status = _with_retries(cluster, partial(_as_committed, member, cluster))
        except NotApplied:
            silent = [m.address for m in cluster.search.members if m.error and m.address != address]
            advice = f"start the members at {', '.join(silent)}" if silent else "wait until the others have one"
            raise CannotJoin(f"only a leader can repair this member: {advice}, then start this node again") from None
    entry = entry_of(member, status)
    if known is not None and known.cluster_id:
        is_its_own = known.cluster_id == status.cluster_id
    else:
        is_its_own = (
            entry is None or entry.disk in (b"", NO_INCARNATION, LOST_INCARNATION) or set(incarnations) <= {entry.disk}
        )
    if not is_its_own:
        raise CannotJoin("it is not repaired, since it belongs to another cluster or member: name the node's own one")
    if entry is None or not has_member(status, member, address):
        raise CannotJoin(f"it is not repaired, since the cluster has no node {member} at {address} (see MEMBERS)")
    return replace(_new_place(entry, status), address=address)


def _new_place(entry: wire.Member, status: wire.StatusReply) -> Place:
    """The place of a new directory. If the log names the member's directories, none of its entries so far means this
    one, not even those of an earlier version, which name no directory."""
    joined = max(entry.joined, status.commit_index) if entry.disk not in (b"", NO_INCARNATION) else entry.joined
    others = tuple(each.address for each in status.members)
    return Place(entry.address, status.cluster_id, is_current=True, joined=joined, others=others, token=status.token)


def find_place(member: int, known: Identity | None, addresses: Iterable[str], options: JoinOptions) -> Place:
    """Ask the members at `addresses` about the node with the id `member`. `known` is the identity in its data
    directory, or None if the directory is new. Raises CannotJoin."""
    known_address = known.address or known.members.get(member, "") if known else ""
    timeout = AGAIN_S if known_address else FIRST_TIME_S
    given = tuple(addresses)
    cluster = options.connect(given, timeout)
    try:
        leader = _with_retries(cluster, cluster.leader)
        status = leader.status if known is not None else _with_retries(cluster, partial(_as_committed, member, cluster))
    except NotApplied as error:
        if known is not None and known_address:
            return Place(known_address, known.cluster_id, others=given)
        raise CannotJoin(f"cannot join the cluster: {error}; name members that are running") from None
    finally:
        cluster.close()
    assert status is not None, "a leader is found by its status"
    if known is not None and known.cluster_id not in (b"", status.cluster_id):
        raise CannotJoin(
            f"cannot join the cluster at {leader.address}: this node's directory belongs to another cluster; "
            "after a restore or force-new-cluster, move the directory aside and start again; if that node has lost its "
            'directory and founded a new cluster, stop it, and see "Two clusters" in the manual; otherwise name '
            "members of this directory's cluster"
        )
    place = entry_of(member, status)
    if place is None:
        raise NotAMember(member, listed(status.members))
    is_lost = not options.repairs and place.disk != NO_INCARNATION
    or_replace = f"or remove the node and add it again (REMOVE {member}, ADD {member}=<address>)"
    if is_lost and known is None and (place.is_wiped or not place.is_learner):
        why = (
            "has lost its directory already" if place.is_wiped else "has a vote, so it should have a directory already"
        )
        raise CannotJoin(
            f"cannot join the cluster: node {member} {why}, and REPAIR is off; start it with that directory "
            f"(--data-dir), {or_replace}"
        )
    if is_lost and known is not None and place.disk not in (b"", known.incarnation) and place.joined >= known.joined:
        raise CannotJoin(
            f"cannot join the cluster: the vote of node {member} belongs to another data directory; start the node "
            f"with that directory, {or_replace}"
        )
    if known is not None and known.members and not known.cluster_id and place.joined:
        raise CannotJoin(
            f"cannot join the cluster: this node's directory was made for a founding member, but node {member} was "
            "added later; give this node a new directory"
        )
    return _new_place(place, status)


def _as_committed(member: int, cluster: Cluster, deadline: float) -> wire.StatusReply:
    """The status of a leader that has just served a read: everything that was committed before this call is in its log.
    If the status names the member, the entry that added the member is committed, too. Raises NotApplied or
    CannotJoin."""
    backoff = Backoff()
    error: Exception
    while True:
        leader = cluster.leader(deadline)
        status = _status_after_a_read(cluster, leader, deadline)
        if status is None:
            cluster.suspect(leader)
            error = cluster.no_leader()
        else:
            place = entry_of(member, status)
            if place is None or place.joined <= status.commit_index:
                return status
            what = f"the entry that adds node {member} has not been committed yet"
            error = CannotJoin(f"cannot join the cluster: {what}; start a majority of the members")
        if not cluster.pause(backoff, deadline):
            raise error


def _status_after_a_read(cluster: Cluster, leader: KnownMember, deadline: float) -> wire.StatusReply | None:
    """Let the leader serve a read, then return its status; None if it does not respond, or does not lead."""
    try:
        read = cluster.call(leader, "ServeClient", wire.ServeClientRequest(get=JOINING_KEY), deadline)
    except RpcError:
        return None
    status = cluster.status_of(leader, deadline) if wire.ServeClientReply.FromString(read).success else None
    return status if status is not None and status.role == "leader" else None
