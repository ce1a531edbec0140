"""Takes and acknowledges the jobs of one kombu connection in a thread, so that the worker never waits for a commit."""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timezone
from functools import partial
from typing import Any, Final, TypeVar

from kombu.utils import json

from raftkv import AsyncClient, AsyncJob, AsyncQueueGroup, AsyncWatch, Delete, Error
from raftkv.client.internal import cluster_of
from raftkv.contrib.celery import attempts, pieces
from raftkv.contrib.celery.broker import LARGE, RAW, Broker
from raftkv.contrib.celery.calls import UNSTORED
from raftkv.contrib.celery.loop_thread import LoopThread
from raftkv.contrib.common import (
    LOG,
    PAUSE_S,
    REFUSED_PAUSE_S,
    is_outage,
    is_refusal,
    is_worker,
    note_refusal,
    warn_once,
)
from raftkv.contrib.settings import client_settings

T = TypeVar("T")

_MOST_TAKES: Final = 32
_LINGER_S: Final = 0.025
"""Jobs that arrive or end more often than this are taken and acknowledged together. A commit costs more than a task."""
_MOST_HELD: Final = 256
"""Celery takes all tasks with a countdown, and each has a lease to renew. Further ones wait in the queue."""
_MOST_UNCONFIRMED: Final = 10_000
"""A job that another worker has taken meanwhile is never confirmed."""
_SETTLE_S: Final = 10.0
"""The longest wait for acknowledgements that are under way."""


@dataclass(eq=False)
class Delivery:
    queue: str
    payload: dict[str, Any]
    job: AsyncJob[bytes] | None = None
    """None for a broadcast."""
    arrived_at: float = field(default_factory=time.monotonic)
    is_dead_letter: bool = False
    cluster_id: bytes | None = None

    @property
    def tag(self) -> str:
        return str(self.payload["properties"]["delivery_tag"])

    @property
    def task_id(self) -> str | None:
        headers = self.payload.get("headers")
        return str(headers.get("id")) if isinstance(headers, dict) else None

    @property
    def countdown(self) -> float:
        with suppress(LookupError, TypeError, ValueError):
            eta = datetime.fromisoformat(self.payload["headers"]["eta"])
            return eta.replace(tzinfo=eta.tzinfo or timezone.utc).timestamp() - time.time()  # as Celery reads it
        return 0


