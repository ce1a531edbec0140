"""Simulated snapshot transfers between members.

A node uses threads and gRPC streams for this (`raftkv.server.peers.snapshot.sender`,
`raftkv.server.peers.snapshot.receiver`). Here events of the world do the same around the real `OutgoingSnapshot` and
`IncomingSnapshot`. A stream is a number, and its packets can be lost, duplicated, delayed and replayed, though gRPC
would prevent much of that. An end that hears nothing for long gives up, as a node does when a connection breaks.

The follower's disk operations pass boundaries, at which the process can crash, and rounds happen between them. A full
or failing disk ends the transfer, but not the process. Each transfer ends with one input for the sending member's
algorithm: the follower's response, or that it is unreachable.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from raftkv.core.raft.messages import InstallSnapshot, InstallSnapshotReply
from raftkv.core.replica.inputs import SnapshotReceived, Unreachable
from raftkv.core.state.snapshot_format import check, decode
from raftkv.core.storage.interface import SnapshotReader, StorageError
from raftkv.core.storage.snapshot_file import checksum_of
from raftkv.server.peers.snapshot.protocol import (
    IncomingSnapshot,
    Offer,
    OutgoingSnapshot,
    TransferAborted,
    arrived_to_wire,
    install_reply_to_wire,
    offer_from_wire,
)
from raftkv.server.peers.snapshot.sender import MAX_TRANSFERS
from raftkv.server.peers.transport.conversion import MalformedMessage
from raftkv.wire import raft_pb2 as wire
from tests.harness.simulation.world import Violation

if TYPE_CHECKING:
    from raftkv.core.storage import Storage
    from tests.harness.simulation.member import Member
    from tests.harness.simulation.plan import Plan

_TIMEOUT_STEPS = 4
"""Average time without a packet after which an end gives up, in units of the plan's step."""


@dataclass(frozen=True, slots=True)
class ToFollower:
    """A request on a stream."""

    stream: int
    request: wire.InstallSnapshotRequest

    def __str__(self) -> str:
        request = self.request
        if request.size:
            what = f"up to {request.last_index} of term {request.last_term}, {request.size} bytes, term {request.term}"
        else:
            what = f"{len(request.data)} bytes from {request.offset} on"
        return f"snapshot, stream {self.stream}: {what}"


@dataclass(frozen=True, slots=True)
class ToLeader:
    """A response on a stream; None: the stream is broken."""

    stream: int
    reply: wire.InstallSnapshotReply | None

    def __str__(self) -> str:
        reply = self.reply
        if reply is None:
            what = "broken off"
        elif reply.done:
            what = f"taken, has {reply.match_index}" if reply.success else f"refused, term {reply.term}"
        else:
            what = f"the first {reply.next_offset} bytes are here"
        return f"snapshot, stream {self.stream}: {what}"


SnapshotPacket = ToFollower | ToLeader


@dataclass(eq=False, slots=True)
class _Sending:
    """A transfer, at the leader."""

    peer: int
    stream: int
    term: int
    outgoing: OutgoingSnapshot
    reader: SnapshotReader
    has_begun: bool = False
    """The follower has said from which offset it needs the snapshot."""
    is_of_the_past: bool = False
    """Another transfer was requested in a later term."""


@dataclass(eq=False, slots=True)
class _Receiving:
    """A stream, at the follower."""

    source: str
    stream: int
    number: int
    """The stream's number in `IncomingSnapshot`."""
    offer: Offer
    is_complete: bool = False


