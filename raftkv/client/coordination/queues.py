"""Work queues (`client.queue`): a job stays in the queue until a worker acknowledges it.

The state machine picks the job (state/coordination/queues.py), and a worker holds it like a lock (holding.py). Idle
workers wait at the leader (server/waits.py). protocol/queue_keys.py describes the keys.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Generic, TypeVar, cast
from uuid import uuid4

from raftkv.client.arguments import Seconds, as_bytes, as_seconds, check_type, checked_ttl
from raftkv.client.coordination.holding import AsyncHolding, Holding, caller, unless_failed
from raftkv.client.coordination.leases import AsyncLease, LeaseRenewer, OnLost
from raftkv.client.coordination.stop import Stop, unless_stopped
from raftkv.client.coordination.wait_queue import Ticket
from raftkv.client.errors import NOT_DONE, Error, NotHeld, OutcomeUnknown, WrongValue
from raftkv.client.keys.codecs import Choice, Codec, Functions
from raftkv.client.keys.entries import entry_of
from raftkv.client.keys.transactions import (
    Absent,
    Condition,
    Delete,
    Operation,
    Put,
    PutJob,
    Unchanged,
    transaction_request,
)
from raftkv.client.keys.views import AsyncView, View
from raftkv.client.portal import Blocking
from raftkv.client.search import Backoff
from raftkv.protocol.lock_keys import bounds
from raftkv.protocol.operations import Code, encode_numbers
from raftkv.protocol.queue_keys import FAILED, JOBS, TAKEN, TakenJob, decode_job, is_delayed, is_failed_job
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.raft_pb2 import QueuesResponse, WaitRequest

V = TypeVar("V")
_LOG: Final = logging.getLogger(__name__)
_MAX_ID_BYTES: Final = 1024
_CLEARED_AT_ONCE: Final = 200
_NO_JOB: Final = TakenJob(b"", b"", 0, False)
_NUMBERS: Final = itertools.count(1 << 44)
"""The ids that a process draws ascend, since the jobs of one transaction are taken in the order of their ids."""


@dataclass(frozen=True)
class QueueStats:
    """How many jobs of a queue are in each state."""

    waiting: int = 0
    running: int = 0
    delayed: int = 0
    failed: int = 0
    oldest_age: float = 0.0
    """The seconds since the oldest waiting job was put, without the time in which the cluster had no leader."""


def stats_of(queue: QueuesResponse.Queue) -> QueueStats:
    return QueueStats(queue.waiting, queue.running, queue.delayed, queue.failed, queue.oldest_age_ms / 1000)


def _checked_delay(delay: Seconds) -> int | None:
    return checked_ttl(delay, "delay") if as_seconds("delay", delay) else None


def _check_parts(what: str, text: bytes, *reserved: bytes) -> None:
    if b"." in text and (found := {*reserved} & {*text.split(b"/")}):
        raise WrongValue(f"the part {min(found).decode()} of {what} is reserved for the keys of queues; {NOT_DONE}")


def _id_bytes(id: str) -> bytes:
    """Another program may have chosen an id that is not UTF-8, for which `Job.id` and `failed` have surrogates."""
    return id.encode(errors="surrogateescape") if isinstance(id, str) else as_bytes("id", id)


def _checked_id(id: str | None) -> str:
    if id is None:
        return f"{next(_NUMBERS):x}{uuid4().hex[12:]}"
    check_type("id", id, str)
    if not 0 < len(data := as_bytes("id", id)) <= _MAX_ID_BYTES:
        raise WrongValue(f"the id of a job must have 1 to {_MAX_ID_BYTES} bytes, not {len(data)}; {NOT_DONE}")
    _check_parts("an id", data, b".jobs", b".taken", b".failed")
    return id


class _Jobs(Generic[V]):
    """What the objects of one queue share."""

    def __init__(self, renewer: LeaseRenewer, name: bytes, codec: Choice, ttl: int, max_attempts: int | None) -> None:
        _check_parts("a name", name, b".jobs", b".taken")
        self.renewer, self.name, self.ttl, self.max_attempts = renewer, name, ttl, max_attempts or 0
        self.codec = Codec[V](codec)
        self.seems_empty = False
        """Then a worker asks the leader before it tries to take a job, so that an idle one adds nothing to the log."""

    @property
    def tolerant_codec(self) -> Functions[Any]:
        """Gives the bytes of a job that can't be decoded, which may be why it has failed."""

        def decode(data: bytes) -> V | bytes:
            with suppress(WrongValue):
                return self.codec.decode(b"", data)
            return data

        return self.codec.encode, decode

    def log_set_aside(self, job: TakenJob) -> None:
        text = "raftkv: job %s of the queue %r is set aside after %d attempts"
        _LOG.warning(text, repr(job.id)[2:-1], self.name, job.attempts)


