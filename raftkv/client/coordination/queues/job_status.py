"""Reads the state of single jobs from the leader."""

from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Final, Literal

from raftkv.client.coordination.queues.failure_records import JobFailure, read_record
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.client_identity import show_process
from raftkv.wire.raft_pb2 import JobsRequest, JobsResponse

type State = Literal["waiting", "delayed", "running", "failed"]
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
    state: State
    """`"waiting"`, `"delayed"`, `"running"` or `"failed"`."""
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


async def read_job(store: RemoteStore, name: bytes, id: bytes) -> JobStatus | None:
    found = await store.jobs(JobsRequest(name=name, id=id)) if id else ()
    status = next(map(_status_of, found), None)
    if status is not None and status.state == "failed" and (failure := await read_record(store, name, id)):
        return replace(status, attempts=failure.attempts, failure=failure)
    return status


async def list_jobs(store: RemoteStore, name: bytes, limit: int) -> list[JobStatus]:
    return [*map(_status_of, await store.jobs(JobsRequest(name=name, limit=limit)))]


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
