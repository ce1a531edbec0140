"""Registers the RPCs that a node answers, and assigns them to threads.

One thread reads the connections of all clients. It checks their requests and queues them. When it has read all data
that had arrived, it lets the replica process all queued requests together. Calls that may block run in other threads.
Each kind has its own pool, so that no kind can starve another:

    peer      unary calls of members, which clients must not delay
    client    changes of the cluster, and work that would block the replica for long, such as searching all keys
    aside     Status
    install   InstallSnapshot
    backup    Backup, and Snapshot of etcd's API

The number of clients' calls is limited. Some are processed at the same time, some more may wait, and all others are
refused before they have any effect. Calls with snapshots and backups are limited too, since each may need some
megabytes of memory.
"""

from __future__ import annotations

import logging
import resource
import time
from collections.abc import Callable, Generator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, TypeVar

from google.protobuf.message import Message

from raftkv.api.etcd_api import EtcdApi
from raftkv.api.guard import GuardedMethods
from raftkv.api.http.metrics import ServerCounts
from raftkv.api.native.backup import MAX_BACKUPS, Backups
from raftkv.api.native.budgets import AnswerBudget
from raftkv.api.native.checked_requests import CheckedRequests
from raftkv.api.native.client_calls import ClientCalls
from raftkv.api.native.client_stream import ClientStream, Requests
from raftkv.api.native.cluster_calls import ClusterCalls, check_cluster
from raftkv.api.native.stream_requests import StreamRequests
from raftkv.api.peer_calls import AppendStream, PeerCall, PeerCalls
from raftkv.api.standard.health import register_health
from raftkv.api.standard.reflection import register_reflection
from raftkv.peers.membership import CLUSTER_HEADER
from raftkv.raft.log import InvariantBroken
from raftkv.rpc import headers
from raftkv.rpc import server as rpc
from raftkv.rpc.call import Call, Receiver, Refusal, at_end
from raftkv.rpc.connection import Http1Refusal, Method, ServerConnection
from raftkv.rpc.counting.calls import Calls
from raftkv.rpc.methods import Conversation
from raftkv.rpc.tls.server import ServerTls
from raftkv.rpc.transports import BUILTIN
from raftkv.storage.interface import StorageError
from raftkv.wire import raft_pb2 as wire

Request = TypeVar("Request", bound=Message)

log = logging.getLogger("raftkv")

_ASIDE_THREADS: Final = 2
_PEERS_AT_LEAST: Final = 8
_OWN_DESCRIPTORS: Final = 1000
"""The number of file descriptors that are reserved for the disk and the peers. If the system allows fewer than twice
this number, half of them are reserved."""
_MOST_DESCRIPTORS: Final = 1 << 20
_WAITING_FOR_EACH: Final = 4
"""The most waiting client calls for each one in progress. With 4 and the default limits, five clients can each begin as
many calls as one connection allows (900). With 10, a burst of 9,900 calls could make the leader lose its leadership on
a busy machine."""
_LOGINS: Final = 100
"""The most unanswered calls with a name and a password. Each takes tens of milliseconds (access/passwords.py)."""
_LOGINS_AT_ONCE: Final = 10
"""The most of these calls that are processed at the same time. The others wait in `Server.logins`, which limits how
many of them may come from one address."""
_LAST_ANSWERS_S: Final = 1.0
"""When the node stops, it ends the remaining calls with errors, and waits at most this long until these are sent."""


@dataclass(frozen=True, slots=True)
class ServerLimits:
    client_threads: int
    max_waiting_calls: int
    """The most client calls that are in progress, so that their clients wait for the answers. For each of them,
    `_WAITING_FOR_EACH` others may wait for their turn."""
    max_streams: int
    """The most streams of clients."""
    max_message_bytes: int
    """The largest request."""
    max_connections_per_address: int = 5000
    share_per_address: float = 1.0
    """The part of the connections, streams, waiting calls and incomplete requests that one address may have."""
    transport: str = BUILTIN
    http_address: str = ""
    """Where a server on grpcio serves HTTP; empty: nowhere."""


