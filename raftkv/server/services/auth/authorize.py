"""Carries out a request if its caller has the permissions for it. All APIs use this.

Rights may change between the check and the response. So a read is checked again just before its response, and shows
nothing that was written after the caller had lost its rights. A write enters the log with the auth revision of its
check. If any user loses a right before it is applied, the state machine refuses the write, and the request is checked
and carried out again.
"""

from collections.abc import Iterable
from typing import Any, Final

from raftkv.common.protocol.errors import OLD_AUTH_REVISION
from raftkv.common.rpc.errors import RpcError
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.auth.permissions import Permission
from raftkv.server.services.methods import Method, Respond, serve

MAX_ATTEMPTS: Final = 5
"""How often a request is checked and carried out if users or roles keep changing meanwhile."""


class Authorization:
    """A caller, and the permissions that its request needs."""

    def __init__(self, caller: Caller, permissions: Iterable[Permission] = ()) -> None:
        self._caller = caller
        self.permissions = [*permissions]

    @property
    def is_read(self) -> bool:
        """Whether the request only reads, so that it is checked again before its response. False if it needs no
        permission at all: LeaseGrant needs none, and an error after the grant would wrongly say that no lease was
        created."""
        return bool(self.permissions) and all(permission.is_read for permission in self.permissions)

    def check(self) -> Caller:
        """Return the caller with its current rights. Raises RpcError unless they suffice."""
        caller = self._caller = self._caller.renewed()
        caller.require(self.permissions)
        return caller


def serve_authorized(method: Method, request: Any, authorization: Authorization, respond: Respond) -> None:
    """Like `serve`, if the caller is authorized."""
    _AuthorizedCall(method, request, authorization, respond).begin()


class _AuthorizedCall:
    """The attempts of one request. Two closures that call each other would form a reference cycle, which would keep the
    request in memory until the next garbage collection."""

    __slots__ = ("_attempts", "_authorization", "_method", "_request", "_respond")

    def __init__(self, method: Method, request: Any, authorization: Authorization, respond: Respond) -> None:
        self._method = method
        self._request = request
        self._authorization = authorization
        self._respond = respond
        self._attempts = 0

    def begin(self) -> None:
        self._attempts += 1
        try:
            serve(self._method, self._request, self._authorization.check(), self._on_outcome)
        except RpcError as error:
            self._respond(error)

    def _on_outcome(self, outcome: object) -> None:
        if isinstance(outcome, RpcError):
            if outcome.kind is OLD_AUTH_REVISION and self._attempts < MAX_ATTEMPTS:
                self.begin()
                return
        elif self._authorization.is_read:
            try:
                self._authorization.check()
            except RpcError as denied:
                outcome = denied
        self._respond(outcome)
