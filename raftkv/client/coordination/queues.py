"""Work queues (`client.queue`): a job stays in the queue until a worker acknowledges it.

The state machine picks the job (state/coordination/queues.py), and a worker holds it like a lock (tickets.py). Idle
workers wait at the leader (server/waits.py). protocol/queue_keys.py describes the keys.
"""

from __future__ import annotations

import itertools
import logging
import os
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Generic, TypeVar, cast, overload

from raftkv.client.arguments import Seconds, as_bytes, as_seconds, check_type, checked_ttl
from raftkv.client.coordination.holding import AsyncHolding, Holding, closing
from raftkv.client.coordination.leases import KeptLease, LeaseRenewer, OnLost
from raftkv.client.coordination.tickets import Stop, Ticket, checked_stop
from raftkv.client.errors import NOT_DONE, Error, OutcomeUnknown, WrongValue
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
from raftkv.client.pipeline.calls import CALL
from raftkv.client.portal import Blocking
from raftkv.client.search import Backoff
from raftkv.client.store import StoreCall
from raftkv.client.tasks import Signal
from raftkv.protocol import signatures as ops
from raftkv.protocol.lock_keys import bounds
from raftkv.protocol.operations import FOR_PINGS, encode_arguments
from raftkv.protocol.queue_keys import (
    FAILED,
    JOBS,
    MAX_PRIORITY,
    PRIORITY,
    TAKEN,
    TakenJob,
    decode_job,
    is_delayed,
    is_failed_job,
    join_names,
)
from raftkv.protocol.versions import DEADLINES_VERSION
from raftkv.rpc.clock import monotonic
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.raft_pb2 import QueuesResponse, WaitRequest

V = TypeVar("V")
_LOG: Final = logging.getLogger(__name__)
_MAX_ID_BYTES: Final = 1024
_CLEARED_AT_ONCE: Final = 200
_LARGE_JOB_BYTES: Final = 64 << 10
_NO_JOB: Final = TakenJob(b"", b"", 0, False)
_PUT, _, _, _NO_DELAY = encode_arguments(ops.PutJob(b"", b"", 0, b""))
"""Most jobs have no options, so these parts of their operation are encoded only once."""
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
    """The seconds since the oldest waiting job was added, excluding the time in which the cluster had no leader."""


def stats_of(queue: QueuesResponse.Queue) -> QueueStats:
    return QueueStats(queue.waiting, queue.running, queue.delayed, queue.failed, queue.oldest_age_ms / 1000)


def _checked_delay(delay: Seconds) -> int | None:
    return checked_ttl(delay, "delay") if as_seconds("delay", delay) else None


def _check_parts(what: str, text: bytes, *reserved: bytes) -> None:
    if text.find(b".") >= 0 and (found := {*reserved} & {*text.split(b"/")}):
        raise WrongValue(f"the part {min(found).decode()} of {what} is reserved for the keys of queues; {NOT_DONE}")


def _id_bytes(id: str) -> bytes:
    """Another program may have chosen an id that is not UTF-8, for which `Job.id` and `failed` have surrogates."""
    return id.encode(errors="surrogateescape") if isinstance(id, str) else as_bytes("id", id)


def _checked_id(id: str | None) -> str:
    if id is None:
        return f"{next(_NUMBERS):x}{os.urandom(10).hex()}"
    check_type("id", id, str)
    if not 0 < len(data := as_bytes("id", id)) <= _MAX_ID_BYTES:
        raise WrongValue(f"the id of a job must have 1 to {_MAX_ID_BYTES} bytes, not {len(data)}; {NOT_DONE}")
    _check_parts("an id", data, b".jobs", b".taken", b".failed")
    return id


class Jobs(Generic[V]):
    """What the objects of one queue, or of one group of queues, share."""

    def __init__(
        self,
        renewer: LeaseRenewer,
        names: list[bytes],
        codec: Choice,
        ttl: int,
        max_attempts: int | None,
        ordered: bool = False,
    ) -> None:
        for name in names:
            _check_parts("a name", name, b".jobs", b".taken")
        self.renewer, self.ttl, self.max_attempts = renewer, ttl, max_attempts or 0
        self.names, self.name = names, join_names(names)
        self.turns: Iterator[int] = itertools.repeat(0) if ordered else itertools.count(1)
        self.codec: Codec[V] = Codec(codec)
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

    def new_job(self, on_lost: OnLost | None, through_outages: bool) -> AsyncJob[V]:
        self.renewer.store.renew()  # else the job's lease would count as that of a parent process
        return AsyncJob(self, on_lost, through_outages)