class Server:
    """Listens on one address, and passes the calls to the other modules."""

    def __init__(
        self, limits: ServerLimits, peers: int, fail: Callable[[BaseException], None], tls: ServerTls | None = None
    ) -> None:
        """`fail` has to stop the node. It gets an exception after which the node's answers could be wrong."""
        self.member_tls = None if tls is None else tls.members
        """How to connect to other members."""
        self.has_tls = tls is not None and tls.needs_clients
        """Whether all clients need TLS."""
        self.needs_proof = tls is not None and tls.needs_members
        """Whether only connections with a member's certificate may make the calls of members."""
        self._fail = fail
        self.bugs = 0
        """The number of exceptions that have ended only the call or the connection that caused them."""
        peers = max(peers, _PEERS_AT_LEAST)  # members may be added later
        self._pools = {
            "peer": _pool("peer", 4 * peers),
            "client": _pool("client", limits.client_threads),
            "aside": _pool("aside", _ASIDE_THREADS),
            "install": _pool("install", peers + 1),
            "backup": _pool("backup", MAX_BACKUPS + 2),
        }
        self._transfers = 4 * peers
        """The limit on the number of calls with snapshots, and also on that of calls with backups. It is higher than
        the number of threads, since a new call may begin before the node notices the end of the old one."""
        self._client_streams: set[ClientStream] = set()
        self._peer_streams: dict[object, PeerCall] = {}
        """Purpose -> the latest stream for it. The purposes are (leader, "snapshots"), (leader, True) for entries, and
        (leader, False) for heartbeats."""
        self._methods = GuardedMethods(self._note_bug)
        self._clients: ClientCalls
        self._peers: PeerCalls
        self._etcd: EtcdApi | None
        descriptors = _raise_descriptor_limit()
        connections = descriptors - min(descriptors // 2, _OWN_DESCRIPTORS)
        self._rpc = _server_type(limits)(
            self._methods.find,
            fail,
            self._note_bug,
            limits.max_message_bytes,
            limits.max_waiting_calls,
            connections,
            self._begin_http,
            tls,
            min(limits.max_connections_per_address, max(int(connections * limits.share_per_address), 1)),
            limits.share_per_address,
        )
        self._methods.serve(self._rpc)
        self._rpc.is_member = self._is_member
        self._speak_http1: Callable[[ServerConnection], Receiver] = Http1Refusal
        self._client_loop = self._rpc.add_loop("clients", connections)
        self._rpc.default_loop = self._client_loop
        self._entries_loop = self._rpc.add_loop("entries")
        calls, streams = limits.max_waiting_calls, limits.max_streams
        more, submit = _WAITING_FOR_EACH * calls, self._client_loop.submit
        too_many = f"{calls} calls are in progress and {more} wait already (MAX_WAITING_CALLS)"
        share = limits.share_per_address
        self.calls = Calls(calls, too_many, more, submit, share=share)
        self.statuses = Calls(calls, too_many, more, submit, share=share)
        self.long_calls = Calls(calls, f"{calls} calls are in progress already (MAX_WAITING_CALLS)", share=share)
        """Calls without a time limit. They are counted separately, so that no other call has to wait for their end."""
        waiting = _LOGINS - _LOGINS_AT_ONCE
        self.logins = Calls(_LOGINS_AT_ONCE, f"{_LOGINS} clients are logging in already", waiting, submit, share=share)
        self.streams = Calls(streams, f"{streams} clients are connected already (MAX_CLIENT_STREAMS)", share=share)

    def listen(self, address: str) -> int:
        """Listen on the address, and return the port. Raises CannotListen. Calls wait until `serve`."""
        return self._rpc.listen(address)

    @property
    def hosts(self) -> list[str]:
        """The IP addresses on which this node listens. A host name may have several."""
        return self._rpc.hosts

    def serve(
        self,
        clients: ClientCalls,
        peers: PeerCalls,
        cluster: ClusterCalls,
        backups: Backups,
        etcd: EtcdApi | None = None,
    ) -> None:
        """Answer calls from now on."""
        self._clients, self._peers, self._etcd = clients, peers, etcd
        self._methods.callers, self._methods.run_queued = clients.context.callers, clients.context.host.run_queued
        self._methods.check_batch_size = clients.context.limits.check_batch_size
        # After a loop has read all data that had arrived, it processes the queued requests.
        self._client_loop.work = self._entries_loop.work = clients.context.host.run_queued
        peer, client, aside = (
            partial(self._submit, "peer"),
            partial(self._submit, "client"),
            partial(self._submit, "aside"),
        )
        unary, streaming, bidirectional = self._methods.unary, self._methods.streaming, self._methods.bidirectional
        # Calls between members. The small urgent ones are registered without a loop, so the thread that accepts
        # connections reads them.
        unary("/RaftNode/AppendEntries", wire.AppendEntriesRequest, peers.answer, peer)
        unary("/RaftNode/RequestVote", wire.RequestVoteRequest, peers.answer, peer)
        unary("/RaftNode/TimeoutNow", wire.TimeoutNowRequest, peers.answer, peer)
        unary("/RaftNode/CompareState", wire.CompareStateRequest, peers.compare_state, peer)
        unary("/RaftNode/Identify", wire.IdentifyRequest, peers.identify, peer)
        bidirectional("/RaftNode/AppendEntriesStream", lambda call: AppendStream(self, peers, call, self._entries_loop))
        install, installs = partial(self._submit, "install"), self._transfer_count()
        streaming(
            "/RaftNode/InstallSnapshot",
            wire.InstallSnapshotRequest,
            self._install,
            install,
            installs,
            self._entries_loop,
        )
        # Calls of clients.
        loop = self._client_loop
        calls = self.calls
        calls.patience_s = self.statuses.patience_s = clients.context.limits.call_timeout
        unary("/RaftNode/ServeClient", wire.ServeClientRequest, self._serve_client, None, calls, loop)
        bidirectional(
            "/RaftNode/ServeClientStream", self._begin_client_stream, loop, begin_checked=self._begin_checked_stream
        )
        unary("/RaftNode/Status", wire.StatusRequest, cluster.status, aside, self.statuses, loop)
        transfer, change = cluster.transfer_leadership, cluster.change_membership
        unary("/RaftNode/TransferLeadership", wire.TransferLeadershipRequest, transfer, client, calls, loop)
        unary("/RaftNode/ChangeMembership", wire.ChangeMembershipRequest, change, client, calls, loop)
        back_up, run_backup = partial(_back_up, backups), partial(self._submit, "backup")
        streaming("/RaftNode/Backup", wire.BackupRequest, back_up, run_backup, self._transfer_count(), loop)
        register_health(self._methods, loop)
        register_reflection(self._methods, loop)
        if etcd is not None:
            etcd.register(self._methods, loop, calls, self.long_calls, self.logins, run_backup, self._count)
            self._speak_http1 = etcd.begin_http
            self._rpc.pages = Method(etcd.begin_http2, loop)
        self.follow_auth()
        for pool in self._pools.values():
            pool.submit(int)  # starts a thread now: it does the work even if the system can't start others later
        self._rpc.start()

    def _count(self) -> ServerCounts:
        """Return figures for the metrics."""
        received, sent = self._rpc.traffic(self._client_loop)
        refused = self._clients.context.refused
        return ServerCounts(received, sent, self._rpc.connection_count, self.streams.count, refused, self.bugs)

    def follow_auth(self) -> None:
        """Users or roles have changed. Start or stop checking clients' rights if authentication has been enabled or
        disabled, and check open calls again. The caller holds the replica's lock, and no client knows of the change
        yet."""
        if self._etcd is not None:
            self._etcd.follow_auth()
        if self._methods.follow_auth():
            if self._etcd is not None:
                self._etcd.end_reads()  # not earlier: until now, a read could begin without a check
            if not self.needs_proof:
                log.warning(
                    "users have to log in now, but TLS between members is off or optional (PEER_TLS_CA, PLAIN), so "
                    "anyone who reaches this port can act as a member"
                )

    def run_in_background(self, work: Callable[[], None]) -> None:
        """Do work for a client in a thread of the pool "client". An exception stops the node."""
        self._submit("client", work)

    def run_call(self, work: Callable[[], None]) -> None:
        """Do the work of a call in a thread of the pool "client". An exception is handled as in any other call
        (`_note_bug`)."""

        def attempt() -> None:
            try:
                work()
            except BaseException as bug:
                self._note_bug(bug)

        self._submit("client", attempt)

    def announce(self, members: Sequence[wire.Member]) -> None:
        """Tell all clients that have a stream which members there are now, and at which addresses."""
        for stream in [*self._client_streams]:
            stream.announce(members)

    def responds(self, seconds: float) -> bool:
        """Whether all threads that read connections respond within this time."""
        return self._rpc.responds(seconds)

    def drain(self, seconds: float) -> None:
        """Accept no more connections, and wait until the calls of clients are answered, at most for `seconds`. Calls
        between members continue."""
        deadline = time.monotonic() + seconds
        self._rpc.go_away()
        for stream in [*self._client_streams]:
            stream.close()
        # Refuse first: a call that began after the wait would find the replica stopped.
        self._rpc.refuse_calls(seconds / 2)
        self._wait_idle(deadline - time.monotonic())

    def stop(self) -> None:
        """Close all connections, after `drain`. By now, the node has answered the remaining calls with errors: wait
        until these are sent."""
        self._wait_idle(_LAST_ANSWERS_S)
        self._peer_streams.clear()  # so that the end of a stream does not start a check of its leader
        self._rpc.close()
        for pool in self._pools.values():
            pool.shutdown(wait=False)

    def _wait_idle(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        for calls in (self.calls, self.long_calls, self.streams):
            calls.wait_idle(deadline - time.monotonic())

    def _begin_http(self, connection: ServerConnection) -> Receiver:
        connection.move(self._client_loop)
        return self._speak_http1(connection)

    def _is_member(self, connection: ServerConnection, request: headers.Request) -> bool:
        """Whether another member has passed on this request of a client. If members need no certificates, a header
        shows this."""
        names_cluster = CLUSTER_HEADER.encode() in request.fields
        return connection.is_member or (names_cluster and not self.needs_proof)

    # ---- threads -----------------------------------------------------------------------------------------------------

    def _submit(self, pool: str, work: Callable[[], None]) -> None:
        # RuntimeError: the node has stopped, or the system cannot start another thread. In the second case, the pool's
        # other threads do the work.
        with suppress(RuntimeError):
            self._pools[pool].submit(self._guard, work)

    def _guard(self, work: Callable[[], None]) -> None:
        try:
            work()
        except BaseException as bug:
            self._fail(bug)

    def _note_bug(self, bug: BaseException) -> None:
        """Handle an exception of a call or a connection. It is only logged, since otherwise one client could stop every
        node that it calls. But after a failure of the disk or of the algorithm, the node has to stop."""
        if isinstance(bug, StorageError | InvariantBroken) or not isinstance(bug, Exception):
            self._fail(bug)
        else:
            log.error("a call has failed for a reason that is a bug", exc_info=bug)
            self.bugs += 1

    # ---- methods -----------------------------------------------------------------------------------------------------

    def _transfer_count(self) -> Callable[[Call], None]:
        return Calls(self._transfers, f"{self._transfers} calls of this kind are under way already").admit

    def _install(self, requests: Conversation, call: Call) -> Generator[Message, None, None]:
        first = wire.InstallSnapshotRequest.FromString(next(requests, b""))
        is_known = False
        chunks = map(wire.InstallSnapshotRequest.FromString, requests)
        for reply in self._peers.install_snapshot(first, chunks, call):
            if not is_known:
                self.replace_stream((first.leader_id, "snapshots"), call)
            is_known = True
            yield reply

    def replace_stream(self, purpose: object, call: PeerCall) -> None:
        """End the earlier stream of a peer for the same purpose, which the peer no longer uses. Otherwise a thread
        might wait for its next message for ever. Called when the first request of the new stream has been accepted."""
        older = self._peer_streams.get(purpose)
        self._peer_streams[purpose] = call
        if older is not None:
            older.cancel()

    def appends_ended(self, purpose: tuple[int, bool], call: PeerCall) -> None:
        """A stream of AppendEntries has ended. If the peer has not replaced it, check whether the peer's process has
        ended, too."""
        if self._peer_streams.get(purpose) is call:
            self._submit("peer", partial(self._peers.check_leader, purpose[0]))

    def settle(self, call: PeerCall, request_type: type[Message], error: BaseException) -> None:
        """End a call whose processing has raised an exception."""
        self._methods.settle(call, request_type, error)

    def _serve_client(self, request: wire.ServeClientRequest, call: Call) -> None:
        self._clients.serve(request, call, _Response(call, self._clients.context.answers))

    def _begin_checked_stream(self, call: Call) -> Receiver:
        return self._begin_client_stream(call, partial(CheckedRequests, self._methods.identify(call.path, call)))

    def _begin_client_stream(self, call: Call, process: Callable[..., Requests] = StreamRequests) -> Receiver:
        check_cluster(self._clients.context.host, call)
        self.streams.admit(call)
        stream = ClientStream(self._clients.context, call, process)
        self._client_streams.add(stream)
        at_end(call, lambda: self._client_streams.discard(stream))
        return stream


def _server_type(limits: ServerLimits) -> Callable[..., rpc.Server]:
    if limits.transport == BUILTIN:
        return rpc.Server
    from raftkv.rpc.grpcio.server import GrpcioServer  # here, because importing grpcio takes 0.1 s

    return partial(GrpcioServer, http_address=limits.http_address)


def _back_up(backups: Backups, requests: Conversation, _: Call) -> Generator[Message, None, None]:
    wire.BackupRequest.FromString(next(requests, b""))
    with backups.serve() as replies:
        yield from replies


def _raise_descriptor_limit() -> int:
    """Raise the limit on file descriptors as far as the system allows, since each connection needs one. (The default is
    low only because select() can't handle more.) Returns the new limit."""
    limit, highest = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _MOST_DESCRIPTORS if highest == resource.RLIM_INFINITY else min(highest, _MOST_DESCRIPTORS)
    if limit == resource.RLIM_INFINITY or limit >= wanted:
        return wanted if limit == resource.RLIM_INFINITY else limit
    with suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, highest))
        return wanted
    return limit


