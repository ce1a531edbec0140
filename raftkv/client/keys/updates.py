"""Replaces the value of a key by the result of a function, for the method `update` of `Client` and `AsyncClient`.

The write fails if another caller has written the key since it was read. If many callers of one client changed the same
key at once, most of their writes would fail. So they take turns.

Turns only prevent useless work: updates are correct without them. So a turn can have a time limit. Without a limit, a
turn might never end, and later updates of the key would time out. An exception may keep a thread from ending its turn.
Or the caller's function may update the same key, and so wait for its own turn to end.
"""

import inspect
import random
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from raftkv.client.arguments import Seconds, checked_key, checked_ttl
from raftkv.client.errors import NotApplied, WrongType
from raftkv.client.keys.entries import Entry, entries_of
from raftkv.client.keys.transactions import Absent, Delete, Put, Text, Unchanged, transaction_request
from raftkv.client.runtime.tasks import Signal, sleep
from raftkv.client.store import RemoteStore
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.etcd.rpc_pb2 import RangeRequest

type Change = Callable[[bytes | None], Text | None]
"""Takes the current value of a key, and returns the new one. None means that the key does not exist."""

_LONGEST_TURN_S: Final = 1.0
"""How long the caller's function may take before the next caller has its turn."""
_LONGEST_PAUSE_S: Final = 0.1
_FIRST_PAUSE_S: Final = 0.002
_RESERVE: Final = 0.1
"""The part of the timeout that must be left when a further attempt begins. An attempt that ran out of time could not
tell whether the write was applied."""


class Update:
    """One call of `update`. Turns have no lock: a race between threads costs at most a conflict."""

    def __init__(
        self, store: RemoteStore, key: Text, change: object, may_skip_turn: bool = False, ttl: Seconds | None = None
    ) -> None:
        """`may_skip_turn`: whether the first attempt goes ahead without taking a turn, if no other caller has one. With
        a turn, a thread's function that is slow or updates the same key would delay other updates for no reason."""
        if not callable(change):
            raise WrongType(f"change must be a function of the value, not {type(change).__name__}")
        if inspect.iscoroutinefunction(change):
            raise WrongType("change must be a plain function, not a coroutine function: write `def`, not `async def`")
        self._entry: Entry | None = None
        """The key when it was last read."""
        self._key = checked_key(key)
        self._ttl = None if ttl is None else checked_ttl(ttl)
        self._store = store
        self._deadline = monotonic() + store.timeout
        self._last_start = self._deadline - store.timeout * _RESERVE
        self._conflicts = 0
        self._pause_s = _FIRST_PAUSE_S
        """The upper limit of the last pause."""
        self._may_skip_turn = may_skip_turn
        self._waiters: list[Update] = []
        """The queue of updates of this key, once this update has joined it. The first in the queue has the turn."""
        self._turn_ends_at = self._deadline
        self._has_turn = Signal()

    async def read(self) -> bytes | None:
        """Begin an attempt: wait for the turn, and return the key's value."""
        self._turn_ends_at = self._deadline
        if self not in self._waiters and (self._conflicts or self._key in self._store.turns or not self._may_skip_turn):
            await self._wait_for_turn()
        found = entries_of(await self._store.range(RangeRequest(key=self._key), self._deadline))
        self._entry = found[0] if found else None
        self._limit_turn()
        return found[0].value if found else None

    async def write(self, value: Text | None) -> bool:
        """Set the key to the value, or delete it (None), and end the turn. If another caller has written the key since
        `read`, pause instead, and return False."""
        self._turn_ends_at = self._deadline
        condition = Absent(self._key) if self._entry is None else Unchanged(self._entry)
        operation = Delete(self._key) if value is None else Put(self._key, value, ttl=self._ttl)
        request, timed = transaction_request(condition, operation, ())
        if self._entry is not None and value is not None and not timed:
            request.success[0].request_put.ignore_lease = True  # the key keeps its lease
        if (await self._store.transact_with_ttls(request, timed, self._deadline)).succeeded:
            self.end()
            return True
        self._conflicts += 1
        self._pause_s = min(2 * self._pause_s, _LONGEST_PAUSE_S)
        await sleep(random.SystemRandom().uniform(0, self._pause_s))
        if monotonic() > self._last_start:
            raise _late("another write changed the key before each attempt to update it")
        self._limit_turn()  # the caller's thread may be interrupted before its next `read`
        return False

    def _limit_turn(self) -> None:
        self._turn_ends_at = monotonic() + _LONGEST_TURN_S

    def end(self) -> None:
        """End the turn, so that the next caller has its own. May be called more than once, and by any caller."""
        waiters = self._waiters
        with suppress(ValueError):
            waiters.remove(self)
        if first := waiters[:1]:
            first[0]._has_turn.set()
        elif self._store.turns.get(self._key) is waiters:
            self._store.turns.pop(self._key, None)

    async def _wait_for_turn(self) -> None:
        self._has_turn.clear()
        waiters = self._waiters = self._store.turns.setdefault(self._key, [])
        waiters.append(self)
        while not self._has_turn.is_set() and (first := next(iter(waiters), self)) is not self:
            if (now := monotonic()) >= self._last_start:
                raise _late("earlier updates of the key took all the time")
            if now >= first._turn_ends_at:
                first.end()
            else:
                await self._has_turn.wait(min(first._turn_ends_at - now, self._last_start - now, _LONGEST_TURN_S))


def _late(reason: str) -> NotApplied:
    return NotApplied(f"{reason}; the write was not applied", "DEADLINE_EXCEEDED")
