"""Takes and acknowledges the jobs of one kombu connection in a thread, so that the worker never waits for a commit.

Each message is a job of a work queue. The receiver's thread takes a job, appends it to the inbox of a channel
(transport.py), and wakes the connection's thread through a socket. That thread passes the message to Celery, and later
*settles* it: as in AMQP, it either acknowledges the message or returns it to its queue. Until then the worker *holds*
the job by a lease. If the lease ends, another worker gets the job.

A commit takes longer than a short task. So a busy receiver takes and settles jobs in batches, which share a commit.
"""

import asyncio
import os
import socket
import time
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final

from kombu.utils import json

from raftkv import AsyncClient, AsyncJob, AsyncQueueGroup, AsyncWatch, Compacted, Delete, Error
from raftkv.client.internal import (
    MAX_TTL_S,
    Activity,
    Reporter,
    cluster_of,
    despite_refusals,
    repeat_refused,
    report_activity,
    was_released,
)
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
from raftkv.contrib.redirection import current_test, redirected
from raftkv.contrib.settings import client_settings

_MAX_CONCURRENT_TAKES: Final = 32
_SWITCH_S: Final = 1.0
"""How long a worker waits for its acknowledgements before it leaves a test's cluster."""
_BATCH_WINDOW_S: Final = 0.025
"""Jobs that arrive or end within this time of each other are taken or settled in one batch."""
_FULL_BATCH: Final = 8
"""A worker that holds fewer jobs than this shortens the window in proportion. Otherwise it would run out of tasks while
it waits."""
_MAX_HELD: Final = 256
"""Once the worker holds this many jobs, it returns further tasks with a countdown to their queue, with a delay until
they are nearly due. Celery would prefetch any number of them, and each has a lease to renew."""
_MAX_UNCONFIRMED: Final = 10_000
"""The most entries in `Receiver._unconfirmed`. If another worker takes one of those jobs, only this limit ever removes
the job's entry."""
_RELEASED_DELAY_S: Final = 2
"""The delay with which a worker returns a job that an operator has taken from it, so that another worker gets it."""
_SETTLE_TIMEOUT_S: Final = 10.0
"""How long `get` and `close` wait for acknowledgements that are in flight."""
_REFUSED_TIMEOUT_S: Final = 3.0
"""How long `get` and `close` wait if all acknowledgements in flight are being refused."""


@dataclass(eq=False)
class Delivery:
    """A message that this connection has received."""

    queue: str
    payload: dict[str, Any]
    job: AsyncJob[bytes] | None = None
    """None for a broadcast."""
    arrived_at: float = field(default_factory=time.monotonic)
    is_dead_letter: bool = False
    failure: BaseException | None = None
    """Why the worker cannot run the task of a dead letter. None if a consumer has rejected it."""
    cluster_id: bytes | None = None
    """The cluster from which the job was taken. A restore from a backup changes the id."""
    token: int = 0
    """The revision at which the job was taken."""
    is_released: bool = False
    """Whether an operator has taken the job from this worker with RELEASE."""
    reporter: Reporter | None = None

    def activity(self) -> Activity | None:
        """Return what the worker is doing with the task; None until Celery has received it."""
        return self.reporter() if self.reporter else None

    @property
    def tag(self) -> str:
        return str(self.payload["properties"]["delivery_tag"])

    @property
    def task_id(self) -> str | None:
        headers = self.payload.get("headers")
        return str(headers.get("id")) if isinstance(headers, dict) else None

    @property
    def countdown(self) -> float:
        """The seconds until the task is due; 0 or less if it may run now."""
        with suppress(LookupError, TypeError, ValueError):
            eta = datetime.fromisoformat(self.payload["headers"]["eta"])
            return eta.replace(tzinfo=eta.tzinfo or UTC).timestamp() - time.time()  # as Celery reads it
        return 0