class _JobTicket(Ticket):
    """A worker's hold on a job."""

    job = _NO_JOB

    def __init__(self, jobs: Jobs[Any], through_outages: bool) -> None:
        super().__init__(jobs.renewer, jobs.name, jobs.ttl, JOBS)
        self._jobs, self._through_outages = jobs, through_outages

    async def _take(self, waits: bool) -> bool:
        jobs, is_group = self._jobs, len(self._jobs.names) > 1
        operation: Callable[..., Any] = partial(ops.TakeAnyJob, turn=next(jobs.turns)) if is_group else ops.TakeJob
        while True:
            if jobs.seems_empty and not await self._has_job(waits):
                return False
            self._undo = partial(self._return_untried, self.lease)
            applied = await self._attach(partial(operation, jobs.name, max_attempts=jobs.max_attempts))
            job = decode_job(applied.value) if applied.value else _NO_JOB
            if is_group and applied.value:
                self._name, _, id = job.id.partition(JOBS)
                job = job._replace(id=id)
            if applied.is_done:
                self.job, self.key, self.revision = job, self._name + TAKEN + job.id, applied.revision
                jobs.seems_empty = not job.has_more
                self.lease.trusts_clock = self.is_void() or not self._through_outages
                return self.lease.is_alive
            is_empty = not (applied.revision or self.lease.has_run_out())  # with a revision, there may be another job
            self._replace_lease()
            if applied.value:
                self._log_set_aside(job)
            elif is_empty:
                jobs.seems_empty = self._is_behind = True
                if not waits:
                    return False

    async def _has_job(self, waits: bool) -> bool:
        """Ask the leader whether a take is worth a write, or wait until it is."""
        if len(self._jobs.names) > 1 and self._store._driver.state_version < DEADLINES_VERSION:
            if waits:
                await self._wait_for_each()
        elif waits:
            await self._wait_at_leader(WaitRequest(name=self._jobs.name))
        else:
            return bool((await self._ask(WaitRequest(name=self._jobs.name))).revision)
        return True

    async def _wait_for_each(self) -> None:
        """A leader of 1.1.0 needs a wait for each queue of a group."""
        waits: list[tuple[int, list[int]]] = []
        try:
            for name in self._jobs.names:
                waits.append(self._store.expect(self.wake))
                if (await self._ask(WaitRequest(token=waits[-1][0], name=name))).revision:
                    return
            self._is_behind = True
            self._store.outage.end()
            await self._sleep_until(lambda: any(wakeups for _, wakeups in waits))
        finally:
            for token, _ in waits:
                self._store.forget(token, tells_leader=True)

    def _log_set_aside(self, job: TakenJob) -> None:
        text = "raftkv: job %s of the queue %r is set aside after %d attempts"
        _LOG.warning(text, repr(job.id)[2:-1], self._name, job.attempts)

    def is_sent(self) -> bool:
        """Giving up now would take a job, only to return it."""
        return self._call is not None and self._call.code != CALL and not self._call.withdraw()

    def conditions(self) -> list[rpc.Compare]:
        """After a restore, another worker may have created the same key at the same revision."""
        return [*super().conditions(), rpc.Compare(key=self.key, target=rpc.Compare.LEASE, lease=self.lease.id)]

    async def _return_untried(self, lease: KeptLease) -> None:
        """Return any job that the lease has got. The end of the lease alone would cost the job an attempt."""

        async def return_to(name: bytes) -> None:
            await self._store.apply(*encode_arguments(ops.ReturnJob(name, lease.id)))

        await self._store.gather(map(return_to, self._jobs.names))  # `close` has no time for a round trip for each

    async def ack(self) -> None:
        self.depth, self._undo = 0, None
        backoff, doubt = Backoff(), None
        while self._has_key:
            try:
                is_done = await self._try_apply(ops.AckJob(self._name, self.lease.id, self.revision, self.job.id))
                if not (is_done or (doubt and await self._was_acknowledged())):
                    self._lose()
                self.report_loss, self._has_key = None, False
            except Error as error:
                doubt = error if isinstance(error, OutcomeUnknown) else doubt
                if await self.pause_if_refused(error):
                    continue
                if self.lease.trusts_clock or self.is_void() or not self._store.outage.is_transient(error):
                    raise doubt or error from None
                await self._store.outage.pause(error, backoff)

    async def _was_acknowledged(self) -> bool:
        """Whether an attempt with an unknown outcome has succeeded: the job is gone, though its lease has lasted."""
        request = rpc.RangeRequest(key=self._name + JOBS + self.job.id, keys_only=True)
        if self.is_void() or any(kv.create_revision < self.revision for kv in (await self._store.range(request)).kvs):
            return False
        return await self._store.keep_alive(self.lease.id) > 0 and not self.is_void()

    async def release(self, delay: int | None = None, counts: bool = True) -> None:
        sets_aside = counts and 0 < self._jobs.max_attempts <= self.job.attempts
        self._jobs.seems_empty = False
        operation = ops.ReturnJob(self._name, self.lease.id, self.revision, delay or 0, counts, sets_aside, self.job.id)
        if not counts:
            self.lease.reserve(self.lease.id, partial(self._store.apply, *encode_arguments(operation)))
        is_costly = (sets_aside or not counts) and len(self.job.value) >= _LARGE_JOB_BYTES
        if await (self._leave_in_turn if is_costly else self._leave)(operation) and sets_aside:
            self._log_set_aside(self.job)

    async def _leave_in_turn(self, operation: ops.ReturnJob) -> bool:
        """Each member copies the job, so hundreds of these in one entry would stop all writes for seconds."""
        store, done = self._store, Signal()
        self._undo = partial(store.apply, *encode_arguments(operation))
        previous, store.last_return = store.last_return, done
        try:
            if previous is not None and not previous.is_set():
                await previous.wait(min(store.timeout, self.lease.remaining / 2))
            return await self._leave(operation)
        finally:
            done.set()