class _JobTicket(Ticket):
    """A worker's hold on a job."""

    def __init__(self, jobs: _Jobs[Any]) -> None:
        super().__init__(jobs.renewer, jobs.name, AsyncLease(jobs.renewer, jobs.ttl))
        self.job = _NO_JOB
        self._jobs = jobs
        self._was_done = self.is_finished = False
        self._is_taking = False
        """An operation that takes a job has no response yet."""
        self.delay: int | None = None
        """For how many seconds after its release no worker gets the job."""
        self.counts = True
        """Whether its release uses up an attempt."""

    async def reach_front(self, waits: bool = True) -> bool:
        """Take the oldest free job. Returns False if the lease ends first, or, without `waits`, if there is none."""
        jobs = self._jobs
        while True:
            if jobs.seems_empty and waits:
                while not await self._wait(0):
                    pass
            elif jobs.seems_empty and not (await self._store.ask(WaitRequest(name=jobs.name))).revision:
                return False
            self.lease = self._renewer.reuse(jobs.ttl)
            self._is_taking = True
            try:
                applied = await self._attach(Code.TAKE_JOB, b"", jobs.max_attempts)
            finally:
                self._is_taking = False
            job = decode_job(applied.value) if applied.value else _NO_JOB
            if applied.is_done:
                self.job, self.key, self.revision = job, jobs.name + TAKEN + job.id, applied.revision
                self.has_key, jobs.seems_empty = True, not job.has_more
                return self.lease.is_alive
            was_lost, unused, self.lease = self.lease.lost.is_set(), self.lease, AsyncLease(self._renewer, jobs.ttl)
            self._renewer.keep_idle(unused)
            if applied.value:
                jobs.log_set_aside(job)
            elif not (was_lost or applied.revision):
                jobs.seems_empty = True
                self.is_behind.set()
                if not waits:
                    return False

    def is_sent(self) -> bool:
        """As `AsyncHolding.is_sent`."""
        return self._is_taking and self._call is not None and not self._call.withdraw()

    def _conditions(self) -> list[rpc.Compare]:
        """After a restore, another worker may have created the same key at the same revision."""
        return [self.compare(), rpc.Compare(key=self.key, target=rpc.Compare.LEASE, lease=self.lease.id)]

    async def finish(self) -> None:
        """Delete the job. Raises NotHeld if another worker may have it."""
        self.unguard()
        self._was_done = True
        backoff, may_be_done = None, False
        while not self.is_finished:
            try:
                await self.apply(Code.ACK_JOB, tail=self.job.id)
                self.is_finished = True
            except NotHeld:
                if not may_be_done:
                    raise
                self.is_finished = True
            except Error as error:
                if self.lease.trusts_clock:
                    raise
                may_be_done |= isinstance(error, OutcomeUnknown)
                await self._store.outage.pause(error, backoff := backoff or Backoff())

    async def undo(self) -> None:
        if not self._was_done:
            await self._store.apply(Code.RETURN_JOB, self._name, b"", encode_numbers(self.lease.id, 0, 0, 0, 0))

    async def leave(self) -> bool:
        if self.is_finished:
            self._renewer.keep_idle(self.lease)
            return True
        return await self._renewer.free(self.lease, self._give_up)

    async def _give_up(self, deadline: float | None) -> None:
        sets_aside = self.counts and 0 < self._jobs.max_attempts <= self.job.attempts
        await self.apply(Code.RETURN_JOB, self.delay or 0, self.counts, sets_aside, tail=self.job.id, deadline=deadline)
        if sets_aside:
            self._jobs.log_set_aside(self.job)


