"""The signature that the server's methods share."""

from collections.abc import Callable
from typing import Any

from raftkv.common.rpc.errors import RpcError
from raftkv.compiling import mypyc_attr
from raftkv.server.services.auth.callers import Caller

type Respond = Callable[[object], None]
"""Takes the response (a message or its encoded bytes), or an RpcError."""
type Method = Callable[[Any, Caller, Respond], object]
"""Takes a request, its caller and a `Respond`. Responds once, from any thread, or raises RpcError."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Pending:
    """A method returns this if its response may take long."""

    def give_up(self) -> None:
        """Stop waiting, because the call has ended. Does nothing if the method has already responded."""
        raise NotImplementedError


def serve(method: Method, request: Any, caller: Caller, respond: Respond) -> object:
    """Call the method, and return its result. If it raises RpcError, respond with that error."""
    try:
        return method(request, caller, respond)
    except RpcError as failed:
        respond(failed)
        return None
