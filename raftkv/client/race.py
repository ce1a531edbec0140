"""The rules by which both calls and watches replace a silent connection.

A load balancer may give any new connection to a member that hangs. A timeout alone cannot get past it: a short one ends
every attempt on a slow link, and a few long ones in a row cost the client its locks. So the client opens further
connections while the earlier ones stay open, as in Happy Eyeballs (RFC 8305), and keeps the first on which a member
responds. Until then they carry only a request that has no effect.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Generic, Protocol, TypeVar

from raftkv.protocol.member_call import CONNECT_S

MAX_CANDIDATES: Final = 6
"""The most connections that are open at once. A further one replaces the oldest."""
_HEAD_START_S: Final = 0.15
"""How long the first connection may be silent before the second is opened, besides the time of the network."""
_GROWTH: Final = 1.2
"""Each head start is longer than the last by this factor, so that handshakes do not fill a thin link."""
_LONGEST_HEAD_START_S: Final = 3.0
_MAX_FACTOR: Final = 32


class TimeoutBackoff:
    """The factor for a connection's timeouts. Silence doubles it, since the member or the link may only have been slow.
    A refusal does not change it, nor does a first response that shows the member to be out of date."""

    factor = 1

    def on_silence(self) -> None:
        self.factor = min(2 * self.factor, _MAX_FACTOR)

    def reset(self) -> None:
        self.factor = 1


class Candidate(Protocol):
    def cancel(self) -> None: ...


C = TypeVar("C", bound=Candidate)


class ConnectionRace(Generic[C]):
    """Decides when to open and close the connections. Its user waits for their responses."""

    def __init__(self) -> None:
        self.candidates: list[C] = []
        """The open connections, oldest first."""
        self._head_start_s = _HEAD_START_S
        self.next_at = 0.0
        """When the next connection is due."""

    @property
    def expires_at(self) -> float:
        """When to end the race if no call needs it any more. It outlasts a call's timeout, since a renewal is retried
        at once, and would otherwise begin the handshakes anew each time."""
        return self.next_at + CONNECT_S

    def poll(self, connect: Callable[[], C], response_s: float, now: float) -> float:
        """Open another connection if one is due. It should respond within `response_s`. Returns when to poll again."""
        if now >= self.next_at:
            if len(self.candidates) == MAX_CANDIDATES:
                self.candidates.pop(0).cancel()
            self.candidates.append(connect())
            self.next_at = now + self._head_start_s + response_s
            self._head_start_s = min(self._head_start_s * _GROWTH, _LONGEST_HEAD_START_S)
        return self.next_at

    def end(self, winner: C | None = None) -> None:
        """Close all connections except the winner."""
        for candidate in self.candidates:
            if candidate is not winner:
                candidate.cancel()
