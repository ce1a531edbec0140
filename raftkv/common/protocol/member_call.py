"""Calls a gRPC method of one member on a new connection.

Each call resolves the member's host name again. So if the name gets another address, for example because a container
was created again, the next call goes to the new address.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.stream import Ended, Stream, ignore
from raftkv.common.rpc.transports import OpenedStream as OpenedStream

CONNECT_S: Final = 6.0
"""The timeout for connecting to a member that has just responded. A search for members has shorter ones."""

type Done = Callable[[bytes, RpcError], object]
"""Called with the last message of the response, and the status with which the call ended."""


class OpenStream(Protocol):
    """A function that opens a stream. For connections without TLS and without a user, this is the class `Stream`. Its
    constructor explains the arguments."""

    def __call__(
        self,
        address: str,
        method: str,
        received: Callable[[bytes], None],
        ended: Ended,
        connect_s: float = ...,
        *,
        silence_s: float | None = ...,
    ) -> OpenedStream: ...


class MemberCall:
    def __init__(
        self,
        address: str,
        method: str,
        request: bytes,
        done: Done,
        received: Callable[[bytes], object] = lambda message: None,
        silence_s: float | None = None,
        open_stream: OpenStream = Stream,
        needs_login: Callable[[str], bool] | None = None,
        connect_s: float = CONNECT_S,
    ) -> None:
        """`method` is the name of a method of the service RaftNode, or the full path of a method of another service.
        `received` gets each message. `done` is called once, when the call has ended. Both may run in any thread.
        `silence_s`: end the call if nothing arrives for this long while it connects or waits for a response.
        `connect_s` is a further limit for TCP's handshake.
        `needs_login` says whether a failure's details mean that the member has refused the token. Then the call is
        repeated once, because `open_stream` fetches a new token."""
        self._message = b""
        self._request = request
        self._done = done
        self._received = received
        self._is_cancelled = False
        self._needs_login = needs_login
        path = method if method.startswith("/") else f"/RaftNode/{method}"
        self._open = partial(open_stream, address, path, silence_s=silence_s)
        self._connect_s = min(silence_s or connect_s, connect_s)
        self._begin()

    def _begin(self) -> None:
        stream = self._stream = self._open(self._take, self._ended, self._connect_s)
        stream.send(self._request, is_last=True)
        if self._is_cancelled:  # `cancel` may have been called while the stream was being opened
            stream.cancel()

    @property
    def is_proxied(self) -> bool:
        """Whether an HTTP proxy has accepted the call (`Stream.is_proxied`). A login may wrap the transport's
        stream."""
        return getattr(getattr(self._stream, "opened", self._stream), "is_proxied", False)

    def cancel(self) -> None:
        self._is_cancelled = True
        self._stream.cancel()

    def _take(self, message: bytes) -> None:
        self._message = message
        self._received(message)

    def _ended(self, status: RpcError) -> None:
        if self._needs_login and self._needs_login(status.details) and not self._is_cancelled:
            self._needs_login = None
            self._begin()  # with a new token
        else:
            done = self._done
            self._done = self._received = ignore
            done(self._message, status)
