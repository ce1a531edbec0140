"""Random histories: of a correct store, of a store with one wrong response, and with random responses."""

import random
from collections.abc import Sequence
from dataclasses import dataclass, replace

from tests.harness.linearizability.history import Kind, Operation, Outcome

WRITES = (Kind.SET, Kind.DELETE, Kind.SET_IF_ABSENT, Kind.COMPARE_AND_SET)


@dataclass(frozen=True, slots=True)
class Shape:
    """The parameters of random histories."""

    operations: int
    clients: int = 4
    keys: int = 1
    values: int = 3
    """How many different values are written; 0: each write has its own."""
    unknown: float = 0.0
    """The share of operations with an unknown outcome, half of which never take effect."""
    not_applied: float = 0.0
    writes: float = 0.6
    transactions: float = 0.0


def correct(rng: random.Random, shape: Shape) -> list[Operation]:
    """A history of a linearizable store."""
    store: dict[bytes, bytes] = {}
    history = []
    for took_effect_at, op in sorted(_begun(rng, shape), key=lambda pair: pair[0]):
        expected = store.get(op.key, b"") if rng.random() < 0.6 else _value(rng, shape, 0)
        op = replace(op, expected=expected if op.kind is Kind.COMPARE_AND_SET else b"")
        chance = rng.random()
        if chance < shape.not_applied:
            history.append(replace(op, outcome=Outcome.NOT_APPLIED))
        elif chance < shape.not_applied + shape.unknown:
            if rng.random() < 0.5:
                _carry_out(op, store)
                _write_all(op, store)
            history.append(replace(op, outcome=Outcome.UNKNOWN, returned_at=rng.choice([op.returned_at, None])))
        else:
            if op.kind is Kind.TRANSACTION:
                op = replace(op, found=tuple((key, store.get(key)) for key in _some_keys(rng, shape)))
            response = _carry_out(op, store)
            _write_all(op, store)
            late_enough = max(took_effect_at, op.returned_at or 0)
            history.append(replace(op, outcome=Outcome.OK, returned_at=late_enough, result=response))
    return history


def with_a_lie(rng: random.Random, history: Sequence[Operation], shape: Shape) -> list[Operation]:
    """Replace one response by another, which may be possible, too."""
    liars = [i for i, op in enumerate(history) if op.outcome is Outcome.OK and op.kind is not Kind.SET]
    lying = rng.choice(liars) if liars else None
    return [_lying(rng, op, shape) if i == lying else op for i, op in enumerate(history)]


def with_any_responses(rng: random.Random, history: Sequence[Operation], shape: Shape) -> list[Operation]:
    """Replace all responses by random ones."""
    return [_lying(rng, op, shape) if op.outcome is Outcome.OK else op for op in history]


def _lying(rng: random.Random, op: Operation, shape: Shape) -> Operation:
    if op.kind is Kind.TRANSACTION:
        return replace(op, found=tuple((key, rng.choice([None, _value(rng, shape, 0)])) for key, _ in op.found))
    return replace(op, result=_any_response(rng, op, shape))


def _begun(rng: random.Random, shape: Shape) -> list[tuple[float, Operation]]:
    """Operations without a response yet, each with a moment within its interval."""
    free_at = [0.0] * shape.clients
    coarse = rng.random() < 0.2  # equal times are common
    begun = []
    for number in range(shape.operations):
        client = rng.randrange(shape.clients) if shape.operations < 100 else free_at.index(min(free_at))
        start = free_at[client] + rng.expovariate(2)
        end = start + rng.expovariate(1)
        if coarse:
            start, end = float(int(start)), float(int(end) + 1)
        free_at[client] = end
        kind = rng.choice(WRITES) if rng.random() < shape.writes else Kind.GET
        key = b"k%d" % rng.randrange(shape.keys)
        value = b"" if kind in (Kind.GET, Kind.DELETE) else _value(rng, shape, number)
        op = Operation(f"c{client}", kind, key, invoked_at=start, returned_at=end, value=value)
        if shape.transactions and rng.random() < shape.transactions:
            values = [None, _value(rng, shape, number)]
            written = tuple((key, rng.choice(values)) for key in _some_keys(rng, shape))
            op = replace(op, kind=Kind.TRANSACTION, key=b"", value=b"", written=written)
        begun.append((rng.uniform(start, end), op))
    return begun


def _some_keys(rng: random.Random, shape: Shape) -> list[bytes]:
    return rng.sample([b"k%d" % number for number in range(shape.keys)], rng.randrange(shape.keys + 1))


def _write_all(op: Operation, store: dict[bytes, bytes]) -> None:
    for key, value in op.written:
        if value is None:
            store.pop(key, None)
        else:
            store[key] = value


def _value(rng: random.Random, shape: Shape, number: int) -> bytes:
    return b"%d" % (rng.randrange(shape.values) if shape.values else number)


def _any_response(rng: random.Random, op: Operation, shape: Shape) -> bytes | bool | None:
    if op.kind is Kind.SET:
        return None
    return rng.choice([None, _value(rng, shape, 0)]) if op.kind is Kind.GET else rng.random() < 0.5


def _carry_out(op: Operation, store: dict[bytes, bytes]) -> bytes | bool | None:
    held = store.get(op.key)
    match op.kind:
        case Kind.GET:
            return held
        case Kind.SET:
            store[op.key] = op.value
            return None
        case Kind.DELETE:
            store.pop(op.key, None)
            return held is not None
        case Kind.SET_IF_ABSENT:
            store.setdefault(op.key, op.value)
            return held is None
        case Kind.COMPARE_AND_SET:
            if held is None or held != op.expected:
                return False
            store[op.key] = op.value
            return True
        case Kind.TRANSACTION:
            return None
