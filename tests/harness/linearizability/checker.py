"""Checks whether a history is linearizable.

A history is linearizable if there is a moment for each operation, between its invocation and its return, such that the
operations, applied in the order of these moments, give the responses that the clients got (Herlihy and Wing).
Operations on different keys do not affect one another, so each key is checked on its own ("P-compositionality": Horn
and Kroening; Porcupine does the same). `Search` checks one key, `GroupSearch` keys that transactions connect.

A violation is explained by the shortest prefix of the key's history that is not linearizable: the history up to the
return at which it becomes impossible, with unfinished operations taken as unknown. Every shorter prefix is
linearizable, so bisection finds it.

    python -m tests.harness.linearizability.checker HISTORY.jsonl [--html PICTURE.html]

prints the verdict and draws the violation. Exit status 0: linearizable; 1: not, or undecided; 2: wrong usage.
"""

import argparse
import math
import sys
import time
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from tests.harness.linearizability.history import BadHistory, Kind, Operation, Outcome, load
from tests.harness.linearizability.search import Search, Undecided
from tests.harness.linearizability.timeline import draw
from tests.harness.linearizability.transactions import GroupSearch, connected, has_transactions
from tests.harness.linearizability.verdict import Verdict, Violation

MAX_CONFIGURATIONS: Final = 2_000_000
"""For one key: a minute or two, and half a gigabyte. Keys that need more are undecided."""

_TRIED_AT_MOST: Final = 8
"""How many possible values of an impossible operation are tried for the explanation."""


def check(history: Iterable[Operation], max_configurations: int = MAX_CONFIGURATIONS) -> Verdict:
    """Check a history, in any order, of a store that was empty at its start. `max_configurations` is for each key."""
    groups = connected(history)
    configurations = 0
    violations, undecided = [], []
    for operations in groups:
        search = _search(operations, max_configurations)
        try:
            if not search.run():
                violations.append(_explain(search, operations, max_configurations))
        except Undecided:
            undecided.append(_name(operations))
        configurations += search.configurations
    keys = {key for operations in groups for op in operations for key in op.keys}
    return Verdict(sum(map(len, groups)), len(keys), configurations, violations, undecided)


def _search(operations: Iterable[Operation], max_configurations: int) -> Search | GroupSearch:
    """The first operations on keys that a transaction connects may have none yet."""
    operations = list(operations)
    is_one_key = len({key for op in operations for key in op.keys}) <= 1 and not has_transactions(operations)
    return (Search if is_one_key else GroupSearch)(operations, max_configurations)


def _name(operations: Iterable[Operation]) -> bytes:
    """The keys."""
    return b", ".join(sorted({key for op in operations for key in op.keys}))


def _explain(failed: Search | GroupSearch, operations: list[Operation], max_configurations: int) -> Violation:
    """Find the shortest prefix that is not linearizable, given that the whole is not, and the reason."""

    def order(candidate: Iterable[Operation]) -> list[Operation] | None:
        """A linearization, or None. If it is undecided, the explanation is less precise, but still true."""
        search = _search(candidate, max_configurations)
        try:
            return search.linearization if search.run() else None
        except Undecided:
            return []

    returns = sorted((op for op in operations if op.outcome is Outcome.OK), key=lambda op: op.took_effect_by)
    good = sum(op.took_effect_by < failed.furthest_return_at for op in returns)  # that many returns can be linearized,
    bad, step = len(returns), 1  # and that many can't; most often it is the very next one
    while bad - good > 1:
        middle = min(good + step, (good + bad) // 2)
        if order(_prefix(operations, returns[:middle])) is None:
            bad = middle
        else:
            good, step = middle, 2 * step
    prefix = _prefix(operations, returns[:bad])
    culprit = returns[bad - 1]
    others = [op for op in prefix if op != culprit]
    candidates = [] if has_transactions(operations) else _candidates(others, culprit)
    return Violation(
        key=_name(operations),
        prefix=prefix,
        culprit=culprit,
        linearization=order([*others, _under_way(culprit)]) or [],
        possible=[
            value
            for value in candidates[:_TRIED_AT_MOST]
            if order([*others, replace(culprit, kind=Kind.GET, result=value)]) is not None
        ],
        all_tried=len(candidates) <= _TRIED_AT_MOST,
    )


def _prefix(operations: Iterable[Operation], returns: Sequence[Operation]) -> list[Operation]:
    """The history up to the last of `returns`. Operations that have not returned by then are unfinished."""
    until = returns[-1].took_effect_by
    returned = set(returns)
    known = (
        op
        if op in returned or (op.outcome is Outcome.UNKNOWN and op.returned_at is not None and op.returned_at < until)
        else _under_way(op)
        for op in operations
        if op.invoked_at <= until and op.outcome is not Outcome.NOT_APPLIED
    )
    return sorted(known, key=lambda op: op.invoked_at)


def _under_way(operation: Operation) -> Operation:
    return replace(operation, returned_at=None, outcome=Outcome.UNKNOWN, result=None, found=())


def _candidates(others: Sequence[Operation], culprit: Operation) -> list[bytes | None]:
    """All values that `culprit` may have found in the key, and maybe more: those that were not overwritten long before
    it. Certain writes come first, then possible ones, the latest first."""
    writes = [op for op in others if op.kind is not Kind.GET and op.result is not False]
    last_overwrite = max((op.invoked_at for op in writes if op.took_effect_by < culprit.invoked_at), default=-math.inf)
    possible = [op for op in writes if op.took_effect_by >= last_overwrite]
    possible.sort(key=lambda op: (op.outcome is Outcome.OK, op.invoked_at), reverse=True)
    return list(dict.fromkeys([None, *(None if op.kind is Kind.DELETE else op.value for op in possible)]))


def main(arguments: Sequence[str] | None = None) -> int:
    """Check a file. The module's docstring lists the exit statuses."""
    parser = argparse.ArgumentParser(prog="checker", description="Is a recorded history linearizable?")
    parser.add_argument(
        "history", type=Path, help="JSON lines, as tests/harness/linearizability/history.py writes them"
    )
    parser.add_argument("--html", type=Path, metavar="PATH", help="draw violations to this file")
    options = parser.parse_args(arguments)
    try:
        history = load(options.history)
    except (OSError, BadHistory) as error:
        print(error, file=sys.stderr)
        return 2
    started = time.perf_counter()
    verdict = check(history)
    print(verdict)
    print(f"{verdict.configurations:,} configurations in {time.perf_counter() - started:.1f} s")
    if options.html and verdict.violations:
        options.html.write_text(draw(verdict.violations), encoding="utf-8")
        print(f"drawn in {options.html}")
    return 0 if verdict.linearizable else 1


if __name__ == "__main__":
    sys.exit(main())
