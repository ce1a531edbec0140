"""A client's connection to the leader, and the health check that decides when to replace it."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Final

from raftkv.client.known_member import KnownMember, Route
from raftkv.client.pipeline.session import ClientSession
from raftkv.client.search import Search
from raftkv.client.waiting import NEVER
from raftkv.protocol.member_call import OpenedStream
from raftkv.protocol.versions import QUEUES_VERSION, STATE_VERSION

SLOW_S: Final = 0.3
"""If a response takes this much longer than the last one, the client asks whether another member leads."""
_SERVING_S: Final = SLOW_S
"""It does not ask for this long after a successful response of the leader."""
_SILENCE_S: Final = 2.0
"""How long a ping may go unanswered while the leader responds on other connections; at most a fifth of the timeout."""
_BALANCED_STATUS_INTERVAL_S: Final = 2.5
"""How often it asks for the status through a load balancer while a response is late. There a relay ends by itself when
the leader changes, and the handshakes of all the clients of a hung member would overload the other members."""
_MEMBERS_INTERVAL_S: Final = 30.0
"""How often a busy client asks for the list of members, which takes a connection to each. The leader announces new
members on the stream."""
_UPGRADE_INTERVAL_S: Final = 0.5
"""The same while the cluster lacks operations: a new one has them after a moment."""
_OLD_RELEASE_INTERVAL_S: Final = 5.0
"""The same for a cluster of an earlier release, which may not be upgraded for months."""


class ConnectionState(Enum):
    STANDBY = auto()
    """Nothing is sent until the search has confirmed the leader. The handshakes overlap with those of the search, which
    saves a distant client two round trips."""
    RACING = auto()
    """It is a candidate of a race (race.py), and has carried only a ping."""
    ACTIVE = auto()
    """The session uses it."""
    CLOSED = auto()


@dataclass(eq=False)
class Connection:
    leader: KnownMember
    stream: OpenedStream = field(init=False)
    state: ConnectionState = ConnectionState.STANDBY
    opened_at: float = NEVER
    silent_since: float = NEVER
    """Since when a ping is unanswered. On the direct route, that counts only once the leader has responded on another
    connection."""
    progress: int = 0
    """`Stream.progress` at the last check."""

    def cancel(self) -> None:
        self.state = ConnectionState.CLOSED
        self.stream.cancel()

    @property
    def transport(self) -> Any:
        """The transport's own stream, which a login wraps; None during the login."""
        return getattr(self.stream, "opened", self.stream)

    @property
    def is_proxied(self) -> bool:
        """A proxy on the direct route does not count: there the search's status calls reach this very member."""
        return self.leader.route is not Route.DIRECT and getattr(self.transport, "is_proxied", False)

    @property
    def is_balanced(self) -> bool:
        """Whether a status call to the same address may well reach another member than this connection does."""
        return self.is_proxied or (self.leader.route is not Route.DIRECT and self.leader.is_shared)


class Health(Enum):
    GOOD = auto()
    NEEDS_STATUS = auto()
    """The connection stays, but the client asks all members for their status."""
    DEPOSED = auto()
    """A response is late, and another member leads."""
    DEAD = auto()
    """It carries nothing, as behind a proxy that has dropped it, or no response has come for a whole timeout."""


class HealthCheck:
    """Only I/O steps (driver.py) use it."""

    def __init__(self, session: ClientSession, search: Search, timeout: float) -> None:
        self._session, self._search, self._timeout = session, search, timeout
        self.responded_at = self.status_due_at = 0.0
        self.served_at: dict[tuple[str, int], float] | None = None
        """Address and id of a leader -> the time of its last successful response to any client that shares this
        dict. Behind a load balancer, the address alone identifies no member."""
        self._backoff = 1.0
        """Each dead connection in a row doubles the time that the next one gets, in case it was only slow."""
        self._has_hung = False
        """The last connection was given up because it did not respond."""

    def needs_race(self, leader: KnownMember) -> bool:
        """Whether a member has to respond on the next connection before it gets calls. That costs a round trip."""
        if leader.route is Route.DIRECT or not leader.may_be_shared:
            return False
        return self._has_hung or (leader.is_shared and not self._session.suspects_size_limit)

    def on_connect(self) -> None:
        self._has_hung = False

    def on_ping_response(self, connection: Connection, now: float) -> None:
        """The member lives, which does not mean that it serves."""
        self.responded_at, connection.silent_since = now, NEVER

    def on_response(self, connection: Connection, is_success: bool, now: float) -> None:
        self._backoff, self.responded_at, connection.silent_since = 1.0, now, NEVER
        if is_success and self.served_at is not None:
            self.served_at[connection.leader.address, connection.leader.id] = now

    def patience_s(self, connection: Connection) -> float:
        """After this time a response is late."""
        return SLOW_S + min(max(connection.leader.response_s, self._session.response_s), self._timeout / 4)

    def check(self, connection: Connection, now: float) -> Health:
        session, leader = self._session, connection.leader
        waited, self.status_due_at = session.waited(now), self._search.asked_at + self._status_interval_s()
        if waited > self.patience_s(connection):
            if self._search.leader not in (None, leader):
                self._has_hung = True
                return Health.DEPOSED
            is_serving = now - (self.served_at or {}).get((leader.address, leader.id), -NEVER) < _SERVING_S
            late_since = now - waited + SLOW_S
            is_reachable = is_serving or self._search.last_alternative_at(leader) > late_since
            if waited > self._backoff * self._timeout or self._is_silent(connection, is_reachable, now):
                self._backoff *= 2
                self._has_hung = True
                return Health.DEAD
            status_at = self._search.last_status_at(leader)
            has_status = connection.is_balanced and status_at > max(late_since, now - _BALANCED_STATUS_INTERVAL_S)
            if not (is_serving or has_status or leader.is_backing_off(now)):
                return Health.NEEDS_STATUS
        return Health.NEEDS_STATUS if session.awaits_etcd_api() or now > self.status_due_at else Health.GOOD

    def _is_silent(self, connection: Connection, is_reachable: bool, now: float) -> bool:
        """A slow leader still responds to a ping, and a slow link still carries bytes. grpcio shows neither."""
        stream, session = connection.transport, self._session
        allowed_s = min(_SILENCE_S, self._timeout / 5)
        if connection.is_proxied:
            is_unanswered = self._ping(connection, now)
        else:
            is_unanswered = stream.ping() if hasattr(stream, "ping") else session.is_probing()
        if not is_unanswered:
            connection.silent_since = NEVER
        elif is_reachable or connection.leader.may_be_shared:
            connection.silent_since = min(connection.silent_since, now)
        allowed_s += connection.leader.response_s + session.upload_s()
        if not connection.leader.may_be_shared:  # a slow status may mean that a proxy has tried a hung member first
            allowed_s += connection.leader.backoff_s
        return is_reachable and now - connection.silent_since > self._backoff * allowed_s

    def _ping(self, connection: Connection, now: float) -> bool:
        """Like `Stream.ping`, but with a request, since a proxy responds to pings itself."""
        stream, session = connection.transport, self._session
        if session.ping_id is None and now - self.responded_at > SLOW_S:
            stream.send(session.ping(now))
        before, connection.progress = connection.progress, stream.progress
        return session.ping_id is not None and connection.progress == before

    def _status_interval_s(self) -> float:
        if not self._session.etcd_api_enabled or self._session.state_version >= STATE_VERSION:
            return _MEMBERS_INTERVAL_S
        return _UPGRADE_INTERVAL_S if self._session.state_version < QUEUES_VERSION else _OLD_RELEASE_INTERVAL_S
