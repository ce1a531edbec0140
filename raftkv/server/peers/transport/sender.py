"""Sends requests to one peer, and passes its replies to the algorithm.

A `PeerSender` never waits and never sends a request twice. It drops what it can't send now, and the algorithm repeats
what still matters. Entries and heartbeats have a stream and a connection each, so that a heartbeat never waits behind
entries in TCP. Votes have a third (control_stream.py). Every member keeps all three open, so that neither an election
nor a new leader waits for a handshake. Snapshots are sent by snapshot/sender.py.

Only silence ends a stream, never the time that a request takes to arrive (link.py).
"""

import math
import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError

from raftkv.common.protocol.versions import OLDEST_PEER_VERSION, STATE_VERSION, TOO_OLD
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.frames import DEFAULT_FRAME
from raftkv.common.rpc.sockets.connecting import avoid
from raftkv.common.rpc.stream import Ended
from raftkv.common.rpc.tls.members import SAME_TRANSPORT
from raftkv.common.rpc.transports import TimedStream, stream_type
from raftkv.common.system.machine import machine_id
from raftkv.core.raft.messages import AppendEntries, RequestVote, TimeoutNow
from raftkv.core.raft.types import EntryKind, payload_bytes
from raftkv.core.storage.durations import FINE_LIMITS_S, Durations
from raftkv.server.peers.membership import NOT_A_MEMBER, Membership
from raftkv.server.peers.transport.append_format import encode_request
from raftkv.server.peers.transport.control_stream import ControlStream
from raftkv.server.peers.transport.conversion import (
    MalformedMessage,
    Reply,
    Request,
    WireReply,
    encoded_identity,
    reply_from_wire,
    request_to_wire,
)
from raftkv.server.peers.transport.link import LinkEstimate, SilenceTimeout
from raftkv.server.peers.transport.old_peers import OLD_REPLY
from raftkv.server.peers.transport.wall_clock import PeerClock
from raftkv.version import __version__
from raftkv.wire import raft_pb2 as wire

APPEND_ENTRIES_STREAM: Final = "/RaftNode/AppendEntriesStream"


@dataclass(frozen=True, slots=True)
class SendingLimits:
    """The timeouts and limits of a `PeerSender`. Times are in seconds."""

    timeout: float
    """The timeout for connecting, which is also the shortest `SilenceTimeout`."""
    max_backoff: float
    """The longest pause after a failure."""
    max_message_bytes: int
    """The largest reply that is accepted. The leader limits the size of its requests."""


_FIRST_BACKOFF: Final = 0.05
"""The pause after a first failure, in seconds. Each further failure doubles it."""

_LACKS_OPERATIONS: Final = f"its version lacks operations that the cluster may use: upgrade it to raftkv {__version__}"
_UNREACHABLE: Final = "can't be reached"

_SMALL_PAYLOAD: Final = 512
"""A request with so few bytes of entries fits into one packet on any network."""
_THIN_LINK_FACTOR: Final = 8
"""If a retry gets bytes through, the link is slow and loses no large packets. Its bytes get this much more time."""

_MAX_CALLS: Final = 8
"""Limit on the single calls in flight."""

_SINGLE_CALLS: Final[dict[type[Request], tuple[str, type[WireReply]]]] = {
    RequestVote: ("/RaftNode/RequestVote", wire.RequestVoteReply),
    TimeoutNow: ("/RaftNode/TimeoutNow", wire.TimeoutNowReply),
}
"""The method and the reply of each request that is sent as a single call while the control stream is not ready."""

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
    stream: TimedStream | None = None
    sent_at: float = 0.0
    """When the last request was sent; 0: there has been none."""

    def cancel(self) -> None:
        if self.stream is not None:
            self.stream.cancel()


class _PendingAppend(NamedTuple):
    sent_at: float
    size: int


@dataclass(slots=True, eq=False)
class _AppendStream(_Call):
    path: _Path = field(kw_only=True)
    term: int = 0
    """The term of the last request."""
    pending: deque[_PendingAppend] = field(default_factory=deque)
    """The requests that have no reply yet, oldest first. The peer responds in order. Guarded by the sender's lock."""
    replied_at: float = 0.0
    first_replied_at: float = 0.0
    """Requests from before this time have also waited for the connection, or for the peer to start."""
    delivered_frames: int = 0
    """The stream's counter at the last call of `measure_delivery`."""
    ended: RpcError | None = None
    """The status with which the stream ended. Guarded by the sender's lock."""


