"""Asks the members of a cluster on behalf of a node that starts. ../start.py decides with their responses."""

import time
from collections.abc import Callable, Collection, Iterable
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from queue import Empty, SimpleQueue
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.client.access.access import Access
from raftkv.client.discovery.cluster import Cluster
from raftkv.client.discovery.known_member import KnownMember
from raftkv.client.discovery.search import Backoff
from raftkv.client.errors import NotApplied
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.tls.client import Connector
from raftkv.common.rpc.transports import BUILTIN
from raftkv.common.system import timed_waits
from raftkv.server.peers.bootstrap.types import NoLeader, NoMajority, Search
from raftkv.server.peers.membership import JOINING, JOINING_KEY, MEMBER_HEADER, entry_of
from raftkv.wire import raft_pb2 as wire

FIRST_TIME_S: Final = 15.0
"""How long a new node looks for the leader, in seconds."""
AGAIN_S: Final = 1.5
"""How long a node that has joined before looks for the leader. It is short, since a whole cluster that restarts can't
elect a leader while its nodes wait for one."""
REPAIR_S: Final = 5.0
"""How long a damaged node looks for the leader. The others may have been started together with it."""
_DISTANT_CALLS: Final = 10
"""If the members are distant, a second attempt gets additional time for this many calls to the slowest one."""


@dataclass(frozen=True, slots=True)
class RemotePeers:
    """Implements `bootstrap.Peers` with calls over the network."""

    tls: Connector | None = None
    transport: str = BUILTIN
    on_refusal: Callable[[str], None] | None = None
    """A callback that `statuses` calls with the address and the error of each peer that runs, but does not accept this
    caller. If the refusal has the peer's status, `statuses` returns that instead."""

    def statuses(self, addresses: Collection[str]) -> dict[str, wire.StatusReply]:
        with closing(self._connect(addresses, AGAIN_S)) as cluster:
            responses = _statuses_of(cluster)
            for member in cluster.search.members:
                if self.on_refusal and member.refusals:
                    if (status := _attached_status(cluster.access, member.address)) is not None:
                        responses[member.address] = status
                    else:
                        self.on_refusal(f"{member.address}: {member.error}")
            return responses

    def leader(self, addresses: Collection[str], search: Search, confirms: int = 0) -> tuple[str, wire.StatusReply]:
        timeout = {Search.FIRST_TIME: FIRST_TIME_S, Search.AGAIN: AGAIN_S, Search.REPAIR: REPAIR_S}[search]
        with closing(self._connect(addresses, timeout)) as cluster:
            try:
                leader = _with_retries(cluster, cluster.leader)
                if confirms:
                    return _with_retries(cluster, partial(_as_committed, confirms, cluster))
            except NotApplied as error:
                raise NoLeader(str(error), [each.address for each in cluster.search.members if each.error]) from None
        assert leader.status is not None, "a leader is found by its status"
        return leader.address, leader.status

    def _connect(self, addresses: Iterable[str], timeout: float) -> Cluster:
        """Connect to these addresses as a joining node, which needs no user name or password."""
        access = Access(self.tls, metadata=((MEMBER_HEADER, JOINING),), transport=self.transport)
        return Cluster(addresses, timeout, access)


def _statuses_of(cluster: Cluster) -> dict[str, wire.StatusReply]:
    """Return the statuses of the members that respond, by address. The timeout allows for distant members."""
    responses = cluster.statuses(time.monotonic() + FIRST_TIME_S)
    return {member.address: status for member, status in responses if status is not None}


def _attached_status(access: Access, address: str) -> wire.StatusReply | None:
    """Return the status that a peer attaches to its refusal of this host, or None.

    With TLS, a peer refuses a host that has no member, such as one that a recovery has left out.
    """
    ends: SimpleQueue[RpcError] = timed_waits.simple_queue()
    call = access.call(address, "Status", b"", lambda _, status: ends.put(status))
    try:
        data = ends.get(timeout=FIRST_TIME_S).attachment
        return wire.StatusReply.FromString(data) if data else None
    except Empty, DecodeError:
        return None
    finally:
        call.cancel()


def _with_retries[Found](cluster: Cluster, ask: Callable[[float], Found]) -> Found:
    """Call `ask` with the deadline of the cluster's timeout. If that was too short for the members' distance, call it
    again with more time. Raises NotApplied."""
    try:
        return ask(time.monotonic() + cluster.timeout)
    except NotApplied:
        _statuses_of(cluster)
        more_s = _DISTANT_CALLS * max((member.response_s for member in cluster.search.members), default=0.0)
        if more_s < AGAIN_S:
            raise
    return ask(time.monotonic() + cluster.timeout + more_s)


def _as_committed(member: int, cluster: Cluster, deadline: float) -> tuple[str, wire.StatusReply]:
    """Return the address and the status of a leader that has just served a read.

    Everything that was committed before this call is in that leader's log. If its status names the member, the entry
    that added the member is committed, too. Raises NotApplied or CannotJoin.
    """
    backoff = Backoff()
    error: Exception | None = None
    while True:
        leader = cluster.leader(deadline)
        status = _status_after_a_read(cluster, leader, deadline)
        if status is None:
            cluster.suspect(leader)
            # Keep an earlier error if the deadline has passed: this attempt may have failed only for lack of time.
            if error is None or time.monotonic() < deadline:
                error = cluster.no_leader()
        else:
            place = entry_of(member, status)
            if place is None or place.joined <= status.commit_index:
                return leader.address, status
            what = f"the entry that adds node {member} has not been committed yet"
            error = NoMajority(f"cannot join the cluster: {what}; start a majority of the members")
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
