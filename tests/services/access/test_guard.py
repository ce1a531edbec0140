"""The checks of single calls and streams, when permissions change between a call and its answer."""

from __future__ import annotations

import time
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from raftkv.api.etcd_api import _Observation
from raftkv.api.guard import GuardedMethods
from raftkv.api.native.checked_requests import CheckedRequests
from raftkv.api.native.client_calls import ClientCalls
from raftkv.api.native.context import ClientContext
from raftkv.protocol.errors import RequestError
from raftkv.protocol.operations import ASK_AGAIN, Code, Operation, Result, Status, encode_operations
from raftkv.protocol.requests import RequestKind, request_operation
from raftkv.replica.inputs import Applied, Served, Write
from raftkv.rpc import StatusCode
from raftkv.rpc.call import Refusal
from raftkv.rpc.sockets.accounts import Account
from raftkv.server.access.callers import Caller, Callers, Denied, proof_of_membership
from raftkv.server.access.revision import CHECKED, checked_under, revoked_lease
from raftkv.server.failures import AUTH_CHANGED
from raftkv.state.auth.auth import Auth, Role, User
from raftkv.state.etcd.leases import Lease, Leases
from raftkv.state.etcd.requests import checked_revocation, execute_request
from raftkv.state.store import Store
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import election_pb2 as elections
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.bare_rpc import message, serving
from tests.support.fake_host import LIMITS, FakeHost
from tests.support.request_machine import SETTINGS

RANGE, PUT = "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Put"
BACKUP, OBSERVE = "/RaftNode/Backup", "/v3electionpb.Election/Observe"
ENABLED = "authentication has been enabled"
ANN = Auth(True, 5, b"key", {"ann": User(b"hash", frozenset("r"))}, {"r": Role({(b"a", b""): 2})}, 5)
WITHOUT_RIGHTS = replace(ANN, revision=6, roles={"r": Role()}, restricted_at=6)


class Call:
    """Of a client that sends its user's name in the place of a token."""

    common_name = ""
    is_member = False

    def __init__(self, **metadata: str) -> None:
        self._metadata = metadata
        self.outcome: Any = None

    def metadata(self, name: str) -> str:
        return self._metadata.get(name, "")

    def add_callback(self, _: Any) -> bool:
        return True

    def is_active(self) -> bool:
        return True

    def time_remaining(self) -> float:
        return 1.0

    def respond(self, data: bytes) -> None:
        self.outcome = data

    def finish(self, code: StatusCode, details: str) -> None:
        self.outcome = code, details


@pytest.fixture
def state() -> Any:
    return SimpleNamespace(auth=ANN, leases=Leases())


@pytest.fixture
def callers(state: Any) -> Callers:
    return Callers(state, lambda token: token)


@pytest.fixture
def methods(callers: Callers) -> GuardedMethods:
    methods = GuardedMethods(lambda bug: pytest.fail(str(bug)))
    methods.callers = callers
    methods.follow_auth()
    return methods


def find(methods: GuardedMethods, path: str) -> Any:
    """Find a method as the server does."""
    server: Any = SimpleNamespace()
    methods.serve(server)
    return server.find(path)


def begin(methods: GuardedMethods, path: str, request: Any) -> tuple[Call, list[Any]]:
    """Call a method as ann: the call, and what the method gets, each time with the auth revision of the check."""
    taken, call = list[Any](), Call(token="ann")
    methods.unary(path, type(request), lambda request, call: taken.append((call, CHECKED.revision)))
    find(methods, path).begin(call).received(request.SerializeToString())
    return call, taken


def test_method_without_a_permission_check_cannot_be_registered() -> None:
    with pytest.raises(KeyError):
        GuardedMethods(lambda bug: None).unary("/etcdserverpb.KV/New", rpc.RangeRequest, lambda request, call: None)


def test_request_is_checked_if_authentication_is_enabled_after_its_headers(methods: GuardedMethods, state: Any) -> None:
    state.auth = Auth()
    methods.follow_auth()
    methods.unary(RANGE, rpc.RangeRequest, lambda request, call: pytest.fail("it is not checked"))
    call = Call()
    receiver = find(methods, RANGE).begin(call)
    state.auth = ANN
    methods.follow_auth()
    receiver.received(rpc.RangeRequest(key=b"a").SerializeToString())
    assert call.outcome == (StatusCode.INVALID_ARGUMENT, "etcdserver: user name is empty")