class AsyncJob(AsyncHolding, Generic[V]):
    """`Job` for the tasks of an event loop."""

    def __init__(self, jobs: Jobs[V], on_lost: OnLost | None, through_outages: bool = False) -> None:
        super().__init__(jobs.renewer, jobs.name, on_lost)
        self._jobs, self._ticket = jobs, _JobTicket(jobs, through_outages)
        self._value: list[V] = []
        """The value, once it has been decoded."""
        self._is_settled = False
        """The program has called `ack` or `release`."""

    async def __aenter__(self) -> AsyncJob[V]:
        return self

    async def _end_block(self, has_failed: bool) -> None:
        if not self._is_settled:
            await (self.release() if has_failed else self.ack())

    @property
    def value(self) -> V:
        """The value that was put into the queue. It is decoded on access, so a job with an undecodable value can still
        be acknowledged."""
        self._value = self._value or [self._jobs.codec.decode(self.queue + JOBS + self._job.id, self._job.value)]
        return self._value[0]

    @property
    def attempts(self) -> int:
        """How often a worker has taken the job, including this time."""
        return self._job.attempts

    @property
    def id(self) -> str:
        """The id that `put` has returned."""
        return self._job.id.decode(errors="surrogateescape")

    @property
    def queue(self) -> bytes:
        """The name of the job's queue."""
        return self._ticket._name

    async def ack(self) -> None:
        """Remove the job from the queue. Raises NotHeld if this worker has lost the job, which then runs again."""
        self._is_settled = True
        await closing(self.holder(), self._ticket.ack())

    async def release(self, delay: Seconds = 0, *, count_attempt: bool = True) -> None:
        """Return the job to its position in the queue. No worker gets it for `delay` seconds. If this was the last of
        the queue's `max_attempts`, the job is set aside instead. A worker that has not tried the job, for example
        because it shuts down, passes `count_attempt=False`."""
        seconds = _checked_delay(delay)
        self._is_settled = True
        await closing(self.holder(), self._ticket.release(seconds, count_attempt))

    def __repr__(self) -> str:
        return f"<AsyncJob {self.queue!r}, {self._describe()}>"

    def _describe(self) -> str:
        return f"id {self._job.id.decode(errors='replace')}, attempt {self.attempts}, {super()._describe()}"

    @property
    def _job(self) -> TakenJob:
        return self._ticket.job

    def _new_ticket(self, value: bytes) -> Ticket:
        return self._ticket

    def _own_tickets(self) -> list[Ticket]:
        """Any thread may finish a job."""
        return self._wait_queue.front()


