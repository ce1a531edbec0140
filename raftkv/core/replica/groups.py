"""Gives the small writes that a leader receives in one round a common log entry.

Most programs send one write at a time from each process, and a worker sends two. Every member does some work for each
entry, whatever its size, so a GROUP entry saves what a client's batch saves. No write waits for a group to fill.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from raftkv.core.raft.messages import AppendEntriesReply
from raftkv.core.replica.inputs import Applied, Input, Outcome, Unknown, Write
from raftkv.core.state.entries import group_of, operations_in_group

MAX_GROUP_WRITES: Final = 32
_Part = tuple[Write, int]
"""A write that may join a group, and the number of its operations."""


class _Callers:
    """The `ReplicaCaller` of a group. `counts` has the number of operations of each write."""

    def __init__(self, writes: list[Write], counts: list[int]) -> None:
        self._writes = writes
        self._counts = counts

    def is_waiting(self) -> bool:
        return True

    def respond(self, outcome: Outcome) -> None:
        if isinstance(outcome, Applied) and len(outcome.results) != sum(self._counts):
            # A batch that is malformed as a whole has only one result, so later callers would get those of others.
            outcome = Unknown("another write of the same log entry was malformed")
        start = 0
        for write, count in zip(self._writes, self._counts, strict=True):
            own = Applied(outcome.results[start : start + count]) if isinstance(outcome, Applied) else outcome
            write.caller.respond(own)
            start += count


def grouped(inputs: Iterable[Input]) -> Iterator[Input]:
    """Yield the inputs, with consecutive writes joined into groups. The order is kept, except that followers' replies
    may overtake writes. The caller must process each input before it takes the next, because once a write is refused,
    later writes of the same stream may have to be refused too."""
    parts: list[_Part] = []
    for item in inputs:
        if isinstance(item, Write) and not item.takes_large_jobs and (count := operations_in_group(item.proposal)):
            parts.append((item, count))
            if len(parts) == MAX_GROUP_WRITES:
                yield from _joined(parts)
                parts = []
            continue
        if parts and not isinstance(item, AppendEntriesReply):
            yield from _joined(parts)
            parts = []
        yield item
    if parts:
        yield from _joined(parts)


def _joined(parts: list[_Part]) -> list[Write]:
    writes = [write for write, _ in parts]
    if len(writes) < 2 or not all(write.caller.is_waiting() for write in writes):
        return writes
    return [Write(group_of([write.proposal for write in writes]), _Callers(writes, [count for _, count in parts]))]
