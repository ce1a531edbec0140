"""Changes and lists the users of the cluster, and the roles that say what they may do.

A change that may have been made is not sent again: if its response is lost, its outcome is unknown.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Literal, get_args

from google.protobuf.message import Message

from raftkv.client.arguments import NO_END, as_bytes, check_type, checked_range
from raftkv.client.base import BaseClient
from raftkv.client.errors import NOT_READ, NotApplied, WrongType, WrongValue
from raftkv.client.failures import FailureKind
from raftkv.client.keys.transactions import Text
from raftkv.client.runtime.threads import in_thread
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.auth_pb2 import Permission as PermissionMessage

Rights = Literal["read", "write", "readwrite"]

_SERVICE: Final = "/etcdserverpb.Auth/"
_RIGHTS: Final[Sequence[Rights]] = get_args(Rights)
"""In the order of their numbers in etcd's API."""


@dataclass(frozen=True, slots=True)
class Permission:
    """The permission to read or write a key or a range of keys."""

    rights: Rights
    key: bytes
    end: bytes = b""
    """The exclusive end of the range. If it is empty, the permission covers only `key`. A zero byte means all keys from
    `key` on."""


def applies_under(permission: Permission, prefix: bytes) -> bool:
    """Whether the permission applies to any key with the prefix."""
    key, end = permission.key, permission.end
    return key.startswith(prefix) or (key < prefix and (end == NO_END or prefix < end))


class Users:
    """The users and roles of a cluster. After `enable`, only a user with the role `root` may change them."""

    def __init__(self, client: BaseClient) -> None:
        self._client = client

    def enable(self, *, force: bool = False) -> None:
        """Enable authentication, so that every client has to log in. The user `root` must exist, and gets the role
        `root`.

        Raises NotApplied if a client on another machine could act as a member, because the members have neither TLS
        nor a port of their own. `force` enables authentication nevertheless.
        """
        request = rpc.AuthEnableRequest(strict=not force)
        deadline = self._deadline()
        try:
            self._change("AuthEnable", request, deadline)
        except NotApplied as refused:
            if refused._kind is not FailureKind.ROOT_ROLE_MISSING:
                raise
            self._change("UserGrantRole", rpc.AuthUserGrantRoleRequest(user="root", role="root"), deadline)
            self._change("AuthEnable", request, deadline)

    def disable(self, *, force: bool = False) -> None:
        """Disable authentication, so that every client that the nodes admit has full access. Users and roles are kept.

        Raises NotApplied if the nodes would no longer admit this client, because it has no certificate or is outside
        their trusted networks. `force` disables authentication nevertheless.
        """
        self._change("AuthDisable", rpc.AuthDisableRequest(strict=not force))

    def is_enabled(self) -> bool:
        """Whether authentication is enabled."""
        return self._read("AuthStatus", rpc.AuthStatusRequest(), rpc.AuthStatusResponse).enabled

    def add(self, user: str, password: str | None = None, *, no_password: bool = False) -> None:
        """Add a user, initially without any permissions. With `no_password`, the user can log in only with a
        certificate whose common name is `user`, and can never be given a password."""
        request = rpc.AuthUserAddRequest(name=_name("user", user))
        if no_password and password is not None:
            raise WrongValue("give a password or no_password, not both")
        if no_password:
            request.options.no_password = True
        elif password is None:
            raise WrongType("password must be str; for a user that logs in with a certificate, pass no_password=True")
        else:
            request.password = _name("password", password)
        self._change("UserAdd", request)

    def remove(self, user: str) -> None:
        """Remove a user."""
        self._change("UserDelete", rpc.AuthUserDeleteRequest(name=_name("user", user)))

    def set_password(self, user: str, password: str) -> None:
        """Change a user's password. If this client logs in as that user, it uses the new password from now on, unless
        it reads its password from a file."""
        request = rpc.AuthUserChangePasswordRequest(
            name=_name("user", user), password=_name("password", password), strict=True
        )
        self._change("UserChangePassword", request)
        self._client._cluster.access.password_changed(user, password)

    def grant(self, user: str, role: str) -> None:
        """Give a user a role."""
        request = rpc.AuthUserGrantRoleRequest(user=_name("user", user), role=_name("role", role))
        self._change("UserGrantRole", request)

    def revoke(self, user: str, role: str) -> None:
        """Take a role from a user."""
        request = rpc.AuthUserRevokeRoleRequest(name=_name("user", user), role=_name("role", role))
        self._change("UserRevokeRole", request)

    def all(self) -> dict[str, list[str]]:
        """Return the roles of each user."""
        users = self._read("UserList", rpc.AuthUserListRequest(), rpc.AuthUserListResponse).users
        requests = {user: rpc.AuthUserGetRequest(name=user) for user in users}
        found = self._read_each("UserGet", requests, rpc.AuthUserGetResponse)
        return {user: [*response.roles] for user, response in found.items()}

    def add_role(self, role: str) -> None:
        """Add a role, which gives no rights yet."""
        self._change("RoleAdd", rpc.AuthRoleAddRequest(name=_name("role", role)))

    def remove_role(self, role: str) -> None:
        """Remove a role, also from its users."""
        self._change("RoleDelete", rpc.AuthRoleDeleteRequest(role=_name("role", role)))

    def allow(
        self, role: str, rights: Rights, key: Text | None = None, end: Text | None = None, prefix: Text | None = None
    ) -> None:
        """Grant a role the right to read, to write, or both. It applies to one key, to all keys from `key` up to but
        not including `end`, or to all keys that begin with `prefix`. The end `b"\\0"` means all keys from `key` on."""
        if rights not in _RIGHTS:
            raise WrongValue(f"rights must be read, write or readwrite, not {rights!r}")
        start, range_end = checked_range(key, end, prefix)
        permission = PermissionMessage(permType=_RIGHTS.index(rights), key=start, range_end=range_end)  # type: ignore[arg-type]
        request = rpc.AuthRoleGrantPermissionRequest(name=_name("role", role), perm=permission)
        self._change("RoleGrantPermission", request)

    def forbid(self, role: str, key: Text | None = None, end: Text | None = None, prefix: Text | None = None) -> None:
        """Revoke the permission that `allow` has granted for exactly this key or range."""
        start, range_end = checked_range(key, end, prefix)
        request = rpc.AuthRoleRevokePermissionRequest(role=_name("role", role), key=start, range_end=range_end)
        self._change("RoleRevokePermission", request)

    def roles(self) -> dict[str, list[Permission]]:
        """Return the permissions of each role."""
        roles = self._read("RoleList", rpc.AuthRoleListRequest(), rpc.AuthRoleListResponse).roles
        requests = {role: rpc.AuthRoleGetRequest(role=role) for role in roles}
        found = self._read_each("RoleGet", requests, rpc.AuthRoleGetResponse)
        return {
            role: [Permission(_RIGHTS[each.permType], each.key, each.range_end) for each in response.perm]
            for role, response in found.items()
        }

    def _read_each[Response: Message](
        self, method: str, requests: Mapping[str, Message], response: type[Response]
    ) -> dict[str, Response]:
        """Read each of the listed users or roles. Those that another client has removed since are left out. Each read
        has a timeout of its own, since a list may be long."""
        found = {}
        for name, request in requests.items():
            try:
                found[name] = self._read(method, request, response)
            except NotApplied as refused:
                if refused._kind is not FailureKind.NO_SUCH_USER_OR_ROLE:
                    raise
        return found

    def _read[Response: Message](self, method: str, request: Message, response: type[Response]) -> Response:
        data = self._client._administration.call_leader(_SERVICE + method, request, self._deadline(), NOT_READ)
        return response.FromString(data)

    def _change(self, method: str, request: Message, deadline: float | None = None) -> None:
        self._client._administration.call_leader(_SERVICE + method, request, deadline or self._deadline())

    def _deadline(self) -> float:
        return monotonic() + self._client._timeout


