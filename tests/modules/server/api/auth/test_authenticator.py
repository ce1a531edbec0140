"""The checks of single calls and streams, when permissions change between a call and its response."""

import time
from dataclasses import replace
from types import SimpleNamespace

import pytest

from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import (
    ASK_AGAIN,
    FOUND,
    REFUSED,
    Code,
    Operation,
    Result,
    Status,
    encode_operations,
)
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.sockets.accounts import MEMBERS
from raftkv.common.rpc.sockets.ports import SHARED
from raftkv.common.rpc.sockets.sources import Source
from raftkv.core.replica.inputs import Applied, Served, Write
from raftkv.core.state.auth.auth import Auth, AuthRole, User
from raftkv.core.state.etcd.leases import LeaseRecord
from raftkv.core.state.hooks import Hooks
from raftkv.server.api.authenticator import Authenticator
from raftkv.server.api.etcd.service import EtcdApi
from raftkv.server.api.native.service import NativeApi
from raftkv.server.services.auth.callers import Caller, Callers, proof_of_membership
from raftkv.server.services.leases.service import NEEDS_LOGIN
from raftkv.server.services.server import Server
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import election_pb2 as elections
from raftkv.wire.etcd import lock_pb2 as locks
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.fake_host import LIMITS, FakeHost, offline_listener
from tests.support.long_tests import quick_test
from tests.support.request_machine import Machine

pytestmark = quick_test

RANGE, PUT, REVOKE = "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Put", "/etcdserverpb.Lease/LeaseRevoke"
SERVE, STREAM, BACKUP = "/RaftNode/ServeClient", "/RaftNode/ServeClientStream", "/RaftNode/Backup"
OBSERVE = "/v3electionpb.Election/Observe"
DENIED = StatusCode.PERMISSION_DENIED, "etcdserver: permission denied"
ANN = Auth(True, 5, b"key", {"ann": User(b"hash", frozenset("r"))}, {"r": AuthRole({(b"a", b"b"): 2})}, 5)
AS_ROOT = replace(ANN, users={"ann": User(b"hash", frozenset(["root"]))})
WITHOUT_RIGHTS = replace(ANN, revision=6, roles={"r": AuthRole()}, restricted_at=6)
SET = encode_operations([Operation(Code.SET, b"a")], 0, 0)
REVOCATION = rpc.LeaseRevokeRequest(ID=7)
REVOKING = request_operation(RequestKind.LEASE_REVOKE, REVOCATION)
LASTING = {
    BACKUP: wire.BackupRequest(),
    "/etcdserverpb.Maintenance/Snapshot": rpc.SnapshotRequest(),
    OBSERVE: elections.LeaderRequest(name=b"a"),
    "/v3lockpb.Lock/Lock": locks.LockRequest(name=b"a", lease=7),
    "/v3electionpb.Election/Campaign": elections.CampaignRequest(name=b"a", lease=7),
}
"""Path -> a request after which the call stays open."""


class Call:
    """Of a client whose certificate names a user."""

    is_member = False
    port = SHARED
    source = Source("127.0.0.1")
    account = MEMBERS
    request = SimpleNamespace(fields={})

    def __init__(self, common_name="", **metadata):
        self.common_name = common_name
        self._metadata = metadata
        self.outcome = None
        self.replies = []

    def metadata(self, name):
        return self._metadata.get(name, "")

    def add_callback(self, _):
        return True

    def is_active(self):
        return True

    def takes(self, size):
        return True

    def hold(self, size): ...

    def release(self, size): ...

    def widen_window(self): ...

    def time_remaining(self):
        return 1.0

    def send(self, data, sent=None):
        self.replies.append(wire.ClientReply.FromString(data))

    def respond(self, data):
        self.outcome = data

    def finish(self, code, details, had_no_effect=False):
        self.outcome = self.outcome or (code, details)


