"""Identifies the callers of gRPC methods, and ends open calls whose callers have lost their permissions.

A method that skips the authenticator is open to anyone, so tests/modules/server/api/auth/test_every_call.py fails for
any unknown method.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import Any

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import AnyCall, Receiver, at_end, fail_call
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.methods import Methods
from raftkv.server.api.call_meter import CallMeter, origin_of
from raftkv.server.services.auth.authorize import Authorization
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.auth.permissions import Permission
from raftkv.server.services.failures import AUTH_ENABLED, PERMISSION_DENIED
from raftkv.server.services.observation.classify import DENIED, EXHAUSTED, kind_of_method
from raftkv.server.services.server import Server


class Authenticator:
    """Checks the callers of gRPC methods, and raises RpcError to refuse one. `path` is always that of the called
    method."""

    def __init__(self, server: Server) -> None:
        self._callers = server.callers
        self._traffic = server.traffic
        self._open: dict[AnyCall, Callable[[], None]] = {}
        """Open call -> the function that checks it again. Single operations on a dict are atomic."""

    def identify(self, path: str, call: Any) -> Caller:
        try:
            return self._callers.identify(call)
        except RpcError as denied:
            if denied.kind is PERMISSION_DENIED:  # a missing or expired token is an ordinary step of a login
                client = self._traffic.clients.find(origin_of(call, ""))
                self._traffic.note_failure(
                    client, f"{kind_of_method(path)} with the certificate of no user", b"", DENIED
                )
            raise refusal_of(path, denied) from None

    def note_limit(self, path: str, call: Any) -> None:
        """Report a call that was refused because there are too many calls."""
        if call.account.is_limited:
            client = self._traffic.clients.find(origin_of(call, self._callers.name_for_limits(call)))
            self._traffic.note_failure(client, kind_of_method(path), b"", EXHAUSTED)

    def admit(self, call: Any) -> None:
        self._callers.admit(call)

    def close_to_untrusted_callers(self, methods: Methods, prefix: str) -> None:
        """Put `Callers.admit_observer` in front of the methods whose paths have this prefix."""

        def begin(serve: Callable[[Any], Receiver], call: Any) -> Receiver:
            self._callers.admit_observer(call)
            return serve(call)

        for path in methods.tallies:
            if path.startswith(prefix) and (method := methods.find(path)):
                methods.add(path, replace(method, begin=partial(begin, method.begin)))

    def keep_requiring(self, path: str, call: AnyCall, caller: Caller, permissions: Iterable[Permission] = ()) -> None:
        """Check the caller now, and after each change of users or roles until the call ends. A call that began without
        a user ends when authentication is enabled."""
        authorization = Authorization(caller, permissions)
        try:
            self.keep_checking(call, partial(check_authorization, path, authorization))
        except RpcError as refusal:
            meter = CallMeter(self._traffic, call, kind_of_method(path))
            meter.caller = caller
            meter.permissions = authorization.permissions
            meter.error = refusal.new()
            meter.end()
            raise

    def keep_checking(self, call: AnyCall, check: Callable[[], None]) -> None:
        """Like `keep_requiring`, with a function that raises RpcError to end the call."""

        def forget() -> None:
            self._open.pop(call, None)

        self._open[call] = check
        at_end(call, forget)
        check()  # only after the call is registered, or a change in between would be missed

    def check_open_calls(self) -> None:
        """Check all open calls again, because users or roles have changed. The caller holds the replica's lock, and no
        client knows of the change yet."""
        for call, check in [*self._open.items()]:
            try:
                check()
            except RpcError as refusal:
                fail_call(call, refusal)


def check_authorization(path: str, authorization: Authorization) -> None:
    try:
        authorization.check()
    except RpcError as denied:
        raise refusal_of(path, denied) from None


def refusal_of(path: str, error: RpcError) -> RpcError:
    """Give the error of an unauthorized call the form that the clients of this method expect. Other errors are returned
    unchanged."""
    if not error.denial:
        return error
    if error.kind is AUTH_ENABLED:  # keep the status UNAVAILABLE, after which all clients repeat the call
        return error.new(details=error.denial)
    if path.startswith("/RaftNode/"):
        code = StatusCode.PERMISSION_DENIED if error.kind is PERMISSION_DENIED else StatusCode.UNAUTHENTICATED
        return error.new(code, error.denial)
    is_lock = path.startswith(("/v3lockpb.", "/v3electionpb."))
    return error.new(StatusCode.UNKNOWN if is_lock else None)  # as all errors of these services in etcd
