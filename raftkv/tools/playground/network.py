"""The messages between the playground's nodes. They travel slowly enough to be watched."""

from bisect import insort
from collections import deque
from collections.abc import Collection
from dataclasses import dataclass, replace
from random import Random
from typing import Any, Final

from raftkv.core.raft.messages import AppendEntries, Message
from raftkv.server.web.observed import Traffic
from raftkv.server.web.recorder import describe
from raftkv.tools.playground.labels import fields_of, title_of

_TRAVEL_MS: Final = 380
_JITTER_MS: Final = 100
_MAX_RECENT: Final = 2000


@dataclass(slots=True)
class Flight:
    number: int
    message: Message
    snapshot: bytes
    """The file that travels with an InstallSnapshot."""
    sent_ms: int
    arrives_ms: int
    is_lost: bool

    def traffic(self) -> Traffic:
        kind, entries, is_refusal = describe(self.message)
        sender, recipient = self.message.sender, self.message.recipient
        return Traffic(sender=sender, recipient=recipient, kind=kind, count=1, entries=entries, is_refusal=is_refusal)

    def describe(self) -> dict[str, Any]:
        return {
            **self.traffic(),
            "number": self.number,
            "term": self.message.term,
            "sent_ms": self.sent_ms,
            "arrives_ms": self.arrives_ms,
            "is_lost": self.is_lost,
            "title": title_of(self.message),
            "fields": fields_of(self.message),
        }


class Network:
    def __init__(self, rng: Random) -> None:
        self.flights: list[Flight] = []
        """The messages in flight, in the order of their arrival."""
        self.recent: deque[Flight] = deque(maxlen=_MAX_RECENT)
        self.starved: list[int] = []
        """The nodes that get no entries of the leader's own term."""
        self._cuts: set[tuple[int, int]] = set()
        self._last_arrival_ms: dict[tuple[int, int], int] = {}
        self._rng = rng
        self._count = 0

    def send(self, message: Message, snapshot: bytes, now_ms: int) -> None:
        link = message.sender, message.recipient
        is_lost = link in self._cuts
        if isinstance(message, AppendEntries) and message.entries and message.recipient in self.starved:
            if earlier := tuple(entry for entry in message.entries if entry.term < message.term):
                message = replace(message, entries=earlier)
            else:
                is_lost = True
        # A link delivers in order, as TCP does. No two messages arrive at once, so a learner can step through them.
        arrives_ms = max(now_ms + _TRAVEL_MS + int(self._rng.random() * _JITTER_MS), self._last_arrival_ms.get(link, 0))
        for other in self.flights:
            arrives_ms += other.arrives_ms == arrives_ms
        self._last_arrival_ms[link] = arrives_ms
        self._count += 1
        flight = Flight(self._count, message, snapshot, now_ms, arrives_ms, is_lost)
        insort(self.flights, flight, key=lambda each: each.arrives_ms)
        self.recent.append(flight)

    def under_way(self) -> list[Flight]:
        return [flight for flight in self.flights if not flight.is_lost]

    def cut(self, one_side: Collection[int], other_side: Collection[int]) -> None:
        self._cuts |= {link for a in one_side for b in other_side for link in ((a, b), (b, a))}
        for flight in self.flights:
            flight.is_lost |= (flight.message.sender, flight.message.recipient) in self._cuts

    def heal(self) -> None:
        self._cuts.clear()
        self.starved = []

    def cut_from(self, node: int) -> list[int]:
        return sorted(b for a, b in self._cuts if a == node)
