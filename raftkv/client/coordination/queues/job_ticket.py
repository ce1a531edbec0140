"""A worker's hold on one job: takes it, and acknowledges or returns it (holds/tickets.py)."""

import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol

from raftkv.client.coordination.holds.hold import IN_DOUBT, Command, Event, Hold
from raftkv.client.coordination.holds.holding import closing
from raftkv.client.coordination.holds.leases import LeaseRenewer, Undo
from raftkv.client.coordination.holds.tickets import ReportLoss, Ticket, WaitQueue
from raftkv.client.coordination.holds.waiting import POLL_S, Waiter
from raftkv.client.coordination.queues.job_log import LOG, log_fields
from raftkv.client.coordination.queues.kept_results import NOT_ENCODED, Ack, KeepingTake, after_refusal, outcome_of
from raftkv.client.coordination.queues.selection import NamedQueues, QueueSelector
from raftkv.client.discovery.search import Backoff
from raftkv.client.errors import Error, NotApplied, OutcomeUnknown, has_timed_out, partly_done
from raftkv.client.failures import REFUSALS
from raftkv.client.keys.codecs import Codec
from raftkv.client.pipeline.calls import Applied
from raftkv.client.runtime.clock import now
from raftkv.client.runtime.tasks import Signal, sleep
from raftkv.client.store import RemoteStore, StoreCall
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.job_results import NO_VALUE
from raftkv.common.protocol.key_ranges import quoted
from raftkv.common.protocol.operations import encode_arguments
from raftkv.common.protocol.queue_keys import JOBS, TAKEN, TakenJob, decode_job
from raftkv.common.protocol.versions import RESULTS_VERSION
from raftkv.common.rpc import StatusCode
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.etcd import rpc_pb2 as rpc

_LARGE_JOB_BYTES: Final = 64 << 10
_NO_JOB: Final = TakenJob(b"", b"", 0, False)
_REFUSED_S: Final = 0.25
"""The pause before a refused acknowledgement or release is repeated. It has to be far shorter than a lease."""
ACK_IN_DOUBT: Final = (
    "a transaction with `acking` has had an unknown outcome, so the job runs again unless it was applied"
)
_ACK_GOES_ON: Final = "the client repeats the acknowledgement in the background, until it is closed"


class JobSource(Protocol):
    """The queues from which a ticket takes its job (`Jobs` in jobs.py)."""

    renewer: LeaseRenewer
    name: bytes
    selector: QueueSelector
    ttl: int
    max_attempts: int
    keep: int
    codec: Codec[Any]
    seems_empty: bool


class Gate(Protocol):
    """Keeps a work loop from taking jobs while another loop runs a quarantined job (quarantine.py)."""

    def mark_busy(self) -> bool: ...

    def mark_idle(self) -> None: ...