def test_read_that_begins_while_authentication_is_enabled_is_not_answered(methods: GuardedMethods, state: Any) -> None:
    """It may begin too late to be ended with the others."""

    def begin_to_read(request: Any, call: Any) -> None:
        state.auth = ANN
        methods.follow_auth()

    state.auth = Auth()
    methods.follow_auth()
    methods.unary(RANGE, rpc.RangeRequest, begin_to_read)
    call = Call()
    find(methods, RANGE).begin(call).received(rpc.RangeRequest(key=b"a").SerializeToString())
    assert call.outcome == (StatusCode.UNAVAILABLE, ENABLED)


@pytest.mark.parametrize("is_enabled_at_once", [False, True])
@pytest.mark.parametrize("path", [BACKUP, OBSERVE])
def test_stream_that_began_without_a_check_ends_when_authentication_is_enabled(
    methods: GuardedMethods, state: Any, path: str, is_enabled_at_once: bool
) -> None:
    def enable(_: Any = None) -> Any:
        state.auth = ANN
        methods.follow_auth()

    def admit(_: Any) -> Any:
        if is_enabled_at_once:
            enable()

    state.auth = Auth()
    methods.follow_auth()
    methods.streaming(BACKUP, wire.BackupRequest, lambda requests, call: iter(()), lambda work: None, admit)  # type: ignore
    methods.bidirectional(OBSERVE, admit, request_type=elections.LeaderRequest)
    call = Call()
    with pytest.raises(Refusal, match=ENABLED) if is_enabled_at_once else nullcontext():
        find(methods, path).begin(call)
        assert call.outcome is None
        enable()
        assert call.outcome == (StatusCode.UNAVAILABLE, ENABLED)


@pytest.mark.parametrize("path", [BACKUP, OBSERVE])
def test_stream_ends_if_its_user_loses_the_right_while_it_begins(
    methods: GuardedMethods, state: Any, path: str
) -> None:
    def lose(_: Any) -> Any:
        state.auth = replace(WITHOUT_RIGHTS, users={"ann": User(b"hash")})
        methods.follow_auth()

    state.auth = replace(ANN, users={"ann": User(b"hash", frozenset(["root"]))})
    methods.streaming(BACKUP, wire.BackupRequest, lambda requests, call: iter(()), lambda work: None, lose)  # type: ignore
    methods.bidirectional(OBSERVE, lose, request_type=elections.LeaderRequest)
    call = Call(token="ann")
    try:
        find(methods, path).begin(call).received(elections.LeaderRequest(name=b"a").SerializeToString())
    except Refusal as refusal:
        call.finish(refusal.code, refusal.details)
    assert "permission denied" in call.outcome[1]


def test_observer_that_sends_a_second_request_still_ends_with_the_right_to_the_first(
    methods: GuardedMethods, state: Any
) -> None:
    concurrency, first, second = Mock(), (b"a/", b"a0"), (b"b/", b"b0")
    state.auth = replace(ANN, roles={"r": Role({first: 2, second: 2})})
    methods.bidirectional(OBSERVE, partial(_Observation, concurrency), request_type=elections.LeaderRequest)
    with serving() as rpc, rpc.connect() as client:
        rpc.methods["Observe"] = find(methods, OBSERVE).begin
        client.begin(1, OBSERVE, ("token", "ann"))
        client.say(*(message(1, elections.LeaderRequest(name=name).SerializeToString()) for name in (b"a", b"b")))
        assert not client.hear_now()
        state.auth = replace(ANN, roles={"r": Role({second: 2})})
        methods.follow_auth()
        assert client.answer(1)[1]["grpc-message"] == "etcdserver: permission denied"
    concurrency.observe.assert_called_once()


