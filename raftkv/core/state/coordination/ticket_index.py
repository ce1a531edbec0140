"""Keeps the tickets of each lock (protocol/lock_keys.py) in the order of their creation.

The index is derived from the keys. Its order depends only on them, so it is the same whenever it was built.
"""

from bisect import bisect_left, insort
from collections.abc import Sequence

from raftkv.common.protocol.lock_keys import HOLDERS, SCHEDULE_MARK, KeyKind, key_of, kind_of_key, name_of
from raftkv.core.state.record import create_revision_of, lease_of, ttl_of

Ticket = tuple[int, bytes]
"""The create revision and the key."""


class TicketIndex:
    """The tickets of all locks, by the lock's name. Only the thread that holds the replica's lock may use it."""

    def __init__(self) -> None:
        self._tickets: dict[bytes, list[Ticket] | bytes] = {}
        """Name -> its tickets. Until a second one arrives, the value is just the first ticket's record, which the store
        has anyway. A list would take as much memory as `Store.state_bytes` counts for the key."""
        self._markers: set[bytes] = set()
        """The keys of the markers of schedules."""
        self.changed: list[bytes] | None = None
        """The keys of the tickets that were written or deleted. None unless the server has put a list here to collect
        them."""
        self.since: dict[bytes, int | None] = {}
        """The key of each ticket -> the log time since which its client has held the lock or waited for it, the oldest
        first. None means that this began before `restored_ms`. The times and the order are soft state, on which no
        result depends."""
        self.restored_ms = 0

    @property
    def count(self) -> int:
        """The number of all tickets and markers of schedules."""
        return len(self.since) + len(self._markers)

    def has_any(self, keys: list[bytes]) -> bool:
        """Whether one of the keys is a ticket or the marker of a schedule."""
        return not (self.since.keys().isdisjoint(keys) and self._markers.isdisjoint(keys))

    def finish_restore(self, time_ms: int) -> None:
        """Mark the times of all tickets as unknown, after the index has received a snapshot's keys. Snapshots have no
        such times."""
        self.since = dict.fromkeys(self.since)
        self.restored_ms = time_ms

    def names(self) -> list[bytes]:
        return [*self._tickets]

    def of(self, name: bytes) -> Sequence[Ticket]:
        """The tickets of a name, oldest first. The next write may change the result."""
        tickets = self._tickets.get(name, ())
        if isinstance(tickets, bytes):
            return [(create_revision_of(tickets), key_of(name, lease_of(tickets)))]
        return tickets

    def add(self, key: bytes, record: bytes, time_ms: int) -> None:
        """Index a key's new record, which has a lease, if the key is a ticket or a schedule's marker."""
        if self._note(key, record):
            name = name_of(key)
            tickets = self._tickets.get(name)
            if tickets is None:
                self._tickets[name] = record
            else:
                if isinstance(tickets, bytes):
                    tickets = self._tickets[name] = [*self.of(name)]
                insort(tickets, (create_revision_of(record), key))
            self.since.setdefault(key, time_ms)
        elif key.endswith(SCHEDULE_MARK):
            self._markers.add(key)
            kind, name = kind_of_key(key)
            # A claim precedes each run of a schedule, so the holder's time in `since` starts anew. The name of a
            # schedule of `every` may end like a due time.
            if kind is KeyKind.RUN_CLAIM and (runners := self.of(name_of(key)) or self.of(name)):
                self._begin_hold(runners[0][1], time_ms)

    def remove(self, key: bytes, record: bytes, new: bytes | None, time_ms: int) -> None:
        """Remove a key's old record, which has a lease, from the index. `new` is the key's new record, or None."""
        if not self._note(key, record):
            self._markers.discard(key)
            return
        name = name_of(key)
        tickets = self._tickets[name]
        # A write that changes only the ticket's value does not end the ticket.
        has_ended = new is None or lease_of(new) != lease_of(record) or ttl_of(new)
        if has_ended:
            self.since.pop(key, None)
        if isinstance(tickets, bytes) or len(tickets) == 1:
            del self._tickets[name]
            return
        position = bisect_left(tickets, (create_revision_of(record), key))
        del tickets[position]
        if has_ended and not position and not name.endswith(HOLDERS):
            self._begin_hold(tickets[0][1], time_ms)

    def _begin_hold(self, key: bytes, time_ms: int) -> None:
        self.since.pop(key, None)
        self.since[key] = time_ms

    def _note(self, key: bytes, record: bytes) -> bool:
        """Return whether the key is a ticket. If it is, also add it to `changed`."""
        is_ticket = key.endswith(b"/%x" % lease_of(record))
        if is_ticket and self.changed is not None:
            self.changed.append(key)
        return is_ticket
