"""The service Auth: the same responses as etcd's, and users that all members know."""

import random
import shutil
from contextlib import ExitStack, closing
from functools import partial
from itertools import cycle

import grpc
import pytest

from raftkv import Client
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.etcd.comparison import ETCD, Reference, Server, etcdctl
from tests.support.auth_requests import random_auth_request
from tests.support.long_tests import LONG, slow_test
from tests.support.processes import Cluster, wait_until
from tests.support.settings import STEADY

SETTINGS = {**STEADY, "BCRYPT_COST": 4}
ROOT = [rpc.AuthUserAddRequest(name="root", password="p"), rpc.AuthUserGrantRoleRequest(user="root", role="root")]
"""Without this user, authentication can't be enabled."""
ENDS_TOKENS = (
    *(rpc.AuthEnableRequest, rpc.AuthDisableRequest),
    *(rpc.AuthUserAddRequest, rpc.AuthUserDeleteRequest, rpc.AuthUserChangePasswordRequest),
)
"""Requests after which another token may be needed."""


def log_in(server):
    """As root, with either of the passwords that the random requests set."""
    server.token = ""
    for password in ("p", "q"):
        response = server.ask(rpc.AuthenticateRequest(name="root", password=password))
        if not isinstance(response, tuple):
            server.token = response.token
    return server.token != ""


def may_be_granted(permission):
    return permission.key and (permission.range_end in (b"", b"\0") or permission.key < permission.range_end)


def without_order(response, theirs):
    """The permissions in a response. etcd sorts them by key alone. If a key has several, it may also keep the old type
    of one beside the new one."""
    if not isinstance(response, rpc.AuthRoleGetResponse):
        return response
    is_double = len({(each.key, each.range_end) for each in theirs.perm}) < len(theirs.perm)
    return {(each.key, each.range_end, None if is_double else each.permType) for each in response.perm}


@pytest.mark.skipif(ETCD is None, reason="etcd is not installed")
@pytest.mark.parametrize("seed", range(10 if LONG else 1))
@slow_test
def test_random_requests_get_the_same_responses_as_from_etcd(seed, tmp_path):
    rng = random.Random(seed)
    enabled = 0
    with Cluster(tmp_path, 1, SETTINGS, is_forked=True) as cluster, ExitStack() as opened:
        cluster.start()
        servers = [opened.enter_context(closing(each)) for each in (Reference(), Server(cluster.addresses[0]))]
        requests = [random_auth_request(rng)[1] for _ in range(600 if LONG else 60)]
        for request in (*ROOT, rpc.AuthEnableRequest(), *requests):
            if isinstance(request, rpc.AuthUserAddRequest) and request.name == "root":
                request.ClearField("options")  # else nobody can log in
                request.password = "p"
            if isinstance(request, rpc.AuthRoleGrantPermissionRequest) and not may_be_granted(request.perm):
                continue  # later versions of etcd than 3.4 refuse it, or with another error
            for question in (request, rpc.AuthUserGetRequest(name="a"), rpc.AuthRoleGetRequest(role="b")):
                theirs, ours = (server.ask(question) for server in servers)
                assert without_order(theirs, theirs) == without_order(ours, theirs), question
                if question is request and isinstance(request, ENDS_TOKENS):
                    has_token = [log_in(server) for server in servers]
                    assert has_token[0] == has_token[1]
                    enabled += has_token[0]
    assert enabled > 5


@pytest.fixture(scope="module")
def members(tmp_path_factory):
    """Three members, the users root and ann, and a role that allows the keys that begin with `a`."""
    with Cluster(tmp_path_factory.mktemp("cluster"), 3, SETTINGS, is_forked=True) as cluster, ExitStack() as opened:
        cluster.start()
        members = [opened.enter_context(closing(Server(address))) for address in cluster.addresses]
        for member, request in zip(
            cycle(members),
            [
                *ROOT,
                rpc.AuthUserAddRequest(name="ann", password="a"),
                rpc.AuthRoleAddRequest(name="r"),
                rpc.AuthRoleGrantPermissionRequest(name="r", perm={"permType": 2, "key": b"a", "range_end": b"b"}),
                rpc.AuthUserGrantRoleRequest(user="ann", role="r"),
                rpc.AuthEnableRequest(),
            ],
            strict=False,
        ):
            assert not isinstance(response := member.ask(request), tuple), response
        yield members


def use_as(member, user, password):
    member.token = ""
    response = member.ask(rpc.AuthenticateRequest(name=user, password=password))
    member.token = "" if isinstance(response, tuple) else response.token
    return response


