"""Serves the calls of other members: those of Raft, CompareState, Identify and Introduce.

Each request of Raft is converted to a message for the algorithm, with a number. The algorithm's reply has the same
number, which identifies the call that waits for the reply.
"""

import itertools
import time
from collections import defaultdict
from collections.abc import Callable, Generator, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final, Literal, Protocol

from google.protobuf.message import Message

from raftkv.common.protocol.addresses import AddressError, check_address
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import AnyCall, fail_call
from raftkv.common.rpc.counting.calls import Calls
from raftkv.common.rpc.errors import RpcError, no_effect
from raftkv.common.rpc.loop import Loop
from raftkv.common.rpc.methods import BlockingStream, Methods, Run
from raftkv.common.rpc.transports import BUILTIN
from raftkv.core.raft.messages import AppendEntries, InstallSnapshotReply, Reply
from raftkv.core.raft.tracker.confirmation import Confirmation
from raftkv.core.replica.comparison import HashRequest
from raftkv.core.replica.inputs import Input, ReplicaCaller, SeemsStopped, Served
from raftkv.core.replica.replica import ReplicaStatus
from raftkv.server.peers.membership import NOT_A_MEMBER, Membership, MisdirectedRequest, sender_of
from raftkv.server.peers.transport import confirm_stream, control_stream
from raftkv.server.peers.transport.append_format import KnownLeader, decode_request
from raftkv.server.peers.transport.conversion import (
    MalformedMessage,
    WireReply,
    WireRequest,
    append_entries_from_wire,
    check_append_entries,
    encode_budget,
    encoded_identity,
    reply_to_wire,
    request_from_wire,
)
from raftkv.server.peers.transport.copy_check import Claim, CopyCheck
from raftkv.server.peers.transport.hash_exchange import hash_request_from_wire
from raftkv.server.peers.transport.old_peers import refuse_old_peer
from raftkv.server.peers.transport.probe import identify, seems_stopped
from raftkv.server.waiting import BlockingCaller, Slot, time_to_wait
from raftkv.wire import raft_pb2 as wire

type Settle = Callable[[AnyCall, type[Message], BaseException], None]
type Introduce = Callable[[wire.Introduction], wire.Introduction]
type Purpose = Literal["entries", "heartbeats", "snapshots"]

_LONGEST_WAIT_S: Final = 30.0
"""The longest wait for the algorithm's reply to a unary call. A sender that gave up earlier would have to repeat the
same work."""


class PeerCall(AnyCall, Protocol):
    """A call from a member, over either transport. This is a protocol because compiled code would reject grpcio's calls
    for a parameter of the type `Call`.
    """

    @property
    def is_member(self) -> bool: ...
    def peer(self) -> str: ...
    def move(self, loop: Loop) -> None: ...
    def widen_window(self) -> None: ...
    def cancel(self) -> None: ...


class PeerHost(Protocol):
    """The part of the node that this module uses. `services.host.Host` describes the methods without a docstring."""

    @property
    def membership(self) -> Membership: ...
    def status(self) -> ReplicaStatus: ...
    def confirmation(self) -> Confirmation: ...
    def submit(self, item: Input) -> None: ...
    def delegate(self, item: Input) -> None: ...
    def enqueue(self, item: Input) -> None: ...

    def note_admitted(self, request: WireRequest | wire.InstallSnapshotRequest) -> None:
        """Report a peer's request that is about to be submitted. It may be this member's first sign of its cluster."""

    def note_reachable(self, peer: int) -> None:
        """Report that a peer is running, so that a peer that has just started need not wait for the end of a back-off,
        or for the next heartbeat."""

    def note_ping(self, request: wire.RequestVoteRequest, is_admitted: bool) -> None:
        """Report a peer's ping. Even a refused ping tells a member without data that a cluster exists."""

    def note_misdirected(self, claimed_id: int, where: str, why: str) -> None:
        """Log the refusal of a peer's request. `claimed_id` is the sender's id according to the request, `where` its
        address."""


class CommitUser(Protocol):
    @property
    def wants_commits(self) -> bool:
        """Whether the leader should send this member every entry and commit index at once."""


class SnapshotTaker(Protocol):
    """The interface of snapshot/receiver.py, which this folder must not import."""

    def decode_offer(self, first: wire.InstallSnapshotRequest, me: int, number: int) -> Any: ...

    def receive(
        self, offer: Any, chunks: Iterator[wire.InstallSnapshotRequest], wait: Callable[[float], Reply | None], /
    ) -> Iterator[wire.InstallSnapshotReply]: ...


