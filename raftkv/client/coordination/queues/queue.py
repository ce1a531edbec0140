"""Work queues (`client.queue`): a job stays in the queue until a worker acknowledges it.

consumers.py has the methods for workers, and protocol/queue_keys.py describes the keys.
"""

import itertools
import os
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from raftkv.client.arguments import Seconds, as_bytes, check_type, checked_ttl, checked_wait
from raftkv.client.coordination.holds.leases import LeaseRenewer
from raftkv.client.coordination.queues.cancellation import cancel_all, cancel_job, clean_up_discarded, discard_failed
from raftkv.client.coordination.queues.celery_pieces import delete_pieces, deleting_pieces, large_messages
from raftkv.client.coordination.queues.consumers import AsyncConsumer, Consumer
from raftkv.client.coordination.queues.django_records import possible_tasks
from raftkv.client.coordination.queues.failure_records import JobFailure, delete_records, read_record
from raftkv.client.coordination.queues.forced_cancellation import set_aside
from raftkv.client.coordination.queues.job_status import JobStatus, read_job
from raftkv.client.coordination.queues.jobs import Jobs, check_parts, checked_queue_name
from raftkv.client.coordination.queues.limits import checked_limits, write_limits
from raftkv.client.coordination.queues.options import NO_OPTIONS, WorkerOptions, checked_delay
from raftkv.client.coordination.queues.retrying import retry_all
from raftkv.client.coordination.queues.selection import NamedQueues
from raftkv.client.coordination.queues.waiting import JobWait
from raftkv.client.errors import NOT_DONE, Error, WrongValue
from raftkv.client.keys.codecs import Choice
from raftkv.client.keys.entries import entry_of
from raftkv.client.keys.transactions import Absent, Delete, Operation, Put, PutJob, Unchanged, transaction_request
from raftkv.client.keys.views import AsyncView, View
from raftkv.client.portal import Portal
from raftkv.client.store import StoreCall
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.lock_keys import bounds
from raftkv.common.protocol.operations import FOR_PINGS, encode_arguments
from raftkv.common.protocol.queue_keys import FAILED, JOBS, MAX_ORDERING_KEY_BYTES, MAX_PRIORITY, Order, is_failed_job
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.raft_pb2 import QueuesResponse

_MAX_ID_BYTES: Final = 1024
_PUT, _, _, _NO_DELAY = encode_arguments(ops.PutJob(b"", b"", 0, b""))
"""Most jobs have no options, so these parts of their operation are encoded only once."""
_NUMBERS: Final = itertools.count(1 << 44)
"""The first part of a generated job id. It ascends, since the jobs of one transaction are taken in the order of their
ids."""


@dataclass(frozen=True)
class QueueStats:
    """How many jobs of a queue are in each state."""

    waiting: int = 0
    running: int = 0
    delayed: int = 0
    failed: int = 0
    oldest_age: float = 0.0
    """The seconds since the oldest waiting job was added, excluding the time in which the cluster had no leader."""
    is_paused: bool = False
    running_limit: int | None = None
    """The limit `running` of `Queue.set_limits`, or None if the queue has none."""
    rate_limit: float | None = None
    """The limit `per_second`, or None if the queue has none."""


def stats_of(queue: QueuesResponse.Queue) -> QueueStats:
    counts = queue.waiting, queue.running, queue.delayed, queue.failed
    limits = queue.running_limit or None, queue.rate_limit or None
    return QueueStats(*counts, queue.oldest_age_ms / 1000, queue.is_paused, *limits)


def _id_bytes(id: str) -> bytes:
    """Encode a job's id. An id that is not valid UTF-8 appears with surrogate escapes in `Job.id` and `failed`."""
    return id.encode(errors="surrogateescape") if isinstance(id, str) else as_bytes("id", id)


def _checked_id(id: str | None) -> str:
    if id is None:
        return f"{next(_NUMBERS):x}{os.urandom(10).hex()}"
    check_type("id", id, str)
    if not 0 < len(data := as_bytes("id", id)) <= _MAX_ID_BYTES:
        raise WrongValue(f"the id of a job must have 1 to {_MAX_ID_BYTES} bytes, not {len(data)}; {NOT_DONE}")
    check_parts("an id", data, b".jobs", b".taken", b".failed")
    return id


def _checked_order(key: str) -> Order:
    check_type("ordering_key", key, str)
    if not 0 < len(data := as_bytes("ordering_key", key)) <= MAX_ORDERING_KEY_BYTES:
        raise WrongValue(f"an ordering key must have 1 to {MAX_ORDERING_KEY_BYTES} bytes, not {len(data)}; {NOT_DONE}")
    return Order(data)


