"""Random requests that change users and roles, and entries of the log with them."""

import random
from typing import Any

from raftkv.common.protocol.operations import Operation, encode_operations
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.core.raft.types import Proposal
from raftkv.core.state.entries import proposal_of
from raftkv.wire.etcd import rpc_pb2 as rpc

_NAMES = ["root", "a", "b", ""]
_KEYS = [b"a", b"b", b"c"]


def random_auth_request(rng: random.Random) -> tuple[RequestKind, Any]:
    """Few names and keys, so that rules are broken often."""

    def name() -> str:
        return rng.choice(_NAMES[:3] if rng.random() < 0.95 else _NAMES)

    def bounds() -> dict[str, bytes]:
        return {"key": rng.choice(_KEYS), "range_end": rng.choice([b"", b"", b"\0", *_KEYS])}

    permission = rpc.AuthRoleGrantPermissionRequest(name=name())
    if rng.random() < 0.95:
        permission.perm.permType = rng.randrange(3)  # type: ignore[assignment]
        permission.perm.key, permission.perm.range_end = bounds().values()
    return rng.choice(
        [
            (RequestKind.AUTH_ENABLE, rpc.AuthEnableRequest()),
            (RequestKind.AUTH_DISABLE, rpc.AuthDisableRequest()),
            (RequestKind.USER_ADD, rpc.AuthUserAddRequest(name=name(), password="p")),
            (RequestKind.USER_ADD, rpc.AuthUserAddRequest(name=name(), options={"no_password": True})),
            (RequestKind.USER_DELETE, rpc.AuthUserDeleteRequest(name=name())),
            (RequestKind.USER_CHANGE_PASSWORD, rpc.AuthUserChangePasswordRequest(name=name(), password="q")),
            *[(RequestKind.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user=name(), role=name()))] * 2,
            (RequestKind.USER_REVOKE_ROLE, rpc.AuthUserRevokeRoleRequest(name=name(), role=name())),
            (RequestKind.ROLE_ADD, rpc.AuthRoleAddRequest(name=name())),
            (RequestKind.ROLE_DELETE, rpc.AuthRoleDeleteRequest(role=name())),
            *[(RequestKind.ROLE_GRANT_PERMISSION, permission)] * 2,
            (RequestKind.ROLE_REVOKE_PERMISSION, rpc.AuthRoleRevokePermissionRequest(role=name(), **bounds())),
        ]
    )


def auth_entry(*operations: Operation, revision: int = 0) -> Proposal:
    return proposal_of(encode_operations(operations, 0, 0), revision)


def random_auth_entry(rng: random.Random) -> Proposal:
    kind, request = random_auth_request(rng)
    return auth_entry(request_operation(kind, request, b"secret"), revision=rng.choice([0, 5, 1 << 40, 1 << 40]))
