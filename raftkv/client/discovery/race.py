"""The rules by which both calls and watches replace a silent connection.

A load balancer may give any new connection to a member that hangs. A timeout alone cannot get past it: a short one ends
every attempt on a slow link, and a few long ones in a row cost the client its locks. So the client opens further
connections while the earlier ones stay open, as in Happy Eyeballs (RFC 8305), and keeps the first on which a member
responds. Until then they carry only a request that has no effect.
"""

from typing import Final

from raftkv.common.protocol.member_call import CONNECT_S

MAX_CANDIDATES: Final = 6
"""The most connections that are open at once. A further one replaces the oldest."""
_HEAD_START_S: Final = 0.15
"""How long the first connection may be silent before the second is opened, in addition to the network's latency."""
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


class ConnectionRace:
    """Decides when to open the next connection to this address. Its user keeps the connections."""

    def __init__(self, address: str) -> None:
        self.address = address
        self._head_start_s = _HEAD_START_S
        self.next_at = 0.0
        """When the next connection is due."""

    @property
    def expires_at(self) -> float:
        """When to end the race if no call needs it any more. A race outlasts a call's timeout, since a renewal is
        retried at once, and would otherwise begin the handshakes anew each time."""
        return self.next_at + CONNECT_S

    def on_open(self, response_s: float, now: float) -> None:
        """Give a new connection its head start. It should respond within `response_s`."""
        self.next_at = now + self._head_start_s + response_s
        self._head_start_s = min(self._head_start_s * _GROWTH, _LONGEST_HEAD_START_S)
