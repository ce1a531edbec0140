"""The commands QUEUES, JOBS, JOB, ENQUEUE, PAUSE, RESUME, LIMIT, CANCEL, FAILED, RETRY and DISCARD, for queues."""

__lazy_modules__ = [
    "difflib",
    "raftkv.client.coordination.queues.cancellation",
    "raftkv.client.coordination.queues.failure_records",
    "raftkv.client.coordination.queues.job_status",
    "raftkv.client.coordination.queues.queue",
    "raftkv.client.coordination.queues.retrying",
    "raftkv.client.keys.entries",
    "raftkv.tools.doctor.applications",
    "raftkv.tools.shell.commands.interventions",
]

import sys
from contextlib import suppress
from difflib import get_close_matches
from typing import Any, Final

from raftkv.client.client import Client
from raftkv.client.coordination.queues.cancellation import discard_failed, discard_jobs
from raftkv.client.coordination.queues.failure_records import JobFailure, decode_record
from raftkv.client.coordination.queues.job_status import JobStatus, list_jobs, read_job
from raftkv.client.coordination.queues.queue import QueueStats
from raftkv.client.coordination.queues.retrying import retry_all, retry_named
from raftkv.client.errors import Error
from raftkv.client.internal import partly_done, run_on_store
from raftkv.client.keys.entries import Entry
from raftkv.common.protocol.client_identity import show_process
from raftkv.common.protocol.lock_keys import bounds
from raftkv.common.protocol.queue_keys import FAILED, FAILURE_RECORDS, MAX_LISTED_JOBS, is_failed_job
from raftkv.common.system.progress import counting
from raftkv.tools.console.streams import is_terminal
from raftkv.tools.console.words import UsageError, printable, shown
from raftkv.tools.doctor.applications import read_queues, show_state
from raftkv.tools.shell.commands.interventions import cancel_by_force
from raftkv.tools.shell.responses import FailedJobs, HeldJob, QueueRow, notify, show_cause
from raftkv.wire.raft_pb2 import Hold, QueuesResponse

FAILED_SHOWN: Final = 100
JOBS_SHOWN: Final = 100
HOLDS_SHOWN: Final = 100
_SIMILAR_SHOWN: Final = 5


def queues(client: Client, name: bytes | None = None) -> list[QueueRow]:
    if name is None:
        return [_row(queue)._replace(holds=[]) for queue in read_queues(client)]
    client.queue(name)  # checks the name
    found = read_queues(client, name, HOLDS_SHOWN)
    if not found:
        _suggest_queues(client, name)
    return [*map(_row, found or [QueuesResponse.Queue(name=name)])]


def _suggest_queues(client: Client, name: bytes) -> None:
    """Print the names of similar queues.

    A misspelt name, or a part of a name such as Celery's name for its queue, would otherwise look like an idle queue.
    """
    given = printable(name)
    names = [printable(each) for each in client.queues()]
    letters = sorted(given)  # get_close_matches misses two swapped letters in a short name
    similar = [each for each in names if given in each or sorted(each) == letters][:_SIMILAR_SHOWN]
    similar = similar or get_close_matches(given, names, 1, 0.85)
    if similar and given not in names:
        notify(f"no queue with this name has jobs, but these have: {', '.join(similar)}")


def _suggest_if_empty[T](client: Client, name: bytes, result: T) -> T:
    """Return a command's result. If the command has found no job, first print the names of similar queues."""
    if not result:
        with suppress(Error):  # a hint must not make the command fail
            _suggest_queues(client, name)
    return result


def _row(queue: QueuesResponse.Queue) -> QueueRow:
    health = queue.health
    holds = [*map(_held_job, health.holds)]
    stats = queue.waiting, queue.running, queue.delayed, queue.failed, queue.oldest_age_ms / 1000
    attempts = health.retried, health.most_attempts, health.most_attempted
    longest = holds[0].held if holds else 0.0
    controls = queue.is_paused, queue.running_limit or None, queue.rate_limit or None
    return QueueRow(queue.name, *stats, longest, health.expired, *attempts, holds, health.reserved, *controls)


def _held_job(hold: Hold) -> HeldJob:
    return HeldJob(
        id=hold.name,
        attempts=hold.attempts,
        holder=show_process(hold.process, hold.program),
        held=hold.held_ms / 1000,
        lease=f"{hold.lease:x}" if hold.lease else "",
        token=hold.token,
        state=show_state(hold),
        task=hold.task.name,
        task_id=hold.task.id,
    )


def first_jobs(client: Client, name: bytes, limit: int = JOBS_SHOWN) -> list[JobStatus]:
    client.queue(name)  # checks the name
    if limit > MAX_LISTED_JOBS:
        raise UsageError(f"JOBS lists at most {MAX_LISTED_JOBS} jobs")
    return _suggest_if_empty(client, name, run_on_store(client, list_jobs, name, limit))


def one_job(client: Client, name: bytes, id: bytes) -> JobStatus | None:
    """Run JOB. A result is shown as it is stored, since only the workers know the codec."""
    client.queue(name)  # checks the name
    return _suggest_if_empty(client, name, run_on_store(client, read_job, name, id))


def pause(client: Client, name: bytes) -> bool:
    """Run PAUSE. If the queue is empty, this names similar ones, since a misspelt name would pause nothing."""
    queue = client.queue(name)
    with suppress(Error):
        if not queue.count():
            _suggest_queues(client, name)
    return queue.pause()


