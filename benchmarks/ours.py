"""The ways to send operations to this project's cluster.

stream    `set_async` and `get_async`, which return futures; blocking calls with one operation in flight
threads   blocking calls, from one thread for each operation in flight
asyncio   `AsyncClient`, with a task for each
unary     no library: ServeClient calls in the text form, one operation each
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any

import grpc

import raftkv
from raftkv.wire import raft_pb2 as wire

TIMEOUT_S = 15.0


def client(addresses: list[str], **options: Any) -> AbstractContextManager[Any]:
    """The library's client, for futures and blocking calls."""
    return raftkv.Client(addresses, timeout=TIMEOUT_S, **options)


def asyncio_client(addresses: list[str]) -> Any:
    """An asynchronous context manager, to be made inside the event loop."""
    return raftkv.AsyncClient(addresses, timeout=TIMEOUT_S)


class UnaryCaller:
    """Calls one member, the leader, for each operation."""

    def __init__(self, address: str) -> None:
        self._channel = grpc.insecure_channel(address)
        self._serve: grpc.UnaryUnaryMultiCallable[wire.ServeClientRequest, wire.ServeClientReply] = (
            self._channel.unary_unary(
                "/RaftNode/ServeClient",
                request_serializer=wire.ServeClientRequest.SerializeToString,
                response_deserializer=wire.ServeClientReply.FromString,
            )
        )

    def __enter__(self) -> UnaryCaller:
        return self

    def __exit__(self, *_: object) -> None:
        self._channel.close()

    def set(self, key: bytes, value: bytes) -> None:
        self._ask(f"SET {key.decode()} {value.decode()}")

    def get(self, key: bytes) -> bytes:
        return self._ask(f"GET {key.decode()}").data.encode()

    def _ask(self, request: str) -> wire.ServeClientReply:
        reply = self._serve(wire.ServeClientRequest(request=request), timeout=TIMEOUT_S)
        if not reply.success:
            raise ConnectionError("the member does not lead any more")
        return reply


def syncs_of(status: wire.StatusReply) -> int:
    """How often the member has synced its log since its start."""
    return status.log_syncs
