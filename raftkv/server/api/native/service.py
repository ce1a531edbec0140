"""Registers the methods of the native API."""

from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any, Final

from google.protobuf.message import Message

from raftkv.common.rpc.call import Call, Receiver, at_end
from raftkv.common.rpc.methods import BlockingStream
from raftkv.server.api.authenticator import Authenticator, check_authorization
from raftkv.server.api.call_meter import CallMeter
from raftkv.server.api.certificates import describe_certificates
from raftkv.server.api.listener import Listener
from raftkv.server.api.native import client_calls, stream_requests
from raftkv.server.api.native.backup import Backups
from raftkv.server.api.native.client_stream import ClientStream
from raftkv.server.api.native.cluster_calls import ClusterCalls, check_cluster
from raftkv.server.api.native.context import ClientContext
from raftkv.server.peers.membership import JOINING_KEY
from raftkv.server.services.auth.authorize import Authorization
from raftkv.server.services.auth.callers import NO_RIGHTS, Caller
from raftkv.server.services.auth.permissions import Administer
from raftkv.server.services.observation.classify import kind_of_method
from raftkv.server.services.server import Server
from raftkv.wire import raft_pb2 as wire

_BACKUP: Final = "/RaftNode/Backup"
_STATUS: Final = "/RaftNode/Status"
_OF_JOINING: Final = (wire.StatusRequest(), wire.ServeClientRequest(get=JOINING_KEY))
"""A node that is about to join needs no user for these requests, because their responses show no data. The first asks
for a member's status, which lists the members. The second reads a key that does not exist, to find out whether the
leader can serve reads."""


class NativeApi:
    def __init__(
        self,
        server: Server,
        authenticator: Authenticator,
        listener: Listener,
        reachability: Callable[[], wire.Reachability | None] = lambda: None,
    ) -> None:
        """`reachability` returns the field of that name for a `StatusReply`; None if this member does not relay."""
        self.context = ClientContext(server, listener.run_in_background, listener.pool("lists"))
        self.streams: set[ClientStream] = set()
        self._callers = server.callers
        self._tokens = server.tokens
        self._authenticator = authenticator
        self._listener = listener
        self._cluster = cluster = ClusterCalls(server, reachability)
        self._backups = Backups(server.proposer, server.limits.call_timeout)
        self._backup_count = listener.count_transfers()

        methods = listener.methods
        loop = listener.client_loop
        calls = listener.calls
        methods.unary(client_calls.PATH, wire.ServeClientRequest, self._serve_client, None, calls, loop)
        methods.bidirectional(stream_requests.PATH, self._begin_stream, loop)
        methods.unary(_STATUS, wire.StatusRequest, self._status, listener.pool("status-pool"), listener.statuses, loop)
        self._register_for_root("TransferLeadership", wire.TransferLeadershipRequest, cluster.transfer_leadership)
        self._register_for_root("ChangeMembership", wire.ChangeMembershipRequest, cluster.change_membership)
        methods.streaming(_BACKUP, wire.BackupRequest, self._back_up, listener.pool("backup"), self._admit_backup, loop)

    def announce(self, members: Sequence[wire.Member]) -> None:
        """Tell all clients that have a stream which members there are now, and at which addresses."""
        for stream in [*self.streams]:
            stream.announce(members)

    def tick(self) -> None:
        for stream in [*self.streams]:
            stream.flush()

    def close_streams(self) -> None:
        """End each stream once all its requests have their responses."""
        for stream in [*self.streams]:
            stream.close()

    def _register_for_root(self, name: str, request_type: type[Message], handler: Callable[[Any, Call], Any]) -> None:
        path = f"/RaftNode/{name}"
        authenticator = self._authenticator
        listener = self._listener

        def respond_to_root(request: Message, call: Call) -> Any:
            meter = CallMeter(self.context.server.traffic, call, kind_of_method(path), request)
            meter.caller = authenticator.identify(path, call)
            meter.end_with_call()
            check_authorization(path, Authorization(meter.caller, [Administer()]))
            reply = handler(request, call)
            if not reply.success:  # nothing has changed: the reply only names the leader
                meter.change = None
            return reply

        run = listener.pool("client")
        listener.methods.unary(path, request_type, respond_to_root, run, listener.calls, listener.client_loop)

    def _identify(self, path: str, request: Message, call: Call) -> Caller:
        if self._callers.is_joining(call) and request in _OF_JOINING:
            self._callers.admit_member(call, is_joining=True)
            return self._callers.this_member()
        return self._authenticator.identify(path, call)

    def _serve_client(self, request: wire.ServeClientRequest, call: Call) -> None:
        client_calls.UnaryCall(self.context, call, self._identify(client_calls.PATH, request, call), request).serve()

    def _status(self, request: wire.StatusRequest, call: Call) -> wire.StatusReply:
        caller = None
        if not (self._tokens.is_for_status(call.metadata("token")) or self._only_redirects(request, call)):
            caller = self._identify(_STATUS, request, call)
        if request.backup_stored and caller and caller.rights.is_root:
            self.context.host.monitor.note_backup()
        reply = self._cluster.status(request, call)
        if request.examine:
            reply.examination.CopyFrom(self.context.host.monitor.examine(caller.rights if caller else NO_RIGHTS))
        if request.clients:
            clients = self.context.server.traffic.clients
            reply.load.CopyFrom(clients.describe(caller, request.clients) if caller else wire.Load())
        if request.certificates and caller and caller.rights.is_root:
            reply.certificates.CopyFrom(describe_certificates(self._listener.tls))
        elif request.certificates:
            reply.certificates.is_denied = True
        return reply

    def _only_redirects(self, request: wire.StatusRequest, call: Call) -> bool:
        """Whether to serve a request for the status without identifying the caller. A member under repair does not
        have the users yet, but a client that knows only its address needs those of the others."""
        host = self.context.host
        callers = self._callers
        if host.state.auth.enabled or host.status().has_caught_up or callers.refusal(call, reads_data=False):
            return False
        if callers.needs_init:
            return request == wire.StatusRequest() and bool(host.membership.cluster_id)
        return bool(callers.refusal(call)) and not callers.is_joining(call)

    def _begin_stream(self, call: Call) -> Receiver:
        caller = self._authenticator.identify(stream_requests.PATH, call)
        check_cluster(self.context.host, call)
        self._listener.streams.admit(call)
        if caller.is_unchecked:
            self._authenticator.keep_requiring(stream_requests.PATH, call, caller)
        status = partial(self._cluster.status, wire.StatusRequest(), call)
        stream = stream_requests.StreamRequests(self.context, call, caller, status).stream
        self.streams.add(stream)
        at_end(call, lambda: self.streams.discard(stream))
        return stream

    def _admit_backup(self, call: Call) -> None:
        self._authenticator.keep_requiring(_BACKUP, call, self._authenticator.identify(_BACKUP, call), [Administer()])
        self._backup_count.admit(call)

    def _back_up(self, requests: BlockingStream, _: Call) -> Generator[Message]:
        request = wire.BackupRequest.FromString(next(requests, b""))
        yield from self._backups.serve(request.will_confirm)