def _pool(name: str, threads: int) -> ThreadPoolExecutor:
    return ThreadPoolExecutor(threads, thread_name_prefix=name)


class _Response:
    """Sends the answer to a client's call. At the end of the call, it releases the room that it has reserved in the
    budget."""

    __slots__ = ("_budget", "_call", "_since", "_taken", "account")

    def __init__(self, call: Call, budget: AnswerBudget) -> None:
        self._call = call
        self.account = call.account
        self._budget = budget
        self._taken = 0
        self._since = 0.0
        """When the room was reserved."""

    def reserve(self, size: int) -> None:
        """Reserve room for `size` bytes of the answer before they are copied. Called at most once. Raises Refusal."""
        if size:
            self._budget.reserve(size, self.account)
            self._taken, self._since = size, time.monotonic()
            self._budget.watch(self)
            at_end(self._call, self._over)

    def _over(self) -> None:
        self._budget.forget(self)
        self._budget.release(self._taken, self.account)

    def unsent(self) -> tuple[int, float]:
        return self._taken, self._since

    def disconnect(self) -> None:
        self._call.cancel()

    def respond(self, outcome: wire.ServeClientReply | Refusal) -> None:
        """Send the answer. Called once. Does nothing if the call has ended."""
        if isinstance(outcome, Refusal):
            self._call.finish(outcome.code, outcome.details)
        else:
            self._call.respond(outcome.SerializeToString())
