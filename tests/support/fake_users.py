"""The users of a `FakeCluster`. All calls but Authenticate need a valid token."""

from collections.abc import Callable
from itertools import count
from typing import Any

import grpc

from raftkv.common.rpc.errors import TRAILER
from raftkv.wire.etcd.rpc_pb2 import AuthenticateRequest, AuthenticateResponse

_AUTHENTICATE = "/etcdserverpb.Auth/Authenticate"
INVALID = "invalid auth token; nothing has been done"


class FakeUsers(grpc.ServerInterceptor):  # type: ignore[misc]
    """All members share one."""

    def __init__(self, **passwords: str) -> None:
        self.passwords = passwords
        self.is_enabled = True
        self.logins: list[str] = []
        """The names of the users that have asked for a token, also in vain."""
        self.before_login: Callable[[], object] = lambda: None
        self._tokens: dict[str, str] = {}
        self._numbers = count(1)

    def end_tokens(self) -> None:
        self._tokens.clear()

    def intercept_service(self, continuation: Callable[[Any], Any], details: Any) -> Any:
        if details.method == _AUTHENTICATE:
            return grpc.unary_unary_rpc_method_handler(
                self._authenticate, AuthenticateRequest.FromString, AuthenticateResponse.SerializeToString
            )
        handler = continuation(details)
        token = dict(details.invocation_metadata).get("token")
        if not self.is_enabled or token in self._tokens:
            return handler

        def refuse(request: object, context: Any) -> None:
            abort(
                context,
                grpc.StatusCode.UNAUTHENTICATED,
                INVALID if token else "user name is empty; nothing has been done",
            )

        streams = handler.request_streaming, handler.response_streaming
        kind = {
            (False, False): grpc.unary_unary_rpc_method_handler,
            (False, True): grpc.unary_stream_rpc_method_handler,
            (True, True): grpc.stream_stream_rpc_method_handler,
        }[streams]
        return kind(refuse, handler.request_deserializer, handler.response_serializer)

    def _authenticate(self, request: AuthenticateRequest, context: Any) -> AuthenticateResponse:
        self.before_login()
        self.logins.append(request.name)
        if not self.is_enabled:
            abort(context, grpc.StatusCode.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
        if self.passwords.get(request.name) != request.password:
            text = "etcdserver: authentication failed, invalid user ID or password"
            abort(context, grpc.StatusCode.INVALID_ARGUMENT, text)
        token = f"token-{next(self._numbers)}"
        self._tokens[token] = request.name
        return AuthenticateResponse(token=token)


def abort(context, code, details):
    """End a call as a node does, whose trailer agrees with its text."""
    context.set_trailing_metadata([(TRAILER, "none" if "; nothing has been done" in details else "unknown")])
    context.abort(code, details)
