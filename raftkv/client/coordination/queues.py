"""Work queues (`client.queue`): a job stays in the queue until a worker acknowledges it.

Each job is a key `<name>/jobs/<id>`. A worker holds it like a lock (holding.py), by a key `<name>/taken/<id>` with its
lease. The acknowledgement deletes both keys. If the worker dies, only the second one goes, and the job is free again.
"""

from __future__ import annotations

import asyncio
import threading
from contextlib import suppress
from functools import cached_property
from types import TracebackType
from typing import Any, Final, Generic, TypeVar
from uuid import uuid4

from raftkv.client.coordination.holding import AsyncHolding, Holding
from raftkv.client.coordination.leases import OnLost
from raftkv.client.coordination.wait_queue import Ticket, WaitQueues
from raftkv.client.errors import Error, NotApplied, NotHeld
from raftkv.client.keys.codecs import Codec
from raftkv.client.keys.transactions import Absent, Delete, Exists, Get, Put
from raftkv.client.portal import Portal
from raftkv.client.watches.change import next_change
from raftkv.protocol.lock_keys import bounds
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import KeyValue

V = TypeVar("V")
_CANDIDATES: Final = 8
"""How many free jobs a worker reads at once. Other workers may take the first ones before it."""


class _Jobs(Generic[V]):
    """The keys of one queue."""

    def __init__(self, queues: WaitQueues, name: bytes, codec: Codec[V], ttl: int) -> None:
        self.queues, self.name, self.codec, self.ttl = queues, name, codec, ttl
        self.jobs, self.taken = bounds(name + b"/jobs"), bounds(name + b"/taken")

    def put_request(self, value: V) -> rpc.PutRequest:
        return rpc.PutRequest(key=self.jobs[0] + uuid4().hex.encode(), value=self.codec.encode(value))

    async def count(self) -> int:
        start, end = self.jobs
        return (await self.queues.store.range(rpc.RangeRequest(key=start, range_end=end, count_only=True))).count

    async def free(self) -> tuple[list[bytes], int]:
        """Return the ids of the oldest jobs that no worker holds, and a revision that is not later than the reads."""
        store = self.queues.store
        taken = await store.range(rpc.RangeRequest(key=self.taken[0], range_end=self.taken[1], keys_only=True))
        request = rpc.RangeRequest(key=self.jobs[0], range_end=self.jobs[1], keys_only=True)
        request.sort_target, request.sort_order = rpc.RangeRequest.CREATE, rpc.RangeRequest.ASCEND
        request.limit = len(taken.kvs) + _CANDIDATES
        held = {item.key.removeprefix(self.taken[0]) for item in taken.kvs}
        ids = [item.key.removeprefix(self.jobs[0]) for item in (await store.range(request)).kvs]
        return [id for id in ids if id not in held], taken.header.revision


class _JobTicket(Ticket):
    """A worker's hold on a job."""

    def __init__(self, jobs: _Jobs[Any]) -> None:
        super().__init__(jobs.queues, jobs.name, jobs.ttl)
        self.job = KeyValue()
        self._jobs = jobs
        self._is_finished = False

    async def reach_front(self, waits: bool = True) -> bool:
        """Take the oldest free job. Returns False if the lease ends first, or, without `waits`, if there is none."""
        start, end = bounds(self._name)
        while True:
            ids, revision = await self._jobs.free()
            for id in ids:
                if await self._take(id):
                    return self.lease.is_alive
            if not (ids or waits):
                return False
            self.is_behind.set()  # from now on, the end of the timeout means that there was no job
            if not ids:
                with next_change(self._queues.store, start, revision, end) as change:
                    await change.outcome

    async def _take(self, id: bytes) -> bool:
        await self.lease.grant()
        job, self.key = self._jobs.jobs[0] + id, self._jobs.taken[0] + id
        count = rpc.RequestOp(request_put=rpc.PutRequest(key=job, ignore_value=True))  # in the key's version
        request = rpc.TxnRequest(
            compare=[Exists(job).compare(), Absent(self.key).compare()],
            success=[Put(self.key, b"", self.lease.id).operation(), count, Get(job).operation()],
        )
        try:
            response = await self._queues.store.transact(request)
        except NotApplied as refusal:
            if refusal.code != "NOT_FOUND":
                raise
            self._queues.renewer.lose(self.lease)  # it was revoked, or has expired while this process was paused
            return False
        if response.succeeded:
            self.revision, [self.job] = response.header.revision, response.responses[2].response_range.kvs
        return response.succeeded

    async def finish(self) -> None:
        """Delete the job. Raises NotHeld if another worker may have it."""
        self.unguard()
        await self.transact(Delete(self.job.key).operation(), Delete(self.key).operation())
        self._is_finished = True

    async def leave(self) -> bool:
        if self._is_finished:
            return await self._queues.renewer.free(self.lease, lambda: asyncio.sleep(0))
        return await super().leave()


