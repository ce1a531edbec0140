"""Gives the single writes that a leader receives in one round a common log entry.

Most programs send one write at a time from each process. Every member does some work for each entry, whatever its size,
so a GROUP entry saves what a client's batch saves. No write waits for a group to fill.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from raftkv.core.raft.messages import AppendEntriesReply
from raftkv.core.replica.inputs import Applied, Input, Outcome, Write
from raftkv.core.state.entries import can_join_group, group_of

MAX_GROUP_WRITES: Final = 32


class _Callers:
    """The `ReplicaCaller` of a group. Each of its writes has one operation, and so one result."""

    def __init__(self, writes: list[Write]) -> None:
        self._writes = writes

    def is_waiting(self) -> bool:
        return True

    def respond(self, outcome: Outcome) -> None:
        for position, write in enumerate(self._writes):
            write.caller.respond(Applied([outcome.results[position]]) if isinstance(outcome, Applied) else outcome)


def grouped(inputs: Iterable[Input]) -> Iterator[Input]:
    """Yield the inputs, with consecutive writes joined into groups. The order is kept, except that followers' replies
    may overtake writes. The caller must process each input before it takes the next, because once a write is refused,
    later writes of the same stream may have to be refused too."""
    writes: list[Write] = []
    for item in inputs:
        if isinstance(item, Write) and not item.takes_large_jobs and can_join_group(item.proposal):
            writes.append(item)
            if len(writes) == MAX_GROUP_WRITES:
                yield from _joined(writes)
                writes = []
            continue
        if writes and not isinstance(item, AppendEntriesReply):
            yield from _joined(writes)
            writes = []
        yield item
    if writes:
        yield from _joined(writes)


def _joined(writes: list[Write]) -> list[Write]:
    if len(writes) < 2 or not all(write.caller.is_waiting() for write in writes):
        return writes
    return [Write(group_of([write.proposal for write in writes]), _Callers(writes))]
