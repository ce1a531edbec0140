"""Sends requests to one peer, and passes its replies to the algorithm.

A `PeerSender` never waits and never sends a request twice. It drops what it can't send now, and the algorithm repeats
what still matters. Entries and heartbeats have a stream and a connection each, so that a heartbeat never waits behind
entries in TCP. Other requests are rare, and each is a call of its own. Snapshots are sent by snapshot_sender.py.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.peers.append_format import decode_append_reply, encode_request
from raftkv.peers.conversion import (
    Malformed,
    Reply,
    Request,
    WireReply,
    encoded_identities,
    reply_from_wire,
    request_to_wire,
    require_possible,
)
from raftkv.peers.membership import Membership
from raftkv.raft.messages import AppendEntries, RequestVote, TimeoutNow
from raftkv.raft.types import payload_bytes
from raftkv.rpc import StatusCode
from raftkv.rpc.sockets.connecting import avoid
from raftkv.rpc.transports import OpenedStream, stream_type
from raftkv.storage.durations import FINE_LIMITS_S, Durations
from raftkv.wire import raft_pb2 as wire

APPEND_ENTRIES_STREAM: Final = "/RaftNode/AppendEntriesStream"


@dataclass(frozen=True, slots=True)
class SendingLimits:
    """Times in seconds."""

    timeout: float
    """After this time a request counts as lost. One with entries gets more time, in proportion to its size."""
    max_backoff: float
    """The longest pause after a failure."""
    max_appends: int
    """Limit on the requests with entries that are in flight. It must exceed the algorithm's `max_appends_in_flight`: if
    a reply is late, for example, the algorithm counts from 0 again while the earlier requests are still in flight."""
    max_message_bytes: int
    """The largest reply that is accepted. The leader limits the size of its requests."""


_FIRST_BACKOFF: Final = 0.05
"""Seconds; doubled by each further failure."""

SLOWEST_LINK: Final = 1 << 20
"""Bytes per second. The timeout of a request allows for this speed. Otherwise a large batch could time out each time it
is sent, and the follower would never get it."""

_MAX_SMALL: Final = 8
"""Limit on the heartbeats in flight, and on the calls in flight."""

_SINGLE_CALLS: Final[dict[type[Request], tuple[str, type[WireReply]]]] = {
    RequestVote: ("/RaftNode/RequestVote", wire.RequestVoteReply),
    TimeoutNow: ("/RaftNode/TimeoutNow", wire.TimeoutNowReply),
}
"""The method and the reply of each request that is sent as a single call."""

REFUSALS: Final = (
    StatusCode.FAILED_PRECONDITION,
    StatusCode.INVALID_ARGUMENT,
    StatusCode.RESOURCE_EXHAUSTED,
    StatusCode.UNIMPLEMENTED,
)
"""Statuses with which the peer itself refuses a request. It would most likely refuse the same request again."""


@dataclass(slots=True, eq=False)
class _Call:
    interruption: int = 0
    """The value of `_Path.interruptions` when the last request was sent."""
    stream: OpenedStream | None = None

    def cancel(self) -> None:
        if self.stream is not None:
            self.stream.cancel()


@dataclass(slots=True, eq=False)
class _AppendStream(_Call):
    has_entries: bool = False
    """True: the stream carries entries. False: it carries heartbeats."""
    deadlines: deque[float] = field(default_factory=deque)
    """When each unanswered request counts as lost. The peer answers in order. Guarded by the sender's lock."""
    ended: tuple[StatusCode, str] | None = None
    """The status with which it ended. Guarded by the sender's lock."""


@dataclass(slots=True)
class _Path:
    """Records whether requests reach the peer. There are two paths: one for requests with entries, and one for all
    other requests. Guarded by the sender's lock."""

    interruptions: int = 0
    """Counts failures. If requests that were sent before the last counted failure fail too, that is ignored: the cause
    is most likely the same."""
    backoff: float = 0.0
    paused_until: float = 0.0
    failure: str = ""
    """The failure that was last logged; empty while the path works."""

    def reset(self) -> None:
        self.backoff, self.paused_until, self.failure = 0.0, 0.0, ""


