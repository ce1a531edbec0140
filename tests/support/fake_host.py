"""A server on a fake node, and a client that knows only the first three fields of ServeClient."""

import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from types import SimpleNamespace
from typing import Any, NamedTuple

import grpc

from raftkv.common.protocol.operations import Operation, Result
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.counting.calls import Calls
from raftkv.common.rpc.headers import RequestHeaders
from raftkv.common.rpc.methods import Methods
from raftkv.common.rpc.sockets.accounts import MEMBERS, Account
from raftkv.common.system.threads import failures_to
from raftkv.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    RequestVote,
    RequestVoteReply,
    TimeoutNowReply,
)
from raftkv.core.raft.tracker.confirmation import Confirmation
from raftkv.core.raft.types import Configuration, Entry
from raftkv.core.replica.inputs import Applied, Input, NotLeader, Query, Served, SnapshotReceived, Write
from raftkv.core.replica.replica import ReplicaStatus
from raftkv.core.state.hooks import Hooks
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.store import Found
from raftkv.server.api.authenticator import Authenticator
from raftkv.server.api.listener import Listener, ListenerLimits, new_sockets
from raftkv.server.api.native.context import ClientContext
from raftkv.server.api.native.service import NativeApi
from raftkv.server.api.pools import Pools
from raftkv.server.api.standard.health import register_health
from raftkv.server.api.standard.reflection import register_reflection
from raftkv.server.config import NodeConfig
from raftkv.server.node.settings import service_limits
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.snapshot.protocol import IncomingSnapshot
from raftkv.server.peers.snapshot.receiver import SnapshotReceiver
from raftkv.server.peers.transport.conversion import Request
from raftkv.server.peers.transport.receiver import PeerApi, PeerCalls
from raftkv.server.services.admission.limits import ServiceLimits
from raftkv.server.services.auth.callers import Callers
from raftkv.server.services.server import Server
from raftkv.wire import raft_pb2 as wire
from tests.support.memory_storage import MemoryStorage

LIMITS = replace(
    service_limits(NodeConfig()),
    default_state_bytes=0,  # a limit that a test sets is an explicit one
    share_per_address=1.0,
    max_key_bytes=10,
    max_value_bytes=20,
    max_batch_bytes=200,
    max_batch_operations=6,
    max_waiting_bytes=1100,
    max_unsent_bytes=64 << 20,
    call_timeout=5.0,
)

UNCHECKED = Callers(StateMachine(), str).unchecked
"""A caller while authentication is off."""


def offline_listener(note_bug: Callable[[BaseException], None], run: Callable[[Callable[[], None]], None]) -> Any:
    """Stands for a Listener without sockets, threads and limits. `run` gets the work of its pools."""
    calls = Calls(1 << 30, "")
    return SimpleNamespace(
        **dict.fromkeys(("calls", "long_calls", "logins", "statuses"), calls),
        **{"methods": Methods(note_bug), "client_loop": None, "has_tls": False, "run_in_background": run},
        streams=SimpleNamespace(admit=lambda call: None),
        pool=lambda name: run,
        count_transfers=lambda: calls,
        await_first_response=lambda call: lambda: None,
    )


SERVER_LIMITS = {"client_threads": 4, "max_waiting_calls": 100, "max_streams": 10, "max_message_bytes": 1 << 20}
SERVER_LIMITS["max_connections_per_address"] = 5000


