"""A model of the routes from clients to members, in virtual time.

| route | what the clients reach |
|---|---|
| direct | each of three members |
| relay | members 3 to 5 of five. Member 1 leads, and member 2 is its successor |
| tcp-balancer | one address, which gives each connection to a random member, whatever that member's state |
| grpc-proxy | one such address, which also responds to the transport's pings, and skips members that do not listen |
"""

import math

from raftkv.common.protocol.relay import HEADER
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from tests.modules.client.failover.members import Members

BALANCED_ROUTES = ("tcp-balancer", "grpc-proxy")
ROUTES = ("direct", "relay", *BALANCED_ROUTES)
_BALANCER = "balancer:1"
_FRAME_BYTES = 1 << 14


class Network:
    def __init__(self, world, route):
        self.world = world
        self.route = route
        self.members = Members(world, 5 if route == "relay" else 3)
        self._reachable = self.members.all[-3:]
        self.addresses = [_BALANCER] if route in BALANCED_ROUTES else [each.address for each in self._reachable]
        self.round_trip_s = 0.002
        self.upload_rate = math.inf
        """Bytes per second, for each connection."""
        self.next_choices = {}
        """Method -> the ids of the members to which the balancer gives its next streams."""
        self.streams = []
        self._rng = world.random("network")

    def choose(self, address, method):
        """Return the member at the end of a new connection; None if its packets are dropped."""
        if address not in self.addresses:
            return None
        if address != _BALANCER:
            return self._reachable[self.addresses.index(address)]
        if choices := self.next_choices.get(method):
            return self.members[choices.pop(0)]
        return self._rng.choice([each for each in self._reachable if each.is_running or self.route == "tcp-balancer"])

    def delay_s(self):
        return self.round_trip_s / 2 * self._rng.uniform(0.9, 1.1)

    def drop_connections(self):
        """The open connections go dead, as behind a firewall that has lost their state."""
        for stream in self.streams:
            stream.is_dropped = True


class ModelStream:
    """Stands in for `rpc.stream.Stream`. It lacks the transport's own timeout for long streams, which takes 12 s."""

    def __init__(self, network, address, path, received, ended, connect_s, *, silence_s=None, tls=None, metadata=()):
        self.method = path.rpartition("/")[2]
        self.asks_for_relay = HEADER in dict(metadata)
        self.member = network.choose(address, self.method)
        self.opened_at = network.world.now
        self.is_over = self.is_dropped = self.is_proxied = self.is_unary = False
        self.progress = self.requests = 0
        self._network = network
        self._world = network.world
        self._received = received
        self._ended = ended
        self._is_pinged = False
        self._may_ping = True
        self._uploaded_at = self._world.now + network.round_trip_s  # TCP's handshake
        self._arrives_at = self._returns_at = 0.0
        network.streams.append(self)
        if self.member is None:
            self._world.after(connect_s, self._end, StatusCode.UNAVAILABLE, "no response in time")
        else:
            self._to_member(self._accept)
        if silence_s is not None:
            seconds = network.round_trip_s + silence_s
            self._world.after(seconds, self._end, StatusCode.UNAVAILABLE, "the connection carries nothing any more")

    # ---- the client's end --------------------------------------------------------------------------------------------

    def send(self, data, is_last=False):
        self.is_unary = is_last
        self.requests += 1
        if self.member is not None:
            for _ in range(len(data) // _FRAME_BYTES):
                self._uploaded_at = max(self._uploaded_at, self._world.now) + _FRAME_BYTES / self._network.upload_rate
                self._to_member(self._to_client, self._count_progress)
            self._to_member(self.member.receive, self, data)

    def ping(self):
        if self._may_ping and not self._is_pinged:
            self._is_pinged = True
            self._may_ping = False
            self._to_member(self._respond_to_ping)
        return self._is_pinged

    def cancel(self):
        self._world.after(0.0, self._end, StatusCode.CANCELLED, "cancelled")

    def _count_progress(self):
        self.progress += 1

    def _take(self, data):
        self._may_ping = True
        self._received(data)

    def _end(self, code, details):
        if not self.is_over:
            self.is_over = True
            if self.member is not None:
                self.member.streams.pop(self, None)
            self._ended(RpcError(code, details))

    # ---- the member's end --------------------------------------------------------------------------------------------

    def respond(self, message):
        if not self.member.is_frozen:
            self._to_client(self._take, message.SerializeToString())
            if self.is_unary:
                self._to_client(self._end, StatusCode.OK, "")

    def fail(self, details):
        self.member.streams.pop(self, None)
        self._to_client(self._end, StatusCode.UNAVAILABLE, details)

    def _accept(self):
        self.is_proxied = self._network.route == "grpc-proxy"
        self.member.accept(self)

    def _respond_to_ping(self):
        if self.is_proxied or (self.member is not None and not self.member.is_frozen):
            self._to_client(lambda: None)

    # ---- the link, which keeps the order of messages -----------------------------------------------------------------

    def _to_member(self, action, *arguments):
        def arrive():
            if not (self.is_over or self.is_dropped):
                action(*arguments)

        self._arrives_at = max(self._arrives_at, max(self._uploaded_at, self._world.now) + self._network.delay_s())
        self._world.at(self._arrives_at, arrive)

    def _to_client(self, action, *arguments):
        def arrive():
            if not (self.is_over or self.is_dropped):
                self._is_pinged = False
                action(*arguments)

        self._returns_at = max(self._returns_at, self._world.now + self._network.delay_s())
        self._world.at(self._returns_at, arrive)
