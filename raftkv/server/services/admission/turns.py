"""Proposes expensive writes in limited waves, round-robin by client, so that other writes can run between the waves.

A member applies entries without interruption, and a write waits for all that are before it in the log. So this member
keeps only one wave of expensive writes (costs.py) in flight. Safe from any thread.
"""

import threading
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from functools import partial
from typing import Final

from raftkv.server.services.host import RunInBackground

WAVE_VISITS: Final = 20_000
"""The most keys that the writes in flight may visit together. A write that visits more is a wave of its own."""
_PAUSE_SHARE: Final = 0.1
_LONGEST_PAUSE_S: Final = 0.2
"""After a write that exceeds a wave, the next wave waits for _PAUSE_SHARE of that write's time, but no longer than
this. A renewal or a lock takes several steps in a row, and each would otherwise wait for another wave."""


@dataclass(eq=False, slots=True)
class Turn:
    client: Hashable
    cost: int
    """The number of keys that the write visits. 0 for a cheap write that must not overtake its client's waiting writes.
    """
    start: Callable[[], None]
    """Proposes the write. It must neither wait nor raise, and must cause one call of `Turns.end`."""
    is_started: bool = False
    started_at: float = 0.0


class Turns:
    def __init__(self, run_in_background: RunInBackground) -> None:
        self._run_in_background = run_in_background
        self._lock = threading.Lock()  # guards the rest
        self.waiting: OrderedDict[Hashable, deque[Turn]] = OrderedDict()
        """The waiting writes of each client, with the next client first. A write stays here until its `start` has
        returned, so a cheap write can start at once if its client is not listed.
        """
        self._cost_in_flight = 0
        self._is_starting = False
        """Whether a thread is starting the waiting writes."""

    def submit(self, turn: Turn) -> None:
        """Start the write now, or when its turn has come."""
        with self._lock:
            if turn.client in self.waiting or (turn.cost and (self.waiting or not self._fits(turn))):
                self.waiting.setdefault(turn.client, deque()).append(turn)
                return
            self._count(turn)
        turn.start()

    def end(self, turn: Turn) -> None:
        """Note that a started write has an outcome."""
        if turn.cost > WAVE_VISITS:
            pause_s = min(_PAUSE_SHARE * (time.monotonic() - turn.started_at), _LONGEST_PAUSE_S)
            self._run_in_background(partial(self._release_after, pause_s, turn))
        else:
            self._release(turn)

    def _release_after(self, pause_s: float, turn: Turn) -> None:
        time.sleep(pause_s)
        self._release(turn)

    def _release(self, turn: Turn) -> None:
        with self._lock:
            self._cost_in_flight -= turn.cost
        self._start_soon()

    def withdraw(self, turn: Turn) -> bool:
        """Remove a write that waits. Returns False if it has been started or removed."""
        with self._lock:
            if turn.is_started or turn not in self.waiting.get(turn.client, ()):
                return False
            self._remove(turn)
        self._start_soon()
        return True

    def _fits(self, turn: Turn) -> bool:
        return not (turn.cost and self._cost_in_flight) or self._cost_in_flight + turn.cost <= WAVE_VISITS

    def _count(self, turn: Turn) -> None:
        turn.is_started = True
        turn.started_at = time.monotonic()
        self._cost_in_flight += turn.cost

    def _remove(self, turn: Turn) -> None:
        turns = self.waiting[turn.client]
        turns.remove(turn)
        if not turns:
            del self.waiting[turn.client]

    def _next(self) -> Turn | None:
        turns = next(iter(self.waiting.values()), None)
        return turns[0] if turns and self._fits(turns[0]) else None

    def _start_soon(self) -> None:
        with self._lock:
            if self._is_starting or self._next() is None:
                return
            self._is_starting = True
        # Use another thread. If this one runs an event loop, it would apply the next wave before it reads other
        # requests.
        self._run_in_background(self._start_waiting)

    def _start_waiting(self) -> None:
        while True:
            with self._lock:
                turn = self._next()
                if turn is None:
                    self._is_starting = False
                    return
                self._count(turn)
            turn.start()
            with self._lock:
                self._remove(turn)
                turns = self.waiting.get(turn.client)
                if turns and turns[0].cost:  # the other clients come first
                    self.waiting.move_to_end(turn.client)
