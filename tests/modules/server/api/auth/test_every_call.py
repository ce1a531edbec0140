"""Every call that a client can make checks the permissions of its user.

A new method, page, text command or kind of request fails here until it has a check and an example.
"""

import re
from enum import Enum

import pytest
from google.protobuf.message import Message

from raftkv.common.protocol.operations import Code, Operation, encode_operations
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.common.protocol.versions import ETCD_VERSION
from raftkv.core.state.text_commands import _CODES
from raftkv.server.api.http.gateway import PATHS
from raftkv.server.api.native.stream_requests import CALLS
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import election_pb2 as elections
from raftkv.wire.etcd import lock_pb2 as locks
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.server.api.auth.members import USERS, change_users, members_with_users, outcome_of, token_of

Need = Enum("Need", "OPEN MEMBER USER ROOT RIGHTS")
"""Who may call a method. RIGHTS: that depends on the request."""
_GROUPS = {
    ("RaftNode", Need.MEMBER): (
        "AppendEntries AppendEntriesStream RequestVote TimeoutNow InstallSnapshot CompareState Identify Introduce"
        " ControlStream ConfirmStream Relay"
    ),
    ("RaftNode", Need.RIGHTS): "ServeClient ServeClientStream",
    ("RaftNode", Need.USER): "Status",
    ("RaftNode", Need.ROOT): "TransferLeadership ChangeMembership Backup Found",
    ("etcdserverpb.KV", Need.RIGHTS): "Range RangeStream Put DeleteRange Txn",
    ("etcdserverpb.KV", Need.ROOT): "Compact",
    ("etcdserverpb.Watch", Need.RIGHTS): "Watch",
    ("etcdserverpb.Lease", Need.USER): "LeaseGrant LeaseLeases",
    ("etcdserverpb.Lease", Need.RIGHTS): "LeaseRevoke LeaseKeepAlive LeaseTimeToLive",
    ("etcdserverpb.Cluster", Need.OPEN): "MemberList",
    ("etcdserverpb.Cluster", Need.ROOT): "MemberAdd MemberRemove MemberUpdate MemberPromote",
    ("etcdserverpb.Maintenance", Need.USER): "Status",
    ("etcdserverpb.Maintenance", Need.RIGHTS): "Alarm",
    ("etcdserverpb.Maintenance", Need.ROOT): "Defragment Hash HashKV Snapshot MoveLeader Downgrade",
    ("etcdserverpb.Auth", Need.OPEN): "Authenticate",
    ("etcdserverpb.Auth", Need.RIGHTS): "UserGet RoleGet",
    ("etcdserverpb.Auth", Need.ROOT): (
        "AuthEnable AuthDisable AuthStatus UserAdd UserList UserDelete UserChangePassword UserGrantRole UserRevokeRole "
        "RoleAdd RoleList RoleDelete RoleGrantPermission RoleRevokePermission"
    ),
    ("v3lockpb.Lock", Need.RIGHTS): "Lock Unlock",
    ("v3electionpb.Election", Need.RIGHTS): "Campaign Proclaim Leader Observe Resign",
    ("grpc.health.v1.Health", Need.OPEN): "Check Watch",
    ("grpc.reflection.v1.ServerReflection", Need.OPEN): "ServerReflectionInfo",
    ("grpc.reflection.v1alpha.ServerReflection", Need.OPEN): "ServerReflectionInfo",
}
NEEDS = {f"/{service}/{name}": need for (service, need), names in _GROUPS.items() for name in names.split()}

OPEN_PAGES = frozenset(["/version", "/debug/vars", "/health", "/livez", "/readyz", "/metrics", "/"])
"""The HTTP pages that need no user, as in etcd. Only raftkv has "/", which has no data: it loads /raft.json."""
USER_PAGES = frozenset(["/raft.json", "/doctor.json", "/lock.json", "/queues.json", "/schedules.json", "/usage.json"])
"""The HTTP pages for any user."""

