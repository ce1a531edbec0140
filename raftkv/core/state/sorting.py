"""Merges changed keys into the sorted index of keys (key_index.py) in small steps.

A write that creates or deletes a key only adds it to a list of changed keys. If a reader had to merge a million of them
at once, it would hold the replica's lock for seconds, and the other members would elect a new leader.
"""

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Final, Protocol

from raftkv.core.raft.types import Entry
from raftkv.core.state.key_index import sort_keys
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.pauses import let_others_run

PIECE: Final = 1000
"""The number of keys that are merged in one step. Each step holds the lock for one to two milliseconds."""
_MAX_AT_ONCE: Final = 10_000
"""A step merges more than PIECE keys if clients have changed further keys since the last step, but never more than
this."""
_SHARE_S: Final = 0.04
"""How many seconds of each tick may be spent on merging while no reader waits for it."""
_MAX_WHILE_READ: Final = 20_000
"""The most changed keys that may stay unmerged while clients read ranges, since each read has to search all of them."""
_MANY: Final = 100_000
"""If more keys than this have changed, each read of a range waits until they are merged: to search them would hold the
lock for 10 ms or more."""
_RECENTLY_S: Final = 60.0
_SCANS_PER_SORT: Final = 5
"""This many reads may scan before the sorter starts. Sorting all keys takes as long as several scans."""


class ReadLocally(Protocol):
    def __call__[T](self, read: Callable[[StateMachine], T]) -> T | None:
        """Call a function with this member's state, under the replica's lock. Returns None if the node is stopping, or
        if the replica has not responded in time."""


def is_unsorted(machine: StateMachine, start: bytes, end: bytes | None) -> bool:
    """Whether it would hold the replica's lock for too long to bring the index up to date for this range."""
    changed = len(machine.index.changed)
    return changed > _MANY or (changed > _MAX_WHILE_READ and len(machine.index.changed_within(start, end)) > PIECE)


class Sorter:
    """Merges the changed keys into the index in the background.

    Only one thread may call its methods, except `run_when_sorted`, `hurry`, `is_needed_by` and `should_scan`.
    """

    def __init__(self, machine: StateMachine, read_locally: ReadLocally) -> None:
        self._machine = machine
        self._read_locally = read_locally
        self._waiting: deque[Callable[[], object]] = deque()
        self._revision = -1
        self._last_read = -_RECENTLY_S
        self._occasional_reads = 0
        """The calls of `should_scan` since the sorter has stopped keeping the keys sorted."""
        self._sorting: Iterator[None] | None = None
        """The generator of `_sort_all` while a sort is in progress."""

    @property
    def has_waiting(self) -> bool:
        return bool(self._waiting)

    @property
    def has_work(self) -> bool:
        """Whether changed keys remain to be merged."""
        return bool(self._machine.index.changed)

    def is_needed_by(self, machine: StateMachine, start: bytes, end: bytes | None) -> bool:
        """Whether a reader of this range has to wait (`run_when_sorted`). The caller holds the replica's lock."""
        self._last_read = time.monotonic()
        self._occasional_reads = 0
        return is_unsorted(machine, start, end)

    def should_scan(self, machine: StateMachine, start: bytes, end: bytes | None) -> bool:
        """Like `is_needed_by`, for a reader that scans all keys instead of waiting. A few such reads do not start the
        sorter, which would slow down a bulk load more than their scans do."""
        if time.monotonic() - self._last_read >= _RECENTLY_S and self._occasional_reads < _SCANS_PER_SORT:
            self._occasional_reads += 1
            return is_unsorted(machine, start, end)
        if is_needed := self.is_needed_by(machine, start, end):
            self.hurry()
        return is_needed

    def run_when_sorted(self, task: Callable[[], object]) -> None:
        """Call `task` once the changed keys are merged. Safe from any thread."""
        self._waiting.append(task)

    def hurry(self) -> None:
        """Let the next tick merge all changed keys, as if a reader waited. Safe from any thread."""
        self.run_when_sorted(lambda: None)

    def tick(self) -> None:
        """Merge the changed keys if a reader waits, if a read or a write had to search them, or if nothing was written
        since the last tick. Otherwise merge only as many as exceed a limit. Called several times a second."""
        machine = self._machine
        revision = machine.revision
        changed = len(machine.index.changed)
        if machine.index.was_searched and changed > _MANY:
            self.hurry()  # a write can't wait for the sorter, and each further search would hold up all clients
        tasks = len(self._waiting)
        if tasks or revision == self._revision or machine.index.was_searched:
            machine.index.was_searched = False
            most = 0
        elif time.monotonic() - self._last_read < _RECENTLY_S:
            most = _MAX_WHILE_READ
        else:
            most = _MAX_WHILE_READ + len(machine)  # no reader needs the order, and merging would slow down writes
        self._revision = revision
        until = time.monotonic() + _SHARE_S
        while changed > most and (tasks or time.monotonic() < until):
            changed = self._sort_some(changed)
            let_others_run()
        for _ in range(tasks):
            self._waiting.popleft()()

    def _sort_some(self, changed: int) -> int:
        """Run one step of merging. `changed` is the number of changed keys after the previous step. Returns the number
        that remains, or 0 if the state could not be read."""
        machine = self._machine
        if self._sorting is None and len(machine.index.changed) > max(_MANY, len(machine) // 4):
            self._sorting = self._sort_all()
        if self._sorting is not None:
            with suppress(StopIteration):
                next(self._sorting)
                return len(machine.index.changed)
            self._sorting = None
        return self._read_locally(lambda machine: _merge_some(machine, changed)) or 0

    def _sort_all(self) -> Iterator[None]:
        """Sort all keys without the lock, in steps."""
        index = self._machine.index
        changed = self._read_locally(lambda _: index.begin_copy())
        if changed is not None:
            keys: list[bytes] = []
            for part in self._machine.copy_parts():
                keys += part
                yield
            chunks = yield from sort_keys(keys)
            self._read_locally(lambda _: index.replace(chunks, changed))


def replay(machine: StateMachine, entries: Iterable[Entry]) -> Iterator[int]:
    """Apply entries for whose responses nobody waits. Yields the number of entries applied so far, after each one."""
    machine.needs_responses = False
    sorter = Sorter(machine, lambda read: read(machine))
    for done, entry in enumerate(entries, 1):
        machine.apply(entry)
        if machine.index.was_searched:
            # At first, no key of the snapshot is merged, and each further entry that reads or deletes a range would
            # search all of them.
            sorter.hurry()
            sorter.tick()
        yield done


def _merge_some(machine: StateMachine, before: int) -> int:
    """Merge PIECE keys, plus as many as clients have added since the last step. Otherwise a reader would wait forever
    if clients add keys faster than they are merged. `before` is the number of changed keys after the last step."""
    index = machine.index
    index.merge(min(PIECE + max(len(index.changed) - before, 0), _MAX_AT_ONCE))
    return len(index.changed)