class AsyncJob(AsyncHolding, Generic[V]):
    """`Job` for the tasks of an event loop."""

    def __init__(self, jobs: _Jobs[V], on_lost: OnLost | None, through_outages: bool = False) -> None:
        super().__init__(jobs.renewer, jobs.name, self._new_attempt, on_lost)
        self._jobs, self._through_outages = jobs, through_outages
        self._attempt: _JobTicket | None = None
        self._job = _NO_JOB
        self._value: list[V] = []
        """The value, once it has been decoded."""
        self._is_settled = False
        """The program has called `ack` or `release`."""

    async def __aenter__(self) -> AsyncJob[V]:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if not self._is_settled:
            with unless_failed(kind):
                await (self.release() if kind else self.ack())

    @property
    def value(self) -> V:
        """The value that was put into the queue. It is decoded only now, so a bad job can still be acknowledged."""
        self._value = self._value or [self._jobs.codec.decode(self._name + JOBS + self._job.id, self._job.value)]
        return self._value[0]

    @property
    def attempts(self) -> int:
        """How often a worker has taken the job, including this time."""
        return self._job.attempts

    @property
    def id(self) -> str:
        """The id that `put` has returned."""
        return self._job.id.decode(errors="surrogateescape")

    async def ack(self) -> None:
        """Remove the job from the queue. Raises NotHeld if it was lost: then it is done again."""
        self._is_settled = True
        ticket = cast(_JobTicket, self.holder())
        try:
            await ticket.finish()
        except BaseException:
            self.give_back()
            raise
        with suppress(NotHeld):  # the job is done, even if its lease has ended since
            await self.release()

    async def release(self, delay: Seconds = 0, *, count_attempt: bool = True) -> None:
        """Return the job to its position in the queue. No worker gets it for `delay` seconds. If this was the last of
        the queue's `max_attempts`, the job is set aside instead. A worker that has not tried the job, for example
        because it shuts down, passes `count_attempt=False`."""
        seconds = _checked_delay(delay)
        self._is_settled = True
        ticket = cast(_JobTicket, self.holder())
        ticket.delay, ticket.counts = seconds, count_attempt
        self._jobs.seems_empty &= ticket.is_finished
        await super().release()

    def _describe(self) -> str:
        return f"id {self._job.id.decode(errors='replace')}, attempt {self.attempts}, {super()._describe()}"

    def _new_attempt(self, _: bytes) -> Ticket:
        self._attempt = _JobTicket(self._jobs)
        return self._attempt

    def is_sent(self) -> bool:
        return self._attempt is not None and self._attempt.is_sent()

    def _hold(self, ticket: Ticket, owner: object) -> None:
        self._job = cast(_JobTicket, ticket).job
        ticket.lease.trusts_clock = not self._through_outages
        super()._hold(ticket, owner)


class Job(Holding[AsyncJob[V]]):
    """A job that this worker holds. It has `lost`, `token`, `set` and `delete` like a lock.

        with queue.take() as job:
            handle(job.value)

    The end of the block acknowledges the job. An exception returns it to the queue.
    """

    def __enter__(self) -> Job[V]:
        return self

    # Generated from AsyncJob by scripts/generate_blocking.py, up to the end of the class:
    # value, attempts, id, ack, release

    @property
    def value(self) -> V:
        """The value that was put into the queue. It is decoded only now, so a bad job can still be acknowledged."""
        return self._twin.value

    @property
    def attempts(self) -> int:
        """How often a worker has taken the job, including this time."""
        return self._twin.attempts

    @property
    def id(self) -> str:
        """The id that `put` has returned."""
        return self._twin.id

    def ack(self) -> None:
        """Remove the job from the queue. Raises NotHeld if it was lost: then it is done again."""
        self._portal.run(self._twin.ack())

    def release(self, delay: Seconds = 0, *, count_attempt: bool = True) -> None:
        """Return the job to its position in the queue. No worker gets it for `delay` seconds. If this was the last of
        the queue's `max_attempts`, the job is set aside instead. A worker that has not tried the job, for example
        because it shuts down, passes `count_attempt=False`."""
        self._portal.run(self._twin.release(delay, count_attempt=count_attempt))


