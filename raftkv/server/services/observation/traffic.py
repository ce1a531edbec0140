"""Collects what the APIs report about their clients' requests."""

import math
from collections import defaultdict
from typing import Final

from raftkv.core.state.machine import StateMachine
from raftkv.core.storage.durations import FINE_LIMITS_S, Durations
from raftkv.server.services.observation.classify import (
    CONDITION_FAILED,
    DENIED,
    OK,
    REFUSALS,
    UNAVAILABLE,
    describe_change,
    with_prefix,
)
from raftkv.server.services.observation.clients import ClientRecord, ClientTable
from raftkv.server.services.observation.request_log import ADMINISTRATION, REFUSED, SLOW, RequestLog

SAMPLED: Final = 1 / 16
"""The share of requests whose keys are sampled."""
_RESULTS: Final = {
    OK: "done",
    UNAVAILABLE: "it may have been done",
    CONDITION_FAILED: "not done, since its condition failed",
}


class Traffic:
    """Counts, times and logs the requests of a member's clients. It is safe from any thread, but a rare count may be
    lost. The APIs change the fields themselves, which saves a call."""

    def __init__(self, state: StateMachine, slow_s: float) -> None:
        self._state = state
        self.slow_s = slow_s or math.inf
        self.clients = ClientTable()
        self.log = RequestLog()
        self.operations: defaultdict[tuple[str, str], int] = defaultdict(int)
        """Kind and outcome -> the number of such operations in the library's streams."""
        self.durations: dict[str, Durations] = {}
        self.timed: set[str] = set()
        """The kinds of operations for which a duration has been recorded since the last tick."""
        self.denied = 0
        """The number of denied operations, in all APIs."""

    def tick(self) -> None:
        """Allow each kind of operation to be timed again, and advance the clients' windows and the log's period."""
        self.timed.clear()
        self.clients.tick()
        self.log.tick()

    def note_duration(self, kind: str, seconds: float) -> None:
        """Add the duration of an operation to the histogram of its kind."""
        self.timed.add(kind)
        (self.durations.get(kind) or self.durations.setdefault(kind, Durations(FINE_LIMITS_S))).add(seconds)

    def note_slow(self, client: ClientRecord, kind: str, key: bytes, seconds: float, count: int = 1) -> None:
        """Log a slow request. `count` is the number of operations in its batch."""
        others = f" in a batch of {count}" if count > 1 else ""
        self.log.add(SLOW, client, with_prefix(kind, key, self._state), f"took {1000 * seconds:.0f} ms{others}")

    def note_failure(self, client: ClientRecord, kind: str, key: bytes, outcome: str, count: int = 1) -> None:
        """Count a client's failed operations, and log them if they were refused."""
        client.errors += count
        if outcome in REFUSALS:
            what = with_prefix(kind, key, self._state)
            if outcome == DENIED:
                self.denied += count
                self.clients.note_denied(client, count, what)
            self.log.add(REFUSED, client, what, REFUSALS[outcome])

    def note_change(self, client: ClientRecord, kind: str, request: object, outcome: str) -> None:
        """Log an administrative request that has or may have taken effect. `request` is a message or an `Operation`."""
        if outcome in _RESULTS:
            self.log.add(ADMINISTRATION, client, describe_change(kind, request, self._state), _RESULTS[outcome])
