"""Serves etcd's API on one node: creates the services and their threads, and registers their methods."""

from __future__ import annotations

import threading
from collections.abc import Callable, Generator
from functools import partial
from typing import Final, TypeVar, cast

from google.protobuf.message import DecodeError, Message

from raftkv.api.etcd.admission import Admission, refusal_with
from raftkv.api.etcd.checked_watch_stream import CheckedWatchStream
from raftkv.api.etcd.cluster import Cluster
from raftkv.api.etcd.maintenance import Maintenance
from raftkv.api.etcd.methods import finish, one_by_one, unary
from raftkv.api.etcd.watch_stream import WatchStream
from raftkv.api.guard import GuardedMethods
from raftkv.api.http.gateway import Gateway
from raftkv.api.http.http2_exchange import Http2Exchange
from raftkv.api.http.metrics import Metrics, ServerCounts
from raftkv.api.http.observation import Observation
from raftkv.api.http.origins import Origins
from raftkv.api.http.pages import Pages
from raftkv.api.http.session import Connection, Request, Response, Session
from raftkv.protocol.checks import MAX_OPERATIONS
from raftkv.protocol.requests import RequestKind, request_operation
from raftkv.replica.inputs import LocalQuery, Served
from raftkv.rpc import StatusCode
from raftkv.rpc.call import DISCARD, Call, Receiver, at_end
from raftkv.rpc.counting.calls import Calls
from raftkv.rpc.loop import Loop
from raftkv.rpc.methods import Run
from raftkv.rpc.transports import OpenedStream, stream_type
from raftkv.server import failures
from raftkv.server.access.callers import Callers, proof_of_membership
from raftkv.server.access.passwords import Passwords
from raftkv.server.access.token_exchange import TokenExchange
from raftkv.server.access.tokens import Tokens
from raftkv.server.backend import Backend
from raftkv.server.host import BlockingCaller, Host, RunInBackground
from raftkv.server.kv import KV, PutRequest, TransactionRequest
from raftkv.server.leader_link import METHOD, LeaderLink
from raftkv.server.leases.lessor import LeaseTable, Lessor
from raftkv.server.leases.service import Leases
from raftkv.server.limits import ServiceLimits
from raftkv.server.locks import Concurrency
from raftkv.server.member_changes import MemberChanges
from raftkv.server.methods import Method, serve
from raftkv.server.users import Users
from raftkv.server.watches.hub import WatchHub
from raftkv.server.watches.responses import Encoder
from raftkv.state.machine import StateMachine
from raftkv.state.sorting import Sorter
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import election_pb2 as elections
from raftkv.wire.etcd import lock_pb2 as locks
from raftkv.wire.etcd import rpc_pb2 as rpc

T = TypeVar("T")

TICK_S: Final = 0.1
_LOGIN: Final = "etcdserverpb.Auth/Authenticate"
_LONG_METHODS: Final = ("v3lockpb.Lock/Lock", "v3electionpb.Election/Campaign")
"""Calls of these methods wait for other clients. They have a limit of their own: otherwise they could use up the
limit of concurrent calls, and an Unlock would have to wait for them."""


