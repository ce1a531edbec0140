"""The two ends of a snapshot transfer (Raft paper, section 7, figure 13), without threads or a network.

`OutgoingSnapshot` decides what the leader sends next. `IncomingSnapshot` stores what the follower has received.

    leader                                              follower
    first: leader, term, which snapshot      ----->     is it needed? how much of it has arrived before?
                                             <-----     the offset from which it is needed
    chunks, at most WINDOW pending           ----->     checked, and appended to a file
                                             <-----     the offset up to which it has arrived
    ...
                                             <-----     the Raft algorithm's reply, once the file is checked and synced

If the follower does not need the snapshot, it sends the algorithm's reply at once.

An interrupted transfer leaves a partial file. The next stream with the same snapshot continues it, even from another
leader. A stream with another snapshot begins a new file. Two snapshots are the same if they end at the same entry and
have the same size and checksum. Once a new stream has begun, chunks of the older one are refused.
"""

import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from raftkv.common.protocol.checksum import crc32c
from raftkv.core.raft.configuration import MalformedConfiguration, decode_configuration
from raftkv.core.raft.messages import InstallSnapshot, InstallSnapshotReply
from raftkv.core.raft.types import LogPosition, SnapshotMeta
from raftkv.core.storage.interface import SnapshotReader, SnapshotWriter
from raftkv.server.peers.transport.conversion import MalformedMessage, require_possible
from raftkv.wire import raft_pb2 as wire

CHUNK_BYTES: Final = 256 << 10
WINDOW: Final = 32
"""The highest number of unacknowledged chunks. This limits the memory that a transfer needs on both sides, and its rate
to 8 MiB in a round trip."""


class TransferAborted(Exception):
    """This stream can't continue. The leader may continue the transfer with another stream."""


# ---- the leader's end ------------------------------------------------------------------------------------------------


class OutgoingSnapshot:
    def __init__(
        self,
        message: InstallSnapshot,
        reader: SnapshotReader,
        checksum: int,
        identity: wire.Identity,
        chunk_bytes: int = CHUNK_BYTES,
        window: int = WINDOW,
    ) -> None:
        """`reader` reads the snapshot that `message` names; `checksum` is its CRC32C."""
        self._message = message
        self._reader = reader
        self._checksum = checksum
        self._identity = identity
        self._chunk_bytes = chunk_bytes
        self._window = window
        self._has_begun = False
        self._sent = 0
        """The offset of the next chunk."""
        self.acknowledged = 0
        """The follower has the snapshot up to this offset."""
        self.final_reply: InstallSnapshotReply | None = None
        """The reply of the follower's algorithm, which ends the stream."""

    def first(self) -> wire.InstallSnapshotRequest:
        """The first request. `on_reply` returns the chunks that follow it."""
        message = self._message
        snapshot = self._message.snapshot
        return wire.InstallSnapshotRequest(
            term=message.term,
            leader_id=message.sender,
            last_index=snapshot.last.index,
            last_term=snapshot.last.term,
            time_ms=snapshot.time_ms,
            configuration=snapshot.configuration,
            size=self._reader.size,
            checksum=self._checksum,
            identity=self._identity,
        )

    def on_reply(self, reply: wire.InstallSnapshotReply) -> list[wire.InstallSnapshotRequest]:
        """Process a response, and return the chunks to send next, in order. Raises MalformedMessage, StorageError."""
        if reply.done:
            self.final_reply = install_reply_from_wire(reply, self._message)
            return []
        limit = self._sent if self._has_begun else self._reader.size
        if reply.next_offset > limit:
            raise MalformedMessage(f"the node claims to have {reply.next_offset} bytes of {limit}")
        if not self._has_begun:
            self._has_begun = True
            self._sent = reply.next_offset
        self.acknowledged = max(self.acknowledged, reply.next_offset)
        chunks = []
        while self._sent < min(self._reader.size, self.acknowledged + self._window * self._chunk_bytes):
            chunks.append(self._next_chunk())
        return chunks

    def _next_chunk(self) -> wire.InstallSnapshotRequest:
        data = self._reader.read(self._sent, self._chunk_bytes)
        offset = self._sent
        self._sent += len(data)
        return wire.InstallSnapshotRequest(offset=offset, data=data, data_checksum=crc32c(data))


# ---- the follower's end ----------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Offer:
    """The first request of a stream."""

    message: InstallSnapshot
    """The message that the algorithm gets once the whole snapshot has arrived."""
    size: int
    checksum: int

    @property
    def snapshot_id(self) -> tuple[LogPosition, int, int]:
        """Two offers have the same id only if their snapshots have the same bytes."""
        return self.message.snapshot.last, self.size, self.checksum


def offer_from_wire(request: wire.InstallSnapshotRequest, me: int, call: int) -> Offer:
    """Decode the first request of a stream. `call` identifies the call; the algorithm's reply will have the same
    number. Raises MalformedMessage."""
    require_possible(request.term, request.last_index, request.size, request.time_ms)
    if not 0 < request.last_term <= request.term or not request.last_index:
        raise MalformedMessage(
            f"a leader of term {request.term} can't have a snapshot up to entry {request.last_index} of term "
            f"{request.last_term}"
        )
    if not request.size:
        raise MalformedMessage("the size of the snapshot is 0")
    if request.configuration:
        try:
            decode_configuration(request.configuration)
        except MalformedConfiguration as error:
            raise MalformedMessage(f"a configuration that can't be read: {error}") from None
    last = LogPosition(request.last_term, request.last_index)
    snapshot = SnapshotMeta(last, request.time_ms, request.configuration)
    message = InstallSnapshot(request.leader_id, me, request.term, snapshot, call=call)
    return Offer(message, request.size, request.checksum)