class Receiver:
    """Takes and settles jobs in an event loop of its own. The connection's thread calls the plain methods, and hands
    the coroutines to `run` or `start`."""

    def __init__(self, broker: Broker, ttl: float, max_attempts: int | None = None) -> None:
        self._broker = broker
        self._ttl = ttl
        self._max_attempts = max_attempts
        self.test = current_test(broker.url)
        """The test whose cluster the receiver uses instead of the broker's, if any."""
        self._queue_prefix = broker.queue_key("")
        self._held: dict[str, Delivery] = {}
        """The jobs that are taken and not yet settled, by their delivery tags."""
        self._unconfirmed: dict[str, tuple[bytes | None, int]] = {}
        """Queue and id of a job -> cluster id and token, for finished tasks whose acknowledgement the cluster has not
        confirmed. If this worker takes such a job again, it only repeats the acknowledgement. But the task runs again
        if an operator has retried it, or if the cluster's id has changed: a restored cluster may lack its result."""
        self._settling: set[asyncio.Task[None]] = set()
        self._refused: dict[object, str] = {}
        """An asyncio task of `_settling` that retries a refused write -> the queue of its job. Meanwhile Celery must
        not start a task from that queue, since the acknowledgement before the task's start would be refused too."""
        self._unsent_settlements: deque[tuple[str, bool, bool, float]] = deque()
        """The arguments of the calls of `settle` since the last `_flush`."""
        self._is_flush_scheduled = False
        self._flushed_at = 0.0
        self._extra_prefetch = 0
        self._capacity_waiters: list[asyncio.Future[None]] = []
        self._process = os.getpid()
        self.failure: BaseException | None = None
        """The exception that has ended a consumer. The connection's thread raises it."""
        self.wakeup_socket, self._wakeup_writer = socket.socketpair()
        """Celery's event loop can wait only for sockets, so `wake_connection` makes this one readable."""
        self._wakeup_writer.setblocking(False)
        self._is_wakeup_pending = False
        self._thread = LoopThread()
        self._loop = self._thread.loop
        self._client = self.run(self._connect())

    async def _connect(self) -> AsyncClient:
        __traceback_hide__ = True  # from error reports, since the options may have the URL's password
        settings = client_settings(self._broker.url, self._broker.options)
        url, options = redirected(self.test and self.test[0], *settings)
        return AsyncClient(url, **options)

    def switch_to(self, test: tuple[str, int] | None) -> None:
        """Give up the held jobs, and use the cluster of another test. No consumer may be running."""

        async def switch() -> None:
            with suppress(TimeoutError):  # the former cluster may have stopped
                await asyncio.wait_for(self._await_settled(), _SWITCH_S)
            for task in self._settling:
                task.cancel()
            await self._client.close()
            self._held.clear()
            self._unconfirmed.clear()
            self.test = test
            self._client = await self._connect()

        self.run(switch())

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child, which lacks the thread."""
        return self._process != os.getpid()

    @property
    def extra_prefetch(self) -> int:
        """How many jobs to take beyond the prefetch count, so that a worker with short tasks is not idle between two
        batches. It grows with the last batch of acknowledgements, and is 0 if that was not recent."""
        return self._extra_prefetch if time.monotonic() < self._flushed_at + 4 * _BATCH_WINDOW_S else 0

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        return self._thread.run(coroutine)

    def start(self, coroutine: Coroutine[Any, Any, None]) -> Callable[[], None]:
        """Run a consumer. Returns a function that stops it; afterwards it delivers nothing."""

        async def begin() -> asyncio.Task[None]:
            task = asyncio.create_task(coroutine)
            task.add_done_callback(self._on_consumer_done)
            return task

        async def stop() -> None:
            task.cancel()
            await asyncio.wait([task])

        task = self.run(begin())
        return lambda: self.run(stop())

    def settle(self, tag: str, is_done: bool, count_attempt: bool = True, delay: float = 0) -> None:
        """Acknowledge a delivery, or return it to its queue. The request is sent with the next batch."""
        self._unsent_settlements.append((tag, is_done, count_attempt, delay))
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            wait_s = self._flushed_at + _BATCH_WINDOW_S * min(len(self._held) / _FULL_BATCH, 1) - time.monotonic()
            self._loop.call_soon_threadsafe(self._loop.call_later, wait_s, self._flush)

    def mark_dead_letter(self, tag: str, failure: BaseException | None = None) -> None:
        """Make `settle` move the job to the queue's failed jobs instead of deleting it."""
        if delivery := self._held.get(tag):
            delivery.is_dead_letter = True
            delivery.failure = delivery.failure or failure

    def set_reporter(self, tag: str, reporter: Reporter) -> None:
        """Set the source of what the renewals of a job's lease report to the leader."""
        if delivery := self._held.get(tag):
            delivery.reporter = reporter

    def may_begin(self, tag: str) -> bool:
        """Whether it is certain that no other worker has the job, and no settlement of its queue is being refused."""
        delivery = self._held.get(tag)
        refused = self._refused.copy().values()
        return bool(delivery and delivery.job and delivery.job.remaining and delivery.queue not in refused)

    def wake_consumers(self) -> None:
        """Make the consumers that wait for capacity check it again."""
        self._loop.call_soon_threadsafe(self._wake_capacity_waiters)

    def clear_wakeup(self) -> None:
        """Call this when `wakeup_socket` is readable. Look for deliveries only afterwards, or one may be missed."""
        self.wakeup_socket.recv(4096)
        self._is_wakeup_pending = False

    def wake_connection(self) -> None:
        """Make the connection's thread look at the inboxes and at `failure`."""
        if not self._is_wakeup_pending:
            self._is_wakeup_pending = True
            self._wakeup_writer.send(b"!")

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
        self.wakeup_socket.close()
        self._wakeup_writer.close()

    def _group(self, names: list[str], ordered: bool = False) -> AsyncQueueGroup[bytes]:
        return self._client.queue_group([*map(self._broker.queue_key, names)], RAW, self._ttl, ordered=ordered)

    async def _take(self, queues: AsyncQueueGroup[bytes], timeout: float | None) -> Delivery | None:
        """Take jobs until one has to be delivered. Returns None if no job arrives within the timeout."""
        while job := await queues.take(timeout, through_outages=True):
            name = job.queue.decode().removeprefix(self._queue_prefix)
            repeat_refused(job, partial(self._on_refusal, name))
            identity = cluster_of(self._client).search.identity
            delivery = Delivery(name, {}, job, cluster_id=identity.cluster_id if identity else None, token=job.token)
            tag: str | None = f"{name}/{job.id}"
            try:
                value = await self._read_message(name, job.value)
                await self._persist_pieces(name, job.value)
                if tag in self._held or tag in self._unconfirmed:
                    tag = await self._take_again(delivery, job, value)
            except BaseException:
                self._send_settlement(delivery, False, False)
                raise
            if tag and self._decode(delivery, job, tag, value) and not self._set_aside_at_limit(delivery, job):
                report_activity(job, delivery.activity)
                delivery.arrived_at = time.monotonic()
                return self._held.setdefault(tag, delivery)
        return None

    async def _take_again(self, delivery: Delivery, job: AsyncJob[bytes], value: bytes | None) -> str | None:
        """Handle a job whose id this worker has held and lost. Returns a delivery tag if its task has to run again.

        A job that was put after the earlier take is a new one: an operator has cancelled and retried it."""
        tag = usual_tag = f"{delivery.queue}/{job.id}"
        if (put_at := await _retry(partial(attempts.put_revision, self._client, job))) is None:
            self._send_settlement(delivery, False, False)
            return None
        # Celery may still settle the cancelled delivery, so a retried job needs another tag with the same `first_id`.
        retried_tag = f"{attempts.first_id(tag)}+0{put_at}"
        if retried_tag in self._held or (tag in self._held and self._held[tag].token < put_at):
            tag = retried_tag
        if (first := self._held.get(tag)) and first.job and first.cluster_id == delivery.cluster_id:
            first.is_released = first.is_released or await _retry(partial(was_released, first.job))
        first = self._held.get(tag)  # Celery may have settled it meanwhile
        done_in, done_token = self._unconfirmed.get(usual_tag, (None, 0))
        if first and first.is_released:
            warn_once(f"task {first.task_id} was released by an operator, so this worker leaves it to the others")
            self._send_settlement(delivery, False, False, _RELEASED_DELAY_S)
        elif first:  # the lease was lost, but Celery still has the first delivery
            first.job = job
            report_activity(job, first.activity)
        elif done_in and done_in == delivery.cluster_id and put_at <= done_token:
            delivery.payload = json.loads(value or "{}")
            self._send_settlement(delivery, True)
        else:
            return tag
        return None

    def _decode(self, delivery: Delivery, job: AsyncJob[bytes], tag: str, value: bytes | None) -> bool:
        """Give the delivery its payload. If the job has no valid message, settle it and return False."""
        if value is None:
            LOG.warning("raftkv: the large message %s is dropped: it is done, expired, or was not fully sent", tag)
            self._send_settlement(delivery, True)
            return False
        try:
            payload = json.loads(value)
            payload["properties"]["delivery_tag"] = tag
            payload["properties"]["delivery_info"]["redelivered"] = attempts.earlier_attempts(job) > 0
        except (ValueError, LookupError, TypeError) as error:
            LOG.error("raftkv: job %s is no message of Celery, and is put off for an hour: %s", tag, error)
            self._send_settlement(delivery, False, delay=3600)
            return False
        delivery.payload = payload
        return True

    def _set_aside_at_limit(self, delivery: Delivery, job: AsyncJob[bytes]) -> bool:
        count = attempts.earlier_attempts(job)
        if self._max_attempts is None or count < self._max_attempts or delivery.countdown > 0:
            return False
        self._move(job, attempts.set_aside(self._client, job, f"task {delivery.task_id} has had {count} attempts"))
        return True

    async def _persist_pieces(self, queue: str, value: bytes) -> None:
        """Remove the time to live from the pieces of a large message, since a job does not expire once it was taken.
        The pieces are changed in order, so if the last one has no time to live, none has."""
        keys = pieces.keys(self._broker.pieces_of(queue), value)
        with suppress(Error):  # the task can run all the same
            if keys and await self._client.ttl(keys[-1]) is not None:
                for key in keys:
                    await self._client.expire(key, None)

    async def _read_message(self, queue: str, value: bytes) -> bytes | None:
        """If the value points to the pieces of a large message, read them. Returns None if one is missing."""
        keys = pieces.keys(self._broker.pieces_of(queue), value)
        return pieces.join([await _retry(partial(self._client.get, key)) for key in keys]) if keys else value

    async def get(self, name: str) -> Delivery | None:
        """Take a job without waiting. Settlements are sent first, so that a job that was just requeued is found."""
        await self._await_settled()
        return await self._take(self._group([name]), 0)

    async def consume(
        self, names: list[str], ordered: bool, inbox: deque[Delivery], capacity: Callable[[], float]
    ) -> None:
        """Fill `inbox` from the queues. `capacity` returns how many more deliveries the channel accepts.

        While the queues are empty, only one take waits at the leader, so that idle workers get jobs in turn. Once a job
        arrives, takes that do not wait follow in batches. The batch size doubles as long as each take gets a job."""
        queues = self._group(names, ordered)
        arrivals: deque[float] = deque(maxlen=_MAX_CONCURRENT_TAKES)

        async def fetch(timeout: float | None) -> bool:
            try:
                delivery = await self._take(queues, timeout)
            except Error as error:
                # A take without a timeout has already retried through outages, so its error is permanent. If any other
                # take fails, the next take is one without a timeout.
                if timeout is None and not await _pause_if_refused(error):
                    raise
                return False
            if delivery is None:
                return False
            arrivals.append(delivery.arrived_at)
            if delivery.job and attempts.must_move_to_end(delivery.job):
                del self._held[delivery.tag]
                self._move(delivery.job, attempts.move_to_end(self._client, delivery.job))
            elif len(self._held) > _MAX_HELD and (delay := int(delivery.countdown) - 1) > 0:
                self.settle(delivery.tag, False, False, min(delay, MAX_TTL_S))  # the task keeps its ETA
            else:
                inbox.append(delivery)
                self.wake_connection()
            return True

        batch_size = 0
        while True:
            while (free := capacity()) < 1 or (self._refused and {*names} & {*self._refused.values()}):
                self._capacity_waiters.append(self._loop.create_future())
                await self._capacity_waiters[-1]
            fetches = [fetch(0) for _ in range(int(min(free, batch_size)))] or [fetch(None)]
            batch_size = min(2 * batch_size or 1, _MAX_CONCURRENT_TAKES) if all(await asyncio.gather(*fetches)) else 0
            since = time.monotonic() - _BATCH_WINDOW_S
            if not batch_size and (recent := sum(at > since for at in arrivals)) > 1:
                # The queues are empty, but jobs arrive in quick succession. Let jobs and settlements accumulate for
                # one window, instead of paying a commit for each.
                self._is_flush_scheduled = True
                try:
                    await asyncio.sleep(_BATCH_WINDOW_S)
                finally:
                    self._flush()
                await asyncio.sleep(0)  # the settlements yield once too, and so share a commit with the takes
                # Create a new queue group. The old one has found its queues empty, and so would ask the leader for a
                # free job before its next take. The new one takes at once.
                queues = self._group(names, ordered)
                batch_size = recent + 2

    async def watch(self, exchange: str) -> AsyncWatch:
        return await self._client.watch(prefix=self._broker.broadcast_key(exchange))

    async def listen(self, name: str, inbox: deque[Delivery], exchange: str, watch: AsyncWatch) -> None:
        """Deliver the broadcasts of a fanout exchange as messages of the queue `name`."""
        keys = [(self._broker.broadcast_key(exchange) + end).encode() for end in ("", LARGE)]
        while True:
            try:
                async for event in watch:
                    if event.key in keys and event.value and (value := await self._read_message("", event.value)):
                        inbox.append(Delivery(name, json.loads(value)))
                        self.wake_connection()
            except Error as error:  # the worker was cut off for long, or the cluster was restored
                if is_outage(error) or isinstance(error, Compacted):
                    LOG.warning("raftkv: broadcasts of %s may have been missed: %s", exchange, error)
                elif error.code == "RESOURCE_EXHAUSTED":  # too many watches; the worker can still run tasks
                    warn_once(f"broadcasts of {exchange} are missed until a watch is free: {error}")
                    await asyncio.sleep(REFUSED_PAUSE_S)
                elif not await _pause_if_refused(error):
                    raise
            finally:
                await watch.close()
            await asyncio.sleep(PAUSE_S)
            watch = self._client.watch(prefix=self._broker.broadcast_key(exchange))

    def _on_consumer_done(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled():
            self.failure = task.exception()
            self.wake_connection()

    def _wake_capacity_waiters(self) -> None:
        while self._capacity_waiters:
            if not (waiter := self._capacity_waiters.pop()).done():
                waiter.set_result(None)

    def _flush(self) -> None:
        # Set the time before clearing the flag: `settle` reads the time as soon as it sees that no flush is scheduled.
        self._flushed_at = time.monotonic()
        self._is_flush_scheduled = False
        done = 0
        while self._unsent_settlements:
            tag, is_done, count_attempt, delay = self._unsent_settlements.popleft()
            if delivery := self._held.pop(tag, None):
                self._send_settlement(delivery, is_done, count_attempt, delay)
                done += is_done
        self._extra_prefetch = 3 * max(done - 1, 0)
        self._wake_capacity_waiters()

    async def _await_settled(self) -> None:
        self._flush()
        began = time.monotonic()
        while self._settling and (waited := time.monotonic() - began) < _SETTLE_TIMEOUT_S:
            if self._settling <= self._refused.keys() and waited >= _REFUSED_TIMEOUT_S:
                return
            await asyncio.wait(self._settling, timeout=PAUSE_S)

    def _send_settlement(self, delivery: Delivery, is_done: bool, count_attempt: bool = True, delay: float = 0) -> None:
        async def send(job: AsyncJob[bytes]) -> None:
            await asyncio.sleep(0)  # lets the consumer begin its next take, so that both share a commit
            try:
                await (self._ack(delivery, job) if is_done else job.release(delay, count_attempt=count_attempt))
            except Error as error:
                if is_done:
                    LOG.warning("raftkv: a task that is done may run again: %s", error)

        if delivery.job and delivery.is_dead_letter:
            failure = delivery.failure
            reason = (
                f"this worker cannot run it ({type(failure).__name__})" if failure else "a consumer has rejected it"
            )
            self._move(delivery.job, attempts.set_aside(self._client, delivery.job, reason, failure))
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
        task.add_done_callback(self._end_settling)

    def _on_refusal(self, queue: str, error: Error) -> bool:
        self._refused[asyncio.current_task()] = queue
        note_refusal(error)
        return True

    def _end_settling(self, task: asyncio.Task[None]) -> None:
        self._settling.discard(task)
        if self._refused.pop(task, None) is not None:
            self._wake_capacity_waiters()

    async def _ack(self, delivery: Delivery, job: AsyncJob[bytes]) -> None:
        self._unconfirmed[tag := f"{delivery.queue}/{job.id}"] = delivery.cluster_id, delivery.token
        if len(self._unconfirmed) > _MAX_UNCONFIRMED:
            del self._unconfirmed[next(iter(self._unconfirmed))]
        while delivery.task_id in UNSTORED.task_ids:  # if the worker dies without a stored result, the job must return
            await asyncio.sleep(PAUSE_S)
        if name := pieces.name_of(job.value):
            # Delete the pieces together with the job, and only while the job is held: a cancelled job still needs them.
            then = [Delete(prefix=self._broker.pieces_of(delivery.queue) + name.encode()), *attempts.deletions(job)]
            await _retry(partial(despite_refusals, job, lambda: self._client.transaction(job, then)))
        await job.ack()
        self._unconfirmed.pop(tag, None)


async def _pause_if_refused(error: Error) -> bool:
    """If a worker lacks a login or a right, pause, and return True so that the caller retries. Raising the error would
    make Celery reconnect, and return its running tasks to their queues."""
    if not (is_refusal(error) and is_worker()):
        return False
    note_refusal(error)
    await asyncio.sleep(REFUSED_PAUSE_S)
    return True


async def _retry[T](call: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Repeat an idempotent call that needs no space, while the cluster is down or overloaded."""
    while True:
        try:
            return await call()
        except Error as error:
            if not is_outage(error) and error.code != "RESOURCE_EXHAUSTED" and not await _pause_if_refused(error):
                raise
        await asyncio.sleep(PAUSE_S)
