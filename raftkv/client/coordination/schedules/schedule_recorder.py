"""Writes the record of a schedule (protocol/schedule_records.py) while this process holds the schedule's lock.

The record is never a condition for a run. So the background thread reads and writes it, no error reaches the schedule,
and the schedule waits only briefly. Each write is guarded by the lock, so a former holder overwrites nothing.

So a schedule has no record if the store had no space for it, or if a quota has evicted it. A deleted record is written
again without its last run, within a minute or when the process stops, so that the schedule can still become overdue.
A schedule that runs more often than every five seconds records a run only that often, but a change of outcome at once.
"""

import logging
import math
import time
from contextlib import suppress
from typing import Final

from raftkv.client.coordination.holds.holding import AsyncHolding
from raftkv.client.coordination.holds.tickets import Ticket
from raftkv.client.coordination.queues.failure_records import describe_failure
from raftkv.client.errors import Error, NotApplied
from raftkv.client.keys.transactions import Put, transaction_request
from raftkv.client.runtime.clock import now
from raftkv.client.runtime.tasks import Signal, Task
from raftkv.client.store import RemoteStore, this_process
from raftkv.common.protocol.json_fields import bounded
from raftkv.common.protocol.key_ranges import quoted
from raftkv.common.protocol.lock_keys import SCHEDULE_MARK, SCHEDULE_RECORD
from raftkv.common.protocol.schedule_records import (
    EVERY,
    FAILED,
    HOLD_BACK_S,
    MAX_NAME_BYTES,
    MISSED,
    SUCCEEDED,
    Run,
    ScheduleRecord,
    StoredClaim,
    claim_keys,
    decode_record,
    has_later_run,
)
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import KeyValue

_LOG: Final = logging.getLogger("raftkv.client.coordination.schedule_recorder")
_WAIT_S: Final = 0.5
"""The longest time for which a schedule waits for a read or a write of its record."""
_AFTER_REFUSAL_S: Final = 60
_CHECK_S: Final = 30
"""How often the writer checks whether a record that shows a failure has been deleted."""
_SHORT_MESSAGE_BYTES: Final = 100
"""So much of a message usually fits into a record's padding."""
_REFUSALS: Final = ("RESOURCE_EXHAUSTED", "PERMISSION_DENIED", "INVALID_ARGUMENT")


class ScheduleRecorder:
    """One thread or task at a time may call the methods. None of them raises an `Error`.

    Only these methods assign `_record`, and the background thread only reads it, so they need no lock.
    """

    def __init__(self, store: RemoteStore, name: bytes, definition: ScheduleRecord) -> None:
        """`definition` has the kind, and the expression and zone or the interval."""
        self._store = store
        self._name = name
        self._record = definition
        self._hold: _HoldWriter | None = None
        self._before_run = definition
        self._began_at = 0.0
        """When the current run began, by `now`."""
        self._has_run = False
        """Whether a run has begun during this hold."""

    async def take_over(self, lock: AsyncHolding) -> None:
        """Begin to record, after this process has acquired the lock. Call this before it writes a claim."""
        own = self._record
        if self._hold is not None and own.last_run is not None:  # else a predecessor's run would count as its own
            own = self._hold.complete(own)
        self.close()
        self._has_run = False
        with suppress(Error):
            ticket = lock.holder()
            process = bounded(this_process().decode(errors="replace"), MAX_NAME_BYTES)
            self._record = own._replace(process=process, lease=ticket.lease.id, last_run=None, success_duration=None)
            self._hold = _HoldWriter(self._store, self._name, ticket, self._record, own)
            await self._hold.start().wait(_WAIT_S)

    def expect(self, next_due: float) -> None:
        """Record the next due time, in seconds since the epoch; 0 if nothing is scheduled."""
        self._update(self._record._replace(next_due=next_due))

    def skip(self, first: float, last: float, grace_end: float) -> None:
        """Note that nobody has claimed the due times from `first` to `last`, and that none is made up after
        `grace_end`. The next `expect` records a missed run, if an earlier record has announced one of these times."""
        record = self._record
        # After a run, the predecessor's due time is outdated, and its claim may have expired during that run.
        for earlier in filter(None, (record, self._hold.predecessor if self._hold and not self._has_run else None)):
            run = earlier.last_run
            overlaps = run is not None and grace_end <= run.began + run.duration  # such a skip is intended
            if earlier.times() == record.times() and first <= earlier.next_due <= last and not overlaps:
                self._record = record._replace(last_run=Run(earlier.next_due, FAILED, record.process, exception=MISSED))

    async def begin(self, next_due: float, max_wait: float = _WAIT_S) -> None:
        """Record that a run is about to begin. Wait briefly for the write, since the run may kill the process."""
        self._before_run = self._record
        began = _wall_time()
        is_urgent = not self._has_run or next_due - began > HOLD_BACK_S
        self._has_run = True
        self._began_at = now()
        written = self._update(self._record._replace(running_since=began, next_due=next_due), is_urgent)
        if is_urgent:
            await written.wait(min(max_wait, _WAIT_S))
            self._began_at = now()

    def withdraw(self) -> None:
        """Record that the run announced by `begin` has not begun after all. Does nothing if the run has ended."""
        if self._record.running_since is not None:
            self._update(self._before_run._replace(next_due=self._record.running_since), is_urgent=True)

    def finish(self, failure: BaseException | None, task: str = "") -> None:
        """Record the outcome of a run. Without a call of `begin`, the run counts as having taken no time."""
        record = self._record
        exception, message = describe_failure(failure)
        run = Run(
            began=_wall_time() if record.running_since is None else record.running_since,
            outcome=SUCCEEDED if failure is None else FAILED,
            process=record.process,
            duration=0.0 if record.running_since is None else round(now() - self._began_at, 3),
            exception=exception,
            message=message,
            task=bounded(task, MAX_NAME_BYTES),
        )
        is_change = record.last_run is None or record.last_run.outcome != run.outcome
        shows_run = self._hold is not None and self._hold.shows_run
        if failure is None:
            record = record._replace(success_duration=run.duration)
        self._update(record._replace(running_since=None, last_run=run), is_change or shows_run)

    async def flush(self) -> None:
        """Write what is held back, and wait briefly for that. Call this before the lock is released. The writes of a
        client are applied in order, so a write that is still on its way precedes the release."""
        if self._hold is not None:
            with suppress(Error):
                await self._hold.write_last().wait(_WAIT_S)

    def close(self) -> None:
        """Stop writing."""
        if self._hold is not None:
            self._hold.cancel()
            self._hold = None

    def _update(self, record: ScheduleRecord, is_urgent: bool = False) -> Signal:
        self._record = record
        if self._hold is not None:
            return self._hold.submit(record, is_urgent)
        done = Signal()
        done.set()
        return done


