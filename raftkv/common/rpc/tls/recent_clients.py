"""Remembers the certificates that clients have presented lately, so that a node can warn before one expires.

A client is a common name at an IP address. A later certificate replaces its earlier ones, even on open connections,
which outlive a renewal. If an earlier one is presented again, another process still has it, and it counts again.
"""

import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from raftkv.common.rpc.tls.expiry import REMEMBERED_S, Expiry, first_expiry, may_be_in_use
from raftkv.common.rpc.tls.trust import Peer, Trust

MAX_CLIENTS: Final = 1000
MAX_REFUSALS: Final = 100
_REFUSAL_S: Final = 4500.0
"""How long a refusal is remembered: long enough for hourly backups."""
_UPDATE_S: Final = 10.0


class Sighting(NamedTuple):
    peer: Peer
    is_connected: bool
    idle_s: float
    handshake_age_s: float


class _Times(NamedTuple):
    seen: float
    handshake: float


class RecentClients:
    """The certificates of recent clients, and the recent refusals. Safe from any thread."""

    def __init__(self, trust: Trust, clock: Callable[[], float] = time.monotonic) -> None:
        self._trust = trust
        self._clock = clock
        self._lock = threading.Lock()
        self._seen_at: dict[Peer, _Times] = {}
        self._refused_at: dict[tuple[str, str], float] = {}
        self._updated_at = self._overflowed_at = -math.inf

    @property
    def has_more(self) -> bool:
        """Whether a recent certificate was left out, because of MAX_CLIENTS."""
        return self._clock() < self._overflowed_at + REMEMBERED_S

    def add(self, peer: Peer) -> None:
        """Record the certificate of a client that has opened a connection."""
        with self._lock:
            own = [each for each in self._seen_at if each.host == peer.host and each.name == peer.name]
            earlier = {each for each in own if each.chain[0].not_before <= peer.chain[0].not_before} - {peer}
            if earlier and peer in own:
                earlier -= self._connected()
            for each in earlier:
                del self._seen_at[each]
            now = self._clock()
            self._seen_at[peer] = _Times(now, now)
            if len(self._seen_at) > MAX_CLIENTS:
                self._evict()

    def _evict(self) -> None:
        """Forget one client: if possible one whose certificate another client has too, and otherwise the one whose
        certificate expires last."""
        [(der, count)] = Counter(each.chain[0].der for each in self._seen_at).most_common(1)
        if count > 1:
            victim = min((each for each in self._seen_at if each.chain[0].der == der), key=self._seen_at.__getitem__)
        else:
            victim = max(self._seen_at, key=lambda each: each.chain[0].not_after)
            self._overflowed_at = self._clock()
        del self._seen_at[victim]

    def keep(self, peers: Iterable[Peer]) -> None:
        """Mark these clients as seen now."""
        with self._lock:
            for peer in self._seen_at.keys() & {*peers}:
                self._seen_at[peer] = self._seen_at[peer]._replace(seen=self._clock())

    def keep_expired(self, host: str) -> None:
        """Mark all expired certificates of this host as seen. Call this when a handshake from the host has failed
        because of an expired certificate: OpenSSL does not tell which certificate it was."""
        with self._lock:
            expired = [peer for peer in self._seen_at if peer.host == host and peer.has_expired()]
        self.keep(expired)

    def add_refusal(self, host: str, reason: str) -> None:
        with self._lock:
            self._refused_at[host, reason] = self._clock()
            if len(self._refused_at) > MAX_REFUSALS:
                del self._refused_at[min(self._refused_at, key=self._refused_at.__getitem__)]

    def refusals(self) -> dict[tuple[str, str], float]:
        """Host and reason -> the seconds since the last such refusal."""
        with self._lock:
            now = self._clock()
            return {each: now - at for each, at in self._refused_at.items() if now < at + _REFUSAL_S}

    def tick(self) -> None:
        if self._clock() >= self._updated_at + _UPDATE_S:
            self.sightings()

    def sightings(self) -> list[Sighting]:
        self.keep(connected := self._connected())
        with self._lock:
            now = self._updated_at = self._clock()
            recent = ((peer, at) for peer, at in self._seen_at.items() if now < at.seen + REMEMBERED_S)
            self._seen_at = {peer: at for peer, at in recent if not self._trust.objection(peer)}
            return [
                Sighting(peer, peer in connected, now - at.seen, now - at.handshake)
                for peer, at in self._seen_at.items()
            ]

    def expiry(self) -> Expiry | None:
        """Return the first expiry among the certificates on which clients may still depend."""
        seen = ((each.peer.chain[0], each.idle_s) for each in self.sightings())
        return first_expiry(own for own, idle_s in seen if may_be_in_use(own, idle_s, time.time()))

    def _connected(self) -> set[Peer]:
        return {peer for _, peer in self._trust.connections()}
