"""Carries out the requests of etcd's Auth service that change users and roles."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

from google.protobuf.message import Message

from raftkv.common.protocol import errors
from raftkv.core.state.auth.auth import ROOT, Auth, AuthRole, User
from raftkv.core.state.auth.rights import PermissionType
from raftkv.wire.etcd import rpc_pb2 as rpc


def change(auth: Auth, request: Message, secret: bytes) -> Auth:
    """Return the users and roles after a request. Raises RpcError.

    `secret` is what must not be printed with the request: the hash of a password, or the new token key."""
    return _CHANGES[type(request)](auth, request, secret)


def _enable(auth: Auth, _: rpc.AuthEnableRequest, token_key: bytes) -> Auth:
    if auth.enabled:
        return auth
    if ROOT not in auth.users:
        raise errors.ROOT_USER_MISSING.new()
    if ROOT not in auth.users[ROOT].roles:
        raise errors.ROOT_ROLE_MISSING.new()
    # The auth revision stays the same, as in etcd. But writes that were proposed while authentication was off, and are
    # applied after this request, have to fail. Most have no auth revision, and the state machine refuses these while
    # `enabled` is true. Changes of users and roles have the lowest auth revision (that of NO_AUTH), and are refused
    # because it is below `restricted_at`: adding the root user has raised the revision.
    return replace(auth, enabled=True, restricted_at=auth.revision, token_key=token_key)


def _disable(auth: Auth, _: rpc.AuthDisableRequest, secret: bytes) -> Auth:
    return _changed(auth, enabled=False, token_key=b"") if auth.enabled else auth


def _add_user(auth: Auth, request: rpc.AuthUserAddRequest, password: bytes) -> Auth:
    if not request.name:
        raise errors.USER_EMPTY.new()
    if request.name in auth.users:
        raise errors.USER_EXISTS.new()
    return _with_user(auth, request.name, User(password))


def _delete_user(auth: Auth, request: rpc.AuthUserDeleteRequest, _: bytes) -> Auth:
    if auth.enabled and request.name == ROOT:
        raise errors.INVALID_AUTH_MANAGEMENT.new()
    auth.user(request.name)
    return _restricted(auth, users={name: user for name, user in auth.users.items() if name != request.name})


def _change_password(auth: Auth, request: rpc.AuthUserChangePasswordRequest, password: bytes) -> Auth:
    user = auth.user(request.name)
    # A user that was added without a password never gets one, as in etcd.
    return _with_user(auth, request.name, replace(user, password=password if user.password else b""))


def _grant_role(auth: Auth, request: rpc.AuthUserGrantRoleRequest, _: bytes) -> Auth:
    user = auth.user(request.user)
    if request.role != ROOT:
        auth.role(request.role)
    if request.role in user.roles:
        return auth
    return _with_user(auth, request.user, replace(user, roles=user.roles | {request.role}))


def _revoke_role(auth: Auth, request: rpc.AuthUserRevokeRoleRequest, _: bytes) -> Auth:
    if auth.enabled and request.name == request.role == ROOT:
        raise errors.INVALID_AUTH_MANAGEMENT.new()
    user = auth.user(request.name)
    if request.role not in user.roles:
        raise errors.ROLE_NOT_GRANTED.new()
    without = replace(user, roles=user.roles - {request.role})
    return _restricted(auth, users={**auth.users, request.name: without})


def _add_role(auth: Auth, request: rpc.AuthRoleAddRequest, _: bytes) -> Auth:
    if not request.name:
        raise errors.ROLE_EMPTY.new()
    if request.name in auth.roles:
        raise errors.ROLE_EXISTS.new()
    return _changed(auth, roles={**auth.roles, request.name: AuthRole()})


def _delete_role(auth: Auth, request: rpc.AuthRoleDeleteRequest, _: bytes) -> Auth:
    if auth.enabled and request.role == ROOT:
        raise errors.INVALID_AUTH_MANAGEMENT.new()
    auth.role(request.role)
    users = {name: replace(user, roles=user.roles - {request.role}) for name, user in auth.users.items()}
    return _restricted(auth, users=users, roles={name: r for name, r in auth.roles.items() if name != request.role})


def _grant_permission(auth: Auth, request: rpc.AuthRoleGrantPermissionRequest, _: bytes) -> Auth:
    if not request.HasField("perm"):
        raise errors.PERMISSION_NOT_GIVEN.new()
    key = request.perm.key
    end = request.perm.range_end
    permission = request.perm.permType
    if not key or (end not in (b"", b"\0") and end <= key) or permission not in [*PermissionType]:
        raise errors.INVALID_AUTH_MANAGEMENT.new()
    role = auth.role(request.name)
    roles = {**auth.roles, request.name: AuthRole({**role.permissions, (key, end): int(permission)})}
    # The new permission may allow less than the one that it replaces.
    return _restricted(auth, roles=roles) if (key, end) in role.permissions else _changed(auth, roles=roles)


def _revoke_permission(auth: Auth, request: rpc.AuthRoleRevokePermissionRequest, _: bytes) -> Auth:
    role = auth.role(request.role)
    revoked = (request.key, request.range_end)
    if revoked not in role.permissions:
        raise errors.PERMISSION_NOT_GRANTED.new()
    permissions = {key_range: permission for key_range, permission in role.permissions.items() if key_range != revoked}
    return _restricted(auth, roles={**auth.roles, request.role: AuthRole(permissions)})


_CHANGES: Final[dict[type[Message], Callable[[Auth, Any, bytes], Auth]]] = {
    rpc.AuthEnableRequest: _enable,
    rpc.AuthDisableRequest: _disable,
    rpc.AuthUserAddRequest: _add_user,
    rpc.AuthUserDeleteRequest: _delete_user,
    rpc.AuthUserChangePasswordRequest: _change_password,
    rpc.AuthUserGrantRoleRequest: _grant_role,
    rpc.AuthUserRevokeRoleRequest: _revoke_role,
    rpc.AuthRoleAddRequest: _add_role,
    rpc.AuthRoleDeleteRequest: _delete_role,
    rpc.AuthRoleGrantPermissionRequest: _grant_permission,
    rpc.AuthRoleRevokePermissionRequest: _revoke_permission,
}


def _changed(auth: Auth, **fields: Any) -> Auth:
    return replace(auth, revision=auth.revision + 1, **fields)


def _restricted(auth: Auth, **fields: Any) -> Auth:
    """Like `_changed`, for a change that may take a right from a user. It also sets `restricted_at`."""
    return _changed(auth, restricted_at=auth.revision + 1, **fields)


def _with_user(auth: Auth, name: str, user: User) -> Auth:
    return _changed(auth, users={**auth.users, name: user})