def job_put(
    name: bytes, id: bytes, value: bytes, delay: int, priority: int, expires: int, ordering_key: bytes
) -> ops.PutJob | ops.PutJobWithOptions | ops.PutOrderedJob:
    """Return the earliest kind of operation that supports the job's options, so that older clusters accept it."""
    if ordering_key:
        return ops.PutOrderedJob(name, value, delay, priority, expires, len(id), id + ordering_key)
    if priority or expires:
        return ops.PutJobWithOptions(name, value, delay, priority, expires, id)
    return ops.PutJob(name, value, delay, id)


class AsyncQueue[V](AsyncConsumer[V]):
    """`Queue` for the tasks of an event loop."""

    def __init__(
        self,
        renewer: LeaseRenewer,
        name: bytes,
        codec: Choice,
        ttl: int,
        max_attempts: int | None,
        options: WorkerOptions = NO_OPTIONS,
    ) -> None:
        super().__init__(
            Jobs(renewer, NamedQueues([checked_queue_name(name)]), codec, ttl, max_attempts, options=options)
        )
        self._store = renewer.store

    def __repr__(self) -> str:
        return f"<AsyncQueue {self._jobs.name!r}>"

    async def put(
        self,
        value: V,
        delay: Seconds = 0,
        *,
        id: str | None = None,
        priority: int = 0,
        expires: Seconds | None = None,
        ordering_key: str | None = None,
    ) -> str:
        """As `Queue.put`."""
        id, fields = self.prepare_put(value, delay, id, priority, expires, ordering_key)
        await self._store.finish(self._store.new_call(*fields))
        return id

    def prepare_put(
        self, value: V, delay: Seconds, id: str | None, priority: int, expires: Seconds | None, ordering_key: str | None
    ) -> tuple[str, tuple[int, bytes, bytes, bytes]]:
        if (
            expires is None
            and ordering_key is None
            and type(delay) is int
            and type(priority) is int
            and not (delay or priority)
        ):
            jobs = self._jobs
            id = _checked_id(id)
            jobs.seems_empty = False
            return id, (_PUT, jobs.name, jobs.codec.encode(value), _NO_DELAY + id.encode())
        job = self._checked_job(value, delay, id, priority, expires, ordering_key)
        key = b"" if job.order is None else job.order.key
        operation = job_put(job.name, job.id.encode(), job.value, job.delay or 0, priority, job.expires or 0, key)
        self._jobs.seems_empty &= job.delay is not None
        return job.id, encode_arguments(operation)

    def putting(
        self,
        value: V,
        delay: Seconds = 0,
        *,
        id: str | None = None,
        priority: int = 0,
        expires: Seconds | None = None,
        ordering_key: str | None = None,
    ) -> PutJob:
        """As `Queue.putting`."""
        return self._checked_job(value, delay, id, priority, expires, ordering_key)

    def _checked_job(
        self, value: V, delay: Seconds, id: str | None, priority: int, expires: Seconds | None, ordering_key: str | None
    ) -> PutJob:
        if type(priority) is not int:
            check_type("priority", priority, int)
        if abs(priority) > MAX_PRIORITY:
            raise WrongValue(f"priority must be from -{MAX_PRIORITY} to {MAX_PRIORITY}, not {priority}; {NOT_DONE}")
        seconds = None if type(delay) is int and not delay else checked_delay(delay)
        ttl = None if expires is None else checked_ttl(expires, "expires")
        if seconds and ttl and ttl <= seconds:
            raise WrongValue(f"the job would expire before its delay ends: expires counts from the put; {NOT_DONE}")
        order = None if ordering_key is None else _checked_order(ordering_key)
        return PutJob(self._jobs.name, _checked_id(id), self._jobs.codec.encode(value), seconds, priority, ttl, order)

    async def count(self) -> int:
        """Return the number of jobs that are neither acknowledged nor set aside."""
        start, end = bounds(self._jobs.name + JOBS[:-1])
        return (await self._store.range(rpc.RangeRequest(key=start, range_end=end, count_only=True))).count

    async def stats(self) -> QueueStats:
        """Return the number of waiting, running, delayed and failed jobs, and the age of the oldest waiting job."""
        return next(map(stats_of, await self._store.queues(self._jobs.name)), QueueStats())

    async def job(self, id: str) -> JobStatus | None:
        """Return the state of the job with this id. Returns None if there is none, for example because it has been
        acknowledged and its result is not kept. If an id has been put again, this describes the new job."""
        return self.with_decoded_result(await read_job(self._store, self._jobs.name, _id_bytes(id)))

    async def wait(self, id: str, timeout: Seconds | None = None) -> JobStatus | None:
        """As `Queue.wait`."""
        return self.with_decoded_result(await self.new_wait(id, timeout).run())

    def new_wait(self, id: str, timeout: Seconds | None) -> JobWait:
        return JobWait(self._store, self._jobs.name, _id_bytes(id), checked_wait(timeout))

    def with_decoded_result(self, status: JobStatus | None) -> JobStatus | None:
        if status is None or status.result is None:
            return status
        _, decode = self._jobs.tolerant_codec
        return replace(status, result=decode(status.result))

    async def pause(self) -> bool:
        """Stop delivering jobs to workers until `resume`. Returns False if the queue is paused already.

        Jobs that workers have already taken may finish. Jobs can still be added, and their delays and expiry go on.
        """
        return bool(await self._store.apply(*encode_arguments(ops.PauseQueue(self._jobs.name, 1))))

    async def resume(self) -> bool:
        """End a pause. Waiting workers continue at once. Returns False if the queue is not paused."""
        return bool(await self._store.apply(*encode_arguments(ops.PauseQueue(self._jobs.name, 0))))

    async def set_limits(self, *, running: int | None = None, per_second: float | None = None) -> None:
        """Replace the queue's limits, which hold across all workers. Without arguments, this removes them.

        Workers hold at most `running` jobs at once, including prefetched ones. They take at most `per_second` jobs in a
        second on average, which may be a fraction. After an idle period, a burst of one second's jobs may begin at
        once. Each attempt counts. A job beyond a limit stays in the queue, and occupies no worker.

        Celery's queues refuse `running`, since its workers also hold the tasks that wait for a countdown.
        """
        await write_limits(self._store, self._jobs.name, checked_limits(running, per_second))

    async def cancel(self, id: str, *, force: bool = False) -> bool:
        """Remove a job that waits or is delayed. Returns False if there is none with this id, or a worker holds it.

        With `force`, the job moves to `failed` instead, even if a worker holds it. Its handler is not interrupted, but
        has lost the job, and can no longer acknowledge or return it.
        """
        if force:
            return await set_aside(self._store, self._jobs.name, _id_bytes(id)) is not None
        return await cancel_job(self._store, self._jobs.name, _id_bytes(id))

    async def clear(self) -> int:
        """Cancel all jobs that wait or are delayed, and return their number. This is not atomic, and jobs that are
        added meanwhile stay."""
        return await cancel_all(self._store, self._jobs.name)

    @property
    def failed(self) -> AsyncView[V]:
        """As `Queue.failed`."""
        return _AsyncFailedJobs(self._jobs)

    async def retry(self, id: str) -> bool:
        """Put a job of `failed` back at the end of the queue, with priority 0, and reset its count of attempts. It
        keeps its ordering key. Returns False if there is none with this id, or if the id has been put again and that
        job is still in the queue."""
        name = _id_bytes(id)
        deadline = monotonic() + self._store.timeout
        if not is_failed_job(self._jobs.name, failed := self._jobs.name + FAILED + name):
            return False
        key = self._jobs.name + JOBS + name
        self._jobs.seems_empty = False
        for job in (await self._store.range(rpc.RangeRequest(key=failed))).kvs:
            move: list[Operation] = [Put(key, job.value), Delete(job.key)]
            request, _ = transaction_request([Unchanged(entry_of(job)), Absent(key)], move, ())
            # Let a full store accept the move: it frees space, but the size check sees only its put.
            request.reserve = FOR_PINGS
            if (await self._store.transact(request, deadline)).succeeded:
                await delete_records(self._store, self._jobs.name, [name])
                return True
        return False

    async def retry_all(self) -> int:
        """Retry all jobs of `failed` in the order in which they failed, and return how many are back in the queue. A
        job stays failed if its id has been put again and that job is still in the queue.

        This is not atomic. If the cluster refuses a job, for example in a full store, the later jobs of its ordering
        key stay failed too. The call retries the others, and then raises the error.
        """
        self._jobs.seems_empty = False
        return await retry_all(self._store, self._jobs.name)

    async def failure(self, id: str) -> JobFailure | None:
        """Return why a worker has set this job of `failed` aside. Returns None if there is no such job, or no record.

        A job has no record if its last worker died, used `take` without `Job.fail`, or could not write the record
        because the store was full, or if a forced `cancel` has set the job aside. A task of Celery has a record only
        if a worker does not know it or cannot read it, or if its worker has stopped after an early acknowledgement. A
        record is deleted when you retry or discard the job, or after 30 days.
        """
        return await read_record(self._store, self._jobs.name, _id_bytes(id))


