"""Sends snapshots to followers whose next entries the leader has compacted (the leader's side of InstallSnapshot).

Each transfer has a thread and a connection of its own, so that heartbeats and entries never wait behind a snapshot.
`OutgoingSnapshot` (protocol.py) decides what to send next.

At the end of every transfer that the Raft algorithm has requested, the algorithm gets an input: the follower's reply,
or `Unreachable`. Nothing is retried here: the algorithm requests another transfer when the follower responds to a
heartbeat. A request beyond the limit of transfers fails at once. A request for a follower that is already getting a
snapshot ends with that transfer.
"""

import threading
import time
from collections import Counter
from collections.abc import Callable
from queue import Empty, SimpleQueue
from typing import Final, Protocol

from google.protobuf.message import DecodeError

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.transports import TimedStream, stream_type
from raftkv.common.system import timed_waits
from raftkv.common.system.threads import new_thread
from raftkv.core.raft.messages import InstallSnapshot, InstallSnapshotReply
from raftkv.core.raft.types import SnapshotMeta
from raftkv.core.storage.interface import SnapshotReader, StorageError
from raftkv.core.storage.snapshot_file import checksum_of
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.snapshot.protocol import CHUNK_BYTES, OutgoingSnapshot
from raftkv.server.peers.transport.conversion import MalformedMessage
from raftkv.server.peers.transport.link import SilenceTimeout
from raftkv.server.peers.transport.sender import REFUSALS
from raftkv.wire import raft_pb2 as wire

INSTALL_SNAPSHOT: Final = "/RaftNode/InstallSnapshot"

MAX_TRANSFERS: Final = 2
"""Limit on the transfers at the same time, so that the other followers still get their entries."""

_INSTALL_TIMEOUT: Final = 600.0
"""Seconds that the follower may take to sync the snapshot and to load it. The follower continues even if the leader
gives up."""
_SYNC_TIMEOUTS: Final = 2
"""The silence timeout of a transfer, as a multiple of that of other calls. The follower may have to sync a chunk."""
_PAUSE_AFTER_REFUSAL: Final = 60.0
"""Seconds in which a follower that has refused a snapshot gets no other one: it would most likely refuse again."""


class SenderHost(Protocol):
    """The part of the node that this module uses."""

    @property
    def membership(self) -> Membership: ...

    def open_snapshot(self, meta: SnapshotMeta) -> SnapshotReader | None:
        """Open a snapshot. Returns None if a later one has just replaced it, or is about to because it is damaged. The
        caller holds the replica's lock. Raises StorageError."""

    def leads(self, term: int) -> bool:
        """Whether this member is the leader of that term. Safe from any thread."""

    def submit(self, item: InstallSnapshotReply) -> None: ...

    def unreachable(self, peer: int) -> None: ...

    def now(self) -> float: ...


class _TransferFailed(Exception):
    """The transfer has failed. The text is the reason, for the log."""


class SnapshotSenders:
    def __init__(self, host: SenderHost, timeout: float, note: Callable[[str], None]) -> None:
        """`timeout`: seconds that a member may be silent in other calls. `note` gets lines for the log."""
        self._host = host
        self._timeout = timeout
        self._note = note
        self._lock = threading.Lock()  # guards the rest
        self._in_progress: dict[int, _Transfer] = {}
        """Peer id -> transfer."""
        self._refused_until: dict[tuple[int, str], float] = {}
        """(id, address) of a follower -> when it may get a snapshot again, if it refused the last one; otherwise 0."""
        self._timeouts: dict[int, SilenceTimeout] = {}
        self._excused: set[int] = set()
        """The peers whose transfers have failed since the last call of `measure_delivery`, but not by silence."""
        self._closed = False
        self.sent_bytes: Counter[int] = Counter()
        """Peer id -> the bytes of its transfers that have ended, for metrics."""

    def send(self, message: InstallSnapshot, address: str) -> None:
        """Begin to send a snapshot to the follower at `address`. The caller holds the replica's lock. Never blocks."""
        peer = message.recipient
        with self._lock:
            if peer in self._in_progress:
                self._in_progress[peer].request_again(message.term)
                if self._in_progress[peer].address != address:  # the old address may never respond
                    self._in_progress[peer].cancel(f"the node is now reached at {address}")
                return  # the end of the transfer completes this request too
            is_possible = (
                not self._closed
                and len(self._in_progress) < MAX_TRANSFERS
                and self._refused_until.get((peer, address), 0.0) <= self._host.now()
            )
            reader = self._host.open_snapshot(message.snapshot) if is_possible else None
            if reader is not None:
                timeout = self._timeouts.setdefault(peer, SilenceTimeout(_SYNC_TIMEOUTS * self._timeout))
                transfer = _Transfer(self._host, message, address, reader, timeout)
                try:
                    new_thread(f"transfer-{peer}", self._run, transfer).start()
                    self._in_progress[peer] = transfer  # safe after the start: the thread needs the lock to remove it
                except RuntimeError as error:  # the system cannot start another thread
                    self._note(f"the snapshot for {transfer.name} has not arrived: {error}")
                    transfer.close()
                    reader = None
            if reader is None:
                self._excused.add(peer)
        if reader is None:
            self._host.unreachable(peer)

    def measure_delivery(self, peer: int) -> tuple[bool, float]:
        """Return the arguments of `Raft.measured_delivery` for the snapshot that this peer needs, if it needs one."""
        with self._lock:
            is_excused = peer in self._excused
            self._excused.discard(peer)
            transfer = self._in_progress.get(peer)
        has_progress, allowance = (False, 0.0) if transfer is None else transfer.measure_delivery()
        return has_progress or is_excused, allowance

    def close(self) -> None:
        """Cancel all transfers, and begin no new ones."""
        with self._lock:
            self._closed = True
            transfers = list(self._in_progress.values())
        for transfer in transfers:
            transfer.cancel("the node is stopping")

    def _run(self, transfer: _Transfer) -> None:
        peer = transfer.peer
        name = transfer.name
        response = None
        again_at = 0.0
        try:
            self._note(f"sends {name} a snapshot up to entry {transfer.last_index} ({transfer.size:,} bytes)")
            response = transfer.run()
            if response.success:
                outcome = f"the log up to entry {response.match_index}"
            else:
                outcome = f"refused the snapshot: term {response.term} has begun"
            self._note(f"{name} has {outcome}")
        except (_TransferFailed, StorageError, MalformedMessage, DecodeError, ValueError) as error:
            if not self._closed:
                self._note(f"the snapshot for {name} has not arrived: {error}")
            if isinstance(error, _TransferFailed) and transfer.is_refused:
                again_at = self._host.now() + _PAUSE_AFTER_REFUSAL
        finally:
            transfer.close()
            with self._lock:
                self.sent_bytes[peer] += transfer.sent_bytes
                del self._in_progress[peer]
                if not transfer.is_lost:
                    self._excused.add(peer)
                self._refused_until[peer, transfer.address] = again_at
        if response is not None:
            self._host.submit(response)
        if response is None or transfer.is_outdated:
            self._host.unreachable(peer)


