"""What a session (session.py) knows about its stream to the leader, and about the requests in flight on it."""

from dataclasses import dataclass, field
from math import inf
from typing import Final

from raftkv.client.discovery.search import Backoff
from raftkv.client.pipeline.calls import PendingCall

MIN_BYTES: Final = 32 << 10
"""The initial limit on a request's bytes, until the link has proved fast. On a slow link, all calls of a large request
would time out together."""
HEALTH_CHECK_INTERVAL_S: Final = 5.0
"""After this time without a response, by the monotonic or the wall clock, the client sends a probe, and writes wait for
its response. A proxy may have dropped the connection silently, or the process may have been cloned. A write that is
sent on a dead connection would be in doubt.
"""


@dataclass(slots=True)
class Request:
    kind: int
    calls: list[PendingCall]
    """Empty if the request opens or closes a session, or is a probe or a ping."""
    waiting_since: float
    """When the request was sent, or when the last response to an earlier request arrived, whichever is later. Until
    that response, the link was busy with the earlier request."""
    lowest_pending: int = 0
    size: int = 0
    sent_at: float = 0.0
    bytes_in_flight: int = 0
    """The size of this request, and of those that were in flight when it was sent."""

    @property
    def span(self) -> int:
        return self.calls[-1].sequence - self.lowest_pending + 1


@dataclass(slots=True)
class StreamState:
    address: str
    used_wall: float
    """When the stream was last used, by the wall clock."""
    used_at: float = inf
    confirming_id: int = 0
    """After an idle period, the lowest request id whose response proves that the connection is alive; otherwise 0.
    Responses to earlier requests may have arrived before that period.
    """
    session_id: int = 0
    """The last session that was opened on this stream."""
    session_opened_at: float = -inf
    in_flight: dict[int, Request] = field(default_factory=dict)
    """The requests by id, in the order in which they were sent."""
    last_id: int = 0
    responded_at: float = inf
    """When the leader last responded; infinite until its first response."""
    probe_id: int = 0
    ping_id: int = 0
    open_id: int = 0
    close_id: int = 0
    is_draining: bool = False
    """Whether the stream accepts no more requests. It ends when all responses have arrived."""
    max_accepted_span: int = 1
    """The largest span (see MAX_SPAN in session.py) that the servers have accepted on this stream. They may refuse the
    last writes of a request with a larger span. So no write may follow that request before its response: the servers
    might accept the later write and refuse the earlier one."""
    link_bytes: int = MIN_BYTES
    """The size of a request that the link is known to carry well within the timeout."""
    window_bytes: int = 0
    """Like `link_bytes`, but for all requests in flight together."""
    reads_backoff: Backoff = field(default_factory=Backoff)
    reads_paused_until: float = 0.0

    def note_use(self, now: float, wall: float) -> None:
        """Record a use of the stream, and require a health check if it was idle. Call this before each request and
        response. The driver's ticks also call it while a write waits, so a slow response to a probe does not count as
        idle time.
        """
        if now - self.used_at > HEALTH_CHECK_INTERVAL_S or abs(wall - self.used_wall) > HEALTH_CHECK_INTERVAL_S:
            self.confirming_id = self.last_id + 1
        self.used_at = now
        self.used_wall = wall

    def add_request(self, kind: int, now: float) -> int:
        """Record a request without calls, and return its id."""
        self.last_id += 1
        self.in_flight[self.last_id] = Request(kind, [], now, sent_at=now)
        return self.last_id

    def requests(self, kind: int) -> list[Request]:
        return [request for request in self.in_flight.values() if request.kind == kind]

    def bytes_in_flight(self) -> int:
        return sum(request.size for request in self.in_flight.values())
