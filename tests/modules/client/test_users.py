"""Reads of users and roles when a response is lost, or when another client changes them meanwhile."""

import asyncio
from types import SimpleNamespace

import grpc
import pytest

from raftkv import Client, NotApplied, OutcomeUnknown
from raftkv.client import users
from raftkv.client.administration import Administration
from raftkv.client.users import AsyncUsers, Permission
from raftkv.common.protocol import errors
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.auth_pb2 import Permission as PermissionMessage
from tests.support.fake_cluster import FakeCluster
from tests.support.fake_users import abort

LOST = 14, "the connection was lost"
USER_GONE, ROLE_GONE = ((error.status, error.details) for error in (errors.USER_NOT_FOUND, errors.ROLE_NOT_FOUND))


class Responses(grpc.ServerInterceptor):
    """Serves the methods of etcd's Auth service with the next response, or with a failure (code, details)."""

    def __init__(self, **responses):
        self.responses = {name: iter(each) for name, each in responses.items()}

    def intercept_service(self, continuation, details):
        service, _, name = details.method.rpartition("/")
        if service != "/etcdserverpb.Auth":
            return continuation(details)

        def respond(request, context):
            response = next(self.responses[name])
            if isinstance(response, tuple):
                code, text = response
                abort(context, next(each for each in grpc.StatusCode if each.value[0] == code), text)
            return response.SerializeToString()

        return grpc.unary_unary_rpc_method_handler(respond)


@pytest.mark.parametrize(("method", "read"), [("UserList", "all"), ("RoleList", "roles"), ("AuthStatus", "is_enabled")])
def test_read_of_users_whose_response_is_lost_is_not_applied(method, read):
    with FakeCluster(size=1, users=Responses(**{method: [LOST]})) as cluster, Client(cluster.addresses) as client:
        with pytest.raises(NotApplied, match="the connection was lost; nothing was read") as caught:
            getattr(client.users, read)()
        assert caught.value.code == "UNAVAILABLE"


def test_outcome_of_a_change_whose_response_is_lost_is_unknown():
    with (
        FakeCluster(size=1, users=Responses(UserAdd=[LOST])) as cluster,
        Client(cluster.addresses) as client,
        pytest.raises(OutcomeUnknown, match="the connection was lost; it may have been done"),
    ):
        client.users.add("anna", "secret")


@pytest.mark.parametrize(("code", "advice"), [(8, ": try again later"), (14, "")])
def test_refused_change_of_users_is_not_applied(code, advice):
    refusal = code, f"the call was refused; nothing has been done{advice}"
    with (
        FakeCluster(size=1, users=Responses(UserAdd=[refusal])) as cluster,
        Client(cluster.addresses) as client,
        pytest.raises(NotApplied, match=f"the call was refused; nothing was done{advice}$"),
    ):
        client.users.add("anna", "secret")


def test_lists_leave_out_users_and_roles_that_are_removed_meanwhile():
    permission = PermissionMessage(key=b"k")
    responses = Responses(
        UserList=[rpc.AuthUserListResponse(users=["anna", "ben"])],
        UserGet=[USER_GONE, rpc.AuthUserGetResponse(roles=["reader"])],
        RoleList=[rpc.AuthRoleListResponse(roles=["reader", "writer"])],
        RoleGet=[rpc.AuthRoleGetResponse(perm=[permission]), ROLE_GONE],
    )
    with FakeCluster(size=1, users=responses) as cluster, Client(cluster.addresses) as client:
        assert client.users.all() == {"ben": ["reader"]}
        assert client.users.roles() == {"reader": [Permission("read", b"k")]}


@pytest.mark.parametrize("read", ["all", "roles"])
def test_long_lists_may_take_longer_than_the_timeout_of_a_request(monkeypatch, read):
    names, now = [f"name-{number}" for number in range(200)], 0.0
    responses = {
        "UserList": rpc.AuthUserListResponse(users=names),
        "UserGet": rpc.AuthUserGetResponse(),
        "RoleList": rpc.AuthRoleListResponse(roles=names),
        "RoleGet": rpc.AuthRoleGetResponse(),
    }

    def call_leader(path, request, deadline, meaning):
        nonlocal now
        now += 0.5
        assert now < deadline, "no response in time"
        return responses[path.rpartition("/")[2]].SerializeToString()

    monkeypatch.setattr(users, "monotonic", lambda: now)
    client = SimpleNamespace(_timeout=1.0, _administration=SimpleNamespace(call_leader=call_leader))
    assert asyncio.run(getattr(AsyncUsers(client), read)()) == {name: [] for name in names}


def test_enable_takes_one_timeout_for_all_its_requests(monkeypatch):
    responses = Responses(
        AuthEnable=[(errors.ROOT_ROLE_MISSING.status, errors.ROOT_ROLE_MISSING.details), rpc.AuthEnableResponse()],
        UserGrantRole=[rpc.AuthUserGrantRoleResponse()],
    )
    with FakeCluster(size=1, users=responses) as cluster, Client(cluster.addresses) as client:
        deadlines, call_leader = [], Administration.call_leader

        def note(self, path, request, deadline):
            deadlines.append(deadline)
            return call_leader(self, path, request, deadline)

        monkeypatch.setattr(Administration, "call_leader", note)
        client.users.enable()
    assert len(deadlines) == 3
    assert len(set(deadlines)) == 1
