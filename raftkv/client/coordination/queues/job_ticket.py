"""A worker's hold on one job: takes it, and acknowledges or returns it (holds/tickets.py)."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol

from raftkv.client.coordination.holds.holding import closing
from raftkv.client.coordination.holds.leases import LeaseRenewer, Undo
from raftkv.client.coordination.holds.tickets import POLL_S, ReportLoss, Ticket, WaitQueue
from raftkv.client.coordination.queues.isolation import Isolation
from raftkv.client.coordination.queues.job_log import LOG, log_fields
from raftkv.client.discovery.search import Backoff
from raftkv.client.errors import Error, NotApplied, OutcomeUnknown
from raftkv.client.pipeline.calls import CALL, Applied
from raftkv.client.runtime.tasks import Signal, sleep
from raftkv.client.store import RemoteStore, StoreCall
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.key_ranges import quoted
from raftkv.common.protocol.operations import encode_arguments
from raftkv.common.protocol.queue_keys import JOBS, TAKEN, TakenJob, decode_job
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.raft_pb2 import WaitRequest

_LARGE_JOB_BYTES: Final = 64 << 10
_NO_JOB: Final = TakenJob(b"", b"", 0, False)
_ACK_GOES_ON: Final = "the client repeats the acknowledgement in the background, until it is closed"


class JobSource(Protocol):
    """The queues from which a ticket takes its job (`Jobs` in jobs.py)."""

    renewer: LeaseRenewer
    name: bytes
    names: list[bytes]
    ttl: int
    max_attempts: int
    turns: Iterator[int]
    seems_empty: bool


class JobTicket(Ticket):
    """A worker's hold on a job."""

    job = _NO_JOB
    is_set_aside = False
    """The cluster has confirmed that `release` has moved the job to the failed jobs."""
    _doubts = 0
    isolation: Isolation | None = None
    """That of the `work` loop to which the ticket belongs."""
    _finished_in: object = None
    """The cluster's identity if the job was finished while it was held."""

    def __init__(self, jobs: JobSource, queue: WaitQueue, through_outages: bool) -> None:
        super().__init__(jobs.renewer, queue, jobs.name, jobs.ttl, JOBS)
        self._jobs = jobs
        self._through_outages = through_outages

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

    def held_bytes(self, prefix: bytes) -> int:
        return len(self.job.value) if (self._name + JOBS + self.job.id).startswith(prefix) else 0

    def _attaching(self, lease: int, ttl: int = 0, process: bytes = b"") -> tuple[Any, ...]:
        jobs = self._jobs
        self._undo = partial(_return_untried, self.store, lease, jobs.names)
        if len(jobs.names) > 1:
            return ops.TakeAnyJob(jobs.name, lease, ttl, jobs.max_attempts, next(jobs.turns), process)
        return ops.TakeJob(jobs.name, lease, ttl, jobs.max_attempts, process)

    async def _take(self, waits: bool) -> bool:
        while not self._jobs.seems_empty or await self._has_job(waits):
            while self.isolation is not None and not self.isolation.mark_busy():
                self._time_left()  # raises after `stop` or `close`
                await sleep(POLL_S)
            if self._accept(await self._attach()):
                return self.lease.is_alive
            if self._is_behind and not waits:
                break
        return False

    def _accept(self, applied: Applied) -> bool:
        """Process the result of a take, and return whether it has got a job. If the queue is empty, this sets
        `_is_behind`."""
        jobs = self._jobs
        job = decode_job(applied.value) if applied.value else _NO_JOB
        if len(jobs.names) > 1 and applied.value:
            self._name, _, id = job.id.partition(JOBS)
            job = job._replace(id=id)
        if applied.is_done:
            self.job = job
            self.revision = applied.revision
            jobs.seems_empty = not job.has_more
            if self._through_outages:
                self.lease.trusts_clock = self.is_void()
            return True
        if applied.value:
            self._log_set_aside(job)
        elif not (applied.revision or self.lease.has_run_out()):  # with a revision, the queue may have another job
            jobs.seems_empty = self._is_behind = True
        self._replace_lease()
        return False

    async def _has_job(self, waits: bool) -> bool:
        """Ask the leader whether there may be a job to take. With `waits`, wait until there may be one."""
        if not waits:
            return bool((await self._ask(WaitRequest(name=self._jobs.name))).revision)
        if self.isolation is not None:
            self.isolation.mark_idle()
        await self._wait_at_leader(WaitRequest(name=self._jobs.name))
        return True

    def _log_set_aside(self, job: TakenJob, reason: str | None = None) -> None:
        text = "raftkv: job %s of the queue %s is set aside " + (
            "after %d attempts" if reason is None else "for the reason %.1000r"
        )
        cause = job.attempts if reason is None else reason
        LOG.warning(text, repr(job.id)[2:-1], quoted(self._name), cause, extra=log_fields(self._name, job))

    def is_sent(self) -> bool:
        """Whether a request to take a job has been sent. If the request is still unsent, this withdraws it. Once it is
        sent, the caller should await the response: giving up would take a job, only to return it."""
        return self._call is not None and self._call.code != CALL and not self._call.withdraw()

    def conditions(self) -> list[rpc.Compare]:
        """Compare the key's lease too: after a restore, another worker may create the same key at the same revision."""
        return [*super().conditions(), rpc.Compare(key=self.key, target=rpc.Compare.LEASE, lease=self.lease.id)]

    def mark_unstarted(self) -> None:
        """From now on, `close` returns the held job without counting the attempt."""
        self._close_with(partial(_return_untried, self.store, self.lease.id, [self._name]))

    def mark_started(self) -> None:
        """From now on, `close` returns the job and counts the attempt."""
        self._close_with(None)

    def mark_finished(self) -> None:
        """From now on, `close` acknowledges the job, unless `ack` has done so. This does nothing if the job is lost
        already: a handler that sees `lost` returns with its work undone."""
        self._note_finish()
        if self._finished_in is not None:
            self._close_with(partial(_ack_after_close, self.store, self._ack(), self._finished_in))
            self.lease.has_finished_job = True

    def _note_finish(self) -> None:
        identity = self.store.cluster.search.identity  # first: after a restore, leases are lost before it changes
        if self._finished_in is None and self.lease.is_alive:
            self._finished_in = identity

    def _is_ack_void(self) -> bool:
        """Whether the acknowledgement must not be sent. That of a job that was finished in time may be sent even after
        the lease has run out here: the cluster does not count an outage, and applies it only if it still has the hold.
        But a restored cluster may have the same hold, and lack what the job has written."""
        identity = self._finished_in
        return not self.lease.is_alive and (identity is None or identity is not self.store.cluster.search.identity)

    def _close_with(self, undo: Undo | None) -> None:
        self._undo = undo
        if self.depth:  # closing the client has the same effect as closing the ticket
            self.lease.reserve(self.lease.id, undo)

    def _ack(self) -> ops.AckJob:
        return ops.AckJob(self._name, self.lease.id, self.revision, self.job.id)

    async def ack(self, outcome: bool | Error | None = None) -> None:
        """Acknowledge the job. `outcome` is that of a first attempt, if `ack_and_take` has made one."""
        self.depth = 0
        if not self.lease.has_finished_job:
            self._undo = None
            self._note_finish()
        backoff = doubt = None
        while self._has_key:
            is_alone = outcome is None
            try:
                if isinstance(outcome, Error):
                    raise outcome
                if is_alone and not self._is_ack_void():
                    outcome = await self.store.apply(*encode_arguments(self._ack()), None, self._is_ack_void)
                self._undo = None
                if not (outcome or (doubt and await self._was_acknowledged())):
                    self.raise_lost()
                self._report_loss = None
                self._has_key = False
            except Error as error:
                outcome = None
                doubt = error if isinstance(error, OutcomeUnknown) else doubt
                # Another write in the same request may have caused the error, so retry the acknowledgement alone.
                if not (is_alone or error._has_timed_out) or await self.pause_if_refused(error):
                    continue
                if self._finished_in is None or not self.store.outage.is_transient(error):
                    raise doubt or error from None
                if self.lease.trusts_clock:
                    self.mark_finished()
                    failure = OutcomeUnknown._because(error._reason, _ACK_GOES_ON, error.code)
                    failure._has_timed_out = error._has_timed_out
                    raise failure from None
                if not self._is_ack_void():  # otherwise the next iteration reports the loss
                    await self.store.outage.pause(error, backoff := backoff or Backoff())

    @property
    def is_ack_in_doubt(self) -> bool:
        """Whether a transaction with `acking` may or may not have been applied. The job must then be returned, which
        does nothing if it is gone: an acknowledgement could remove it without its effects."""
        return self._doubts > 0

    def begin_transaction(self) -> None:
        """Call this before a transaction that may acknowledge the job, and `end_transaction` after it."""
        self._doubts += 1  # until proven otherwise, since an interrupt may come anywhere
        self.may_delete_key = True

    def end_transaction(self, has_acked: bool | None) -> None:
        """Record whether the transaction has acknowledged the job, which closes the ticket; None: unknown."""
        if has_acked:
            self.depth = 0
            self._undo = None
            self._report_loss = None
            self._has_key = False
            self.close()
        self._doubts -= has_acked is not None
        self.may_delete_key = False

    async def _was_acknowledged(self) -> bool:
        """Whether an attempt with an unknown outcome has succeeded: the job is gone, though its lease has lasted."""
        request = rpc.RangeRequest(key=self._name + JOBS + self.job.id, keys_only=True)
        if self.is_void() or any(kv.create_revision < self.revision for kv in (await self.store.range(request)).kvs):
            return False
        return await self.store.keep_alive(self.lease.id) > 0 and not self.is_void()

    async def release(self, delay: int | None = None, counts: bool = True, reason: str | None = None) -> None:
        """Return the job to the queue. It is set aside instead after its last attempt, or if there is a `reason`."""
        sets_aside = reason is not None or (counts and 0 < self._jobs.max_attempts <= self.job.attempts)
        self._jobs.seems_empty = False
        operation = ops.ReturnJob(self._name, self.lease.id, self.revision, delay or 0, counts, sets_aside, self.job.id)
        if not counts:
            self.lease.reserve(self.lease.id, partial(self.store.apply, *encode_arguments(operation)))
        is_costly = (sets_aside or not counts) and len(self.job.value) >= _LARGE_JOB_BYTES
        if await (self._leave_in_turn if is_costly else self._leave)(operation) and sets_aside:
            self.is_set_aside = True
            self._log_set_aside(self.job, reason)

    async def _leave_in_turn(self, operation: ops.ReturnJob) -> bool:
        """Like `_leave`, but after the client's previous return of a large job has ended. Each member copies the job,
        so hundreds of these operations in one entry would stop all writes for seconds."""
        store = self.store
        done = Signal()
        self._undo = partial(store.apply, *encode_arguments(operation))
        previous, store.last_return = store.last_return, done
        try:
            if previous is not None and not previous.is_set():
                await previous.wait(self._renewer.release_timeout(min(store.timeout, self.lease.remaining / 2)))
            return await self._leave(operation)
        finally:
            done.set()

    # ---- for `ack_and_take` ------------------------------------------------------------------------------------------

    def _ack_call(self) -> StoreCall:
        self.depth = 0
        return self.store.new_call(*encode_arguments(self._ack()), None, self._is_ack_void)

    def _take_call(self) -> StoreCall:
        self._own_queue.append(self)
        return self.store.new_call(*self._register(), None, self.lease.may_get_no_key)

    async def _hold_or_close(self, outcome: Applied | Error, report_loss: ReportLoss) -> None:
        with suppress(Error):  # if the error persists, a later take waits for the cluster or raises the error
            if isinstance(outcome, NotApplied):
                self._refused(outcome)
            elif isinstance(outcome, Applied) and self._accept(await self._attached(outcome)) and self.lease.is_alive:
                self.store.outage.end()
                self.hold(None, report_loss)
                return self.mark_unstarted()
        return self.close()


