"""Encodes and decodes users and roles as in etcd's database."""

import struct
from collections.abc import Iterable, Mapping
from typing import Final

from raftkv.core.state.auth.auth import NO_AUTH, Auth, AuthRole, User
from raftkv.core.state.auth.rights import KeyRange, PermissionType
from raftkv.server.api.etcd.database.bolt_file import Database
from raftkv.server.services.users.service import encode_permissions
from raftkv.wire.etcd import auth_pb2

_STATE: Final = {b"authEnabled", b"authRevision"}


def auth_buckets(auth: Auth) -> Mapping[bytes, Iterable[tuple[bytes, bytes]]]:
    """Return the content of the buckets for users, roles and the state of authentication, each sorted by key."""
    state = [(b"authEnabled", bytes([auth.enabled])), (b"authRevision", struct.pack(">Q", auth.revision))]
    return {
        b"auth": [] if auth == NO_AUTH else state,
        b"authUsers": sorted((name.encode(), _encode_user(name, user)) for name, user in auth.users.items()),
        b"authRoles": sorted((name.encode(), _encode_role(name, role)) for name, role in auth.roles.items()),
    }


def _encode_user(name: str, user: User) -> bytes:
    options = auth_pb2.UserAddOptions(no_password=not user.password)
    message = auth_pb2.User(name=name.encode(), password=user.password, roles=sorted(user.roles), options=options)
    return message.SerializeToString()


def _encode_role(name: str, role: AuthRole) -> bytes:
    return auth_pb2.Role(name=name.encode(), keyPermission=encode_permissions(role)).SerializeToString()


def read_auth(database: Database, token_key: bytes) -> Auth:
    """Decode the users and roles. `token_key` is used if authentication is enabled, since etcd stores no such key.
    Raises ValueError or DecodeError."""
    state = dict(database.items(b"auth"))
    enabled = state.get(b"authEnabled", b"\0")
    revision = state.get(b"authRevision", bytes(8))
    # A member's own database has no hash, so one flipped bit in a name could switch authentication off.
    is_whole = database.buckets.keys() >= {b"auth", b"authUsers", b"authRoles"} and state.keys() <= _STATE
    if not is_whole or enabled not in (b"\0", b"\1") or len(revision) != 8 or revision[0]:
        raise ValueError("the state of authentication is damaged")
    number = max(int.from_bytes(revision, "big"), NO_AUTH.revision)
    users = {name.decode(): _decode_user(value) for name, value in database.items(b"authUsers")}
    roles = {name.decode(): _decode_role(value) for name, value in database.items(b"authRoles")}
    if enabled == b"\0":
        return Auth(False, number, b"", users, roles)
    if "root" not in users:
        raise ValueError("authentication is on, but there is no user root")
    return Auth(True, number, token_key, users, roles, restricted_at=number)


def _decode_user(data: bytes) -> User:
    user = auth_pb2.User.FromString(data)
    return User(b"" if user.options.no_password else user.password, frozenset(user.roles))


def _decode_role(data: bytes) -> AuthRole:
    permissions: dict[KeyRange, int] = {}
    for grant in auth_pb2.Role.FromString(data).keyPermission:
        if grant.permType not in [*PermissionType]:
            raise ValueError(f"a role has the unknown permission {grant.permType}")
        # etcd may list a range twice, and then allows both.
        is_same = permissions.get((grant.key, grant.range_end), grant.permType) == grant.permType
        permissions[grant.key, grant.range_end] = int(grant.permType if is_same else PermissionType.READWRITE)
    return AuthRole(permissions)
