"""Limits for the calls of all connections together: the total size of incoming messages, and deadlines."""

from __future__ import annotations

import threading
import time
from dataclasses import dataclass
from typing import Final, Protocol

from raftkv.rpc import StatusCode
from raftkv.rpc.sockets.accounts import MEMBERS, Account

_TICK_S: Final = 0.1
_LONGEST_S: Final = 3600.0
"""How far ahead `Deadlines` stores exact deadlines. A call with a later deadline is stored at this distance, and added
again when that time has come."""


class Arriving:
    """Limits the total size of all messages that are incomplete, or that their receivers can't process yet."""

    def __init__(self, limit: int, share: float = 1.0, reserved: int = 0) -> None:
        """`share` is the part of the limit that the clients at one address may use. `reserved` bytes of the limit are
        only for members: a follower must get its entries even if clients have used up the rest."""
        self._limit = limit
        self._limit_of_clients = limit - reserved
        self._share = int(limit * share)
        self._lock = threading.Lock()
        self._bytes = 0

    def usage(self) -> tuple[int, int]:
        """The bytes, and their limit."""
        return self._bytes, self._limit

    def change(self, by: int, account: Account = MEMBERS) -> bool:
        """Add `by` to the number of bytes. Returns False, and changes nothing, if that would exceed the limit."""
        limit = self._limit_of_clients if account.is_limited else self._limit
        with self._lock:
            if by > 0 and (self._bytes + by > limit or (account.is_limited and account.arriving + by > self._share)):
                return False
            self._bytes += by
            account.arriving += by
            return True

    def transfer(self, size: int, source: Account, target: Account) -> None:
        with self._lock:
            source.arriving -= size
            target.arriving += size


class TimedCall(Protocol):
    """The part of a `Call` that `Deadlines` and `RpcServer` use."""

    deadline: float | None
    step: int
    is_over: bool

    def end_early(self, code: StatusCode, details: str) -> None: ...


class Deadlines:
    """Finds calls whose deadlines have passed, to a tenth of a second. The time to add or remove a call does not depend
    on their number. Safe from any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # guards the rest
        self._calls: dict[int, dict[TimedCall, None]] = {}
        self._done = int(time.monotonic() / _TICK_S)
        """The number of the last step whose calls have been removed. A step is a period of _TICK_S seconds."""

    def add(self, call: TimedCall, deadline: float, now: float) -> int:
        """Add a call. Returns the step to pass to `remove`."""
        step = int(min(deadline, now + _LONGEST_S) / _TICK_S) + 1
        with self._lock:
            step = max(step, self._done + 1)  # `step` may be over if the thread has been suspended since `now`
            calls = self._calls.get(step)
            if calls is None:
                calls = self._calls[step] = {}
            calls[call] = None
        return step

    def remove(self, call: TimedCall, step: int) -> None:
        with self._lock:
            calls = self._calls.get(step)
            if calls is not None:
                calls.pop(call, None)

    def expired(self, now: float) -> list[TimedCall]:
        """Remove and return the calls whose deadlines have passed. Only one thread may call this."""
        with self._lock:
            since, self._done = self._done, max(self._done, int(now / _TICK_S))
            calls = [call for step in range(since + 1, self._done + 1) for call in self._calls.pop(step, ())]
        for call in calls:
            if call.deadline is not None and call.deadline > now:
                call.step = self.add(call, call.deadline, now)
                # The call may have ended meanwhile, and have looked for itself in its old step.
                if call.is_over:
                    self.remove(call, call.step)
        return [call for call in calls if call.deadline is not None and call.deadline <= now]


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits and counters that the calls of all connections share."""

    max_message_bytes: int
    max_calls: int
    """The most calls that a connection may have at the same time."""
    arriving: Arriving
    deadlines: Deadlines
