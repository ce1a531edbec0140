"""A sender to a peer, and a scripted server that plays this peer."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import grpc

from raftkv.common.system import clock
from raftkv.core.raft.messages import AppendEntries, AppendEntriesReply, Reply, RequestVote
from raftkv.core.raft.types import ORIGIN, Entry, EntryKind
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.transport.sender import PeerSender, SendingLimits
from raftkv.wire import raft_pb2 as wire
from tests.support.processes import free_port, wait_until

type Handler = Callable[[wire.AppendEntriesRequest, grpc.ServicerContext], wire.AppendEntriesReply]

HEARTBEAT = AppendEntries(1, 2, 1, ORIGIN, (), 0, 0, round=1)
BULK = AppendEntries(1, 2, 1, ORIGIN, (Entry(1, 1, EntryKind.TEXT, b"SET k v"),), 0, 0, round=2)
VOTE = RequestVote(1, 2, 1, ORIGIN)
NONE = {True: 0, False: 0}
"""Requests in flight: with entries, and without."""


def agree(request: wire.AppendEntriesRequest, _: grpc.ServicerContext) -> wire.AppendEntriesReply:
    match_index = len(request.entries)
    return wire.AppendEntriesReply(term=1, success=True, round=request.round, match_index=match_index, is_busy=False)


def agree_after(held: threading.Event, bulk_alone: bool = False) -> Handler:
    """Responds when `held` is set. With `bulk_alone`, heartbeats get a response at once."""

    def respond(request: wire.AppendEntriesRequest, context: grpc.ServicerContext) -> wire.AppendEntriesReply:
        if request.entries or not bulk_alone:
            held.wait(10)
        return agree(request, context)

    return respond


class Peer:
    """A server in the place of node 2."""

    def __init__(self, address: str, response: Handler = agree) -> None:
        self.requests: list[wire.AppendEntriesRequest] = []
        self.streams: list[grpc.ServicerContext] = []
        """Of entries."""
        self.connections: dict[str, str] = {}
        """The sender's address in the last request of each kind."""
        self.heartbeat_streams: list[grpc.ServicerContext] = []
        self.is_mute = False
        """Whether it leaves the requests of streams pending."""
        self.garbage = False
        """Whether it responds with malformed bytes."""
        self.refuses_votes = False
        self.takes_another: Callable[[], bool] = lambda: True
        self.respond = response
        self.pool = ThreadPoolExecutor(16)
        self.server = grpc.server(self.pool, options=[("grpc.so_reuseport", 0), ("grpc.http2.max_ping_strikes", 0)])
        methods: dict[str, grpc.RpcMethodHandler[Any, Any]] = {
            "AppendEntries": grpc.unary_unary_rpc_method_handler(
                self._append_entries,
                request_deserializer=wire.AppendEntriesRequest.FromString,
                response_serializer=wire.AppendEntriesReply.SerializeToString,
            ),
            "AppendEntriesStream": grpc.stream_stream_rpc_method_handler(
                self._append_entries_stream,
                request_deserializer=wire.AppendEntriesRequest.FromString,
                response_serializer=lambda reply: b"\xff" if self.garbage else reply.SerializeToString(),
            ),
            "RequestVote": grpc.unary_unary_rpc_method_handler(
                self._request_vote,
                request_deserializer=wire.RequestVoteRequest.FromString,
                response_serializer=wire.RequestVoteReply.SerializeToString,
            ),
        }
        self.server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("RaftNode", methods),))
        self.server.add_insecure_port(address)
        self.server.start()

    def _request_vote(self, request: wire.RequestVoteRequest, context: grpc.ServicerContext) -> wire.RequestVoteReply:
        self.connections["vote"] = context.peer()
        if self.refuses_votes:
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, "belongs to another cluster")
        return wire.RequestVoteReply(term=request.term, vote_granted=True)

    def _append_entries(
        self, request: wire.AppendEntriesRequest, context: grpc.ServicerContext
    ) -> wire.AppendEntriesReply:
        self.requests.append(request)
        return self.respond(request, context)

    def _append_entries_stream(
        self, requests: Iterator[wire.AppendEntriesRequest], context: grpc.ServicerContext
    ) -> Iterator[wire.AppendEntriesReply]:
        is_new = True
        for request in requests:
            if is_new:
                (self.streams if request.entries else self.heartbeat_streams).append(context)
            is_new = False
            self.connections["entries" if request.entries else "heartbeat"] = context.peer()
            self.requests.append(request)
            if not self.takes_another():
                return
            if not self.is_mute:
                yield self.respond(request, context)

    def stop(self) -> None:
        self.server.stop(None).wait()
        self.pool.shutdown()


@contextmanager
def peer_at(address: str, response: Handler = agree) -> Iterator[Peer]:
    peer = Peer(address, response)
    try:
        yield peer
    finally:
        peer.stop()  # or its threads would keep the interpreter from ending


class Bench:
    """A sender to node 2, with its replies, failures, log lines and errors."""

    def __init__(self, timeout: float = 5.0, max_backoff: float = 1.0) -> None:
        self.address = f"127.0.0.1:{free_port()}"
        self.replies: list[Reply] = []
        self.failures: list[int] = []
        self.notes: list[str] = []
        self.bugs: list[BaseException] = []
        self.needed_version = 0
        self._stopped_at = 0.0
        self.ahead = 0.0
        """Seconds that the sender's clock is ahead of the real one."""
        self.sender = PeerSender(
            2,
            Membership(1, {1: "127.0.0.1:1", 2: self.address}),
            SendingLimits(timeout=timeout, max_backoff=max_backoff, max_message_bytes=1 << 20),
            self.now,
            self.take_reply,
            self.failures.append,
            self.notes.append,
            self.bugs.append,
            lambda: self.needed_version,
        )

    def now(self) -> float:
        return (self._stopped_at or clock.now()) + self.ahead

    def stop_clock(self) -> None:
        """From now on only `ahead` ends a pause."""
        self._stopped_at = clock.now()

    def take_reply(self, reply: Reply) -> None:
        self.replies.append(reply)

    def response_count(self, request: AppendEntries) -> int:
        """How many requests with this round have got a response."""
        return sum(isinstance(reply, AppendEntriesReply) and reply.round == request.round for reply in self.replies)

    def path_of(self, request: AppendEntries):
        return self.sender._entries if request.entries else self.sender._heartbeats

    @property
    def in_flight(self) -> dict[bool, int]:
        due = {stream.path is self.sender._entries: len(stream.pending) for stream in self.sender._streams()}
        return {True: due.get(True, 0), False: due.get(False, 0) + len(self.sender._calls)}

    def send_until_served(self, request: AppendEntries | RequestVote = HEARTBEAT, seconds: float = 10.0) -> None:
        """Send the request again and again until there is a reply."""
        before = len(self.replies)

        def on_response() -> bool:
            self.sender.send(request)
            return len(self.replies) > before

        wait_until(on_response, "a response", seconds)

    def wait_for_failures(self, count: int) -> None:
        wait_until(lambda: len(self.failures) == count, f"failure {count}")