KEY = b"a/key"
PUT = rpc.PutRequest(key=KEY, value=b"v")
LEADER = elections.LeaderKey(name=b"a/election", key=b"a/election/1", rev=1)
ALLOWED: dict[str, Message] = {
    "/RaftNode/ServeClient": wire.ServeClientRequest(request="SET a/key v"),
    "/RaftNode/ServeClientStream": wire.ClientRequest(id=1, keys=b"a/"),
    "/etcdserverpb.KV/Range": rpc.RangeRequest(key=KEY),
    "/etcdserverpb.KV/RangeStream": rpc.RangeRequest(key=KEY),
    "/etcdserverpb.KV/Put": PUT,
    "/etcdserverpb.KV/DeleteRange": rpc.DeleteRangeRequest(key=KEY),
    "/etcdserverpb.KV/Txn": rpc.TxnRequest(success=[rpc.RequestOp(request_put=PUT)]),
    "/etcdserverpb.Watch/Watch": rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=KEY)),
    "/etcdserverpb.Lease/LeaseRevoke": rpc.LeaseRevokeRequest(ID=8),
    "/etcdserverpb.Lease/LeaseKeepAlive": rpc.LeaseKeepAliveRequest(ID=7),
    "/etcdserverpb.Lease/LeaseTimeToLive": rpc.LeaseTimeToLiveRequest(ID=7, keys=True),
    "/etcdserverpb.Auth/UserGet": rpc.AuthUserGetRequest(name="alice"),
    "/etcdserverpb.Auth/RoleGet": rpc.AuthRoleGetRequest(role="a"),
    "/v3lockpb.Lock/Lock": locks.LockRequest(name=b"a/lock", lease=7),
    "/v3lockpb.Lock/Unlock": locks.UnlockRequest(key=b"a/lock/1"),
    "/v3electionpb.Election/Campaign": elections.CampaignRequest(name=b"a/election", lease=7, value=b"v"),
    "/v3electionpb.Election/Proclaim": elections.ProclaimRequest(leader=LEADER, value=b"v"),
    "/v3electionpb.Election/Leader": elections.LeaderRequest(name=b"a/election"),
    "/v3electionpb.Election/Observe": elections.LeaderRequest(name=b"a/election"),
    "/v3electionpb.Election/Resign": elections.ResignRequest(leader=LEADER),
}
"""Path -> a request that alice may make, and bob may not."""
ROOTS: dict[str, Message] = {"/etcdserverpb.Maintenance/Alarm": rpc.AlarmRequest(action=rpc.AlarmRequest.DEACTIVATE)}
"""Path -> a request that only root may make."""


@pytest.fixture(scope="module")
def members():
    with members_with_users() as members:
        leases = [(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=lease, TTL=600), b"") for lease in (7, 8)]
        keys = [(RequestKind.PUT, rpc.PutRequest(key=b"a/%d" % lease, lease=lease), b"") for lease in (7, 8)]
        change_users(members.leader(), *leases, *keys)
        yield members


@pytest.fixture(scope="module")
def ask(members):
    """Call a method as a user: whether it was refused, and how."""
    channel = members.channel_to(members.leader())
    tokens = {user: token_of(members, user) for user in USERS}

    def ask(path, request, user=""):
        _, details, response = outcome_of(channel, path, request.SerializeToString(), tokens.get(user, user))
        if path == "/RaftNode/ServeClientStream" and response:
            reply = wire.ClientReply.FromString(response)
            details = reply.details or "".join(reply.refused)
        if path == "/etcdserverpb.Watch/Watch" and response:
            details = rpc.WatchResponse.FromString(response).cancel_reason
        return details

    return ask


def test_every_method_of_the_server_has_a_permission_check(members):
    served = set(members.listeners[1].methods.tallies)
    assert served == set(NEEDS)
    assert {path for path, need in NEEDS.items() if need is Need.RIGHTS} == {*ALLOWED, *ROOTS}


@pytest.mark.parametrize("path", [path for path, need in NEEDS.items() if need not in (Need.OPEN, Need.MEMBER)])
def test_method_is_closed_to_others_and_open_to_those_who_may(ask, path):
    request = ALLOWED.get(path) or ROOTS.get(path) or rpc.StatusRequest()
    assert "user name is empty" in ask(path, request)
    assert "invalid auth token" in ask(path, request, "nobody")
    assert ("permission denied" in ask(path, request, "bob")) == (NEEDS[path] is not Need.USER)
    assert ("permission denied" in ask(path, request, "alice")) == (NEEDS[path] is Need.ROOT or path in ROOTS)
    if path != "/etcdserverpb.Auth/AuthDisable":
        assert "permission denied" not in ask(path, request, "root")