class FakeHost:
    """A node that leads a cluster of three without an algorithm: it applies each write at once."""

    def __init__(self) -> None:
        self.membership = Membership(1, {1: "one:1", 2: "two:2", 3: "three:3"}, b"c" * 16)
        self.machine = StateMachine()
        self.submitted: list[Input] = []
        self._queued: dict[int, deque[Input]] = {}
        self.delegated: list[Input] = []
        """Inputs for another thread; they are in `submitted` too."""
        self.leader_id = 1
        self.term = 1
        self.has_lease = False
        self.founding = SimpleNamespace(missing_founders=())
        self.etcd_api_enabled = False
        self.guesses_space = True
        self.submit_instead: Callable[[Input], None] | None = None
        self.misdirected: list[tuple[int, str, str]] = []
        self.peer_calls: PeerCalls | None = None
        self._replica_lock = threading.Lock()
        """Several threads may write."""

    member_id = cluster_id = 1

    def supports(self, version: int) -> bool | None:
        return True

    @property
    def is_leader(self) -> bool:
        return self.leader_id == 1

    @property
    def revision(self) -> int:
        return self.machine.revision

    @property
    def state(self) -> StateMachine:
        return self.machine

    def submit(self, item: Input) -> None:
        self.submitted.append(item)
        if self.submit_instead is not None:
            self.submit_instead(item)
        elif isinstance(item, Write):
            item.caller.respond(Applied(self.apply(item)) if item.caller.is_waiting() else NotLeader(1))
        elif isinstance(item, Query):
            item.caller.respond(Served(item.read(self.machine)))
        elif isinstance(item, Request | InstallSnapshot):
            self.reply(item)
        elif isinstance(item, SnapshotReceived):
            self.reply(item.message)

    def submit_together(self, work):
        work()

    def delegate(self, item: Input) -> None:
        self.delegated.append(item)
        self.submit(item)

    def enqueue(self, item: Input) -> None:
        items = self._queued.get(threading.get_ident())
        self.submit(item) if items is None else items.append(item)

    def is_batching(self) -> bool:
        return False

    def run_queued(self) -> None:
        """As at a node, an event loop's inputs are processed after its reading, and not inside the handler."""
        items = self._queued.setdefault(threading.get_ident(), deque())
        while items:
            self.submit(items.popleft())

    def apply(self, write: Write) -> list[Result]:
        proposal = write.proposal
        with self._replica_lock:
            return self.machine.apply(Entry(self.machine.applied_index + 1, 1, proposal.kind, proposal.payload))

    def reply(self, message: Request | InstallSnapshot) -> None:
        assert self.peer_calls is not None
        if isinstance(message, InstallSnapshot):
            success, last = message.term >= self.term, message.snapshot.last.index
            self.peer_calls.deliver(
                InstallSnapshotReply(1, message.sender, self.term, success, last, call=message.call)
            )
        elif isinstance(message, AppendEntries):
            self.peer_calls.deliver(AppendEntriesReply(1, message.sender, 1, True, message.round, call=message.call))
        elif not isinstance(message, RequestVote):
            self.peer_calls.deliver(TimeoutNowReply(1, message.sender, 2, True, call=message.call))
        else:
            self.peer_calls.deliver(RequestVoteReply(1, message.sender, 1, True, call=message.call))

    serving_term = 0

    def confirm(self, confirmed):
        return False

    def confirmation(self):
        return Confirmation(self.term, b"")

    def read_without_lock(self, keys: Sequence[bytes], confirmed_in=0) -> Found | None:
        return self.machine.find_each(keys) if self.has_lease else None

    def read_with_revision(self, key, confirmed_in=0):
        found = self.read_without_lock([key])
        return found and (found.records[0], self.machine.revision)

    def status(self) -> ReplicaStatus:
        voters = Configuration(frozenset(self.membership.addresses))
        return ReplicaStatus("leader", self.term, self.leader_id, 1, 1, 1, serving=True, configuration=voters)

    @property
    def monitor(self) -> FakeHost:
        return self

    def describe_disk(self) -> wire.DiskStatus:
        return wire.DiskStatus()

    def refuses_writes(self) -> bool:
        return False

    def note_backup(self) -> None:
        pass

    def database_bytes(self) -> int:
        return self.machine.state_bytes

    def lacks_space_for(self, operation: Operation) -> bool:
        return self.guesses_space and not self.machine.has_space_for(operation)

    def note_admitted(self, request: object) -> None:
        pass

    def note_reachable(self, peer: int) -> None:
        pass

    def note_ping(self, request: object, is_admitted: bool) -> None:
        pass

    def note_misdirected(self, claimed_id: int, where: str, why: str) -> None:
        self.misdirected.append((claimed_id, where, why))

    @property
    def writes(self) -> list[Write]:
        return [item for item in self.submitted if isinstance(item, Write)]


