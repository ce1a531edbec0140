"""What each gRPC method requires of its caller while authentication is on.

A method that is not in `NEEDS` can't be registered, so none can be forgotten. HTTP pages check their callers
themselves: tests/services/access/test_every_call.py lists them, and fails if a page is missing from its lists.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final


class Need(Enum):
    OPEN = auto()
    """Anyone may call it."""
    MEMBER = auto()
    """Other members call it. If members must use TLS, the caller needs a member's certificate; otherwise, anyone may
    call it."""
    USER = auto()
    """Any user may call it."""
    ROOT = auto()
    """Users with the role `root` may call it."""
    RIGHTS = auto()
    """What the caller needs depends on the request: for example, rights to its keys (uses.py)."""


_GROUPS: Final = {
    ("RaftNode", Need.MEMBER): (
        "AppendEntries AppendEntriesStream RequestVote TimeoutNow InstallSnapshot CompareState Identify"
    ),
    ("RaftNode", Need.RIGHTS): "ServeClient ServeClientStream",
    ("RaftNode", Need.USER): "Status",
    ("RaftNode", Need.ROOT): "TransferLeadership ChangeMembership Backup",
    ("etcdserverpb.KV", Need.RIGHTS): "Range Put DeleteRange Txn",
    ("etcdserverpb.KV", Need.ROOT): "Compact",
    ("etcdserverpb.Watch", Need.RIGHTS): "Watch",
    ("etcdserverpb.Lease", Need.USER): "LeaseGrant LeaseLeases",
    ("etcdserverpb.Lease", Need.RIGHTS): "LeaseRevoke LeaseKeepAlive LeaseTimeToLive",
    ("etcdserverpb.Cluster", Need.OPEN): "MemberList",  # as in the version of etcd that a node reports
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
NEEDS: Final[Mapping[str, Need]] = {
    f"/{service}/{method}": need for (service, need), methods in _GROUPS.items() for method in methods.split()
}
"""Path of a gRPC method -> what it needs. The JSON gateway calls the same methods."""
LONG_METHODS: Final = frozenset(
    ["/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign", "/v3electionpb.Election/Observe"]
)
"""These methods may wait for other clients for ever. So guard.py checks their callers again after each change of users
or roles."""