def test_json_paths_and_pages_have_permission_checks(members):
    assert {f"/{path}" for path in PATHS.values()} <= set(NEEDS)
    pages = {re.sub("(/livez|/readyz)/.*", r"\1", path) for path in members.leader().apis.http.pages}
    assert pages == OPEN_PAGES | USER_PAGES


@pytest.mark.parametrize("command", ["GET", "KEYS", *_CODES])
def test_text_command_needs_rights(ask, command):
    rest = {"GET": "a/x", "KEYS": "a/", "DEL": "a/x", "CAS": "a/x 1 2"}.get(command, "a/x 1")
    request = wire.ServeClientRequest(request=f"{command} {rest}")
    assert ask("/RaftNode/ServeClient", request) == "user name is empty"
    assert ask("/RaftNode/ServeClient", request, "bob").startswith("permission denied: user 'bob' may not ")
    assert "denied" not in ask("/RaftNode/ServeClient", request, "alice")


OF_MEMBERS = {"read_index": True, "keep_alive": 7, "time_to_live": 7, "statuses_only": True}
IN_STREAMS = {
    "batch": encode_operations([Operation(Code.SET, KEY)], 0, 0),
    "get": [KEY],
    "keys": b"a/",
    "call": "Range",
}
"""Field of a request in a stream -> a value that alice may send, and bob may not."""


def test_every_kind_of_request_in_a_stream_is_known():
    others = {"id", "message", "read", "auth_revision", "is_anonymous", "sender", "deadlines", "guards"}
    assert {field.name for field in wire.ClientRequest.DESCRIPTOR.fields} == {*OF_MEMBERS, *IN_STREAMS, *others}


@pytest.mark.parametrize("field", [*OF_MEMBERS, *IN_STREAMS])
def test_request_in_a_stream_needs_rights(ask, field):
    request = wire.ClientRequest(id=1, **{field: {**OF_MEMBERS, **IN_STREAMS}[field]})
    if field == "call":
        request.message = rpc.RangeRequest(key=KEY).SerializeToString()
    path = "/RaftNode/ServeClientStream"
    assert ask(path, request) == "user name is empty"
    assert ask(path, request, "bob").startswith("permission denied")
    assert ask(path, request, "alice").startswith("permission denied") == (field in OF_MEMBERS)


@pytest.mark.parametrize("read", wire.Read.values())
def test_each_kind_of_read_needs_rights(ask, read):
    request = wire.ClientRequest(id=1, get=[KEY], read=read)
    assert ask("/RaftNode/ServeClientStream", request, "bob").startswith("permission denied")
    assert ask("/RaftNode/ServeClientStream", request, "alice") == ""


ONLY_IN_STREAMS = [
    ("BeforeDeletion", wire.BeforeDeletionRequest(prefix=b"a/")),
    ("GetMany", wire.GetManyRequest(keys=[KEY])),
    ("Jobs", wire.JobsRequest(name=b"a/queue", id=b"1")),
    ("OldKeys", wire.OldKeysRequest(key=b"a/", range_end=b"a0", revision=1)),
    ("Queues", wire.QueuesRequest(name=b"a/queue")),
    ("Wait", wire.WaitRequest(name=b"a/queue")),
    ("Wait", wire.WaitRequest(name=b"a/lock", lease=7)),
    ("Wait", wire.WaitRequest(name=b"a/semaphore", lease=7, is_shared=True)),
]


@pytest.mark.parametrize(("method", "message"), ONLY_IN_STREAMS)
def test_method_that_only_streams_have_needs_rights(ask, method, message):
    request = wire.ClientRequest(id=1, call=method, message=message.SerializeToString())
    assert ask("/RaftNode/ServeClientStream", request, "bob").startswith("permission denied")
    assert ask("/RaftNode/ServeClientStream", request, "alice") == ""


def test_unknown_method_in_a_stream_is_not_mistaken_for_a_lack_of_rights(ask):
    request = wire.ClientRequest(id=1, call="LeaseGrant")
    assert "does not have the method: upgrade the client" in ask("/RaftNode/ServeClientStream", request, "bob")


