"""Identifies the user who makes a call, by the token that the client sends or by the common name of its certificate.

Each decision uses the current users and roles, so a change takes effect at once, also for streams that are open.
"""

import hmac
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, Protocol, Self

from raftkv.common.protocol.errors import USER_EMPTY
from raftkv.common.protocol.key_ranges import prefix_range, quoted
from raftkv.common.protocol.operations import DENIED
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.sockets.sources import Source
from raftkv.core.state.auth.auth import NO_AUTH, ROOT, Auth
from raftkv.core.state.auth.rights import Rights
from raftkv.core.state.machine import StateMachine
from raftkv.server.peers.membership import CLUSTER_HEADER, JOINING, MEMBER_HEADER
from raftkv.server.services.auth.permissions import Permission, WriteKeys
from raftkv.server.services.auth.trust import TrustPolicy
from raftkv.server.services.failures import AUTH_ENABLED, INVALID_TOKEN, ONLY_ADMINISTRATOR, PERMISSION_DENIED

_BEARER: Final = "Bearer "
_MEMBERS: Final = "\0members"
_ALL: Final = Rights(is_root=True)
NO_RIGHTS: Final = Rights(is_root=False)


def denied(error: RpcError, reason: str = "") -> RpcError:
    """The error for a caller that is not authorized. Nothing has been done."""
    return error.new(denial=reason or error.details.removeprefix("etcdserver: "))


class CallCredentials(Protocol):
    """The part of a call that identifies the caller."""

    @property
    def common_name(self) -> str:
        """The common name in the client's certificate; empty if it has presented none."""

    @property
    def is_member(self) -> bool:
        """Whether the client has proved by its certificate that it is a member."""

    @property
    def source(self) -> Source: ...

    def metadata(self, name: str) -> str:
        """A header of the call; empty if there is none."""


@dataclass(frozen=True, slots=True)
class Caller:
    name: str
    """The user's name. Empty if the caller is a member or an unchecked client."""
    rights: Rights
    auth: Auth
    """The users and roles from which `rights` was determined."""
    state: StateMachine
    """This member's state. Any thread may read its `auth` and its `leases`."""
    password: bytes | None = field(default=None, repr=False)
    """The hash of the user's password when its token was checked; None: the caller was not identified by a token."""
    is_unchecked: bool = False
    """Whether the call began while authentication was off. Such a caller may do anything, but only until authentication
    is enabled."""
    lockout: Callable[[], str] = field(default=str, repr=False, compare=False)
    """Returns why the caller would be locked out if authentication were disabled (`Callers.admit`), or "" if it would
    get full access.
    """

    @property
    def roles(self) -> frozenset[str]:
        user = self.auth.users.get(self.name)
        return frozenset() if user is None else user.roles

    @property
    def revision(self) -> int:
        """The auth revision with which the caller's writes enter the log; 0 while authentication is off. Rights may
        change before a write is applied, so the state machine refuses it if any user has lost a right since."""
        return self.auth.revision if self.auth.enabled else 0

    @property
    def needs_login(self) -> bool:
        """Whether authentication has been enabled since the call began without a user."""
        return self.is_unchecked and self.state.auth.enabled

    @property
    def is_outdated(self) -> bool:
        """Whether users or roles have changed since `rights` was determined. If not, a check need not be repeated."""
        return not self.is_unchecked and self.auth is not self.state.auth

    def renewed(self) -> Self:
        """Return the same user with its current rights. Raises RpcError if the user has been deleted, if its token is
        no longer valid because its password has changed, or if an unchecked client needs a user now."""
        auth = self.state.auth
        if self.is_unchecked and auth.enabled:
            raise denied(AUTH_ENABLED)
        if self.is_unchecked or auth is self.auth:
            return self
        if not auth.enabled and (reason := self.lockout()):
            raise PERMISSION_DENIED.new(details=f"{PERMISSION_DENIED.details}: {reason}", denial=f"{DENIED}: {reason}")
        if not self.name or not auth.enabled:
            return replace(self, rights=_ALL, auth=auth)
        rights = auth.rights(self.name)
        if rights is None or self.password not in (None, auth.users[self.name].password):
            raise denied(INVALID_TOKEN)
        return replace(self, rights=rights, auth=auth)

    @property
    def is_member(self) -> bool:
        return not (self.name or self.is_unchecked)

    def keys_of_lease(self, lease: int) -> tuple[bytes, ...]:
        return self.state.leases.keys_of(lease)

    def may_write_lease(self, lease: int) -> bool:
        return self.state.leases.is_covered_by(lease, self.rights.may_write)

    def evicts_others(self, key: bytes) -> bool:
        """Whether a write of this key could evict one that the user may not delete."""
        quota = self.state.quotas.of(key)
        return quota is not None and quota.evicts and not self.rights.may_write(*prefix_range(quota.prefix))

    def denial(self, permissions: Iterable[Permission]) -> str:
        """Name the first of the permissions that the user lacks; empty if it has all."""
        for permission in () if self.rights.is_root else permissions:
            if not permission.is_allowed_to(self):
                reason = f"{DENIED}: user {quoted(self.name.encode())} may not {permission.describe()}"
                if isinstance(permission, WriteKeys) and self.rights.may_write(permission.key, permission.end):
                    reason += ", since its quota evicts other keys, which this user may not delete"
                return reason
        return ""

    def require(self, permissions: Iterable[Permission]) -> None:
        """Raise RpcError unless the user has all these permissions."""
        if reason := self.denial(permissions):
            raise denied(PERMISSION_DENIED, reason)


