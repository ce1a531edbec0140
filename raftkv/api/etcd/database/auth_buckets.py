"""Encodes users and roles as in etcd's database."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping
from typing import Any, cast

from raftkv.state.auth.auth import NO_AUTH, Auth, Role, User
from raftkv.wire.etcd import auth_pb2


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


def _encode_role(name: str, role: Role) -> bytes:
    permissions = [
        auth_pb2.Permission(permType=cast(Any, permission), key=key, range_end=end)
        for (key, end), permission in sorted(role.permissions.items())
    ]
    return auth_pb2.Role(name=name.encode(), keyPermission=permissions).SerializeToString()