class PeerListener(Protocol):
    """The part of api/listener.py with which the methods are registered."""

    methods: Methods
    entries_loop: Loop

    def pool(self, name: str) -> Run: ...
    def count_transfers(self) -> Calls: ...


class PeerCalls:
    """Checks the requests of other members, and passes them to the algorithm. The methods that take a call may raise
    RpcError."""

    def __init__(
        self,
        host: PeerHost,
        server: CommitUser,
        timeout: float,
        receiver: SnapshotTaker,
        request_hash: Callable[[int, HashRequest, ReplicaCaller], None],
        needs_proof: Callable[[], bool],
        admit_member: Callable[[Any, int], None],
    ) -> None:
        """`timeout`: seconds that another member may be silent. `receiver` gets the snapshots of leaders.
        `request_hash` takes a peer's request for the hash of this member's state, and gives the caller a HashReply.
        `needs_proof` says whether only connections with a member's certificate get a response. `admit_member`
        gets a call and its sender's id, and raises RpcError if no member may call from that host."""
        self._server = server
        self._host = host
        self._admit_member = admit_member
        self._receiver = receiver
        self._request_hash = request_hash
        self.needs_proof = needs_proof
        self._waiting: dict[int, Callable[[Reply | None], None]] = {}
        """Number of the call -> function that takes the reply, or None if there will be none. Single operations on a
        dict are atomic."""
        self._numbers = itertools.count(1)
        self.received_bytes: defaultdict[int, int] = defaultdict(int)
        self.sent_bytes: defaultdict[int, int] = defaultdict(int)
        """Both counters are by the leader's id. `received_bytes` counts the leader's admitted entries, heartbeats and
        snapshots, and `sent_bytes` the replies to them."""
        self._copies = CopyCheck(self._identify, timeout, time.monotonic)
        self.budget = encode_budget(None)
        """The encoded `Budget` of this member's machine, which its replies report to the leader. Any thread may replace
        it."""
        offers = self._host.membership.transport == BUILTIN  # on grpcio, a response takes several thread switches
        self.ping_reply = wire.ControlReply(confirms_reads=offers).SerializeToString()
        self.is_stopping = False
        """Whether this node is about to stop, so that it must not take over the leadership."""

    def deliver(self, reply: Reply) -> None:
        """Respond to the call that this reply belongs to. Only the thread that holds the replica's lock calls this."""
        take = self._waiting.pop(reply.call, None)
        if take is not None:
            take(reply)

    def abandon(self, number: int) -> None:
        """End the call of a request that the algorithm will not get. A leader pairs the replies of a stream with its
        requests by their order, so a stream must not continue after a reply is missing."""
        take = self._waiting.pop(number, None)
        if take is not None:
            take(None)

    def respond(self, request: WireRequest, call: PeerCall) -> WireReply:
        """Respond to a unary call. Waits for the algorithm's reply."""
        slot = Slot[WireReply | RpcError]()
        number = self.submit(request, call, slot.respond)
        outcome = slot.wait(time_to_wait(call, _LONGEST_WAIT_S))
        if outcome is None:
            self._waiting.pop(number, None)
            raise RpcError(StatusCode.DEADLINE_EXCEEDED, "the node is too busy to respond")
        if isinstance(outcome, RpcError):
            raise outcome
        return outcome

    def submit(self, request: WireRequest, call: PeerCall, done: Callable[[WireReply | RpcError], None]) -> int:
        """Pass a request to the algorithm, without waiting. `done` gets the reply, or why the request is refused.
        Returns the number of the call."""
        number, message = self._admit(request, call, request_from_wire)
        if self.is_stopping and isinstance(request, wire.TimeoutNowRequest):
            raise RpcError(StatusCode.UNAVAILABLE, "the node is stopping")

        def pass_on(refusal: str) -> None:
            if refusal:
                done(self._misdirected(request, call, refusal))
            else:
                self._waiting[number] = lambda reply: done(_abandoned() if reply is None else self.to_wire(reply))
                self._host.delegate(message)

        if isinstance(request, wire.RequestVoteRequest) and request.address:
            self._copies.check(_claim_of(request), pass_on)
        else:
            pass_on("")
        return number

    def pinged(self, request: wire.RequestVoteRequest, call: PeerCall) -> None:
        """Handle a ping, and check the sender in advance, so that a later vote for it need not wait. The response tells
        the sender that it has reached the member that it meant."""
        self._require_member(call, self._known_sender(request.identity))
        try:
            self._host.membership.admit(request)
        except (MalformedMessage, MisdirectedRequest) as error:
            # Do not log this: the refusal of the sender's next request will be logged.
            self._host.note_ping(request, is_admitted=False)
            raise RpcError(StatusCode.FAILED_PRECONDITION, str(error)) from None
        self._host.note_ping(request, is_admitted=True)
        self._host.note_reachable(request.candidate_id)
        if request.address:
            with suppress(RpcError):
                self._copies.prepare(_claim_of(request))

    def confirm_reads(self, settle: Settle, call: PeerCall) -> confirm_stream.ConfirmReceiver:
        """Begin to serve a leader's ConfirmStream."""
        return confirm_stream.ConfirmReceiver(
            self._host, partial(self._admit_confirm_stream, call), partial(settle, call, wire.ConfirmRequest), call
        )

    def _admit_confirm_stream(self, call: PeerCall, first: wire.ConfirmRequest) -> None:
        """Check the first request of a ConfirmStream. Unlike `_admit`, this records nothing, since a ConfirmRequest
        does not prove that the leader works.
        """
        self._require_member(call)
        try:
            self._host.membership.admit(first)
        except (MalformedMessage, MisdirectedRequest) as error:
            raise RpcError(StatusCode.FAILED_PRECONDITION, str(error)) from None

    def compare_state(self, request: wire.CompareStateRequest, call: PeerCall) -> wire.CompareStateReply:
        """Respond with the hash of this member's state. The reply is empty if this member can't compare its state with
        the caller's."""
        self._require_member(call)
        admitted = hash_request_from_wire(request, self._host.membership)
        if admitted is not None:
            caller = BlockingCaller()
            self._request_hash(request.identity.sender, admitted, caller)
            if isinstance(outcome := caller.wait(time_to_wait(call, _LONGEST_WAIT_S)), Served):
                reply = outcome.value
                return wire.CompareStateReply(index=reply.index, hash=reply.hash, is_busy=reply.is_busy)
        return wire.CompareStateReply()

    def identify(self, request: wire.IdentifyRequest, call: PeerCall) -> wire.IdentifyReply:
        """Tell a voter which process listens here."""
        self._require_member(call)
        return wire.IdentifyReply(process=self._host.membership.process)

    def introduce(self, respond: Introduce, request: wire.Introduction, call: PeerCall) -> wire.Introduction:
        self._require_member(call)
        return respond(request)

    def admit_append(
        self, data: bytes, call: PeerCall, leader: KnownLeader | None
    ) -> tuple[AppendEntries, KnownLeader]:
        """Decode and check a request of a stream. Returns the request and its sender. Pass the sender as `leader` with
        the next request of the stream."""
        membership = self._host.membership
        if leader is not None and leader.membership is membership:
            request = decode_request(data, membership.me, next(self._numbers), leader)
            if request is not None:
                try:
                    return check_append_entries(request), leader
                except MalformedMessage as error:
                    raise _invalid(str(error)) from None
        message = wire.AppendEntriesRequest.FromString(data)
        identity = encoded_identity(message.identity)
        _, admitted = self._admit(message, call, append_entries_from_wire)
        return admitted, KnownLeader(admitted.sender, identity, admitted.incarnation, admitted.joined, membership)

    def append_entries(self, request: AppendEntries, take: Callable[[Reply | None], None], may_wait: bool) -> None:
        """Pass an admitted request to the algorithm. `take` gets the reply.

        `may_wait`: whether the calling thread may process the request, and so wait for the disk.
        """
        self._waiting[request.call] = take
        submit = self._host.enqueue if may_wait else self._host.delegate
        submit(request)

    def to_wire(self, reply: Reply) -> WireReply:
        assert not isinstance(reply, InstallSnapshotReply), "the receiver responds to these"
        membership = self._host.membership
        return reply_to_wire(
            reply,
            membership.incarnation,
            membership.directory_joined,
            self._server.wants_commits,
            int(time.time() * 1000),
            self.budget,
        )

    def check_leader(self, leader: int) -> None:
        """After a leader's stream has ended, check whether its process seems to have stopped, and if so tell the
        algorithm.
        """
        addresses = self._host.membership.all_addresses_of(leader)
        if not addresses or self._host.status().leader_id != leader:
            return
        if all(seems_stopped(address, is_former=address != addresses[0]) for address in addresses):
            self._host.submit(SeemsStopped(leader))

    def install_snapshot(
        self, first: wire.InstallSnapshotRequest, chunks: Iterator[wire.InstallSnapshotRequest], call: PeerCall
    ) -> Iterator[wire.InstallSnapshotReply]:
        """Receive a leader's snapshot, in the calling thread."""
        number, offer = self._admit(first, call, self._receiver.decode_offer)
        slot = Slot[Reply | None]()
        self._waiting[number] = slot.respond
        try:
            yield from self._receiver.receive(offer, chunks, slot.wait)
        finally:
            self._waiting.pop(number, None)

    def _admit[Decoded](
        self, request: Any, call: PeerCall, decode: Callable[[Any, int, int], Decoded]
    ) -> tuple[int, Decoded]:
        """Check the sender and the recipient of a request, and decode it with a new number."""
        self._require_member(call)
        number = next(self._numbers)
        membership = self._host.membership
        try:
            membership.admit(request)
            refuse_old_peer(request.identity)
            decoded = decode(request, membership.me, number)
            self._host.note_admitted(request)
            return number, decoded
        except MalformedMessage as error:
            raise _invalid(str(error)) from None
        except MisdirectedRequest as misdirected:
            raise self._misdirected(request, call, str(misdirected)) from None

    def _misdirected(self, request: Any, call: PeerCall, reason: str) -> RpcError:
        self._host.note_misdirected(sender_of(request), call.peer(), reason)
        return RpcError(StatusCode.FAILED_PRECONDITION, reason)

    def _require_member(self, call: PeerCall, sender: int = 0) -> None:
        if not call.is_member and self.needs_proof():
            raise no_effect(StatusCode.PERMISSION_DENIED, NOT_A_MEMBER)
        self._admit_member(call, sender)

    def _known_sender(self, identity: wire.Identity) -> int:
        """Return the sender's id if it is a member that knows this cluster, else 0. DOCTOR may advise trusting the
        sender's address, so a claimed id alone is not enough.
        """
        membership = self._host.membership
        if membership.cluster_id:
            is_of_cluster = identity.cluster_id == membership.cluster_id
        else:
            is_of_cluster = bool(membership.digest) and identity.members_digest == membership.digest
        return identity.sender if is_of_cluster and identity.sender in membership.addresses else 0

    def _identify(self, address: str, timeout: float, done: Callable[[bytes | None], None]) -> None:
        membership = self._host.membership
        identify(membership.tls, membership.transport, address, timeout, done)