async def _return_untried(store: RemoteStore, lease: int, names: list[bytes]) -> None:
    """Return any job of these queues that the lease holds. If the lease simply ended, the job would lose an attempt."""
    # All at once: `close` has no time for one round trip for each queue.
    await store.gather(store.apply(*encode_arguments(ops.ReturnJob(name, lease))) for name in names)


async def _ack_after_close(store: RemoteStore, ack: ops.AckJob, identity: object) -> None:
    """Acknowledge a job in the background, unless a restore has changed the cluster's `identity`."""
    await store.apply(*encode_arguments(ack), None, lambda: store.cluster.search.identity != identity)


async def ack_and_take(
    store: RemoteStore, finished: Sequence[JobTicket], new: Sequence[tuple[JobTicket, ReportLoss]]
) -> list[Error | None]:
    """Acknowledge the `finished` jobs, and take a free job for each `new` ticket, in one request. The store must know
    its `min_ttl`. Returns for each finished job why it could not be acknowledged, or None.

    Afterwards each new ticket is either held but not started, or closed. After an exception, the caller closes all."""
    outcomes: list[Any] = [None] * len(finished)
    if new or len(finished) > 1:  # else there is nothing to send together
        calls = [ticket._ack_call() for ticket in finished] + [ticket._take_call() for ticket, _ in new]
        outcomes = await store.finish_all(calls)
    for (ticket, report_loss), outcome in zip(new, outcomes[len(finished) :], strict=True):
        await ticket._hold_or_close(outcome, report_loss)
    errors: list[Error | None] = []
    for ticket, outcome in zip(finished, outcomes, strict=False):
        try:
            await closing(ticket, ticket.ack(outcome))
            errors.append(None)
        except Error as error:
            errors.append(error)
    return errors
