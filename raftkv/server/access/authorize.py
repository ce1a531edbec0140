"""Carries out a request if its caller has the permissions for it. All APIs use this.

Rights may change between the check and the response. So a read is checked again just before its response, and shows
nothing that was written after the caller had lost its rights. A write enters the log with the auth revision of its
check. If any user loses a right before it is applied, the state machine refuses the write, and the request is checked
and carried out again.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from raftkv.protocol.errors import OLD_AUTH_REVISION
from raftkv.rpc.errors import RpcError
from raftkv.server.access.callers import Caller
from raftkv.server.access.permissions import Permission
from raftkv.server.methods import Method, Respond, serve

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
    attempts = 0

    def begin() -> None:
        nonlocal attempts
        attempts += 1
        try:
            serve(method, request, authorization.check(), on_outcome)
        except RpcError as error:
            respond(error)

    def on_outcome(outcome: object) -> None:
        if isinstance(outcome, RpcError):
            if outcome.kind is OLD_AUTH_REVISION and attempts < MAX_ATTEMPTS:
                begin()
                return
        elif authorization.is_read:
            try:
                authorization.check()
            except RpcError as denied:
                outcome = denied
        respond(outcome)

    begin()
