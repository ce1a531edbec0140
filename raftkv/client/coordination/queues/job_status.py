"""Reads the state of single jobs from the leader."""

from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Any, Final, Literal

from raftkv.client.coordination.queues.failure_records import JobFailure, find_last_failed, read_record
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.client_identity import show_process
from raftkv.common.protocol.job_results import ERROR, FULL, VALUE, KeptResult, decode_result
from raftkv.common.protocol.queue_keys import FAILED, RESULT
from raftkv.wire.etcd.rpc_pb2 import RangeRequest
from raftkv.wire.raft_pb2 import JobsRequest, JobsResponse

type State = Literal["waiting", "delayed", "running", "done", "failed"]
_STATES: Final[dict[int, State]] = {
    JobsResponse.WAITING: "waiting",
    JobsResponse.DELAYED: "delayed",
    JobsResponse.RUNNING: "running",
    JobsResponse.FAILED: "failed",
}


@dataclass(frozen=True)
class JobStatus:
    """The state of one job."""

    id: str
    """For a failed job, its id in `Queue.failed`, which has a suffix if an earlier job with this id has failed too."""
    state: State
    """`"waiting"`, `"delayed"`, `"running"`, `"done"` or `"failed"`. A job is `"done"` only if its worker's queue has
    `keep`, and only for that time."""
    attempts: int
    """How often workers have taken the job. It is 0 for a failed job without a `failure`."""
    due: datetime | None = None
    """When the delay of a delayed job ends, in UTC by this computer's clock."""
    holder: str | None = None
    """The host and process id of a running job's worker. It is empty if the leader does not know them."""
    failure: JobFailure | None = None
    """For a failed job, the result of `Queue.failure`."""
    ordering_key: str | None = None
    is_blocked: bool = False
    """Whether an earlier job with the same ordering key has to end first."""
    result: Any = None
    """For a job that is done, what its handler has returned. A value that can't be decoded is given as bytes."""
    result_error: str | None = None
    """Why the result was not kept, for example because it was too large. The job is done nevertheless."""


async def read_job(
    store: RemoteStore, name: bytes, id: bytes, deadline: float | None = None, since: int = 0
) -> JobStatus | None:
    """Return the status of the latest job with this id, ignoring jobs that failed before the revision `since`. Its
    `result` is not decoded.
    """
    if not id:
        return None
    status = await _read_status(store, name, id, deadline)
    if status is not None and status.state != "failed":
        return status
    # A result is newer than any failed job with its id: setting a job aside deletes the earlier result.
    for stored in (await store.range(RangeRequest(key=name + RESULT + id), deadline)).kvs:
        if kept := decode_result(stored.value):
            return _status_of_done(id, kept)
    if status is not None and (last := await find_last_failed(store, name + FAILED + id, deadline)):
        if last.create_revision < since:
            return None
        if last.key != name + FAILED + id:
            id = last.key.removeprefix(name + FAILED)
            status = await _read_status(store, name, id, deadline)
    if status is not None and (failure := await read_record(store, name, id, deadline)):
        return replace(status, attempts=failure.attempts, failure=failure)
    return status


async def _read_status(store: RemoteStore, name: bytes, id: bytes, deadline: float | None) -> JobStatus | None:
    return next(map(_status_of, await store.jobs(JobsRequest(name=name, id=id), deadline)), None)


async def list_jobs(store: RemoteStore, name: bytes, limit: int) -> list[JobStatus]:
    return [*map(_status_of, await store.jobs(JobsRequest(name=name, limit=limit)))]


def _status_of_done(id: bytes, kept: KeptResult) -> JobStatus:
    status = JobStatus(id.decode(errors="surrogateescape"), "done", kept.attempts)
    if kept.outcome.startswith(VALUE):
        return replace(status, result=kept.outcome.removeprefix(VALUE))
    if kept.outcome.startswith(ERROR):
        return replace(status, result_error=kept.outcome.removeprefix(ERROR).decode(errors="replace"))
    if kept.outcome == FULL:
        return replace(status, result_error="the store or the queue's quota had no space for the result")
    return status


def _status_of(job: JobsResponse.Job) -> JobStatus:
    state = _STATES[job.state]
    return JobStatus(
        id=job.id.decode(errors="surrogateescape"),
        state=state,
        attempts=job.attempts,
        due=datetime.now(UTC) + timedelta(milliseconds=job.due_ms) if state == "delayed" else None,
        holder=show_process(job.process) if state == "running" else None,
        ordering_key=job.ordering_key.decode(errors="surrogateescape") or None,
        is_blocked=job.is_blocked,
    )
