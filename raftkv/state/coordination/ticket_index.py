"""Keeps the tickets of each lock (protocol/lock_keys.py) in the order of their creation.

The index is derived from the keys. Its order depends only on them, so it is the same whenever it was built.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Sequence

from raftkv.protocol.lock_keys import SCHEDULE_MARK, name_of
from raftkv.state.record import create_revision_of, lease_of

Ticket = tuple[int, bytes]
"""The create revision and the key."""


class TicketIndex:
    """Only the thread that holds the replica's lock may use it."""

    def __init__(self) -> None:
        self._tickets: dict[bytes, list[Ticket]] = {}
        self.keys: set[bytes] = set()
        """The keys of all tickets, and of the markers of schedules."""
        self.changed: list[bytes] | None = None
        """The keys of the tickets that were written or deleted, if the server has put a list here."""

    def of(self, name: bytes) -> Sequence[Ticket]:
        """The tickets of a name, oldest first. The next write may change the result."""
        return self._tickets.get(name, ())

    def add(self, key: bytes, record: bytes) -> None:
        """A key has got this record, which has a lease."""
        if self._note(key, record):
            insort(self._tickets.setdefault(name_of(key), []), (create_revision_of(record), key))
            self.keys.add(key)
        elif key.endswith(SCHEDULE_MARK):
            self.keys.add(key)

    def remove(self, key: bytes, record: bytes) -> None:
        """A key has lost this record, which has a lease."""
        self.keys.discard(key)
        if self._note(key, record):
            tickets = self._tickets[name := name_of(key)]
            del tickets[bisect_left(tickets, (create_revision_of(record), key))]
            if not tickets:
                del self._tickets[name]

    def _note(self, key: bytes, record: bytes) -> bool:
        """Returns whether the key is a ticket."""
        is_ticket = key.endswith(b"/%x" % lease_of(record))
        if is_ticket and self.changed is not None:
            self.changed.append(key)
        return is_ticket