def test_token_of_one_member_is_valid_at_all(members):
    use_as(members[0], "ann", "a")
    for number, member in enumerate(members):
        member.token = members[0].token
        ask = partial(member.ask, rpc.AuthUserGetRequest(name="ann"))  # a follower may not know the token yet
        wait_until(lambda ask=ask: getattr(ask(), "roles", None) == ["r"], "is known")
        put = member.ask(rpc.PutRequest(key=b"a%d" % number))
        assert not isinstance(put, tuple), put
        assert member.ask(rpc.PutRequest(key=b"b"))[1] == "etcdserver: permission denied"


def test_new_password_ends_the_tokens_of_the_old_one(members):
    ann, root = members[:2]
    use_as(ann, "ann", "a")
    use_as(root, "root", "p")
    assert not isinstance(root.ask(rpc.AuthUserChangePasswordRequest(name="ann", password="new")), tuple)
    old_token = (grpc.StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token")
    wait_until(lambda: ann.ask(rpc.RangeRequest(key=b"a")) == old_token, "the token has ended")
    wrong = (
        grpc.StatusCode.INVALID_ARGUMENT,
        "etcdserver: authentication failed, invalid user ID or password",
    )
    assert use_as(ann, "ann", "a") == wrong
    assert use_as(ann, "nobody", "a") == wrong
    assert not isinstance(use_as(ann, "ann", "new"), tuple)
    root.ask(rpc.AuthUserChangePasswordRequest(name="ann", password="a"))


def test_status_shows_whether_authentication_is_enabled(members):
    use_as(members[0], "root", "p")
    status = members[0].ask(rpc.AuthStatusRequest())
    assert status.enabled
    assert status.authRevision >= 7


def test_passwords_are_not_stored(members, tmp_path_factory):
    files = [path.read_bytes() for path in tmp_path_factory.getbasetemp().glob("cluster*/node-*/log-*")]
    assert any(b"$2b$04$" in content for content in files)
    use_as(members[0], "root", "p")
    members[0].ask(rpc.AuthUserAddRequest(name="eve", password="a long password"))
    files = [path.read_bytes() for path in tmp_path_factory.getbasetemp().glob("cluster*/node-*/*") if path.is_file()]
    assert not any(b"a long password" in content for content in files)


@pytest.mark.skipif(ETCD is None or shutil.which("etcdctl") is None, reason="etcd is not installed")
@slow_test
def test_etcd_restores_users_and_roles_from_a_snapshot(members, tmp_path):
    endpoint = ["--endpoints", members[0].address, "--user", "root:p"]
    etcdctl(*endpoint, "snapshot", "save", str(tmp_path / "snapshot"))
    with closing(Reference(str(tmp_path / "snapshot"))) as restored:
        for server in (members[0], restored):
            assert not isinstance(use_as(server, "root", "p"), tuple)
        for question in (
            rpc.AuthUserListRequest(),
            rpc.AuthUserGetRequest(name="ann"),
            rpc.AuthRoleGetRequest(role="r"),
        ):
            theirs, ours = restored.ask(question), members[0].ask(question)
            theirs.header.Clear(), ours.header.Clear()
            assert theirs == ours
        use_as(restored, "ann", "a")
        assert not isinstance(restored.ask(rpc.PutRequest(key=b"a")), tuple)
        assert restored.ask(rpc.PutRequest(key=b"b"))[1] == "etcdserver: permission denied"


@slow_test
def test_each_write_is_applied_once_while_rights_of_others_change(members):
    """Each of these changes makes the state machine refuse the writes that were allowed before it. They are then
    checked and proposed again."""
    root, *others = members
    use_as(root, "root", "p")
    for request in (rpc.AuthUserAddRequest(name="bob", password="b"), rpc.AuthRoleAddRequest(name="x")):
        root.ask(request)
    with Client([member.address for member in members], user="ann", password="a") as client:
        written = [client.set_async(f"a/{number}", "") for number in range(500)]
        for member in others:
            use_as(member, "ann", "a")
        for number in range(50):
            root.ask(rpc.AuthUserGrantRoleRequest(user="bob", role="x"))
            root.ask(rpc.AuthUserRevokeRoleRequest(name="bob", role="x"))
            for member in others:
                put = member.ask(rpc.PutRequest(key=b"a/%d/%d" % (id(member), number)))
                assert not isinstance(put, tuple), put
            written += [client.set_async(f"a/{number}-{i}", "") for i in range(10)]
        for each in written:
            each.result()
    keys = root.ask(rpc.RangeRequest(key=b"a/", range_end=b"a0")).kvs
    assert len(keys) == 500 + 50 * (10 + len(others))
    assert {each.version for each in keys} == {1}