class AsyncUsers:
    """`Users` for the tasks of an event loop."""

    def __init__(self, client: BaseClient) -> None:
        self._twin = Users(client)

    # Generated from Users by scripts/generate_blocking.py, up to the end of the class:
    # enable, disable, is_enabled, add, remove, set_password, grant, revoke, all, add_role, remove_role, allow,
    # forbid, roles

    async def enable(self, *, force: bool = False) -> None:
        """Enable authentication, so that every client has to log in. The user `root` must exist, and gets the role
        `root`.

        Raises NotApplied if a client on another machine could act as a member, because the members have neither TLS
        nor a port of their own. `force` enables authentication nevertheless.
        """
        await in_thread(self._twin.enable, force=force)

    async def disable(self, *, force: bool = False) -> None:
        """Disable authentication, so that every client that the nodes admit has full access. Users and roles are kept.

        Raises NotApplied if the nodes would no longer admit this client, because it has no certificate or is outside
        their trusted networks. `force` disables authentication nevertheless.
        """
        await in_thread(self._twin.disable, force=force)

    async def is_enabled(self) -> bool:
        """Whether authentication is enabled."""
        return await in_thread(self._twin.is_enabled)

    async def add(self, user: str, password: str | None = None, *, no_password: bool = False) -> None:
        """Add a user, initially without any permissions. With `no_password`, the user can log in only with a
        certificate whose common name is `user`, and can never be given a password."""
        await in_thread(self._twin.add, user, password, no_password=no_password)

    async def remove(self, user: str) -> None:
        """Remove a user."""
        await in_thread(self._twin.remove, user)

    async def set_password(self, user: str, password: str) -> None:
        """Change a user's password. If this client logs in as that user, it uses the new password from now on, unless
        it reads its password from a file."""
        await in_thread(self._twin.set_password, user, password)

    async def grant(self, user: str, role: str) -> None:
        """Give a user a role."""
        await in_thread(self._twin.grant, user, role)

    async def revoke(self, user: str, role: str) -> None:
        """Take a role from a user."""
        await in_thread(self._twin.revoke, user, role)

    async def all(self) -> dict[str, list[str]]:
        """Return the roles of each user."""
        return await in_thread(self._twin.all)

    async def add_role(self, role: str) -> None:
        """Add a role, which gives no rights yet."""
        await in_thread(self._twin.add_role, role)

    async def remove_role(self, role: str) -> None:
        """Remove a role, also from its users."""
        await in_thread(self._twin.remove_role, role)

    async def allow(
        self, role: str, rights: Rights, key: Text | None = None, end: Text | None = None, prefix: Text | None = None
    ) -> None:
        """Grant a role the right to read, to write, or both. It applies to one key, to all keys from `key` up to but
        not including `end`, or to all keys that begin with `prefix`. The end `b"\\0"` means all keys from `key` on."""
        await in_thread(self._twin.allow, role, rights, key, end, prefix)

    async def forbid(
        self, role: str, key: Text | None = None, end: Text | None = None, prefix: Text | None = None
    ) -> None:
        """Revoke the permission that `allow` has granted for exactly this key or range."""
        await in_thread(self._twin.forbid, role, key, end, prefix)

    async def roles(self) -> dict[str, list[Permission]]:
        """Return the permissions of each role."""
        return await in_thread(self._twin.roles)


def _name(argument: str, text: str) -> str:
    check_type(argument, text, str)
    as_bytes(argument, text)
    return text