class _HoldWriter:
    """Stores the latest submitted record on the background thread, during one hold of the lock."""

    def __init__(
        self, store: RemoteStore, name: bytes, ticket: Ticket, definition: ScheduleRecord, own: ScheduleRecord
    ) -> None:
        """`own` is this process's record at the end of an earlier hold."""
        self._store = store
        self._name = name
        self._ticket = ticket
        self._definition = definition
        self._earlier_run = own.last_run
        """The last run before this hold."""
        self._earlier_success = own.last_success_duration()
        self.predecessor: ScheduleRecord | None = None
        """The record that the cluster had when this hold began."""
        self._shown_failure: Run | None = None
        """The last run in the cluster's record, unless it has succeeded."""
        self._dismissed: Run | None = None
        """A failure whose alert an operator has ended by deleting the record."""
        self._check_at = 0.0
        self._has_read = False
        self._wanted: ScheduleRecord | None = None
        self._stored: ScheduleRecord | None = None
        """The submitted record that the cluster is known to have."""
        self._first_record: ScheduleRecord | None = None
        """What to write while no record has been submitted."""
        self._not_before = -math.inf
        self._urgent: list[Signal] = []
        """The signals to set after the next attempt. If there is one, the attempt is made at once."""
        self._woken = Signal()
        self._task = Task()
        self._has_warned = False
        self.shows_run = False
        """Whether the cluster's record may say that a run is in progress."""

    def start(self) -> Signal:
        """Start the task. Returns a signal that is set after its first attempt."""
        self._urgent.append(attempted := Signal())
        self._task = self._store.spawn_in_background(self._keep_writing())
        return attempted

    def write_last(self) -> Signal:
        """Replace the task by one last attempt, which does not wait for an earlier one. Returns a signal that is set
        after it."""
        self.cancel()
        self._task = self._store.spawn_in_background(self._attempt())
        return self._task.ended

    def cancel(self) -> None:
        self._task.cancel()

    def submit(self, record: ScheduleRecord, is_urgent: bool) -> Signal:
        """Returns a signal that is set after the attempt to write an urgent record."""
        self._wanted = record
        attempted = Signal()
        if is_urgent:
            self._urgent.append(attempted)
        self._woken.set()
        if self._task.ended.is_set():
            attempted.set()
        return attempted

    def complete(self, record: ScheduleRecord) -> ScheduleRecord:
        """Add what is known of the runs before this hold, and leave out a dismissed failure."""
        run = record.last_run or self._earlier_run
        success = self._earlier_success if record.success_duration is None else record.success_duration
        return record._replace(last_run=None if run == self._dismissed else run, success_duration=success)

    async def _keep_writing(self) -> None:
        while True:
            self._woken.clear()
            is_current = self._has_read and (self._wanted or self._first_record) == self._stored
            is_idle = is_current and self._shown_failure is None
            seconds = (self._check_at if is_current else self._not_before) - monotonic()
            if not self._urgent and (is_idle or seconds > 0):
                await self._woken.wait(None if is_idle else seconds)
                continue
            waiting = self._urgent[:]
            del self._urgent[: len(waiting)]
            await self._attempt()
            for each in waiting:
                each.set()
            if self._ticket.is_invalid():
                return

    async def _attempt(self) -> None:
        if self._ticket.is_invalid():
            return
        self._check_at = monotonic() + _CHECK_S
        try:
            if not self._has_read:
                await self._read_predecessor()
                self._has_read = True
            await self._notice_dismissal()
            if (record := self._wanted or self._first_record) is not None and record != self._stored:
                await self._write(record)
                if self._wanted is not None:
                    self._not_before = monotonic() + HOLD_BACK_S
                self._has_warned = False
        except Error as error:
            is_refusal = error.code in _REFUSALS
            self._not_before = monotonic() + (_AFTER_REFUSAL_S if is_refusal else HOLD_BACK_S)
            if is_refusal and not self._has_warned:
                self._has_warned = True
                text = "raftkv: the schedule %s keeps running, but SCHEDULES will not show its runs: %s"
                _LOG.warning(text, quoted(self._name), error)

    async def _notice_dismissal(self) -> None:
        """If a record that showed a failure has been deleted, have it written again without that failure. Without a
        record, the schedule would never be overdue."""
        failure = self._shown_failure
        is_latest = failure is not None and failure == self.complete(self._wanted or self._definition).last_run
        if is_latest and await self._read(self._name + SCHEDULE_RECORD) is None:
            self._dismissed = failure
            self._shown_failure = None
            self._stored = None

    async def _read_predecessor(self) -> None:
        """Find the last run before this hold, and when `every` is due."""
        item = await self._read(self._name + SCHEDULE_RECORD)
        if item is not None and (stored := decode_record(item.value)) is not None:
            self.predecessor = stored
            self._earlier_success = stored.last_success_duration()
            claims = {
                key: StoredClaim(claim.value, claim.mod_revision > item.mod_revision)
                for key in claim_keys(self._name, stored)
                if (claim := await self._read(key)) is not None
            }
            run = stored.last_run_without_writer()
            own = self._earlier_run
            # If this process has lost the lock during a run, only it knows how that run has ended.
            if own is None or (run is not None and run.began > own.began):
                self._earlier_run = None if has_later_run(self._name, stored, claims) else run
            elif own.outcome == SUCCEEDED:
                self._earlier_success = own.duration
        if self._definition.kind == EVERY and (marker := await self._read(self._name + SCHEDULE_MARK)) is not None:
            seconds = await self._store.time_to_live(marker.lease) if marker.lease else None
            self._first_record = self._definition._replace(next_due=time.time() + (seconds or 0))

    async def _read(self, key: bytes) -> KeyValue | None:
        return next(iter((await self._store.range(rpc.RangeRequest(key=key))).kvs), None)

    async def _write(self, submitted: ScheduleRecord) -> None:
        record = self.complete(submitted)._replace(written=time.time())
        self._stored = None
        showed_run = self.shows_run
        self.shows_run = showed_run or record.running_since is not None
        try:
            await self._put_what_fits(record)
        except NotApplied:
            self.shows_run = showed_run
            raise
        self._stored = submitted
        self._shown_failure = record.last_run if record.last_run and record.last_run.outcome != SUCCEEDED else None
        self.shows_run = record.running_since is not None

    async def _put_what_fits(self, record: ScheduleRecord) -> None:
        try:
            await self._put(record)
        except NotApplied as error:
            run = record.last_run
            if error.code != "RESOURCE_EXHAUSTED" or run is None or len(run.message.encode()) <= _SHORT_MESSAGE_BYTES:
                raise
            await self._put(record._replace(last_run=run._replace(message=bounded(run.message, _SHORT_MESSAGE_BYTES))))

    async def _put(self, record: ScheduleRecord) -> None:
        request, _ = transaction_request((), Put(self._name + SCHEDULE_RECORD, record.encode()), ())
        request.compare.extend(self._ticket.conditions())
        await self._store.transact(request, is_invalid=self._ticket.is_invalid)


def _wall_time() -> float:
    return round(max(time.time(), 0), 3)