def _invalid(details: str) -> RpcError:
    return RpcError(StatusCode.INVALID_ARGUMENT, details)


def _abandoned() -> RpcError:
    return RpcError(StatusCode.UNAVAILABLE, "this member has just learned which cluster it belongs to")


def _claim_of(request: wire.RequestVoteRequest) -> Claim:
    try:
        check_address(request.address)
    except AddressError as error:
        raise _invalid(str(error)) from None
    return Claim(request.candidate_id, request.address, request.process)


class PeerApi:
    """Registers the methods, and keeps only the latest stream of a peer for each purpose."""

    def __init__(self, peers: PeerCalls, listener: PeerListener, introduce: Introduce) -> None:
        self._peers = peers
        self._run = run = listener.pool("peer")
        self.settle = listener.methods.settle
        self.streams: dict[tuple[int, Purpose], PeerCall] = {}
        """(leader, purpose) -> the latest stream for it."""
        methods = listener.methods
        loop = listener.entries_loop
        # These small, urgent calls are registered without an event loop, so the thread that accepts connections reads
        # them.
        methods.unary("/RaftNode/AppendEntries", wire.AppendEntriesRequest, peers.respond, run)
        methods.unary("/RaftNode/RequestVote", wire.RequestVoteRequest, peers.respond, run)
        methods.unary("/RaftNode/TimeoutNow", wire.TimeoutNowRequest, peers.respond, run)
        methods.unary("/RaftNode/CompareState", wire.CompareStateRequest, peers.compare_state, run)
        methods.unary("/RaftNode/Identify", wire.IdentifyRequest, peers.identify, run)
        methods.unary("/RaftNode/Introduce", wire.Introduction, partial(peers.introduce, introduce), run)
        methods.bidirectional("/RaftNode/AppendEntriesStream", partial(AppendStream, self, peers, loop))
        methods.bidirectional(control_stream.METHOD, partial(ControlReceiver, self, peers))
        methods.bidirectional(confirm_stream.METHOD, partial(peers.confirm_reads, self.settle))
        install = listener.pool("install")
        transfers = listener.count_transfers()

        def begin(call: PeerCall) -> None:
            transfers.admit(call)
            call.widen_window()

        methods.streaming("/RaftNode/InstallSnapshot", wire.InstallSnapshotRequest, self._install, install, begin, loop)

    def close(self) -> None:
        """Forget the streams, so that their end does not start a check of their leader."""
        self.streams.clear()

    def _install(self, requests: BlockingStream, call: PeerCall) -> Generator[Message]:
        first = wire.InstallSnapshotRequest.FromString(next(requests, b""))

        def decode(data: bytes) -> wire.InstallSnapshotRequest:
            size = len(data)
            self._peers.received_bytes[first.leader_id] += size
            return wire.InstallSnapshotRequest.FromString(data)

        for number, reply in enumerate(self._peers.install_snapshot(first, map(decode, requests), call)):
            if number == 0:
                self.replace_stream(first.leader_id, "snapshots", call)
            yield reply

    def replace_stream(self, leader: int, purpose: Purpose, call: PeerCall) -> None:
        """End the earlier stream of a peer for the same purpose, which the peer no longer uses. Otherwise a thread
        might wait for its next message for ever. Called when the first request of the new stream has been accepted."""
        older = self.streams.get((leader, purpose))
        self.streams[leader, purpose] = call
        if older is not None:
            older.cancel()

    def appends_ended(self, leader: int, purpose: Purpose, call: PeerCall) -> None:
        """A stream of AppendEntries has ended. If the peer has not replaced it, check whether the peer's process has
        ended, too."""
        if self.streams.get((leader, purpose)) is call:
            self._run(partial(self._peers.check_leader, leader))


