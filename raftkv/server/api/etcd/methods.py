"""Serves the unary calls of etcd's API: checks the caller, calls the server's method, and sends its response."""

from functools import partial
from typing import Any, Final, cast

from raftkv.common.protocol.checks import check_request
from raftkv.common.rpc.call import AnyCall, at_end, fail_call
from raftkv.common.rpc.errors import RpcError
from raftkv.core.state.etcd.responses import LargeResponse
from raftkv.server.api.authenticator import Authenticator, refusal_of
from raftkv.server.api.call_meter import CallMeter, origin_of
from raftkv.server.api.etcd.large_responses import LargeResponseSender, stream_message
from raftkv.server.services.auth.authorize import Authorization, serve_authorized
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.auth.permissions import permissions_of
from raftkv.server.services.methods import Method, Pending, Respond, serve
from raftkv.server.services.observation.classify import kind_of_method
from raftkv.server.services.server import Server

RANGE_STREAM: Final = "/etcdserverpb.KV/RangeStream"
"""It differs from Range only in that its response may be divided into several messages."""
LOGIN: Final = "/etcdserverpb.Auth/Authenticate"
_OPEN: Final = (LOGIN, "/etcdserverpb.Cluster/MemberList")
"""The methods that need no user, as in the version of etcd that a node reports. But outside the trusted networks,
MemberList needs one."""
LONG: Final = ("/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign")
"""Calls of these methods may wait for other clients for ever. They have a limit of their own: otherwise they could use
up the limit of concurrent calls, and an Unlock would have to wait for them."""
_MAY_BE_COSTLY: Final = ("/etcdserverpb.KV/Txn", "/etcdserverpb.KV/DeleteRange", "/etcdserverpb.Lease/LeaseRevoke")


class UnaryMethod:
    """Serves the calls of a method with one request and one response."""

    def __init__(
        self, path: str, method: Method, server: Server, authenticator: Authenticator, large: LargeResponseSender
    ) -> None:
        self._path = path
        self._method = method
        self._kind = kind_of_method(path)
        self._traffic = server.traffic
        self._callers = server.callers
        self._large = large
        self._is_streamed = path == RANGE_STREAM
        self._max_txn_ops = server.limits.max_txn_ops
        self._authenticator = authenticator
        self._is_open = path in _OPEN
        self._is_long = path in LONG
        self._costly_calls = server.costly_calls if path in _MAY_BE_COSTLY else None

    def respond(self, request: Any, call: AnyCall) -> None:
        meter = CallMeter(self._traffic, call, self._kind, request)

        def respond(outcome: Any) -> None:
            if isinstance(outcome, RpcError):
                meter.error = outcome.new()  # a copy: the original's traceback would keep the request in a cycle
                fail_call(call, refusal_of(self._path, outcome))
            elif isinstance(outcome, LargeResponse):
                meter.response_bytes = outcome.size
                (self._large.stream if self._is_streamed else self._large.respond)(call, outcome)
            else:
                data = outcome if isinstance(outcome, bytes) else outcome.SerializeToString()
                meter.response_bytes = len(data)
                call.respond(stream_message(data) if self._is_streamed else data)

        credentials: Any = call
        has_users = self._callers.state.auth.enabled
        if not has_users:
            # A login is possible from anywhere: this member may not know yet that authentication is on.
            if self._path != LOGIN or self._callers.needs_init:
                self._callers.admit(credentials)
        elif self._is_open and self._path != LOGIN and self._callers.refusal(credentials, reads_data=False):
            self._authenticator.identify(self._path, call)
        if self._is_open or not has_users:
            # Record only the name of an existing user: any other name may be a password.
            if self._path == LOGIN and request.name in self._callers.state.auth.users:
                meter.user = request.name
            meter.end_with_call()
            if self._is_long:
                self._authenticator.keep_requiring(self._path, call, self._callers.unchecked)
            self._begin(call, request, self._callers.unchecked, respond)
        else:
            self._begin_checked(call, request, respond, meter)

    def _begin_checked(self, call: AnyCall, request: Any, respond: Respond, meter: CallMeter) -> None:
        try:
            check_request(request, self._max_txn_ops)  # first, as in etcd
        except RpcError:
            meter.user = self._callers.name_for_limits(cast(Any, call))
            meter.end_with_call()
            raise
        caller = self._authenticator.identify(self._path, call)
        if self._is_long:
            self._authenticator.keep_requiring(self._path, call, caller, permissions_of(request))
        authorization = Authorization(caller, permissions_of(request))
        meter.caller = caller
        meter.permissions = authorization.permissions
        meter.end_with_call()
        serve_authorized(partial(self._begin, call), request, authorization, respond)

    def _begin(self, call: AnyCall, request: Any, caller: Caller, respond: Respond) -> None:
        method = self._method
        if self._costly_calls is not None:
            method = partial(self._costly_calls.serve, method, partial(origin_of, call, caller.name), call.account)
        pending = serve(method, request, caller, respond)
        if isinstance(pending, Pending):
            at_end(call, pending.give_up)
