"""The form of the server's methods."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from raftkv.compiling import mypyc_attr
from raftkv.protocol.errors import RequestFailed
from raftkv.server.access.callers import Caller
from raftkv.server.failures import failure_of

Reply = Callable[[object], None]
"""Takes the response (a message or its encoded bytes), or a Failure."""
Method = Callable[[Any, Caller, Reply], object]
"""Takes a request, its caller and a `Reply`. Replies once, from any thread, or raises RequestFailed."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Pending:
    """A method returns this if its response may take long."""

    def give_up(self) -> None:
        """Stop waiting, because the call has ended. Does nothing if the method has already responded."""
        raise NotImplementedError


def serve(method: Method, request: Any, caller: Caller, reply: Reply) -> object:
    """Call the method, and return its result. If it raises RequestFailed, reply with that error."""
    try:
        return method(request, caller, reply)
    except RequestFailed as failed:
        reply(failure_of(failed.error))
        return None
