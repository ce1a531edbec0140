"""Searches for an order of the operations on one key.

It is the algorithm of Wing and Gong: choose an operation that may come first, since no other returned before it was
invoked; apply it; continue with the rest; go back if no operation fits before the next return. With Lowe's improvement,
no configuration (the applied operations and the value) is searched twice. Four observations keep the search short, even
with many operations of unknown outcome, which may come at any later time or never:

* An operation that changes nothing and gives its response now (a read of the current value) comes now, since this
  excludes no other choice.
* An unknown operation is tried after all others, and only if it makes another one possible. If the following operations
  do not need it, it may as well never have happened.
* Two unknown operations with equal effects are used in the order of their invocation.
* A configuration that has used more unknown operations than one searched before, and is otherwise equal, can't reach
  anything new.

All values that no operation looks for are equal to the search.
"""

import math
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, pairwise
from typing import Final, NamedTuple

from tests.harness.linearizability.history import Kind, Operation, Outcome


class Undecided(Exception):
    """The search has reached its limit of configurations."""


_ANYTHING: Final = -1
_UNCHANGED: Final = -1


class Step(NamedTuple):
    """An operation in the search. Values are small numbers; 0 means that the key does not exist."""

    needs: int
    """What the key must hold for the operation to give its response; or _ANYTHING."""
    negated: bool
    """The key must hold anything but `needs`."""
    becomes: int
    """What the key holds afterwards; or _UNCHANGED."""

    def fits(self, value: int) -> bool:
        return self.needs == _ANYTHING or (self.needs == value) is not self.negated

    @property
    def looks(self) -> bool:
        return self.needs != _ANYTHING

    @property
    def writes(self) -> bool:
        return self.becomes != _UNCHANGED

    def after(self, value: int) -> int:
        return self.becomes if self.writes else value


class Values:
    """Numbers for values. Those that no operation looks for share one number."""

    def __init__(self, operations: Iterable[Operation]) -> None:
        self._numbers: dict[bytes | None, int] = {None: 0}
        for op in operations:
            if op.kind is Kind.GET:
                assert not isinstance(op.result, bool)
                self._numbers.setdefault(op.result, len(self._numbers))
            elif op.kind is Kind.COMPARE_AND_SET:
                self._numbers.setdefault(op.expected, len(self._numbers))

    def step(self, op: Operation) -> Step:
        """The effect of `op` on the key; for an unknown one, its effect if it happens."""
        number = self._number
        succeeded = op.outcome is Outcome.UNKNOWN or op.result is not False
        match op.kind:
            case Kind.GET:
                assert not isinstance(op.result, bool)
                return Step(number(op.result), False, _UNCHANGED)
            case Kind.SET:
                return Step(_ANYTHING, False, number(op.value))
            case Kind.DELETE if op.outcome is Outcome.UNKNOWN:
                return Step(_ANYTHING, False, number(None))
            case Kind.DELETE:
                return Step(number(None), True, number(None)) if succeeded else Step(number(None), False, _UNCHANGED)
            case Kind.SET_IF_ABSENT:
                return Step(number(None), not succeeded, number(op.value) if succeeded else _UNCHANGED)
            case Kind.COMPARE_AND_SET:
                return Step(number(op.expected), not succeeded, number(op.value) if succeeded else _UNCHANGED)
            case Kind.TRANSACTION:
                raise AssertionError("it has several steps")

    def _number(self, value: bytes | None) -> int:
        return self._numbers.get(value, len(self._numbers))