class _Job(Generic[V]):
    _codec: Codec[V]
    _holding: AsyncHolding
    _job_ticket: _JobTicket
    _is_settled = False
    """The program has called `ack` or `release`."""

    @cached_property
    def value(self) -> V:
        """The value that was put into the queue. It is decoded only now, so a bad job can still be acknowledged."""
        return self._codec.decode(self._job_ticket.job.key, self._job_ticket.job.value)

    @property
    def attempts(self) -> int:
        """How often a worker has taken the job, including this time."""
        return self._job_ticket.job.version - 1

    async def _wait(self, owner: object, timeout: float | None) -> bool:
        is_held = await self._holding.take(owner, True, -1 if timeout is None else timeout)
        if is_held:
            ticket = self._holding.holder()
            assert isinstance(ticket, _JobTicket)
            self._job_ticket = ticket
        return is_held

    async def _ack(self) -> None:
        self._is_settled = True
        self._holding.holder()
        try:
            await self._job_ticket.finish()
        except BaseException:
            self._holding.give_back()
            raise
        with suppress(NotHeld):  # the job is done, even if its lease has ended since
            await AsyncHolding.release(self._holding)

    async def _release(self) -> None:
        self._is_settled = True
        await AsyncHolding.release(self._holding)

    async def _end_block(self, has_failed: bool) -> None:
        if self._is_settled:
            return
        if has_failed:
            with suppress(Error):
                await self._release()
        else:
            await self._ack()


class AsyncJob(_Job[V], AsyncHolding):
    """`Job` for the tasks of an event loop."""

    def __init__(self, jobs: _Jobs[V], on_lost: OnLost | None) -> None:
        AsyncHolding.__init__(self, jobs.queues.renewer, lambda _: _JobTicket(jobs), on_lost)
        self._codec, self._holding = jobs.codec, self

    async def __aenter__(self) -> AsyncJob[V]:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._end_block(kind is not None)

    async def ack(self) -> None:
        """Remove the job from the queue. Raises NotHeld if it was lost: then it is done again."""
        await self._ack()

    async def release(self) -> None:
        """Return the job to its position in the queue."""
        await self._release()


class Job(_Job[V], Holding):
    """A job that this worker holds. It has `lost`, `token`, `set` and `delete` like a lock.

        with queue.take() as job:
            handle(job.value)

    The end of the block acknowledges the job. An exception returns it to the queue.
    """

    def __init__(self, portal: Portal, jobs: _Jobs[V], on_lost: OnLost | None) -> None:
        Holding.__init__(self, portal, jobs.queues.renewer, lambda _: _JobTicket(jobs), on_lost)
        self._codec = jobs.codec

    def __enter__(self) -> Job[V]:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with suppress(*([Error] if kind else [])):  # the client may be closed
            self._portal.run(self._end_block(kind is not None))

    def ack(self) -> None:
        """Remove the job from the queue. Raises NotHeld if it was lost: then it is done again."""
        self._portal.run(self._ack())

    def release(self) -> None:
        """Return the job to its position in the queue."""
        self._portal.run(self._release())


class AsyncQueue(Generic[V]):
    """`Queue` for the tasks of an event loop."""

    def __init__(self, queues: WaitQueues, name: bytes, codec: Codec[V], ttl: int) -> None:
        self._jobs = _Jobs(queues, name, codec, ttl)

    async def put(self, value: V) -> None:
        """Add a job at the end."""
        await self._jobs.queues.store.put(self._jobs.put_request(value))

    async def take(self, timeout: float | None = None, on_lost: OnLost | None = None) -> AsyncJob[V] | None:
        """As `Queue.take`."""
        job = AsyncJob(self._jobs, on_lost)
        return job if await job._wait(asyncio.current_task(), timeout) else None

    async def count(self) -> int:
        """The number of jobs that have not been acknowledged."""
        return await self._jobs.count()


class Queue(Generic[V]):
    """Jobs for any number of workers, the oldest first. No job is lost, but one may be done more than once."""

    def __init__(self, portal: Portal, queues: WaitQueues, name: bytes, codec: Codec[V], ttl: int) -> None:
        self._portal = portal
        self._jobs = _Jobs(queues, name, codec, ttl)

    def put(self, value: V) -> None:
        """Add a job at the end."""
        self._portal.run(self._portal.store.put(self._jobs.put_request(value)))

    def take(self, timeout: float | None = None, on_lost: OnLost | None = None) -> Job[V] | None:
        """Wait for the oldest job that no worker holds, and hold it. Returns None if there is none within `timeout`
        seconds. `on_lost` is called if the job's lease ends while this worker holds it."""
        job = Job(self._portal, self._jobs, on_lost)
        return job if self._portal.run(job._wait(threading.get_ident(), timeout), undo=job._holding.undo) else None

    def count(self) -> int:
        """The number of jobs that have not been acknowledged."""
        return self._portal.run(self._jobs.count())
