"""Applies a batch with guards (protocol/guards.py). A guarded operation is refused unless its client holds the locks.

Once a ticket has acquired its lock, it holds the lock until it is deleted. So it suffices to check that the ticket
exists. A refusal is a result like any other: the session stores it, and repeats it for a retry.
"""

from bisect import bisect_right
from collections.abc import Callable
from itertools import groupby
from operator import itemgetter
from typing import Final

from raftkv.common.protocol import errors
from raftkv.common.protocol.guards import Guard, Hold
from raftkv.common.protocol.operations import Code, Fields, Result, Status
from raftkv.core.state.coordination.holders import if_held
from raftkv.core.state.store import Store

Execute = Callable[[bytes, list[Fields]], list[Result]]
"""Takes the codes of a batch's operations, and some of the operations. Applies them, or refuses all of them."""

_NOT_HELD: Final = Result(Status.FAILED, errors.LOCK_NOT_HELD.number)
_SETS: Final = bytes([Code.SET, Code.SET_WITH_TTL])


class GuardedBatch:
    def __init__(self, store: Store, guards: list[Guard], execute: Execute) -> None:
        self._store = store
        self._guards = guards
        self._execute = execute
        self._verdicts: dict[int, tuple[int, bool]] = {}
        """Maps a guard's first sequence number to the store's ticket count at its last check, and the result of that
        check. A client may hold thousands of locks, so they are checked again only if a ticket may have been deleted.
        """

    def execute(self, codes: bytes, operations: list[Fields]) -> list[Result]:
        """Like `Execute`, but refuse the operations whose locks are not held."""
        if len(codes) == 1 and len(self._guards) == 1:  # a shortcut for a lone write
            first, last, holds = self._guards[0]
            is_refused = first <= operations[0][4] <= last and not _are_held(self._store, holds)
            return [_NOT_HELD] if is_refused else self._execute(codes, operations)
        # Each guard adds a lower and an upper bound, so bisection gives an odd index exactly for the guarded
        # operations.
        bounds = [bound for first, last, _ in self._guards for bound in (first, last + 1)]
        indexed = [(bisect_right(bounds, operation[4]), operation) for operation in operations]
        results: list[Result] = []
        for index, pairs in groupby(indexed, itemgetter(0)):
            run = [operation for _, operation in pairs]
            if index % 2:
                results += self._execute_if(self._guards[index // 2], codes, run)
            else:
                results += self._execute(codes, run)
        return results

    def _execute_if(self, guard: Guard, codes: bytes, run: list[Fields]) -> list[Result]:
        may_delete_ticket = bool(codes.strip(_SETS)) or self._store.tickets.has_any([each[1] for each in run])
        results: list[Result] = []
        for some in [[each] for each in run] if may_delete_ticket else [run]:
            results += self._execute(codes, some) if self._allows(guard) else [_NOT_HELD] * len(some)
        return results

    def _allows(self, guard: Guard) -> bool:
        first, _, holds = guard
        count = self._store.tickets.count
        verdict = self._verdicts.get(first)
        if verdict is None or verdict[0] != count:
            verdict = self._verdicts[first] = (count, _are_held(self._store, holds))
        return verdict[1]


def _are_held(store: Store, holds: list[Hold]) -> bool:
    for key, lease, revision in holds:  # noqa: SIM110, since a generator would add two calls to each guarded write
        if if_held(store, key, lease, revision) is None:
            return False
    return True