class ControlReceiver:
    """A member's stream of pings, requests for votes and TimeoutNow."""

    def __init__(self, api: PeerApi, peers: PeerCalls, call: PeerCall) -> None:
        self._api = api
        self._peers = peers
        self._call = call

    def received(self, data: bytes) -> None:
        try:
            request = wire.ControlRequest.FromString(data)
            kind = request.WhichOneof("request")
            if kind in ("vote", "timeout_now"):
                self._peers.submit(request.vote if kind == "vote" else request.timeout_now, self._call, self._respond)
            else:
                self._peers.pinged(request.ping, self._call)
                self._call.send(self._peers.ping_reply)
        except BaseException as error:
            self._api.settle(self._call, wire.ControlRequest, error)

    def closed(self) -> None:
        self._call.finish()

    def _respond(self, outcome: WireReply | RpcError) -> None:
        if isinstance(outcome, wire.RequestVoteReply):
            self._call.send(wire.ControlReply(vote=outcome).SerializeToString())
        elif isinstance(outcome, wire.TimeoutNowReply):
            self._call.send(wire.ControlReply(timeout_now=outcome).SerializeToString())
        elif isinstance(outcome, RpcError):
            fail_call(self._call, outcome)


class AppendStream:
    """One of a leader's two streams of AppendEntries: one is for entries, the other for heartbeats."""

    def __init__(self, api: PeerApi, peers: PeerCalls, entries_loop: Loop, call: PeerCall) -> None:
        """`entries_loop` reads the streams of entries. Its thread may wait for the disk."""
        self._api = api
        self._peers = peers
        self._call = call
        self._entries_loop = entries_loop
        self._leader: KnownLeader | None = None
        self._is_moved = False
        call.widen_window()

    def received(self, data: bytes) -> None:
        try:
            is_new = self._leader is None
            request, self._leader = self._peers.admit_append(data, self._call, self._leader)
            has_entries = bool(request.entries)
            size = len(data)
            self._peers.received_bytes[request.sender] += size
            # Only the thread that reads entries may process requests, and so wait for the disk. The thread that
            # reads heartbeats also reads the first request of every stream. If it waited, unread heartbeats could make
            # this member start a needless election.
            self._peers.append_entries(request, self._respond, may_wait=self._is_moved)
        except BaseException as error:
            self._api.settle(self._call, wire.AppendEntriesRequest, error)
        else:
            if is_new:
                if has_entries:
                    self._call.move(self._entries_loop)
                    self._is_moved = True
                purpose: Purpose = "entries" if has_entries else "heartbeats"
                self._api.replace_stream(request.sender, purpose, self._call)
                self._call.add_callback(partial(self._api.appends_ended, request.sender, purpose, self._call))

    def closed(self) -> None:
        self._call.finish()

    def _respond(self, reply: Reply | None) -> None:
        """Send the reply, or end the call if there is none. Called by the thread that holds the replica's lock, before
        it applies committed entries."""
        if reply is None:
            fail_call(self._call, _abandoned())
            return
        self._call.send(data := self._peers.to_wire(reply).SerializeToString())
        self._peers.sent_bytes[reply.recipient] += len(data)
