"""Reads ranges of keys without holding the replica's lock for long.

A range with few keys is read under the lock. For one with many, the lock is held only while references to its records
are copied, and another thread reads the copy. Such *long* reads take turns: twenty copies at once would hold the lock
for too long, and take too much memory, and twenty busy threads would keep the interpreter's lock from the heartbeats.
"""

import threading
import time
from collections.abc import Callable
from enum import Enum
from functools import partial
from typing import Any, Final

from raftkv.common.rpc.errors import RpcError
from raftkv.core.state.etcd.ranges import (
    RangeCopy,
    bounds_of_all,
    copy_ranges,
    copy_unsorted,
    may_return_many,
    may_scan,
    takes_long,
)
from raftkv.core.state.etcd.responses import LargeResponse
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.sorting import Sorter, is_unsorted
from raftkv.core.state.store import Store
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.failures import TOO_MANY_READS
from raftkv.server.services.host import RunInBackground
from raftkv.server.services.methods import Pending, Respond
from raftkv.server.services.requests.proposer import Proposer
from raftkv.wire.etcd.rpc_pb2 import RangeRequest

LONGEST_WAIT_S: Final = 60.0

type Read = Callable[[Store | RangeCopy], Any]
"""Returns a response with a field `header`, or raises RpcError."""


class _Wait(Enum):
    FOR_SORTER = 1
    FOR_TURN = 2


class RangeReads:
    """Lets long range reads take turns. Safe from any thread."""

    def __init__(
        self,
        proposer: Proposer,
        sorter: Sorter,
        run_in_background: RunInBackground,
        lacks_budget: Callable[[bool], bool],
    ) -> None:
        """`lacks_budget` tells whether unsent responses take so much memory that no further large one should be made.
        Its argument says whether the new response would be in memory as a whole."""
        self.proposer = proposer
        self.sorter = sorter
        self.run_in_background = run_in_background
        self._lacks_budget = lacks_budget
        self._lock = threading.Lock()  # guards the rest
        self._waiting: dict[RangeRead, float] = {}
        """The reads that wait for their turn, in order, and since when."""
        self._is_reading = False

    @property
    def has_work(self) -> bool:
        """Whether a read waits for its turn."""
        return bool(self._waiting)

    def tick(self) -> None:
        """Refuse the reads that have waited for too long, and begin the next one if the response budget allows it."""
        if self._waiting:
            self.fail_waiting(TOO_MANY_READS, LONGEST_WAIT_S)
            self._begin_next()

    def fail_waiting(self, failure: RpcError, after_s: float = 0.0) -> None:
        with self._lock:
            latest = time.monotonic() - after_s
            late = [read for read, since in self._waiting.items() if since <= latest]
            for read in late:
                del self._waiting[read]
        for read in late:
            read.respond(failure)

    # ---- for RangeRead -----------------------------------------------------------------------------------------------

    def await_turn(self, read: RangeRead) -> None:
        with self._lock:
            self._waiting[read] = time.monotonic()
        self._begin_next()

    def forget(self, read: RangeRead) -> None:
        if read in self._waiting:
            with self._lock:
                self._waiting.pop(read, None)

    def end_turn(self) -> None:
        self._is_reading = False
        self._begin_next()

    def _begin_next(self) -> None:
        with self._lock:
            if self._is_reading:
                return
            ready = [
                read for read in self._waiting if not (read.needs_budget and self._lacks_budget(read.is_sent_whole))
            ]
            if not ready:
                return
            del self._waiting[ready[0]]
            self._is_reading = True
        ready[0].take_turn()


class RangeRead(Pending):
    def __init__(
        self,
        reads: RangeReads,
        ranges: list[RangeRequest],
        read: Read,
        caller: Caller,
        respond: Respond,
        is_sent_whole: bool = False,
    ) -> None:
        """Respond with the result of `read`, which may read only these ranges."""
        self.respond = respond
        self.is_sent_whole = is_sent_whole
        self.needs_budget = False
        self._reads = reads
        self._ranges = ranges
        self._may_scan = len(ranges) == 1 and may_scan(ranges[0])
        self._read = read
        self._caller = caller
        self._revision = 0

    def give_up(self) -> None:
        self._reads.forget(self)

    def begin(self, is_serializable: bool) -> Pending:
        named = [each.key for each in self._ranges if not each.range_end]
        self._reads.proposer.read(self._read_if_quick, self._caller, self._go_on, is_serializable, named)
        return self

    def take_turn(self) -> None:
        self._reads.proposer.read(self._copy, self._caller, self._go_on_in_turn, True)

    def _read_if_quick(self, machine: StateMachine) -> object:
        if self._may_scan:
            if self._reads.sorter.should_scan(machine, *bounds_of_all(self._ranges)):
                return _Wait.FOR_TURN
            machine.forget_all_keys()
        elif self._needs_sorter(machine):
            return _Wait.FOR_SORTER
        return _Wait.FOR_TURN if takes_long(machine, *self._ranges) else self._read_from(machine)

    def _copy(self, machine: StateMachine) -> object:
        if self._may_scan and is_unsorted(machine, *bounds_of_all(self._ranges)):
            [request] = self._ranges
            # A scan copies all records. If other reads are waiting for the sorter, this read waits too: a copy for each
            # of many readers would delay the writes.
            if request.count_only or not self._reads.sorter.has_waiting:
                return copy_unsorted(machine, request)
        return _Wait.FOR_SORTER if self._needs_sorter(machine) else copy_ranges(machine, *self._ranges)

    def _needs_sorter(self, machine: StateMachine) -> bool:
        of_many = [each for each in self._ranges if each.range_end]
        return bool(of_many) and self._reads.sorter.is_needed_by(machine, *bounds_of_all(of_many))

    def _read_from(self, store: Store | RangeCopy) -> object:
        self._revision = store.revision
        try:
            return self._read(store)
        except RpcError as failed:
            return failed.kind

    def _go_on(self, outcome: Any) -> None:
        if isinstance(outcome, RpcError):
            self.respond(outcome)
        elif outcome is _Wait.FOR_SORTER:
            # Serializable: by now, this member's state has every write that was acknowledged before the call.
            self._reads.sorter.run_when_sorted(partial(self.begin, True))
        elif outcome is _Wait.FOR_TURN:
            self.needs_budget = any(may_return_many(each) for each in self._ranges)
            self._reads.await_turn(self)
        else:
            if isinstance(outcome, LargeResponse) and outcome.has_copies:
                # One of the transaction's ranges seemed quick to read, but was only copied, because the other ranges
                # have displaced its cached order (`KeyIndex.by_creation`). Read the copy now.
                outcome.read_copies()
            outcome.header.MergeFromString(self._reads.proposer.encoded_header(self._revision))
            self.respond(outcome)

    def _go_on_in_turn(self, outcome: object) -> None:
        if isinstance(outcome, RangeCopy):
            self._reads.run_in_background(partial(self._end_turn, outcome))
        else:
            self._end_turn(outcome)

    def _end_turn(self, outcome: object) -> None:
        try:
            self._go_on(self._read_from(outcome) if isinstance(outcome, RangeCopy) else outcome)
        finally:
            self._reads.end_turn()