class _Transfer:
    """One transfer, with its file and its stream."""

    def __init__(
        self,
        host: SenderHost,
        message: InstallSnapshot,
        address: str,
        reader: SnapshotReader,
        timeout: SilenceTimeout,
    ) -> None:
        membership = host.membership
        self.peer = message.recipient
        self.address = address
        self.name = f"node {self.peer} at {address}"
        self.last_index = message.snapshot.last.index
        self.size = reader.size
        self.sent_bytes = 0
        self.is_refused = False
        """The follower has refused the snapshot, most likely for a reason that will not pass soon."""
        self.is_lost = False
        """The connection has failed, or has carried nothing for too long."""
        self.is_outdated = False
        """During this transfer, another one has been requested in a later term. The reply to this transfer does not
        complete that request."""
        self._host = host
        self._message = message
        self._timeout = timeout
        self._identity = membership.identity_for(self.peer)
        self._tls = membership.tls
        self._open = stream_type(membership.transport)
        self._reader = reader
        self._stream: TimedStream | None = None
        self._events: SimpleQueue[bytes | RpcError] = timed_waits.simple_queue()
        """The follower's messages, and last the status with which the stream ended."""
        self._began_at = host.now()
        self._checksum_s = 0.0
        self._is_installing = False
        self._chunks = 0
        """How many chunks the follower has acknowledged."""
        self._measured = 0

    def measure_delivery(self) -> tuple[bool, float]:
        """Like `SnapshotSenders.measure_delivery`. One thread at a time may call this."""
        stream = self._stream
        if stream is None:  # this member is still computing the checksum
            self._checksum_s = self._host.now() - self._began_at
            return False, self._checksum_s
        before = self._measured
        self._measured = self._chunks + stream.delivered_frames
        return self._is_installing or self._measured > before, self._checksum_s + stream.unseen_s(CHUNK_BYTES)

    def request_again(self, term: int) -> None:
        self.is_outdated = self.is_outdated or term > self._message.term

    def run(self) -> InstallSnapshotReply:
        """Send the whole snapshot, and return the reply of the follower's Raft algorithm. Raises _TransferFailed,
        StorageError, MalformedMessage, DecodeError."""
        # `checksum_of` raises if this member's own file is damaged, before the follower could be blamed for that.
        outgoing = OutgoingSnapshot(self._message, self._reader, checksum_of(self._reader), self._identity)
        stream = self._stream = self._open(
            self.address,
            INSTALL_SNAPSHOT,
            self._events.put,
            self._events.put,
            connect_s=self._timeout.seconds,
            silence_s=self._timeout.seconds,
            tls=self._tls,
            responds_late=True,
        )
        stream.send(outgoing.first().SerializeToString())
        while outgoing.final_reply is None:
            self._is_installing = outgoing.acknowledged == self.size
            response = self._next_response(self._is_installing)
            if self.sent_bytes:  # the response to the first request is like a handshake
                self._chunks += 1
            for chunk in outgoing.on_reply(wire.InstallSnapshotReply.FromString(response)):
                stream.send(data := chunk.SerializeToString())
                self.sent_bytes += len(data)
        return outgoing.final_reply

    def _next_response(self, is_installing: bool) -> bytes:
        """Wait for the follower's next response. Raises _TransferFailed.

        The time for installing the snapshot says nothing about the link, so it does not lengthen the timeout.
        """
        began = time.monotonic()
        try:
            event = self._events.get(timeout=_INSTALL_TIMEOUT)
        except Empty:
            raise _TransferFailed(f"no response for {_INSTALL_TIMEOUT:g} s") from None
        now = time.monotonic()
        waited = 0.0 if is_installing else now - began
        if isinstance(event, RpcError):
            self._timeout.failed(waited, now)
            self.is_refused = event.code in REFUSALS
            self.is_lost = event.code is StatusCode.UNAVAILABLE
            raise _TransferFailed(event.details or event.code.name)
        self._timeout.replied(waited, now)
        if not self._host.leads(self._message.term):
            raise _TransferFailed(f"term {self._message.term} is over")
        return event

    def cancel(self, why: str) -> None:
        """End the transfer. Safe from any thread."""
        self._events.put(RpcError(StatusCode.CANCELLED, why))

    def close(self) -> None:
        """Close the stream and the file. Once the transfer's thread runs, only it may call this."""
        if self._stream is not None:
            self._stream.cancel()
        self._reader.close()