def resume(client: Client, name: bytes) -> bool:
    """Run RESUME. If the queue is not paused, this names similar ones, since the intended queue would stay paused."""
    return _suggest_if_empty(client, name, client.queue(name).resume())


def limit_queue(
    client: Client, name: bytes, running: int | None = None, per_second: float | None = None, none: bool = False
) -> str:
    """Run LIMIT. If the queue is unknown, this names similar ones, since a misspelt name would limit nothing."""
    if none == (running is not None or per_second is not None):
        raise UsageError("expected LIMIT name with --running, --per-second or both, or LIMIT name --none")
    queue = client.queue(name)
    before = None
    with suppress(Error):  # a hint must not make the command fail
        if (before := queue.stats()) == QueueStats():
            _suggest_queues(client, name)
    queue.set_limits(running=running, per_second=per_second)
    if before is not None and not none:
        if before.running_limit and running is None:
            notify(f"this has removed the limit --running {before.running_limit}")
        if before.rate_limit and per_second is None:
            notify(f"this has removed the limit --per-second {before.rate_limit:.7g}")
    return "OK"


def rate(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        raise ValueError(f"{shown(text)} is not a number, such as 50 or 0.5") from None


def priority(text: str) -> int:
    try:
        return int(text)
    except ValueError:
        raise ValueError(f"{shown(text)} is not a whole number") from None


def enqueue(client: Client, name: bytes, value: bytes, **options: Any) -> bytes:
    """Run ENQUEUE, and return the job's id. The value is stored as it is, since only the workers know the codec."""
    return client.queue(name, (bytes, bytes)).put(value, **options).encode()


def cancel(client: Client, name: bytes, id: bytes, force: bool = False) -> bool:
    """Delete a job that no worker holds. With `force`, move any job to the failed jobs."""
    if force:
        is_cancelled = cancel_by_force(client, name, id)
    else:
        is_cancelled = client.queue(name).cancel(id.decode(errors="surrogateescape"))
    return _suggest_if_empty(client, name, is_cancelled)


def failed(client: Client, name: bytes, limit: int = FAILED_SHOWN) -> list[Entry]:
    """Run FAILED, and return the failed jobs. The key of each entry is the id of a job."""
    jobs = _suggest_if_empty(client, name, _failed_jobs(client, name, limit))
    if not jobs:
        return jobs
    explained = FailedJobs(jobs)
    try:
        records = client.get_many([name + FAILURE_RECORDS + job.key for job in jobs])
    except Error as error:
        explained.failures = [None] * len(jobs)
        reasons = [f"the record of its failure can't be read ({error.code})"] * len(jobs)
    else:
        pairs = zip(records, jobs, strict=True)
        explained.failures = [decode_record(record, job.created_revision) for record, job in pairs]
        reasons = [*map(_reason, explained.failures)]
    # Print the reasons only at a terminal, since programs rely on exactly one line for each job.
    explained.reasons = reasons if is_terminal(sys.stdout) else []
    return explained


def _reason(failure: JobFailure | None) -> str:
    if failure is None:
        return "no record of its failure: see the workers' logs"
    cause = show_cause(failure)
    when = f"{failure.time:%Y-%m-%d %H:%M:%S} UTC"
    return printable(f"failed at {when} in attempt {failure.attempts} on {failure.process}: {cause}".encode())


def _failed_jobs(client: Client, name: bytes, limit: int) -> list[Entry]:
    prefix, end = bounds(name + FAILED[:-1])
    start, size = prefix, limit
    jobs: list[Entry] = []
    while True:
        page = client.range(start, end, limit=size)
        jobs += [job._replace(key=job.key.removeprefix(prefix)) for job in page if is_failed_job(name, job.key)]
        if len(jobs) >= limit or len(page) < size:
            return jobs[:limit]
        start, size = page[-1].key + b"\0", FAILED_SHOWN


def retry(client: Client, name: bytes, *given: bytes, all: bool = False) -> int:
    """Run RETRY, and return how many jobs are back in the queue."""
    if all == bool(given):
        raise UsageError("expected RETRY name id ..., or RETRY name --all")
    client.queue(name)  # checks the name
    with counting("jobs retried") as progress:
        if all:
            count = run_on_store(client, retry_all, name, progress)
        else:
            count = run_on_store(client, retry_named, name, given, progress)
    return _suggest_if_empty(client, name, count)


def discard(client: Client, name: bytes, *given: bytes, all: bool = False) -> int:
    """Run DISCARD, and return how many failed jobs were deleted."""
    if all == bool(given):
        raise UsageError("expected DISCARD name id ..., or DISCARD name --all")
    client.queue(name)  # checks the name
    count = run_on_store(client, discard_jobs, name, given) if given else _discard_all(client, name)
    return _suggest_if_empty(client, name, count)


def _discard_all(client: Client, name: bytes) -> int:
    count = 0

    def note_progress(so_far: int) -> None:
        nonlocal count
        count = so_far
        progress(count)

    with counting("jobs discarded") as progress:
        try:
            return run_on_store(client, discard_failed, name, note_progress)
        except Error as error:
            if not count:
                raise
            raise partly_done(error, f"at least {count} jobs are deleted: run it again for the others") from None


def preview_discard(client: Client, name: bytes, *given: bytes, all: bool = False) -> str:
    """Say what DISCARD --all would delete."""
    count = client.queue(name).stats().failed if all and not given else 0
    return f"this deletes all failed jobs of the queue '{printable(name)}' ({count})" if count else ""