class Search:
    """The search for an order of the operations on one key.

    Operations have numbers: first those with a response, by invocation, then the unknown ones, by invocation. Calls and
    returns that are not processed yet form a doubly linked list in the order of time. The two entries of a chosen
    operation are removed from it, and put back when the search goes back. An entry is `number` for a call and the
    number of responses + `number` for a return; one more is both ends of the list. Unknown operations never return.
    """

    def __init__(self, operations: Iterable[Operation], max_configurations: int) -> None:
        in_order = sorted(operations, key=lambda op: op.invoked_at)
        completed = [op for op in in_order if op.outcome is Outcome.OK]
        unknown = [op for op in in_order if op.outcome is Outcome.UNKNOWN and op.kind is not Kind.GET]
        values = Values(completed + unknown)
        self._operations = completed + unknown
        self._completed = len(completed)
        self._ends = 2 * len(completed)
        self._returned_at = [op.took_effect_by for op in completed]
        self._steps = [values.step(op) for op in self._operations]
        self._making: dict[int, list[int]] = {}  # bits of unknown operations, by what the key holds after them
        for bit, step in enumerate(self._steps[len(completed) :]):
            self._making.setdefault(step.becomes, []).append(bit)
        self._twin = self._earlier_twins()
        self._link(completed)
        # The configuration, and how it was reached:
        self._value = 0
        self._done = 0  # a bit for each completed operation
        self._used = 0  # a bit for each unknown operation
        self._path: list[tuple[int, int]] = []  # number of the operation, value before it
        # All configurations searched so far: for the applied operations and the value, the sets of used unknown ones.
        self._seen: dict[tuple[int, int, int], tuple[int, ...]] = {}
        self._max_configurations = max_configurations
        self.configurations = 0
        self.furthest_return_at = -math.inf
        """Everything before this return can be linearized, whatever `run` returns for the whole."""

    def run(self) -> bool:
        """Whether there is an order. To be called once. Raises Undecided."""
        everything = (1 << self._completed) - 1
        choices = [self._choices()]
        while self._done != everything:
            number = next(choices[-1], None)
            if number is not None:
                if self._take(number):
                    choices.append(self._choices())
            else:
                choices.pop()
                if not choices:
                    return False
                self._give_back()
        return True

    @property
    def linearization(self) -> list[Operation]:
        """After success: the order."""
        return [self._operations[number] for number, _ in self._path]

    def _choices(self) -> Iterator[int]:
        """The operations that may come next, the most promising first. At each `next` the configuration is that of the
        first."""
        steps, value = self._steps, self._value
        fitting, waiting = [], []
        entry = self._after[self._ends]
        while entry < self._completed:
            if not steps[entry].fits(value):
                waiting.append(steps[entry])
            elif steps[entry].becomes == _UNCHANGED:
                yield entry
                return
            else:
                fitting.append(entry)
            entry = self._after[entry]
        first_return_at = self._returned_at[entry - self._completed]
        self.furthest_return_at = max(self.furthest_return_at, first_return_at)
        last, value_before_last = self._path[-1] if self._path else (0, value)
        follows_unknown = last >= self._completed
        for number in chain(fitting, self._useful_unknown(waiting, first_return_at)):
            if not (follows_unknown and steps[number].fits(value_before_last)):
                yield number

    def _useful_unknown(self, waiting: Sequence[Step], first_return_at: float) -> Iterator[int]:
        """The unknown operations that may come now and make one of `waiting` possible, by invocation."""
        for bit in self._leading_to_what_is_needed_by(waiting):
            number, twin = self._completed + bit, self._twin[bit]
            if self._operations[number].invoked_at > first_return_at:
                return
            is_next_of_its_kind = not self._used >> bit & 1 and (twin is None or self._used >> twin & 1)
            step = self._steps[number]
            if is_next_of_its_kind and step.fits(self._value) and step.becomes != self._value:
                yield number

    def _leading_to_what_is_needed_by(self, waiting: Sequence[Step]) -> Sequence[int]:
        """The bits of the unknown operations that do so, directly or through one another."""
        if any(step.negated for step in waiting):
            return range(len(self._twin))  # any other value will do
        needed = list({step.needs for step in waiting})
        bits = []
        for value in needed:  # which grows
            for bit in self._making.get(value, ()):
                bits.append(bit)
                needs = self._steps[self._completed + bit].needs
                if needs != _ANYTHING and needs not in needed:
                    needed.append(needs)
        return sorted(bits)

    def _take(self, number: int) -> bool:
        """Let the operation come next. Returns False, without effect, if all that could follow was searched before."""
        self._path.append((number, self._value))
        if number < self._completed:
            self._done |= 1 << number
            self._lift(number)
            self._lift(self._completed + number)
        else:
            self._used |= 1 << number - self._completed
        if self._steps[number].becomes != _UNCHANGED:
            self._value = self._steps[number].becomes
        if self._is_new():
            return True
        self._give_back()
        return False

    def _give_back(self) -> None:
        number, self._value = self._path.pop()
        if number < self._completed:
            self._done ^= 1 << number
            self._put_back(self._completed + number)
            self._put_back(number)
        else:
            self._used ^= 1 << number - self._completed

    def _is_new(self) -> bool:
        # All completed operations before the first one in the list are applied, so the remembered numbers stay short.
        first = min(self._after[self._ends], self._completed)
        configuration = first, self._done >> first, self._value
        used_before = self._seen.get(configuration, ())
        if any(used & self._used == used for used in used_before):
            return False
        self._seen[configuration] = (*used_before, self._used)
        self.configurations += 1
        if self.configurations > self._max_configurations:
            raise Undecided
        return True

    def _earlier_twins(self) -> list[int | None]:
        """For each unknown operation, by its bit: the last earlier one with the same effect."""
        latest: dict[Step, int] = {}
        twins = []
        for bit, step in enumerate(self._steps[self._completed :]):
            twins.append(latest.get(step))
            latest[step] = bit
        return twins

    def _link(self, completed: Sequence[Operation]) -> None:
        calls = [(op.invoked_at, 0, number) for number, op in enumerate(completed)]
        returns = [(op.took_effect_by, 1, len(completed) + number) for number, op in enumerate(completed)]
        entries = [self._ends, *(entry for _, _, entry in sorted(calls + returns)), self._ends]
        self._after, self._before = [0] * (self._ends + 1), [0] * (self._ends + 1)
        for earlier, later in pairwise(entries):
            self._after[earlier] = later
            self._before[later] = earlier

    def _lift(self, entry: int) -> None:
        before, after = self._before[entry], self._after[entry]
        self._after[before] = after
        self._before[after] = before

    def _put_back(self, entry: int) -> None:
        self._after[self._before[entry]] = self._before[self._after[entry]] = entry