# RenewLeases has no twin in etcd's API, and refuses single leases
# (tests/modules/client/coordination/holds/test_many_holders.py).
# Nor have Usage, Locks and Schedules, which leave out what the user may not read
# (tests/modules/client/keys/test_space.py, tests/modules/server/services/observation).
@pytest.mark.parametrize(
    "method", sorted(CALLS.keys() - {*dict(ONLY_IN_STREAMS), "RenewLeases", "Usage", "Locks", "Schedules"})
)
def test_method_has_the_same_permission_check_in_a_stream(ask, method):
    paths = [path for path in NEEDS if path.endswith(f"/{method}")]
    assert paths, f"add {method} to ONLY_IN_STREAMS"
    (path,) = paths
    message = ALLOWED.get(path, rpc.StatusRequest())
    request = wire.ClientRequest(id=1, call=method, message=message.SerializeToString())
    is_denied = "permission denied" in ask("/RaftNode/ServeClientStream", request, "bob")
    assert is_denied == ("permission denied" in ask(path, message, "bob"))


NEEDING_RIGHTS = {RequestKind.TXN: ALLOWED["/etcdserverpb.KV/Txn"], RequestKind.ALARM: rpc.AlarmRequest(action=1)}
"""The other kinds need rights even if the request is empty."""


@pytest.mark.parametrize("kind", RequestKind)
def test_request_in_a_batch_needs_rights(ask, kind):
    """A lease without keys is nobody's."""
    message = NEEDING_RIGHTS.get(kind, rpc.StatusRequest())
    operation = Operation(Code.REQUEST, bytes([kind]), message.SerializeToString())
    request = wire.ServeClientRequest(batch=encode_operations([operation], 0, 0))
    is_free = kind in (RequestKind.LEASE_GRANT, RequestKind.LEASE_REVOKE)
    assert ask("/RaftNode/ServeClient", request, "bob").startswith("permission denied") != is_free


def test_members_are_listed_without_a_login_as_in_the_reported_version_of_etcd(members):
    """Patroni before 4.1 asks for them before it logs in. etcd's Go client 3.7 may refuse a version below 3.6."""
    assert (3, 6, 0) <= tuple(map(int, ETCD_VERSION.split("."))) < (3, 6, 9)
    channel = members.channel_to(members.leader())
    for token in ("", "expired"):
        _, details, response = outcome_of(channel, "/etcdserverpb.Cluster/MemberList", b"", token)
        assert (details, [member.ID for member in rpc.MemberListResponse.FromString(response).members]) == ("", [1])


ADD_ROLE = request_operation(RequestKind.ROLE_ADD, rpc.AuthRoleAddRequest(name="new"))


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"get": [b"b"]}, "read the key 'b'"),
        ({"keys": b"b/"}, "read all keys that begin with 'b/'"),
        ({"keys": b""}, "read all keys"),
        ({"call": "Range", "message": b"\n\1a\x12\1z"}, "read all keys from 'a' up to 'z'"),
        ({"call": "Range", "message": b"\n\1a\x12\1\0"}, "read all keys from 'a' on"),
        ({"call": "LeaseKeepAlive", "message": b"\x08\7"}, "write all keys of the lease 7"),
        ({"batch": encode_operations([ADD_ROLE], 0, 0)}, "do this without the role root"),
        ({"batch": encode_operations([Operation(Code.SET, "ä".encode())], 0, 0)}, "write the key 'ä'"),
        ({"get": [b"\xff\n"]}, r"read the key '\xff\n'"),
        ({"get": [b"k" * 81]}, f"read the key '{'k' * 80}'..."),
        ({"get": [b"; invalid auth token"]}, r"read the key ';\x20invalid\x20auth\x20token'"),
    ],
)
def test_refusal_names_user_and_keys(ask, fields, text):
    details = ask("/RaftNode/ServeClientStream", wire.ClientRequest(id=1, **fields), "bob")
    assert details == f"permission denied: user 'bob' may not {text}"


def test_many_refusals_in_a_reply_are_short(ask):
    details = ask("/RaftNode/ServeClientStream", wire.ClientRequest(id=1, get=[b"b"] * 500), "bob")
    assert (details.count("permission denied"), details.count("'bob'")) == (500, 100)


def test_refusal_in_etcds_api_has_etcds_text(ask):
    assert ask("/etcdserverpb.KV/Put", PUT, "bob") == "etcdserver: permission denied"
