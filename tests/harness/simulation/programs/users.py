"""In some runs authentication is on, and the programs have the rights to their keys only.

They get their tokens without a login, since members check passwords in threads.
"""

from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.core.raft.types import Proposal
from raftkv.core.state.auth.auth import Auth
from raftkv.server.services.auth.tokens import Tokens
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.auth_requests import auth_entry

_USER = "program"
_READ_WRITE = 2


def entries_with_users(prefixes: list[bytes]) -> list[Proposal]:
    """They add root and the programs' user, and enable authentication."""
    rights = [{"permType": _READ_WRITE, "key": key, "range_end": prefix_range(key)[1]} for key in prefixes]
    requests = [
        *((RequestKind.USER_ADD, rpc.AuthUserAddRequest(name=name)) for name in ("root", _USER)),
        (RequestKind.ROLE_ADD, rpc.AuthRoleAddRequest(name=_USER)),
        *((RequestKind.ROLE_GRANT_PERMISSION, rpc.AuthRoleGrantPermissionRequest(name=_USER, perm=p)) for p in rights),
        *((RequestKind.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user=n, role=n)) for n in ("root", _USER)),
        (RequestKind.AUTH_ENABLE, rpc.AuthEnableRequest()),
    ]
    return [auth_entry(request_operation(kind, request, b"secret"), revision=1 << 40) for kind, request in requests]


def token_header(auth: Auth) -> list[tuple[str, str]]:
    return [("token", Tokens(lambda: auth, ttl=300).make(_USER, auth))]
