"""Changes and shows users and roles, and exchanges passwords for tokens.

Changes go through the log. Passwords are hashed before that, so the log contains only their hashes.
"""

import os
from functools import partial
from typing import Any, Final, cast

from google.protobuf.message import Message

from raftkv.common.protocol.checks import check_request
from raftkv.common.protocol.requests import AUTH_CHANGES, MESSAGES, request_operation
from raftkv.common.protocol.status_login import TOKEN_PREFIX
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import no_effect
from raftkv.core.state.auth.auth import NO_AUTH, Auth, AuthRole
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.auth.tokens import Tokens
from raftkv.server.services.failures import (
    AUTH_NOT_ENABLED,
    CERTIFICATE_ONLY,
    NO_PASSWORD,
    OPEN_MEMBERS,
    PASSWORD_MISSING,
    WRONG_PASSWORD,
)
from raftkv.server.services.host import Host, RunInBackground
from raftkv.server.services.kv.service import KV, HasHeader
from raftkv.server.services.methods import Method, Respond
from raftkv.server.services.requests.proposer import Proposer
from raftkv.server.services.steps import Steps, stepwise
from raftkv.server.services.users.open_members import has_open_member
from raftkv.server.services.users.passwords import Passwords, decode_hash
from raftkv.wire.etcd import auth_pb2
from raftkv.wire.etcd import rpc_pb2 as rpc

_TOKEN_KEY_BYTES: Final = 32
_KINDS: Final = {MESSAGES[kind][0]: kind for kind in AUTH_CHANGES}
"""Type of a request that changes users or roles -> its kind in the log."""


class UserService:
    """Serves the Auth service. `authenticate`, `change` and `show` are of the type `Method`."""

    def __init__(
        self,
        host: Host,
        kv: KV,
        proposer: Proposer,
        tokens: Tokens,
        passwords: Passwords,
        run_in_background: RunInBackground,
    ) -> None:
        self._host = host
        self._run_in_background = run_in_background
        self._kv = kv
        self._proposer = proposer
        self._tokens = tokens
        self._passwords = passwords

    def method_for(self, request_type: type[Message]) -> Method:
        if request_type is rpc.AuthenticateRequest:
            return self.authenticate
        return self.change if request_type in _KINDS else self.show

    @stepwise
    def authenticate(self, request: rpc.AuthenticateRequest, caller: Caller) -> Steps[object]:
        # The read is linearizable, because the user may just have been added.
        auth: Auth = yield partial(self._proposer.read, lambda machine: machine.auth, None)
        if not auth.enabled:
            return AUTH_NOT_ENABLED
        user = auth.users.get(request.name)
        if user is not None and not user.password:
            return NO_PASSWORD
        hashed = None if user is None else user.password
        is_correct = yield partial(self._passwords.check, request.name, request.password, hashed)
        if not is_correct:
            return WRONG_PASSWORD
        return rpc.AuthenticateResponse(header=self._proposer.header(), token=self._tokens.make(request.name, auth))

    @stepwise
    def authenticate_for_status(self, request: rpc.AuthenticateRequest, caller: Caller) -> Steps[object]:
        """Log a user in from this member's own state, so that no leader is needed. The token is valid only for the
        status. A password that does not match may be new, so it gets an ordinary login, which needs a leader."""
        auth = caller.state.auth
        user = auth.users.get(request.name)
        hashed = user.password or None if user else None
        if auth.enabled and (yield partial(self._passwords.check, request.name, request.password, hashed)):
            token = self._tokens.make(request.name, auth, TOKEN_PREFIX)
            return rpc.AuthenticateResponse(header=self._proposer.header(), token=token)
        return (yield partial(self.authenticate, request, caller))

    def show(self, request: Message, caller: Caller, respond: Respond) -> None:
        self._kv.read(lambda machine: _describe(machine.auth, request), caller, respond)

    @stepwise
    def change(self, request: Message, caller: Caller) -> Steps[object]:
        check_request(request)
        kind = _KINDS[type(request)]
        if isinstance(request, rpc.AuthUserChangePasswordRequest) and request.strict:
            # Refuse a new password for a user who has no password. The state machine would ignore it, and report
            # success, as etcd does.
            auth: Auth = yield partial(self._proposer.read, lambda machine: machine.auth, caller)
            if (user := auth.users.get(request.name)) is not None and not user.password:
                return CERTIFICATE_ONLY
        is_strict_enable = isinstance(request, rpc.AuthEnableRequest) and request.strict and caller.is_unchecked
        if is_strict_enable and (yield from has_open_member(self._host, self._run_in_background)):
            return OPEN_MEMBERS
        if isinstance(request, rpc.AuthDisableRequest) and request.strict and (reason := caller.lockout()):
            return no_effect(
                StatusCode.FAILED_PRECONDITION,
                f"this client would be locked out ({reason})",
                "change that first, or insist with AUTH OFF --force or disable(force=True)",
            )
        public, secret = yield from self._split_off_secret(request)
        # If authentication is enabled before an unchecked request is applied, the request must fail. So the request
        # gets the lowest auth revision, which the state machine refuses once authentication is enabled. The current
        # revision would be accepted, since enabling authentication does not change the revision.
        revision = caller.revision or NO_AUTH.revision
        return (yield partial(self._kv.write, request_operation(kind, public, secret), revision))

    def _split_off_secret(self, request: Message) -> Steps[tuple[Message, bytes]]:
        """Return the request without its password, and the secret for `request_operation`."""
        match request:
            case rpc.AuthEnableRequest():
                return rpc.AuthEnableRequest(), os.urandom(_TOKEN_KEY_BYTES)
            case rpc.AuthDisableRequest():
                return rpc.AuthDisableRequest(), b""
            case rpc.AuthUserAddRequest():
                added = rpc.AuthUserAddRequest(name=request.name, options=request.options)
                if request.options.no_password:
                    return added, b""
                if request.hashedPassword and not request.password:  # given both, UserAdd uses the password, as in etcd
                    return added, decode_hash(request.hashedPassword)
                return added, (yield partial(self._passwords.hash, request.password))
            case rpc.AuthUserChangePasswordRequest():
                changed = rpc.AuthUserChangePasswordRequest(name=request.name)
                if request.hashedPassword:  # given both, UserChangePassword uses the hash, as in etcd
                    return changed, decode_hash(request.hashedPassword)
                if not request.password:
                    raise PASSWORD_MISSING.new()
                return changed, (yield partial(self._passwords.hash, request.password))
        return request, b""


def _describe(auth: Auth, request: Message) -> HasHeader:
    """The response to a request that changes nothing. Raises RpcError."""
    match request:
        case rpc.AuthUserListRequest():
            return rpc.AuthUserListResponse(users=sorted(auth.users))
        case rpc.AuthRoleListRequest():
            return rpc.AuthRoleListResponse(roles=sorted(auth.roles))
        case rpc.AuthUserGetRequest():
            return rpc.AuthUserGetResponse(roles=sorted(auth.user(request.name).roles))
        case rpc.AuthRoleGetRequest():
            return rpc.AuthRoleGetResponse(perm=encode_permissions(auth.role(request.role)))
    return rpc.AuthStatusResponse(enabled=auth.enabled, authRevision=auth.revision)


def encode_permissions(role: AuthRole) -> list[auth_pb2.Permission]:
    return [
        auth_pb2.Permission(permType=cast(Any, permission), key=key, range_end=end)
        for (key, end), permission in sorted(role.permissions.items())
    ]