class Job(Holding[AsyncJob[V]]):
    """A job that this worker holds. It has `lost`, `token`, `set` and `delete` like a lock.

        with queue.take() as job:
            handle(job.value)

    The end of the block acknowledges the job. An exception returns it to the queue.
    """

    def __enter__(self) -> Job[V]:
        return self

    # Generated from AsyncJob by scripts/generate_blocking.py, up to the end of the class:
    # value, attempts, id, queue, ack, release

    @property
    def value(self) -> V:
        """The value that was put into the queue. It is decoded on access, so a job with an undecodable value can still
        be acknowledged."""
        return self._twin.value

    @property
    def attempts(self) -> int:
        """How often a worker has taken the job, including this time."""
        return self._twin.attempts

    @property
    def id(self) -> str:
        """The id that `put` has returned."""
        return self._twin.id

    @property
    def queue(self) -> bytes:
        """The name of the job's queue."""
        return self._twin.queue

    def ack(self) -> None:
        """Remove the job from the queue. Raises NotHeld if this worker has lost the job, which then runs again."""
        self._portal.call(self._twin.ack())

    def release(self, delay: Seconds = 0, *, count_attempt: bool = True) -> None:
        """Return the job to its position in the queue. No worker gets it for `delay` seconds. If this was the last of
        the queue's `max_attempts`, the job is set aside instead. A worker that has not tried the job, for example
        because it shuts down, passes `count_attempt=False`."""
        self._portal.call(self._twin.release(delay, count_attempt=count_attempt))