@dataclass
class FakeNode:
    """A fake host with a real server."""

    host: FakeHost
    native: NativeApi
    clients: ClientContext
    peers: PeerApi
    peer_calls: PeerCalls
    server: Listener
    channel: grpc.Channel
    bugs: list[BaseException]
    address: str
    receiver: SnapshotReceiver
    storage: MemoryStorage
    """Stores the snapshots that are received."""
    notes: list[str]

    def call(self, method: str, request: Any, reply_type: Any, timeout: float | None = 10.0) -> Any:
        return self.begin(method, request, reply_type, timeout).result()

    def begin(self, method: str, request: Any, reply_type: Any, timeout: float | None = 10.0) -> Any:
        """Begin a call: its future."""
        multi: Any = self.channel.unary_unary(
            f"/RaftNode/{method}", lambda message: message.SerializeToString(), reply_type.FromString
        )
        return multi.future(request, timeout=timeout)

    def serve(self, timeout: float | None = 10.0, **fields: Any) -> wire.ServeClientReply:
        reply: wire.ServeClientReply = self.call(
            "ServeClient", wire.ServeClientRequest(**fields), wire.ServeClientReply, timeout
        )
        return reply

    def refusal(self, timeout: float | None = 10.0, **fields: Any) -> tuple[grpc.StatusCode, str]:
        """The status and details of a call that must fail."""
        error = self.begin("ServeClient", wire.ServeClientRequest(**fields), wire.ServeClientReply, timeout).exception()
        assert error is not None, "the call has succeeded"
        return error.code(), error.details()

    @contextmanager
    def another_client(self) -> Iterator[FakeNode]:
        """The same node by another connection: one has no more calls under way than the node takes."""
        with grpc.insecure_channel(self.address, options=[("grpc.use_local_subchannel_pool", 1)]) as channel:
            yield replace(self, channel=channel)

    def count_calls(self) -> int:
        """All calls and streams that are not over."""
        return sum(len(connection.http2.streams) for connection in [*self.server._rpc._connections])


class FakeCall:
    """Stands for rpc.server.Call without a network."""

    def __init__(self, account: Account = MEMBERS) -> None:
        self.account = account
        self.held = 0
        self.request = RequestHeaders("", None, "identity", {})
        """Bytes of requests for which the client gets no new capacity."""
        self.is_over = False
        self.is_ending = False
        self.has_ended_well = False
        self._unsent: deque[tuple[bytes, Callable[[], None]]] = deque()
        self._callbacks: list[Callable[[], None]] = []

    @property
    def unsent(self) -> list[bytes]:
        """Responses that are not sent."""
        return [data for data, _ in self._unsent]

    def widen_window(self) -> None:
        """It has no window."""

    def send_one(self) -> bytes:
        data, sent = self._unsent.popleft()
        sent()
        return data

    def add_callback(self, callback: Callable[[], None]) -> bool:
        if not self.is_over:
            self._callbacks.append(callback)
        return not self.is_over

    def takes(self, size: int) -> bool:
        return False

    def send(self, data: bytes, sent: Callable[[], None]) -> None:
        if not self.is_over:
            self._unsent.append((data, sent))

    def finish(self, code: StatusCode = StatusCode.OK, details: str = "", had_no_effect: bool = False) -> None:
        assert not self._unsent
        assert not self.is_over
        self.has_ended_well = code is StatusCode.OK
        self.cancel()

    def cancel(self) -> None:
        if not self.is_over:
            self.is_over = True
            self._unsent.clear()
            for callback in self._callbacks:
                callback()

    def attempt(self, work: Callable[[], None]) -> None:
        work()

    def hold(self, size: int) -> None:
        self.held += size

    def release(self, size: int) -> None:
        self.held -= size