def test_answer_to_a_read_is_judged_again(methods: GuardedMethods, state: Any) -> None:
    call, [(checked, revision)] = begin(methods, RANGE, rpc.RangeRequest(key=b"a"))
    assert revision == 5
    state.auth = WITHOUT_RIGHTS
    checked.respond(b"a secret that was written meanwhile")
    assert call.outcome == (StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")


def test_granted_lease_is_answered_though_the_password_has_changed(methods: GuardedMethods, state: Any) -> None:
    """An error would say that there is no lease."""
    call, [(checked, _)] = begin(methods, "/etcdserverpb.Lease/LeaseGrant", rpc.LeaseGrantRequest(TTL=60))
    state.auth = replace(ANN, revision=6, users={"ann": User(b"new hash", frozenset("r"))})
    checked.respond(b"granted")
    assert call.outcome == b"granted"


def test_write_that_was_checked_too_early_is_checked_again(methods: GuardedMethods, state: Any) -> None:
    call, taken = begin(methods, PUT, rpc.PutRequest(key=b"a"))
    state.auth = replace(ANN, revision=6, restricted_at=6)
    taken[0][0].finish(StatusCode.INVALID_ARGUMENT, AUTH_CHANGED.text)
    assert (call.outcome, [revision for _, revision in taken]) == (None, [5, 6])
    state.auth = WITHOUT_RIGHTS
    taken[1][0].finish(StatusCode.INVALID_ARGUMENT, AUTH_CHANGED.text)
    assert call.outcome == (StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")


def test_password_that_changes_while_authentication_is_off_ends_the_login(callers: Callers, state: Any) -> None:
    caller = callers.identify(Call(token="ann"))
    state.auth = replace(ANN, enabled=False, revision=6)
    caller = caller.renewed()
    state.auth = replace(state.auth, revision=7, users={"ann": User(b"new hash", frozenset("r"))})
    caller = caller.renewed()
    state.auth = replace(state.auth, enabled=True, revision=8)
    with pytest.raises(Denied, match="invalid auth token"):
        caller.renewed()


def test_new_password_does_not_end_what_a_certificate_allows(callers: Callers, state: Any) -> None:
    call = Call()
    call.common_name = "ann"
    caller = callers.identify(call)
    state.auth = replace(ANN, revision=6, users={"ann": User(b"new hash", frozenset("r"))})
    assert caller.renewed().auth is state.auth


def test_certificate_names_the_user_only_without_a_token(callers: Callers) -> None:
    call = Call()
    call.common_name = "ann"
    assert callers.identify(call).name == "ann"
    call._metadata["token"] = "nobody"
    with pytest.raises(Denied, match="invalid auth token"):
        callers.identify(call)


def test_only_a_certificate_proves_a_member_if_members_have_certificates(callers: Callers) -> None:
    call = Call(**dict(proof_of_membership(ANN)))
    assert callers.identify(call).is_member
    callers.needs_proof = True
    with pytest.raises(Denied, match="user name is empty"):
        callers.identify(call)
    call.is_member = True
    assert callers.identify(call).is_member


def test_read_that_began_before_authentication_was_enabled_shows_nothing() -> None:
    host, queries, answers = FakeHost(), list[Any](), list[Any]()
    host.submit_instead = queries.append
    calls = ClientCalls(ClientContext(host, LIMITS, lambda work: work()))
    response: Any = SimpleNamespace(respond=answers.append, reserve=lambda size: None, account=Account("10.0.0.1"))
    client: Any = SimpleNamespace(time_remaining=lambda: 1.0)
    calls.serve(wire.ServeClientRequest(get=b"a"), client, response)
    host.run_queued()
    host.machine.auth = ANN
    queries[0].caller.answer(Served(queries[0].read(host.machine)))
    assert [answer.code for answer in answers] == [StatusCode.UNAUTHENTICATED]


def test_lease_with_a_new_key_is_checked_again_before_it_is_revoked() -> None:
    store = Store()
    store.leases[7] = Lease(60, {b"a"})
    revocation = checked_revocation(rpc.LeaseRevokeRequest(ID=7), store.leases)
    store.leases[7].keys.add(b"of another user")
    result = execute_request(store, tuple(revocation), is_checked=True)
    assert result == Result(Status.FAILED, RequestError.OLD_AUTH_REVISION.number)


def test_lease_may_end_while_its_revocation_is_checked() -> None:
    class Ending(Leases):
        def __contains__(self, id: object) -> bool:
            return self.pop(id, None) is not None  # type: ignore[call-overload, no-any-return]

    assert revoked_lease(rpc.LeaseRevokeRequest(ID=7), Ending({7: Lease(60, {b"a"})})) in ({}, {7: Lease(60, {b"a"})})


def stream_of_ann(callers: Callers, host: FakeHost) -> tuple[CheckedRequests, ClientContext, list[wire.ClientReply]]:
    answers = list[wire.ClientReply]()
    stream: Any = SimpleNamespace(
        answer=lambda reply, reserved=0: answers.append(reply),
        account=Account("10.0.0.1"),
        is_member=False,
        is_full=lambda: False,
        takes=lambda size: True,
    )
    context = ClientContext(host, LIMITS, lambda work: work())
    return CheckedRequests(callers.identify(Call(token="ann")), context, stream), context, answers


@pytest.mark.parametrize(
    ("id", "second"), [(5, wire.ClientRequest(id=5, get=[b"a"]).SerializeToString()), (0, b"\xff")]
)
def test_refusal_of_a_request_with_the_same_id_does_not_end_the_checks_of_the_first(
    callers: Callers, state: Any, id: int, second: bytes
) -> None:
    """The refusal of bytes that are no request has the id 0."""
    host, queries = FakeHost(), list[Any]()
    host.submit_instead = queries.append
    requests, _, answers = stream_of_ann(callers, host)
    requests.take(wire.ClientRequest(id=id, get=[b"a"]).SerializeToString())
    requests.take(second)
    host.run_queued()
    state.auth = WITHOUT_RIGHTS
    host.machine.put(b"a", b"secret", 0, 1)
    queries[0].caller.answer(Served(queries[0].read(host.machine)))
    refused, first = answers
    assert (refused.id, refused.code) == (id, StatusCode.INVALID_ARGUMENT.value[0])
    assert (first.id, first.found, [*first.values]) == (id, bytes([ASK_AGAIN]), [])


@pytest.mark.parametrize("keys_before", [set(), {b"a", b"of another user"}])
def test_call_on_a_stream_revokes_a_lease_only_with_the_keys_that_were_checked(
    callers: Callers, state: Any, keys_before: set[bytes]
) -> None:
    """`keys_before`: the lease's keys when this thread checked its previous request, before it got a snapshot."""
    requests, context, _ = stream_of_ann(callers, FakeHost())
    revocations = list[Operation]()

    def revoke(method: str, message: bytes, answer: Any) -> bool:
        revocations.append(checked_revocation(rpc.LeaseRevokeRequest.FromString(message), CHECKED.leases))
        return True

    context.serve_call = revoke
    with checked_under(ANN.revision, {7: Lease(60, keys_before)}):
        pass
    store = Store()
    store.leases[7] = Lease(60)
    store.put(b"a", b"", 7, 1)
    state.leases = store.leases
    message = rpc.LeaseRevokeRequest(ID=7).SerializeToString()
    requests.take(wire.ClientRequest(id=1, call="LeaseRevoke", message=message).SerializeToString())
    [revocation] = revocations
    store.put(b"of another user", b"", 7, 2)
    refused = execute_request(store, tuple(revocation), is_checked=True)
    assert refused == Result(Status.FAILED, RequestError.OLD_AUTH_REVISION.number)
    store.delete(b"of another user", 3)
    assert execute_request(store, tuple(revocation), is_checked=True).status == Status.DONE


@pytest.mark.parametrize("is_on_stream", [False, True])
def test_lease_is_not_revoked_with_a_key_that_was_attached_just_after_the_check(
    monkeypatch: pytest.MonkeyPatch, callers: Callers, state: Any, is_on_stream: bool
) -> None:
    store = Store()
    store.leases[7] = Lease(60)
    store.put(b"a", b"", 7, 1)
    state.leases = store.leases
    require = Caller.require

    def check_slowly(caller: Caller, uses: Any) -> None:
        require(caller, uses)
        store.put(b"of another user", b"", 7, 2)

    monkeypatch.setattr(Caller, "require", check_slowly)
    revocations, revoke = list[Operation](), rpc.LeaseRevokeRequest(ID=7)

    def take(*_: object) -> bool:
        revocations.append(checked_revocation(revoke, CHECKED.leases))
        return True

    if is_on_stream:
        requests, context, _ = stream_of_ann(callers, FakeHost())
        context.serve_call = take
        request = wire.ClientRequest(id=1, call="LeaseRevoke", message=revoke.SerializeToString())
        requests.take(request.SerializeToString())
    else:
        methods = GuardedMethods(lambda bug: pytest.fail(str(bug)))
        methods.callers = callers
        methods.follow_auth()
        path = "/etcdserverpb.Lease/LeaseRevoke"
        methods.unary(path, rpc.LeaseRevokeRequest, lambda request, call: take() and None)
        find(methods, path).begin(Call(token="ann")).received(revoke.SerializeToString())
    [revocation] = revocations
    refused = execute_request(store, tuple(revocation), is_checked=True)
    assert refused == Result(Status.FAILED, RequestError.OLD_AUTH_REVISION.number)


@pytest.mark.parametrize("is_alone", [True, False])
def test_batch_does_not_revoke_a_lease_with_a_key_that_was_attached_after_the_check(
    methods: GuardedMethods, is_alone: bool
) -> None:
    """The call is made again only if none of its writes was applied."""
    host, writes = FakeHost(), list[Any]()
    host.submit_instead = writes.append
    host.machine._use_settings(SETTINGS)
    host.machine.auth, host.machine.leases[7] = ANN, Lease(60)
    host.machine.put(b"a", b"", 7, 1)
    calls = ClientCalls(ClientContext(host, LIMITS, lambda work: work()))

    def serve(request: wire.ServeClientRequest, call: Any) -> None:
        def respond(outcome: wire.ServeClientReply | Refusal) -> None:
            if isinstance(outcome, Refusal):
                call.finish(outcome.code, outcome.details)
            else:
                call.respond(outcome.results)

        calls.serve(request, call, SimpleNamespace(respond=respond, account=Account("10.0.0.1")))  # type: ignore[arg-type]

    methods.callers = Callers(host.machine, lambda token: token)
    methods.unary("/RaftNode/ServeClient", wire.ServeClientRequest, serve)
    operations = [request_operation(RequestKind.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=7)), Operation(Code.SET, b"a")]
    batch = encode_operations(operations[:1] if is_alone else operations, 0, 0)
    call = Call(token="ann")
    find(methods, "/RaftNode/ServeClient").begin(call).received(
        wire.ServeClientRequest(batch=batch).SerializeToString()
    )
    host.run_queued()
    host.machine.put(b"of another user", b"", 7, 2)
    writes[0].caller.answer(Applied(host.apply(writes[0])))
    host.run_queued()
    assert host.machine.find(b"of another user") is not None
    assert len(writes) == 1
    if is_alone:
        assert call.outcome == (
            StatusCode.PERMISSION_DENIED,
            "permission denied: user 'ann' may not write all keys of the lease 7",
        )
    else:
        assert [result.status for result in call.outcome] == [Status.FAILED, Status.DONE]


def test_write_cannot_overtake_one_that_may_be_refused(callers: Callers, state: Any) -> None:
    host, writes = FakeHost(), list[Any]()
    host.submit_instead = writes.append
    requests, _, answers = stream_of_ann(callers, host)
    batch = encode_operations([Operation(Code.SET, b"a")], 0, 0)
    requests.take(wire.ClientRequest(id=1, batch=batch).SerializeToString())
    state.auth = replace(ANN, revision=6, restricted_at=6)
    requests.take(wire.ClientRequest(id=2, batch=batch).SerializeToString())
    host.run_queued()
    assert [type(write) for write in writes] == [Write]
    assert [(reply.id, reply.code) for reply in answers] == [(2, StatusCode.FAILED_PRECONDITION.value[0])]


def test_write_cannot_overtake_one_that_was_refused_and_is_sent_again(callers: Callers, state: Any) -> None:
    host, writes = FakeHost(), list[Any]()
    host.submit_instead = writes.append
    requests, _, answers = stream_of_ann(callers, host)
    batch = encode_operations([Operation(Code.SET, b"a")], 0, 0)
    requests.take(wire.ClientRequest(id=1, batch=batch).SerializeToString())
    host.run_queued()
    state.auth = replace(ANN, revision=6, restricted_at=6)
    writes[0].caller.answer(Applied([Result(Status.FAILED, RequestError.OLD_AUTH_REVISION.number)]))
    requests.take(wire.ClientRequest(id=2, batch=batch).SerializeToString())
    host.run_queued()
    assert [(reply.id, reply.code) for reply in answers] == [(1, 0), (2, StatusCode.FAILED_PRECONDITION.value[0])]
    assert len(writes) == 1


@pytest.mark.parametrize(
    "fields", [{"get": [b"b"] * 7}, {"batch": encode_operations([Operation(Code.SET, b"b")] * 7, 0, 0)}]
)
def test_number_of_keys_is_checked_before_the_rights_to_them(callers: Callers, fields: Any) -> None:
    requests, _, answers = stream_of_ann(callers, FakeHost())
    requests.take(wire.ClientRequest(id=1, **fields).SerializeToString())
    assert [(reply.code, "at most 6 are allowed" in reply.details) for reply in answers] == [(3, True)]


@pytest.mark.parametrize("field", ["get", "batch"])
def test_time_to_refuse_many_keys_grows_with_their_number(callers: Callers, field: str) -> None:
    """A quadratic check takes several seconds, in which the thread that reads all connections serves nobody else."""
    count = 20_000
    keys = [b"b"] * count
    batch = encode_operations([Operation(Code.SET, key) for key in keys], 0, 0)
    requests, context, answers = stream_of_ann(callers, FakeHost())
    context.limits = replace(LIMITS, max_batch_bytes=1 << 20, max_batch_operations=count)
    request = wire.ClientRequest(id=1, batch=batch) if field == "batch" else wire.ClientRequest(id=1, get=keys)
    began = time.thread_time()
    requests.take(request.SerializeToString())
    assert time.thread_time() - began < 2.0
    assert [len(reply.refused) for reply in answers] == [count]
