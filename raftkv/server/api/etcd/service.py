"""Registers the methods of etcd's API."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from google.protobuf.message import Message

from raftkv.common.protocol import client_identity, status_login
from raftkv.common.rpc.call import AnyCall, Call, Receiver, at_end
from raftkv.common.rpc.errors import RpcError
from raftkv.server.api.authenticator import Authenticator
from raftkv.server.api.call_meter import CallMeter, origin_of
from raftkv.server.api.etcd.checked_watch_stream import CheckedWatchStream
from raftkv.server.api.etcd.cluster import ClusterService
from raftkv.server.api.etcd.decoding import limited
from raftkv.server.api.etcd.large_responses import LargeResponseSender
from raftkv.server.api.etcd.maintenance import Maintenance
from raftkv.server.api.etcd.methods import LOGIN, LONG, RANGE_STREAM, UnaryMethod
from raftkv.server.api.etcd.watch_stream import WatchStream
from raftkv.server.api.listener import Listener
from raftkv.server.api.ordered_stream import OrderedStreamHandler
from raftkv.server.services.auth.authorize import Authorization, serve_authorized
from raftkv.server.services.auth.permissions import Administer, permissions_of
from raftkv.server.services.methods import Method, Respond
from raftkv.server.services.observation.clients import ClientRecord
from raftkv.server.services.observation.hold_reports import note_renewals
from raftkv.server.services.server import Server
from raftkv.wire.etcd import election_pb2 as elections
from raftkv.wire.etcd import lock_pb2 as locks
from raftkv.wire.etcd import rpc_pb2 as rpc

_AUTH_REQUESTS: Final = {
    method.name: getattr(rpc, method.input_type.name) for method in rpc.DESCRIPTOR.services_by_name["Auth"].methods
}
_ENABLE: Final = "/etcdserverpb.Auth/AuthEnable"
_KEEP_ALIVE: Final = "/etcdserverpb.Lease/LeaseKeepAlive"
_RENEWALS_AT_ONCE: Final = 100
"""The most renewals of one stream that may be pending. A client renews all its leases in one stream, and each renewal
waits for a commit."""
_OBSERVE: Final = "/v3electionpb.Election/Observe"
_SNAPSHOT: Final = "/etcdserverpb.Maintenance/Snapshot"
_WATCH: Final = "/etcdserverpb.Watch/Watch"


class EtcdApi:
    def __init__(self, server: Server, authenticator: Authenticator, listener: Listener) -> None:
        self._server = server
        self._authenticator = authenticator
        self._listener = listener
        self._cluster = ClusterService(server, listener.has_tls)
        self._maintenance = Maintenance(server)
        self.large_responses = large = LargeResponseSender(server.response_budget, listener.pool("responses"))
        self._status_login = UnaryMethod(LOGIN, server.users.authenticate_for_status, server, authenticator, large)

        methods = listener.methods
        loop = listener.client_loop
        wrappers: dict[str, Callable[[UnaryMethod, Any, AnyCall], None]] = {LOGIN: self._log_in, _ENABLE: _enable_auth}
        for name, (request_type, method) in self._unary_methods().items():
            path = f"/{name}"
            unary = UnaryMethod(path, method, server, authenticator, large)
            calls = listener.logins if path == LOGIN else listener.long_calls if path in LONG else listener.calls
            kind = "server_stream" if path == RANGE_STREAM else "unary"
            respond = partial(wrappers[path], unary) if path in wrappers else unary.respond
            methods.unary(path, limited(request_type, server.limits), respond, None, calls, loop, kind)
        methods.bidirectional(_KEEP_ALIVE, self._begin_keep_alive, loop)
        methods.bidirectional(_OBSERVE, self._begin_observe, loop)
        methods.bidirectional(_WATCH, self._begin_watch, loop)
        run = listener.pool("backup")
        methods.streaming(_SNAPSHOT, rpc.SnapshotRequest, self._maintenance.snapshot, run, self._admit_snapshot, loop)

    def _unary_methods(self) -> dict[str, tuple[type[Message], Method]]:
        """Path -> (type of the request, method), for methods with one request and one response."""
        server = self._server
        cluster = self._cluster
        maintenance = self._maintenance
        kv = server.kv
        leases = server.leases
        users = server.users
        return {
            "etcdserverpb.KV/Range": (rpc.RangeRequest, kv.encoded_range),
            "etcdserverpb.KV/RangeStream": (rpc.RangeRequest, kv.encoded_range),
            "etcdserverpb.KV/Put": (rpc.PutRequest, kv.put),
            "etcdserverpb.KV/DeleteRange": (rpc.DeleteRangeRequest, kv.delete_range),
            "etcdserverpb.KV/Txn": (rpc.TxnRequest, kv.txn),
            "etcdserverpb.KV/Compact": (rpc.CompactionRequest, kv.compact),
            "etcdserverpb.Lease/LeaseGrant": (rpc.LeaseGrantRequest, leases.grant),
            "etcdserverpb.Lease/LeaseRevoke": (rpc.LeaseRevokeRequest, leases.revoke),
            "etcdserverpb.Lease/LeaseTimeToLive": (rpc.LeaseTimeToLiveRequest, leases.time_to_live),
            "etcdserverpb.Lease/LeaseLeases": (rpc.LeaseLeasesRequest, leases.leases),
            "etcdserverpb.Cluster/MemberList": (rpc.MemberListRequest, cluster.member_list),
            "etcdserverpb.Cluster/MemberAdd": (rpc.MemberAddRequest, cluster.member_add),
            "etcdserverpb.Cluster/MemberRemove": (rpc.MemberRemoveRequest, cluster.member_remove),
            "etcdserverpb.Cluster/MemberUpdate": (rpc.MemberUpdateRequest, cluster.member_update),
            "etcdserverpb.Cluster/MemberPromote": (rpc.MemberPromoteRequest, cluster.member_promote),
            "etcdserverpb.Maintenance/Status": (rpc.StatusRequest, maintenance.status),
            "etcdserverpb.Maintenance/Alarm": (rpc.AlarmRequest, maintenance.alarm),
            "etcdserverpb.Maintenance/Defragment": (rpc.DefragmentRequest, maintenance.defragment),
            "etcdserverpb.Maintenance/Hash": (rpc.HashRequest, maintenance.hash),
            "etcdserverpb.Maintenance/HashKV": (rpc.HashKVRequest, maintenance.hash_kv),
            "etcdserverpb.Maintenance/MoveLeader": (rpc.MoveLeaderRequest, maintenance.move_leader),
            "etcdserverpb.Maintenance/Downgrade": (rpc.DowngradeRequest, maintenance.downgrade),
            **{f"etcdserverpb.Auth/{name}": (kind, users.method_for(kind)) for name, kind in _AUTH_REQUESTS.items()},
            "v3lockpb.Lock/Lock": (locks.LockRequest, server.locks.lock),
            "v3lockpb.Lock/Unlock": (locks.UnlockRequest, server.locks.unlock),
            "v3electionpb.Election/Campaign": (elections.CampaignRequest, server.locks.campaign),
            "v3electionpb.Election/Proclaim": (elections.ProclaimRequest, server.locks.proclaim),
            "v3electionpb.Election/Leader": (elections.LeaderRequest, server.locks.leader),
            "v3electionpb.Election/Resign": (elections.ResignRequest, server.locks.resign),
        }

    def _log_in(self, ordinary: UnaryMethod, request: Message, call: AnyCall) -> None:
        status = self._server.host.status()
        is_local = status_login.HEADER.encode() in call.request.fields and (status.is_stalled or not status.leader_id)
        (self._status_login if is_local else ordinary).respond(request, call)

    def _begin_keep_alive(self, call: Call) -> Receiver:
        caller = self._authenticator.identify(_KEEP_ALIVE, call)
        if caller.is_unchecked:
            self._authenticator.keep_requiring(_KEEP_ALIVE, call, caller)
        # Let a stopping member wait for the first response. Clients reopen a long-lived stream when a member stops, but
        # not the stream of a single renewal (KeepAliveOnce).
        has_responded = self._listener.await_first_response(call)

        def renew(request: rpc.LeaseKeepAliveRequest, respond: Respond) -> None:
            def end(outcome: object) -> None:
                meter.caller = caller
                meter.error = outcome.new() if isinstance(outcome, RpcError) else None
                meter.end()
                respond(outcome)
                has_responded()

            traffic = self._server.traffic
            meter = CallMeter(traffic, call, "lease_keep_alive")
            note_renewals(caller, traffic.clients.find(origin_of(call, caller.name)), [request.ID])
            serve_authorized(
                self._server.leases.keep_alive, request, Authorization(caller, permissions_of(request)), end
            )

        request_type = limited(rpc.LeaseKeepAliveRequest, self._server.limits)
        return OrderedStreamHandler(call, request_type, renew, _RENEWALS_AT_ONCE)

    def _begin_observe(self, call: Call) -> Receiver:
        """Serve a call of Observe. The call's first request stays pending until it fails, so `OrderedStreamHandler`
        begins no second request. A second request would replace the permissions that the authenticator checks."""
        caller = self._authenticator.identify(_OBSERVE, call)

        def send(response: elections.LeaderResponse, sent: Respond) -> None:
            call.send(response.SerializeToString(), lambda: sent(None))

        def observe(request: elections.LeaderRequest, fail: Respond) -> None:
            self._authenticator.keep_requiring(_OBSERVE, call, caller, permissions_of(request))
            at_end(call, self._server.locks.observe(request, send, fail).give_up)

        return OrderedStreamHandler(call, limited(elections.LeaderRequest, self._server.limits), observe)

    def _begin_watch(self, call: Call) -> Receiver:
        hub = self._server.watches
        header = self._server.proposer.header
        callers = self._server.callers
        record = self._record_while_open(call) if call.account.is_limited else None
        request_type = limited(rpc.WatchRequest, self._server.limits)
        stream: WatchStream
        if callers.state.auth.enabled:
            traffic = self._server.traffic
            stream = checked = CheckedWatchStream(hub, header, call, callers, traffic, record, request_type)
            self._authenticator.keep_checking(call, checked.check_soon)
        else:
            self._authenticator.admit(call)
            stream = WatchStream(hub, header, call, record, request_type)
            self._authenticator.keep_requiring(_WATCH, call, callers.unchecked)
        at_end(call, stream.over)
        return stream

    def _record_while_open(self, call: Call) -> ClientRecord:
        """Return the client's record, and keep it in the list of clients until the call ends."""
        clients = self._server.traffic.clients
        record = clients.find(origin_of(call, self._server.callers.name_for_limits(call)), 1)
        at_end(call, partial(clients.disconnect, record.origin))
        return record

    def _admit_snapshot(self, call: Call) -> None:
        self._authenticator.keep_requiring(
            _SNAPSHOT, call, self._authenticator.identify(_SNAPSHOT, call), [Administer()]
        )
        self._listener.long_calls.admit(call)


def _enable_auth(method: UnaryMethod, request: rpc.AuthEnableRequest, call: AnyCall) -> None:
    """Make the request strict unless raftkv's own client has sent it. raftkv's client omits `strict` only if the
    operator overrides the check, whereas etcd's clients omit it because they do not know the field.
    """
    if not call.request.fields.get(client_identity.HEADER.encode()):
        request.strict = True
    method.respond(request, call)
