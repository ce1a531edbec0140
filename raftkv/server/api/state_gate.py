"""Names the kind of each method and page, and puts the table of states (services/admission/states.py) in front of
all methods.

Both transports and the JSON gateway find their methods in one `Methods` object, so no call bypasses the table. A method
or page without a kind is refused.
"""

import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache, partial
from typing import Any, Final

from google.protobuf.message import DecodeError

from raftkv.common.protocol import status_login
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import DISCARD, AnyCall, Receiver, at_end, fail_call
from raftkv.common.rpc.connection import RpcMethod
from raftkv.common.rpc.counting.tally import Tally
from raftkv.common.rpc.errors import RpcError, no_effect
from raftkv.common.rpc.messages import HEAD_BYTES
from raftkv.common.rpc.methods import Methods, Run
from raftkv.server.api.ports import OF_MEMBERS
from raftkv.server.services.admission.states import Kind, Rule, ServingState
from raftkv.server.services.failures import DISK_HANGS, UNKNOWN_METHOD
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc

_CALLS: Final[Mapping[str, Mapping[Kind, str]]] = {
    "/RaftNode/": {
        Kind.PROBE: "Status Found",  # clients, joining nodes and `raftkv init` call them before there is a leader
        Kind.LEADER_ONLY: "ServeClient ServeClientStream Backup TransferLeadership ChangeMembership",
    },
    "/etcdserverpb.KV/": {Kind.LINEARIZABLE_READ: "Range RangeStream", Kind.WRITE: "Put DeleteRange Txn Compact"},
    "/etcdserverpb.Watch/": {Kind.WATCH: "Watch"},
    "/etcdserverpb.Lease/": {
        Kind.LINEARIZABLE_READ: "LeaseTimeToLive LeaseLeases",
        Kind.WRITE: "LeaseGrant LeaseRevoke LeaseKeepAlive",
    },
    "/etcdserverpb.Cluster/": {
        Kind.LINEARIZABLE_READ: "MemberList",
        Kind.ADMINISTRATION: "MemberAdd MemberRemove MemberUpdate MemberPromote",
    },
    "/etcdserverpb.Maintenance/": {
        Kind.STATUS: "Status",
        Kind.LOCAL_READ: "Hash HashKV",
        Kind.BACKUP: "Snapshot",
        Kind.ADMINISTRATION: "Alarm Defragment MoveLeader Downgrade",
    },
    "/etcdserverpb.Auth/": {
        Kind.LOGIN: "Authenticate",
        Kind.LINEARIZABLE_READ: "UserGet UserList RoleGet RoleList",
        Kind.ADMINISTRATION: "AuthEnable AuthDisable AuthStatus UserAdd UserDelete UserChangePassword UserGrantRole "
        "UserRevokeRole RoleAdd RoleDelete RoleGrantPermission RoleRevokePermission",
    },
    "/v3lockpb.Lock/": {Kind.WRITE: "Lock Unlock"},
    "/v3electionpb.Election/": {
        Kind.LINEARIZABLE_READ: "Leader",
        Kind.WATCH: "Observe",
        Kind.WRITE: "Campaign Proclaim Resign",
    },
    "/grpc.health.v1.Health/": {Kind.PROBE: "Check Watch"},
    "/grpc.reflection.v1.ServerReflection/": {Kind.PROBE: "ServerReflectionInfo"},
    "/grpc.reflection.v1alpha.ServerReflection/": {Kind.PROBE: "ServerReflectionInfo"},
    "/livez/": {Kind.PROBE: "serializable_read"},
    "/readyz/": {Kind.PROBE: "data_corruption serializable_read linearizable_read non_learner"},
    "/debug/": {Kind.PROBE: "vars"},
    "": {
        Kind.PROBE: "/ /version /metrics /health /livez /readyz",
        Kind.LOCAL_READ: "/raft.json /doctor.json /lock.json /queues.json /schedules.json /usage.json",
    },
}
KINDS: Final[Mapping[str, Kind]] = {
    **dict.fromkeys(OF_MEMBERS, Kind.PEER),
    **{start + name: kind for start, row in _CALLS.items() for kind, names in row.items() for name in names.split()},
}
"""Path of a method or a page -> its kind."""
_IS_LOCAL: Final[Mapping[str, Callable[[bytes], bool]]] = {
    "/etcdserverpb.KV/Range": lambda data: rpc.RangeRequest.FromString(data).serializable,
    "/etcdserverpb.KV/RangeStream": lambda data: rpc.RangeRequest.FromString(data).serializable,
    "/etcdserverpb.Cluster/MemberList": lambda data: not rpc.MemberListRequest.FromString(data).linearizable,
}
"""Path of a linearizable read -> whether a request makes it a local read."""
type NoteLimit = Callable[[str, AnyCall], None]
"""A callback that reports a call which was refused with RESOURCE_EXHAUSTED before its request was read. Its arguments
are the method's path and the call."""