class IncomingSnapshot:
    """The part of a snapshot that has arrived here; one snapshot at a time. Safe from any thread."""

    def __init__(self, begin: Callable[[], SnapshotWriter]) -> None:
        """`begin` creates the file (`LogStorage.begin_snapshot`)."""
        self._begin = begin
        self._lock = threading.Lock()
        self._stream = 0
        """The number of the stream that may write to the file."""
        self._offer: Offer | None = None
        self._writer: SnapshotWriter | None = None

    def open(self, offer: Offer) -> tuple[int, int]:
        """Begin a stream. Returns its number, and the offset from which the snapshot is needed. Raises StorageError."""
        with self._lock:
            self._stream += 1
            if self._writer is None or self._offer is None or self._offer.snapshot_id != offer.snapshot_id:
                self._discard()
                self._writer = self._begin()
            self._offer = offer
            return self._stream, self._writer.size

    def take(self, stream: int, request: wire.InstallSnapshotRequest) -> int:
        """Append a chunk. Returns the offset up to which the snapshot has arrived.

        Raises TransferAborted if a newer stream has taken over, if the file was discarded, or if a chunk before this
        one is missing. Raises MalformedMessage if the chunk is damaged. Raises StorageError if it can't be written;
        then the file is discarded.
        """
        data = request.data
        end = request.offset + len(request.data)
        with self._lock:
            writer, offer = self._require(stream)
            if end <= writer.size:
                return writer.size  # it has arrived already
            if request.offset != writer.size:
                raise TransferAborted(f"a chunk begins at {request.offset} instead of {writer.size}")
            if end > offer.size or crc32c(data) != request.data_checksum:
                raise MalformedMessage(f"the chunk at {request.offset} is damaged")
            try:
                writer.write(data)
            except BaseException:
                self._discard()
                raise
            return writer.size

    def is_complete(self, stream: int) -> bool:
        """Whether the whole snapshot has arrived. Raises TransferAborted if a newer stream has taken over, or if the
        file was discarded."""
        with self._lock:
            writer, offer = self._require(stream)
            return writer.size == offer.size

    def finish(self, stream: int) -> SnapshotWriter:
        """Make the complete snapshot durable, and return its file. Raises TransferAborted like `is_complete`. If the
        checksum is wrong (MalformedMessage) or the disk fails (StorageError), the file is discarded."""
        with self._lock:
            writer, offer = self._require(stream)
            if writer.checksum != offer.checksum:
                self._discard()
                raise MalformedMessage("what has arrived is not the snapshot that was offered")
            self._writer = self._offer = None
        try:
            writer.finish()
        except BaseException:
            writer.discard()
            raise
        return writer

    @property
    def last_index(self) -> int:
        """The last entry of the snapshot that is arriving; 0: there is none."""
        offer = self._offer  # read once: another thread may reset it
        return 0 if offer is None else offer.message.snapshot.last.index

    def discard_up_to(self, index: int) -> None:
        """Discard a partial snapshot that ends at this entry or earlier. This member has these entries by now, so no
        leader needs to send the rest."""
        with self._lock:
            if self._offer is not None and self._offer.message.snapshot.last.index <= index:
                self._discard()

    def close(self) -> None:
        """Discard a partial snapshot, and refuse the chunks of its stream."""
        with self._lock:
            self._stream += 1
            self._discard()

    def _require(self, stream: int) -> tuple[SnapshotWriter, Offer]:
        if stream != self._stream or self._writer is None or self._offer is None:
            raise TransferAborted("a newer stream has taken over, or the file was discarded")
        return self._writer, self._offer

    def _discard(self) -> None:
        writer = self._writer
        self._writer = None
        self._offer = None
        if writer is not None:
            writer.discard()


# ---- responses -------------------------------------------------------------------------------------------------------


def arrived_to_wire(term: int, next_offset: int) -> wire.InstallSnapshotReply:
    """Encode a response that is not the last one."""
    return wire.InstallSnapshotReply(term=term, next_offset=next_offset)


def install_reply_to_wire(
    reply: InstallSnapshotReply, incarnation: bytes = b"", joined: int = 0
) -> wire.InstallSnapshotReply:
    """Encode the last response, which is the algorithm's reply."""
    return wire.InstallSnapshotReply(
        term=reply.term,
        success=reply.success,
        match_index=reply.match_index,
        done=True,
        incarnation=incarnation,
        joined=joined,
    )


def install_reply_from_wire(reply: wire.InstallSnapshotReply, request: InstallSnapshot) -> InstallSnapshotReply:
    """Decode the last response to a stream that began with `request`. Raises MalformedMessage."""
    require_possible(reply.term, reply.match_index)
    return InstallSnapshotReply(
        request.recipient,
        request.sender,
        reply.term,
        reply.success,
        reply.match_index,
        incarnation=reply.incarnation,
        joined=reply.joined,
        sent_in_round=request.sent_in_round,
    )
