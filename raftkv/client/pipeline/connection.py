"""A connection for a client's calls. The supervisor decides its role. Only the driver uses its stream and `ping`."""

from dataclasses import dataclass, field
from typing import Any, Final

from raftkv.client.discovery.known_member import KnownMember, Route
from raftkv.client.pipeline.session import ClientSession
from raftkv.client.runtime.waiting import NEVER
from raftkv.common.protocol.member_call import OpenedStream
from raftkv.common.protocol.relay import PING
from raftkv.wire.raft_pb2 import ClientRequest

GREETING: Final = ClientRequest(id=1 << 30, call=PING)
"""The first request through a load balancer. The status in its response identifies the member that serves the
connection. The session does not know this request, and numbers its own from 1."""
_PING_INTERVAL_S: Final = 0.3


@dataclass(eq=False)
class Connection:
    leader: KnownMember
    opened_at: float
    needs_greeting: bool = False
    is_misrouted: bool = False
    """Whether the response to the greeting or to a ping came from a node other than the current leader."""
    silent_since: float = NEVER
    """Since when a ping has had no response. On the direct route, the time counts only once the leader has responded on
    another connection."""
    stream: OpenedStream = field(init=False)
    _progress: int = 0
    """`Stream.progress` at the last ping."""

    @property
    def transport(self) -> Any:
        """The transport's own stream, which a login wraps; None during the login."""
        return getattr(self.stream, "opened", self.stream)

    def ping(self, session: ClientSession, responded_at: float, now: float) -> bool:
        """Send a ping if one is due, and return whether the connection has been silent since the last one.

        A slow leader still responds to a ping, and a slow link still carries bytes. grpcio shows neither."""
        stream = self.transport
        # On the direct route, the transport's ping is enough even through a proxy, since the search's status calls
        # reach the same member as this connection.
        if self.leader.route is Route.DIRECT or not getattr(stream, "is_proxied", False):
            return bool(stream.ping()) if hasattr(stream, "ping") else session.is_probing()
        # A proxy responds to the transport's pings itself, so ping the member with a request.
        if session.ping_id is None and now - responded_at > _PING_INTERVAL_S:
            stream.send(session.ping(now))
        before = self._progress
        self._progress = stream.progress
        return session.ping_id is not None and self._progress == before
