"""Searches for an order of operations on several keys that transactions connect.

It is the algorithm of search.py on the values of all these keys together. An unknown transaction may have to come
before an operation that overwrites one of its keys, long before another of its keys is read. So the rule for unknown
operations is wider here: one is tried if it changes some key to a value that the next operation on this key may need.
Otherwise no operation depends on what it has changed, and it may as well never have happened.
"""

import math
from collections.abc import Iterable, Iterator, Sequence

from tests.harness.linearizability.history import Kind, Operation, Outcome
from tests.harness.linearizability.search import Step, Undecided, Values

type _State = tuple[int, ...]


def connected(operations: Iterable[Operation]) -> list[list[Operation]]:
    """The operations in groups that share no keys, by the first key of each group."""
    group_of: dict[bytes, set[bytes]] = {}
    everything = list(operations)
    for op in everything:
        together = set(op.keys).union(*(group_of.get(key, {key}) for key in op.keys))
        for key in together:
            group_of[key] = together
    groups: dict[bytes, list[Operation]] = {}
    for op in everything:
        if op.keys:
            groups.setdefault(min(group_of[op.keys[0]]), []).append(op)
    return [group for _, group in sorted(groups.items())]


def parts(op: Operation) -> Iterator[Operation]:
    """What a transaction found and wrote, as operations on single keys; another operation is its only part."""
    if op.kind is not Kind.TRANSACTION:
        yield op
        return
    for key, value in op.found:
        yield Operation(op.client, Kind.GET, key, op.invoked_at, op.invoked_at, Outcome.OK, result=value)
    for key, value in op.written:
        kind = Kind.DELETE if value is None else Kind.SET
        yield Operation(op.client, kind, key, op.invoked_at, value=value or b"")


class GroupSearch:
    """Has the interface of `Search`."""

    def __init__(self, operations: Iterable[Operation], max_configurations: int) -> None:
        in_order = sorted(operations, key=lambda op: op.invoked_at)
        self._completed = [op for op in in_order if op.outcome is Outcome.OK]
        self._unknown = [op for op in in_order if op.outcome is Outcome.UNKNOWN and op.kind is not Kind.GET]
        single = [part for op in self._completed + self._unknown for part in parts(op)]
        keys = sorted({part.key for part in single})
        self._values = {key: Values([part for part in single if part.key == key]) for key in keys}
        self._places = {key: place for place, key in enumerate(keys)}
        self._steps = {id(op): self._steps_of(op) for op in self._completed + self._unknown}
        self._on_key = [0] * len(keys)
        """For each key, a bit for each completed operation on it."""
        for number, op in enumerate(self._completed):
            for place, _ in self._steps[id(op)]:
                self._on_key[place] |= 1 << number
        self._unknown_needs = [
            (place, step) for op in self._unknown for place, step in self._steps[id(op)] if step.looks
        ]
        self._order: list[Operation] = []
        self._seen: dict[tuple[int, int, _State], list[int]] = {}
        self._max_configurations = max_configurations
        self.configurations = 0
        self.furthest_return_at = -math.inf

    def _steps_of(self, op: Operation) -> list[tuple[int, Step]]:
        return [(self._places[part.key], self._values[part.key].step(part)) for part in parts(op)]

    @property
    def linearization(self) -> list[Operation]:
        return self._order

    def run(self) -> bool:
        """Whether there is an order. Raises Undecided."""
        everything = (1 << len(self._completed)) - 1
        start = 0, 0, (0,) * len(self._places)
        path = [(start, self._choices(start))]
        while path[-1][0][0] != everything:
            following = next(path[-1][1], None)
            if following is not None:
                op, configuration = following
                if self._is_new(configuration):
                    self._order.append(op)
                    path.append((configuration, self._choices(configuration)))
            else:
                path.pop()
                if not path:
                    return False
                self._order.pop()
        return True

    def _choices(self, configuration: tuple[int, int, _State]) -> Iterator[tuple[Operation, tuple[int, int, _State]]]:
        """The operations that may come next, and what each leads to."""
        done, used, state = configuration
        first_return_at = math.inf
        possible: list[tuple[Operation, tuple[int, int, _State]]] = []
        first = (~done & (done + 1)).bit_length() - 1
        for number in range(first, len(self._completed)):
            op = self._completed[number]
            if op.invoked_at > first_return_at:
                break
            if done >> number & 1:
                continue
            first_return_at = min(first_return_at, op.took_effect_by)
            after = self._apply(op, state)
            if after is not None:
                possible.append((op, (done | 1 << number, used, after)))
        self.furthest_return_at = max(self.furthest_return_at, first_return_at)
        for op, following in possible:
            if not any(step.writes for _, step in self._steps[id(op)]):
                yield op, following  # a read excludes no other choice
                return
        yield from possible
        needs = self._unknown_needs + [need for place in range(len(state)) for need in self._next_needs(place, done)]
        tried: set[tuple[tuple[int, Step], ...]] = set()
        for number, op in enumerate(self._unknown):
            if op.invoked_at > first_return_at:
                return
            effect = tuple(self._steps[id(op)])
            if used >> number & 1 or effect in tried:
                continue
            tried.add(effect)
            after = self._apply(op, state)
            if after is not None and any(after[at] != state[at] and step.fits(after[at]) for at, step in needs):
                yield op, (done, used | 1 << number, after)

    def _next_needs(self, place: int, done: int) -> Iterator[tuple[int, Step]]:
        """What the completed operations that may come next on this key need it to hold."""
        left, first_return_at = self._on_key[place] & ~done, math.inf
        while left:
            op = self._completed[(left & -left).bit_length() - 1]
            if op.invoked_at > first_return_at:
                return
            first_return_at = min(first_return_at, op.took_effect_by)
            yield from ((at, step) for at, step in self._steps[id(op)] if at == place and step.looks)
            left &= left - 1

    def _apply(self, op: Operation, state: _State) -> _State | None:
        """The values afterwards; None if the operation's response does not fit these."""
        after = list(state)
        for place, step in self._steps[id(op)]:
            if not step.fits(state[place]):
                return None
            after[place] = step.after(after[place])
        return tuple(after)

    def _is_new(self, configuration: tuple[int, int, _State]) -> bool:
        done, used, state = configuration
        first = (~done & (done + 1)).bit_length() - 1
        before = self._seen.setdefault((first, done >> first, state), [])
        if any(earlier & used == earlier for earlier in before):
            return False
        before.append(used)
        self.configurations += 1
        if self.configurations > self._max_configurations:
            raise Undecided
        return True


def has_transactions(operations: Sequence[Operation]) -> bool:
    return any(op.kind is Kind.TRANSACTION for op in operations)
