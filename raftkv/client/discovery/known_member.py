"""What the client knows of a member at one address. Only the search (search.py, routes.py) changes it."""

import math
from enum import IntEnum
from typing import Final

from raftkv.client.access.relay import RelayAddress
from raftkv.client.failures import NO_FAILURE, NOT_ASKED, Cause
from raftkv.common.protocol.member_call import CONNECT_S, MemberCall
from raftkv.common.rpc.sockets.connecting import resolves_slowly
from raftkv.wire.raft_pb2 import StatusReply

_FIRST_SILENCE_S: Final = 2.5
"""How long a member may be silent at the first attempt. A proxy accepts a connection at once, so a distant
member behind it is silent for two round trips."""
STATUS_MARGIN_S: Final = 1.0
"""How much longer than usual a caller waits for a member's status."""
_FARTHEST_S: Final = 1.0
"""The longest time that distance alone is assumed to add to a status call. Any further delay is attributed to load."""
_BACKOFF_RATIO: Final = 4
_MAX_BACKOFF_S: Final = 4.0


class Route(IntEnum):
    """How the client reaches the leader, from best to worst."""

    DIRECT = 0
    ALIAS = 1
    """By an address that the leader does not advertise, and at which no other member has responded so far."""
    RELAY = 2


def is_own_address(address: str, status: StatusReply) -> bool:
    """Whether the member with this status advertises the address, and no other member does."""
    return [each.id for each in status.members if each.address == address] == [status.id]


class KnownMember:
    """A member, as the client knows it."""

    def __init__(self, address: str, member_id: int = 0) -> None:
        self.address = address
        self.id = member_id
        """The member's id; 0 if it is not known yet."""
        self.is_given = not member_id
        """Whether the user gave its address. Otherwise another member listed it."""
        self.status: StatusReply | None = None
        """The status in its last response."""
        self.call: MemberCall | None = None
        """The call in progress that asks for its status."""
        self.failure = NOT_ASKED
        """Why it did not respond the last time; NO_FAILURE if it did."""
        self.other_origin = b""
        """If the failure is OTHER_CLUSTER: the part of the other cluster's id that survives a restore (`origin_of` in
        protocol/cluster_ids.py). Empty if the node has no cluster id yet."""
        self.refusals = 0
        """The result of `count_refusals`. If it is at least `CERTAIN`, the member and the client do not accept each
        other, and another attempt would fail."""
        self.response_s = 0.0
        """How long its last response took, on a new connection: two round trips, or three with TLS."""
        self.max_response_s = math.inf
        """An upper limit for the `response_s` of this member and of its `relay`. `Search.limit_distance` sets it."""
        self.responded_at = 0.0
        self._fastest_s = _FARTHEST_S
        self.backoff_s = 0.0
        """For this long after its response, the member is asked again only if the search cannot go on without it."""
        self.is_crowded = False
        """Whether it was down or overloaded at the last call. The next call may then have to wait behind the TLS
        handshakes of other clients."""
        self.silence_s = _FIRST_SILENCE_S
        """How long the member may be silent in its next status call of a search."""
        self.asked_at = 0.0
        """When `call` began."""
        self.is_shared = False
        """Whether several members have responded at this address. It is then probably that of a load balancer."""
        self.is_proxied = False
        """Whether an HTTP proxy accepted the last status call of a search."""
        self.may_be_shared = False
        """Whether the client reaches the leader through this address, and cannot rule out a load balancer there."""
        self.route = Route.DIRECT
        """The route that this object stands for. Unless it is DIRECT, the object is the `relay` of a member, and is not
        in `Search.members`."""
        self.relay: KnownMember | None = None
        """The leader as it is reached through this address."""
        self.via = self
        """The member whose `relay` this is; on the direct route, the member itself."""

    @property
    def error(self) -> str:
        """The text of `failure`, as in `NodeStatus.error`; empty if the member has responded."""
        return str(self.failure)

    @property
    def last_status_at(self) -> float:
        """When a status of the client's cluster last arrived from this route's address, relayed or not."""
        return max(self.responded_at, self.via.responded_at)

    @property
    def last_alternative_at(self) -> float:
        """The time of the last status which suggests that a new connection to this route's address may work better than
        the present, silent connection.

        The status of a follower that still names this leader does not count, since the leader may only be waiting for
        its disk.
        """
        status = self.via.status
        is_its_follower = status and status.leader_id == self.id and status.id != self.id
        return self.responded_at if is_its_follower else self.last_status_at

    def on_response(self, seconds: float, now: float) -> None:
        self.failure = NO_FAILURE
        self.response_s = min(seconds, self.via.max_response_s)
        self.responded_at = now

    def estimate_load(self, response_s: float) -> None:
        """Update `backoff_s` and `is_crowded` after a response. The time by which the response was slower than the
        fastest one is assumed to have been spent in queues."""
        self._fastest_s = min(self._fastest_s, response_s)
        self.backoff_s = min(_BACKOFF_RATIO * (response_s - self._fastest_s), _MAX_BACKOFF_S)
        self.is_crowded = self.backoff_s > STATUS_MARGIN_S

    def is_backing_off(self, now: float) -> bool:
        return not self.error and now < self.responded_at + self.backoff_s

    def relay_to(self, leader_id: int) -> KnownMember:
        """Return the `relay` to this leader. Each leader gets a new object, so the supervisor notices a change."""
        if self.relay is None or self.relay.id != leader_id:
            if self.relay is not None and self.relay.call is not None:
                self.relay.call.cancel()
            self.relay = KnownMember(RelayAddress(self.address), leader_id)
            self.relay.via = self
            self.relay.route = Route.RELAY
            self.relay.response_s = 2 * self.response_s  # a guess: there are two connections
        self.may_be_shared = self.is_shared or bool(self.status and not is_own_address(self.address, self.status))
        self.relay.is_shared = self.is_shared
        self.relay.may_be_shared = self.may_be_shared
        return self.relay

    @property
    def may_be_balanced(self) -> bool:
        """Whether this is a route to the leader on which each connection may reach another member."""
        return self.route is not Route.DIRECT and self.may_be_shared

    @property
    def awaits_name_server(self) -> bool:
        """Whether its last call has ended before the lookup of its name."""
        return self.failure.kind is Cause.UNRESOLVED and resolves_slowly(self.address)

    @property
    def status_timeout_s(self) -> float:
        """How long to wait for its status before another member may be the better choice."""
        return STATUS_MARGIN_S + 2 * self.response_s

    @property
    def connect_s(self) -> float:
        """The timeout for a stream's connection. Behind a load balancer, another attempt may find a better member."""
        return min(self.status_timeout_s, CONNECT_S) if self.is_shared else CONNECT_S
