"""What the programs do besides: they put and do jobs, share a semaphore, count, and write keys that expire."""

import asyncio
from collections.abc import Callable
from random import Random

from raftkv.client.async_client import AsyncClient
from raftkv.client.coordination.queues.consumers import AsyncQueueGroup
from raftkv.client.coordination.queues.jobs import AsyncJob
from raftkv.client.coordination.queues.queue import AsyncQueue
from raftkv.client.errors import Error, NotApplied
from tests.harness.simulation.programs.everyday_rules import (
    COUNTER,
    EXPIRING,
    MAX_ATTEMPTS,
    PERMITS,
    PROLONGED,
    QUEUES,
    SEMAPHORE,
    UNSERVED,
    EverydayRules,
)
from tests.harness.simulation.programs.process import Process
from tests.harness.simulation.world import PlannedFailure, Violation, World


class EverydayWork:
    def __init__(
        self,
        world: World,
        rules: EverydayRules,
        rng: Random,
        process: Process,
        client: AsyncClient,
        new_value: Callable[[], bytes],
    ) -> None:
        self._world, self._rules, self._rng, self._process, self._client = world, rules, rng, process, client
        self._new_value = new_value
        self._last_token = 0
        options = (bytes, bytes), self._ttl(), MAX_ATTEMPTS
        self._queues = [client.queue(name, *options) for name in QUEUES]
        self._fair, self._ordered = (client.queue_group(QUEUES, *options, ordered=each) for each in (False, True))

    async def produce(self, is_finishing: Callable[[], bool]) -> None:
        calls = self._put, self._put, self._increment, self._write, self._prolong, self._use_permit
        while not is_finishing():
            await self._pause()
            try:
                await self._rng.choice(calls)()
            except Error as error:
                self._fail(error)

    async def consume(self, is_finishing: Callable[[], bool]) -> None:
        """Never ends. Finally it waits without a timeout, so the queue gets empty only if each job wakes a worker."""
        while True:
            timeout = None if is_finishing() else self._rng.choice([0, 0.1, 2.0, None])
            source = self._rng.choice([self._fair, self._ordered, *([] if timeout is None else self._queues)])
            try:
                if not is_finishing() and self._rng.random() < 0.2:
                    await self._work(source)
                elif job := await source.take(timeout):
                    self._rules.taken(job, QUEUES if source is self._fair else ())
                    await self._do(job)
                else:
                    await self._pause()
            except Error as error:
                self._fail(error)
                await self._pause()

    async def _work(self, source: AsyncQueue[bytes] | AsyncQueueGroup[bytes]) -> None:
        """Run `work` for a while, and then stop or cancel it. No fault may end it earlier."""
        stop = asyncio.Event()
        prefetch = self._rng.choice([1, 4, 16]) if self._rules.has_prefetch else 1

        async def handle(job: AsyncJob[bytes]) -> None:
            try:
                self._rules.taken(job, QUEUES if source is self._fair else ())
                if prefetch > 1 and self._rng.random() < 0.8:
                    self._handle_at_once(job)
                else:
                    await self._rng.choice([self._do, self._handle, self._handle, self._handle])(job)
            except Error as error:
                self._fail(error)
                raise PlannedFailure from error

        for _ in range(self._rng.choice([0, 6])):  # a backlog lets acknowledgements share requests with takes
            await self._put()
        if prefetch > 1:
            for outcome in await asyncio.gather(*(self._put() for _ in range(12)), return_exceptions=True):
                if outcome is not None:
                    raise outcome
        loop = asyncio.ensure_future(source.work(handle, stop=stop, prefetch=prefetch))
        await asyncio.wait([loop], timeout=4 * self._rng.random())
        has_ended_early = loop.done()
        self._rng.choice([stop.set, loop.cancel])()
        await asyncio.wait([loop])
        if not loop.cancelled() and (has_ended_early or loop.exception()):
            raise Violation(f"the worker loop of {self._process.name} has ended with {loop.exception()!r}")
        self._note("worker loops", b"cancelled" if loop.cancelled() else b"stopped")

    async def _handle(self, job: AsyncJob[bytes]) -> None:
        """Leave it to the loop to settle the job. It may acknowledge the job only if this function returns."""
        id, token = job.id.encode(), job.token
        with self._rules.holding(self._process, job):
            await self._pause()
        if self._rng.random() < 0.2:
            self._note("jobs failed in a loop", id)
            raise PlannedFailure
        self._rules.acknowledging.add((id, token))
        self._note("jobs done in a loop", id)

    def _handle_at_once(self, job: AsyncJob[bytes]) -> None:
        """Like `_handle`, but so fast that the loop prefetches."""
        with self._rules.holding(self._process, job):
            if not job.is_held():
                raise Violation(f"{self._process.name} begins job {job.id}, which it has lost")
        self._rules.acknowledging.add((job.id.encode(), job.token))
        is_prefetched = job.token == self._last_token + 1
        self._last_token = job.token
        self._note("prefetched jobs done" if is_prefetched else "jobs done in a loop", job.id.encode())

    async def _put(self) -> None:
        id, queue = self._new_value(), self._rng.choice(self._queues)
        delay, priority = self._rng.choice([0, 0, 0, 2]), self._rng.choice([0, 0, -1, 7])
        if expires := self._rng.choice([None, None, delay + 1]):
            self._rules.expiries[id] = expires, self._world.now
            if priority < 0:
                queue = self._client.queue(UNSERVED, (bytes, bytes))
        try:
            await queue.put(b"job " + id, delay, id=id.decode(), priority=priority, expires=expires)
        except NotApplied:
            self._rules.put(id, is_applied=False)
            raise
        self._rules.put(id, is_applied=True)
        self._note("jobs put", id)
        if self._rng.random() < 0.1:
            self._rules.cancelling.add(id)
            if await queue.cancel(id.decode()):
                self._rules.removed(id)
            self._rules.cancelling.remove(id)

    async def _do(self, job: AsyncJob[bytes]) -> None:
        id, token = job.id.encode(), job.token
        self._note("jobs taken", id)
        with self._rules.holding(self._process, job):
            await self._pause()
        if self._rng.random() < 0.3:
            await job.release(self._rng.choice([0, 0, 1]), count_attempt=self._rng.random() < 0.7)
            self._note("jobs returned", id)
        else:
            self._rules.acknowledging.add((id, token))
            await job.ack()
            self._rules.removed(id)
            self._note("jobs acknowledged", id)

    async def _use_permit(self) -> None:
        async with self._client.semaphore(SEMAPHORE, PERMITS, self._ttl()) as permit:
            self._note("permits taken", b"%d" % permit.token)
            with self._rules.holding(self._process, permit):
                for _ in range(self._rng.choice([0, 2, 6])):
                    await self._pause()

    async def _increment(self) -> None:
        self._rules.increments["possible"] += 1
        try:
            count = await self._client.incr(COUNTER, ttl=self._ttl())
        except NotApplied:
            self._rules.increments["possible"] -= 1
            raise
        self._rules.incremented()
        self._note("increments with a ttl", b"%d" % count)

    async def _write(self) -> None:
        write = self._rng.choice([self._client.set, self._client.put, self._client.set_if_absent])
        key, ttl = EXPIRING + b"%d" % self._rng.randrange(4), self._ttl()
        await write(key, b"%d %.6f %s" % (ttl, self._world.now, self._new_value()), ttl=ttl)
        self._note("writes with a ttl", key)

    async def _prolong(self) -> None:
        if not await self._client.expire(PROLONGED, self._ttl()):
            await self._client.set(PROLONGED, self._new_value(), ttl=self._ttl())

    def _ttl(self) -> int:
        return self._rng.choice([1, 2, 5])

    async def _pause(self) -> None:
        await asyncio.sleep(self._process.connections.step * 2 * self._rng.random())

    def _fail(self, error: Error) -> None:
        if error.code == "PERMISSION_DENIED":
            raise Violation(f"{self._process.name} has the rights, and is refused: {error}")
        self._note("failed calls", f"{type(error).__name__}: {error}".encode())

    def _note(self, row: str, detail: bytes) -> None:
        self._world.count("jobs and times to live", row)
        self._world.tell(self._process.name, f"{row}: {detail.decode()}")
