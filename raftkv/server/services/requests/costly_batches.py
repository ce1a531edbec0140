"""Throttles the expensive batches of the native API (admission/turns.py).

A client joins its concurrent calls into one batch, and a member applies an entry without interruption. So a batch with
several expensive requests enters the log in parts, each in a turn of its own. Its client gets one response at the end.
"""

from collections.abc import Callable, Hashable
from dataclasses import replace
from functools import partial
from typing import Final

from raftkv.common.protocol.operations import Result, decode_batch, encode_batch
from raftkv.core.replica.inputs import Applied, NotLeader, Outcome, ReplicaCaller, Unknown
from raftkv.server.services.admission.turns import Turn, Turns

type Propose = Callable[[bytes, ReplicaCaller], None]
"""Proposes a batch. It must neither wait nor raise."""
_PARTLY_APPLIED: Final = Unknown("the leader could apply only the first writes of the request")
"""The client sends the whole batch again, and its session skips the writes that are applied already."""


def submit_in_parts(
    turns: Turns,
    client: Hashable,
    batch: bytes,
    parts: list[tuple[slice, int]],
    propose: Propose,
    waiter: ReplicaCaller,
) -> None:
    """Propose the parts (`costs.parts_of_batch`) in order, when their turns come. `waiter` gets one outcome."""
    encoded = [batch]
    if len(parts) > 1:
        whole = decode_batch(batch)
        encoded = [encode_batch(replace(whole, operations=whole.operations[positions])) for positions, _ in parts]
    outcomes = _Outcomes(waiter, len(parts))
    for number, (_, cost) in enumerate(parts):
        part = _Part(turns, outcomes, number)
        part.turn = Turn(client, cost, partial(part.start, propose, encoded[number]))
        turns.submit(part.turn)


class _Outcomes:
    """Joins the outcomes of a batch's parts. A part begins only after the one before it has an outcome, since no two
    fit into one wave."""

    def __init__(self, waiter: ReplicaCaller, parts: int) -> None:
        self._waiter = waiter
        self._parts = parts
        self._results: list[Result] = []
        self._has_failed = False

    def is_waiting(self) -> bool:
        return not self._has_failed and self._waiter.is_waiting()

    def add(self, number: int, outcome: Outcome) -> None:
        if self._has_failed:
            return
        if isinstance(outcome, Applied):
            self._results += outcome.results
            if number == self._parts - 1:
                self._waiter.respond(Applied(self._results))
        else:
            self._has_failed = True
            self._waiter.respond(_PARTLY_APPLIED if number else outcome)


class _Part:
    """The `ReplicaCaller` of one part."""

    def __init__(self, turns: Turns, outcomes: _Outcomes, number: int) -> None:
        self._turns = turns
        self._outcomes = outcomes
        self._number = number
        self.turn: Turn | None = None
        """The part's turn. It is cleared after the outcome, since the reference cycle would keep the batch in memory.
        """

    def start(self, propose: Propose, batch: bytes) -> None:
        if self.is_waiting():
            propose(batch, self)
        else:
            self.respond(NotLeader(0))

    def is_waiting(self) -> bool:
        return self._outcomes.is_waiting()

    def respond(self, outcome: Outcome) -> None:
        # Do this first, since a failure must keep the stream's later writes from being applied.
        self._outcomes.add(self._number, outcome)
        turn, self.turn = self.turn, None
        if turn is not None:
            self._turns.end(turn)