class Node:
    """Both APIs of a leader whose inputs wait until `respond`. The lease 7 has the key `a`."""

    def __init__(self, limits=LIMITS):
        self.host, self.inputs = FakeHost(), []
        self.host.submit_instead, self.host.etcd_api_enabled = self.inputs.append, True
        self.machine = machine = self.host.machine = Machine(
            hooks=Hooks(auth_changed=lambda: self._authenticator.check_open_calls())
        )
        machine.auth, machine.leases[7] = ANN, LeaseRecord(60)
        machine.put(b"a", b"", 7, 1)
        self._server = Server(self.host, replace(limits, max_batch_bytes=1 << 20), 1.0, lambda work: work())
        self._authenticator = Authenticator(self._server)
        listener = offline_listener(lambda bug: pytest.fail(repr(bug)), lambda work: None)
        self.find = listener.methods.find
        self.native = NativeApi(self._server, self._authenticator, listener)
        EtcdApi(self._server, self._authenticator, listener)

    def change(self, auth):
        self.machine.auth = auth
        self._authenticator.check_open_calls()

    def call(self, path, *requests, call=None):
        call = call or Call("ann")
        try:
            call.receiver = self.find(path).begin(call)
        except RpcError as refusal:
            call.finish(refusal.code, refusal.details)
        else:
            self.send(call, *requests)
        return call

    def send(self, call, *requests):
        for request in requests:
            call.receiver.received(request if isinstance(request, bytes) else request.SerializeToString())

    def respond(self):
        """Carry out the oldest input."""
        item = self.inputs.pop(0)
        item.caller.respond(
            Applied(self.host.apply(item)) if isinstance(item, Write) else Served(item.read(self.machine))
        )


@pytest.fixture
def node():
    return Node()


@pytest.mark.parametrize(("is_anonymous", "number"), [(True, NEEDS_LOGIN), (False, 60)])
def test_leader_renews_no_lease_for_a_follower_that_has_not_checked_its_caller(node, is_anonymous, number):
    """The follower has not applied yet that authentication is on."""
    request = wire.ClientRequest(id=1, keep_alive=7, is_anonymous=is_anonymous)
    call = node.call(STREAM, request, call=Call(**dict(proof_of_membership(ANN))))
    while node.inputs:  # the renewal is an entry of the log
        node.respond()
    assert [(reply.code, reply.number) for reply in call.replies] == [(0, number)]


def test_request_is_checked_if_authentication_is_enabled_after_its_headers(node):
    node.change(Auth())
    call = node.call(RANGE, call=Call())
    node.change(ANN)
    node.send(call, rpc.RangeRequest(key=b"a"))
    assert call.outcome == (StatusCode.INVALID_ARGUMENT, "etcdserver: user name is empty")