class AsyncQueue(Generic[V]):
    """`Queue` for the tasks of an event loop."""

    def __init__(self, renewer: LeaseRenewer, name: bytes, codec: Choice, ttl: int, max_attempts: int | None) -> None:
        self._store = renewer.store
        self._jobs = _Jobs[V](renewer, name, codec, ttl, max_attempts)

    def __repr__(self) -> str:
        return f"<AsyncQueue {self._jobs.name!r}>"

    async def put(self, value: V, delay: Seconds = 0, *, id: str | None = None) -> str:
        """As `Queue.put`."""
        return await self._put(self.putting(value, delay, id=id))

    def putting(self, value: V, delay: Seconds = 0, *, id: str | None = None) -> PutJob:
        """As `Queue.putting`."""
        return PutJob(self._jobs.name, _checked_id(id), self._jobs.codec.encode(value), _checked_delay(delay))

    async def take(
        self,
        timeout: Seconds | None = None,
        on_lost: OnLost | None = None,
        *,
        stop: Stop | None = None,
        through_outages: bool = False,
    ) -> AsyncJob[V] | None:
        """As `Queue.take`."""
        job = AsyncJob(self._jobs, on_lost, through_outages)
        try:
            taking = partial(job.take, caller(), True, timeout)
            return job if await unless_stopped(taking, stop, job.is_sent) else None
        except asyncio.CancelledError:
            job.give_back()  # it may have been taken in the same moment
            raise

    async def count(self) -> int:
        """The number of jobs that are neither acknowledged nor set aside."""
        start, end = bounds(self._jobs.name + JOBS[:-1])
        return (await self._store.range(rpc.RangeRequest(key=start, range_end=end, count_only=True))).count

    async def stats(self) -> QueueStats:
        """How many jobs wait, run, are delayed and have failed, and for how long the oldest has waited."""
        return next(map(stats_of, await self._store.queues(self._jobs.name)), QueueStats())

    async def cancel(self, id: str) -> bool:
        """Remove a job that waits or is delayed. Returns False if there is none with this id, or a worker holds it."""
        name, deadline = _id_bytes(id), time.monotonic() + self._store.timeout
        keys = self._jobs.name + JOBS + name, self._jobs.name + TAKEN + name
        while True:
            reads = [self._store.range(rpc.RangeRequest(key=key, keys_only=True), deadline) for key in keys]
            job, taken = [response.kvs for response in await asyncio.gather(*reads)]
            if not job or (taken and not is_delayed(job[0].version, taken[0].version)):
                return False
            when = [Unchanged(entry_of(job[0])), Unchanged(entry_of(taken[0])) if taken else Absent(keys[1])]
            request, _ = transaction_request(cast(list[Condition], when), [*map(Delete, keys)], ())
            if (await self._store.transact(request, deadline)).succeeded:
                return True

    async def clear(self) -> int:
        """Cancel all jobs that wait or are delayed, and return their number. This is not atomic."""
        return await self._remove_all(JOBS, lambda id: self.cancel(cast(str, id)))

    async def _remove_all(self, part: bytes, remove: Callable[[bytes], Awaitable[bool]]) -> int:
        """Call `remove` with each id under JOBS or FAILED, and count its successes."""
        start, end = bounds(self._jobs.name + part[:-1])
        request, count = rpc.RangeRequest(key=start, range_end=end, keys_only=True, limit=_CLEARED_AT_ONCE), 0
        while jobs := (await self._store.range(request)).kvs:
            count += sum(await asyncio.gather(*[remove(job.key[len(start) :]) for job in jobs]))
            request.key = jobs[-1].key + b"\0"
        return count

    @property
    def failed(self) -> AsyncView[V]:
        """As `Queue.failed`."""
        name = self._jobs.name
        return AsyncView(self._store.client, name + FAILED, self._jobs.tolerant_codec, partial(is_failed_job, name))

    async def retry(self, id: str) -> bool:
        """Put a job of `failed` back at the end of the queue, with all its attempts. Returns False if there is none
        with this id, or if the id has been put again and that job is still in the queue."""
        name, deadline = _id_bytes(id), time.monotonic() + self._store.timeout
        if not is_failed_job(self._jobs.name, failed := self._jobs.name + FAILED + name):
            return False
        key, self._jobs.seems_empty = self._jobs.name + JOBS + name, False
        for job in (await self._store.range(rpc.RangeRequest(key=failed))).kvs:
            move: list[Operation] = [Put(key, job.value), Delete(job.key)]
            request, _ = transaction_request([Unchanged(entry_of(job)), Absent(key)], move, ())
            return (await self._store.transact(request, deadline)).succeeded
        return False

    async def _put(self, job: PutJob) -> str:
        await self._store.apply(Code.PUT_JOB, job.name, job.value, encode_numbers(job.delay or 0) + job.id.encode())
        self._jobs.seems_empty &= job.delay is not None
        return job.id

    async def _undo(self, job: AsyncJob[V] | None) -> None:
        if job is not None:
            job.give_back()


