"""The users and roles of a cluster, with the same rules as etcd's.

The state machine replaces the whole `Auth` at each change and never modifies one, so any thread may read it without a
lock. Two reads of `StateMachine.auth` may return different objects, so read it only once for each decision.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from raftkv.common.protocol import errors
from raftkv.core.state.auth.rights import KeyRange, Rights

ROOT: Final = "root"
"""The user that must exist while authentication is enabled, and the role that it must have. The role allows everything,
even if `Auth.roles` does not have it."""


@dataclass(frozen=True, slots=True)
class User:
    password: bytes = field(default=b"", repr=False)
    """The bcrypt hash of the password. b"": there is no password, so the user can't get a token."""
    roles: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class AuthRole:
    permissions: Mapping[KeyRange, int] = field(default_factory=dict)
    """The `PermissionType` (rights.py) for each range."""


@dataclass(frozen=True)
class Auth:
    enabled: bool = False
    revision: int = 1
    """Grows with every change of users, roles or permissions, and when authentication is disabled."""
    token_key: bytes = field(default=b"", repr=False)
    """The key that signs tokens. All members have the same key. A new random key is chosen each time that
    authentication is enabled."""
    users: Mapping[str, User] = field(default_factory=dict)
    roles: Mapping[str, AuthRole] = field(default_factory=dict)
    restricted_at: int = 0
    """The `revision` of the last change that may have taken a right from a user. While authentication is enabled, the
    state machine refuses writes whose rights were checked at a lower revision."""
    _rights: dict[str, Rights] = field(default_factory=dict, init=False, repr=False, compare=False)
    """The cache of `rights`, by user name."""

    def user(self, name: str) -> User:
        """Return the user with this name. Raises RpcError if there is none."""
        if name not in self.users:
            raise errors.USER_NOT_FOUND.new()
        return self.users[name]

    def role(self, name: str) -> AuthRole:
        """Return the role with this name. Raises RpcError if there is none."""
        if name not in self.roles:
            raise errors.ROLE_NOT_FOUND.new()
        return self.roles[name]

    def rights(self, user: str) -> Rights | None:
        """What the user may do; None if there is no such user."""
        known = self._rights.get(user)
        if known is None and user in self.users:
            names = self.users[user].roles
            roles = [self.roles[name] for name in names if name in self.roles]  # the role `root` need not exist
            grants = [grant for role in roles for grant in role.permissions.items()]
            known = self._rights[user] = Rights(ROOT in names, grants)
        return known


NO_AUTH: Final = Auth()
"""The state of a cluster that has never had users or roles."""