class EtcdApi:
    def __init__(
        self,
        host: Host,
        machine: StateMachine,
        election_timeout: float,
        run_in_background: RunInBackground,
        propose_settings: Callable[[], None],
        limits: ServiceLimits,
        tokens: Tokens,
        has_tls: bool = False,
        cors: str = "",
    ) -> None:
        """`has_tls`: clients need TLS. `cors`: the origins whose pages may use the JSON gateway."""
        self._host = host
        self._machine = machine
        self._run_in_background = run_in_background
        self._propose_settings = propose_settings
        timeout = 5.0 + 2 * election_timeout
        self._link = LeaderLink(
            self._leader_addresses,
            self._connect,
            self._observe,
            lambda: machine.max_unanswered,
            timeout,
            limits.max_batch_bytes,
            limits.max_batch_operations,
        )
        self._backend = Backend(host, self._link, timeout, limits.max_batch_bytes)  # type: ignore[arg-type]
        self.run_queued = self._backend.flush
        self._hub = WatchHub(self.read_locally, Encoder(self._backend.header))
        self._sorter = Sorter(machine, self.read_locally)
        kv = self._kv = KV(self._backend, self._sorter, run_in_background, MAX_OPERATIONS, limits.max_batch_bytes)
        self._lessor = Lessor(
            self._read_leases, lambda leases, term: self._leases.end_expired(leases, term), election_timeout
        )
        self._leases = Leases(self._backend, kv, self._link, self._lessor, election_timeout)
        self._for_clients: dict[str, tuple[type[Message], Method]] = {
            "Range": (rpc.RangeRequest, kv.range),
            "LeaseGrant": (rpc.LeaseGrantRequest, self._leases.grant),
            "LeaseRevoke": (rpc.LeaseRevokeRequest, self._leases.revoke),
            "LeaseKeepAlive": (rpc.LeaseKeepAliveRequest, self._leases.keep_alive),
            "LeaseTimeToLive": (rpc.LeaseTimeToLiveRequest, self._leases.time_to_live),
            "LeaseLeases": (rpc.LeaseLeasesRequest, self._leases.leases),
        }
        self._passwords = Passwords(limits.bcrypt_cost)
        self._token_exchange = TokenExchange(host, tokens)
        self._users = Users(kv, self._backend, tokens, self._passwords, lambda: machine.auth)
        trusted = KV(
            self._backend, self._sorter, run_in_background, MAX_OPERATIONS, limits.max_batch_bytes, is_for_server=True
        )
        self._concurrency = Concurrency(trusted, self._leases, self._hub, self._is_corrupt)
        changes = MemberChanges(host, self._backend, timeout)
        self._cluster = Cluster(host, self._backend, changes, run_in_background, has_tls)
        self._maintenance = Maintenance(host, self._backend, kv, run_in_background, lambda: list(machine.alarms))
        self._admission = Admission(host.status, self._backend.host.member_id, election_timeout, timeout)
        self._gateway = Gateway(lambda _: None, run_in_background)
        self._origins = Origins(cors, lambda: host.membership.addresses.values())
        self.metrics = Metrics(host, self._backend, lambda: self._hub.count, lambda: kv.failed_writes)
        self._pages = Pages(host, self._backend, self.metrics, lambda: self._admission.refusal)
        self._observation: Observation | None = None
        self._revision = -1
        """The last revision for which the watches were notified."""
        machine.before_compaction = lambda: self.applied(machine.revision)
        self._stopping = threading.Event()
        self._ticker = threading.Thread(target=self._run, name="etcd", daemon=True)
        self._sorting = threading.Thread(target=self._run_sorter, name="sorter", daemon=True)

    def start(self) -> None:
        self._hub.start()
        self._lessor.start()
        self._ticker.start()
        self._sorting.start()

    def show_cluster(self, callers: Callers) -> None:
        """Serve the web page that shows the cluster."""
        self._observation = Observation(self._host, callers, self._run_in_background)
        self._pages.add(self._observation.pages)

    def stop(self) -> None:
        """The replica has stopped, so no call can succeed any more: answer those that are left."""
        self._stopping.set()
        self._admission.stop()
        self._fail_all(failures.SERVER_STOPPED)
        if self._observation is not None:
            self._observation.close()
        self._hub.stop()
        self._lessor.stop()
        self._link.close()
        self._passwords.stop()
        self._token_exchange.cancel()

    @property
    def has_clients(self) -> bool:
        """Whether there are watches, or there have been calls recently."""
        return self._hub.is_needed or self._backend.is_needed

    def follow_auth(self) -> None:
        """Use the new auth revision for the server's own writes, because users or roles have changed. The caller holds
        the replica's lock."""
        auth = self._machine.auth
        self._backend.auth_revision = auth.revision if auth.enabled else 0

    def end_reads(self) -> None:
        """Let the reads in progress fail: authentication has been enabled, and their callers were not checked."""
        self._backend.end_reads()

    def applied(self, revision: int) -> None:
        """Notify the watches if the revision of this member's state has changed. Called under the replica's lock, each
        time the replica has processed its queued inputs, and before the history drops changes, because the watches may
        not have received them yet."""
        if revision != self._revision:
            self._hub.follow(self._machine, self._revision)
            self._revision = revision

    def _run(self) -> None:
        while not self._stopping.wait(TICK_S):
            self.tick()

    def _run_sorter(self) -> None:
        while not self._stopping.wait(0 if self._sorter.has_waiting else TICK_S):
            self.sort()

    def sort(self) -> None:
        """Merge changed keys into the sorted index, and begin the reads that waited for this. It has a thread of its
        own because it waits for the replica's lock: while the disk hangs, `tick` must still let calls time out."""
        self._sorter.tick()
        self._backend.run()

    def tick(self) -> None:
        """Do the other regular work of all services. Called every TICK_S seconds."""
        self._backend.run()
        self._propose_settings()
        self._backend.tick()
        self._concurrency.tick()
        self._link.tick()
        self._token_exchange.tick()
        self.metrics.tick()
        self._admission.tick()
        if self._admission.refusal is failures.SERVER_STOPPED:
            self._fail_all(failures.SERVER_STOPPED)

    def _fail_all(self, failure: failures.Failure) -> None:
        self._concurrency.fail_all(failure)
        self._backend.fail_all(failure)

    # ---- methods -----------------------------------------------------------------------------------------------------

    def _unary_methods(self) -> dict[str, tuple[type[Message], Method]]:
        """Path -> (type of the request, method), for methods with one request and one response."""
        kv, leases, cluster, maintenance = self._kv, self._leases, self._cluster, self._maintenance
        concurrency = self._concurrency
        return {
            "etcdserverpb.KV/Range": (rpc.RangeRequest, kv.encoded_range),
            "etcdserverpb.KV/Put": (cast(type[Message], PutRequest), kv.put),
            "etcdserverpb.KV/DeleteRange": (rpc.DeleteRangeRequest, kv.delete_range),
            "etcdserverpb.KV/Txn": (cast(type[Message], TransactionRequest), kv.txn),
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
            **{f"etcdserverpb.Auth/{name}": method for name, method in self._users.methods().items()},
            "v3lockpb.Lock/Lock": (locks.LockRequest, concurrency.lock),
            "v3lockpb.Lock/Unlock": (locks.UnlockRequest, concurrency.unlock),
            "v3electionpb.Election/Campaign": (elections.CampaignRequest, concurrency.campaign),
            "v3electionpb.Election/Proclaim": (elections.ProclaimRequest, concurrency.proclaim),
            "v3electionpb.Election/Leader": (elections.LeaderRequest, concurrency.leader),
            "v3electionpb.Election/Resign": (elections.ResignRequest, concurrency.resign),
        }

    def register(
        self,
        methods: GuardedMethods,
        loop: Loop,
        calls: Calls,
        long_calls: Calls,
        logins: Calls,
        run: Run,
        count_server: Callable[[], ServerCounts],
    ) -> None:
        """Register the gRPC methods. `long_calls` limits the number of concurrent calls of Lock, Campaign and Snapshot,
        which have no time limit. `logins` limits the calls of Authenticate, and `calls` those of all other unary
        methods. `run` runs the work of a snapshot in another thread."""
        self._gateway = Gateway(methods.find, self._begin_in_background)
        self.metrics.tallies, self.metrics.count_server = methods.tallies, count_server
        methods.serve(self._gateway)

        for path, (request_type, method) in self._unary_methods().items():
            answer = self._admission.require_leader(unary(self._admission.unary(method)))
            counted = logins if path == _LOGIN else long_calls if path in _LONG_METHODS else calls
            methods.unary(f"/{path}", request_type, answer, None, counted, loop)
        admit, renewal = self._admission.stream, rpc.LeaseKeepAliveRequest
        keep_alive = admit(one_by_one(renewal, self._leases.keep_alive))
        methods.bidirectional("/etcdserverpb.Lease/LeaseKeepAlive", keep_alive, loop, renewal)
        observe = admit(self._begin_observe)
        methods.bidirectional("/v3electionpb.Election/Observe", observe, loop, elections.LeaderRequest)
        watch, checked_watch = admit(self._begin_watch), admit(partial(self._begin_checked_watch, methods))
        methods.bidirectional("/etcdserverpb.Watch/Watch", watch, loop, begin_checked=checked_watch)
        snapshot = "/etcdserverpb.Maintenance/Snapshot"
        methods.streaming(snapshot, rpc.SnapshotRequest, lambda *_: self._snapshot(), run, long_calls.admit, loop)

    def _snapshot(self) -> Generator[Message, None, None]:
        if self._admission.refusal is failures.SERVER_STOPPED:
            raise refusal_with(failures.SERVER_STOPPED)
        yield from self._maintenance.snapshot(self.read_locally)

    def begin_http(self, connection: Connection) -> Session:
        """Serve a client that speaks HTTP/1.1, with the JSON gateway and the pages of pages.py."""
        return Session(connection, self._handle_http)

    def begin_http2(self, call: Call) -> Receiver:
        """The same for one request of HTTP/2."""
        return Http2Exchange(call, self._handle_http)

    def _handle_http(self, request: Request, response: Response) -> None:
        is_call = self._gateway.serves(request.path)
        if is_call and not self._origins.admit(request, response):
            return
        if request.method == "OPTIONS":
            response.allow()
        elif is_call:
            self._gateway.handle(request, response)
        else:
            self._pages.handle(request, response)
        self._backend.run()

    def _begin_in_background(self, begin: Callable[[], None]) -> None:
        def work() -> None:
            begin()
            self._backend.run()

        self._run_in_background(work)

    def _begin_watch(self, call: Call) -> Receiver:
        stream = WatchStream(self._hub, self._backend.header, call)
        at_end(call, stream.over)
        return stream

    def _begin_checked_watch(self, methods: GuardedMethods, call: Call) -> Receiver:
        stream = CheckedWatchStream(self._hub, self._backend.header, call, methods.callers)
        at_end(call, stream.over)
        methods.judge_again(call, stream.judge)
        return stream

    def _begin_observe(self, call: Call) -> Receiver:
        return _Observation(self._concurrency, call)

    # ---- this member's state -----------------------------------------------------------------------------------------

    def read_locally(self, read: Callable[[StateMachine], T]) -> T | None:
        """Read this member's state, and wait for the result. Returns None if the node is stopping, or if the replica
        has not answered within a minute, for example because the disk hangs."""
        caller = BlockingCaller()
        self._host.submit(LocalQuery(read, caller))
        outcome = caller.wait(60.0)
        return outcome.value if isinstance(outcome, Served) else None

    def _observe(self, session: int) -> None:
        self._machine.observers = {session: self._link}

    def _read_leases(self) -> LeaseTable:
        status = self._host.status()
        if not status.serving:
            return LeaseTable(0, {})
        leases = self.read_locally(lambda machine: machine.leases.copy()) or {}
        return LeaseTable(status.term, leases, self._is_corrupt())

    def _is_corrupt(self) -> bool:
        """Whether the alarm CORRUPT is raised. Then writes of etcd's API fail, even those that this server makes
        itself, for example to revoke an expired lease. Safe from any thread."""
        return rpc.CORRUPT in {kind for _, kind in list(self._machine.alarms)}

    def raise_corrupt_alarm(self) -> None:
        """Propose the alarm, unless it is raised. As in etcd, member 0 stands for an unknown one. May fail silently."""
        if not self._is_corrupt():
            request = rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, alarm=rpc.CORRUPT)
            self._backend.write_as_server(request_operation(RequestKind.ALARM, request), lambda _: None)
            self._backend.run()

    # ---- between members ---------------------------------------------------------------------------------------------

    def _leader_addresses(self) -> list[str]:
        return self._host.membership.all_addresses_of(self._host.status().leader_id)

    def _connect(
        self, address: str, received: Callable[[bytes], None], ended: Callable[[StatusCode, str], None]
    ) -> OpenedStream:
        membership = self._host.membership
        headers = (*membership.headers, *proof_of_membership(self._machine.auth))
        return stream_type(membership.transport)(address, METHOD, received, ended, tls=membership.tls, metadata=headers)

    def serve_call(self, method: str, request: bytes, answer: Callable[[bytes, int, str], None]) -> bool:
        """Call a method of etcd's API for a client that uses the project's own protocol (context.ServeCall)."""

        def reply(outcome: object) -> None:
            if isinstance(outcome, failures.Failure):
                answer(b"", outcome.status, outcome.text)
            else:
                assert isinstance(outcome, Message)
                answer(outcome.SerializeToString(), 0, "")

        if not self._backend.host.is_leader:
            return False
        if method not in self._for_clients:
            reply(failures.UNKNOWN_METHOD)
            return True
        request_type, carry_out = self._for_clients[method]
        try:
            serve(carry_out, request_type.FromString(request), reply)
        except DecodeError:
            reply(failures.MALFORMED)
        return True

    def serve_member(self, request: wire.ClientRequest, answer: Callable[[int | None], None]) -> None:
        """Answer a request that another member sends to the leader for its own clients (leader_link.py). `answer` gets
        None if this member does not lead, or if the request fails."""

        def reply(outcome: object) -> None:
            answer(outcome if isinstance(outcome, int) else None)

        if not self._backend.host.is_leader:
            answer(None)
        elif request.read_index:
            self._backend.read(lambda machine: machine.applied_index, reply)
        elif request.keep_alive:
            self._leases.renew(request.keep_alive, reply)
        else:
            self._leases.remaining(request.time_to_live, reply)


class _Observation:
    """A call of Election.Observe: one request, and responses until the client ends the call."""

    def __init__(self, concurrency: Concurrency, call: Call) -> None:
        self._concurrency = concurrency
        self._call = call

    def received(self, data: bytes) -> None:
        def tell(outcome: elections.LeaderResponse | failures.Failure) -> None:
            if isinstance(outcome, failures.Failure):
                finish(self._call, outcome)
            else:
                self._call.send(outcome.SerializeToString(), observer.go_on)

        # Ignore further requests. They must not reach `guard._CheckedStream` either: after a change of rights, it
        # checks only the last request again, which may name another election than the observed one.
        self._call.receiver = DISCARD
        try:
            request = elections.LeaderRequest.FromString(data)
        except DecodeError:
            finish(self._call, failures.MALFORMED)
            return
        observer = self._concurrency.observe(request, tell)
        if self._call.add_callback(observer.stop):
            observer.begin()

    def closed(self) -> None: ...
