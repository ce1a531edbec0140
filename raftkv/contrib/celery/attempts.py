"""Keeps a message that returns again and again from blocking its queue.

A job that returns keeps its position, which suits the tasks of a worker that has died once. After two attempts, the
next worker that takes the job moves it to the end of the queue instead, as a new job `<id>+<attempts so far>`. This is
decided at the take, since a task may end the whole worker.
"""

import asyncio
import random
import re
from typing import Any, Final

from raftkv import AsyncClient, AsyncJob, Delete, NotApplied, NotHeld, Put
from raftkv.client.internal import TAKES_PER_MOVE, despite_refusals, record_failure
from raftkv.contrib.celery.calls import CONTROL_RESERVE
from raftkv.contrib.common import LOG

JOBS: Final = b"/.jobs/"
FAILED: Final = b"/.failed/"
_PRIORITY: Final = b"/.taken/.priority/"
_MOVED: Final = re.compile(r"\+(\d{1,18})$")
_UNMOVED_S: Final = 30
"""The delay of a job that is too large for a transaction, or for the space that is left."""


def first_id(id: str) -> str:
    return _MOVED.sub("", id)


def earlier_attempts(job: AsyncJob[bytes]) -> int:
    takes = job.attempts - 1
    moved = _MOVED.search(job.id)
    return takes - takes // TAKES_PER_MOVE + (int(moved[1]) if moved else 0)


def must_move_to_end(job: AsyncJob[bytes]) -> bool:
    return job.attempts % TAKES_PER_MOVE == 0


async def move_to_end(client: AsyncClient, job: AsyncJob[bytes]) -> None:
    """Put the job at the end of its queue, with a short random delay.

    The tasks that a dying worker had prefetched return together with the task that killed it. The random times change
    their order, and the delay also gives lower priorities a turn.
    """
    chance = random.SystemRandom()
    await asyncio.sleep(chance.uniform(0, 0.1))
    priority = int(await client.get(_key(job, _PRIORITY)) or 0)
    queue = client.queue(job.queue, (bytes, bytes))
    id = f"{first_id(job.id)}+{earlier_attempts(job)}"
    await _replace(client, job, queue.putting(job.value, chance.randint(1, 2), id=id, priority=priority))


async def set_aside(
    client: AsyncClient, job: AsyncJob[bytes], reason: str, failure: BaseException | None = None
) -> None:
    """Move the job to its queue's failed jobs. `reason` is logged, and FAILED shows `failure`."""
    id = first_id(job.id)
    if await _replace(client, job, Put(_key(job, FAILED, id), job.value)):
        LOG.warning("raftkv: job %s of the queue %r is set aside: %s", id, job.queue.decode(), reason)
        if failure is not None:
            await record_failure(job, id.encode(errors="surrogateescape"), earlier_attempts(job) + 1, failure)


async def put_revision(client: AsyncClient, job: AsyncJob[bytes]) -> int | None:
    """Return the revision at which the job was put or retried; None if it has left its queue."""
    entry = await client.entry(_key(job, JOBS))
    return entry.created_revision if entry else None


def deletions(job: AsyncJob[bytes]) -> list[Delete]:
    """Return the operations that remove the job from its queue. The worker's hold stays."""
    return [Delete(_key(job, JOBS)), Delete(_key(job, _PRIORITY))]


async def _replace(client: AsyncClient, job: AsyncJob[bytes], put: Any) -> bool:
    then = [put, *deletions(job)]
    try:
        return bool(await despite_refusals(job, lambda: client.transaction(job, then, reserve=CONTROL_RESERVE)))
    except NotApplied as error:
        if not isinstance(error, NotHeld):
            LOG.warning("raftkv: job %s can't be moved, and is put off for %d s: %s", job.id, _UNMOVED_S, error)
            await job.release(_UNMOVED_S)
        return False


def _key(job: AsyncJob[bytes], part: bytes, id: str = "") -> bytes:
    return job.queue + part + (id or job.id).encode(errors="surrogateescape")
