"""Receives a snapshot from the leader (the follower's side of InstallSnapshot).

The thread of the call writes the chunks to a file (`IncomingSnapshot`, protocol.py), acknowledges each, and
decodes the whole file. It does this without the replica's lock, under which the algorithm runs, so this member still
responds to heartbeats. Then it passes the leader's message to the Raft algorithm. If the algorithm still needs the
snapshot, the replica installs the file and the decoded state in one step.

If the memory can't hold two states, the thread only checks the file. The replica then installs the file, and the
process restarts to load it, before it has acknowledged the snapshot.

An interrupted transfer, a damaged file or a full disk is noticed before the installation, so it does not stop the node.
"""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final, Protocol

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.core.raft.messages import InstallSnapshot, InstallSnapshotReply, Reply
from raftkv.core.raft.types import SnapshotMeta
from raftkv.core.replica.inputs import Input, SnapshotReceived
from raftkv.core.replica.replica import ReplicaStatus
from raftkv.core.replica.saving import MOST_COUNTED_PER_BYTE, counted_size
from raftkv.core.replica.snapshots import Snapshots
from raftkv.core.state.machine import FrozenState
from raftkv.core.state.snapshot_format import Contents, check, decode
from raftkv.core.storage.interface import SnapshotContent, SnapshotWriter, StorageError
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.snapshot.protocol import (
    IncomingSnapshot,
    Offer,
    TransferAborted,
    arrived_to_wire,
    install_reply_to_wire,
    offer_from_wire,
)
from raftkv.server.peers.transport.conversion import MalformedMessage
from raftkv.wire import raft_pb2 as wire

_INSTALL_TIMEOUT: Final = 60.0
"""Seconds that the replica may take to install a snapshot that is durable."""
_SPACE_TIMEOUT: Final = 4.0
"""Seconds for which an offer waits for disk space. The leader waits a little longer, and then tries again."""
_SPACE_POLL: Final = 0.05


class ReceiverHost(Protocol):
    """The part of the node that this module uses."""

    @property
    def membership(self) -> Membership: ...

    def submit(self, item: Input) -> None: ...

    def status(self) -> ReplicaStatus: ...