@dataclass(slots=True, eq=False)
class _Path:
    """Records whether requests reach the peer. There are two paths: one for requests with entries, and one for all
    other requests. Guarded by the sender's lock."""

    timeout: SilenceTimeout
    appends: _AppendStream | None = None
    interruptions: int = 0
    """Counts failures. If requests that were sent before the last counted failure fail too, that is ignored: the cause
    is most likely the same."""
    backoff: float = 0.0
    paused_until: float = 0.0
    """Until when to pause after a failure; 0 if the peer has been heard from since."""
    failure: str = ""
    """The failure that was last logged; empty while the path works."""
    is_refused: bool = False
    """Whether that failure is a refusal by the peer."""

    def reset(self) -> None:
        self.backoff = 0.0
        self.paused_until = 0.0
        self.failure = ""
        self.is_refused = False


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
        file_system: bytes = b"",
    ) -> None:
        """The functions are called by the threads of streams, or by the sending thread if a request fails at once.

        `replied` gets each reply. `unreachable` gets the peer's id once for all requests of a lost connection, and once
        for each dropped request with entries. `note` gets a line for the log when the peer becomes unreachable or
        reachable. `fail` gets an exception that has to stop the node. `needed_version` returns the version of the state
        machine that a member needs for the operations in the log. `file_system` is for that field of the pings."""
        self._peer = peer
        self._file_system = file_system
        self._me = membership.me
        self.address = membership.addresses[peer]
        self._name = f"node {peer} at {self.address}"
        self._tls = membership.tls
        self._open = stream_type(membership.transport)
        self._has_tls = membership.tls is not None
        self.update_identity(membership)
        self._limits = limits
        self._clock = clock
        self._replied = replied
        self._report_unreachable = unreachable
        self._note = note
        self._fail = fail
        self._entries = _Path(SilenceTimeout(limits.timeout))
        self._heartbeats = _Path(SilenceTimeout(limits.timeout))
        """Votes and single calls count for this path too."""
        self._paths = self._entries, self._heartbeats
        self._lock = threading.Lock()  # guards `_calls`, `_closed`, and the fields of paths and streams that say so
        self._calls: set[_Call] = set()
        """The single calls that have no response yet."""
        self._closed = False
        self.has_responded = False
        """Whether the peer has ever responded at this address."""
        self.round_trips = Durations(FINE_LIMITS_S)
        """How long the peer took to respond to heartbeats."""
        self.sent_bytes = self.received_bytes = 0
        """The bytes of AppendEntries and of their replies, for metrics. Changed under the lock."""
        self.state_version = 0
        """The latest version of the state machine that the peer supports, as of its last reply; 0: not known yet."""
        self._version_term = 0
        """The term of that reply."""
        self._needed_version = needed_version
        self.budget: bytes | None = None
        """The field `budget` of the peer's last reply; None if there was none."""
        self.wall_clock = PeerClock()
        self._asked_for_vote = 0, 0.0
        """The latest term in which the peer was asked for its vote, and when it was first asked."""
        self.link = LinkEstimate()
        self._has_delivered = False
        """Whether the peer has replied to a large request since the last call of `measure_delivery`. Guarded by the
        lock."""
        self._is_thin = False
        """Whether bytes of entries have arrived since requests with entries began to fail."""
        self._control = ControlStream(
            self._connect,
            limits.timeout,
            self.link,
            clock,
            self._take_reply,
            self._control_connected,
            self._control_broken,
        )

    @property
    def is_connected(self) -> bool:
        """Whether the peer responds to this member's pings or requests. Safe from any thread."""
        return self._control.is_connected or (self.is_reachable and bool(self._streams()))

    @property
    def confirms_reads(self) -> bool:
        """Whether the peer is connected, and serves ConfirmStream. Safe from any thread."""
        return self._control.confirms_reads

    @property
    def is_refused(self) -> bool:
        return any(path.is_refused for path in self._paths)

    @property
    def is_paused(self) -> bool:
        """Whether nothing is sent now because the peer could not be reached a moment ago."""
        return self._clock() < self._heartbeats.paused_until

    @property
    def is_reachable(self) -> bool:
        """Whether the peer has responded, and no request has failed since. Safe from any thread."""
        return self.has_responded and not any(path.failure for path in self._paths)

    @property
    def failures(self) -> int:
        """How often requests have failed; those that were lost with the same connection count once. Safe from any
        thread."""
        return sum(path.interruptions for path in self._paths)

    def resume(self) -> None:
        """End the pause after a failure, since the peer has been heard from."""
        with self._lock:
            for path in self._paths:
                path.paused_until = 0.0

    def update_identity(self, membership: Membership) -> None:
        self._identity = membership.identity_for(self._peer)
        self._claim = membership.claimed_address, membership.process
        self._encoded_identity = encoded_identity(self._identity)

    def send(self, request: Request) -> None:
        """Send the request now, or drop it. Never waits. The caller holds the replica's lock."""
        if isinstance(request, AppendEntries):
            self._send_append(request)
        elif not self.is_paused:
            if isinstance(request, RequestVote) and not request.pre_vote and request.term > self._asked_for_vote[0]:
                self._asked_for_vote = request.term, self._clock()
            message = request_to_wire(request, self._identity, *self._claim)
            assert not isinstance(message, wire.AppendEntriesRequest)
            if not self._control.send(message):
                self._send_call(*_SINGLE_CALLS[type(request)], message.SerializeToString())

    def keep_connected(self, term: int) -> None:
        """Open the connections that an election and a new leader need, and ping the peer. The caller holds the
        replica's lock, and calls this every PING_INTERVAL_S seconds. `term` is the current one."""
        address, process = self._claim
        claim = wire.RequestVoteRequest(
            candidate_id=self._me,
            identity=self._identity,
            address=address,
            process=process,
            file_system=self._file_system,
            machine=machine_id(),
        )
        self._control.ping(claim)
        self._abandon_entries_before(term)
        for path in self._paths:
            if path.appends is None and self._control.is_connected:
                self._open_stream(path)

    def measure_delivery(self) -> tuple[bool, float]:
        """Return the arguments of `Raft.measured_delivery` for the requests with entries."""
        if 0 < self.state_version < max(OLDEST_PEER_VERSION, self._needed_version()):
            return True, 0.0  # this member withholds the entries, and has logged why
        with self._lock:
            has_progress = self._has_delivered
            self._has_delivered = False
            appends = self._entries.appends
            if appends is None or appends.stream is None:
                return has_progress, 0.0
            before = appends.delivered_frames
            appends.delivered_frames = appends.stream.delivered_frames
            has_arrivals = appends.delivered_frames > before
            self._is_thin = bool(self._entries.failure) and (self._is_thin or has_arrivals)
            allowance = appends.stream.unseen_s(appends.pending[0].size) if appends.pending else 0.0
            return has_progress or has_arrivals, allowance * (_THIN_LINK_FACTOR if self._is_thin else 1)

    def close(self) -> None:
        """Cancel all requests. Call this after the last `send`."""
        with self._lock:
            self._closed = True
            in_flight = [*self._streams(), *self._calls]
        for each in in_flight:
            each.cancel()
        self._control.cancel()

    def _streams(self) -> list[_AppendStream]:
        return [appends for appends in (self._entries.appends, self._heartbeats.appends) if appends is not None]

    def _connect(self, method: str, received: Callable[[bytes], None], ended: Ended, silence_s: float) -> TimedStream:
        limits = self._limits
        received = partial(self._guarded, received)
        ended = partial(self._guarded, ended)
        return self._open(
            self.address, method, received, ended, limits.timeout, limits.max_message_bytes, silence_s, self._tls
        )

    def _send_call(self, method: str, reply_type: type[WireReply], data: bytes) -> None:
        """Send a request on a new connection."""
        path = self._heartbeats
        with self._lock:
            if len(self._calls) >= _MAX_CALLS:
                return
            call = _Call(path.interruptions, sent_at=self._clock())
            self._calls.add(call)
        received = partial(self._on_call_reply, call, reply_type)
        ended = partial(self._call_ended, call)
        call.stream = self._connect(method, received, ended, path.timeout.seconds)
        call.stream.send(data)

    def _send_append(self, request: AppendEntries) -> None:
        path = self._entries if request.entries else self._heartbeats
        if self._entries.failure and self._may_go_with_heartbeats(request):
            path = self._heartbeats
        now = self._clock()
        own_path = path
        self._abandon_entries_before(request.term)
        if request.is_notice:
            # A notice goes on the stream for entries: the follower's thread that reads entries also applies them, which
            # saves a thread switch. But it must not be that stream's first request, from which the follower tells what
            # the stream is for.
            entries = self._entries.appends
            path = self._entries if entries is not None and entries.term > 0 else self._heartbeats
        interruption = path.interruptions
        appends = path.appends
        # If heartbeats or calls fail, no stream for entries is opened. If only entries fail, heartbeats go on.
        is_paused = now < path.paused_until or now < self._heartbeats.paused_until
        if appends is None and not is_paused and path is own_path:
            appends = self._open_stream(path)
            if path.interruptions and not path.paused_until and self._entries.appends is None:
                self._open_stream(self._entries)  # a returning member needs entries: do both handshakes at once
        if appends is None or appends.stream is None:
            if request.entries:
                self._report_unreachable(self._peer)  # else the leader would wait for a reply to the dropped request
            return
        if request.entries and 0 < self.state_version < OLDEST_PEER_VERSION:
            self._report_unreachable(self._peer)  # heartbeats go on, and show when the peer has been upgraded
            return
        if request.entries and 0 < self.state_version < STATE_VERSION and self.state_version < self._needed_version():
            # The peer would stop at the first entry that it cannot apply.
            if 0 < self._version_term < request.term:  # it may have been upgraded since; the next heartbeat shows that
                self._report_unreachable(self._peer)
                return
            self._interrupted(self._entries, RpcError(StatusCode.FAILED_PRECONDITION, _LACKS_OPERATIONS), interruption)
            return
        data = encode_request(request, self._encoded_identity)
        with self._lock:
            ended = appends.ended
            if ended is None:
                self.sent_bytes += len(data)
                if appends.replied_at and not appends.pending:
                    path.timeout.was_idle(now - appends.replied_at, now)
                appends.pending.append(_PendingAppend(now, len(data)))
                appends.interruption = interruption
                appends.term = request.term
                appends.sent_at = now
        if ended is None:
            appends.stream.silence_s = path.timeout.seconds
            appends.stream.send(data)
        else:
            self._interrupted(path, ended, interruption)

    def _may_go_with_heartbeats(self, request: AppendEntries) -> bool:
        """Whether the request has only a leader's NO-OP, and the stream for heartbeats is in use and works.

        If large packets are lost, the TLS handshake of a new stream for entries fails too. But a leader that cannot
        commit its NO-OP serves no reads."""
        heartbeats = self._heartbeats.appends
        return (
            heartbeats is not None
            and heartbeats.term > 0
            and not (self._heartbeats.failure or self._entries.is_refused)
            and len(request.entries) == 1
            and request.entries[0].kind is EntryKind.NO_OP
            and payload_bytes(request.entries) <= _SMALL_PAYLOAD
        )

    def _open_stream(self, path: _Path) -> _AppendStream:
        appends = path.appends = _AppendStream(path=path)
        received = partial(self._on_append_reply, appends)
        ended = partial(self._stream_ended, appends)
        appends.stream = self._connect(APPEND_ENTRIES_STREAM, received, ended, path.timeout.seconds)
        return appends

    def _abandon_entries_before(self, term: int) -> None:
        """End the stream for entries if it still carries entries of an earlier term. On a slow link, they would delay
        those of this term for a long time, only to be rejected."""
        appends = self._entries.appends
        if appends is None or appends.term >= term or not appends.pending:
            return
        with self._lock:
            appends.pending.clear()
            self._forget(appends)
        appends.cancel()

    def _forget(self, appends: _AppendStream) -> None:
        if appends.path.appends is appends:
            appends.path.appends = None

    # ---- called by the threads of streams ----------------------------------------------------------------------------

    def _guarded(self, callback: Callable[[Any], None], event: bytes | RpcError) -> None:
        try:
            callback(event)
        except MalformedMessage as error:
            self._note(f"{self._name} gives an impossible response: {error}")
        except BaseException as bug:
            self._fail(bug)

    def _control_connected(self) -> None:
        """Record that the peer is reachable again, which ends the pause after a failure. A follower sends no other
        requests, so its pause would otherwise last until its next election."""
        if self._heartbeats.failure.startswith(_UNREACHABLE):
            self._recover(self._heartbeats)

    def _control_broken(self, status: RpcError, has_failed: bool) -> None:
        # Close the idle streams too. If the peer's machine has failed, they would not notice before they are needed.
        idle_since = self._clock() - self._limits.timeout
        for appends in self._streams():
            if appends.sent_at < idle_since and not appends.pending:
                appends.cancel()
        if has_failed:
            self._interrupted(self._heartbeats, status, self._heartbeats.interruptions)

    def _on_call_reply(self, call: _Call, reply_type: type[WireReply], data: bytes) -> None:
        try:
            reply = reply_type.FromString(data)
        except DecodeError:
            call.cancel()  # treat a reply that can't be decoded like a missing one
            return
        is_due = self._end_call(call)
        call.cancel()
        if is_due:
            self._take_reply(reply)

    def _call_ended(self, call: _Call, status: RpcError) -> None:
        if self._end_call(call):
            self._interrupted(self._heartbeats, status, call.interruption, call.sent_at)

    def _end_call(self, call: _Call) -> bool:
        """Forget a single call. Returns whether it was still waiting for its reply."""
        with self._lock:
            was_waiting = call in self._calls
            self._calls.discard(call)
        return was_waiting

    def _on_append_reply(self, appends: _AppendStream, data: bytes) -> None:
        try:
            reply = wire.AppendEntriesReply.FromString(data)
        except DecodeError:
            appends.cancel()
            return
        now = self._clock()
        with self._lock:
            if not appends.pending:
                appends.cancel()  # a reply without a request
                return
            self.received_bytes += len(data)
            sent_at, size = appends.pending.popleft()
            if size >= DEFAULT_FRAME:  # even a rejection shows that large packets arrive
                self._has_delivered = True
            previous, appends.replied_at = appends.replied_at, now
            if not previous:
                appends.first_replied_at = now
            appends.path.timeout.replied(now - max(sent_at, previous), now)
        if appends.path is self._entries:
            self.link.add_request(size, sent_at, previous, now)
        elif sent_at >= appends.first_replied_at:
            self.round_trips.add(now - sent_at)
        self.state_version = reply.state_version
        self._version_term = reply.term
        self.budget = reply.budget
        if 0 < self.state_version < OLDEST_PEER_VERSION:
            self._interrupted(appends.path, OLD_REPLY, appends.path.interruptions)
            return
        self.wall_clock.add(reply.wall_clock_ms, reply.term, sent_at, now)
        self._take_reply(reply, appends.path)

    def _stream_ended(self, appends: _AppendStream, status: RpcError) -> None:
        with self._lock:
            appends.ended = status
            due_since = max(appends.pending[0].sent_at, appends.replied_at) if appends.pending else None
            appends.pending.clear()
            self._forget(appends)
        if due_since is not None:
            self._interrupted(appends.path, status, appends.interruption, due_since)

    def _take_reply(self, message: WireReply, path: _Path | None = None) -> None:
        reply = reply_from_wire(message, self._peer, self._me)
        path = path or self._heartbeats
        if isinstance(message, wire.RequestVoteReply):
            term, asked_at = self._asked_for_vote
            if message.vote_granted and not message.pre_vote and message.term == term:
                self.wall_clock.add(message.wall_clock_ms, term, asked_at, self._clock())
        if not self.has_responded or path.failure:
            self.has_responded = True
            self._recover(path)
        self._replied(reply)

    def _recover(self, path: _Path) -> None:
        with self._lock:
            had_failed = bool(path.failure)
            if had_failed:
                path.reset()
                self._entries.reset()  # once heartbeats get through, entries may be sent at once, too
            is_healthy = not self._heartbeats.failure
        if had_failed and is_healthy:
            self._note(f"{self._name} can be reached again")

    def _interrupted(self, path: _Path, status: RpcError, interruption: int, due_since: float = math.inf) -> None:
        """Handle the failure of requests, for which a reply has been due since `due_since`. Ignore it if they were sent
        before the last failure that was counted."""
        is_refused = status.code in REFUSALS
        failure = f"refuses this node: {status.details}" if is_refused else _UNREACHABLE
        if status is OLD_REPLY:
            failure = TOO_OLD
            is_refused = False
        elif status.code is StatusCode.PERMISSION_DENIED:
            failure += f": {status.details}"  # the TLS settings or certificates of the two nodes do not match
            if self._has_tls and status.details.startswith(NOT_A_MEMBER):
                failure += f"; {SAME_TRANSPORT}"
        if failure != _UNREACHABLE:
            avoid(self.address)
        with self._lock:
            if self._closed or interruption != path.interruptions:
                return
            path.interruptions += 1
            path.timeout.failed(self._clock() - due_since, self._clock())
            path.backoff = min(max(2 * path.backoff, _FIRST_BACKOFF), self._limits.max_backoff)
            path.paused_until = self._clock() + path.backoff
            is_new_failure = all(failure != each.failure for each in self._paths)
            path.failure = failure
            path.is_refused = is_refused
            entries = self._entries.appends
            # While entries are in flight, do not report a failed heartbeat: the leader would send the entries again. If
            # they are lost too, their own stream reports that.
            has_entries_in_flight = path is self._heartbeats and entries is not None and bool(entries.pending)
        if is_new_failure:
            self._note(f"{self._name} {failure}")
        if not has_entries_in_flight:
            self._report_unreachable(self._peer)