class Receiver:
    """The connection's thread calls the plain methods, and hands the coroutines to `run` or `start`."""

    def __init__(self, broker: Broker, ttl: float, max_attempts: int | None = None) -> None:
        self._broker, self._ttl, self._max_attempts = broker, ttl, max_attempts
        self._queue_prefix = broker.queue_key("")
        self._held: dict[str, Delivery] = {}
        self._unconfirmed: dict[str, bytes | None] = {}
        """The tags that the consumer has acknowledged but the cluster has not, with that cluster's id. They are not
        delivered again, except by a restored cluster, which may lack their results."""
        self._settling: set[asyncio.Task[None]] = set()
        self._ended_tasks: deque[tuple[str, bool, bool, float]] = deque()
        """The arguments of `settle`."""
        self._is_flush_due = False
        self._flushed_at = 0.0
        self._ahead = 0
        self._waiting: list[asyncio.Future[None]] = []
        self._process = os.getpid()
        self.failure: BaseException | None = None
        """Why a consumer has ended."""
        self.bell, self._ringer = socket.socketpair()
        """Becomes readable when a delivery or a failure arrives."""
        self._ringer.setblocking(False)
        self._has_rung = False
        self._thread = LoopThread()
        self._loop = self._thread.loop
        self._client = self.run(self._connect())

    async def _connect(self) -> AsyncClient:
        url, options = client_settings(self._broker.url, {"password": self._broker.password})
        return AsyncClient(url, **options)

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child, which lacks the thread."""
        return self._process != os.getpid()

    @property
    def ahead(self) -> int:
        """How many jobs to take beyond the prefetch count, so that quick tasks do not run out between two commits."""
        return self._ahead if time.monotonic() < self._flushed_at + 4 * _LINGER_S else 0

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return self._thread.run(coroutine)

    def start(self, coroutine: Coroutine[Any, Any, None]) -> Callable[[], None]:
        """Run a consumer. Returns a function that stops it; afterwards it delivers nothing."""

        async def begin() -> asyncio.Task[None]:
            task = asyncio.create_task(coroutine)
            task.add_done_callback(self._ended)
            return task

        async def stop() -> None:
            task.cancel()
            await asyncio.wait([task])

        task = self.run(begin())
        return lambda: self.run(stop())

    def settle(self, tag: str, is_done: bool, count_attempt: bool = True, delay: float = 0) -> None:
        """Acknowledge a delivery, or return it to its queue."""
        self._ended_tasks.append((tag, is_done, count_attempt, delay))
        if not self._is_flush_due:
            self._is_flush_due = True
            # A worker that holds few jobs would be idle meanwhile.
            linger = self._flushed_at + _LINGER_S * min(len(self._held) / 8, 1) - time.monotonic()
            self._loop.call_soon_threadsafe(self._loop.call_later, linger, self._flush)

    def mark_dead_letter(self, tag: str) -> None:
        """When the delivery is done, it is set aside, and not deleted."""
        if delivery := self._held.get(tag):
            delivery.is_dead_letter = True

    def holds(self, tag: str) -> bool:
        """Whether it is certain that no other worker has the job."""
        return bool((delivery := self._held.get(tag)) and delivery.job and delivery.job.remaining)

    def made_room(self) -> None:
        self._loop.call_soon_threadsafe(self._wake)

    def silence(self) -> None:
        """Call this when the bell is readable, before looking for deliveries."""
        self.bell.recv(4096)
        self._has_rung = False

    def ring(self) -> None:
        if not self._has_rung:
            self._has_rung = True
            self._ringer.send(b"!")

    def close(self) -> None:
        async def finish() -> None:
            await self._await_settled()
            await self._client.close()
            if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)

        self.run(finish())
        self._thread.stop()
        self.bell.close()
        self._ringer.close()

    def _group(self, names: list[str], ordered: bool = False) -> AsyncQueueGroup[bytes]:
        return self._client.queue_group([*map(self._broker.queue_key, names)], RAW, self._ttl, ordered=ordered)

    async def _take(self, queues: AsyncQueueGroup[bytes], timeout: float | None) -> Delivery | None:
        while job := await queues.take(timeout, through_outages=True):
            name = job.queue.decode().removeprefix(self._queue_prefix)
            tag, identity = f"{name}/{job.id}", cluster_of(self._client).search.identity
            cluster_id = identity.cluster_id if identity else None
            try:
                value = await self._whole(name, job.value)
                await self._keep_pieces(name, job.value)
            except BaseException:
                self._finish(Delivery(name, {}, job), False, False)
                raise
            if tag in self._held:  # its lease was lost, but this worker still has the task
                self._held[tag].job = job
            elif cluster_id and self._unconfirmed.get(tag) == cluster_id:
                self._finish(Delivery(name, json.loads(value or "{}"), job, cluster_id=cluster_id), True)
            elif value is None:
                LOG.warning("raftkv: the large message %s is dropped: it is done, expired, or was not fully sent", tag)
                self._finish(Delivery(name, {}, job), True)
            else:
                try:
                    payload = json.loads(value)
                    payload["properties"]["delivery_tag"] = tag
                    payload["properties"]["delivery_info"]["redelivered"] = attempts.earlier_attempts(job) > 0
                except (ValueError, LookupError, TypeError) as error:
                    LOG.error("raftkv: job %s is no message of Celery, and is put off for an hour: %s", tag, error)
                    self._finish(Delivery(name, {}, job), False, delay=3600)
                else:
                    delivery = Delivery(name, payload, job, cluster_id=cluster_id)
                    if not self._set_aside_at_limit(delivery, job):
                        return self._held.setdefault(tag, delivery)
        return None

    def _set_aside_at_limit(self, delivery: Delivery, job: AsyncJob[bytes]) -> bool:
        count = attempts.earlier_attempts(job)
        if self._max_attempts is None or count < self._max_attempts or delivery.countdown > 0:
            return False
        self._move(job, attempts.set_aside(self._client, job, f"task {delivery.task_id} has had {count} attempts"))
        return True

    async def _keep_pieces(self, queue: str, value: bytes) -> None:
        """A job that was taken no longer expires. The last piece shows whether any still does."""
        keys = pieces.keys(self._broker.pieces_of(queue), value)
        with suppress(Error):  # the task can run all the same
            if keys and await self._client.ttl(keys[-1]) is not None:
                for key in keys:
                    await self._client.expire(key, None)

    async def _whole(self, queue: str, value: bytes) -> bytes | None:
        keys = pieces.keys(self._broker.pieces_of(queue), value)
        return pieces.join([await _outlast(partial(self._client.get, key)) for key in keys]) if keys else value

    async def get(self, name: str) -> Delivery | None:
        """Take a job without waiting. One that was just requeued is found."""
        await self._await_settled()
        return await self._take(self._group([name]), 0)

    async def consume(self, names: list[str], ordered: bool, inbox: deque[Delivery], room: Callable[[], float]) -> None:
        """Only one call waits at an empty queue, so that idle workers get jobs in turn. While there are jobs, more and
        more are taken at once."""
        queues = self._group(names, ordered)
        arrivals: deque[float] = deque(maxlen=_MOST_TAKES)

        async def fetch(timeout: float | None) -> bool:
            try:
                delivery = await self._take(queues, timeout)
            except Error as error:
                if timeout is None and not await _pause_if_refused(error):  # this call outlasts outages
                    raise
                return False
            if delivery is None:
                return False
            arrivals.append(delivery.arrived_at)
            if delivery.job and attempts.must_give_way(delivery.job):
                del self._held[delivery.tag]
                self._move(delivery.job, attempts.move_to_end(self._client, delivery.job))
            elif len(self._held) > _MOST_HELD and (delay := int(delivery.countdown) - 1) > 0:
                self.settle(delivery.tag, False, False, delay)
            else:
                inbox.append(delivery)
                self.ring()
            return True

        most = 0
        while True:
            while (free := room()) < 1:
                self._waiting.append(self._loop.create_future())
                await self._waiting[-1]
            fetches = [fetch(0) for _ in range(int(min(free, most)))] or [fetch(None)]
            most = min(2 * most or 1, _MOST_TAKES) if all(await asyncio.gather(*fetches)) else 0
            since = time.monotonic() - _LINGER_S
            if not most and (recent := sum(at > since for at in arrivals)) > 1:
                self._is_flush_due = True
                try:
                    await asyncio.sleep(_LINGER_S)
                finally:
                    self._flush()
                await asyncio.sleep(0)  # as in `_finish`
                queues, most = self._group(names, ordered), recent + 2  # a new group takes without asking first

    async def watch(self, exchange: str) -> AsyncWatch:
        return await self._client.watch(prefix=self._broker.broadcast_key(exchange))

    async def listen(self, name: str, inbox: deque[Delivery], exchange: str, watch: AsyncWatch) -> None:
        keys = [(self._broker.broadcast_key(exchange) + end).encode() for end in ("", LARGE)]
        while True:
            try:
                async for event in watch:
                    if event.key in keys and event.value and (value := await self._whole("", event.value)):
                        inbox.append(Delivery(name, json.loads(value)))
                        self.ring()
            except Error as error:  # the worker was cut off for long, or the cluster was restored
                if is_outage(error):
                    LOG.warning("raftkv: broadcasts of %s may have been missed: %s", exchange, error)
                elif error.code == "RESOURCE_EXHAUSTED":  # tasks need no watch, so they go on
                    warn_once(f"broadcasts of {exchange} are missed until a watch is free: {error}")
                    await asyncio.sleep(REFUSED_PAUSE_S)
                elif not await _pause_if_refused(error):
                    raise
            finally:
                await watch.close()
            await asyncio.sleep(PAUSE_S)
            watch = self._client.watch(prefix=self._broker.broadcast_key(exchange))

    def _ended(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled():
            self.failure = task.exception()
            self.ring()

    def _wake(self) -> None:
        while self._waiting:
            if not (waiter := self._waiting.pop()).done():
                waiter.set_result(None)

    def _flush(self) -> None:
        self._is_flush_due, self._flushed_at, done = False, time.monotonic(), 0
        while self._ended_tasks:
            tag, is_done, count_attempt, delay = self._ended_tasks.popleft()
            if delivery := self._held.pop(tag, None):
                self._finish(delivery, is_done, count_attempt, delay)
                done += is_done
        self._ahead = 3 * max(done - 1, 0)
        self._wake()

    async def _await_settled(self) -> None:
        self._flush()
        if self._settling:
            await asyncio.wait(self._settling, timeout=_SETTLE_S)

    def _finish(self, delivery: Delivery, is_done: bool, count_attempt: bool = True, delay: float = 0) -> None:
        async def send(job: AsyncJob[bytes]) -> None:
            await asyncio.sleep(0)  # the take of the next job then shares the commit
            try:
                await (self._ack(delivery, job) if is_done else job.release(delay, count_attempt=count_attempt))
            except Error as error:
                if is_done:
                    LOG.warning("raftkv: a task that is done may run again: %s", error)

        if delivery.job and delivery.is_dead_letter:
            self._move(delivery.job, attempts.set_aside(self._client, delivery.job, "a consumer has rejected it"))
        elif delivery.job:
            self._begin_settling(send(delivery.job))

    def _move(self, job: AsyncJob[bytes], moving: Coroutine[Any, Any, None]) -> None:
        async def move() -> None:
            with suppress(Error):
                try:
                    await moving
                finally:
                    await job.release(count_attempt=False)  # if the job is still there, the next worker moves it

        self._begin_settling(move())

    def _begin_settling(self, coroutine: Coroutine[Any, Any, None]) -> None:
        self._settling.add(task := asyncio.create_task(coroutine))
        task.add_done_callback(self._settling.discard)

    async def _ack(self, delivery: Delivery, job: AsyncJob[bytes]) -> None:
        self._unconfirmed[tag := f"{delivery.queue}/{job.id}"] = delivery.cluster_id
        if len(self._unconfirmed) > _MOST_UNCONFIRMED:
            del self._unconfirmed[next(iter(self._unconfirmed))]
        while delivery.task_id in UNSTORED.task_ids:
            await asyncio.sleep(PAUSE_S)
        if name := pieces.name_of(job.value):  # first, since nothing would delete pieces that have no job
            prefix = self._broker.pieces_of(delivery.queue) + name.encode()
            await _outlast(lambda: self._client.transaction(then=Delete(prefix=prefix)))
        await job.ack()
        self._unconfirmed.pop(tag, None)


async def _pause_if_refused(error: Error) -> bool:
    """An error would make Celery reconnect, and give back the tasks that it runs."""
    if not (is_refusal(error) and is_worker()):
        return False
    note_refusal(error)
    await asyncio.sleep(REFUSED_PAUSE_S)
    return True


async def _outlast(call: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Repeat an idempotent call that needs no space, while the cluster is down or overloaded."""
    while True:
        try:
            return await call()
        except Error as error:
            if not is_outage(error) and error.code != "RESOURCE_EXHAUSTED" and not await _pause_if_refused(error):
                raise
        await asyncio.sleep(PAUSE_S)