class SnapshotStreams:
    """All streams of one process, at both ends."""

    def __init__(self, member: Member, storage: Storage, plan: Plan) -> None:
        self._member = member
        self._storage = storage
        self._step = plan.step
        self._pace = plan.save_pace
        """The average duration of a step of a thread, seconds."""
        self._next_install_s = 2 * _TIMEOUT_STEPS * plan.step if plan.has_slow_install else self._pace
        self._chunk_bytes = plan.chunk_bytes
        self._sending: dict[int, _Sending] = {}
        """By peer."""
        self._advanced: set[int] = set()
        """The peers whose transfers have advanced since the last call of `has_progress`, or were held up by something
        other than the link."""
        self._staging = IncomingSnapshot(partial(storage.begin_snapshot, at_disks_pace=True))
        self._receiving: dict[tuple[str, int], _Receiving] = {}
        """By (source, stream)."""
        self._asked: dict[int, tuple[str, int]] = {}
        """By call: the stream that gets the algorithm's response."""

    @property
    def is_receiving(self) -> bool:
        """Whether a part of a snapshot has arrived."""
        return bool(self._receiving)

    def receive(self, source: str, packet: SnapshotPacket) -> None:
        """A packet has arrived."""
        if isinstance(packet, ToLeader):
            sending = self._of(packet.stream)
            if sending is not None:
                self._on_response(sending, packet.reply)
        elif packet.request.size:
            self._open(source, packet)
        elif (source, packet.stream) in self._receiving:
            self._take(self._receiving[source, packet.stream], packet.request)

    # ---- the leader's end --------------------------------------------------------------------------------------------

    def send(self, message: InstallSnapshot) -> None:
        """Send a snapshot for the algorithm."""
        peer, member = message.recipient, self._member
        if peer in self._sending:
            self._sending[peer].is_of_the_past |= message.term > self._sending[peer].term
            return
        if len(self._sending) >= MAX_TRANSFERS:
            self._count("put off, as there are too many")
            self._advanced.add(peer)
            member.bring(Unreachable(peer))
            return
        assert member.replica is not None
        reader = member.replica.snapshots.open()
        if reader is None:
            self._count("put off, as the file is damaged")
            self._advanced.add(peer)
            member.bring(Unreachable(peer))
            return
        outgoing = OutgoingSnapshot(message, reader, checksum_of(reader), wire.Identity(), self._chunk_bytes)
        sending = self._sending[peer] = _Sending(peer, member.new_stream(), message.term, outgoing, reader)
        self._count("begun")
        member.post(f"n{peer}", ToFollower(sending.stream, outgoing.first()))
        self._watch(sending)

    def has_progress(self, peer: int) -> bool:
        """As `SnapshotSenders.measure_delivery` finds it."""
        sending = self._sending.get(peer)
        is_installing = sending is not None and sending.outgoing.acknowledged == sending.reader.size
        has_advanced = peer in self._advanced
        self._advanced.discard(peer)
        return has_advanced or is_installing

    def lost(self, packet: SnapshotPacket) -> None:
        """The connection of a packet's stream has failed, and the sender notices."""
        sending = self._of(packet.stream) if isinstance(packet, ToFollower) else None
        if sending is not None:
            self._give_up(sending, "broken off by the network")

    def _of(self, stream: int) -> _Sending | None:
        return next((sending for sending in self._sending.values() if sending.stream == stream), None)

    def _watch(self, sending: _Sending) -> None:
        """Give up if nothing arrives for a while."""
        before = (sending.has_begun, sending.outgoing.acknowledged)

        def look() -> None:
            if self._sending.get(sending.peer) is sending:
                if (sending.has_begun, sending.outgoing.acknowledged) == before:
                    self._give_up(sending, "given up, as nothing came")
                else:
                    self._watch(sending)

        self._member.later(_TIMEOUT_STEPS * self._step, look)

    def _on_response(self, sending: _Sending, reply: wire.InstallSnapshotReply | None) -> None:
        if reply is None or sending.has_begun:
            self._advanced.add(sending.peer)
        if reply is None or not self._member.leads(sending.term):
            self._give_up(sending, "given up, as the term was over" if reply else "broken off by the follower")
            return
        chunks: list[wire.InstallSnapshotRequest] | None = None
        with self._member.aside(), suppress(StorageError):
            chunks = list(sending.outgoing.on_reply(reply))
        if chunks is None:
            if self._member.is_up:
                self._give_up(sending, "given up, as the disk failed")
            return
        if not sending.has_begun and reply.next_offset and not reply.done:
            self._count("gone on with where another had stopped")
        sending.has_begun = True
        for chunk in chunks:
            self._member.post(f"n{sending.peer}", ToFollower(sending.stream, chunk))
        if sending.outgoing.final_reply is not None:
            self._end(sending, "answered")
            self._member.bring(sending.outgoing.final_reply)
            if sending.is_of_the_past:
                self._member.bring(Unreachable(sending.peer))

    def _give_up(self, sending: _Sending, why: str) -> None:
        self._end(sending, why)
        self._member.bring(Unreachable(sending.peer))

    def _end(self, sending: _Sending, how: str) -> None:
        del self._sending[sending.peer]
        sending.reader.close()
        self._count(how)

    # ---- the follower's end ------------------------------------------------------------------------------------------

    def _open(self, source: str, packet: ToFollower) -> None:
        with self._refusing(source, packet.stream):
            offer = offer_from_wire(packet.request, self._member.id, call=0)
            status, message = self._member.status(), offer.message
            if message.term < status.term or message.snapshot.last.index <= status.commit_index:
                self._count("not wanted")
                self._asked[self._member.bring_request(message)] = source, packet.stream
                return
            if any(each.is_complete for each in self._receiving.values()):
                self._count("begun while another was being installed")
            number, arrived = self._staging.open(offer)
            receiving = self._receiving[source, packet.stream] = _Receiving(source, packet.stream, number, offer)
            self._member.post(source, ToLeader(packet.stream, arrived_to_wire(status.term, arrived)))
            self._finish_if_complete(receiving)  # another stream may have brought all of it

    def _take(self, receiving: _Receiving, request: wire.InstallSnapshotRequest) -> None:
        if receiving.is_complete:
            return  # a chunk that was doubled
        with self._refusing(receiving.source, receiving.stream):
            arrived = self._staging.take(receiving.number, request)
            reply = arrived_to_wire(self._member.status().term, arrived)
            self._member.post(receiving.source, ToLeader(receiving.stream, reply))
            self._finish_if_complete(receiving)

    def _finish_if_complete(self, receiving: _Receiving) -> None:
        if self._staging.is_complete(receiving.number):
            receiving.is_complete = True
            self._member.later(self._next_install_s, lambda: self._finish(receiving))
            self._next_install_s = self._pace

    def _finish(self, receiving: _Receiving) -> None:
        """Hand the whole snapshot in, as `SnapshotReceiver` does."""
        message = receiving.offer.message
        self._receiving.pop((receiving.source, receiving.stream), None)
        with self._refusing(receiving.source, receiving.stream):
            writer = self._staging.finish(receiving.number)
            meta, state = decode(writer)
            if (machine := self._member.small_machine) is not None and machine.must_restart():
                state = check(writer)
            if meta != message.snapshot:
                raise Violation(f"{self._member.name} is sent {meta}, which is not {message.snapshot}")
            call = self._member.bring_request(message, lambda message: SnapshotReceived(message, writer, state))
            self._asked[call] = receiving.source, receiving.stream

    def committed(self, index: int) -> None:
        """The member has committed everything up to this index."""
        if 0 < self._staging.last_index <= index:
            self._member.later(self._pace, lambda: self._discard_up_to(index))

    def _discard_up_to(self, index: int) -> None:
        if 0 < self._staging.last_index <= index:
            self._count("thrown away, as it had become superfluous")
            with self._member.aside():
                self._staging.discard_up_to(index)

    @contextmanager
    def _refusing(self, source: str, stream: int) -> Iterator[None]:
        """Break the stream if it or this member's disk fails."""
        why = ""
        with self._member.aside():
            try:
                yield
            except TransferAborted:
                why = "refused, as the chunks do not follow each other"
            except MalformedMessage as error:
                raise Violation(f"{self._member.name} finds that a snapshot is damaged: {error}") from None
            except StorageError:
                why = "refused, as the disk failed"
        if why and self._member.is_up:
            self._count(why)
            self._receiving.pop((source, stream), None)
            self._member.post(source, ToLeader(stream, None))

    def respond(self, reply: InstallSnapshotReply) -> tuple[str, ToLeader]:
        """The algorithm's reply: the target and the packet."""
        source, stream = self._asked.pop(reply.call)
        return source, ToLeader(stream, install_reply_to_wire(reply, reply.incarnation))

    def _count(self, what: str) -> None:
        self._member.count("snapshots sent", what)