@contextmanager
def fake_node(
    limits: ServiceLimits = LIMITS,
    **server_limits: int,
) -> Iterator[FakeNode]:
    host, bugs, storage, notes = FakeHost(), list[BaseException](), MemoryStorage(), list[str]()
    listening = ListenerLimits(**{**SERVER_LIMITS, **server_limits}, call_timeout=limits.call_timeout)
    sockets = new_sockets(listening, None)
    address = f"127.0.0.1:{sockets.listen('127.0.0.1:0')}"
    with failures_to(bugs.append):
        pools = Pools(listening.client_threads, 2, bugs.append)
        host.machine = StateMachine(Hooks(auth_changed=lambda: authenticator.check_open_calls()))
        receiver = SnapshotReceiver(host, IncomingSnapshot(lambda: storage.begin_snapshot()), notes.append)
        core = Server(host, limits, 1.0, pools.run_call)
        server = Listener(listening, sockets, pools, core)
        peer_calls = host.peer_calls = PeerCalls(
            host, core, 5.0, receiver, lambda *_: None, server.needs_proof, core.callers.admit_member
        )
        peers = PeerApi(peer_calls, server, core.profiles.respond)
        authenticator = Authenticator(core)
        native = NativeApi(core, authenticator, server)
        register_health(server.methods, server.client_loop)
        register_reflection(server.methods, server.client_loop)
        server.start()
        server.client_loop.run(host.run_queued)  # so that its first requests are queued too
        native.context.start()
    # On a busy machine the probe widens the window to over 20 MB, and a client that does not read gets all responses.
    channel = grpc.insecure_channel(address, [("grpc.use_local_subchannel_pool", 1), ("grpc.http2.bdp_probe", 0)])
    node = FakeNode(
        host, native, native.context, peers, peer_calls, server, channel, bugs, address, receiver, storage, notes
    )
    yield node
    node.channel.close()
    receiver.close()
    server.drain(0, native.close_streams)
    native.context.stop()
    core.stop()
    peers.close()
    server.stop()
    for connection in [*server._rpc._connections]:
        connection.close()  # its thread has ended with an exception


# ---- a client without generated code ---------------------------------------------------------------------------------


class PlainReply(NamedTuple):
    data: str
    leader_id: int
    success: bool


def plain_call(channel: grpc.Channel, request: str, timeout: float = 10.0) -> PlainReply:
    """Uses ServeClientRequest 1 request, and ServeClientReply 1 data, 2 leader_id, 3 success; skips other fields."""
    call: Any = channel.unary_unary("/RaftNode/ServeClient")
    text = request.encode()
    fields = dict(_fields(call(b"\x0a" + _varint(len(text)) + text, timeout=timeout)))
    return PlainReply(fields.get(1, b"").decode(), fields.get(2, 0), bool(fields.get(3, 0)))


def _varint(number: int) -> bytes:
    out = bytearray()
    while number > 127:
        out.append(number & 127 | 128)
        number >>= 7
    return bytes([*out, number])


def _fields(data: bytes) -> Iterator[tuple[int, Any]]:
    """(number, value) of each field of a protobuf message with only varints and length-delimited fields."""
    offset = 0

    def varint() -> int:
        nonlocal offset
        number = shift = 0
        while True:
            byte = data[offset]
            offset += 1
            number |= (byte & 127) << shift
            shift += 7
            if byte < 128:
                return number

    while offset < len(data):
        tag = varint()
        if tag & 7 == 0:
            yield tag >> 3, varint()
        else:
            length = varint()
            yield tag >> 3, data[offset : offset + length]
            offset += length
