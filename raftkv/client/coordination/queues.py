"""Work queues (`client.queue`): a job stays in the queue until a worker acknowledges it.

Each job is a key `<name>/.jobs/<id>`. A worker holds it like a lock (holding.py), by a key `<name>/.taken/<id>` with
its lease. The acknowledgement deletes both keys. If the worker dies, only the second one goes, and the job is free
again. The dots keep these keys apart from those of a queue or lock with a name like `<name>/jobs`.

A delayed job has a key in `.taken` whose lease nobody renews, so the cluster times the delay, and no clocks are
compared. A job that is set aside moves to `<name>/.failed/<id>` in one transaction.
"""

from __future__ import annotations

import asyncio
import logging
import time
from contextlib import suppress
from functools import partial
from typing import Any, Final, Generic, TypeVar, cast
from uuid import uuid4

from raftkv.client.arguments import Seconds, as_bytes, as_seconds, checked_ttl
from raftkv.client.coordination.holding import AsyncHolding, Holding, caller, unless_failed
from raftkv.client.coordination.leases import LeaseRenewer, OnLost
from raftkv.client.coordination.stop import Stop, unless_stopped
from raftkv.client.coordination.wait_queue import Ticket
from raftkv.client.errors import NOT_DONE, NotApplied, NotHeld, WrongValue
from raftkv.client.keys.codecs import Choice, Codec
from raftkv.client.keys.entries import entry_of
from raftkv.client.keys.transactions import Absent, Delete, Get, Operation, Put, Unchanged, transaction_request
from raftkv.client.keys.views import AsyncView, View
from raftkv.client.portal import Blocking
from raftkv.client.watches.change import next_change
from raftkv.protocol.lock_keys import bounds
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import KeyValue

V = TypeVar("V")
_LOG: Final = logging.getLogger(__name__)
_CANDIDATES: Final = 8
"""How many free jobs a worker reads at once. Other workers may take the first ones before it."""


def _checked_delay(delay: Seconds) -> int | None:
    return checked_ttl(delay, "delay") if as_seconds("delay", delay) else None


class _Jobs(Generic[V]):
    """The keys of one queue."""

    def __init__(self, renewer: LeaseRenewer, name: bytes, codec: Choice, ttl: int, max_attempts: int | None) -> None:
        if {b".jobs", b".taken"} & {*name.split(b"/")}:
            text = f"the parts .jobs and .taken of a name are reserved for the keys of queues; {NOT_DONE}"
            raise WrongValue(text)
        self.renewer, self.name, self.ttl, self.max_attempts = renewer, name, ttl, max_attempts
        self.codec, self.codec_choice = Codec[V](codec), codec
        self.failed = bounds(name + b"/.failed")
        self.jobs, self.taken = bounds(name + b"/.jobs"), bounds(name + b"/.taken")

    async def free(self) -> tuple[list[KeyValue], int]:
        """Return the oldest jobs that no worker holds, without values, and a revision not later than the reads."""
        store = self.renewer.store
        taken = await store.range(rpc.RangeRequest(key=self.taken[0], range_end=self.taken[1], keys_only=True))
        request = rpc.RangeRequest(key=self.jobs[0], range_end=self.jobs[1], keys_only=True)
        request.sort_target, request.sort_order = rpc.RangeRequest.CREATE, rpc.RangeRequest.ASCEND
        request.limit = len(taken.kvs) + _CANDIDATES
        held = {item.key.removeprefix(self.taken[0]) for item in taken.kvs}
        jobs = (await store.range(request)).kvs
        return [job for job in jobs if self.id_of(job) not in held], taken.header.revision

    def id_of(self, job: KeyValue) -> bytes:
        return job.key.removeprefix(self.jobs[0])

    def is_exhausted(self, job: KeyValue) -> bool:
        """Whether the job has had all its attempts. Each has raised the version of its key."""
        return self.max_attempts is not None and job.version > self.max_attempts

    def setting_aside(self, job: KeyValue) -> list[rpc.RequestOp]:
        return [Put(self.failed[0] + self.id_of(job), job.value).operation(), Delete(job.key).operation()]

    async def set_aside(self, key: bytes) -> None:
        """Set the job aside if it is exhausted and free. Its last worker has died, or lost it."""
        store = self.renewer.store
        for job in filter(self.is_exhausted, (await store.range(rpc.RangeRequest(key=key))).kvs):
            when = [Unchanged(entry_of(job)).compare(), Absent(self.taken[0] + self.id_of(job)).compare()]
            if (await store.transact(rpc.TxnRequest(compare=when, success=self.setting_aside(job)))).succeeded:
                self.log_set_aside(job)

    def log_set_aside(self, job: KeyValue) -> None:
        text = "raftkv: job %s of the queue %r is set aside after %d attempts"
        _LOG.warning(text, self.id_of(job).decode(errors="replace"), self.name, job.version - 1)