@pytest.mark.parametrize(
    ("path", "message", "code"),
    [
        (RANGE, rpc.RangeRequest(key=b"a"), StatusCode.UNAVAILABLE),
        (RANGE, rpc.RangeRequest(key=b"a", range_end=b"z", serializable=True), StatusCode.UNAVAILABLE),
        ("/etcdserverpb.KV/Txn", rpc.TxnRequest(compare=[rpc.Compare(key=b"a")]), StatusCode.UNAVAILABLE),
        ("/etcdserverpb.Lease/LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=7, keys=True), StatusCode.UNAVAILABLE),
        ("/etcdserverpb.Maintenance/HashKV", rpc.HashKVRequest(), StatusCode.UNAVAILABLE),
        ("/etcdserverpb.Auth/UserList", rpc.AuthUserListRequest(), StatusCode.UNAVAILABLE),
        ("/v3electionpb.Election/Leader", elections.LeaderRequest(name=b"a"), StatusCode.UNKNOWN),
        (SERVE, wire.ServeClientRequest(get=b"a"), StatusCode.UNAUTHENTICATED),
    ],
)
def test_read_that_began_before_authentication_was_enabled_shows_nothing(node, path, message, code):
    node.change(Auth())
    call = node.call(path, message, call=Call())
    node.change(ANN)
    node.respond()
    assert call.outcome[0] == code


def test_read_under_the_lease_shows_nothing_if_authentication_is_enabled_just_before(node):
    def read_late(keys):
        node.change(ANN)
        return node.machine.find_each(keys)

    node.change(Auth())
    node.host.read_without_lock = read_late
    assert node.call(SERVE, wire.ServeClientRequest(get=b"a"), call=Call()).outcome[0] == StatusCode.UNAUTHENTICATED


def test_range_under_the_lease_shows_nothing_if_authentication_is_enabled_just_before(node):
    def read_late(keys):
        node.change(ANN)
        return node.machine.find_each(keys)

    node.change(Auth())
    node.host.read_without_lock = read_late
    call = node.call("/etcdserverpb.KV/Range", rpc.RangeRequest(key=b"a"), call=Call())
    assert call.outcome is None
    node.respond()
    assert call.outcome[0] == StatusCode.UNAVAILABLE


@pytest.mark.parametrize("path", [*LASTING, STREAM, "/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"])
def test_call_that_began_without_a_user_ends_when_authentication_is_enabled(node, path):
    node.change(Auth())
    call = node.call(path, *[LASTING[path]] if path in LASTING else [], call=Call())
    assert call.outcome is None
    node.change(ANN)
    assert call.outcome == (StatusCode.UNAVAILABLE, "authentication has been enabled")


@pytest.mark.parametrize("path", LASTING)
def test_call_ends_when_its_user_loses_the_right(node, path):
    node.change(AS_ROOT)
    call = node.call(path, LASTING[path])
    assert call.outcome is None
    node.change(WITHOUT_RIGHTS)
    assert "permission denied" in call.outcome[1]


@pytest.mark.parametrize("path", LASTING)
def test_call_ends_if_its_user_loses_the_right_while_it_begins(node, path):
    class Slow(Call):
        def metadata(self, name):
            if name == "token":  # the users have been looked up
                node.change(WITHOUT_RIGHTS)
            return ""

    node.change(AS_ROOT)
    assert "permission denied" in node.call(path, LASTING[path], call=Slow("ann")).outcome[1]


def test_observer_that_sends_a_second_request_still_ends_with_the_right_to_the_first(node):
    first, second = (b"a/", b"a0"), (b"b/", b"b0")
    node.change(replace(ANN, roles={"r": AuthRole({first: 2, second: 2})}))
    call = node.call(OBSERVE, elections.LeaderRequest(name=b"a"), elections.LeaderRequest(name=b"b"))
    assert (call.outcome, len(node.inputs)) == (None, 1)
    node.change(replace(ANN, roles={"r": AuthRole({second: 2})}))
    assert call.outcome[1] == DENIED[1]


def test_response_to_a_read_is_checked_again(node):
    call = node.call(RANGE, rpc.RangeRequest(key=b"a"))
    node.change(WITHOUT_RIGHTS)
    node.respond()
    assert call.outcome == DENIED


def test_granted_lease_gets_a_response_though_its_user_was_deleted_after_it_was_applied(node):
    """An error would say that there is no lease."""
    call = node.call("/etcdserverpb.Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=8, TTL=60))
    [write] = node.inputs
    results = node.host.apply(write)
    node.change(replace(ANN, revision=6, users={}))
    write.caller.respond(Applied(results))
    assert rpc.LeaseGrantResponse.FromString(call.outcome).ID == 8


@pytest.mark.parametrize("keeps_right", [True, False])
def test_write_that_was_checked_too_early_is_checked_again(node, keeps_right):
    call = node.call(PUT, rpc.PutRequest(key=b"a1"))
    node.change(replace(ANN, revision=6, restricted_at=6))
    node.respond()
    assert call.outcome is None
    if not keeps_right:
        node.change(replace(WITHOUT_RIGHTS, revision=7, restricted_at=7))
    node.respond()
    assert (node.machine.find(b"a1") is not None, call.outcome == DENIED) == (keeps_right, not keeps_right)


@pytest.fixture
def state():
    return SimpleNamespace(auth=ANN)


@pytest.fixture
def callers(state):
    return Callers(state, lambda token: token)


def test_password_that_changes_while_authentication_is_off_ends_the_login(callers, state):
    caller = callers.identify(Call(token="ann"))
    state.auth = replace(ANN, enabled=False, revision=6)
    caller = caller.renewed()
    state.auth = replace(state.auth, revision=7, users={"ann": User(b"new hash", frozenset("r"))})
    caller = caller.renewed()
    state.auth = replace(state.auth, enabled=True, revision=8)
    with pytest.raises(RpcError, match="invalid auth token"):
        caller.renewed()


def test_new_password_does_not_end_what_a_certificate_allows(callers, state):
    caller = callers.identify(Call("ann"))
    state.auth = replace(ANN, revision=6, users={"ann": User(b"new hash", frozenset("r"))})
    assert caller.renewed().auth is state.auth


def test_certificate_names_the_user_only_without_a_token(callers):
    assert callers.identify(Call("ann")).name == "ann"
    with pytest.raises(RpcError, match="invalid auth token"):
        callers.identify(Call("ann", token="nobody"))


def test_only_a_certificate_proves_a_member_if_members_have_certificates(callers):
    call = Call(**dict(proof_of_membership(ANN)))
    assert callers.identify(call).is_member
    callers.needs_proof = lambda: True
    with pytest.raises(RpcError, match="user name is empty"):
        callers.identify(call)
    call.is_member = True
    assert callers.identify(call).is_member


@pytest.mark.parametrize(
    ("id", "second"), [(5, wire.ClientRequest(id=5, get=[b"a"]).SerializeToString()), (0, b"\xff")]
)
def test_request_with_the_same_id_does_not_end_the_checks_of_the_first(node, id, second):
    """The refusal of bytes that are no request has the id 0."""
    call = node.call(STREAM, wire.ClientRequest(id=id, get=[b"a"]), second)
    node.change(WITHOUT_RIGHTS)
    while node.inputs:
        node.respond()
    unread, refused = (id, 0, bytes([ASK_AGAIN]), []), (id, StatusCode.INVALID_ARGUMENT.value[0], b"", [])
    replies = [(reply.id, reply.code, reply.found, [*reply.values]) for reply in call.replies]
    assert replies == [unread if id else refused, unread]


@pytest.mark.parametrize(
    ("path", "message"),
    [
        (SERVE, wire.ServeClientRequest(get=b"a")),
        (SERVE, wire.ServeClientRequest(request="GET a")),
        (SERVE, wire.ServeClientRequest(keys=b"a")),
        (SERVE, wire.ServeClientRequest(request="KEYS a")),
        (SERVE, wire.ServeClientRequest(batch=SET)),
        (SERVE, wire.ServeClientRequest(request="SET a 1")),
        (STREAM, wire.ClientRequest(keys=b"a")),
    ],
)
@pytest.mark.parametrize("is_waiting", [False, True])
def test_native_request_is_denied_if_the_right_is_lost_before_its_result(node, path, message, is_waiting):
    node.change(ANN if is_waiting else WITHOUT_RIGHTS)
    node.native.context.run_long = lambda work: work()
    call = node.call(path, message)
    assert len(node.inputs) == is_waiting
    node.change(WITHOUT_RIGHTS)
    while node.inputs:
        node.respond()
    codes = {code.value[0]: code for code in StatusCode}
    code, details = call.outcome or (codes[call.replies[0].code], call.replies[0].details)
    assert (code, 'user "ann" may not' in details.replace("'", '"')) == (StatusCode.PERMISSION_DENIED, True)


@pytest.mark.parametrize("keys", [[b"a"], [b"a", b"a"]])
def test_read_under_the_lease_shows_nothing_once_the_right_is_lost(node, keys):
    def read_late(keys):
        node.change(WITHOUT_RIGHTS)
        return node.machine.find_each(keys)

    node.host.read_without_lock = node.machine.find_each
    call = node.call(STREAM, wire.ClientRequest(get=keys))
    node.host.read_without_lock = read_late
    node.send(call, wire.ClientRequest(get=keys), wire.ClientRequest(get=keys))
    assert [{*reply.found} for reply in call.replies] == [{FOUND}, {ASK_AGAIN}, {REFUSED}]
    assert [len(reply.values) for reply in call.replies] == [len(keys), 0, 0]


def test_read_shows_nothing_if_the_right_is_lost_before_its_confirmation(node):
    waiting = []
    node.host.serving_term = 1
    node.host.confirm = lambda confirmed: waiting.append(confirmed) or True
    node.host.read_without_lock = lambda keys, confirmed_in=0: node.machine.find_each(keys) if confirmed_in else None
    call = node.call(STREAM, wire.ClientRequest(get=[b"a"]))
    node.send(call, wire.ClientRequest(get=[b"a"]))
    waiting[0](1)
    node.change(WITHOUT_RIGHTS)
    waiting[1](1)
    assert [{*reply.found} for reply in call.replies] == [{FOUND}, {ASK_AGAIN}]


def test_value_of_a_denied_key_is_not_read(node):
    """Its size could decide whether the other keys have to be asked for again."""
    node.machine.put(b"secret", b"value", 0, 2)
    call = node.call(STREAM, wire.ClientRequest(get=[b"secret", b"a"]))
    assert node.inputs[0].read(node.machine).records[0] is None
    node.respond()
    assert [(reply.found, [*reply.values]) for reply in call.replies] == [(bytes([REFUSED, FOUND]), [b""])]


@pytest.mark.parametrize("checks_before", [1, 2, 3])
@pytest.mark.parametrize(
    ("path", "message"),
    [
        (REVOKE, REVOCATION),
        (SERVE, wire.ServeClientRequest(batch=encode_operations([REVOKING], 0, 0))),
    ],
)
def test_lease_is_not_revoked_with_a_key_that_was_attached_after_a_check(
    node, monkeypatch, path, message, checks_before
):
    require, checks = Caller.require, []

    def check_slowly(caller, permissions):
        require(caller, permissions)
        checks.append(caller)
        if len(checks) == checks_before:
            node.machine.put(b"of another user", b"", 7, 2)

    monkeypatch.setattr(Caller, "require", check_slowly)
    call = node.call(path, message)
    node.machine.put(b"of another user", b"", 7, 3)
    while node.inputs:
        node.respond()
    assert node.machine.find(b"of another user") is not None
    assert "permission denied" in (call.replies[0].details if call.replies else call.outcome[1])


def test_batch_is_not_repeated_if_one_of_its_writes_was_applied(node):
    call = node.call(
        SERVE, wire.ServeClientRequest(batch=encode_operations([REVOKING, Operation(Code.SET, b"a")], 0, 0))
    )
    node.machine.put(b"of another user", b"", 7, 2)
    node.respond()
    assert not node.inputs
    results = wire.ServeClientReply.FromString(call.outcome).results
    assert [result.status for result in results] == [Status.FAILED, Status.DONE]


def test_write_cannot_overtake_one_that_may_be_refused(node):
    call = node.call(STREAM, wire.ClientRequest(id=1, batch=SET))
    node.change(replace(ANN, revision=6, restricted_at=6))
    node.send(call, wire.ClientRequest(id=2, batch=SET))
    assert len(node.inputs) == 1
    assert [(reply.id, reply.code) for reply in call.replies] == [(2, StatusCode.FAILED_PRECONDITION.value[0])]


def test_write_cannot_overtake_one_that_was_refused_and_is_sent_again(node):
    call = node.call(STREAM, wire.ClientRequest(id=1, batch=SET))
    node.change(replace(ANN, revision=6, restricted_at=6))
    node.inputs.pop().caller.respond(Applied([Result(Status.FAILED, errors.OLD_AUTH_REVISION.number)]))
    node.send(call, wire.ClientRequest(id=2, batch=SET))
    assert [(reply.id, reply.code) for reply in call.replies] == [(1, 0), (2, StatusCode.FAILED_PRECONDITION.value[0])]
    assert not node.inputs


@pytest.mark.parametrize(
    "fields", [{"get": [b"b"] * 7}, {"batch": encode_operations([Operation(Code.SET, b"b")] * 7, 0, 0)}]
)
def test_number_of_keys_is_checked_before_the_rights_to_them(node, fields):
    call = node.call(STREAM, wire.ClientRequest(id=1, **fields))
    assert [(reply.code, "at most 6 are allowed" in reply.details) for reply in call.replies] == [(3, True)]


@pytest.mark.parametrize("field", ["get", "batch"])
def test_time_to_refuse_many_keys_grows_with_their_number(field):
    """A quadratic check takes several seconds, in which the thread that reads all connections serves nobody else."""
    keys = [b"b"] * 20_000
    batch = encode_operations([Operation(Code.SET, key) for key in keys], 0, 0)
    node = Node(replace(LIMITS, max_batch_operations=len(keys)))
    request = wire.ClientRequest(id=1, batch=batch) if field == "batch" else wire.ClientRequest(id=1, get=keys)
    began = time.thread_time()
    call = node.call(STREAM, request)
    assert time.thread_time() - began < 2.0
    assert [len(reply.refused) for reply in call.replies] == [len(keys)]
