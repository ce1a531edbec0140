"""Turns the jobs of one kombu connection into messages, in a thread, so that the worker never waits for a commit.

Each message is a job of a work queue. The receiver's thread takes a job, appends it to the inbox of a channel
(transport.py), and wakes the connection's thread through a socket. That thread passes the message to Celery, and later
*settles* it: as in AMQP, it either acknowledges the message or returns it to its queue. Until then the worker *holds*
the job by a lease. If the lease ends, another worker gets the job.

Without `task_acks_late`, Celery acknowledges a task at its start, so that it never runs again. The receiver then marks
the job as started, and holds it until the task ends. If the lease ends first, the cluster sets the job aside.

The client's `Dispatcher` decides when and in which batches jobs are taken and settled.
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
from raftkv.client import internal
from raftkv.client.internal import JOBS, MAX_TTL_S, Activity, Dispatcher, Reporter, StartedJob, earlier_attempts
from raftkv.contrib.celery import pieces
from raftkv.contrib.celery.broker import LARGE, RAW, Broker
from raftkv.contrib.celery.calls import UNSTORED
from raftkv.contrib.celery.loop_thread import LoopThread
from raftkv.contrib.celery.pauses import Pauses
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

_SWITCH_S: Final = 1.0
"""How long a worker waits for its acknowledgements before it leaves a test's cluster."""
_MAX_HELD: Final = 256
"""Once the worker holds this many jobs, it returns further tasks with a countdown to their queue, with a delay until
they are nearly due. Otherwise Celery would prefetch any number of such tasks, and the worker would have to renew a
lease for each.
"""
_MAX_UNCONFIRMED: Final = 10_000
"""The most entries in `Receiver._unconfirmed`. If another worker takes one of those jobs, only this limit ever removes
the job's entry."""
_RELEASED_DELAY_S: Final = 2
"""If a worker takes a job again after an operator's RELEASE, it returns the job with this delay, so that another worker
gets it.
"""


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
    started: StartedJob | None = None
    """Set once the request that marks the job as started is being sent."""
    has_ended: bool = False
    """Whether the task has ended. Set only for a task that Celery acknowledged at its start."""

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
    """Takes and settles jobs in an event loop of its own. The connection's thread calls the plain methods, and passes
    the coroutines to `run` or `start`.
    """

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
        self._unremoved: dict[StartedJob, str | None] = {}
        """The started jobs whose tasks have ended, with the tasks' ids, until the cluster has removed them."""
        self._pauses = Pauses(broker.queue_key)
        self._is_closed = False
        self._process = os.getpid()
        self.failure: BaseException | None = None
        """The exception that has ended a consumer. The connection's thread raises it."""
        self.wakeup_socket, self._wakeup_writer = socket.socketpair()
        """Celery's event loop can wait only for sockets, so `wake_connection` makes this one readable."""
        self._wakeup_writer.setblocking(False)
        self._is_wakeup_pending = False
        self._thread = LoopThread()
        self._dispatcher = Dispatcher(self._thread.loop, _wait_for_right)
        self._client = self.run(self._connect())
        self.start(self._follow_pauses())

    async def _connect(self) -> AsyncClient:
        __traceback_hide__ = True  # hide this frame from error reports, since the options may contain the password
        settings = client_settings(self._broker.url, self._broker.options)
        url, options = redirected(self.test and self.test[0], *settings)
        return AsyncClient(url, **options)

    def switch_to(self, test: tuple[str, int] | None) -> None:
        """Give up the held jobs, and use the cluster of another test. No consumer may be running."""

        async def switch() -> None:
            with suppress(TimeoutError):  # the former cluster may have stopped
                await asyncio.wait_for(self._dispatcher.drain(), _SWITCH_S)
            self._dispatcher.cancel_settlements()
            await self._client.close()
            self._held.clear()
            self._unconfirmed.clear()
            self._unremoved.clear()
            self.test = test
            self._client = await self._connect()

        self.run(switch())

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child, which lacks the thread."""
        return self._process != os.getpid()

    @property
    def extra_prefetch(self) -> int:
        return self._dispatcher.extra_prefetch

    def wake_consumers(self) -> None:
        """Make the consumers that wait for capacity check it again."""
        self._dispatcher.wake()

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

        def send() -> bool:
            if delivery := self._held.pop(tag, None):
                self._send_settlement(delivery, is_done, count_attempt, delay)
            return is_done and delivery is not None

        self._dispatcher.defer(send, len(self._held))

    def acknowledge_early(self, tag: str) -> Callable[[], None] | None:
        """Mark the task's job as started with the next batch, so that it is never redelivered. Returns the function to
        call when the task has ended, which also works after `close`. Returns None if the message has no job.
        """
        if (delivery := self._held.get(tag)) is None:
            return None
        self._dispatcher.defer(partial(self._send_start, delivery), len(self._held))
        return partial(self._note_end, delivery)

    def _send_start(self, delivery: Delivery) -> bool:
        if (job := delivery.job) is None or self._held.get(delivery.tag) is not delivery:
            return False
        is_done = delivery.has_ended and delivery.task_id not in UNSTORED.task_ids  # then one write is enough
        if is_done or not internal.can_mark(job.ticket.store):
            self._send_settlement(self._held.pop(delivery.tag), True)
        else:
            id = job.ticket.job.id
            delivery.started = StartedJob(job.queue, id, job.ticket.lease.id, job.token, delivery.cluster_id)
            self._dispatcher.settle(job, _mark_started(job, delivery.started), is_ack=True)
        return True

    def _note_end(self, delivery: Delivery) -> None:
        def send() -> bool:
            if self._held.get(delivery.tag) is delivery:
                self._send_settlement(self._held.pop(delivery.tag), True)
            return False  # the job's slot was already freed when it started

        delivery.has_ended = True
        with suppress(RuntimeError):  # the loop is closed
            self._dispatcher.defer(send, len(self._held))
        if self._is_closed and delivery.started:  # Celery has reconnected while the task ran
            self._broker.remove_in_background(delivery.started, delivery.task_id)

    async def _follow_pauses(self) -> None:
        while True:
            await asyncio.sleep(Pauses.INTERVAL_S)
            await self._pauses.read(self._client, {each.queue for each in self._held.values() if not each.started})

    def mark_dead_letter(self, tag: str, failure: BaseException | None = None) -> None:
        """Make `settle` move the job to the queue's failed jobs instead of deleting it."""
        if delivery := self._held.get(tag):
            delivery.is_dead_letter = True
            delivery.failure = delivery.failure or failure

    def set_reporter(self, tag: str, reporter: Reporter) -> None:
        """Set the function whose result each renewal of the job's lease reports to the leader."""
        if delivery := self._held.get(tag):
            delivery.reporter = reporter

    def may_begin(self, tag: str) -> bool:
        """Whether the task may start: this worker certainly still holds the job, its queue is not paused, and the
        cluster is not refusing a settlement for that queue.
        """
        delivery = self._held.get(tag)
        if delivery is None or self._pauses.is_paused(delivery.queue, delivery.arrived_at):
            return False
        job = delivery.job
        return bool(job and job.remaining and job.queue not in self._dispatcher.refused_queues())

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
            await self._dispatcher.drain()
            await self._client.close()
            if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)

        self._is_closed = True
        self.run(finish())
        self._thread.stop()
        self.wakeup_socket.close()
        self._wakeup_writer.close()
        for started, task_id in self._unremoved.items():  # Celery may be reconnecting in an outage
            self._broker.remove_in_background(started, task_id)

    def _group(self, names: list[str], ordered: bool = False) -> AsyncQueueGroup[bytes]:
        return self._client.queue_group([*map(self._broker.queue_key, names)], RAW, self._ttl, ordered=ordered)

    async def _receive(self, job: AsyncJob[bytes]) -> Delivery | None:
        """Return the delivery for a job that was just taken, or None if there is nothing to deliver."""
        name = job.queue.decode().removeprefix(self._queue_prefix)
        identity = internal.cluster_of(self._client).search.identity
        delivery = Delivery(name, {}, job, cluster_id=identity.cluster_id if identity else None, token=job.token)
        value = await self._read_message(name, job.value)
        await self._persist_pieces(name, job.value)
        tag: str | None = f"{name}/{job.id}"
        if tag in self._held or tag in self._unconfirmed:
            tag = await self._take_again(delivery, job, value)
        if not (tag and self._decode(delivery, job, tag, value)) or self._set_aside_at_limit(delivery, job):
            return None
        job.ticket.report_with(delivery.activity)
        delivery.arrived_at = time.monotonic()
        return self._held.setdefault(tag, delivery)

    async def _take_again(self, delivery: Delivery, job: AsyncJob[bytes], value: bytes | None) -> str | None:
        """Handle a job whose id this worker has held and lost. Returns a delivery tag if its task has to run again.

        If the job was put after the earlier take, an operator has cancelled and retried it, so it counts as a new job.
        """
        tag = usual_tag = f"{delivery.queue}/{job.id}"
        if (entry := await _retry(partial(self._client.entry, job.key_under(JOBS)))) is None:
            self._send_settlement(delivery, False, False)
            return None
        put_at = entry.created_revision
        # Celery may still settle the cancelled delivery, so a retried job needs another tag with the same `first_id`.
        retried_tag = f"{internal.first_id(tag)}+0{put_at}"
        if retried_tag in self._held or (tag in self._held and self._held[tag].token < put_at):
            tag = retried_tag
        if (first := self._held.get(tag)) and first.job and first.cluster_id == delivery.cluster_id:
            first.is_released = first.is_released or await _retry(partial(internal.was_released, first.job))
        first = self._held.get(tag)  # Celery may have settled it meanwhile
        done_in, done_token = self._unconfirmed.get(usual_tag, (None, 0))
        if first and first.is_released:
            warn_once(f"task {first.task_id} was released by an operator, so this worker leaves it to the others")
            self._send_settlement(delivery, False, False, _RELEASED_DELAY_S)
        elif first:  # the lease was lost, but Celery still has the first delivery
            first.job = job
            job.ticket.report_with(first.activity)
            if first.started:  # the former hold ended before the job was marked as started
                self._send_start(first)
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
            payload["properties"]["delivery_info"]["redelivered"] = earlier_attempts(job) > 0
        except (ValueError, LookupError, TypeError) as error:
            LOG.error("raftkv: job %s is no message of Celery, and is put off for an hour: %s", tag, error)
            self._send_settlement(delivery, False, delay=3600)
            return False
        delivery.payload = payload
        return True

    def _set_aside_at_limit(self, delivery: Delivery, job: AsyncJob[bytes]) -> bool:
        count = earlier_attempts(job)
        if self._max_attempts is None or count < self._max_attempts or delivery.countdown > 0:
            return False
        self._dispatcher.settle(job, internal.set_aside(job, f"task {delivery.task_id} has had {count} attempts"))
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
        await self._dispatcher.drain()
        queues = self._group([name])
        while job := await queues.take(0, through_outages=True):
            try:
                if delivery := await self._receive(job):
                    return delivery
            except BaseException:
                self._dispatcher.settle(job, job.release(count_attempt=False))
                raise
        return None

    async def consume(
        self, names: list[str], ordered: bool, inbox: deque[Delivery], capacity: Callable[[], float]
    ) -> None:
        """Fill `inbox` from the queues. `capacity` returns how many more deliveries the channel accepts."""

        async def receive(job: AsyncJob[bytes]) -> None:
            if (delivery := await self._receive(job)) is None:
                return
            if internal.must_move_to_end(job):
                del self._held[delivery.tag]
                self._dispatcher.settle(job, internal.move_to_end(job))
            elif len(self._held) > _MAX_HELD and (delay := int(delivery.countdown) - 1) > 0:
                self.settle(delivery.tag, False, False, min(delay, MAX_TTL_S))  # the task keeps its ETA
            else:
                inbox.append(delivery)
                self.wake_connection()

        def free() -> float:
            return 0 if keys & self._dispatcher.refused_queues() else capacity()

        keys = {self._broker.queue_key(name).encode() for name in names}
        await self._dispatcher.consume(self._group(names, ordered), free, receive)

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
            except Error as error:  # a long network partition, or the cluster was restored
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

    def _send_settlement(self, delivery: Delivery, is_done: bool, count_attempt: bool = True, delay: float = 0) -> None:
        if (job := delivery.job) is None:
            return
        if delivery.is_dead_letter:
            failure = delivery.failure
            reason = (
                f"this worker cannot run it ({type(failure).__name__})" if failure else "a consumer has rejected it"
            )
            self._dispatcher.settle(job, internal.set_aside(job, reason, failure))
        elif is_done:
            ack = self._ack if delivery.started is None else partial(self._ack_started, delivery.started)
            self._dispatcher.settle(job, ack(delivery, job), is_ack=True)
        else:
            self._dispatcher.settle(job, job.release(delay, count_attempt=count_attempt))

    async def _ack(self, delivery: Delivery, job: AsyncJob[bytes]) -> None:
        self._unconfirmed[tag := f"{delivery.queue}/{job.id}"] = delivery.cluster_id, delivery.token
        if len(self._unconfirmed) > _MAX_UNCONFIRMED:
            del self._unconfirmed[next(iter(self._unconfirmed))]
        while delivery.task_id in UNSTORED.task_ids:  # if the worker dies without a stored result, the job must return
            await asyncio.sleep(PAUSE_S)
        if name := pieces.name_of(job.value):
            # Delete the pieces together with the job, and only while the job is held: a cancelled job still needs them.
            deletion = Delete(prefix=self._broker.pieces_of(delivery.queue) + name.encode())
            await _retry(partial(internal.remove_with, job, deletion))
        await job.ack()
        self._unconfirmed.pop(tag, None)

    async def _ack_started(self, started: StartedJob, delivery: Delivery, job: AsyncJob[bytes]) -> None:
        self._unremoved[started] = delivery.task_id
        try:
            await self._ack(delivery, job)
        except Error:  # the job may have been set aside
            await _retry(partial(internal.remove_finished, job.ticket.store, started))
        self._unremoved.pop(started, None)


async def _mark_started(job: AsyncJob[bytes], started: StartedJob) -> None:
    async def attempt() -> None:
        while internal.can_mark(job.ticket.store):  # else a cluster of an earlier release has been restored
            try:
                await internal.mark_started(job.ticket.store, started)
                return
            except Error as error:
                if not await job.ticket.pause_if_refused(error):
                    raise

    await _retry(attempt)


def _wait_for_right(error: Error) -> bool:
    note_refusal(error)
    return True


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
