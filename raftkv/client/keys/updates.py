"""Replaces the value of a key by the result of a function, for the method `update` of `Client` and `AsyncClient`.

The write fails if another caller has written the key since it was read. If many callers of one client changed the same
key at once, most of their writes would fail. So they take turns.

Turns only prevent useless work: updates are correct without them. So a turn can have a time limit. Without a limit, a
turn might never end, and later updates of the key would time out. An exception may keep a thread from ending its turn.
Or the caller's function may update the same key, and so wait for its own turn to end.
"""

from __future__ import annotations

import asyncio
import inspect
import random
import time
from collections.abc import Callable
from typing import Final

from raftkv.client.arguments import checked_key
from raftkv.client.errors import NotApplied, WrongType
from raftkv.client.keys.entries import Entry, entries_of
from raftkv.client.keys.transactions import Absent, Delete, Put, Text, Unchanged
from raftkv.client.store import RemoteStore
from raftkv.wire.etcd.rpc_pb2 import RangeRequest, TxnRequest

Change = Callable[[bytes | None], Text | None]
"""Takes the current value of a key, and returns the new one. None means that the key does not exist."""

_LONGEST_TURN_S: Final = 1.0
"""How long the caller's function may take before the next caller has its turn."""
_LONGEST_PAUSE_S: Final = 0.1
_FIRST_PAUSE_S: Final = 0.002
_RESERVE: Final = 0.1
"""The part of the timeout that must be left when a further attempt begins. An attempt that ran out of time could not
tell whether the write was applied."""


class Update:
    """One call of `update`. The coroutines of all updates of a client run in one event loop, so turns need no lock."""

    def __init__(self, store: RemoteStore, key: Text, change: object, may_skip_turn: bool = False) -> None:
        """`may_skip_turn`: whether the first attempt does without a turn if no other caller has one. A thread's
        function may be slow, or update the same key, and would then delay other updates for no reason."""
        if not callable(change):
            raise WrongType(f"change must be a function of the value, not {type(change).__name__}")
        if inspect.iscoroutinefunction(change):
            raise WrongType("change must be a plain function, not a coroutine function: write `def`, not `async def`")
        self._entry: Entry | None = None
        """The key when it was last read."""
        self._key = checked_key(key)
        self._store = store
        self._deadline = time.monotonic() + store.timeout
        self._last_start = self._deadline - store.timeout * _RESERVE
        self._conflicts = 0
        self._may_skip_turn = may_skip_turn
        self._turn: asyncio.Future[None] | None = None
        """Done when the turn ends. The next caller waits for that."""
        self._turn_before: asyncio.Future[None] | None = None
        self._timer: asyncio.TimerHandle | None = None

    async def read(self) -> bytes | None:
        """Begin an attempt: wait for the turn, and return the key's value."""
        self._cancel_timer()
        if self._turn is None and (self._conflicts or self._key in self._store.turns or not self._may_skip_turn):
            await self._wait_for_turn()
        found = entries_of(await self._store.range(RangeRequest(key=self._key), self._deadline))
        self._entry = found[0] if found else None
        self._limit_turn()
        return found[0].value if found else None

    async def write(self, value: Text | None) -> bool:
        """Set the key to the value, or delete it (None), and end the turn. If another caller has written the key since
        `read`, pause instead, and return False."""
        self._cancel_timer()
        if (await self._store.transact(_replacement(self._key, self._entry, value), self._deadline)).succeeded:
            self._end()
            return True
        self._conflicts += 1
        longest_s = min(_FIRST_PAUSE_S * 2**self._conflicts, _LONGEST_PAUSE_S)
        await asyncio.sleep(random.SystemRandom().uniform(0, longest_s))
        if time.monotonic() > self._last_start:
            raise _late("another write changed the key before each attempt to update it")
        self._limit_turn()  # the caller's thread may be interrupted before its next `read`
        return False

    async def give_up(self) -> None:
        self._end()

    def _limit_turn(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(_LONGEST_TURN_S, self._end)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _end(self) -> None:
        """End the turn, so that the next caller has its own. May be called more than once."""
        self._cancel_timer()
        turn, self._turn = self._turn, None
        if turn is None:
            return
        if self._turn_before is None or self._turn_before.done():
            self._finish(turn)
        else:  # this turn has not begun yet
            self._turn_before.add_done_callback(lambda _: self._finish(turn))

    def _finish(self, turn: asyncio.Future[None]) -> None:
        store = self._store
        store.calls.discard(turn)
        if store.turns.get(self._key) is turn:
            del store.turns[self._key]
        turn.set_result(None)

    async def _wait_for_turn(self) -> None:
        store = self._store
        self._turn = turn = asyncio.get_running_loop().create_future()
        self._turn_before = before = store.turns.get(self._key)
        store.turns[self._key] = turn
        store.calls.add(turn)
        if before is not None:
            await asyncio.wait([before], timeout=self._last_start - time.monotonic())
            if not before.done():
                raise _late("earlier updates of the key took all the time")


def _replacement(key: bytes, before: Entry | None, value: Text | None) -> TxnRequest:
    """Build a transaction: if the key has not changed since `before`, set it to `value` or delete it (None)."""
    operation = Delete(key).operation() if value is None else Put(key, value).operation()
    if before is not None and value is not None:
        operation.request_put.ignore_lease = True  # the key keeps its lease
    condition = Absent(key) if before is None else Unchanged(before)
    return TxnRequest(compare=[condition.compare()], success=[operation])


def _late(reason: str) -> NotApplied:
    return NotApplied(f"{reason}; the write was not applied", "DEADLINE_EXCEEDED")