class _JobTicket(Ticket):
    """A worker's hold on a job."""

    def __init__(self, jobs: _Jobs[Any], sending: asyncio.Lock) -> None:
        super().__init__(jobs.renewer, jobs.name, jobs.ttl)
        self.job = KeyValue()
        self._jobs = jobs
        self._sending = sending
        self._is_finished = False
        self.delay: int | None = None
        """For how many seconds after its release no worker gets the job."""

    async def reach_front(self, waits: bool = True) -> bool:
        """Take the oldest free job. Returns False if the lease ends first, or, without `waits`, if there is none."""
        start, end = bounds(self._name)
        while True:
            jobs, revision = await self._jobs.free()
            for job in jobs:
                if self._jobs.is_exhausted(job):
                    await self._jobs.set_aside(job.key)
                elif await self._take(job):
                    return self.lease.is_alive
                self.is_behind.set()
            if not (jobs or waits):
                return False
            if not jobs:
                self._store.outage.end()
                self.is_behind.set()  # from now on, the end of the timeout means that there was no job
                with next_change(self._store, start, revision, end) as change:
                    await change.outcome

    async def _take(self, found: KeyValue) -> bool:
        await self.lease.grant()
        job, self.key = found.key, self._jobs.taken[0] + self._jobs.id_of(found)
        count = rpc.RequestOp(request_put=rpc.PutRequest(key=job, ignore_value=True))  # in the key's version
        request = rpc.TxnRequest(
            compare=[Unchanged(entry_of(found)).compare(), Absent(self.key).compare()],
            success=[Put(self.key, b"", self.lease.id).operation(), count, Get(job).operation()],
        )
        try:
            async with self._sending:
                response = await self._store.transact(request)
        except NotApplied as refusal:
            if refusal.code != "NOT_FOUND":
                raise
            self._renewer.lose(self.lease)  # it was revoked, or has expired while this process was paused
            return False
        if response.succeeded:
            self.revision, [self.job] = response.header.revision, response.responses[2].response_range.kvs
        return response.succeeded

    def _conditions(self) -> list[rpc.Compare]:
        """After a restore, another worker may have created the same key at the same revision."""
        return [self.compare(), rpc.Compare(key=self.key, target=rpc.Compare.LEASE, lease=self.lease.id)]

    async def finish(self) -> None:
        """Delete the job. Raises NotHeld if another worker may have it."""
        self.unguard()
        await self.transact(Delete(self.job.key).operation(), Delete(self.key).operation())
        self._is_finished = True

    async def leave(self) -> bool:
        return await self._renewer.free(self.lease, self._give_up)

    async def _give_up(self) -> None:
        """If this fails, the lease is revoked, and so the job is free again at once."""
        if self._is_finished:
            return
        if self._jobs.is_exhausted(self.job):
            await self.transact(*self._jobs.setting_aside(self.job), Delete(self.key).operation())
            self._jobs.log_set_aside(self.job)
        elif self.delay is not None:
            await self.transact(Put(self.key, b"").operation(), ttl=self.delay)
        else:
            await self.transact(Delete(self.key).operation())


class AsyncJob(AsyncHolding, Generic[V]):
    """`Job` for the tasks of an event loop."""

    def __init__(self, jobs: _Jobs[V], on_lost: OnLost | None) -> None:
        self._sending = sending = asyncio.Lock()
        """Locked while the request that takes a job has no response."""
        super().__init__(jobs.renewer, jobs.name, lambda _: _JobTicket(jobs, sending), on_lost)
        self._codec = jobs.codec
        self._job = KeyValue()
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
        self._value = self._value or [self._codec.decode(self._job.key, self._job.value)]
        return self._value[0]

    @property
    def attempts(self) -> int:
        """How often a worker has taken the job, including this time."""
        return self._job.version - 1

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

    async def release(self, delay: Seconds = 0) -> None:
        """Return the job to its position in the queue. No worker gets it for `delay` seconds. If this was the last of
        the queue's `max_attempts`, the job is set aside instead."""
        seconds = _checked_delay(delay)
        self._is_settled = True
        cast(_JobTicket, self.holder()).delay = seconds
        await super().release()

    def _describe(self) -> str:
        id = self._job.key.rpartition(b"/")[2].decode(errors="replace")
        return f"id {id}, attempt {self.attempts}, {super()._describe()}"

    async def _await_sent(self) -> None:
        async with self._sending:  # else `attempts` would count a job that no worker has got
            pass

    def _hold(self, ticket: Ticket, owner: object) -> None:
        self._job = cast(_JobTicket, ticket).job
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
    # value, attempts, ack, release

    @property
    def value(self) -> V:
        """The value that was put into the queue. It is decoded only now, so a bad job can still be acknowledged."""
        return self._twin.value

    @property
    def attempts(self) -> int:
        """How often a worker has taken the job, including this time."""
        return self._twin.attempts

    def ack(self) -> None:
        """Remove the job from the queue. Raises NotHeld if it was lost: then it is done again."""
        self._portal.run(self._twin.ack())

    def release(self, delay: Seconds = 0) -> None:
        """Return the job to its position in the queue. No worker gets it for `delay` seconds. If this was the last of
        the queue's `max_attempts`, the job is set aside instead."""
        self._portal.run(self._twin.release(delay))