class _AsyncFailedJobs[V](AsyncView[V]):
    def __init__(self, jobs: Jobs[V]) -> None:
        is_own = partial(is_failed_job, jobs.name)
        super().__init__(jobs.renewer.store.client, jobs.name + FAILED, jobs.tolerant_codec, is_own)
        self._store = jobs.renewer.store
        self._name = jobs.name

    async def delete(self, key: str) -> bool:
        store = self._store
        ids = [_id_bytes(key)]
        async with deleting_pieces(store, self._name, FAILED, ids):
            tasks = await possible_tasks(store, self._name, ids)
            if existed := await super().delete(key):
                await clean_up_discarded(store, self._name, ids, tasks)
        return existed

    async def pop(self, key: str, *default: Any, **options: Any) -> Any:
        # The caller may put the job back, so a task of Django keeps the record with its arguments.
        value = await super().pop(key, *default, **options)
        await delete_records(self._store, self._name, [_id_bytes(key)])
        return value

    async def clear(self) -> None:
        """Discard all failed jobs, as `Queue.failed.clear` does."""
        await discard_failed(self._store, self._name)


class _FailedJobs[V](View[V]):
    def __init__(self, portal: Portal, jobs: Jobs[V]) -> None:
        is_own = partial(is_failed_job, jobs.name)
        super().__init__(portal.store.client, jobs.name + FAILED, jobs.tolerant_codec, is_own)
        self._portal = portal
        self._name = jobs.name

    def __delitem__(self, key: str) -> None:
        store = self._portal.store
        name = self._name
        ids = [_id_bytes(key)]
        large = self._portal.call(large_messages(store, name, FAILED, ids))
        tasks = self._portal.call(possible_tasks(store, name, ids))
        super().__delitem__(key)
        with suppress(Error):  # the client is closed
            self._portal.call(clean_up_discarded(store, name, ids, tasks))
        if large:
            self._portal.call(delete_pieces(store, name, large))

    def pop(self, key: str, *default: Any, **options: Any) -> Any:
        value = super().pop(key, *default, **options)
        with suppress(Error):  # the client is closed
            self._portal.call(delete_records(self._portal.store, self._name, [_id_bytes(key)]))
        return value

    def clear(self) -> None:
        """Discard all failed jobs.
        This is not atomic: deleting the whole prefix could remove the keys of other queues."""
        self._portal.call(discard_failed(self._portal.store, self._name))