class JobTicket(Ticket):
    """A worker's hold on a job."""

    _is_for_job = True
    job = _NO_JOB
    take_operation: tuple[Any, ...] = ()
    """The latest operation with which this ticket has asked for a job."""
    quarantine: Gate | None = None
    on_refusal: Callable[[Error], bool] | None = None
    """A hook for the adapters. It gets the error if the write that settles a job is refused for lack of a login or a
    right, and returns whether to repeat the write."""
    _first_refused_at = math.inf
    has_stopped_write = False
    """Whether `stop` has ended a write that was waiting for space."""
    is_set_aside = False
    """The cluster has confirmed that `release` has moved the job to the failed jobs."""
    _before_return: Undo | None = None
    _outcome: bytes | None = None
    """The outcome that the acknowledgement stores (protocol/job_results.py), or None if the queue keeps no results."""

    def __init__(self, jobs: JobSource, queue: WaitQueue, through_outages: bool) -> None:
        super().__init__(jobs.renewer, queue, jobs.name, jobs.ttl, JOBS)
        self._jobs = jobs
        self._through_outages = through_outages
        if jobs.keep:
            self._outcome = NO_VALUE
            if self.store.state_version < RESULTS_VERSION:
                self._request_kind = KeepingTake

    @property
    def queue(self) -> bytes:
        """The name of the job's queue."""
        return self._name

    @property
    def key(self) -> bytes:
        return self._name + TAKEN + self.job.id

    @property
    def waits_for_space(self) -> bool:
        return self.on_refusal is None  # an adapter handles a full store itself

    @property
    def is_ack_in_doubt(self) -> bool:
        """Whether a transaction with `acking` may or may not have been applied. The job must then be returned."""
        return self.hold.state in IN_DOUBT

    def held_bytes(self, prefix: bytes) -> int:
        """Return the size of the job, if it is stored under the prefix."""
        return len(self.job.value) if (self._name + JOBS + self.job.id).startswith(prefix) else 0

    # ---- taking ------------------------------------------------------------------------------------------------------

    def _attaching(self, lease: int, ttl: int = 0, process: bytes = b"") -> tuple[Any, ...]:
        self.take_operation = self._jobs.selector.take(lease, ttl, self._jobs.max_attempts, process)
        return self.take_operation

    async def _take(self, waiter: Waiter, waits: bool) -> bool:
        while not self._jobs.seems_empty or await self._has_job(waiter, waits):
            while self.quarantine is not None and not self.quarantine.mark_busy():
                waiter.time_left()  # raises after `stop` or `close`
                await sleep(POLL_S)
            if self._accept(await self._request(waiter)):
                self._jobs.selector.note_started(self._name)
                return self.lease.is_alive
            if waiter.is_behind and not waits:
                break
        return False

    def _accept(self, applied: Applied) -> bool:
        """Process the result of a take, and return whether it has got a job."""
        jobs = self._jobs
        job = decode_job(applied.value) if applied.value else _NO_JOB
        if applied.value:
            self._name, job = jobs.selector.locate(job)
        if applied.is_done:
            self.job = job
            jobs.seems_empty = not job.has_more
            if self._through_outages:
                self.lease.trusts_clock = self.is_invalid()
            return True
        if applied.value:
            self._log_set_aside(job)
        elif not (applied.revision or self.lease.is_expired()):  # with a revision, the queue may have another job
            jobs.seems_empty = True
            if self.waiter is not None:
                self.waiter.is_behind = True
        self._start_over()
        return False

    async def _has_job(self, waiter: Waiter, waits: bool) -> bool:
        """Ask the leader whether there may be a job to take. With `waits`, wait until there may be one."""
        if not waits:
            return bool((await waiter.ask(self._jobs.selector.wait_request())).revision)
        if self.quarantine is not None:
            self.quarantine.mark_idle()
        await waiter.wait_at_leader(self._jobs.selector.wait_request(), self.lease)
        return True

    def _log_set_aside(self, job: TakenJob, reason: str | None = None) -> None:
        text = "raftkv: job %s of the queue %s is set aside " + (
            "after %d attempts" if reason is None else "for the reason %.1000r"
        )
        cause = job.attempts if reason is None else reason
        LOG.warning(text, repr(job.id)[2:-1], quoted(self._name), cause, extra=log_fields(self._name, job))

    def take_call(self) -> StoreCall:
        """Return a take for the caller to send. Its outcome goes to `hold_or_close`."""
        self._own_queue.append(self)
        return self.store.new_call(*self._register(), None, self.lease.must_not_attach_keys)

    async def hold_or_close(self, outcome: Applied | Error, report_loss: ReportLoss) -> None:
        with suppress(Error):  # if the error persists, a later take waits for the cluster or raises the error
            if isinstance(outcome, NotApplied):
                self._refused(outcome)
            elif isinstance(outcome, Applied) and self._accept(await self._responded(outcome)) and self.lease.is_alive:
                self.store.outage.end()
                self.hand_over(None, report_loss)
                return self.mark_unstarted()
        return self.close()

    # ---- holding -----------------------------------------------------------------------------------------------------

    def conditions(self) -> list[rpc.Compare]:
        """Return the comparisons that fence a transaction. They include the key's lease: after a restore, another
        worker may create the same key at the same revision.
        """
        return [*super().conditions(), rpc.Compare(key=self.key, target=rpc.Compare.LEASE, lease=self.lease.id)]

    async def pause_for_space(self, seconds: float) -> bool:
        """Pause a guarded write for this time, or until the ticket is lost. Returns False if `stop` is set."""
        until = monotonic() + seconds
        while (left := until - monotonic()) > 0 and not self.is_invalid():
            if self.stop is not None and self.stop.is_set():
                self.has_stopped_write = True
                return False
            await sleep(min(left, POLL_S))
        self._renewer.check_open()
        return True

    def mark_unstarted(self) -> None:
        """From now on, `close` returns the held job without counting the attempt."""
        self.hold.handle(Event.PUT_OFF)

    def mark_started(self, before_return: Undo | None = None) -> None:
        """From now on, `close` returns the job and counts the attempt. Before that, it runs `before_return`."""
        self._jobs.selector.note_started(self._name)
        self._before_return = before_return
        self.hold.handle(Event.START)

    def mark_finished(self, result: object = None) -> None:
        """From now on, `close` acknowledges the job, unless it is lost already. `result` is the handler's value."""
        has_result = result is not None and self._outcome is not None
        if has_result:  # a placeholder, so that the job counts as finished even if encoding is slow or interrupted
            self._outcome = NOT_ENCODED
        # Read the cluster's identity before `is_alive`: after a restore, the leases are marked as lost before the
        # identity changes.
        self.hold.finish(self.store.cluster.search.identity, self.lease.is_alive)
        if has_result:
            self._outcome = outcome_of(self._jobs.codec, result)

    def begin_transaction(self) -> None:
        """Call this before a transaction that may acknowledge the job, and `end_transaction` after it."""
        self.hold.handle(Event.BEGIN_TRANSACTION)

    def end_transaction(self, has_acked: bool | None) -> None:
        """Record whether the transaction has acknowledged the job, which closes the ticket; None: unknown."""
        if has_acked:
            self.hold.handle(Event.CONFIRMED)
            self.close()
        else:
            self.hold.handle(Event.OUTCOME_UNKNOWN if has_acked is None else Event.NOT_ACKED)

    # ---- settling ----------------------------------------------------------------------------------------------------

    def _ack(self) -> Ack:
        if self._outcome is None:
            return ops.AckJob(self._name, self.lease.id, self.hold.revision, self.job.id)
        return ops.FinishJob(self._name, self._outcome, self.lease.id, self.hold.revision, self._jobs.keep, self.job.id)

    def _is_ack_void(self) -> bool:
        return not self.hold.may_send_ack(self.store.cluster.search.identity)

    def ack_call(self) -> StoreCall:
        """Return the first attempt of the acknowledgement, for the caller to send. Its outcome goes to `ack`."""
        self.hold.ack(self.store.cluster.search.identity, self.lease.is_alive)
        return self.store.new_call(*encode_arguments(self._ack()), None, self._is_ack_void)

    async def ack(self, outcome: bool | Error | None = None) -> None:
        """Acknowledge the job. `outcome` is that of `ack_call`, if there was one. If this is cancelled, the caller's
        `close` does the cleanup of the state ACKING or ACKING_FINISHED (hold.py)."""
        command = self.hold.ack(self.store.cluster.search.identity, self.lease.is_alive)
        if command is Command.RAISE_IN_DOUBT:
            raise OutcomeUnknown(ACK_IN_DOUBT, "ABORTED")
        backoff = doubt = None
        while command is Command.SEND:
            is_alone = outcome is None
            try:
                if isinstance(outcome, Error):
                    raise outcome
                if is_alone and not self._is_ack_void():
                    outcome = await self.store.apply(*encode_arguments(self._ack()), None, self._is_ack_void)
                if outcome or (doubt and await self._was_acknowledged()):
                    self.hold.handle(Event.CONFIRMED)
                    return
                break
            except Error as error:
                outcome = None
                doubt = error if isinstance(error, OutcomeUnknown) else doubt
                # Another write in the same request may have caused the error, so retry the acknowledgement alone.
                if not (is_alone or has_timed_out(error)) or await self.pause_if_refused(error):
                    continue
                if (plainer := after_refusal(self._ack(), error)) is not None:
                    self._outcome = plainer.outcome if isinstance(plainer, ops.FinishJob) else None
                    continue
                if not self.store.outage.is_transient(error):
                    raise doubt or error from None
                if self.lease.trusts_clock:
                    self.hold.handle(Event.ACK_TIMED_OUT)
                    raise partly_done(error, _ACK_GOES_ON) from None
                if not self._is_ack_void():  # otherwise the next iteration reports the loss
                    await self.store.outage.pause(error, backoff := backoff or Backoff())
        self.hold.handle(Event.REJECTED)
        if doubt:
            self.lease.lose()
            raise doubt
        self.raise_lost()

    async def _was_acknowledged(self) -> bool:
        """Whether an attempt with an unknown outcome has succeeded: the job is gone, but its lease is still alive."""
        request = rpc.RangeRequest(key=self._name + JOBS + self.job.id, keys_only=True)
        if self.is_invalid() or any(kv.create_revision < self.revision for kv in (await self.store.range(request)).kvs):
            return False
        return await self.store.keep_alive(self.lease.id) > 0 and not self.is_invalid()

    async def release(self, delay: int | None = None, counts: bool = True, reason: str | None = None) -> None:
        """Return the job to the queue. It is set aside instead after its last attempt, or if there is a `reason`."""
        sets_aside = reason is not None or (counts and 0 < self._jobs.max_attempts <= self.job.attempts)
        self._jobs.seems_empty = False
        operation = ops.ReturnJob(self._name, self.lease.id, self.revision, delay or 0, counts, sets_aside, self.job.id)
        command = self.hold.release(operation, self.lease.is_alive)
        is_costly = (sets_aside or not counts) and len(self.job.value) >= _LARGE_JOB_BYTES
        if await (self._leave_in_turn if is_costly else self._leave)(command) and sets_aside:
            self.is_set_aside = True
            self._log_set_aside(self.job, reason)

    async def _leave_in_turn(self, command: Command) -> bool:
        """Like `_leave`, but after the client's previous return of a large job has ended. Each member copies the job,
        so hundreds of these operations in one entry would stop all writes for seconds."""
        store = self.store
        done = Signal()
        previous, store.last_return = store.last_return, done
        try:
            if previous is not None and not previous.is_set():
                await previous.wait(self._renewer.release_timeout(min(store.timeout, self.lease.remaining / 2)))
            return await self._leave(command)
        finally:
            done.set()

    async def pause_if_refused(self, error: Error) -> bool:
        """Return True, after a pause, if the write that has failed should be repeated (`on_refusal`)."""
        if self.on_refusal is None or StatusCode[error.code] not in REFUSALS or self.is_invalid():
            return False
        # Retry while the lease has time left, or for one ttl after the first refusal. A limit is needed, since a client
        # that can't log in never learns that its lease has ended. `remaining` alone would not do, since it
        # underestimates the lease's time after an outage.
        self._first_refused_at = min(self._first_refused_at, now())
        may_last = self.lease.remaining or now() < self._first_refused_at + self.lease.ttl
        if not (may_last and self.on_refusal(error)):
            return False
        await sleep(_REFUSED_S)
        return True

    def _undo(self, command: Command) -> Undo | None:
        match command:
            case Command.RETURN_UNTRIED:
                selector = self._jobs.selector if self.job is _NO_JOB else NamedQueues([self._name])
                return partial(_return_untried, self.store, self.lease.id, selector)
            case Command.RETURN_TRIED:  # revoking the lease returns the job
                return self._before_return
            case Command.REPEAT_ACK:
                return partial(_ack_after_close, self.store, self._ack(), self.hold)
        return super()._undo(command)


