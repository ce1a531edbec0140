"""Sends the reads and writes that the user requests on the playground's web page."""

from __future__ import annotations

import threading
from collections import deque
from typing import Final, TypedDict

from raftkv.client.access.access import PLAIN
from raftkv.rpc import StatusCode
from raftkv.rpc.errors import RpcError
from raftkv.testing.member import Node
from raftkv.wire.raft_pb2 import ServeClientReply, ServeClientRequest

MAX_WAITING: Final = 20
_MAX_KEPT: Final = 30
_SECONDS: Final = 300.0
"""How long a request waits for its response. In a lesson, the user may take minutes to resume a paused node."""


class PlaygroundRequest(TypedDict):
    number: int
    node: int
    """The node that got it."""
    kind: str
    """read or write"""
    key: str
    value: str | None
    """The value to write, or the one that a read has found; None if it has found none (yet)."""
    state: str
    """waiting, done, redirected (the node does not lead, and has done nothing), or failed"""
    response: str
    """The node's response, in words."""


class PlaygroundRequests:
    """The latest requests. Safe from any thread."""

    def __init__(self) -> None:
        self._latest: deque[PlaygroundRequest] = deque(maxlen=_MAX_KEPT)
        self._last_number = 0
        self._waiting = 0
        """The number of requests without a response, including those that `_latest` no longer has."""
        self._lock = threading.Lock()

    def list(self) -> list[PlaygroundRequest]:
        """Return the requests, the latest first."""
        with self._lock:
            return [request.copy() for request in reversed(self._latest)]

    def forget(self) -> None:
        """Empty the list. Requests that wait go on."""
        with self._lock:
            self._latest.clear()

    def send(self, node: Node, key: str, value: str | None = None) -> int | None:
        """Write the key, or read it if `value` is None. Returns the number of the request, or None if too many are
        waiting."""
        with self._lock:
            if self._waiting >= MAX_WAITING:
                return None
            self._waiting += 1
            self._last_number += 1
            request = PlaygroundRequest(
                number=self._last_number,
                node=node.id,
                kind="read" if value is None else "write",
                key=key,
                value=value,
                state="waiting",
                response="no response yet",
            )
            self._latest.append(request)

        def done(reply: bytes, status: RpcError) -> None:
            self._end(request, *_outcome(reply, status, value))

        if value is None:
            asked = ServeClientRequest(get=key.encode())
        else:
            asked = ServeClientRequest(request=f"SET {key} {value}")
        if node.is_running:
            PLAIN.call(node.address, "ServeClient", asked.SerializeToString(), done, silence_s=_SECONDS)
        else:
            self._end(request, "failed", "the node does not run, and has done nothing", value)
        return request["number"]

    def _end(self, request: PlaygroundRequest, state: str, response: str, value: str | None) -> None:
        with self._lock:
            request["state"], request["response"], request["value"] = state, response, value
            self._waiting -= 1


def _outcome(message: bytes, status: RpcError, value: str | None) -> tuple[str, str, str | None]:
    """The state, the response and the value of a request whose call has ended."""
    if status.code is not StatusCode.OK:
        outcome = "" if value is None else "; the write may have been applied, or may be later"
        return "failed", f"{status.code.name}: {status.details}{outcome}", value
    reply = ServeClientReply.FromString(message)
    if not reply.success:
        leader = f"node {reply.leader_id} leads" if reply.leader_id else "leader unknown"
        return "redirected", f"not the leader; {leader}", value
    if value is not None:
        return "done", "committed", value
    if not reply.values:
        return "done", "no such key", None
    return "done", "read", reply.values[0].decode(errors="replace")