class AsyncQueue(Generic[V]):
    """`Queue` for the tasks of an event loop."""

    def __init__(self, renewer: LeaseRenewer, name: bytes, codec: Choice, ttl: int, max_attempts: int | None) -> None:
        self._store = renewer.store
        self._jobs = _Jobs[V](renewer, name, codec, ttl, max_attempts)

    def __repr__(self) -> str:
        return f"<AsyncQueue {self._jobs.name!r}>"

    async def put(self, value: V, delay: Seconds = 0) -> None:
        """As `Queue.put`."""
        await self._put(self._jobs.codec.encode(value), delay)

    async def take(
        self, timeout: Seconds | None = None, on_lost: OnLost | None = None, *, stop: Stop | None = None
    ) -> AsyncJob[V] | None:
        """As `Queue.take`."""
        job = AsyncJob(self._jobs, on_lost)
        try:
            # A request that takes a job counts as an attempt, so the worker has to get that job.
            taking = partial(job.take, caller(), True, timeout)
            return job if await unless_stopped(taking, stop, job._sending.locked) else None
        except asyncio.CancelledError:
            job.give_back()  # it may have been taken in the same moment
            raise

    async def count(self) -> int:
        """The number of jobs that are neither acknowledged nor set aside."""
        start, end = self._jobs.jobs
        return (await self._store.range(rpc.RangeRequest(key=start, range_end=end, count_only=True))).count

    @property
    def failed(self) -> AsyncView[V]:
        """As `Queue.failed`."""
        return AsyncView(self._store.client, self._jobs.failed[0], self._jobs.codec_choice)

    async def retry(self, id: str) -> bool:
        """Put a job of `failed` back at the end of the queue, with all its attempts. Returns False if there is none
        with this id."""
        name, deadline = as_bytes("id", id), time.monotonic() + self._store.timeout
        for job in (await self._store.range(rpc.RangeRequest(key=self._jobs.failed[0] + name))).kvs:
            move: list[Operation] = [Put(self._jobs.jobs[0] + name, job.value), Delete(job.key)]
            request, _ = transaction_request(Unchanged(entry_of(job)), move, ())
            return (await self._store.transact(request, deadline)).succeeded
        return False

    async def _put(self, data: bytes, delay: Seconds) -> None:
        id, seconds = uuid4().hex.encode(), _checked_delay(delay)
        if seconds is None:
            await self._store.put(rpc.PutRequest(key=self._jobs.jobs[0] + id, value=data))
        else:
            puts = [Put(self._jobs.jobs[0] + id, data), Put(self._jobs.taken[0] + id, b"", ttl=seconds)]
            await self._store.transact_with_ttls(*transaction_request((), puts, ()))

    async def _undo(self, job: AsyncJob[V] | None) -> None:
        if job is not None:
            job.give_back()


class Queue(Blocking[AsyncQueue[V]]):
    """Jobs for any number of workers, the oldest first. No job is lost, but one may be done more than once."""

    def put(self, value: V, delay: Seconds = 0) -> None:
        """Add a job at the end. No worker gets it for `delay` seconds."""
        data = self._twin._jobs.codec.encode(value)  # here, since a codec must not block the event loop
        self._portal.run(self._twin._put(data, delay))

    @property
    def failed(self) -> View[V]:
        """The jobs that were set aside after `max_attempts`: id -> value. Deleting an item discards the job."""
        return View(self._twin._store.client, self._twin._jobs.failed[0], self._twin._jobs.codec_choice)

    def take(
        self, timeout: Seconds | None = None, on_lost: OnLost | None = None, *, stop: Stop | None = None
    ) -> Job[V] | None:
        """Wait for the oldest job that no worker holds, and hold it. Returns None if there is none within `timeout`
        seconds, or before the event `stop` is set. Without a timeout, it waits through outages too. `on_lost` is called
        if the job's lease ends while this worker holds it."""
        job = self._portal.run(self._twin.take(timeout, on_lost, stop=stop), undo=self._twin._undo)
        return None if job is None else Job(self._portal, job)

    # Generated from AsyncQueue by scripts/generate_blocking.py, up to the end of the class:
    # count, retry

    def count(self) -> int:
        """The number of jobs that are neither acknowledged nor set aside."""
        return self._portal.run(self._twin.count())

    def retry(self, id: str) -> bool:
        """Put a job of `failed` back at the end of the queue, with all its attempts. Returns False if there is none
        with this id."""
        return self._portal.run(self._twin.retry(id))