class Callers:
    def __init__(
        self,
        state: StateMachine,
        user_of: Callable[[str], str | RpcError],
        needs_proof: Callable[[], bool] = lambda: False,
        cert_login: bool = True,
        needs_init: bool = False,
        trust: TrustPolicy | None = None,
    ) -> None:
        """`user_of` returns the user of a token, or why the token is not valid. `cert_login` says whether the common
        name in a client's certificate identifies a user. Without `trust`, all sources are trusted."""
        self._cert_login = cert_login
        self._trust = trust
        self.needs_init = needs_init
        self.state = state
        self._user_of = user_of
        self.needs_proof = needs_proof
        """Whether members must prove by certificates that they are members. Otherwise they prove their membership by a
        header (`_prove`), which is less secure: anyone who has a backup can compute the header."""
        self.unchecked = Caller("", _ALL, NO_AUTH, state, is_unchecked=True)

    def this_member(self) -> Caller:
        """The caller of the requests that this member makes itself, under the current auth revision."""
        return Caller("", _ALL, self.state.auth, self.state)

    def is_joining(self, call: CallCredentials) -> bool:
        """Whether a header says that the call comes from a node that is about to join the cluster. Any client can send
        this header, so it permits only requests whose responses show no data. It is ignored if members have
        certificates: then the node is known by its certificate."""
        return not self.needs_proof() and call.metadata(MEMBER_HEADER) == JOINING

    def is_member(self, call: CallCredentials) -> bool:
        """Whether the caller has proved to be a member."""
        auth = self.state.auth
        proof = call.metadata(MEMBER_HEADER)
        may_prove = bool(proof and auth.token_key) and not self.needs_proof()
        return call.is_member or (may_prove and hmac.compare_digest(proof.encode(), _prove(auth).encode()))

    @property
    def is_open(self) -> bool:
        """Whether every client in a trusted network may do everything."""
        needs_certificates = self._trust is not None and self._trust.needs_certificates
        return not (self.needs_init or needs_certificates or self.state.auth.enabled)

    def is_open_to(self, call: CallCredentials) -> bool:
        """Whether this client may do everything, without a user."""
        return not (self.needs_init or self.state.auth.enabled or self.refusal(call))

    def admit(self, call: CallCredentials) -> None:
        """Check a call that has no user because authentication is off. Raises RpcError unless it has a certificate or
        a trusted source. With FOUNDING = init, it has to come from the administrator or from a member."""
        if self.needs_init and self._needs_users(call):
            raise ONLY_ADMINISTRATOR.new()
        if self._trust is not None and self._trust.refusal(call.source):
            if call.metadata(CLUSTER_HEADER):  # the request is forwarded by a member
                self.admit_member(call)
            self.refuse_untrusted(call)

    def refusal(self, call: CallCredentials, reads_data: bool = True) -> str:
        """See `TrustPolicy.refusal`."""
        return "" if self._trust is None else self._trust.refusal(call.source, reads_data)

    def refuse_untrusted(self, call: CallCredentials) -> None:
        """Raise RpcError if there is a `refusal`."""
        if self._trust is not None and (reason := self.refusal(call)):
            raise self._trust.refuse_client(call.source, reason)

    def admit_observer(self, call: CallCredentials) -> None:
        """Check a call that shows no data and needs no user, such as one for the metrics. Raises RpcError unless it
        has a certificate, a login or a trusted source."""
        if self._trust is not None and (reason := self.refusal(call, reads_data=False)):
            token = _token_of(call)
            if not (token and self.state.auth.enabled and isinstance(self._user_of(token), str)):
                raise self._trust.refuse(call.source, reason)

    def admit_member(self, call: CallCredentials, member: int = 0, is_joining: bool = False) -> None:
        """Check the source of a call that claims to be a member's. See `TrustPolicy.admit_member`."""
        if self._trust is not None and not call.is_member:
            self._trust.admit_member(call.source, member, is_joining)

    def _needs_users(self, call: CallCredentials) -> bool:
        return self.needs_init and not call.is_member and call.common_name != ROOT

    def _lockout_of(self, call: CallCredentials) -> Callable[[], str]:
        if self._needs_users(call):
            return lambda: ONLY_ADMINISTRATOR.details
        return str if self._trust is None else partial(self._trust.refusal, call.source)

    def name_for_limits(self, call: CallCredentials) -> str:
        """Return the user under whose name the call is counted for limits and reports; empty if there is none. All
        members count as one user, since they forward the calls of all users."""
        try:
            caller = self.identify(call)
        except RpcError:
            return ""
        return _MEMBERS if caller.is_member else caller.name

    def rights_of(self, call: CallCredentials) -> Rights:
        """Return the caller's rights, for a call that needs no user. A caller that can't be identified has none."""
        try:
            return self.identify(call).rights
        except RpcError:
            return NO_RIGHTS

    def identify(self, call: CallCredentials) -> Caller:
        """Return the user who calls, with its current rights. Raises RpcError."""
        auth = self.state.auth
        if not auth.enabled:
            self.admit(call)
            return self.unchecked
        if self.is_member(call):
            self.admit_member(call)
            return Caller("", _ALL, auth, self.state)
        token = _token_of(call)
        certified = call.common_name if self._cert_login else ""
        name = self._user_of(token) if token else certified or USER_EMPTY
        if isinstance(name, RpcError):
            raise denied(name)
        rights = auth.rights(name)
        if rights is None and token:
            raise denied(INVALID_TOKEN)
        if rights is None:
            raise denied(PERMISSION_DENIED, f"{DENIED}: the certificate names {quoted(name.encode())}, who is no user")
        password = auth.users[name].password if token else None
        return Caller(name, rights, auth, self.state, password, lockout=self._lockout_of(call))


def _token_of(call: CallCredentials) -> str:
    return (call.metadata("token") or call.metadata("authorization")).removeprefix(_BEARER)


def proof_of_membership(auth: Auth) -> tuple[tuple[str, str], ...]:
    """The headers with which a member calls another one, so that it is not taken for a client."""
    return ((MEMBER_HEADER, _prove(auth)),) if auth.enabled else ()


def _prove(auth: Auth) -> str:
    """Return a proof of membership. Its key is part of the replicated state, so members and backups have it."""
    return hmac.digest(auth.token_key, b"member", "sha256").hex()
