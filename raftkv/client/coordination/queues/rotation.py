"""Keeps a poison job from blocking its queue, where the worker cannot run it alone (dispatcher.py).

A returned job keeps its position, which is right if its worker has died only once. After two attempts, the next worker
that takes the job moves it to the end of the queue instead, as a new job `<id>+<attempts so far>`. The move happens
when the job is taken, since running the job may kill the worker.
"""

import asyncio
import random
import re
from typing import Any, Final

from raftkv.client.coordination.queues.failure_records import write_record
from raftkv.client.coordination.queues.job_log import LOG
from raftkv.client.coordination.queues.jobs import AsyncJob
from raftkv.client.errors import NotApplied, NotHeld
from raftkv.client.keys.transactions import Delete, Operation, Put, PutJob
from raftkv.common.protocol.celery_jobs import TAKES_PER_MOVE
from raftkv.common.protocol.operations import FOR_PINGS
from raftkv.common.protocol.queue_keys import FAILED, JOBS, PRIORITY

_MOVED: Final = re.compile(r"\+(\d{1,18})$")
_UNMOVED_S: Final = 30
"""The delay of a job that can't be moved, because it is too large for a transaction or for the free space."""


def first_id(id: str) -> str:
    return _MOVED.sub("", id)


def earlier_attempts(job: AsyncJob[bytes]) -> int:
    takes = job.attempts - 1
    moved = _MOVED.search(job.id)
    return takes - takes // TAKES_PER_MOVE + (int(moved[1]) if moved else 0)


def must_move_to_end(job: AsyncJob[bytes]) -> bool:
    return job.attempts % TAKES_PER_MOVE == 0


async def move_to_end(job: AsyncJob[bytes]) -> None:
    """Put the job at the end of its queue, with a short random delay.

    The jobs that a dying worker had prefetched return together with the one that killed it. The random times change
    their order, and the delay also gives lower priorities a turn.
    """
    chance = random.SystemRandom()
    try:
        await asyncio.sleep(chance.uniform(0, 0.1))
        priority = int(await _client_of(job).get(job.key_under(PRIORITY)) or 0)
        id = f"{first_id(job.id)}+{earlier_attempts(job)}"
        await _replace(job, PutJob(job.queue, id, job.value, chance.randint(1, 2), priority))
    finally:
        await job.release(count_attempt=False)  # if the job is still there, the next worker moves it


async def set_aside(job: AsyncJob[bytes], reason: str, failure: BaseException | None = None) -> None:
    """Move the job to its queue's failed jobs, under its first id. `reason` is logged, and FAILED shows `failure`."""
    ticket = job.ticket
    id = first_id(job.id)
    failed = ticket.job._replace(id=id.encode(errors="surrogateescape"), attempts=earlier_attempts(job) + 1)
    try:
        if await _replace(job, Put(job.queue + FAILED + failed.id, job.value)):
            LOG.warning("raftkv: job %s of the queue %r is set aside: %s", id, job.queue.decode(), reason)
            if failure is not None:
                await write_record(ticket.store, job.queue, failed, ticket.revision, failure)
    finally:
        await job.release(count_attempt=False)


async def _replace(job: AsyncJob[bytes], put: Operation) -> bool:
    try:
        return await remove_with(job, put, FOR_PINGS)
    except NotApplied as error:
        if not isinstance(error, NotHeld):
            LOG.warning("raftkv: job %s can't be moved, and is put off for %d s: %s", job.id, _UNMOVED_S, error)
            await job.release(_UNMOVED_S)
        return False


async def remove_with(job: AsyncJob[bytes], operation: Operation, reserve: int = 0) -> bool:
    """Carry out the operation and remove the job from its queue, if the job is still held. The worker's hold stays.

    Like an acknowledgement, a refused write is retried. A write with an unknown outcome is not, even if its second
    attempt was refused: the first may have moved the job, and a worker may have finished it since, so a retry would add
    the job again.
    """
    then = [operation, Delete(job.key_under(JOBS)), Delete(job.key_under(PRIORITY))]
    while True:
        try:
            return bool(await _client_of(job).transaction(job, then, reserve=reserve))
        except NotApplied as error:
            if not await job.ticket.pause_if_refused(error):
                raise


def _client_of(job: AsyncJob[bytes]) -> Any:
    """Return the job's `AsyncClient`. The type is Any, since importing that class would be circular."""
    return job.ticket.store.client