async def _return_untried(store: RemoteStore, lease: int, selector: QueueSelector) -> None:
    """Return any job of these queues that the lease holds. Merely revoking the lease would use up one of the job's
    attempts.
    """
    # Send them together, since `close` has no time for a round trip for each queue.
    await store.gather(store.apply(*encode_arguments(operation)) for operation in selector.returns(lease))


async def _ack_after_close(store: RemoteStore, ack: Ack, hold: Hold) -> None:
    try:
        await store.apply(*encode_arguments(ack), None, lambda: not hold.may_send_ack(store.cluster.search.identity))
    except Error as error:
        if (plainer := after_refusal(ack, error)) is None:
            raise
        await _ack_after_close(store, plainer, hold)


async def ack_and_take(
    store: RemoteStore, finished: Sequence[JobTicket], new: Sequence[tuple[JobTicket, ReportLoss]]
) -> list[Error | None]:
    """Acknowledge the `finished` jobs, and take a free job for each `new` ticket, in one request. The store must know
    its `min_ttl`. Returns the error or None for each finished job.

    Afterwards each new ticket is either held but not started, or closed. After an exception, the caller closes all.
    """
    outcomes: list[Any] = [None] * len(finished)
    if new or len(finished) > 1:  # else there is nothing to send together
        calls = [ticket.ack_call() for ticket in finished] + [ticket.take_call() for ticket, _ in new]
        outcomes = await (store.finish_pair(*calls) if len(calls) == 2 else store.finish_all(calls))
    for (ticket, report_loss), outcome in zip(new, outcomes[len(finished) :], strict=True):
        await ticket.hold_or_close(outcome, report_loss)
    errors: list[Error | None] = []
    for ticket, outcome in zip(finished, outcomes, strict=False):
        try:
            await closing(ticket, ticket.ack(outcome))
            errors.append(None)
        except Error as error:
            errors.append(error)
    return errors
