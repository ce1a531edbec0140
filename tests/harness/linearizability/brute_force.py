"""Checks linearizability by its definition, with every possible order: slow, simple, and independent of the checker
that it tests.

Every order of every choice of operations is built up one by one and applied to a store. An order is dropped as soon as
a response differs from the client's. Fast enough for about eight operations.
"""

from collections.abc import Sequence

from tests.harness.linearizability.history import Kind, Operation, Outcome


def is_linearizable(history: Sequence[Operation]) -> bool:
    """Whether all operations, on any keys, can have happened at one moment each."""
    return _can_go_on([op for op in history if op.outcome is not Outcome.NOT_APPLIED], {})


def impossible_from(history: Sequence[Operation]) -> float | None:
    """The return at which the history becomes impossible, as known at that moment; None if it never does."""
    returns = sorted(op.returned_at for op in history if op.outcome is Outcome.OK and op.returned_at is not None)
    for moment in returns:
        if not is_linearizable([_as_known_at(moment, op) for op in history if op.invoked_at <= moment]):
            return moment
    return None


def _as_known_at(moment: float, op: Operation) -> Operation:
    if op.outcome is not Outcome.OK or (op.returned_at is not None and op.returned_at <= moment):
        return op
    return Operation(
        op.client, op.kind, op.key, op.invoked_at, value=op.value, expected=op.expected, written=op.written
    )


def _can_go_on(remaining: list[Operation], store: dict[bytes, bytes]) -> bool:
    if all(op.outcome is Outcome.UNKNOWN for op in remaining):
        return True  # they never happened
    for op in remaining:
        if any(_precedes(other, op) for other in remaining):
            continue
        copy = dict(store)
        if op.kind is Kind.TRANSACTION:
            fits = all(store.get(key) == value for key, value in op.found)
            _write_all(op, copy)
        else:
            fits = carry_out(op, copy) == op.result
        if op.outcome is Outcome.UNKNOWN or fits:
            rest = [other for other in remaining if other is not op]
            if _can_go_on(rest, copy):
                return True
    return False


def _precedes(first: Operation, second: Operation) -> bool:
    """Whether `first` ended before `second` began. An unknown operation may never end."""
    return first.outcome is Outcome.OK and first.returned_at is not None and first.returned_at < second.invoked_at


def _write_all(op: Operation, store: dict[bytes, bytes]) -> None:
    for key, value in op.written:
        if value is None:
            store.pop(key, None)
        else:
            store[key] = value


def carry_out(op: Operation, store: dict[bytes, bytes]) -> bytes | bool | None:
    """Apply the operation to the store, and return the store's response."""
    held = store.get(op.key)
    if op.kind is Kind.GET:
        return held
    if op.kind is Kind.SET:
        store[op.key] = op.value
        return None
    if op.kind is Kind.DELETE:
        store.pop(op.key, None)
        return held is not None
    if op.kind is Kind.SET_IF_ABSENT:
        store.setdefault(op.key, op.value)
        return held is None
    if held is not None and held == op.expected:
        store[op.key] = op.value
        return True
    return False
