"""Chooses the transport of outgoing calls: the built-in one (stream.py), or grpcio (grpcio/stream.py)."""

__lazy_modules__ = ["raftkv.common.rpc.grpcio.stream"]

from collections.abc import Callable
from typing import Final, Protocol

from raftkv.common.rpc.grpcio.stream import GrpcioStream
from raftkv.common.rpc.stream import Stream

BUILTIN: Final = "builtin"
GRPCIO: Final = "grpcio"
TRANSPORTS: Final = BUILTIN, GRPCIO
type LoopStreamType = Callable[..., Stream]


class OpenedStream(Protocol):
    """A call to a server, by either transport."""

    def send(self, data: bytes, is_last: bool = False) -> None: ...

    def cancel(self) -> None: ...


class TimedStream(OpenedStream, Protocol):
    silence_s: float | None
    """The `silence_s` argument of `Stream`. Unless it was None, it may be changed at any time."""

    @property
    def delivered_frames(self) -> int: ...

    def unseen_s(self, size: int) -> float: ...


def stream_type(transport: str) -> Callable[..., TimedStream]:
    """Return the class of a transport's streams. Both take the arguments of `Stream`."""
    if transport == BUILTIN:
        return Stream
    return GrpcioStream


def loop_stream_type(transport: str) -> LoopStreamType | None:
    """Like `stream_type`, for streams that an event loop reads (`Stream.hand_over`). grpcio has none."""
    return Stream if transport == BUILTIN else None
