"""Logs the requests that were slow or refused, and the changes of administrators.

Keys can be secrets, as those of Django's sessions are. So a line has only their prefix, and no value or password.
"""

import logging
import threading
import time
from collections import Counter
from collections.abc import Callable
from typing import Final, NamedTuple

from raftkv.common.protocol.key_ranges import quoted
from raftkv.server.services.observation.clients import ClientRecord

log = logging.getLogger("raftkv")

PERIOD_S: Final = 60.0


class Topic(NamedTuple):
    """A kind of log line, with its level and its rate limit."""

    name: str
    level: int
    lines: int
    """The most lines for one user in a period, so that one application can't hide the lines of another."""
    repeats: bool = False
    """Whether the same request of the same client gets another line within a period."""


SLOW: Final = Topic("slow request", logging.WARNING, 10)
REFUSED: Final = Topic("refused request", logging.WARNING, 10)
ADMINISTRATION: Final = Topic("administrative request", logging.INFO, 600, repeats=True)


class RequestLog:
    """Writes the log lines about requests, at a limited rate for each user and topic. Safe from any thread."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()  # guards the rest
        self._period_end = 0.0
        self._logged: dict[tuple[Topic, str], list[tuple[ClientRecord, str]]] = {}
        self._omitted: Counter[tuple[Topic, str]] = Counter()

    def add(self, topic: Topic, client: ClientRecord, what: str, result: str) -> None:
        """Log a request, or only count it if it is a repetition or its user has reached the limit."""
        with self._lock:
            if not self._logged:
                self._period_end = self._clock() + PERIOD_S
            logged = self._logged.setdefault((topic, client.user), [])
            if len(logged) >= topic.lines or (not topic.repeats and (client, what) in logged):
                self._omitted[topic, client.user] += 1
                return
            logged.append((client, what))
        log.log(topic.level, "%s: %s: %s; %s, client %s", topic.name, what, result, _user(client.user), str(client))

    def tick(self) -> None:
        """End the period if its time is up."""
        if self._logged and self._clock() >= self._period_end:
            self.end_period()

    def end_period(self) -> None:
        """Log how many lines were omitted, and reset the limits."""
        with self._lock:
            omitted, self._omitted = self._omitted, Counter()
            self._logged = {}
        for (topic, user), count in omitted.items():
            log.log(topic.level, "%ss without a line in the last minute: %d; %s", topic.name, count, _user(user))


def _user(name: str) -> str:
    return f"user {quoted(name.encode())}" if name else "no user"
