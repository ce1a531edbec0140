"""Keeps a connection to a peer ready for votes and leadership transfers, so that each costs one round trip.

Pings show that the connection works, measure its round-trip time, and let the peer check in advance that this process
is no copy of a member (copy_check.py).
"""

import threading
from collections.abc import Callable
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.stream import Ended
from raftkv.common.rpc.transports import TimedStream
from raftkv.server.peers.transport.link import LinkEstimate, SilenceTimeout
from raftkv.wire import raft_pb2 as wire

METHOD: Final = "/RaftNode/ControlStream"
PING_INTERVAL_S: Final = 1.0

type Open = Callable[[str, Callable[[bytes], None], Ended, float], TimedStream]
"""Opens a stream. Takes the method, the functions for a message and for the end, and the silence timeout."""


class ControlStream:
    """The stream to one peer for pings, votes and TimeoutNow.

    Safe from any thread, but only one thread at a time may call `ping` and `send`.
    """

    def __init__(
        self,
        open_stream: Open,
        timeout: float,
        estimate: LinkEstimate,
        clock: Callable[[], float],
        replied: Callable[[wire.RequestVoteReply | wire.TimeoutNowReply], None],
        connected: Callable[[], None],
        broken: Callable[[RpcError, bool], None],
    ) -> None:
        """`connected` is called when a new connection has proved to work. `broken` is called when a working connection
        ends, or when TLS refuses a new one. It gets the status, and whether to count this as a failed request."""
        self._open = open_stream
        self._timeout = SilenceTimeout(timeout)
        self._estimate = estimate
        self._clock = clock
        self._replied = replied
        self._connected = connected
        self._broken = broken
        self._lock = threading.Lock()  # guards the rest
        self._stream: TimedStream | None = None
        self._is_open = False
        self.is_connected = False
        """Whether the peer has responded to a ping on the present connection."""
        self.confirms_reads = False
        """Whether the peer has offered ConfirmStream on the present connection. On grpcio, it does not."""
        self._pinged_at: float | None = None
        """When the pending ping was sent."""
        self._pending = 0
        self._denial = ""
        """Why the peer has denied the last connection, if it has."""

    def ping(self, claim: wire.RequestVoteRequest) -> None:
        """Connect if necessary, and send a ping unless one is pending. `claim` describes this process."""
        with self._lock:
            if self._pinged_at is not None:
                return
            was_open = self._is_open
            self._is_open = True
            self._pinged_at = self._clock()
        if not was_open:
            self._stream = self._open(METHOD, self._received, self._ended, self._timeout.seconds)
        self._send(wire.ControlRequest(ping=claim))

    def send(self, request: wire.RequestVoteRequest | wire.TimeoutNowRequest) -> bool:
        """Send the request, if the connection is known to work. Returns whether it was sent."""
        with self._lock:
            silence = 0.0 if self._pinged_at is None else self._clock() - self._pinged_at
            if not self.is_connected or silence > PING_INTERVAL_S + 2 * (self._estimate.round_trip or 0.0):
                return False
            self._pending += 1
        if isinstance(request, wire.RequestVoteRequest):
            self._send(wire.ControlRequest(vote=request))
        else:
            self._send(wire.ControlRequest(timeout_now=request))
        return True

    def cancel(self) -> None:
        if self._stream is not None:
            self._stream.cancel()

    def _send(self, request: wire.ControlRequest) -> None:
        assert self._stream is not None
        self._stream.silence_s = self._timeout.seconds
        self._stream.send(request.SerializeToString())

    def _received(self, data: bytes) -> None:
        try:
            reply = wire.ControlReply.FromString(data)
        except DecodeError:
            self.cancel()
            return
        kind = reply.WhichOneof("reply")
        was_connected = self.is_connected
        with self._lock:
            if kind is not None:
                self._pending -= 1
            elif self._pinged_at is not None:
                now = self._clock()
                self._timeout.replied(now - self._pinged_at, now)
                if was_connected:  # the first ping has also waited for the handshakes
                    self._estimate.add_round_trip(now - self._pinged_at)
                self.is_connected = True
                self.confirms_reads = reply.confirms_reads
                self._pinged_at = None
        if kind is not None:
            self._replied(reply.vote if kind == "vote" else reply.timeout_now)
        elif not was_connected:
            self._connected()

    def _ended(self, status: RpcError) -> None:
        denial = status.details if status.code is StatusCode.PERMISSION_DENIED else ""
        with self._lock:
            is_denied = denial not in ("", self._denial)
            self._denial = denial
            if self._pinged_at is not None:
                self._timeout.failed(self._clock() - self._pinged_at, self._clock())
            has_worked = self.is_connected
            has_lost_requests = self._pending > 0
            self._is_open = self.is_connected = self.confirms_reads = False
            self._pinged_at = None
            self._pending = 0
        # Report a denied connection too: a member that waits for its first leader sends only pings, and its log has to
        # say why they fail. Do not report the same denial again, because each reported failure also pauses the vote
        # requests.
        if has_worked or is_denied:
            self._broken(status, has_lost_requests or is_denied)