class Queue[V](Consumer[AsyncQueue[V], V]):
    """A queue that delivers jobs to any number of workers, oldest first. No job is lost, but a job may run more than
    once."""

    def put(
        self,
        value: V,
        delay: Seconds = 0,
        *,
        id: str | None = None,
        priority: int = 0,
        expires: Seconds | None = None,
        ordering_key: str | None = None,
    ) -> str:
        """Add a job at the end, and return its id. No worker gets it for `delay` seconds. If the queue already has a
        waiting, delayed or running job with this `id`, nothing is changed. An id may contain slashes, but none of its
        segments may be `.jobs`, `.taken` or `.failed`.

        Jobs with a higher `priority`, from -255 to 255, are taken first. A job that no worker has taken after `expires`
        seconds is deleted. Once it has been taken, it no longer expires, even if it returns to the queue. After its
        `delay`, a job is delivered before the jobs that were added after it. `delay` and `expires` are rounded up to
        whole seconds, and keep running while the cluster is down.

        Jobs with the same `ordering_key`, of up to 1,024 bytes, run one at a time in the order of their puts. A job
        holds up the later ones of its key until it is acknowledged, set aside, cancelled or expired. Priorities are
        compared only among the first job of each key.
        """
        id, (code, key, data, rest) = self._twin.prepare_put(value, delay, id, priority, expires, ordering_key)
        self._portal.store.call_blocking(code, key, data, rest, StoreCall)
        return id

    def putting(
        self,
        value: V,
        delay: Seconds = 0,
        *,
        id: str | None = None,
        priority: int = 0,
        expires: Seconds | None = None,
        ordering_key: str | None = None,
    ) -> PutJob:
        """Return `put` as an operation for a transaction. Its attribute `id` is the job's id.

            client.transaction(when=Absent("orders/7"), then=[Put("orders/7", "new"), mails.putting({"order": 7})])

        The jobs of one transaction are taken in the order of their ids. Unless you choose the ids, this is the order of
        the calls of `putting`. Jobs with the same `ordering_key` always run in the order of the transaction's
        operations.
        """
        return self._twin.putting(value, delay, id=id, priority=priority, expires=expires, ordering_key=ordering_key)

    def wait(self, id: str, timeout: Seconds | None = None) -> JobStatus | None:
        """Wait until the job with this id is done or has failed, and return its state as `job` does. It may have ended
        before the call. A job has failed once it is set aside, so the wait goes on through its retries.

        Returns None if there is no such job, or if it ends without a trace: it is cancelled, it expires, or its
        worker's queue has no `keep`. Raises TimeoutError after `timeout` seconds, and leaves the job as it is. With
        None or -1, there is no timeout. The call does not poll, and waits through outages.
        """
        return self._twin.with_decoded_result(self._portal.run(self._twin.new_wait(id, timeout).run()))

    @property
    def failed(self) -> View[V]:
        """A mapping from id to value of the jobs that were set aside after `max_attempts` or by `Job.fail`. A
        value that can't be decoded is returned as bytes. Deleting an item discards the job. With asyncio, await
        `delete(id)` instead. If a job is set aside while another failed job has the same id, the id gets a suffix, as
        in `7~1042`."""
        return _FailedJobs(self._portal, self._twin.shared)

    # Generated from AsyncQueue by scripts/generate_blocking.py, up to the end of the class:
    # count, stats, job, pause, resume, set_limits, cancel, clear, retry, retry_all, failure

    def count(self) -> int:
        """Return the number of jobs that are neither acknowledged nor set aside."""
        return self._portal.call(self._twin.count())

    def stats(self) -> QueueStats:
        """Return the number of waiting, running, delayed and failed jobs, and the age of the oldest waiting job."""
        return self._portal.call(self._twin.stats())

    def job(self, id: str) -> JobStatus | None:
        """Return the state of the job with this id. Returns None if there is none, for example because it has been
        acknowledged and its result is not kept. If an id has been put again, this describes the new job."""
        return self._portal.call(self._twin.job(id))

    def pause(self) -> bool:
        """Stop delivering jobs to workers until `resume`. Returns False if the queue is paused already.

        Jobs that workers have already taken may finish. Jobs can still be added, and their delays and expiry go on.
        """
        return self._portal.call(self._twin.pause())

    def resume(self) -> bool:
        """End a pause. Waiting workers continue at once. Returns False if the queue is not paused."""
        return self._portal.call(self._twin.resume())

    def set_limits(self, *, running: int | None = None, per_second: float | None = None) -> None:
        """Replace the queue's limits, which hold across all workers. Without arguments, this removes them.

        Workers hold at most `running` jobs at once, including prefetched ones. They take at most `per_second` jobs in a
        second on average, which may be a fraction. After an idle period, a burst of one second's jobs may begin at
        once. Each attempt counts. A job beyond a limit stays in the queue, and occupies no worker.

        Celery's queues refuse `running`, since its workers also hold the tasks that wait for a countdown.
        """
        self._portal.call(self._twin.set_limits(running=running, per_second=per_second))

    def cancel(self, id: str, *, force: bool = False) -> bool:
        """Remove a job that waits or is delayed. Returns False if there is none with this id, or a worker holds it.

        With `force`, the job moves to `failed` instead, even if a worker holds it. Its handler is not interrupted, but
        has lost the job, and can no longer acknowledge or return it.
        """
        return self._portal.call(self._twin.cancel(id, force=force))

    def clear(self) -> int:
        """Cancel all jobs that wait or are delayed, and return their number. This is not atomic, and jobs that are
        added meanwhile stay."""
        return self._portal.call(self._twin.clear())

    def retry(self, id: str) -> bool:
        """Put a job of `failed` back at the end of the queue, with priority 0, and reset its count of attempts. It
        keeps its ordering key. Returns False if there is none with this id, or if the id has been put again and that
        job is still in the queue."""
        return self._portal.call(self._twin.retry(id))

    def retry_all(self) -> int:
        """Retry all jobs of `failed` in the order in which they failed, and return how many are back in the queue. A
        job stays failed if its id has been put again and that job is still in the queue.

        This is not atomic. If the cluster refuses a job, for example in a full store, the later jobs of its ordering
        key stay failed too. The call retries the others, and then raises the error.
        """
        return self._portal.call(self._twin.retry_all())

    def failure(self, id: str) -> JobFailure | None:
        """Return why a worker has set this job of `failed` aside. Returns None if there is no such job, or no record.

        A job has no record if its last worker died, used `take` without `Job.fail`, or could not write the record
        because the store was full, or if a forced `cancel` has set the job aside. A task of Celery has a record only
        if a worker does not know it or cannot read it, or if its worker has stopped after an early acknowledgement. A
        record is deleted when you retry or discard the job, or after 30 days.
        """
        return self._portal.call(self._twin.failure(id))