class _FailedJobs(View[V]):
    def __init__(self, queue: Queue[V]) -> None:
        self._portal, self._queue, jobs = queue._portal, queue._twin, queue._twin._jobs
        is_own = partial(is_failed_job, jobs.name)
        super().__init__(self._queue._store.client, jobs.name + FAILED, jobs.tolerant_codec, is_own)

    def clear(self) -> None:
        """Discard all failed jobs. This is not atomic, since the prefix may cover the keys of other queues."""
        self._portal.run(self._queue._remove_all(FAILED, self._discard))

    async def _discard(self, id: bytes) -> bool:
        key = self._prefix.prefix + id
        request, _ = transaction_request((), [Delete(key)], ())  # `delete` takes only short keys
        return self._prefix.covers(key) and (await self._queue._store.transact(request)).succeeded


class Queue(Blocking[AsyncQueue[V]]):
    """Jobs for any number of workers, the oldest first. No job is lost, but one may be done more than once."""

    def put(self, value: V, delay: Seconds = 0, *, id: str | None = None) -> str:
        """Add a job at the end, and return its id. No worker gets it for `delay` seconds. If the queue has a job with
        this `id`, which waits, is delayed or runs, nothing is changed."""
        job = self.putting(value, delay, id=id)  # here, since a codec must not block the event loop
        return self._portal.run(self._twin._put(job))

    def putting(self, value: V, delay: Seconds = 0, *, id: str | None = None) -> PutJob:
        """Return `put` as an operation for a transaction. Its attribute `id` is the job's.

        client.transaction(when=Absent("orders/7"), then=[Put("orders/7", "new"), mails.putting({"order": 7})])
        """
        return self._twin.putting(value, delay, id=id)

    @property
    def failed(self) -> View[V]:
        """The jobs that were set aside after `max_attempts`: id -> value, or its bytes if they can't be decoded.
        Deleting an item discards the job."""
        return _FailedJobs(self)

    def take(
        self,
        timeout: Seconds | None = None,
        on_lost: OnLost | None = None,
        *,
        stop: Stop | None = None,
        through_outages: bool = False,
    ) -> Job[V] | None:
        """Wait for the oldest job that no worker holds, and hold it. Returns None if there is none within `timeout`
        seconds, or before the event `stop` is set. Without a timeout, it waits through outages too. `on_lost` is called
        if the job's lease ends while this worker holds it.

        With `through_outages`, the job is lost only when the cluster says so, and `ack` waits for the cluster. So it
        outlasts an outage of any length, but a worker that is cut off does not learn that another one has the job."""
        taking = self._twin.take(timeout, on_lost, stop=stop, through_outages=through_outages)
        job = self._portal.run(taking, undo=self._twin._undo)
        return None if job is None else Job(self._portal, job)

    # Generated from AsyncQueue by scripts/generate_blocking.py, up to the end of the class:
    # count, stats, cancel, clear, retry

    def count(self) -> int:
        """The number of jobs that are neither acknowledged nor set aside."""
        return self._portal.run(self._twin.count())

    def stats(self) -> QueueStats:
        """How many jobs wait, run, are delayed and have failed, and for how long the oldest has waited."""
        return self._portal.run(self._twin.stats())

    def cancel(self, id: str) -> bool:
        """Remove a job that waits or is delayed. Returns False if there is none with this id, or a worker holds it."""
        return self._portal.run(self._twin.cancel(id))

    def clear(self) -> int:
        """Cancel all jobs that wait or are delayed, and return their number. This is not atomic."""
        return self._portal.run(self._twin.clear())

    def retry(self, id: str) -> bool:
        """Put a job of `failed` back at the end of the queue, with all its attempts. Returns False if there is none
        with this id, or if the id has been put again and that job is still in the queue."""
        return self._portal.run(self._twin.retry(id))