class AsyncQueue(Generic[V]):
    """`Queue` for the tasks of an event loop."""

    def __init__(self, renewer: LeaseRenewer, name: bytes, codec: Choice, ttl: int, max_attempts: int | None) -> None:
        self._store = renewer.store
        self._jobs: Jobs[V] = Jobs(renewer, [name], codec, ttl, max_attempts)

    def __repr__(self) -> str:
        return f"<AsyncQueue {self._jobs.name!r}>"

    async def put(
        self, value: V, delay: Seconds = 0, *, id: str | None = None, priority: int = 0, expires: Seconds | None = None
    ) -> str:
        """As `Queue.put`."""
        id, fields = self._prepare_put(value, delay, id, priority, expires)
        await self._store.finish(self._store.new_call(*fields))
        return id

    def _prepare_put(
        self, value: V, delay: Seconds, id: str | None, priority: int, expires: Seconds | None
    ) -> tuple[str, tuple[int, bytes, bytes, bytes]]:
        if expires is None and type(delay) is int and type(priority) is int and not (delay or priority):
            jobs, id = self._jobs, _checked_id(id)
            jobs.seems_empty = False
            return id, (_PUT, jobs.name, jobs.codec.encode(value), _NO_DELAY + id.encode())
        name, id, data, seconds, priority, ttl = self._checked_job(value, delay, id, priority, expires)
        operation: tuple[Any, ...] = ops.PutJob(name, data, seconds or 0, id.encode())
        if priority or ttl:
            operation = ops.PutJobWithOptions(name, data, seconds or 0, priority, ttl or 0, id.encode())
        self._jobs.seems_empty &= seconds is not None
        return id, encode_arguments(operation)

    def putting(
        self, value: V, delay: Seconds = 0, *, id: str | None = None, priority: int = 0, expires: Seconds | None = None
    ) -> PutJob:
        """As `Queue.putting`."""
        return PutJob(*self._checked_job(value, delay, id, priority, expires))

    def _checked_job(
        self, value: V, delay: Seconds, id: str | None, priority: int, expires: Seconds | None
    ) -> tuple[bytes, str, bytes, int | None, int, int | None]:
        if type(priority) is not int:
            check_type("priority", priority, int)
        if abs(priority) > MAX_PRIORITY:
            raise WrongValue(f"priority must be from -{MAX_PRIORITY} to {MAX_PRIORITY}, not {priority}; {NOT_DONE}")
        seconds = None if type(delay) is int and not delay else _checked_delay(delay)
        ttl = None if expires is None else checked_ttl(expires, "expires")
        if seconds and ttl and ttl <= seconds:
            raise WrongValue(f"the job would expire before its delay ends: expires counts from the put; {NOT_DONE}")
        return self._jobs.name, _checked_id(id), self._jobs.codec.encode(value), seconds, priority, ttl

    @overload
    async def take(
        self, timeout: None = None, on_lost: OnLost | None = None, *, stop: None = None, through_outages: bool = False
    ) -> AsyncJob[V]: ...

    @overload
    async def take(
        self,
        timeout: Seconds | None = None,
        on_lost: OnLost | None = None,
        *,
        stop: Stop | None = None,
        through_outages: bool = False,
    ) -> AsyncJob[V] | None: ...

    async def take(
        self,
        timeout: Seconds | None = None,
        on_lost: OnLost | None = None,
        *,
        stop: Stop | None = None,
        through_outages: bool = False,
    ) -> AsyncJob[V] | None:
        """As `Queue.take`."""
        job = self._jobs.new_job(on_lost, through_outages)
        return job if await job.take(None, True, timeout, stop=checked_stop(stop)) else None

    async def count(self) -> int:
        """The number of jobs that are neither acknowledged nor set aside."""
        start, end = bounds(self._jobs.name + JOBS[:-1])
        return (await self._store.range(rpc.RangeRequest(key=start, range_end=end, count_only=True))).count

    async def stats(self) -> QueueStats:
        """How many jobs wait, run, are delayed and have failed, and for how long the oldest has waited."""
        return next(map(stats_of, await self._store.queues(self._jobs.name)), QueueStats())

    async def cancel(self, id: str) -> bool:
        """Remove a job that waits or is delayed. Returns False if there is none with this id, or a worker holds it."""
        name, deadline = _id_bytes(id), monotonic() + self._store.timeout
        keys = self._jobs.name + JOBS + name, self._jobs.name + TAKEN + name
        while True:
            reads = [rpc.RangeRequest(key=key, keys_only=True) for key in keys]
            job, taken = [(await self._store.range(read, deadline)).kvs for read in reads]
            if not job or (taken and not is_delayed(job[0].version, taken[0].version)):
                return False
            when = [Unchanged(entry_of(job[0])), Unchanged(entry_of(taken[0])) if taken else Absent(keys[1])]
            request, _ = transaction_request(
                cast(list[Condition], when), [*map(Delete, keys), Delete(self._jobs.name + PRIORITY + name)], ()
            )
            if (await self._store.transact(request, deadline)).succeeded:
                return True

    async def clear(self) -> int:
        """Cancel all jobs that wait or are delayed, and return their number. This is not atomic."""
        return await self._remove_all(JOBS, self.cancel)

    async def _remove_all(self, part: bytes, remove: Callable[[Any], Coroutine[Any, Any, bool]]) -> int:
        """Call `remove` with each id under JOBS or FAILED, and count its successes."""
        start, end = bounds(self._jobs.name + part[:-1])
        request, count = rpc.RangeRequest(key=start, range_end=end, keys_only=True, limit=_CLEARED_AT_ONCE), 0
        while jobs := (await self._store.range(request)).kvs:
            count += sum(await self._store.gather([remove(job.key[len(start) :]) for job in jobs]))
            request.key = jobs[-1].key + b"\0"
        return count

    @property
    def failed(self) -> AsyncView[V]:
        """As `Queue.failed`."""
        name = self._jobs.name
        return AsyncView(self._store.client, name + FAILED, self._jobs.tolerant_codec, partial(is_failed_job, name))

    async def retry(self, id: str) -> bool:
        """Put a job of `failed` back at the end of the queue, and reset its count of attempts. Returns False if there
        is none with this id, or if the id has been put again and that job is still in the queue."""
        name, deadline = _id_bytes(id), monotonic() + self._store.timeout
        if not is_failed_job(self._jobs.name, failed := self._jobs.name + FAILED + name):
            return False
        key, self._jobs.seems_empty = self._jobs.name + JOBS + name, False
        for job in (await self._store.range(rpc.RangeRequest(key=failed))).kvs:
            move: list[Operation] = [Put(key, job.value), Delete(job.key)]
            request, _ = transaction_request([Unchanged(entry_of(job)), Absent(key)], move, ())
            request.reserve = FOR_PINGS  # the move frees space, but only its put is counted
            return (await self._store.transact(request, deadline)).succeeded
        return False