class StateGate:
    """Refuses, delays and ends the calls that this member can't serve, so that their clients go to another member."""

    def __init__(self, serving_state: ServingState, methods: Methods, run: Run, note_limit: NoteLimit) -> None:
        """Create the gate after all methods have been registered. `run` passes work to the thread that reads the
        clients' connections."""
        self.serving_state = serving_state
        self.streams: dict[tuple[AnyCall, Kind], None] = {}
        """The open streams, each with its kind. The dict needs no lock, since single operations on it are atomic."""
        self.run = run
        self.note_limit = note_limit
        for path, tally in methods.tallies.items():
            method = methods.find(path)
            if method is not None and KINDS.get(path) not in (Kind.PROBE, Kind.PEER):
                methods.add(path, RpcMethod(_GatedMethod(self, path, method, tally).begin, method.loop, method.is_long))

    def tick(self) -> None:
        """End the streams that can't be served any more. Called several times a second."""
        self.serving_state.tick()
        self.serving_state.wake()
        if not self.serving_state.is_serving:
            verdict_of = cache(partial(self.serving_state.verdict, is_open=True))  # there may be thousands of streams
            for call, kind in list(self.streams):
                if isinstance(verdict := verdict_of(kind, _requires_leader(call)), RpcError):
                    fail_call(call, verdict)


class _GatedMethod:
    def __init__(self, gate: StateGate, path: str, method: RpcMethod, tally: Tally) -> None:
        self.gate = gate
        self.kind = KINDS.get(path)
        self.is_local = _IS_LOCAL.get(path)
        self._serving_state = gate.serving_state
        self._begin = method.begin
        self._tally = tally
        self._path = path
        self._is_stream = method.is_long and tally.kind != "unary"

    def begin(self, call: Any) -> Receiver:
        if self._serving_state.is_serving and self.kind is not None and not _requires_leader(call):
            return self.serve(call)
        kind = self.kind_of(call)
        # Until its request arrives, a read may be linearizable or local. It is treated as linearizable here: a member
        # that serves linearizable reads also serves local ones.
        verdict = UNKNOWN_METHOD if kind is None else self._serving_state.verdict(kind, _requires_leader(call))
        if verdict is Rule.SERVE:
            return self.serve(call)
        if isinstance(verdict, RpcError) and self.is_local is None:
            return self.refuse(call, verdict)
        return _UndecidedCall(self, call)

    def kind_of(self, call: AnyCall) -> Kind | None:
        is_status_login = self.kind is Kind.LOGIN and status_login.HEADER.encode() in call.request.fields
        return Kind.STATUS if is_status_login and self._serving_state.serves_status_login else self.kind

    def serve(self, call: Any) -> Receiver:
        if self._is_stream and self.kind is not None:
            self.gate.streams[call, self.kind] = None
            at_end(call, partial(self.gate.streams.pop, (call, self.kind), None))
        try:
            return self._begin(call)
        except RpcError as refusal:
            if refusal.code is StatusCode.RESOURCE_EXHAUSTED:
                self.gate.note_limit(self._path, call)
            raise

    def refuse(self, call: AnyCall, failure: RpcError) -> Receiver:
        """End the call without serving it. Like `begin`, this raises RpcError, or responds and returns a receiver."""
        self._tally.count(call)
        if failure is DISK_HANGS and self._path == "/RaftNode/ServeClient":
            # Respond as a member without a leader does, since the clients of ServeClient would take an error for an
            # unknown outcome.
            call.send(wire.ServeClientReply(success=False, leader_id=0).SerializeToString())
            call.finish()
            return DISCARD
        # Only errors of the native API may get a longer text. Those of etcd's API must keep their exact text.
        is_native = self.kind is Kind.LEADER_ONLY
        raise no_effect(failure.code, failure.details) if is_native else failure.new()


class _UndecidedCall:
    """Keeps the requests of a call until its kind is known, and its verdict is no longer WAIT."""

    def __init__(self, method: _GatedMethod, call: Any) -> None:
        self._method = method
        self._call = call
        self._lock = threading.RLock()  # the gateway passes large requests in another thread
        self._requests: list[bytes] = []
        self._is_closed = False
        self._receiver: Receiver | None = None
        method.gate.serving_state.waiting[self] = self._wake
        at_end(call, self._forget)

    def _forget(self) -> None:
        self._method.gate.serving_state.waiting.pop(self, None)

    def received(self, data: bytes) -> None:
        with self._lock:
            if self._receiver is not None:
                self._receiver.received(data)
            else:
                self._call.hold(len(data) + HEAD_BYTES)
                self._requests.append(data)
                self._decide()

    def closed(self) -> None:
        with self._lock:
            if self._receiver is not None:
                self._receiver.closed()
            else:
                self._is_closed = True
                self._decide()

    def _wake(self) -> None:
        self._method.gate.run(partial(self._call.attempt, self._decide))

    def _decide(self) -> None:
        method = self._method
        call = self._call
        with self._lock:
            kind = self._kind()
            if self._receiver is not None or kind is None or not call.is_active():
                return
            verdict = method.gate.serving_state.verdict(kind, _requires_leader(call))
            if verdict is Rule.WAIT:
                return
            self._forget()
            self._receiver = DISCARD
            requests, self._requests = self._requests, []
            call.release(sum([len(data) + HEAD_BYTES for data in requests]))
            try:
                self._receiver = method.refuse(call, verdict) if isinstance(verdict, RpcError) else method.serve(call)
            except RpcError as refusal:
                fail_call(call, refusal)
            for data in requests:
                self._receiver.received(data)
            if self._is_closed:
                self._receiver.closed()

    def _kind(self) -> Kind | None:
        """Return the call's kind; None while it depends on a request that may still come."""
        is_local = self._method.is_local
        if is_local is not None and not self._requests and not self._is_closed:
            return None
        with suppress(DecodeError):
            if is_local is not None and self._requests and is_local(self._requests[0]):
                return Kind.LOCAL_READ
        return self._method.kind


def _requires_leader(call: AnyCall) -> bool:
    return call.request.fields.get(b"hasleader") == b"true"