class PeerSender:
    def __init__(
        self,
        peer: int,
        membership: Membership,
        limits: SendingLimits,
        clock: Callable[[], float],
        replied: Callable[[Reply], None],
        unreachable: Callable[[int], None],
        note: Callable[[str], None],
        fail: Callable[[BaseException], None],
        needed_version: Callable[[], int],
    ) -> None:
        """The functions are called by the threads of streams, or by the sending thread if a request fails at once.

        `replied` gets each reply. `unreachable` gets the peer's id once for all requests of a lost connection, and once
        for each dropped request with entries. `note` gets a line for the log when the peer becomes unreachable or
        reachable. `fail` gets an exception that has to stop the node. `needed_version` returns the version of the state
        machine that a member needs to apply new entries."""
        self._peer = peer
        self._me = membership.me
        self.address = membership.addresses[peer]
        self._name = f"node {peer} at {self.address}"
        self._tls = membership.tls
        self._open = stream_type(membership.transport)
        self.update_identity(membership)
        self._limits = limits
        self._clock = clock
        self._replied = replied
        self._report_unreachable = unreachable
        self._note = note
        self._fail = fail
        self._paths = {True: _Path(), False: _Path()}
        """True: the path for entries. False: the one for all other requests."""
        self._streams: dict[bool, _AppendStream] = {}
        """True: the stream for entries. False: the one for heartbeats."""
        self._lock = threading.Lock()  # guards `_calls`, `_closed`, and the fields of paths and streams that say so
        self._calls: set[_Call] = set()
        """The single calls that are not answered yet."""
        self._closed = False
        self.has_answered = False
        """Whether the peer has ever answered at this address."""
        self.round_trips = Durations(FINE_LIMITS_S)
        """How long the peer took to answer heartbeats."""
        self.state_version = -1
        """The latest version of the state machine that the peer supports, as of its last reply. 0: its program is too
        old to name one; -1: not known yet."""
        self._needed_version = needed_version

    @property
    def is_paused(self) -> bool:
        """Whether nothing is sent now because the peer could not be reached a moment ago."""
        return self._clock() < self._paths[False].paused_until

    @property
    def is_reachable(self) -> bool:
        """Whether the peer has answered, and no request has failed since. Safe from any thread."""
        return self.has_answered and not any(path.failure for path in self._paths.values())

    @property
    def failures(self) -> int:
        """How often requests have failed; those that were lost with the same connection count once. Safe from any
        thread."""
        return sum(path.interruptions for path in self._paths.values())

    def resume(self) -> None:
        """End the pause after a failure, since the peer has been heard from."""
        with self._lock:
            for path in self._paths.values():
                path.paused_until = 0.0

    def update_identity(self, membership: Membership) -> None:
        self._identity = membership.identity_for(self._peer)
        self._claim = membership.claimed_address, membership.process
        self._encoded_identities = encoded_identities(self._identity)

    def send(self, request: Request) -> None:
        """Send the request now, or drop it. Never waits. The caller holds the replica's lock."""
        if isinstance(request, AppendEntries):
            self._send_append(request)
        else:
            self._send_call(request)
            with self._lock:
                overdue = self._overdue(self._clock())
            # Cancel these last: that may pause the path, and `_send_call` drops requests during a pause.
            for appends in overdue:
                appends.cancel()

    def close(self) -> None:
        """Cancel all requests. Call this after the last `send`."""
        with self._lock:
            self._closed = True
            in_flight = [*self._streams.values(), *self._calls]
        for each in in_flight:
            each.cancel()

    def _send_call(self, request: RequestVote | TimeoutNow) -> None:
        """Send a request on a new connection. On an older one, it would be lost if the peer has been restarted."""
        with self._lock:
            if self.is_paused or len(self._calls) >= _MAX_SMALL:
                return
            call = _Call(self._paths[False].interruptions)
            self._calls.add(call)
        method, reply_type = _SINGLE_CALLS[type(request)]
        call.stream = self._open(
            self.address,
            method,
            lambda data: self._call_answered(call, reply_type, data),
            lambda code, details: self._call_ended(call, code, details),
            self._limits.timeout,
            self._limits.max_message_bytes,
            self._limits.timeout,
            self._tls,
        )
        call.stream.send(request_to_wire(request, self._identity, *self._claim).SerializeToString())

    def _send_append(self, request: AppendEntries) -> None:
        # A notice goes with the entries: the thread that reads those applies them, which saves a switch of threads.
        has_entries, now = bool(request.entries) or (request.is_notice and True in self._streams), self._clock()
        path, other_path = self._paths[has_entries], self._paths[False]
        interruption = path.interruptions
        # If heartbeats or calls fail, entries pause too. If only entries fail, heartbeats go on.
        is_paused = now < path.paused_until or now < other_path.paused_until
        appends = None if is_paused else self._streams.get(has_entries)
        if appends is None and not is_paused and has_entries == bool(request.entries):  # the first shows the purpose
            appends = self._open_stream(has_entries)
        limit = self._limits.max_appends if has_entries else _MAX_SMALL
        stream = None
        with self._lock:
            overdue = self._overdue(now)
            if (
                appends is not None
                and appends.ended is None
                and appends not in overdue
                and len(appends.deadlines) < limit
            ):
                appends.deadlines.append(now + self._timeout_of(request))
                appends.interruption = interruption
                stream = appends.stream
        if stream is not None:
            is_strict = has_entries and 0 <= self.state_version < self._needed_version()
            stream.send(encode_request(request, self._encoded_identities, is_strict))
        elif appends is not None and appends.ended is not None:
            self._interrupted(has_entries, *appends.ended, interruption)
        elif has_entries:
            self._report_unreachable(self._peer)  # else the leader would wait for a reply to the dropped request
        for each in overdue:
            each.cancel()

    def _overdue(self, now: float) -> list[_AppendStream]:
        """The streams with a request that counts as lost. The caller holds the lock, and cancels them after releasing
        it. This needs no timer: it is called for each message, and a leader sends heartbeats to every peer."""
        return [appends for appends in self._streams.values() if appends.deadlines and appends.deadlines[0] < now]

    def _open_stream(self, has_entries: bool) -> _AppendStream:
        appends = self._streams[has_entries] = _AppendStream(has_entries=has_entries)
        appends.stream = self._open(
            self.address,
            APPEND_ENTRIES_STREAM,
            partial(self._append_answered, appends),
            partial(self._stream_ended, appends),
            self._limits.timeout,
            self._limits.max_message_bytes,
            tls=self._tls,
        )
        return appends

    def _timeout_of(self, request: AppendEntries) -> float:
        return self._limits.timeout + payload_bytes(request.entries) / SLOWEST_LINK

    # ---- called by the threads of streams ----------------------------------------------------------------------------

    def _call_answered(self, call: _Call, reply_type: type[WireReply], data: bytes) -> None:
        try:
            reply = reply_from_wire(reply_type.FromString(data), self._peer, self._me)
            with self._lock:
                is_due = call in self._calls
                self._calls.discard(call)
            if is_due:
                self._take_reply(reply, has_entries=False)
        except DecodeError:
            pass  # the same as no answer
        except Malformed as error:
            self._note(f"{self._name} gives an impossible answer: {error}")
        except BaseException as bug:
            self._fail(bug)
        finally:
            call.cancel()

    def _call_ended(self, call: _Call, code: StatusCode, details: str) -> None:
        try:
            with self._lock:
                is_lost = call in self._calls
                self._calls.discard(call)
            if is_lost:
                self._interrupted(False, code, details, call.interruption)
        except BaseException as bug:
            self._fail(bug)

    def _append_answered(self, appends: _AppendStream, data: bytes) -> None:
        try:
            reply, state_version = decode_append_reply(data, self._peer, self._me)
            with self._lock:
                if not appends.deadlines:
                    return appends.cancel()  # a reply without a request
                deadline = appends.deadlines.popleft()
            if not appends.has_entries:
                self.round_trips.add(self._clock() - deadline + self._limits.timeout)
            self.state_version = state_version
            self._take_reply(reply, appends.has_entries)
        except DecodeError:
            appends.cancel()
        except BaseException as bug:
            self._fail(bug)

    def _stream_ended(self, appends: _AppendStream, code: StatusCode, details: str) -> None:
        try:
            with self._lock:
                appends.ended = code, details
                lost = len(appends.deadlines)
                appends.deadlines.clear()
                del self._streams[appends.has_entries]
            if lost:
                self._interrupted(appends.has_entries, code, details, appends.interruption)
        except BaseException as bug:
            self._fail(bug)

    def _take_reply(self, reply: Reply, has_entries: bool) -> None:
        if not self.has_answered or self._paths[has_entries].failure:
            self._succeeded(has_entries)
        try:
            require_possible(reply.term)
        except Malformed as error:
            self._note(f"{self._name} gives an impossible answer: {error}")
        else:
            self._replied(reply)

    def _succeeded(self, has_entries: bool) -> None:
        path = self._paths[has_entries]
        with self._lock:
            self.has_answered = True
            had_failed = bool(path.failure)
            if had_failed:
                path.reset()
                self._paths[True].reset()  # once heartbeats get through, entries may be sent at once, too
            is_healthy = not self._paths[False].failure
        if had_failed and is_healthy:
            self._note(f"{self._name} can be reached again")

    def _interrupted(self, has_entries: bool, code: StatusCode, details: str, interruption: int) -> None:
        """Handle the failure of requests. Ignore it if they were sent before the last failure that was counted."""
        failure = f"refuses this node: {details}" if code in REFUSALS else "can't be reached"
        if code is StatusCode.PERMISSION_DENIED:
            failure += f": {details}"  # the TLS settings or certificates of the two nodes do not match
        if failure != "can't be reached":
            avoid(self.address)
        path = self._paths[has_entries]
        with self._lock:
            if self._closed or interruption != path.interruptions:
                return
            path.interruptions += 1
            path.backoff = min(max(2 * path.backoff, _FIRST_BACKOFF), self._limits.max_backoff)
            path.paused_until = self._clock() + path.backoff
            is_new_failure = all(failure != each.failure for each in self._paths.values())
            path.failure = failure
        if is_new_failure:
            self._note(f"{self._name} {failure}")
        self._report_unreachable(self._peer)