class _FailedJobs(View[V]):
    def __init__(self, queue: Queue[V]) -> None:
        self._portal, self._queue, jobs = queue._portal, queue._twin, queue._twin._jobs
        is_own = partial(is_failed_job, jobs.name)
        super().__init__(self._queue._store.client, jobs.name + FAILED, jobs.tolerant_codec, is_own)

    def clear(self) -> None:
        """Discard all failed jobs. This is not atomic, since the prefix may cover the keys of other queues."""
        self._portal.call(self._queue._remove_all(FAILED, self._discard))

    async def _discard(self, id: bytes) -> bool:
        key = self._prefix.prefix + id
        request, _ = transaction_request((), [Delete(key)], ())  # `delete` takes only short keys
        return self._prefix.covers(key) and (await self._queue._store.transact(request)).succeeded


class Queue(Blocking[AsyncQueue[V]]):
    """A queue that delivers jobs to any number of workers, oldest first. No job is lost, but a job may run more than
    once."""

    def put(
        self, value: V, delay: Seconds = 0, *, id: str | None = None, priority: int = 0, expires: Seconds | None = None
    ) -> str:
        """Add a job at the end, and return its id. No worker gets it for `delay` seconds. If the queue already has a
        waiting, delayed or running job with this `id`, nothing is changed.

        Jobs with a higher `priority`, from -255 to 255, are taken first. A job that no worker has taken after `expires`
        seconds is deleted."""
        id, (code, key, data, rest) = self._twin._prepare_put(value, delay, id, priority, expires)
        self._portal.store.client._call(code, key, data, rest, StoreCall)
        return id

    def putting(
        self, value: V, delay: Seconds = 0, *, id: str | None = None, priority: int = 0, expires: Seconds | None = None
    ) -> PutJob:
        """Return `put` as an operation for a transaction. Its attribute `id` is the job's id.

        client.transaction(when=Absent("orders/7"), then=[Put("orders/7", "new"), mails.putting({"order": 7})])
        """
        return self._twin.putting(value, delay, id=id, priority=priority, expires=expires)

    @property
    def failed(self) -> View[V]:
        """A mapping from id to value of the jobs that were set aside after `max_attempts`. A value that can't be
        decoded is returned as bytes. Deleting an item discards the job."""
        return _FailedJobs(self)

    @overload
    def take(
        self, timeout: None = None, on_lost: OnLost | None = None, *, stop: None = None, through_outages: bool = False
    ) -> Job[V]: ...

    @overload
    def take(
        self,
        timeout: Seconds | None = None,
        on_lost: OnLost | None = None,
        *,
        stop: Stop | None = None,
        through_outages: bool = False,
    ) -> Job[V] | None: ...

    def take(
        self,
        timeout: Seconds | None = None,
        on_lost: OnLost | None = None,
        *,
        stop: Stop | None = None,
        through_outages: bool = False,
    ) -> Job[V] | None:
        """Wait for the next job that no worker holds, and hold it. Returns None if there is none within `timeout`
        seconds, or before the event `stop` is set. Without a timeout, it waits through outages too. `on_lost` is called
        if the job's lease ends while this worker holds it.

        With `through_outages`, the job is lost only when the cluster says so, and `ack` waits for the cluster. The
        worker then keeps the job through an outage of any length. In a network partition, however, it does not learn
        that another worker has taken the job."""
        job = Job(self._portal, self._twin._jobs.new_job(on_lost, through_outages))
        return job if job._acquiring(job._twin.take(None, True, timeout, stop=checked_stop(stop))) else None

    # Generated from AsyncQueue by scripts/generate_blocking.py, up to the end of the class:
    # count, stats, cancel, clear, retry

    def count(self) -> int:
        """The number of jobs that are neither acknowledged nor set aside."""
        return self._portal.call(self._twin.count())

    def stats(self) -> QueueStats:
        """How many jobs wait, run, are delayed and have failed, and for how long the oldest has waited."""
        return self._portal.call(self._twin.stats())

    def cancel(self, id: str) -> bool:
        """Remove a job that waits or is delayed. Returns False if there is none with this id, or a worker holds it."""
        return self._portal.call(self._twin.cancel(id))

    def clear(self) -> int:
        """Cancel all jobs that wait or are delayed, and return their number. This is not atomic."""
        return self._portal.call(self._twin.clear())

    def retry(self, id: str) -> bool:
        """Put a job of `failed` back at the end of the queue, and reset its count of attempts. Returns False if there
        is none with this id, or if the id has been put again and that job is still in the queue."""
        return self._portal.call(self._twin.retry(id))
