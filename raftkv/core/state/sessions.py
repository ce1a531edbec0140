"""Client sessions: what members remember so that a retried write is not applied twice (dissertation, 6.3).

A session stores the result of every operation by its sequence number, until the client reports that it has the result.
So a retry gets the first result, even if it comes in another batch and after other operations.

The batches of a busy client have hundreds of sequence numbers, nearly always consecutive and new, and nearly all
results are DONE. So a session stores one range of numbers with the result DONE, and all other results one by one.
"""

from dataclasses import dataclass, field

from raftkv.common.protocol.operations import DONE, Fields, Result


@dataclass(slots=True)
class SessionRecord:
    last_active_ms: int
    """The log time (`Entry.time_ms`) of the entry with the session's last batch."""
    lowest_pending: int = 1
    """The client has the results of all lower numbers. Never decreases."""
    results: dict[int, Result] = field(default_factory=dict)
    """Results by sequence number, except those in `done`."""
    done: range = range(0)
    """The latest range of numbers whose results are all DONE."""

    def copy(self) -> SessionRecord:
        return SessionRecord(self.last_active_ms, self.lowest_pending, self.results.copy(), self.done)

    def result_of(self, sequence: int) -> Result | None:
        """The result of the operation with this number; None if it was not applied, or its result was dropped."""
        return DONE if sequence in self.done else self.results.get(sequence)

    def all_results(self) -> dict[int, Result]:
        return {**dict.fromkeys(self.done, DONE), **self.results}

    def has_none_of(self, numbers: range) -> bool:
        """Whether these numbers are all above `done`, and have no results yet."""
        return numbers.start >= self.done.stop and (not self.results or self.results.keys().isdisjoint(numbers))

    def keep(self, numbers: range, results: list[Result]) -> None:
        """Store the results of operations with these numbers, which have no results yet."""
        if results != [DONE] * len(results):
            self.results.update(zip(numbers, map(Result.without_response, results), strict=True))
        elif numbers.start == self.done.stop:
            self.done = range(self.done.start, numbers.stop)
        else:
            self.results.update(dict.fromkeys(self.done, DONE))
            self.done = numbers

    def forget_below(self, lowest_pending: int) -> None:
        """Drop the results that the client has. The running time depends only on the number of stored results, even if
        the client skips many numbers."""
        grown_by = lowest_pending - self.lowest_pending
        if grown_by <= 0:
            return
        if self.done.start < lowest_pending:
            self.done = range(lowest_pending, self.done.stop)
        if grown_by <= len(self.results):
            for sequence in range(self.lowest_pending, lowest_pending):
                self.results.pop(sequence, None)
        elif self.results:
            self.results = {s: result for s, result in self.results.items() if s >= lowest_pending}
        self.lowest_pending = lowest_pending


def consecutive_numbers(operations: list[Fields]) -> range:
    """The sequence numbers of the operations if they are consecutive, else an empty range."""
    numbers = [operation[4] for operation in operations]
    row = range(numbers[0], numbers[0] + len(numbers)) if numbers else range(0)
    return row if numbers == [*row] else range(0)