class SnapshotReceiver:
    def __init__(
        self,
        host: ReceiverHost,
        incoming: IncomingSnapshot,
        note: Callable[[str], None],
        own: Snapshots | None = None,
        can_restart: bool = False,
    ) -> None:
        """`own` are this member's own snapshots, which share the memory and the disk. `can_restart`: the process starts
        itself again after `MustRestart`."""
        self._own = own
        self._can_restart = can_restart
        self._host = host
        self._incoming = incoming
        self._note = note
        self._closed = False

    @property
    def has_snapshot(self) -> bool:
        """Whether a snapshot is arriving, or a part of one waits for the rest."""
        return self._incoming.last_index > 0

    def committed(self, index: int, run_in_background: Callable[[Callable[[], None]], object]) -> None:
        """This member has every entry up to `index`, so discard a partial snapshot that ends there or earlier.
        `run_in_background` does this, because it may take some time, and the caller holds the replica's lock."""
        if 0 < self._incoming.last_index <= index:
            run_in_background(lambda: self._incoming.discard_up_to(index))

    def close(self) -> None:
        """Discard a partial snapshot, and stop decoding complete ones."""
        self._closed = True
        self._incoming.close()

    def decode_offer(self, first: wire.InstallSnapshotRequest, me: int, number: int) -> Offer:
        return offer_from_wire(first, me, number)

    def receive(
        self, offer: Offer, chunks: Iterator[wire.InstallSnapshotRequest], wait: Callable[[float], Reply | None]
    ) -> Iterator[wire.InstallSnapshotReply]:
        """Respond to a stream whose first request is `offer`. `wait` waits up to a number of seconds for the
        algorithm's reply to `offer.message`. Raises RpcError."""
        status = self._host.status()
        if offer.message.term < status.term or offer.message.snapshot.last.index <= status.commit_index:
            # The algorithm does not need the snapshot, but it has to reply.
            self._host.submit(offer.message)
            yield self._final(wait(_INSTALL_TIMEOUT))
            return
        try:
            self._make_space(offer.size)
            stream, arrived = self._incoming.open(offer)
            if not arrived:
                self._note(f"gets a snapshot of {offer.size:,} bytes from node {offer.message.sender}")
            yield arrived_to_wire(status.term, arrived)
            while not self._incoming.is_complete(stream):
                chunk = next(chunks, None)
                if chunk is None:
                    raise RpcError(StatusCode.CANCELLED, "the stream ends before the snapshot does")
                yield arrived_to_wire(status.term, self._incoming.take(stream, chunk))
            self._host.submit(self._finish(stream, offer.message))
            yield self._final(wait(_INSTALL_TIMEOUT))
        except TransferAborted as aborted:
            raise RpcError(StatusCode.ABORTED, str(aborted)) from None
        except MalformedMessage as malformed:
            raise RpcError(StatusCode.DATA_LOSS, str(malformed)) from None
        except StorageError as error:
            self._note(f"can't take in a snapshot: {error}")
            raise RpcError(StatusCode.RESOURCE_EXHAUSTED, str(error)) from None
        finally:
            if self._own is not None:
                self._own.headroom.incoming_bytes = 0

    def _make_space(self, size: int) -> None:
        """Wait while this member's own save is freeing the disk space that the leader's snapshot needs.

        If the snapshot did not fit, the leader would wait for a minute before its next attempt. Raises TransferAborted.
        """
        if self._own is None:
            return
        self._own.headroom.incoming_bytes = size
        deadline = time.monotonic() + _SPACE_TIMEOUT
        while self._own.is_making_space:
            if self._closed or time.monotonic() > deadline:
                raise TransferAborted("its disk has no space for it until its own save has ended")
            time.sleep(_SPACE_POLL)

    def _must_restart_for(self, size: int) -> bool:
        return self._can_restart and self._own is not None and self._own.headroom.must_restart_for(size)

    def _finish(self, stream: int, message: InstallSnapshot) -> SnapshotReceived:
        writer = self._incoming.finish(stream)
        try:
            meta, state = self._read(_StoppableReader(writer, lambda: self._closed))
            if meta != message.snapshot:
                raise StorageError(f"{writer.name}: holds the state after {meta.last}, not {message.snapshot.last}")
        except BaseException:
            writer.discard()
            raise
        return SnapshotReceived(message, writer, state)

    def _read(self, file: SnapshotContent) -> tuple[SnapshotMeta, FrozenState | Contents]:
        # Measure the state first only if it might not fit into memory, since that takes a second read of the file.
        if self._must_restart_for(MOST_COUNTED_PER_BYTE * file.size):
            contents = check(file)
            if self._must_restart_for(counted_size(contents)):
                return contents.meta, contents
        return decode(file)

    def _final(self, reply: Reply | None) -> wire.InstallSnapshotReply:
        if not isinstance(reply, InstallSnapshotReply):
            raise RpcError(StatusCode.DEADLINE_EXCEEDED, "the node is too busy to respond")
        membership = self._host.membership
        return install_reply_to_wire(reply, membership.incarnation, membership.directory_joined)


@dataclass(slots=True)
class _StoppableReader:
    """Ends the decoding of a snapshot when the node stops, since the decoding may take seconds."""

    reader: SnapshotWriter
    is_stopping: Callable[[], bool]

    @property
    def name(self) -> str:
        return self.reader.name

    @property
    def size(self) -> int:
        return self.reader.size

    def read(self, offset: int, length: int) -> bytes:
        if self.is_stopping():
            raise TransferAborted("the node is stopping")
        return self.reader.read(offset, length)
